//! Mutual TLS: both sides present a certificate.
//!
//! `identity` watches the files, `configs` reads them, and `trust` verifies peers. `limits` holds the permissions of a
//! client certificate, `revoked` holds the revocation lists, and `explain` writes the error messages.

mod authorities;
mod configs;
mod crl_blocks;
mod explain;
pub mod front_end;
mod identity;
mod leaf;
mod limits;
mod pem;
mod provider;
mod revoked;
mod trust;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_os::dial::Dialed;
use rustls::{ClientConnection, StreamOwned};

use crate::transport::{Connector, Stream, connect_tcp, is_reset};
use crate::waiting::left;

pub use configs::{AUTHORITY_NAME, Configs, Expiry};
pub use explain::{explained, refusal_of_client};
pub use identity::{Files, Identity, now};
pub use limits::Limits;
pub use revoked::Revoked;
pub use trust::Peer;

/// Connects with TLS.
pub struct Secured(pub Arc<Identity>);

impl Connector for Secured {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.dial(address, timeout)?.or_timeout()
    }

    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        let configs = self.0.current();
        let deadline = Instant::now() + timeout;
        let tls = ClientConnection::new(Arc::clone(&configs.client), configs.name.clone());
        handshake(
            tls.map_err(io::Error::other)?,
            Box::new(connect_tcp(address, timeout)?),
            deadline,
            configs.hint,
        )
    }
}

fn handshake(
    mut tls: ClientConnection,
    tcp: Box<dyn Stream>,
    deadline: Instant,
    hint: Option<&'static str>,
) -> io::Result<Dialed<Box<dyn Stream>>> {
    let mut tcp = Interruptible(tcp);
    while tls.is_handshaking() {
        let Ok(timeout) = left(deadline) else {
            let resume = move |timeout| handshake(tls, tcp.0, Instant::now() + timeout, hint);
            return Ok(Dialed::Pending(Box::new(resume)));
        };
        tcp.0.set_timeout(timeout)?;
        match tls.complete_io(&mut tcp).map_err(unwrapped) {
            // A socket's timeout is `WouldBlock`; the check of the deadline reports it.
            Err(error) if !matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {
                return Err(hinted(explained(error), hint));
            }
            _ => {}
        }
    }
    Ok(Dialed::Connected(Box::new(SecuredStream {
        stream: StreamOwned::new(tls, tcp),
        answered: false,
        hint,
    })))
}

/// Adds the likely cause to a refusal of the certificate, since the server's alert names none.
fn hinted(error: io::Error, hint: Option<&str>) -> io::Error {
    match hint {
        Some(hint) if explain::is_refusal(&error) => io::Error::new(error.kind(), format!("{error}; {hint}")),
        _ => error,
    }
}

/// Wraps `Interrupted` errors so that rustls passes them on. Otherwise rustls would retry with a full timeout each
/// time, and never time out in a program that receives frequent signals.
struct Interruptible(Box<dyn Stream>);

fn wrapped(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::Interrupted { io::Error::other(error) } else { error }
}

fn unwrapped(error: io::Error) -> io::Error {
    error.downcast().unwrap_or_else(|other| other)
}

impl Read for Interruptible {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(wrapped)
    }
}

impl Write for Interruptible {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(wrapped)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A connection with TLS, whose errors say what to do.
struct SecuredStream {
    stream: StreamOwned<ClientConnection, Interruptible>,
    /// The server has sent something since the handshake, so it has accepted the certificate.
    answered: bool,
    hint: Option<&'static str>,
}

impl SecuredStream {
    /// Adds the likely cause to an error. In TLS 1.3, the client finishes its handshake before the server checks the
    /// certificate, and the server's alert may be lost when it resets the connection.
    fn explained(&self, error: io::Error) -> io::Error {
        let error = match is_reset(&error) {
            true if self.answered => error,
            true => io::Error::new(error.kind(), explain::Refused::or_exited()),
            false => explained(unwrapped(error)),
        };
        hinted(error, self.hint)
    }
}

impl Read for SecuredStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(buffer).map_err(|error| self.explained(error))?;
        self.answered |= count > 0;
        Ok(count)
    }
}

impl Write for SecuredStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes).map_err(|error| self.explained(error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush().map_err(|error| self.explained(error))
    }
}

impl Stream for SecuredStream {
    fn set_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        self.stream.sock.0.set_timeout(timeout)
    }

    fn set_deferred(&mut self, deferred: bool) {
        self.stream.sock.0.set_deferred(deferred);
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConfig, RootCertStore};

    use super::*;
    use crate::waiting::tests::{Frozen, Slow};

    #[test]
    fn a_reset_during_the_handshake_names_the_likely_cause() {
        for kind in [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset, io::ErrorKind::BrokenPipe]
        {
            assert!(explained(kind.into()).to_string().contains("a node without TLS"), "{kind}");
        }
    }

    fn handshake_error(tcp: impl Stream + 'static) -> io::Error {
        let config = ClientConfig::builder_with_provider(Arc::new(provider::provider()))
            .with_safe_default_protocol_versions()
            .unwrap();
        let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let tls = ClientConnection::new(Arc::new(config), "a".try_into().unwrap()).unwrap();
        handshake(tls, Box::new(tcp), Instant::now() + Duration::from_millis(20), None)
            .and_then(Dialed::or_timeout)
            .err()
            .unwrap()
    }

    #[test]
    fn signals_do_not_put_off_the_end_of_a_handshake() {
        assert_eq!(handshake_error(Frozen::default()).kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_silent_server_is_reported_as_a_timeout() {
        assert_eq!(handshake_error(Slow(u32::MAX, io::Cursor::default())).to_string(), "no answer in time");
    }
}
