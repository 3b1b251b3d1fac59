//! A peer's own certificate, in a form that webpki verifies.
//!
//! webpki refuses a leaf with CA:TRUE, which Go accepts, and one with the critical extension of [`Limits`]. Neither
//! check can be turned off. So webpki gets a copy in which these two flags are false, and [`OnOriginal`] checks the
//! issuer's signature on the original bytes. All its other checks stay.

use std::ops::Range;

use rustls::CertificateError;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
};
use webpki::EndEntityCert;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Extension};

use super::Limits;
use super::explain::{because, of_webpki};

/// TRUE in DER.
const TRUE: [u8; 3] = [1, 1, 0xff];

pub struct Leaf<'a> {
    pub parsed: X509Certificate<'a>,
    pub limits: Option<Limits>,
    /// The copy for webpki.
    pub adapted: CertificateDer<'static>,
    /// The byte range of the signed part, which is the same in the original and the copy.
    signed: Range<usize>,
}

impl<'a> Leaf<'a> {
    pub fn parse(der: &'a [u8]) -> Result<Self, CertificateError> {
        let (_, parsed) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        let limits = Limits::of_parsed(&parsed).map_err(because)?;
        let start = |part: &[u8]| part.as_ptr().addr().wrapping_sub(der.as_ptr().addr());
        let mut adapted = der.to_vec();
        for extension in parsed.extensions() {
            let at =
                flag_offset(extension).and_then(|offset| start(extension.value).checked_add_signed(offset));
            if let Some(flag) = at.and_then(|at| adapted.get_mut(at..)?.first_chunk_mut())
                && *flag == TRUE
            {
                *flag = [1, 1, 0];
            }
        }
        let signed = parsed.tbs_certificate.as_ref();
        let signed = start(signed)..start(signed).saturating_add(signed.len());
        Ok(Self { parsed, limits, adapted: adapted.into(), signed })
    }

    pub fn end_entity(&self) -> Result<EndEntityCert<'_>, CertificateError> {
        EndEntityCert::try_from(&self.adapted).map_err(of_webpki)
    }

    /// Wraps `algorithm` so that it checks the original bytes when webpki passes it the adapted copy.
    pub fn on_original(&self, algorithm: &'static dyn SignatureVerificationAlgorithm) -> OnOriginal<'_> {
        let adapted = self.adapted.get(self.signed.clone()).unwrap_or_default();
        OnOriginal { algorithm, adapted, original: self.parsed.tbs_certificate.as_ref() }
    }

    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        let names = self.parsed.subject_alternative_name().ok().flatten();
        names.into_iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
    }

    /// Whether the certificate is valid for `name`. As in Go, a wildcard or any other invalid host name must match
    /// literally.
    pub fn has_name(&self, name: &str) -> bool {
        let covers =
            |host| self.end_entity().is_ok_and(|it| it.verify_is_valid_for_subject_name(&host).is_ok());
        self.dns_names().any(|own| own.eq_ignore_ascii_case(name))
            || ServerName::try_from(name).is_ok_and(covers)
    }
}

/// The offset of the flag that must be hidden from webpki, relative to the start of the extension's value.
fn flag_offset(extension: &X509Extension<'_>) -> Option<isize> {
    if extension.oid == OID_X509_EXT_BASIC_CONSTRAINTS {
        // The first field of a short SEQUENCE.
        return Some(2);
    }
    // `critical` precedes the value's tag and length.
    Limits::is_extension(extension).then_some(match extension.value.len() {
        ..0x80 => -5,
        0x80..0x100 => -6,
        0x100.. => -7,
    })
}

/// Verifies as `algorithm` does, with `original` in the place of `adapted`.
#[derive(Debug)]
pub struct OnOriginal<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    adapted: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OnOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = if message == self.adapted { self.original } else { message };
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
