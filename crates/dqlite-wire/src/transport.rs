//! The client's transport traits, and their implementation for plain TCP. The one for TLS is in `tls`.

use std::io::{self, Read, Write};
use std::net::{Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use dqlite_os::dial::Dialed;
use dqlite_os::platform::{SocketId, send_deferred, set_ack_timeout, set_timeouts, socket_id};
use socket2::{SockRef, TcpKeepalive};

use crate::waiting::left;

/// The port of addresses that name none.
pub const DEFAULT_PORT: u16 = 8080;

/// A connection to a server.
pub trait Stream: Read + Write + Send {
    /// Limits how long one `read` or `write` may wait. A call that exceeds it fails with `TimedOut` or
    /// `WouldBlock`, and can be repeated.
    fn set_timeout(&mut self, timeout: Duration) -> io::Result<()>;

    /// Sets whether writes may be delayed briefly, to share a packet with later ones.
    fn set_deferred(&mut self, _deferred: bool) {}
}

/// A TCP socket that is safe across `fork`. Dropping it in the process that created it shuts the connection down, even
/// if child processes hold copies. Dropping it in a child only closes the child's descriptor.
#[derive(Debug)]
pub struct Socket {
    /// `None` only while this is dropped.
    tcp: Option<TcpStream>,
    process: u32,
    id: Option<SocketId>,
    deferred: bool,
}

impl Socket {
    fn tcp(&self) -> io::Result<&TcpStream> {
        self.tcp.as_ref().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl From<TcpStream> for Socket {
    fn from(tcp: TcpStream) -> Self {
        Self { id: socket_id(&tcp), tcp: Some(tcp), process: std::process::id(), deferred: false }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let Some(tcp) = self.tcp.take() else { return };
        if self.process == std::process::id() {
            // The server may have closed the connection already.
            let _ = tcp.shutdown(Shutdown::Both);
        } else if socket_id(&tcp) != self.id {
            // A daemon has closed all descriptors after its fork: this number may be one of its own files now.
            std::mem::forget(tcp);
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tcp()?.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.deferred {
            true => send_deferred(self.tcp()?, bytes),
            false => self.tcp()?.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.tcp()?.flush()
    }
}

impl Stream for Socket {
    fn set_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        set_timeouts(self.tcp()?, timeout)
    }

    fn set_deferred(&mut self, deferred: bool) {
        self.deferred = deferred;
    }
}

/// Makes connections to servers, by the addresses that the cluster's member list has.
pub trait Connector: Send + Sync {
    /// Connects to `address`, a `HOST:PORT`, within `timeout`, TLS handshake included. `ResourceBusy` means that the
    /// server was not dialled, because too many other dials are running.
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>>;

    /// As [`Self::connect`], but a dial that takes longer goes on, if the connector supports that.
    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        self.connect(address, timeout).map(Dialed::Connected)
    }

    /// How long a dial may have to wait for others before it begins.
    fn queue_time(&self) -> Duration {
        Duration::ZERO
    }

    /// For a plaintext connector, the advice that tells the user how to enable TLS.
    fn to_secure(&self) -> Option<&str> {
        None
    }

    /// The address of a member on this machine, for a client that only waits for leaders. The client gives up early on
    /// an unresponsive server once this member reports a different leader.
    fn local_member(&self) -> Option<&str> {
        None
    }
}

/// Plain TCP.
#[derive(Debug, Clone, Copy)]
pub struct Tcp {
    /// Tells the user how to enable TLS. It is part of the error if a server expects TLS.
    pub to_secure: &'static str,
}

impl Connector for Tcp {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(connect_tcp(address, timeout)?))
    }

    fn to_secure(&self) -> Option<&str> {
        Some(self.to_secure)
    }
}

/// Resolves `address` and connects to any of the results within `timeout`. The DNS lookup gets half of that time. A
/// slower lookup continues in the background, for the next call to use.
pub fn connect_tcp(address: &str, timeout: Duration) -> io::Result<Socket> {
    let deadline = Instant::now() + timeout;
    let addresses = dqlite_os::resolver::resolve(&with_port(address), timeout / 2)?;
    let stream = connect_any(&addresses, left(deadline)?)?;
    prepare_client(&stream)?;
    Ok(stream.into())
}

/// As [`prepare`], for the client's end of a connection.
pub fn prepare_client(stream: &TcpStream) -> io::Result<()> {
    prepare(stream)?;
    // TCP sends no keepalive probes while data is unacknowledged, and would retransmit for 15 minutes instead. Servers
    // must not set this limit, because a client may pause while it reads a result.
    limit_silence(&SockRef::from(stream), Duration::from_secs(120))
}

/// Ends the connection when sent bytes stay unacknowledged for `limit`.
pub fn limit_silence(tcp: &SockRef<'_>, limit: Duration) -> io::Result<()> {
    Ok(set_ack_timeout(tcp.as_fd(), limit)?)
}

/// Each address gets its share of the time, so that a silent one does not hide the others. Returns the last error if
/// all fail.
fn connect_any(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let deadline = Instant::now() + timeout;
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let mut slow = None;
    for (address, untried) in
        addresses.iter().zip((1..=u32::try_from(addresses.len()).unwrap_or(u32::MAX)).rev())
    {
        match TcpStream::connect_timeout(address, left(deadline)? / untried) {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                if slow.is_none() && error.kind() == io::ErrorKind::TimedOut {
                    slow = Some(address);
                }
                failure = error;
            }
        }
    }
    // Use any remaining time to retry the first address that timed out, which may only be far away.
    match (slow, left(deadline)) {
        (Some(address), Ok(left)) => TcpStream::connect_timeout(address, left),
        _ => Err(failure),
    }
}

