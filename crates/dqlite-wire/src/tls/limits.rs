//! The limits of a client certificate: its databases, and whether it only reads.
//!
//! They are a critical extension, so that a server that does not know it refuses the certificate. Its value is a
//! SEQUENCE OF UTF8String: `read-only` or `read-write`, then the names.

use dqlite_formats::protocol::front_end::DATABASES_MAX;
use dqlite_formats::protocol::request::DATABASE_NAME_BYTES_MAX as NAME_BYTES_MAX;
use p521::pkcs8::der::{Decode, Encode};
use x509_parser::prelude::{FromDer, X509Certificate, X509Extension};

const READ_ONLY: &str = "read-only";
const READ_WRITE: &str = "read-write";

/// The limit on the total length of all names. The whole certificate chain must fit into a handshake message of 64 KiB.
const NAMES_BYTES_MAX: usize = 16 << 10;

/// What the holder of a client certificate may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    databases: Vec<String>,
    read_only: bool,
}

impl Limits {
    /// The extension's OID: a GUID, below the arc that Microsoft offers for those. Go cannot parse the large
    /// numbers of the arc 2.25.
    pub const OID: &[u64] =
        &[1, 2, 840, 113_556, 1, 8000, 2554, 52_832, 53_031, 3_654, 20_246, 37_357, 5_387_208, 7_237_696, 1];

    /// Limits to these databases.
    pub fn new(databases: Vec<String>, read_only: bool) -> Result<Self, String> {
        if !(1..=DATABASES_MAX).contains(&databases.len()) {
            return Err(format!("expected 1 to {DATABASES_MAX} databases, found {}", databases.len()));
        }
        let is_name = |name: &&String| (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0');
        if let Some(name) = databases.iter().find(|name| !is_name(name)) {
            return Err(format!("expected a database name of 1 to {NAME_BYTES_MAX} bytes, found {name:?}"));
        }
        match databases.iter().map(String::len).sum() {
            ..=NAMES_BYTES_MAX => Ok(Self { databases, read_only }),
            bytes => Err(format!(
                "expected database names of at most {NAMES_BYTES_MAX} bytes in all, found {bytes}"
            )),
        }
    }

    /// The limits of a certificate in DER; `None` if it has all rights.
    pub fn of(certificate: &[u8]) -> Result<Option<Self>, String> {
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
        Self::of_parsed(&parsed)
    }

    pub(super) fn of_parsed(certificate: &X509Certificate<'_>) -> Result<Option<Self>, String> {
        let found: Vec<_> = certificate.extensions().iter().filter(|it| Self::is_extension(it)).collect();
        let extension = match found[..] {
            [] => return Ok(None),
            [one] if one.critical => one,
            // Servers that do not know the extension would give such a certificate full access.
            _ => return Err("its limits must be one critical extension".to_owned()),
        };
        let texts = <Vec<String> as Decode>::from_der(extension.value).unwrap_or_default();
        match texts.split_first() {
            Some((access, names)) if [READ_ONLY, READ_WRITE].contains(&access.as_str()) => {
                Self::new(names.to_vec(), access == READ_ONLY).map(Some)
            }
            _ => Err("its limits are malformed, or those of a later release".to_owned()),
        }
    }

    pub(super) fn is_extension(extension: &X509Extension<'_>) -> bool {
        extension.oid.iter().is_some_and(|arcs| arcs.eq(Self::OID.iter().copied()))
    }

    /// The value of the extension.
    pub fn extension(&self) -> anyhow::Result<Vec<u8>> {
        let access = if self.read_only { READ_ONLY } else { READ_WRITE };
        let texts = [&[access.to_owned()], &self.databases[..]].concat();
        texts.to_der().map_err(anyhow::Error::msg)
    }

    pub(super) fn databases(&self) -> &[String] {
        &self.databases
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.read_only
    }
}
