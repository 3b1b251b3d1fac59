//! The node's connections to other machines. The library listens on a private Unix socket, which only this process may
//! use; this module listens on the address that others know, and copies bytes between the two. Likewise it connects the
//! library to other nodes. The relay adds TLS in both directions. Without a certificate, the library uses TCP directly.

pub mod certificates;
mod front_end;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::pin::pin;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dqlite_wire::tls::{Identity, Peer, explained, refusal_of_client};
use dqlite_wire::{limit_silence, prepare, with_port};
use rustix::process::{Resource, getrlimit};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, copy, sink, split};
use tokio::net::unix::OwnedReadHalf;
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::connect::sockets;
use crate::messages::log;
use crate::platform;
use certificates::Certificate;
pub use front_end::Refusals;

/// How long a connection to another node may take, TLS included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long one address of a name is tried before the next is tried in parallel, as in RFC 8305.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// How long a client may take for its part of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of concurrent handshakes. A further one evicts the oldest, since a real client needs only
/// milliseconds.
const HANDSHAKES_MAX: usize = 512;

/// The file descriptors below the limit of the process that the library reserves for its log and for other nodes.
const RESERVED_DESCRIPTORS: u64 = 128;

/// The maximum number of concurrent handshakes once new connections get reserved descriptors.
const RESERVED_HANDSHAKES_MAX: usize = 16;

/// How long the other side may take to receive the rest of a connection that the library has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of the relay's buffer, the same as `tokio` uses.
const COPY_BYTES: usize = 8 << 10;

/// How much the relay sends at once when that buffer is full: as much as rustls buffers.
const BURST_BYTES: usize = 64 << 10;

/// The delay before a retry when descriptors have run out, or the backlog of the library's socket is full.
const RETRY: Duration = Duration::from_millis(20);

/// The maximum number of addresses whose last failure is remembered. It is bounded because clients can supply
/// addresses.
const FAILURES_MAX: usize = 64;

/// How long bytes for another node may stay unacknowledged, as with the library's own connections.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The same timeout while all buffers are full, as when the other node writes a snapshot to a slow disk.
const BACKLOG_SILENCE_MAX: Duration = Duration::from_secs(30);

/// Where the library listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LibrarySocket {
    /// The Unix socket `@NAME` with this name.
    Private(String),
    /// The address of a TCP socket.
    Tcp(String),
}

/// Makes the library's connections to other nodes, and to itself.
#[derive(Debug)]
pub struct Network {
    runtime: Handle,
    certificate: Option<Certificate>,
    /// The address that the cluster has for this node. It need not be reachable from this machine.
    own: String,
    library_socket: LibrarySocket,
    closing: watch::Sender<bool>,
    /// The last failure for each address that cannot be reached.
    failures: Mutex<BTreeMap<String, String>>,
}

impl Network {
    pub fn new(
        runtime: Handle,
        identity: Option<Arc<Identity>>,
        own: String,
        library_socket: LibrarySocket,
    ) -> Self {
        let closing = watch::Sender::new(false);
        let failures = Mutex::default();
        let certificate = identity.map(|identity| Certificate::watch(identity, &runtime));
        Self { runtime, certificate, own, library_socket, closing, failures }
    }

    /// `None` for a node without TLS.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Where the library listens.
    pub fn library_socket(&self) -> &LibrarySocket {
        &self.library_socket
    }

