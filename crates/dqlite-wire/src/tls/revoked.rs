//! The certificates that the revocation lists (CRLs) in this machine's own files name.
//!
//! Those files decide whom the machine trusts, so a list needs no signature check. Its dates are ignored: an overdue
//! list neither admits a revoked certificate nor locks out the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::authorities::is_self_issued;
use super::pem;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revoked {
    /// Serial numbers, by the name of their CA in DER.
    serials: BTreeMap<Vec<u8>, BTreeSet<BigUint>>,
    /// The files now have a list that cannot be read, so any certificate may be revoked.
    is_unknown: bool,
}

impl Revoked {
    /// Reads all lists in these PEM files.
    pub(super) fn read(files: &BTreeSet<&Path>) -> anyhow::Result<Self> {
        let mut revoked = Self::default();
        for path in files {
            for der in pem::revocation_lists(path)? {
                let (rest, list) = CertificateRevocationList::from_der(&der)
                    .with_context(|| format!("{}: a revocation list is malformed", path.display()))?;
                ensure!(
                    rest.is_empty(),
                    "{}: expected one revocation list in each block, found more data",
                    path.display()
                );
                let serials = list.iter_revoked_certificates().map(|entry| entry.serial().clone());
                revoked.serials.entry(list.issuer().as_raw().to_vec()).or_default().extend(serials);
            }
        }
        Ok(revoked)
    }

    /// These revocations, and those in files that are otherwise unusable. Nothing is taken back, since such a file may be
    /// incomplete.
    pub(super) fn with_those_in(&self, files: &BTreeSet<&Path>) -> Self {
        let mut all = Self { is_unknown: false, ..self.clone() };
        for path in files {
            match Self::read(&[*path].into()) {
                Ok(found) => {
                    for (issuer, serials) in found.serials {
                        all.serials.entry(issuer).or_default().extend(serials);
                    }
                }
                // A file that cannot be opened, as while it is replaced, shows nothing new.
                Err(error) if error.is::<io::Error>() => all.is_unknown |= self.is_unknown,
                Err(_) => all.is_unknown = true,
            }
        }
        all
    }

    /// Whether a list cannot be read. No certificate is accepted then.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// How many different certificates the lists name; `None` if there is no list.
    pub(super) fn count(&self) -> Option<usize> {
        (!self.serials.is_empty()).then(|| self.serials.values().map(BTreeSet::len).sum())
    }

    /// Returns the trusted CAs that are revoked, either directly by a list or because all their trusted issuers are. A
    /// root is never included, because its serial number may equal that of a certificate it has issued.
    pub(super) fn among<'a>(
        &self,
        cas: impl Iterator<Item = X509Certificate<'a>>,
    ) -> Vec<X509Certificate<'a>> {
        let (mut revoked, mut valid): (Vec<_>, Vec<_>) =
            cas.partition(|ca| !is_self_issued(ca) && self.contains(ca.as_raw()));
        let has_issuer = |cas: &[X509Certificate<'_>], of: &X509Certificate<'_>| {
            cas.iter().any(|ca| ca.subject().as_raw() == of.issuer().as_raw())
        };
        while let Some(at) = valid.iter().position(|ca| has_issuer(&revoked, ca) && !has_issuer(&valid, ca)) {
            revoked.push(valid.swap_remove(at));
        }
        revoked
    }

    /// Whether a list names this certificate in DER.
    pub fn contains(&self, certificate: &[u8]) -> bool {
        !self.serials.is_empty()
            && X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
                self.serials
                    .get(parsed.issuer().as_raw())
                    .is_some_and(|serials| serials.contains(&parsed.serial))
            })
    }
}
