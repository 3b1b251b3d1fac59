//! Applies the limits of a client's certificate, between the TLS handshake and the first relayed byte.
//!
//! Invariant: nothing from the holder of a limited certificate is forwarded before the library has confirmed the limits.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite_wire::tls::Limits;
use dqlite_wire::tls::front_end::{Exchange, HELLO, refusal};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::{CLOSE_TIMEOUT, connect_library};
use crate::settings::tls::log;

/// How long the library may take to confirm. It listens while it still loads its databases, and C 1.11 never answers.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// The minimum interval between log lines about refused clients, since anybody can connect.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const NOT_ENFORCED: &str =
    "this node's libdqlite cannot enforce the limits of a client certificate: upgrade it";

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
pub async fn admit(
    client: &mut TlsStream<TcpStream>,
    library_socket: &str,
    refusals: &Refusals,
) -> Option<UnixStream> {
    let limits = Limits::of(client.get_ref().1.peer_certificates()?.first()?).ok()?;
    let mut library = connect_library(library_socket).await.ok()?;
    if let Some(limits) = limits
        && !restrict(client, &mut library, &limits).await.ok()?
    {
        refusals.log(client.get_ref().0, NOT_ENFORCED);
        // The client may be gone.
        let _ = timeout(CLOSE_TIMEOUT, refuse_client(client)).await;
        return None;
    }
    Some(library)
}

/// Sends the limits to the library, and returns whether it confirmed them. If so, the client's next byte begins a
/// request.
async fn restrict(
    client: &mut (impl AsyncRead + Unpin),
    library: &mut UnixStream,
    limits: &Limits,
) -> io::Result<bool> {
    if !is_confirmed(library, &Exchange::restrict(limits)).await? {
        return Ok(false);
    }
    // Consume the client's protocol version, since the exchange has already sent one to the library. Meanwhile the
    // library may close the idle connection.
    let mut hello = [0; HELLO.len()];
    let mut nothing = [0];
    tokio::select! {
        read = client.read_exact(&mut hello) => read?,
        _ = library.read(&mut nothing) => return Err(io::ErrorKind::ConnectionAborted.into()),
    };
    if hello == HELLO { Ok(true) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Begins a new connection to the library with this exchange.
pub async fn is_confirmed(library: &mut UnixStream, exchange: &Exchange) -> io::Result<bool> {
    library.write_all(&exchange.request).await?;
    let mut answer = vec![0; exchange.confirmation.len()];
    timeout(CONFIRM_TIMEOUT, library.read_exact(&mut answer)).await??;
    Ok(answer == exchange.confirmation)
}

/// Answers the client's first request with an error, then drains its input, since a TCP reset could overtake the
/// answer.
async fn refuse_client(client: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<u64> {
    client.write_all(&refusal(NOT_ENFORCED)).await?;
    client.shutdown().await?;
    copy(client, &mut sink()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The outcome of [`restrict`] with a library that gives this answer, and all that the library gets.
    fn restricted(mut client: &[u8], answer: &[u8]) -> (Option<bool>, Vec<u8>) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (mut near, mut far) = UnixStream::pair().unwrap();
            far.write_all(answer).await.unwrap();
            let outcome = restrict(&mut client, &mut near, &limits()).await.ok();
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
            (HELLO, &confirmation[..], Some(true)),
            (HELLO, &refusal("unrecognized request type"), Some(false)),
            (HELLO, &empty, Some(false)),
            ([7; 8], &confirmation, None),
        ] {
            assert_eq!(restricted(&client, answer), (outcome, request.clone()));
        }
    }
}