    /// Connects to the node at `address`. Blocks; it is called on threads of the library.
    ///
    /// A failure is logged only if it differs from the previous one for that address.
    pub fn connect(self: &Arc<Self>, address: &str) -> io::Result<OwnedFd> {
        let (report, result) = sync_channel(1);
        let network = Arc::clone(self);
        let target = address.to_owned();
        self.runtime.spawn(async move {
            let mut closing = network.closing.subscribe();
            let dialed = tokio::select! {
                dialed = network.dial(&target) => dialed,
                _ = closing.wait_for(|closing| *closing) => Err(io::ErrorKind::Interrupted.into()),
            };
            // The receiver waits for this.
            let _ = report.send(dialed);
        });
        let dialed = result.recv().unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into()));
        self.note(address, dialed.as_ref().err());
        dialed
    }

    /// Aborts all current and future connection attempts.
    pub fn close(&self) {
        self.closing.send_replace(true);
    }

    fn note(&self, address: &str, failure: Option<&io::Error>) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(failure) = failure else {
            if failures.remove(address).is_some() {
                log::info(format_args!("{address} can be reached again"));
            }
            return;
        };
        let text = failure.to_string();
        if failure.kind() != io::ErrorKind::Interrupted && failures.get(address) != Some(&text) {
            log::warn(format_args!("{address} cannot be reached: {text}"));
            if failures.len() >= FAILURES_MAX {
                // Some are addresses of nodes that were removed. The others will be logged again.
                failures.clear();
            }
            failures.insert(address.to_owned(), text);
        }
    }

    async fn dial(&self, address: &str) -> io::Result<OwnedFd> {
        let place = match &self.library_socket {
            LibrarySocket::Private(name) if address == self.own => {
                return Ok(connect_private(name).await?.into_std()?.into());
            }
            LibrarySocket::Tcp(library_socket) if address == self.own => library_socket.clone(),
            _ => with_port(address),
        };
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no answer within 5 seconds");
        let addresses = super::names::resolve(place).await?;
        let tcp = timeout(CONNECT_TIMEOUT, connect_any(addresses)).await.map_err(late)??;
        sockets::record(&tcp);
        prepare(&tcp)?;
        limit_silence(&SockRef::from(&tcp), SILENCE_MAX)?;
        let Some(certificate) = &self.certificate else { return Ok(tcp.into_std()?.into()) };
        let socket = SockRef::from(&tcp).try_clone()?;
        sockets::record(&socket);
        let handle_backlog = move |has_backlog| {
            // If this fails, the previous timeout stays in effect.
            let _ = limit_silence(
                &SockRef::from(&socket),
                if has_backlog { BACKLOG_SILENCE_MAX } else { SILENCE_MAX },
            );
        };
        let configs = certificate.current();
        let connector = TlsConnector::from(Arc::clone(&configs.client));
        let handshake = connector.connect(configs.name.clone(), tcp);
        let tls = timeout(CONNECT_TIMEOUT, handshake).await.map_err(late)?.map_err(explained)?;
        let (near, far) = StdUnixStream::pair()?;
        [&near, &far].into_iter().for_each(platform::enlarge_buffers);
        [&near, &far].into_iter().for_each(sockets::record);
        far.set_nonblocking(true)?;
        let far = UnixStream::from_std(far)?;
        let (tcp, connection) = tls.get_ref();
        let revoked = certificate.revocation(Peer::Server, tcp, connection.peer_certificates());
        tokio::spawn(until(revoked, relay(tls, far, CLOSE_TIMEOUT, handle_backlog)));
        Ok(near.into())
    }
}

/// Connects to any of the addresses that `HOST:PORT` stands for.
pub async fn connect_tcp(place: String) -> io::Result<TcpStream> {
    connect_any(super::names::resolve(place).await?).await
}

