//! `certificate --revoke`: maintains the CA's revocation list. The list follows the CA's certificate in `ca.crt`, and
//! therefore in each machine's certificate file. So nodes need no extra file, and a renewal keeps the list.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use dqlite_wire::tls::Limits;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use time::OffsetDateTime;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::{Authority, check_client_name};
use crate::files;
use crate::files::text_file;
use crate::terminal::{print, print_error};

const LIST_BEGIN: &str = "-----BEGIN X509 CRL-----";
const LIST_END: &str = "-----END X509 CRL-----";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

/// Keeps the client's certificate in `NAME.old` before it is replaced: it stays valid, so a revocation must include it.
pub fn keep_replaced(dir: &Path, client: &str) -> anyhow::Result<()> {
    let present = read_if_present(&dir.join(format!("{client}.crt")))?;
    let Some((own, _)) = present.split_once(CERTIFICATE_END) else { return Ok(()) };
    let path = dir.join(format!("{client}.old"));
    let mut kept = read_if_present(&path)?;
    // Expired ones would only make the file grow.
    let is_valid = |pem: &&str| {
        let der = CertificateDer::from_pem_slice(pem.as_bytes());
        der.is_ok_and(|der| X509Certificate::from_der(&der).is_ok_and(|(_, it)| !has_expired(&it)))
    };
    kept = kept.split_inclusive(CERTIFICATE_END).filter(is_valid).collect();
    let text = format!("{kept}\n{own}{CERTIFICATE_END}\n");
    files::replace(&path, text.trim_start().as_bytes(), 0o644)
}

/// Revokes all certificates of this client that the directory has.
pub fn revoke(dir: &Path, client: &str) -> anyhow::Result<()> {
    check_client_name(client, "--revoke")?;
    let ca_path = dir.join("ca.crt");
    let path = dir.join(format!("{client}.crt"));
    let authority = Authority::read(&ca_path, &dir.join("ca.key"))?;
    let ca_der = CertificateDer::from_pem_slice(authority.certificate.as_bytes())?;
    let ca = X509Certificate::from_der(&ca_der)?.1;
    let texts = [read_if_present(&dir.join(format!("{client}.old")))?, read_if_present(&path)?].join("\n");
    let (mut revoked, number) =
        listed(&authority.certificate, &ca).with_context(|| ca_path.display().to_string())?;
    let now = OffsetDateTime::now_utc();
    let mut expiries = Vec::new();
    for der in CertificateDer::pem_slice_iter(texts.as_bytes()) {
        let der = der.with_context(|| path.display().to_string())?;
        let certificate = X509Certificate::from_der(&der)?.1;
        if matches!(Limits::of(&der), Ok(Some(_))) && certificate.issuer() == ca.subject() {
            revoked.entry(certificate.serial.to_bytes_be()).or_insert(now);
            expiries.push(certificate.validity().not_after.to_datetime().date());
        }
    }
    ensure!(!expiries.is_empty(), "{}: expected a client certificate of this CA, found none", path.display());
    let list = sign(&authority, &ca, revoked, number + 1)?;
    // Update `ca.crt` first, so that all later certificates include the list even if this command is interrupted.
    replace_list(&ca_path, &list, &ca)?;
    for path in machine_files(dir)? {
        replace_list(&path, &list, &ca)?;
        print(path.display())?;
    }
    for expiry in expiries {
        print_error(format_args!("{client}: revoked the certificate that expires on {expiry}"));
    }
    print_error("Copy each of these files to its node: only then does the node refuse the client.");
    Ok(())
}

/// The time of each revocation, by serial number.
type Entries = BTreeMap<Vec<u8>, OffsetDateTime>;

/// The entries of this CA's revocation lists in `text`, and the highest CRL number among those lists.
fn listed(text: &str, ca: &X509Certificate<'_>) -> anyhow::Result<(Entries, u64)> {
    let mut entries = Entries::new();
    let mut number = 0;
    for der in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()) {
        let der = der?;
        let list = CertificateRevocationList::from_der(&der)?.1;
        if list.issuer() == ca.subject() {
            let revoked = list.iter_revoked_certificates();
            entries.extend(revoked.map(|it| (it.serial().to_bytes_be(), it.revocation_date.to_datetime())));
            number = number.max(list.crl_number().and_then(|it| u32::try_from(it).ok()).map_or(0, u64::from));
        }
    }
    Ok((entries, number))
}

/// A list in PEM that is current for as long as the CA is valid.
fn sign(
    authority: &Authority,
    ca: &X509Certificate<'_>,
    revoked: Entries,
    number: u64,
) -> anyhow::Result<String> {
    let entry = |(serial, revocation_time): (Vec<u8>, _)| RevokedCertParams {
        serial_number: SerialNumber::from(serial),
        revocation_time,
        reason_code: None,
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: OffsetDateTime::now_utc(),
        next_update: ca.validity().not_after.to_datetime(),
        crl_number: number.into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.into_iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    Ok(params.signed_by(&authority.issuer).context("the CA cannot sign a revocation list")?.pem()?)
}

/// Puts the list into a file in place of the CA's earlier ones. All else stays, such as a second CA with its list.
fn replace_list(path: &Path, list: &str, ca: &X509Certificate<'_>) -> anyhow::Result<()> {
    let mut text = String::new();
    for part in read_if_present(path)?.split_inclusive(LIST_END) {
        let is_replaced = listed(part, ca).is_ok_and(|(entries, _)| !entries.is_empty());
        match part.split_once(LIST_BEGIN) {
            Some((before, _)) if is_replaced => text.push_str(before),
            _ => text.push_str(part),
        }
    }
    files::replace(path, format!("{}\n{list}", text.trim_end()).as_bytes(), 0o644)
}

/// The certificate files that are named after a number.
fn machine_files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let number =
            entry.file_name().to_str().and_then(|name| name.strip_suffix(".crt")?.parse::<u32>().ok());
        found.extend(number.map(|number| (number, entry.path())));
    }
    Ok(found.into_values().collect())
}

fn has_expired(certificate: &X509Certificate<'_>) -> bool {
    certificate.validity().not_after.to_datetime() < OffsetDateTime::now_utc()
}

fn read_if_present(path: &Path) -> anyhow::Result<String> {
    match text_file::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => read.with_context(|| path.display().to_string()),
    }
}
