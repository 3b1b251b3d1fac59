//! Verifies peer certificates. As with go-dqlite, a certificate is accepted if a CA in the trust list has signed it, or
//! if it is in that list itself. In both cases its dates, revocation, possession of the key and, for a server, its name
//! are checked.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error};
use webpki::KeyUsage;

use super::Revoked;
use super::authorities::{Authorities, check_dates};
use super::explain::{because, of_webpki};
use super::leaf::Leaf;

/// The trust list, which verifies both servers and clients.
#[derive(Debug)]
pub struct Trust {
    list: Vec<CertificateDer<'static>>,
    authorities: Authorities,
    revoked: Arc<Revoked>,
    /// The DNS name of all nodes.
    name: String,
    clients: Clients,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Which of a CA's certificates are accepted from clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    Any,
    /// Only certificates with the cluster's DNS name, because the CA may also sign for unrelated parties.
    WithClusterName,
}

impl Trust {
    /// Trusts the certificates of `list`, which has these `authorities`.
    pub fn new(
        list: Vec<CertificateDer<'static>>,
        authorities: Authorities,
        revoked: Arc<Revoked>,
        name: String,
        clients: Clients,
        provider: &CryptoProvider,
    ) -> Self {
        Self {
            list,
            authorities,
            revoked,
            name,
            clients,
            algorithms: provider.signature_verification_algorithms,
        }
    }

    /// Whether a handshake at `time` would have refused this client's chain as revoked.
    pub fn revokes(&self, chain: &[CertificateDer<'_>], time: UnixTime) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        // Verify the chain again only if a revocation may affect it, which is rare.
        (self.authorities.has_revoked() || chain.iter().any(|der| self.revoked.contains(der)))
            && matches!(
                self.verify_client_cert(leaf, intermediates, time),
                Err(Error::InvalidCertificate(CertificateError::Revoked))
            )
    }

    fn lists(&self, leaf: &Leaf<'_>) -> bool {
        self.list.iter().any(|known| known.as_ref() == leaf.parsed.as_raw())
    }

    fn verify(
        &self,
        leaf: &Leaf<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), CertificateError> {
        if self.revoked.contains(leaf.parsed.as_raw()) {
            return Err(CertificateError::Revoked);
        }
        if self.lists(leaf) {
            return check_dates(leaf.parsed.validity(), now).map_err(of_webpki);
        }
        self.authorities.verify(leaf, intermediates, now, usage).map(drop)
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = Leaf::parse(end_entity)?;
        if leaf.limits.is_some() {
            return Err(because("it is that of a client, not of a node").into());
        }
        self.verify(&leaf, intermediates, now, KeyUsage::server_auth())?;
        if !leaf.has_name(&self.name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    crate::handshake_signatures!(certificate => &Leaf::parse(certificate)?.adapted);
}

/// Accepts limited certificates too. A server that uses this verifier must enforce their [`super::Limits`].
impl ClientCertVerifier for Trust {
    /// Sends no hints, so that a client presents whichever certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let leaf = Leaf::parse(end_entity)?;
        self.verify(&leaf, intermediates, now, KeyUsage::client_auth())?;
        if self.clients == Clients::WithClusterName && !self.lists(&leaf) && !leaf.has_name(&self.name) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    crate::handshake_signatures!(certificate => &Leaf::parse(certificate)?.adapted);
}

/// Implements the methods, required of every rustls verifier, that check that the peer holds its certificate's key. The
/// verifier must have a field `algorithms`. The expression converts the peer's certificate into a form that webpki
/// parses.
#[doc(hidden)]
#[macro_export]
macro_rules! handshake_signatures {
    ($certificate:ident => $parsable:expr) => {
        $crate::handshake_signatures!(verify_tls12_signature, $certificate => $parsable);
        $crate::handshake_signatures!(verify_tls13_signature, $certificate => $parsable);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
    ($method:ident, $certificate:ident => $parsable:expr) => {
        fn $method(
            &self,
            message: &[u8],
            $certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::$method(message, $parsable, signature, &self.algorithms)
        }
    };
}
