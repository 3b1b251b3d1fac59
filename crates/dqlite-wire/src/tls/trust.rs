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
use super::explain::{because, of_webpki, unknown_revocations};
use super::leaf::Leaf;

/// The trust list, which verifies both servers and clients.
#[derive(Debug)]
pub struct Trust {
    terms: Terms,
    authorities: Authorities,
    /// The CAs of [`Terms::exclusive`].
    exclusive: Authorities,
    revoked: Arc<Revoked>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Whom a machine trusts, apart from revocations.
#[derive(Clone, Debug)]
pub struct Terms {
    pub list: Vec<CertificateDer<'static>>,
    /// The CAs in `list` that sign for this cluster alone. The others may sign for unrelated parties, so their clients
    /// need the cluster's DNS name.
    pub exclusive: Vec<CertificateDer<'static>>,
    /// The DNS name of all nodes.
    pub name: String,
}

/// The role of the other side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    Client,
    Server,
}

impl Trust {
    pub fn new(
        terms: Terms,
        revoked: Arc<Revoked>,
        provider: &CryptoProvider,
    ) -> Result<Self, CertificateError> {
        let algorithms = provider.signature_verification_algorithms;
        let authorities = Authorities::new(&terms.list, Arc::clone(&revoked), algorithms.all)?;
        let exclusive = Authorities::new(&terms.exclusive, Arc::clone(&revoked), algorithms.all)?;
        Ok(Self { terms, authorities, exclusive, revoked, algorithms })
    }

    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    pub fn authorities(&self) -> &Authorities {
        &self.authorities
    }

    /// Whether a handshake at `time` would have refused this peer's chain as revoked, or as possibly revoked.
    pub fn revokes(&self, peer: Peer, chain: &[CertificateDer<'_>], time: UnixTime) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        let usage = match peer {
            Peer::Client => KeyUsage::client_auth(),
            Peer::Server => KeyUsage::server_auth(),
        };
        // Verify the chain again only if a revocation may affect it, which is rare.
        let is_affected =
            self.authorities.has_revoked() || chain.iter().any(|der| self.revoked.contains(der));
        let verify = || self.verify(&Leaf::parse(leaf)?, intermediates, time, usage);
        self.revoked.is_unknown() || (is_affected && verify() == Err(CertificateError::Revoked))
    }

    /// Refuses every peer while a revocation list cannot be read. The peer's certificate is not at fault, so this is no
    /// `CertificateError`, whose alert would tell the peer so.
    fn check_lists(&self) -> Result<(), Error> {
        if self.revoked.is_unknown() { Err(unknown_revocations()) } else { Ok(()) }
    }

    fn lists(&self, leaf: &Leaf<'_>) -> bool {
        self.terms.list.iter().any(|known| known.as_ref() == leaf.parsed.as_raw())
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
        self.check_lists()?;
        let leaf = Leaf::parse(end_entity)?;
        if leaf.limits.is_some() {
            return Err(because("it is that of a client, not of a node").into());
        }
        self.verify(&leaf, intermediates, now, KeyUsage::server_auth())?;
        if !leaf.has_name(&self.terms.name) {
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
        self.check_lists()?;
        let leaf = Leaf::parse(end_entity)?;
        self.verify(&leaf, intermediates, now, KeyUsage::client_auth())?;
        let belongs = self.lists(&leaf)
            || leaf.has_name(&self.terms.name)
            || self.exclusive.verify(&leaf, intermediates, now, KeyUsage::client_auth()).is_ok();
        if !belongs {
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
