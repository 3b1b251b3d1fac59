//! Certificates and keys from PEM files, or the reason why a file has none.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The size limit: about twenty times a web browser's CA bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// All certificates of a file; at least one.
pub fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let parse = |text: &[u8]| {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
        // The reader's own error does not say that the broken block is a revocation list.
        let found =
            found.map_err(|error| super::crl_blocks::find(text).err().unwrap_or_else(|| error.into()))?;
        ensure!(!found.is_empty(), "expected a certificate in PEM format, found {}", other_content(text));
        Ok(found)
    };
    read(path).and_then(|text| parse(&text)).with_context(|| path.display().to_string())
}

/// All revocation lists of a file.
pub fn revocation_lists(path: &Path) -> anyhow::Result<Vec<super::crl_blocks::List>> {
    read(path).and_then(|text| super::crl_blocks::find(&text)).with_context(|| path.display().to_string())
}

/// The first private key of a file.
pub fn key(path: &Path) -> anyhow::Result<PrivateKeyDer<'static>> {
    let parse = |text: &[u8]| match PrivateKeyDer::from_pem_slice(text) {
        Ok(key) => Ok(key),
        Err(_) if String::from_utf8_lossy(text).contains("ENCRYPTED") => {
            bail!("the key is encrypted: remove its passphrase with openssl pkey")
        }
        Err(pem::Error::NoItemsFound) => {
            bail!("expected a private key in PEM format, found {}", other_content(text))
        }
        Err(error) => Err(error.into()),
    };
    read(path).and_then(|text| parse(&text)).with_context(|| path.display().to_string())
}

/// Reads the file and strips byte order marks. Editors put one at the start, and concatenating files moves it to the
/// middle.
fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "expected a PEM file of at most 4 MiB, found more");
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    Ok(lines.flat_map(|line| line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)).copied().collect())
}

fn other_content(bytes: &[u8]) -> &'static str {
    match bytes {
        [0x30, 0x80..=0x83, ..] => "DER or PKCS#12: convert it with openssl",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "UTF-16: save it as UTF-8",
        _ => "none",
    }
}
