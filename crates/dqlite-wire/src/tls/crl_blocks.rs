//! Finds the revocation lists (CRLs) in a PEM file.
//!
//! PEM readers skip what they do not recognise. A skipped certificate locks its holder out, which is noticed; a skipped
//! list admits a thief. So whatever may be a list is either read or an error. Comments and other blocks are skipped.

use anyhow::{Context, bail, ensure};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

type List = CertificateRevocationListDer<'static>;

/// All lists of the file, whatever its indentation and line ends.
pub fn find(file: &[u8]) -> anyhow::Result<Vec<List>> {
    // Appended UTF-16 is ASCII between NULs.
    let text = String::from_utf8_lossy(file).replace('\0', "");
    let (mut lists, mut block) = (Vec::new(), Block::None);
    for (number, line) in (1_u64..).zip(text.lines()) {
        for part in line.split('\r').flat_map(|line| line.split("-----")) {
            lists.extend(block.read(part.trim()).with_context(|| format!("line {number}"))?);
        }
    }
    ensure!(
        !matches!(block, Block::List(_)),
        "the END line of a revocation list expected, found the end of the file"
    );
    Ok(lists)
}

/// The PEM block that is being read.
enum Block {
    None,
    /// With its base64 so far.
    List(String),
    Other,
}

impl Block {
    /// Takes a line, or a boundary without its dashes. Returns the list that it completes.
    fn read(&mut self, part: &str) -> anyhow::Result<Option<List>> {
        // The tags of DER's basic types, which no text has.
        ensure!(
            !part.bytes().any(|byte| (1..=6).contains(&byte)),
            "PEM expected, found binary data: convert a revocation list in DER with openssl crl -inform DER"
        );
        match (&mut *self, part.split_once(' ')) {
            (Self::List(base64), Some(("END", _))) => {
                let pem = format!("-----BEGIN X509 CRL-----\n{base64}\n-----END X509 CRL-----\n");
                *self = Self::None;
                return List::from_pem_slice(pem.as_bytes())
                    .map(Some)
                    .context("a revocation list is malformed");
            }
            (Self::List(_), Some(("BEGIN", _))) => {
                bail!("the END line of a revocation list expected, found another block")
            }
            (Self::List(base64), _) => base64.extend(part.split_whitespace()),
            (_, Some(("BEGIN", "X509 CRL" | "CRL"))) => *self = Self::List(String::new()),
            (_, Some(("END", "X509 CRL" | "CRL"))) => {
                bail!("a revocation list ends here, but has no BEGIN line")
            }
            (_, Some(("BEGIN", "PKCS7" | "CMS"))) => {
                bail!("PKCS#7 may contain a revocation list: convert it with openssl pkcs7 -print_certs")
            }
            (_, Some(("BEGIN", _))) => *self = Self::Other,
            (_, Some(("END", _))) => *self = Self::None,
            (Self::None, _) => ensure!(
                !is_bare_base64(part),
                "base64 without a BEGIN line: a revocation list needs -----BEGIN X509 CRL-----"
            ),
            (Self::Other, _) => {}
        }
        Ok(None)
    }
}

/// Whether this is a full line of base64 that starts a long DER sequence, or PEM that was encoded once more.
fn is_bare_base64(line: &str) -> bool {
    line.len() >= 60
        && (line.starts_with("MI") || line.starts_with("LS0tLS1"))
        && line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
}
