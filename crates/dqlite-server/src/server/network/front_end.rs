//! Applies the limits of a client's certificate, between the TLS handshake and the first relayed byte.
//!
//! Invariant: nothing from the holder of a limited certificate is forwarded before the library has confirmed the limits.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite_wire::tls::Limits;
use dqlite_wire::tls::front_end::{Exchange, HELLO};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::connect_library;
use crate::settings::tls::log;

/// How long the library may take to confirm. It listens while it still loads its databases.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The minimum interval between log lines about refused clients, since anybody can connect.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Logs refused clients.
#[derive(Debug, Default)]
pub struct Refusals {
    last: Mutex<Option<Instant>>,
}

impl Refusals {
    pub fn log(&self, client: &TcpStream, reason: &str) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|last| last.elapsed() >= LOG_INTERVAL)
            && let Ok(address) = client.peer_addr()
        {
            *last = Some(Instant::now());
            log(&format!("a connection from {} is refused: {reason}", address.ip()));
        }
    }
}

/// A connection to the library with the rights of the client's certificate; `None` if there can be none.
pub async fn admit(client: &mut TlsStream<TcpStream>, library_socket: &str) -> Option<UnixStream> {
    let limits = Limits::of(client.get_ref().1.peer_certificates()?.first()?).ok()?;
    let mut library = connect_library(library_socket).await.ok()?;
    if let Some(limits) = limits {
        restrict(client, &mut library, &limits).await.ok()?;
    }
    Some(library)
}

/// Has the library confirm the limits. Afterwards the client's next byte begins a request.
async fn restrict(
    client: &mut (impl AsyncRead + Unpin),
    library: &mut UnixStream,
    limits: &Limits,
) -> io::Result<()> {
    confirm(library, &Exchange::restrict(limits)).await?;
    // Consume the client's protocol version, since the exchange has already sent one to the library. Meanwhile the
    // library may close the idle connection.
    let mut hello = [0; HELLO.len()];
    let mut nothing = [0];
    tokio::select! {
        read = client.read_exact(&mut hello) => read?,
        _ = library.read(&mut nothing) => return Err(io::ErrorKind::ConnectionAborted.into()),
    };
    if hello == HELLO { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Begins a new connection to the library with this exchange. Any answer but the confirmation is an error.
pub async fn confirm(library: &mut UnixStream, exchange: &Exchange) -> io::Result<()> {
    library.write_all(&exchange.request).await?;
    let mut answer = vec![0; exchange.confirmation.len()];
    timeout(CONFIRM_TIMEOUT, library.read_exact(&mut answer)).await??;
    if answer == exchange.confirmation { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
mod tests {
    use dqlite_formats::protocol::{Response, code};

    use super::*;

    /// Whether [`restrict`] succeeds with a library that gives this answer, and all that the library gets.
    fn restricted(mut client: &[u8], answer: &[u8]) -> (bool, Vec<u8>) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (mut near, mut far) = UnixStream::pair().unwrap();
            far.write_all(answer).await.unwrap();
            let outcome = restrict(&mut client, &mut near, &limits()).await.is_ok();
            near.shutdown().await.unwrap();
            let mut got = Vec::new();
            far.read_to_end(&mut got).await.unwrap();
            (outcome, got)
        })
    }

    fn limits() -> Limits {
        Limits::new(vec!["app".to_owned()], true).unwrap()
    }

    #[test]
    fn only_the_confirmation_admits_a_client() {
        let Exchange { request, confirmation } = Exchange::restrict(&limits());
        let empty = [1, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        for (client, answer, outcome) in [
            (HELLO, &confirmation[..], true),
            (HELLO, &Response::Failure { code: code::NOT_AUTHORIZED, text: b"refused" }.encode(), false),
            (HELLO, &empty, false),
            ([7; 8], &confirmation, false),
        ] {
            assert_eq!(restricted(&client, answer), (outcome, request.clone()));
        }
    }
}
