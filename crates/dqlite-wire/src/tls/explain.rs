//! Failures of TLS in words that say what to do.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

use crate::transport::is_reset;

/// An error of a connection, in words where it is one of TLS.
pub fn explained(error: io::Error) -> io::Error {
    let text = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()).map(explain);
    match text {
        Some(text) => io::Error::new(error.kind(), text),
        None if error.kind() == io::ErrorKind::UnexpectedEof || is_reset(&error) => {
            io::Error::new(error.kind(), "it closed the connection: a node without TLS does that")
        }
        None => error,
    }
}

/// The words for a failure of TLS.
pub fn explain(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(reason) => return its_certificate(reason),
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "it refuses this certificate, which has expired: renew it"
            }
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::DecryptError
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate => {
                "it refuses this certificate: both need a certificate from the same CA"
            }
            AlertDescription::CertificateRequired => "it expects a certificate",
            _ => return format!("it refuses the connection: {error}"),
        },
        Error::InvalidMessage(_) => {
            "it does not speak TLS: it was started without --cert, or is not a dqlite node"
        }
        _ => return error.to_string(),
    };
    text.to_owned()
}

fn its_certificate(reason: &CertificateError) -> String {
    match reason {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired: renew it".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet: check the clocks of both machines".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is from an unknown CA: both need a certificate from the same CA".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "its certificate has a different DNS name from this one: all nodes of a cluster share a name"
                .to_owned()
        }
        other => format!("its certificate is not accepted: {other}"),
    }
}
