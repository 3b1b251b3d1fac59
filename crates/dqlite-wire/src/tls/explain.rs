//! Turns TLS failures into messages that tell the user what to do.

use std::sync::Arc;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerMisbehaved};

use super::authorities::date;
use crate::transport::is_reset;

const ONLY_CLUSTER_NAME: &str =
    "a node whose --cert is a full chain admits only the cluster's DNS name, unless --ca names the CA";

/// A server's rejection of this machine's certificate. The string continues "it refuses this certificate".
#[derive(Debug)]
pub(super) struct Refused(String);

impl Refused {
    /// For a reset before the first response: either the server's alert was lost, or the server has exited.
    pub(super) fn or_exited() -> Self {
        Self(", or has just exited: both need a certificate from the same CA".to_owned())
    }

    fn of(error: &Error) -> Option<Self> {
        let Error::AlertReceived(alert) = error else { return None };
        Some(Self(match alert {
            AlertDescription::CertificateExpired => {
                ", which has expired, or its CA has: renew it, or check the clocks".to_owned()
            }
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::DecryptError
            | AlertDescription::CertificateUnknown => ": both need a certificate from the same CA".to_owned(),
            AlertDescription::UnsupportedCertificate => " for its usage".to_owned(),
            AlertDescription::AccessDenied => format!(": {ONLY_CLUSTER_NAME}"),
            _ => return None,
        }))
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it refuses this certificate{}", self.0)
    }
}

impl std::error::Error for Refused {}

/// Whether an [`explained`] error is a server's refusal of this machine's certificate.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Refused>())
}

/// Rewrites a TLS error or an unexpected close as advice. Other errors are returned unchanged.
pub fn explained(error: io::Error) -> io::Error {
    if let Some(refused) = of_tls(&error).and_then(Refused::of) {
        return io::Error::new(error.kind(), refused);
    }
    match of_tls(&error).map(explain) {
        Some(text) => io::Error::new(error.kind(), text),
        None if error.kind() == io::ErrorKind::UnexpectedEof || is_reset(&error) => io::Error::new(
            error.kind(),
            "it closed the connection: a node without TLS does that, or one that is starting or stopping",
        ),
        None => error,
    }
}

/// Why a server has refused a client that speaks TLS, for its log; `None` for noise and lost connections.
pub fn refusal_of_client(error: &io::Error) -> Option<String> {
    match of_tls(error)? {
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => Some(
            "it asks for a name that is no host's, as go-dqlite does with a wildcard: set ServerName there"
                .to_owned(),
        ),
        error @ (Error::InvalidCertificate(_) | Error::Other(_)) => Some(explain(error)),
        _ => None,
    }
}

fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(reason) => format!("its certificate {}", flaw(reason)),
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRevoked => "it has this certificate on a revocation list".to_owned(),
            AlertDescription::CertificateRequired => "it expects a certificate".to_owned(),
            AlertDescription::HandshakeFailure => format!(
                "it refuses the connection: {error}; see whether its log names a revocation list that it cannot read"
            ),
            _ => format!("it refuses the connection: {error}"),
        },
        Error::InvalidMessage(_) => {
            "it does not speak TLS: it was started without --cert, or is not a dqlite node".to_owned()
        }
        Error::Other(reason) => reason.to_string(),
        _ => error.to_string(),
    }
}

/// Describes a certificate error, as the continuation of a sentence such as "its certificate ...".
pub(super) fn flaw(reason: &CertificateError) -> String {
    match reason {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("has expired, or its CA has, on {}: renew it", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!(
                "is not valid yet, or its CA is not, until {}: check the clocks of both machines",
                date(*not_before)
            )
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is from an unknown CA: both need a certificate from the same CA".to_owned()
        }
        CertificateError::NotValidForName => {
            "has a different DNS name from this one: all nodes of a cluster share a name".to_owned()
        }
        CertificateError::ApplicationVerificationFailure => {
            format!("has another DNS name: {ONLY_CLUSTER_NAME}")
        }
        CertificateError::InvalidPurpose => {
            "has the wrong extendedKeyUsage: nodes need serverAuth and clientAuth, clients need clientAuth"
                .to_owned()
        }
        CertificateError::Revoked => "is revoked".to_owned(),
        CertificateError::BadEncoding => "is malformed".to_owned(),
        CertificateError::Other(other) => format!("is not accepted: {other}"),
        other => format!("is not accepted: {other}"),
    }
}

/// The refusal of a certificate for a reason that TLS has no name for.
pub(super) fn because(text: impl Into<String>) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(text.into()))))
}

/// The refusal of all peers while a revocation list cannot be read.
pub(super) fn unknown_revocations() -> Error {
    let text = "its certificate may be revoked: correct the revocation list that this machine cannot read";
    Error::Other(OtherError(Arc::new(io::Error::other(text))))
}

/// Converts a webpki error into the rustls error, which determines the alert that the peer receives.
pub(super) fn of_webpki(error: webpki::Error) -> CertificateError {
    use webpki::Error as E;
    match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        E::CertRevoked => CertificateError::Revoked,
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => CertificateError::InvalidPurpose,
        E::UnsupportedSignatureAlgorithmContext(_)
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            because("it is signed with an unsupported hash or key, such as SHA-1")
        }
        E::UnsupportedCertVersion => because("it has X.509 version 1, which only a root CA may have"),
        E::UnsupportedCriticalExtension => because("it has an unknown critical extension"),
        E::EndEntityUsedAsCa => because("its issuer is not a CA"),
        E::PathLenConstraintViolated => because("its chain is longer than a CA's pathlen allows"),
        E::NameConstraintViolation => because("its CA may not sign for its names"),
        other => because(other.to_string()),
    }
}
