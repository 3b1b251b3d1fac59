//! The certificate with which the program authenticates to a TLS cluster. The stub or the environment names
//! the files.

use std::path::PathBuf;
use std::sync::Arc;

use dqlite_wire::tls::{Files, Identity, Secured};
use dqlite_wire::{Connector, Tcp};

/// The advice shown if a server expects TLS but no certificate is configured.
const TO_SECURE: &str = "name the certificate and its key, after the database name as ?cert=FILE&key=FILE, \
                         or in DQLITE_CERT and DQLITE_KEY";

/// The files that a stub names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The certificate authorities to trust. By default, those in the certificate's file.
    pub ca: Option<PathBuf>,
}

impl Certificate {
    /// Falls back to the files named by the environment if the stub names none at all.
    pub fn or_environment(self) -> Self {
        if self != Self::default() {
            return self;
        }
        let file = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        Self { cert: file("DQLITE_CERT"), key: file("DQLITE_KEY"), ca: file("DQLITE_CA") }
    }

    /// Makes connections with the certificate, or without TLS where there is none. Also returns whether the
    /// certificate may only read.
    pub fn connector(&self) -> Result<(Arc<dyn Connector>, bool), String> {
        let files = match self {
            Self { cert: None, key: None, ca: None } => {
                return Ok((Arc::new(Tcp { to_secure: TO_SECURE }), false));
            }
            Self { cert: Some(cert), key: Some(key), ca } => {
                Files { cert: cert.clone(), key: key.clone(), ca: ca.as_ref().unwrap_or(cert).clone() }
            }
            Self { cert: None, .. } => return Err("key=FILE or ca=FILE requires cert=FILE".to_owned()),
            Self { key: None, .. } => return Err("cert=FILE requires key=FILE".to_owned()),
        };
        // Do not print reload errors into the program's output. If changed files are unusable, the next
        // refusal by a server will show it.
        let identity = Identity::load(files, |_| ()).map_err(|error| format!("{error:#}"))?;
        let is_read_only = identity.current().is_read_only;
        Ok((Arc::new(Secured(Arc::new(identity))), is_read_only))
    }
}

#[cfg(test)]
mod tests {
    use super::Certificate;

    #[test]
    fn what_is_missing_is_named() {
        let file = |name: &str| Some(name.into());
        for (certificate, missing) in [
            (Certificate { cert: file("a"), ..Default::default() }, "requires key=FILE"),
            (Certificate { key: file("a"), ..Default::default() }, "requires cert=FILE"),
            (Certificate { ca: file("a"), ..Default::default() }, "requires cert=FILE"),
            (Certificate { cert: file("/none.crt"), key: file("/none.key"), ca: None }, "/none.crt"),
        ] {
            let Err(error) = certificate.connector() else { panic!("{certificate:?}") };
            assert!(error.contains(missing), "{error}");
        }
    }
}
