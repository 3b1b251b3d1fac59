//! Which certificates are accepted: those that an authority of the list has signed, and those that are in the list
//! themselves, as with go-dqlite. `rustls` alone refuses the latter where they are marked as an authority, which is what
//! `openssl req -x509` makes. Dates, name and signature are checked in either case.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

/// The list, with the checks that follow from it.
#[derive(Debug)]
pub struct Trust {
    list: Vec<CertificateDer<'static>>,
    /// Checks of certificates that an authority has signed; `None` where the list has no authority.
    signed: Option<(Arc<dyn ClientCertVerifier>, Arc<WebPkiServerVerifier>)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Trusts the certificates of `list`.
    pub fn new(list: Vec<CertificateDer<'static>>, provider: &Arc<CryptoProvider>) -> anyhow::Result<Self> {
        let mut authorities = RootCertStore::empty();
        for certificate in list.iter().filter(|certificate| is_authority(certificate)) {
            authorities.add(certificate.clone())?;
        }
        let signed = if authorities.is_empty() {
            None
        } else {
            let (authorities, again) = (Arc::new(authorities), Arc::clone(provider));
            let clients =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(&authorities), Arc::clone(provider));
            let servers = WebPkiServerVerifier::builder_with_provider(authorities, again);
            Some((clients.build()?, servers.build()?))
        };
        Ok(Self { list, signed, algorithms: provider.signature_verification_algorithms })
    }

    /// Checks the dates of a certificate that is itself in the list. False: it is not.
    fn lists(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        if !self.list.iter().any(|known| known.as_ref() == certificate.as_ref()) {
            return Ok(false);
        }
        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).ok().and_then(|now| ASN1Time::from_timestamp(now).ok());
        let now = now.ok_or(Error::FailedToGetCurrentTime)?;
        if now > parsed.validity().not_after {
            return Err(CertificateError::Expired.into());
        }
        if now < parsed.validity().not_before {
            return Err(CertificateError::NotValidYet.into());
        }
        Ok(true)
    }
}

fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, certificate)| certificate.is_ca())
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.lists(end_entity, now)? {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
            return Ok(ServerCertVerified::assertion());
        }
        let (_, servers) = self.signed.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Trust {
    /// None: a client then sends the certificate that it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.lists(end_entity, now)? {
            return Ok(ClientCertVerified::assertion());
        }
        let (clients, _) = self.signed.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        clients.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
