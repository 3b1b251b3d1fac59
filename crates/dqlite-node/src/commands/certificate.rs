//! `certificate`: an authority for a cluster, and a certificate with its key for each machine or client.

mod revocation;

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use dqlite_formats::settings::Unit;
use dqlite_wire::tls::{AUTHORITY_NAME, Limits};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::files;
use crate::terminal::{print, print_error};

/// The first DNS name of every certificate. Nodes verify this name instead of the machine's own, so each machine's
/// certificate can be renewed independently.
const CLUSTER_NAME: &str = "dqlite";

const AUTHORITY_DAYS: u32 = 7300;

/// The longest name of a client: that of an X.509 common name.
const CLIENT_NAME_MAX: usize = 64;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// The directory for the files; created if missing
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// How long the new certificates are valid
    #[arg(long, value_name = "N", default_value_t = 3650, value_parser = |text: &str| Unit::Days.parse_within(text, 1..=AUTHORITY_DAYS))]
    days: u32,
    /// The address or name of each machine. An existing certificate for it in DIR is replaced
    #[arg(required_unless_present_any = ["client", "revoke"], conflicts_with_all = ["client", "databases", "read_only"], value_name = "MACHINE")]
    machines: Vec<String>,
    /// Write NAME.crt and NAME.key for an application, which can use only its databases
    #[arg(long, value_name = "NAME", requires = "databases")]
    client: Option<String>,
    /// The databases that the client may use, separated by spaces or commas; \, is a comma within a name
    #[arg(long = "database", value_name = "DB", num_args = 1.., requires = "client")]
    databases: Vec<String>,
    /// The client may only read
    #[arg(long, requires = "client")]
    read_only: bool,
    /// Revoke all certificates that this client has got so far. Then copy the machines' certificates to their nodes
    #[arg(long, value_name = "NAME", conflicts_with_all = ["machines", "client", "databases", "read_only", "days"])]
    revoke: Option<String>,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    match (&options.client, &options.revoke) {
        (Some(client), _) => certify_client(options, client)?,
        (None, Some(client)) => revocation::revoke(&options.dir, client)?,
        (None, None) => certify_machines(options)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn certify_machines(options: &Options) -> anyhow::Result<()> {
    let names =
        options.machines.iter().map(|machine| subject(machine)).collect::<anyhow::Result<Vec<_>>>()?;
    let dir = &options.dir;
    let authority = Authority::in_directory(dir)?;
    for (machine, name) in options.machines.iter().zip(names) {
        let number = number_of(dir, &name)?;
        let mut params = leaf(options.days, format!("{CLUSTER_NAME} {number}"))?;
        params.subject_alt_names.push(name);
        params.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
        authority.certify(dir, &number.to_string(), &params)?;
        print(format_args!("{machine}: {0}/{number}.crt {0}/{number}.key", dir.display()))?;
        authority.describe(&params, "has full access")?;
    }
    Ok(())
}

fn certify_client(options: &Options, client: &str) -> anyhow::Result<()> {
    let dir = &options.dir;
    check_client_name(client, "--client")?;
    let databases: Vec<String> = options.databases.iter().flat_map(|list| split_names(list)).collect();
    let quoted: Vec<String> = databases.iter().map(|name| format!("{name:?}")).collect();
    let rights = format!(
        "may {} {}",
        if options.read_only { "only read" } else { "read and write" },
        quoted.join(", ")
    );
    let limits = Limits::new(databases, options.read_only);
    let limits = limits.map_err(|error| anyhow!("--database: {error}"))?;
    let [crt, key] = ["crt", "key"].map(|kind| dir.join(format!("{client}.{kind}")));
    let is_clients = |der: CertificateDer<'_>| matches!(Limits::of(&der), Ok(Some(_)));
    ensure!(
        !crt.exists() || CertificateDer::from_pem_file(&crt).is_ok_and(is_clients),
        "{}: expected a client certificate to replace, found something else: choose another name",
        crt.display()
    );
    if !dir.join("ca.crt").exists() {
        print_error(format_args!(
            "dqlite-node: {} has no CA yet: no running cluster trusts the new one",
            dir.display()
        ));
    }
    let mut extension = CustomExtension::from_oid_content(Limits::OID, limits.extension()?);
    extension.set_criticality(true);
    let mut params = leaf(options.days, client.to_owned())?;
    params.custom_extensions.push(extension);
    let authority = Authority::in_directory(dir)?;
    revocation::keep_replaced(dir, client)?;
    authority.certify(dir, client, &params)?;
    print(format_args!("{client}: {} {}", crt.display(), key.display()))?;
    authority.describe(&params, &rights)
}

/// Splits one value of `--database` into names. Whitespace around commas and empty items are ignored.
fn split_names(list: &str) -> Vec<String> {
    // NUL is a safe placeholder for an escaped comma, since arguments cannot contain it.
    let list = list.replace("\\,", "\0");
    let items: Vec<&str> = match list.contains(',') {
        true => list.split(',').map(str::trim).filter(|name| !name.is_empty()).collect(),
        false => vec![&list],
    };
    items.into_iter().map(|name| name.replace('\0', ",")).collect()
}

/// Refuses a name whose files would not be in the directory, or be those of the CA or of a machine.
fn check_client_name(name: &str, option: &str) -> anyhow::Result<()> {
    let letters = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    ensure!(
        letters && name.len() <= CLIENT_NAME_MAX && name.starts_with(|c: char| c.is_ascii_alphanumeric()),
        "{option}: expected up to {CLIENT_NAME_MAX} letters, digits, '.', '-' and '_', first a letter or digit, found {name:?}"
    );
    ensure!(
        !name.eq_ignore_ascii_case("ca") && !name.bytes().all(|byte| byte.is_ascii_digit()),
        "{option}: {name} is reserved for the files of the CA or of a machine"
    );
    Ok(())
}

/// What the certificates of machines and clients have in common.
fn leaf(days: u32, common_name: String) -> anyhow::Result<CertificateParams> {
    let mut params = valid_for(days, vec![SanType::DnsName(CLUSTER_NAME.try_into()?)])?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// The subject alternative name for an IP address or a host name.
fn subject(machine: &str) -> anyhow::Result<SanType> {
    if let Ok(ip) = machine.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    let letters = machine.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    if machine.is_empty() || machine.len() > 253 || !letters {
        bail!("expected an address or a name of a machine, without a port, found '{machine}'");
    }
    Ok(SanType::DnsName(machine.try_into().context("expected the name of a machine")?))
}

/// The number that names a machine's files: that of its existing certificate, or else the next free one.
fn number_of(dir: &Path, name: &SanType) -> anyhow::Result<u32> {
    for number in 1.. {
        let path = dir.join(format!("{number}.crt"));
        if !path.exists() {
            return Ok(number);
        }
        let pem = dqlite_wire::read_small_file(&path).with_context(|| path.display().to_string())?;
        let certificate = CertificateDer::from_pem_slice(&pem)
            .with_context(|| format!("{}: expected a certificate", path.display()))?;
        if is_for(&certificate, name) {
            return Ok(number);
        }
    }
    bail!("{}: there are too many certificates", dir.display())
}

fn is_for(certificate: &CertificateDer<'_>, machine: &SanType) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return false };
    let names = certificate.subject_alternative_name().ok().flatten();
    // Skip the first name, which is the cluster's.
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
    /// Loads the directory's CA, or creates one if it has none.
    fn in_directory(dir: &Path) -> anyhow::Result<Self> {
        match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(error).with_context(|| format!("cannot create the directory {}", dir.display()));
            }
            _ => {}
        }
        let crt = dir.join("ca.crt");
        let key = dir.join("ca.key");
        match (crt.exists(), key.exists()) {
            (true, true) => Self::read(&crt, &key),
            (false, false) => Self::make(&crt, &key),
            (true, false) => {
                bail!("{}: expected the CA key next to {}", key.display(), crt.display())
            }
            (false, true) => bail!("{}: expected the CA certificate", crt.display()),
        }
    }

    fn read(crt: &Path, key: &Path) -> anyhow::Result<Self> {
        let read =
            |path: &Path| crate::files::text_file::read(path).with_context(|| path.display().to_string());
        let certificate = read(crt)?;
        let pair = KeyPair::from_pem(&read(key)?).with_context(|| key.display().to_string())?;
        let issuer =
            Issuer::from_ca_cert_pem(&certificate, pair).with_context(|| crt.display().to_string())?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes())?;
        let expires = X509Certificate::from_der(&der)?.1.validity().not_after;
        ensure!(
            expires.to_datetime() > OffsetDateTime::now_utc(),
            "{}: the CA expired on {expires}: create a new one in another directory",
            crt.display()
        );
        Ok(Self { issuer, certificate })
    }

    fn make(crt: &Path, key: &Path) -> anyhow::Result<Self> {
        let mut params = valid_for(AUTHORITY_DAYS, Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // The date tells the authorities of two clusters apart.
        let name = format!("{AUTHORITY_NAME} {}", OffsetDateTime::now_utc().unix_timestamp());
        params.distinguished_name.push(DnType::CommonName, name);
        let pair = KeyPair::generate()?;
        let certificate = params.self_signed(&pair)?.pem();
        files::replace(key, pair.serialize_pem().as_bytes(), 0o600)?;
        files::replace(crt, certificate.as_bytes(), 0o644)?;
        Ok(Self { issuer: Issuer::new(params, pair), certificate })
    }

    /// Prints the permissions and expiry of a new certificate. They go to standard error, because scripts read the file
    /// names from standard output.
    fn describe(&self, params: &CertificateParams, rights: &str) -> anyhow::Result<()> {
        let der = CertificateDer::from_pem_slice(self.certificate.as_bytes())?;
        let own = X509Certificate::from_der(&der)?.1.validity().not_after.to_datetime();
        let cause = if own.date() < params.not_after.date() { ", with its CA" } else { "" };
        print_error(format_args!("  {rights}; expires on {}{cause}", own.min(params.not_after).date()));
        Ok(())
    }

    /// Writes `NAME.key` and `NAME.crt`. The latter includes the CA's certificate, so no other file is needed to verify
    /// peers.
    fn certify(&self, dir: &Path, name: &str, params: &CertificateParams) -> anyhow::Result<()> {
        let pair = KeyPair::generate()?;
        let certificate = params.signed_by(&pair, &self.issuer)?.pem();
        // A running node reloads both files when they change.
        files::replace(&dir.join(format!("{name}.key")), pair.serialize_pem().as_bytes(), 0o600)?;
        let both = format!("{certificate}{}", self.certificate);
        files::replace(&dir.join(format!("{name}.crt")), both.as_bytes(), 0o644)
    }
}

/// Valid from yesterday on: the clocks of the machines may differ.
fn valid_for(days: u32, names: Vec<SanType>) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.subject_alt_names = names;
    let now = OffsetDateTime::now_utc();
    params.not_before = now - Duration::days(1);
    params.not_after = now.checked_add(Duration::days(days.into())).context("expected an earlier expiry")?;
    Ok(params)
}
