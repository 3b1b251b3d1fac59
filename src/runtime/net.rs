//! Client sockets: non-blocking reads and writes, never with SIGPIPE.

pub mod address;
pub mod admission;
pub mod connector;
pub mod dial_order;
mod dial_queue;
pub mod lingering;
pub mod listener;
mod own_user;

use std::io::{self, IoSlice, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::lock;
use crate::platform::{self, BoundSocket};
use listener::Listener;
use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use own_user::OwnUser;
use rustix::io::Errno;
use rustix::net::{AddressFamily, Shutdown};

/// Delay before the next `accept` when descriptors ran out: the system does not report when some are free
/// again.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The longest reply that is copied to be sent later.
const DEFERRED_BYTES_MAX: usize = 256;

/// The listening socket.
#[derive(Debug)]
pub struct Acceptor {
    socket: BoundSocket,
    /// `None` if every client that reaches a TCP socket is admitted.
    own_user: Option<Mutex<OwnUser>>,
}

/// The stream of one client.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl From<Listener> for Acceptor {
    fn from(listener: Listener) -> Self {
        Self { socket: listener.into_socket(), own_user: None }
    }
}

impl Acceptor {
    /// For a socket that listens already. If it is a TCP socket, it admits only root and the node's user.
    ///
    /// # Errors
    /// Descriptors or memory are short.
    pub fn for_own_user(listener: Listener) -> io::Result<Self> {
        let own_user = listener.ip_address().map(OwnUser::new).transpose()?.flatten().map(Mutex::new);
        Ok(Self { socket: listener.into_socket(), own_user })
    }

    /// Accepts the next client; `None` when there is none. On a Unix socket, a client of another process is
    /// closed without a byte, as in the C library.
    ///
    /// # Errors
    /// The process is out of descriptors, for example.
    pub fn accept(&self) -> io::Result<Option<Stream>> {
        loop {
            let Some(stream) = self.accept_any()? else { return Ok(None) };
            if !stream.may_enter() {
                log::debug!("a client of another process was rejected");
                continue;
            }
            let Some(own_user) = &self.own_user else { return Ok(Some(stream)) };
            if let Some(stream) = lock(own_user).admit(stream) {
                return Ok(Some(stream));
            }
        }
    }

    /// Accepts the next client, of any process.
    ///
    /// # Errors
    /// As [`Self::accept`].
    pub fn accept_any(&self) -> io::Result<Option<Stream>> {
        for listener in self.socket.descriptors() {
            loop {
                match platform::accept(listener) {
                    Ok(socket) => return Ok(Some(Stream::new(socket, self.socket.local_name().is_some()))),
                    Err(Errno::AGAIN) => break,
                    Err(Errno::INTR | Errno::CONNABORTED) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(None)
    }

    /// The socket to register with the poll.
    pub fn source(&mut self) -> &mut dyn Source {
        self
    }

    fn each_source(&self, mut call: impl FnMut(&mut SourceFd<'_>) -> io::Result<()>) -> io::Result<()> {
        self.socket.descriptors().try_for_each(|socket| call(&mut SourceFd(&socket.as_raw_fd())))
    }
}

impl Source for Acceptor {
    fn register(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        self.each_source(|source| source.register(registry, token, interests))
    }

    fn reregister(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        self.each_source(|source| source.reregister(registry, token, interests))
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.each_source(|source| source.deregister(registry))
    }
}

/// Shuts the socket down. Closing alone is not enough where a forked process of the host has a copy. The port
/// would stay in use, and the other side would wait forever. macOS cannot shut a listening socket down.
fn end(socket: BorrowedFd<'_>) {
    // The connection may have ended already.
    let _ = rustix::net::shutdown(socket, Shutdown::Both);
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.socket.descriptors().for_each(end);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        end(self.fd());
    }
}

impl TryFrom<OwnedFd> for Stream {
    type Error = io::Error;

    /// A connected socket in non-blocking mode.
    fn try_from(socket: OwnedFd) -> io::Result<Self> {
        let is_unix = platform::socket_family(socket.as_fd())? == AddressFamily::UNIX;
        Ok(Self::new(socket, is_unix))
    }
}

impl Stream {
    fn new(socket: OwnedFd, is_unix: bool) -> Self {
        if is_unix {
            Self::Unix(UnixStream::from_std(socket.into()))
        } else {
            Self::Tcp(TcpStream::from_std(socket.into()))
        }
    }

    /// Whether the client may connect: through a Unix socket, only this process may.
    fn may_enter(&self) -> bool {
        let Self::Unix(stream) = self else { return true };
        platform::peer_pid(stream.as_fd()) == Ok(std::process::id())
    }

    /// Extracts the Unix socket without shutting it down.
    pub(super) fn into_unix(mut self) -> io::Result<std::os::unix::net::UnixStream> {
        let Self::Unix(socket) = &mut self else { return Err(io::ErrorKind::InvalidInput.into()) };
        // Dropping `self` shuts its socket down, so swap in an unconnected one.
        Ok(OwnedFd::from(std::mem::replace(socket, platform::stream_socket(AddressFamily::UNIX)?.into()))
            .into())
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }

    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => (&*stream).read(buffer),
            Self::Unix(stream) => (&*stream).read(buffer),
        }
    }
}

/// Result of a read.
#[derive(Debug)]
pub enum ReadOutcome {
    /// This many bytes are in the buffer; more may be left if it is full.
    Bytes(usize),
    /// No bytes have arrived.
    Nothing,
    /// The connection is closed.
    Gone,
}

/// Result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The socket took this many bytes.
    Bytes(usize),
    /// The socket's buffer is full. The poll reports when it is writable again.
    Blocked,
    /// The connection is closed.
    Gone,
}

