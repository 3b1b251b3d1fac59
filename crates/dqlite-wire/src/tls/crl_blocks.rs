//! Finds the revocation lists (CRLs) in a PEM file.
//!
//! PEM readers skip what they do not recognise. A skipped certificate locks its holder out, which gets noticed, but a
//! skipped list silently admits a stolen certificate. So every list must either be read or cause an error. Binary data,
//! PKCS#7 and bare base64 could hold a list, and are refused. Comments and other blocks are skipped.

use anyhow::{Context, bail, ensure};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

pub type List = CertificateRevocationListDer<'static>;

/// All lists of the file, whatever its indentation and line ends.
pub fn find(file: &[u8]) -> anyhow::Result<Vec<List>> {
    // These bytes are the tags of DER's basic types, and never occur in text.
    ensure!(
        !file.iter().any(|byte| (1..=6).contains(byte)),
        "expected PEM, found binary data: remove it, or convert it with openssl crl -inform DER"
    );
    let mut lists = Vec::new();
    let mut block = Block::None;
    // Removing NULs turns appended UTF-16 text into ASCII.
    let text = String::from_utf8_lossy(file).replace('\0', "");
    for (number, line) in (1_u64..).zip(text.lines()) {
        for part in line.split('\r').flat_map(|line| line.split("-----")) {
            block = block.read(part.trim(), &mut lists).with_context(|| format!("line {number}"))?;
        }
    }
    ensure!(!matches!(block, Block::List(_)), NO_END);
    Ok(lists)
}

const NO_END: &str = "expected the END line of a revocation list, found none";

/// The block that is being read.
enum Block {
    None,
    /// With its base64 so far.
    List(String),
    Other,
}

impl Block {
    /// Takes a line, or a boundary without its dashes. Returns the block that is open after it.
    fn read(self, part: &str, lists: &mut Vec<List>) -> anyhow::Result<Self> {
        Ok(match (self, part.split_once(' ')) {
            (Self::List(base64), Some(("END", _))) => {
                let pem = format!("-----BEGIN X509 CRL-----\n{base64}\n-----END X509 CRL-----\n");
                lists.push(List::from_pem_slice(pem.as_bytes()).context("a revocation list is malformed")?);
                Self::None
            }
            (Self::List(_), Some(("BEGIN", _))) => bail!(NO_END),
            (Self::List(mut base64), _) => {
                base64.extend(part.split_whitespace());
                Self::List(base64)
            }
            (_, Some(("END", "X509 CRL" | "CRL"))) => {
                bail!("a revocation list ends here, but has no BEGIN line")
            }
            (_, Some(("BEGIN", "X509 CRL" | "CRL"))) => Self::List(String::new()),
            (_, Some(("BEGIN", "PKCS7" | "CMS"))) => bail!(
                "expected certificates and revocation lists, found PKCS#7: remove it, or convert it with openssl pkcs7 \
                 -print_certs"
            ),
            (_, Some(("BEGIN", _))) => Self::Other,
            (_, Some(("END", _))) => Self::None,
            (Self::None, _) if begins_bare_block(part) => {
                bail!(
                    "expected PEM, found base64 without a BEGIN line: remove it, or add its BEGIN and END lines"
                )
            }
            (block, _) => block,
        })
    }
}

/// Whether this is a full line of base64 that starts a long DER sequence, or PEM that was encoded once more.
fn begins_bare_block(line: &str) -> bool {
    let is_base64 = line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    line.len() >= 60 && (line.starts_with("MI") || line.starts_with("LS0tLS1")) && is_base64
}
