//! `certificate`: an authority for a cluster, and a certificate with its key for each machine.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::files;
use crate::stdio::print;

/// The DNS name that all certificates have first: nodes ask for it, whatever the machine is called. So each machine's
/// certificate can be renewed without the others.
const CLUSTER_NAME: &str = "dqlite";

const AUTHORITY_DAYS: u32 = 7300;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// The directory for the files; created if missing
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// How long the certificates of the machines are valid
    #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=AUTHORITY_DAYS as i64))]
    days: u32,
    /// The address or name of each machine. An existing certificate for it in DIR is replaced
    #[arg(required = true, value_name = "MACHINE")]
    machines: Vec<String>,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let names =
        options.machines.iter().map(|machine| subject(machine)).collect::<anyhow::Result<Vec<_>>>()?;
    let dir = &options.dir;
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(error).with_context(|| format!("cannot create the directory {}", dir.display()));
        }
        _ => {}
    }
    let authority = Authority::in_directory(dir)?;
    for (machine, name) in options.machines.iter().zip(names) {
        let number = number_of(dir, &name)?;
        authority.certify(dir, number, name, options.days)?;
        print(format_args!("{machine}: {0}/{number}.crt {0}/{number}.key", dir.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The entry of a certificate for an address or a name.
fn subject(machine: &str) -> anyhow::Result<SanType> {
    if let Ok(ip) = machine.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    let letters = machine.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    if machine.is_empty() || machine.len() > 253 || !letters {
        bail!("an address or a name of a machine expected, without a port, found '{machine}'");
    }
    Ok(SanType::DnsName(machine.try_into().context("the name of a machine expected")?))
}

/// The number of the files for a machine: that of its certificate, or the next free one.
fn number_of(dir: &Path, name: &SanType) -> anyhow::Result<u32> {
    for number in 1.. {
        let path = dir.join(format!("{number}.crt"));
        if !path.exists() {
            return Ok(number);
        }
        let certificate = CertificateDer::from_pem_file(&path)
            .with_context(|| format!("{}: a certificate expected", path.display()))?;
        if is_for(&certificate, name) {
            return Ok(number);
        }
    }
    bail!("{}: there are too many certificates", dir.display())
}

fn is_for(certificate: &CertificateDer<'_>, machine: &SanType) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return false };
    let names = certificate.subject_alternative_name().ok().flatten();
    // The first one is the cluster's.
    names.iter().flat_map(|names| &names.value.general_names).skip(1).any(|name| match (name, machine) {
        (GeneralName::DNSName(name), SanType::DnsName(machine)) => *name == machine.as_str(),
        (GeneralName::IPAddress(bytes), SanType::IpAddress(IpAddr::V4(ip))) => *bytes == ip.octets(),
        (GeneralName::IPAddress(bytes), SanType::IpAddress(IpAddr::V6(ip))) => *bytes == ip.octets(),
        _ => false,
    })
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    /// The authority of the directory; a new one where there is none.
    fn in_directory(dir: &Path) -> anyhow::Result<Self> {
        let (crt, key) = (dir.join("ca.crt"), dir.join("ca.key"));
        match (crt.exists(), key.exists()) {
            (true, true) => Self::read(&crt, &key),
            (false, false) => Self::make(&crt, &key),
            (true, false) => {
                bail!("{}: the CA key expected next to {}", key.display(), crt.display())
            }
            (false, true) => bail!("{}: the CA certificate expected", crt.display()),
        }
    }

    fn read(crt: &Path, key: &Path) -> anyhow::Result<Self> {
        let read = |path: &Path| fs::read_to_string(path).with_context(|| path.display().to_string());
        let certificate = read(crt)?;
        let pair = KeyPair::from_pem(&read(key)?).with_context(|| key.display().to_string())?;
        let issuer =
            Issuer::from_ca_cert_pem(&certificate, pair).with_context(|| crt.display().to_string())?;
        Ok(Self { issuer, certificate })
    }

    fn make(crt: &Path, key: &Path) -> anyhow::Result<Self> {
        let mut params = valid_for(AUTHORITY_DAYS, Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // The date tells the authorities of two clusters apart.
        let name = format!("{CLUSTER_NAME} authority {}", OffsetDateTime::now_utc().unix_timestamp());
        params.distinguished_name.push(DnType::CommonName, name);
        let pair = KeyPair::generate()?;
        let certificate = params.self_signed(&pair)?.pem();
        files::replace(key, pair.serialize_pem().as_bytes(), 0o600)?;
        files::replace(crt, certificate.as_bytes(), 0o644)?;
        Ok(Self { issuer: Issuer::new(params, pair), certificate })
    }

    /// Makes the two files of a machine. The authority's certificate is in the same file as the machine's, so that
    /// nothing else is needed to check the others.
    fn certify(&self, dir: &Path, number: u32, name: SanType, days: u32) -> anyhow::Result<()> {
        let cluster = SanType::DnsName(CLUSTER_NAME.try_into()?);
        let mut params = valid_for(days, vec![cluster, name])?;
        params.distinguished_name.push(DnType::CommonName, format!("{CLUSTER_NAME} {number}"));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let pair = KeyPair::generate()?;
        let certificate = params.signed_by(&pair, &self.issuer)?.pem();
        // A node that runs reads both again when they change.
        files::replace(&dir.join(format!("{number}.key")), pair.serialize_pem().as_bytes(), 0o600)?;
        let both = format!("{certificate}{}", self.certificate);
        files::replace(&dir.join(format!("{number}.crt")), both.as_bytes(), 0o644)
    }
}

/// Valid from yesterday on: the clocks of the machines may differ.
fn valid_for(days: u32, names: Vec<SanType>) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.subject_alt_names = names;
    let now = OffsetDateTime::now_utc();
    params.not_before = now - Duration::days(1);
    params.not_after = now.checked_add(Duration::days(days.into())).context("an earlier expiry expected")?;
    Ok(params)
}
