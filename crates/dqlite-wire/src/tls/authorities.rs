//! The trusted CAs, and the verification of a chain up to one of them. This adds checks that webpki omits: a trusted
//! CA's dates and path length, and an intermediate CA's key usage. A path through a revoked CA is rejected, even if
//! that CA is trusted.

use std::sync::Arc;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::KeyUsage;
use x509_parser::prelude::{ASN1Time, FromDer, Validity, X509Certificate, X509Version};

use super::explain::of_webpki;
use super::leaf::Leaf;
use super::{Limits, Revoked};

#[derive(Debug)]
pub struct Authorities {
    /// Sorted by expiry, latest first, because a renewed CA has the same key and name as the old one.
    list: Vec<(TrustAnchor<'static>, Terms)>,
    revoked: Arc<Revoked>,
    algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
}

/// The constraints on a trusted CA that its `TrustAnchor` does not hold.
#[derive(Debug)]
struct Terms {
    validity: Validity,
    /// The maximum number of intermediate CAs between this CA and a leaf.
    path_length: Option<u32>,
    is_revoked: bool,
}

impl Terms {
    fn of(ca: &X509Certificate<'_>, is_revoked: bool) -> Self {
        let constraints = ca.basic_constraints().ok().flatten();
        Self {
            validity: ca.validity().clone(),
            path_length: constraints.and_then(|it| it.value.path_len_constraint),
            is_revoked,
        }
    }

    /// Checks a path with `below` intermediate CAs under this CA. Returns this CA's expiry time.
    fn check(&self, below: u32, now: UnixTime) -> Result<i64, webpki::Error> {
        if self.is_revoked {
            return Err(webpki::Error::CertRevoked);
        }
        check_dates(&self.validity, now)?;
        if self.path_length.is_some_and(|most| below > most) {
            return Err(webpki::Error::PathLenConstraintViolated);
        }
        Ok(self.validity.not_after.timestamp())
    }
}

impl Authorities {
    /// Trusts the CAs among `certificates`, and ignores the rest.
    pub fn new(
        certificates: &[CertificateDer<'_>],
        revoked: Arc<Revoked>,
        algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
    ) -> Result<Self, CertificateError> {
        let mut list = Vec::new();
        let revoked_cas = revoked.among(authorities(certificates).map(|(_, parsed)| parsed));
        for (der, parsed) in authorities(certificates) {
            let anchor = webpki::anchor_from_trusted_cert(der).map_err(of_webpki)?;
            let is_revoked = revoked_cas.iter().any(|ca| ca.as_raw() == parsed.as_raw());
            list.push((anchor.to_owned(), Terms::of(&parsed, is_revoked)));
        }
        list.sort_by_key(|(_, terms)| std::cmp::Reverse(terms.validity.not_after.timestamp()));
        Ok(Self { list, revoked, algorithms })
    }

    /// Whether one of the trusted CAs is revoked.
    pub fn has_revoked(&self) -> bool {
        self.list.iter().any(|(_, terms)| terms.is_revoked)
    }

    /// Verifies the chain of `leaf`. Returns when the first of its CAs expires, in seconds since 1970.
    pub fn verify(
        &self,
        leaf: &Leaf<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<i64, CertificateError> {
        let end_entity = leaf.end_entity()?;
        let algorithms: Vec<_> = self.algorithms.iter().map(|it| leaf.on_original(*it)).collect();
        let algorithms: Vec<_> = algorithms.iter().map(|it| it as _).collect();
        let anchors: Vec<_> = self.list.iter().map(|(anchor, _)| anchor.clone()).collect();
        // Several trusted CAs may match the path's anchor. It is enough that the path meets the constraints of one.
        let expiry = |path: &webpki::VerifiedPath<'_>| {
            if path.intermediate_certificates().any(|ca| self.revoked.contains(&ca.der())) {
                return Err(webpki::Error::CertRevoked);
            }
            let below = check_intermediates(path)?;
            let same = self.list.iter().filter(|(anchor, _)| anchor == path.anchor());
            let checked = same.map(|(_, terms)| terms.check(below, now));
            checked.reduce(Result::or).unwrap_or(Err(webpki::Error::UnknownIssuer))
        };
        let is_current = |path: &webpki::VerifiedPath<'_>| expiry(path).map(drop);
        let path = end_entity
            .verify_for_usage(&algorithms, &anchors, intermediates, now, usage, None, Some(&is_current))
            .map_err(of_webpki)?;
        let between = path.intermediate_certificates().filter_map(|certificate| {
            Some(X509Certificate::from_der(&certificate.der()).ok()?.1.validity().not_after.timestamp())
        });
        Ok(between.fold(expiry(&path).map_err(of_webpki)?, i64::min))
    }
}

/// Rejects an issuer whose key is not for signing certificates, such as a leaf with CA:TRUE. Returns the path length,
/// not counting self-issued certificates.
fn check_intermediates(path: &webpki::VerifiedPath<'_>) -> Result<u32, webpki::Error> {
    path.intermediate_certificates().try_fold(0, |length, certificate| {
        let der = certificate.der();
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| webpki::Error::BadDer)?;
        match parsed.key_usage().map_err(|_| webpki::Error::BadDer)? {
            Some(usage) if !usage.value.key_cert_sign() => Err(webpki::Error::EndEntityUsedAsCa),
            _ => Ok(length + u32::from(!is_self_issued(&parsed))),
        }
    })
}

/// The CAs among `certificates`. A version 1 certificate has no extensions, and counts as a CA if it is self-issued.
pub fn authorities<'a, 'b>(
    certificates: &'a [CertificateDer<'b>],
) -> impl Iterator<Item = (&'a CertificateDer<'b>, X509Certificate<'a>)> {
    certificates.iter().filter_map(|der| {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let is_ca = parsed.is_ca() || (parsed.version() == X509Version::V1 && is_self_issued(&parsed));
        // A limited certificate must not act as a CA, or its holder could issue one without the limits.
        (is_ca && !parsed.extensions().iter().any(Limits::is_extension)).then_some((der, parsed))
    })
}

pub fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

pub fn check_dates(validity: &Validity, time: UnixTime) -> Result<(), webpki::Error> {
    let not_before = unix_time(validity.not_before.timestamp());
    let not_after = unix_time(validity.not_after.timestamp());
    if time > not_after {
        Err(webpki::Error::CertExpired { time, not_after })
    } else if time < not_before {
        Err(webpki::Error::CertNotValidYet { time, not_before })
    } else {
        Ok(())
    }
}

pub fn unix_time(seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds.try_into().unwrap_or(0)))
}

/// Formats a time for messages.
pub fn date(time: UnixTime) -> String {
    let time = i64::try_from(time.as_secs()).ok().and_then(|time| ASN1Time::from_timestamp(time).ok());
    time.map_or_else(|| "an invalid date".to_owned(), |time| time.to_string())
}
