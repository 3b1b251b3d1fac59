//! Finds the revocation lists (CRLs) in a PEM file.
//!
//! PEM readers skip what they do not recognise. A skipped certificate locks its holder out, which gets noticed, but a
//! skipped list silently admits a stolen certificate. So every list must either be read or cause an error. Binary data,
//! PKCS#7 and bare base64 are searched for a list, and are reported as ignored if they have none. Comments and other
//! blocks are skipped.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::{self, PemObject};

use super::crl_der::has_list;

type List = CertificateRevocationListDer<'static>;

/// What a file has beside certificates and keys.
#[derive(Default)]
pub struct Found {
    pub lists: Vec<List>,
    /// The kinds of data that were skipped. They could hold a list in an unknown form, such as a compressed one.
    pub ignored: BTreeSet<&'static str>,
}

/// All lists of the file, whatever its indentation and line ends.
pub fn find(file: &[u8]) -> anyhow::Result<Found> {
    let mut found = Found::default();
    let mut block = Block::None;
    // These bytes are the tags of DER's basic types, and never occur in text.
    if file.iter().any(|byte| (1..=6).contains(byte)) {
        ensure!(
            !has_list(file),
            "PEM expected, found binary data with a revocation list: convert it with openssl crl -inform DER"
        );
        found.ignored.insert("binary data");
    }
    // Removing NULs turns appended UTF-16 text into ASCII.
    let text = String::from_utf8_lossy(file).replace('\0', "");
    for (number, line) in (1_u64..).zip(text.lines()) {
        for part in line.split('\r').flat_map(|line| line.split("-----")) {
            block = block.read(part.trim(), &mut found).with_context(|| format!("line {number}"))?;
        }
    }
    block.skip(&mut found)?;
    Ok(found)
}

/// The block that is being read, with its base64 so far.
enum Block {
    None,
    List(String),
    Pkcs7(String),
    /// Without a BEGIN line.
    Bare(String),
    Other,
}

impl Block {
    /// Takes a line, or a boundary without its dashes. Returns the block that is open after it.
    fn read(mut self, part: &str, found: &mut Found) -> anyhow::Result<Self> {
        let next = match (&mut self, part.split_once(' ')) {
            (Self::List(base64), Some(("END", _))) => {
                found.lists.push(decode(base64).context("a revocation list is malformed")?);
                return Ok(Self::None);
            }
            (_, Some(("END", "X509 CRL" | "CRL"))) => {
                bail!("a revocation list ends here, but has no BEGIN line")
            }
            (_, Some(("BEGIN", "X509 CRL" | "CRL"))) => Self::List(String::new()),
            (_, Some(("BEGIN", "PKCS7" | "CMS"))) => Self::Pkcs7(String::new()),
            (_, Some(("BEGIN", _))) => Self::Other,
            (_, Some(("END", _))) => Self::None,
            (Self::Bare(_), _) if !is_base64(part) => Self::None,
            (Self::List(base64) | Self::Pkcs7(base64) | Self::Bare(base64), _) => {
                base64.extend(part.split_whitespace());
                return Ok(self);
            }
            (Self::None, _) if begins_bare_block(part) => Self::Bare(part.to_owned()),
            (Self::None | Self::Other, _) => return Ok(self),
        };
        self.skip(found)?;
        Ok(next)
    }

    /// Ends a block that is not used. Fails if a list would be lost with it.
    fn skip(self, found: &mut Found) -> anyhow::Result<()> {
        let (base64, kind, remedy) = match self {
            Self::None | Self::Other => return Ok(()),
            Self::List(_) => bail!("the END line of a revocation list expected, found none"),
            Self::Pkcs7(base64) => (base64, "PKCS#7", "convert it with openssl pkcs7 -print_certs"),
            Self::Bare(base64) => {
                (base64, "base64 without a BEGIN line", "it needs -----BEGIN X509 CRL-----")
            }
        };
        // Concatenated objects are separated by their padding. The last object may be truncated.
        let objects = base64.split('=').filter_map(|text| decode(text.get(..text.len() / 4 * 4)?).ok());
        for bytes in objects {
            let is_pem_list = String::from_utf8_lossy(&bytes).contains(" CRL-----");
            ensure!(!is_pem_list && !has_list(&bytes), "{kind} contains a revocation list: {remedy}");
        }
        found.ignored.insert(kind);
        Ok(())
    }
}

/// Decodes arbitrary base64 with the PEM reader, which does not parse the decoded bytes.
fn decode(base64: &str) -> Result<List, pem::Error> {
    List::from_pem_slice(format!("-----BEGIN X509 CRL-----\n{base64}\n-----END X509 CRL-----\n").as_bytes())
}

/// Whether this is a full line of base64 that starts a long DER sequence, or PEM that was encoded once more.
fn begins_bare_block(line: &str) -> bool {
    line.len() >= 60 && (line.starts_with("MI") || line.starts_with("LS0tLS1")) && is_base64(line)
}

fn is_base64(line: &str) -> bool {
    line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
}