/// Returns the first connection that succeeds. If an address is slow to answer, the next is tried in parallel.
async fn connect_any(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.peekable();
    let mut tries = JoinSet::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(address) = addresses.next() {
            tries.spawn(TcpStream::connect(address));
        }
        let patience = if addresses.peek().is_some() { NEXT_ADDRESS_DELAY } else { CONNECT_TIMEOUT };
        match timeout(patience, tries.join_next()).await {
            Ok(Some(tried)) => match tried? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Accepts clients and other nodes with TLS, and connects them to the library's private socket. Never ends.
pub async fn accept(
    listener: TcpListener,
    certificate: Certificate,
    library_socket: String,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let mut handshakes: VecDeque<AbortHandle> = VecDeque::new();
    let refusals = Arc::new(Refusals::default());
    loop {
        let accepted = listener.accept().await;
        handshakes.retain(|handshake| !handshake.is_finished());
        let most = |tcp: &TcpStream| handshakes_max(tcp.as_raw_fd(), getrlimit(Resource::Nofile).current);
        if !accepted.as_ref().is_ok_and(|(tcp, _)| handshakes.len() < most(tcp))
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
        }
        let Ok((tcp, _)) = accepted else {
            // No descriptor is free, or the client has gone already.
            sleep(RETRY).await;
            continue;
        };
        let acceptor = TlsAcceptor::from(Arc::clone(&certificate.current().server));
        let library_socket = library_socket.clone();
        let refusals = Arc::clone(&refusals);
        let certificate = certificate.clone();
        let handshake = tokio::spawn(async move {
            if prepare(&tcp).is_err() {
                return;
            }
            let shaken = timeout(HANDSHAKE_TIMEOUT, shake_hands(acceptor, tcp, &refusals)).await;
            let Ok(Some(mut tls)) = shaken else { return };
            // Serve in a separate task, so that evicting a handshake cannot abort an established connection.
            let (tcp, connection) = tls.get_ref();
            let revoked = certificate.revocation(Peer::Client, tcp, connection.peer_certificates());
            let served = async move {
                if let Some(library) = front_end::admit(&mut tls, &library_socket).await {
                    relay(tls, library, CLOSE_TIMEOUT, |_| {}).await;
                }
            };
            tokio::spawn(until(revoked, served));
        });
        handshakes.push_back(handshake.abort_handle());
    }
}

/// Serves a connection, and drops it once the peer's certificate is revoked.
async fn until(revoked: impl Future<Output = ()>, served: impl Future<Output = ()>) {
    tokio::select! {
        () = revoked => {}
        () = served => {}
    }
}

/// The server's side of a handshake; `None` for traffic that is not TLS, or a client without a certificate or with a
/// wrong one.
///
/// rustls sends such a client an alert. The socket then stays open until the client closes it: closing it with unread
/// bytes would reset the connection, and the client could see the reset in place of the alert.
pub async fn shake_hands(
    acceptor: TlsAcceptor,
    tcp: TcpStream,
    refusals: &Refusals,
) -> Option<TlsStream<TcpStream>> {
    match acceptor.accept(tcp).into_fallible().await {
        Ok(tls) => Some(tls),
        Err((error, mut tcp)) => {
            if let Some(reason) = refusal_of_client(&error) {
                refusals.log(&tcp, &reason);
            }
            tcp.shutdown().await.ok()?;
            copy(&mut tcp, &mut sink()).await.ok()?;
            None
        }
    }
}

/// How many handshakes may be under way when a client has received this descriptor, which was the lowest free one.
fn handshakes_max(descriptor: i32, limit: Option<u64>) -> usize {
    let first_reserved = limit.map_or(u64::MAX, |limit| limit - RESERVED_DESCRIPTORS.min(limit / 4));
    if u64::from(descriptor.unsigned_abs()) < first_reserved {
        HANDSHAKES_MAX
    } else {
        RESERVED_HANDSHAKES_MAX
    }
}

/// Connects to the library's `@NAME`.
async fn connect_private(name: &str) -> io::Result<UnixStream> {
    UnixStream::connect(platform::private_path(name)).await.inspect(platform::enlarge_buffers)
}

/// Connects to the library, which may have more clients than it can accept at once.
async fn connect_library(library_socket: &str) -> io::Result<UnixStream> {
    let patient = async {
        loop {
            match connect_private(library_socket).await {
                Err(error) if error.kind() == platform::BACKLOG_FULL => sleep(RETRY).await,
                found => return found,
            }
        }
    };
    timeout(CONNECT_TIMEOUT, patient).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Copies in both directions until the library closes the connection; it does so when the other side has closed it.
/// `patience` is how long the other side may take to receive the rest. `handle_backlog` is called with true when a
/// write has stalled for a fifth of that time, and with false when it completes.
async fn relay(
    outside: impl AsyncRead + AsyncWrite,
    library: UnixStream,
    patience: Duration,
    handle_backlog: impl Fn(bool),
) {
    let (mut from_outside, mut to_outside) = split(outside);
    let (mut from_library, mut to_library) = library.into_split();
    let inward = async {
        // The end of either side ends the copy; then the library gets the end of the stream.
        let _ = copy(&mut from_outside, &mut to_library).await;
        let _ = to_library.shutdown().await;
        std::future::pending::<()>().await;
    };
    let outward = async {
        if copy_outward(&mut from_library, &mut to_outside, patience, handle_backlog).await.is_ok() {
            let _ = timeout(patience, to_outside.shutdown()).await;
        }
    };
    tokio::select! {
        () = inward => {}
        () = outward => {}
    }
}

/// Copies what the library sends. A client may pause for as long as the library keeps its connection.
async fn copy_outward(
    library: &mut OwnedReadHalf,
    outside: &mut (impl AsyncWrite + Unpin),
    patience: Duration,
    handle_backlog: impl Fn(bool),
) -> io::Result<()> {
    let mut buffer = vec![0; COPY_BYTES];
    loop {
        let count = library.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        let burst = if count == COPY_BYTES { Some(read_burst(library, &buffer)) } else { None };
        let mut sent = pin!(async {
            outside.write_all(burst.as_deref().unwrap_or(buffer.split_at(count).0)).await?;
            outside.flush().await
        });
        if let Ok(sent) = timeout(patience / 5, &mut sent).await {
            sent?;
            continue;
        }
        handle_backlog(true);
        loop {
            match timeout(patience, &mut sent).await {
                Ok(sent) => break sent?,
                Err(_) if is_closed(library).await => return Err(io::ErrorKind::TimedOut.into()),
                Err(_) => {}
            }
        }
        handle_backlog(false);
    }
}

/// Returns `first` and the bytes that are ready after it. Their buffer is temporary, so idle connections stay small.
fn read_burst(library: &OwnedReadHalf, first: &[u8]) -> Vec<u8> {
    let mut burst = Vec::with_capacity(BURST_BYTES);
    burst.extend_from_slice(first);
    // The first bytes must be sent in any case. The next read finds a closed connection.
    let _ = library.try_read_buf(&mut burst);
    burst
}

/// Whether the library has closed the connection, even if some of its data is still unread.
async fn is_closed(library: &OwnedReadHalf) -> bool {
    let ready = timeout(Duration::ZERO, library.ready(Interest::WRITABLE)).await;
    matches!(ready, Ok(Ok(ready)) if ready.is_write_closed())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::net::UnixStream;
    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::{
        CONNECT_TIMEOUT, FAILURES_MAX, LibrarySocket, Network, SockRef, TcpListener, connect_any, relay,
    };

    #[test]
    fn silent_clients_do_not_take_the_descriptors_that_the_library_reserves() {
        let most = |descriptor, limit| super::handshakes_max(descriptor, limit);
        assert_eq!([most(895, Some(1024)), most(896, Some(1024)), most(896, None)], [512, 16, 512]);
    }

    #[test]
    fn a_silent_address_does_not_hide_the_next_one() {
        let [silent, live] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = [&silent, &live].map(|listener| listener.local_addr().unwrap());
        // With a full backlog the system answers no more.
        SockRef::from(&silent).listen(0).unwrap();
        let _waiting = std::net::TcpStream::connect(addresses[0]).unwrap();
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let stream = timeout(CONNECT_TIMEOUT, connect_any(addresses.into_iter())).await.unwrap().unwrap();
            assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
        });
    }

    #[test]
    fn a_client_that_reads_nothing_is_given_up_when_the_library_closes_its_connection() {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (mut library, near) = UnixStream::pair().unwrap();
            let (outside, _client) = duplex(1);
            library.write_all(&[7; 100_000]).await.unwrap();
            let has_backlog = std::cell::Cell::new(false);
            let mut relayed =
                pin!(relay(outside, near, Duration::from_millis(1), |has| has_backlog.set(has)));
            assert!(timeout(Duration::from_millis(20), &mut relayed).await.is_err(), "it may pause");
            drop(library);
            timeout(Duration::from_secs(60), relayed).await.unwrap();
            assert!(has_backlog.get());
        });
    }

    #[test]
    fn a_reply_of_any_size_arrives_whole_without_waiting_for_more() {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (mut library, near) = UnixStream::pair().unwrap();
            let (outside, mut client) = duplex(5000);
            let patience = Duration::from_secs(60);
            tokio::spawn(relay(outside, near, patience, |_| {}));
            for size in [super::COPY_BYTES, 1, super::COPY_BYTES + 1, super::BURST_BYTES, 300_000] {
                let reply: Vec<u8> = (0..251).cycle().take(size).collect();
                let mut found = vec![0; size];
                let both =
                    async { tokio::try_join!(library.write_all(&reply), client.read_exact(&mut found)) };
                timeout(patience, both).await.unwrap().unwrap();
                assert!(found == reply, "{size} bytes");
            }
        });
    }

    #[test]
    fn addresses_that_nobody_needs_any_more_do_not_fill_the_memory() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let library_socket = LibrarySocket::Tcp("127.0.0.1:1".to_owned());
        let network = Network::new(runtime.handle().clone(), None, "own:1".to_owned(), library_socket);
        for number in 0..1000 {
            network.note(&format!("node{number}:1"), Some(&std::io::ErrorKind::ConnectionRefused.into()));
        }
        assert!(network.failures.lock().unwrap().len() <= FAILURES_MAX);
    }
}