/// A socket with deferred bytes, which already count as written and which any thread may send. They are sent
/// before any later bytes.
#[derive(Debug)]
pub struct SharedSocket {
    stream: Stream,
    deferred: Mutex<Vec<u8>>,
}

impl SharedSocket {
    /// Sends the deferred bytes. `false`: some are left, and the poll reports when the socket is writable.
    pub fn send_deferred(&self) -> bool {
        let mut deferred = lock(&self.deferred);
        while !deferred.is_empty() {
            match outcome_of(|| platform::send(self.stream.fd(), &deferred)) {
                WriteOutcome::Bytes(count) => drop(deferred.drain(..count)),
                WriteOutcome::Blocked => return false,
                WriteOutcome::Gone => {
                    // Shut the socket down, so that the poll reports the failure to the event loop.
                    end(self.stream.fd());
                    deferred.clear();
                }
            }
        }
        true
    }
}

/// The event loop's end of a client socket.
#[derive(Debug)]
pub struct Connection {
    socket: Arc<SharedSocket>,
    /// Whether deferred bytes may be left.
    has_deferred: bool,
}

impl Connection {
    /// Registers the socket for both directions, edge-triggered.
    ///
    /// # Errors
    /// The poll refuses it.
    pub fn new(stream: Stream, registry: &Registry, token: Token) -> io::Result<Self> {
        if let Stream::Tcp(tcp) = &stream {
            // Replies are written whole; waiting for more bytes would only delay them.
            tcp.set_nodelay(true)?;
            if let Err(error) = platform::keep_alive(tcp.as_fd()) {
                log::debug!("no keep-alive for a connection: {error}");
            }
        }
        registry.register(
            &mut SourceFd(&stream.fd().as_raw_fd()),
            token,
            Interest::READABLE | Interest::WRITABLE,
        )?;
        Ok(Self {
            socket: Arc::new(SharedSocket { stream, deferred: Mutex::default() }),
            has_deferred: false,
        })
    }

    /// Removes the socket from the poll. It closes when this value is dropped.
    pub fn deregister(&mut self, registry: &Registry) {
        if let Err(error) = registry.deregister(&mut SourceFd(&self.socket.stream.fd().as_raw_fd())) {
            log::debug!("a closing connection was not registered: {error}");
        }
    }

    /// Reads once into `buffer`.
    pub fn read(&mut self, buffer: &mut [u8]) -> ReadOutcome {
        loop {
            match self.socket.stream.read(buffer) {
                Ok(0) => return ReadOutcome::Gone,
                Ok(count) => return ReadOutcome::Bytes(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return ReadOutcome::Nothing,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    log::debug!("a client's connection failed: {error}");
                    return ReadOutcome::Gone;
                }
            }
        }
    }

    /// Writes once, without ever raising SIGPIPE: the host program decides about its handler.
    pub fn write(&mut self, bytes: &[u8]) -> WriteOutcome {
        self.write_with(|socket| platform::send(socket, bytes))
    }