/// Disables Nagle's algorithm, and enables keepalive to detect a peer that has vanished. A machine that restarts after
/// a power cut responds on new connections, but would never close the old one.
pub fn prepare<'s>(tcp: impl Into<SockRef<'s>>) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(10))
        .with_retries(6);
    let tcp = tcp.into();
    tcp.set_tcp_nodelay(true)?;
    tcp.set_tcp_keepalive(&keepalive)
}

/// Whether the other side has reset the connection. Its system does that when it closes a socket with unread bytes.
pub(crate) fn is_reset(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

/// The address with its port, the default one if it names none.
pub fn with_port(address: &str) -> String {
    let host = if address.parse::<Ipv6Addr>().is_ok() { format!("[{address}]") } else { address.to_owned() };
    let behind_host = host.rsplit_once(']').map_or(host.as_str(), |(_, rest)| rest);
    if behind_host.contains(':') { host } else { format!("{host}:{DEFAULT_PORT}") }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use socket2::SockRef;

    use super::{Stream, connect_any, connect_tcp, prepare, with_port};
    use crate::waiting::SHORT_TIMEOUT;

    #[test]
    fn a_server_that_has_vanished_is_noticed_while_its_answer_is_awaited() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = connect_tcp(&server.local_addr().unwrap().to_string(), SHORT_TIMEOUT).unwrap();
        let socket = SockRef::from(stream.tcp().unwrap());
        assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
        assert!(socket.tcp_keepalive_time().unwrap().as_secs() <= 60);
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap().map(|silence| silence.as_secs()), Some(120));
        let (client, _) = server.accept().unwrap();
        prepare(&client).unwrap();
        #[cfg(target_os = "linux")]
        assert_eq!(SockRef::from(&client).tcp_user_timeout().unwrap(), None, "it may pause while it reads");
    }

    #[test]
    fn deferred_bytes_arrive_though_no_others_follow() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut socket = connect_tcp(&server.local_addr().unwrap().to_string(), SHORT_TIMEOUT).unwrap();
        let (mut client, _) = server.accept().unwrap();
        socket.set_deferred(true);
        socket.write_all(&[7]).unwrap();
        client.set_read_timeout(Some(SHORT_TIMEOUT)).unwrap();
        client.read_exact(&mut [0]).unwrap();
    }

    #[test]
    fn a_silent_address_leaves_time_for_the_next_one() {
        let [silent, live] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = [&silent, &live].map(|listener| listener.local_addr().unwrap());
        // With a full backlog the system answers no more.
        SockRef::from(&silent).listen(0).unwrap();
        let _waiting = TcpStream::connect(addresses[0]).unwrap();
        let began = Instant::now();
        let timeout = Duration::from_secs(4);
        assert_eq!(connect_any(&addresses, timeout).unwrap().peer_addr().unwrap(), addresses[1]);
        assert!(began.elapsed() < timeout, "no time is left for a request");
    }

    #[test]
    fn a_connection_ends_with_its_process_not_with_one_that_was_forked() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || connect_tcp(&server.local_addr().unwrap().to_string(), SHORT_TIMEOUT).unwrap();
        for (forked, ends) in [(0, true), (1, false)] {
            let mut socket = connect();
            let (mut client, _) = server.accept().unwrap();
            let copy = socket.tcp().unwrap().try_clone().unwrap();
            socket.process += forked;
            drop(socket);
            client.set_nonblocking(!ends).unwrap();
            assert_eq!(client.read(&mut [0]).is_ok_and(|count| count == 0), ends);
            drop(copy);
        }
    }

    #[test]
    fn a_forked_process_leaves_a_descriptor_open_that_is_another_socket_by_now() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || connect_tcp(&server.local_addr().unwrap().to_string(), SHORT_TIMEOUT).unwrap();
        for (is_replaced, closes) in [(false, true), (true, false)] {
            let mut socket = connect();
            let _first = server.accept().unwrap();
            let mut other = connect();
            let (mut client, _) = server.accept().unwrap();
            if is_replaced {
                std::mem::swap(&mut socket.tcp, &mut other.tcp);
                other = socket;
            }
            other.process += 1;
            drop(other);
            client.set_nonblocking(!closes).unwrap();
            assert_eq!(client.read(&mut [0]).is_ok_and(|count| count == 0), closes);
        }
    }

    #[test]
    fn an_address_without_a_port_gets_the_default_one() {
        for (given, expected) in [
            ("a", "a:8080"),
            ("a:1", "a:1"),
            ("10.0.0.1", "10.0.0.1:8080"),
            ("10.0.0.1:9001", "10.0.0.1:9001"),
            ("db-0.db", "db-0.db:8080"),
            ("db-0.db:1", "db-0.db:1"),
            ("::1", "[::1]:8080"),
            ("[::1]", "[::1]:8080"),
            ("[::1]:9", "[::1]:9"),
        ] {
            assert_eq!(with_port(given), expected);
        }
    }
}