    /// Writes once, from several buffers.
    pub fn write_parts(&mut self, parts: &[IoSlice<'_>]) -> WriteOutcome {
        self.write_with(|socket| platform::send_parts(socket, parts))
    }

    fn write_with(&mut self, write: impl Fn(BorrowedFd<'_>) -> rustix::io::Result<usize>) -> WriteOutcome {
        if self.send_deferred() {
            outcome_of(|| write(self.socket.stream.fd()))
        } else {
            WriteOutcome::Blocked
        }
    }

    /// Buffers a short reply, which the caller sends later through the returned socket. `None` if the reply
    /// cannot be deferred, and must be written normally.
    pub fn defer(&mut self, bytes: &[u8]) -> Option<Arc<SharedSocket>> {
        if bytes.len() > DEFERRED_BYTES_MAX || !self.send_deferred() {
            return None;
        }
        lock(&self.socket.deferred).extend_from_slice(bytes);
        self.has_deferred = true;
        Some(Arc::clone(&self.socket))
    }

    /// As [`SharedSocket::send_deferred`].
    pub fn send_deferred(&mut self) -> bool {
        self.has_deferred = self.has_deferred && !self.socket.send_deferred();
        !self.has_deferred
    }

    /// Lets the connection fail when the other machine does not acknowledge bytes for this long.
    pub fn limit_silence(&self, silence: Duration) {
        if let Stream::Tcp(tcp) = &self.socket.stream
            && let Err(error) = platform::set_ack_timeout(tcp.as_fd(), silence)
        {
            log::debug!("no timeout for unacknowledged bytes: {error}");
        }
    }
}

fn outcome_of(mut write: impl FnMut() -> rustix::io::Result<usize>) -> WriteOutcome {
    loop {
        match write() {
            Ok(count) => return WriteOutcome::Bytes(count),
            Err(Errno::AGAIN) => return WriteOutcome::Blocked,
            Err(Errno::INTR) => {}
            Err(error) => {
                log::debug!("a connection failed: {error}");
                return WriteOutcome::Gone;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpStream;

    use mio::{Poll, Token};
    use rustix::net::sockopt;

    use super::listener::Listener;
    use super::{Acceptor, Connection, OwnedFd, WriteOutcome};
    use crate::platform::KEEPALIVE_IDLE;

    #[test]
    fn deferred_replies_keep_their_order_and_do_not_pile_up_for_a_client_that_reads_nothing() {
        let (near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
        let poll = Poll::new().unwrap();
        near.set_nonblocking(true).unwrap();
        let mut connection =
            Connection::new(OwnedFd::from(near).try_into().unwrap(), poll.registry(), Token(1)).unwrap();
        let replies = (0..1_000_000_u32).map(u32::to_le_bytes);
        let sent: Vec<u8> = replies.take_while(|reply| connection.defer(reply).is_some()).flatten().collect();
        assert_eq!(connection.write(b"next"), WriteOutcome::Blocked);
        let mut found = vec![0; sent.len() - 4];
        far.read_exact(&mut found).unwrap();
        assert_eq!(connection.write(b"next"), WriteOutcome::Bytes(4));
        let last = connection.defer(b"last").unwrap();
        drop(connection);
        assert!(last.send_deferred());
        drop(last);
        far.read_to_end(&mut found).unwrap();
        assert!(found == [&sent, &b"nextlast"[..]].concat());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_name_accepts_clients_at_the_platforms_address_and_at_the_abstract_one() {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixStream};

        let listener = Listener::bind(b"@").unwrap();
        listener.listen().unwrap();
        let name = listener.reported()[1..].to_vec();
        let acceptor = Acceptor::from(listener);
        let addresses = [SocketAddr::from_abstract_name(&name), crate::platform::local_address(&name)];
        let _clients = addresses.map(|address| UnixStream::connect_addr(&address.unwrap()).unwrap());
        assert_eq!(std::iter::from_fn(|| acceptor.accept().unwrap()).count(), 2);
    }

    #[test]
    fn a_copy_in_a_forked_process_keeps_neither_the_port_nor_a_client() {
        let listener = Listener::bind(b"127.0.0.1:0").unwrap();
        let address = listener.ip_address().unwrap();
        listener.listen().unwrap();
        let listener_copy = rustix::io::dup(&listener).unwrap();
        let acceptor = Acceptor::from(listener);
        let mut client = TcpStream::connect(address).unwrap();
        let accepted = std::iter::repeat_with(|| acceptor.accept().unwrap()).flatten().next().unwrap();
        let copy = rustix::io::dup(accepted.fd()).unwrap();
        let poll = Poll::new().unwrap();
        let connection = Connection::new(accepted, poll.registry(), Token(1)).unwrap();
        assert!(
            sockopt::socket_keepalive(&copy).unwrap(),
            "clients that are gone without a word are noticed"
        );
        assert_eq!(sockopt::tcp_keepidle(&copy).unwrap(), KEEPALIVE_IDLE);

        drop((connection, acceptor));
        client.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0, "it is told of the end");
        TcpStream::connect(address).unwrap_err();
        Listener::bind(address.to_string().as_bytes()).unwrap().listen().unwrap();
        drop((copy, listener_copy));
    }
}
