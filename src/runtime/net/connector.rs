//! Connector to peers: a function of the program, or the default one for IP addresses and names of hosts.

use std::fmt;
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use dqlite_os::resolver::FIRST_TIMEOUT;
use rustix::net::{AddressFamily, SocketType, sockopt};

use super::address::parse_place;
use super::dial_order::DialPurpose;
use super::dial_queue::DialQueue;
use crate::platform;

/// Return code of a failed connect function.
pub const NO_CONNECTION: i32 = 16;

/// Timeout of the default connect function. The system tries for two minutes, and a stop of the node would
/// wait for that.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

type ConnectFunction = dyn Fn(&str) -> Result<OwnedFd, i32> + Send + Sync;

/// Connects to an address of the cluster's configuration. The function may block indefinitely. So it runs on
/// threads of its own, never on the loop thread, and several calls may run at once.
#[derive(Clone)]
pub struct Connector(Arc<Shared<ConnectFunction>>);

struct Shared<F: ?Sized> {
    /// Whether this is the default function. Only then are addresses known to be network addresses.
    is_default: bool,
    /// Orders the calls; `None` if they are known not to wait for each other.
    queue: Option<DialQueue>,
    connect: F,
}

/// Reason why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The function returned this code.
    Refused(i32),
    /// The function returned a descriptor that is not a usable stream socket.
    NotAStreamSocket,
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(NO_CONNECTION) => f.write_str("the node is down or unreachable, or refused the connection"),
            Self::Refused(code) => write!(f, "the program's connect function failed with code {code}"),
            Self::NotAStreamSocket => f.write_str(
                "connect function: expected a connected TCP or Unix stream socket, found another file descriptor",
            ),
        }
    }
}

impl std::error::Error for ConnectError {}

impl Connector {
    /// A connector that calls `connect`, whose error is the return code of the program's function. Dials are
    /// queued, because that function may serialise its calls.
    pub fn new(connect: impl Fn(&str) -> Result<OwnedFd, i32> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared { is_default: false, queue: Some(DialQueue::new()), connect }))
    }

    /// As [`Self::new`], for a function whose calls never wait for each other.
    pub fn concurrent(connect: impl Fn(&str) -> Result<OwnedFd, i32> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared { is_default: false, queue: None, connect }))
    }

    /// Waits for the first look-up of the names among these addresses, so that it does not use up the time of a
    /// request. Does nothing for a function of the program.
    pub fn look_up(&self, addresses: &[Vec<u8>]) {
        if !self.0.is_default {
            return;
        }
        let places: Vec<_> = addresses.iter().filter_map(|it| parse_place(it).ok()).collect();
        // Start all look-ups before waiting for the first. A failure shows when the address is connected to.
        places.iter().for_each(|place| drop(place.resolve_within(Duration::ZERO)));
        places.iter().for_each(|place| drop(place.resolve_within(FIRST_TIMEOUT)));
    }

    /// Calls the function and checks the socket, which may be in blocking mode or not.
    ///
    /// # Errors
    /// The function failed, or its descriptor is not a stream socket; then that is closed.
    pub fn connect(&self, address: &str) -> Result<OwnedFd, ConnectError> {
        self.connect_for(DialPurpose::Request, address, || true)
    }

    /// As [`Self::connect`], once it is the turn of a dial with this purpose.
    ///
    /// # Errors
    /// Also if the dial is no longer wanted by then, or is a command's and the address is known to be silent.
    pub fn connect_for(
        &self,
        purpose: DialPurpose,
        address: &str,
        is_wanted: impl Fn() -> bool,
    ) -> Result<OwnedFd, ConnectError> {
        let connect = || (self.0.connect)(address);
        let result = match &self.0.queue {
            Some(queue) => queue.run((address, purpose), is_wanted, connect),
            None => is_wanted().then(connect),
        };
        let fd = result.unwrap_or(Err(NO_CONNECTION)).map_err(ConnectError::Refused)?;
        if !is_stream_socket(&fd) {
            return Err(ConnectError::NotAStreamSocket);
        }
        platform::adopt_socket(fd.as_fd()).map_err(|_| ConnectError::Refused(NO_CONNECTION))?;
        Ok(fd)
    }
}

impl Default for Connector {
    /// Connects to `ADDR[:PORT]`, `[ADDR]:PORT` or `NAME[:PORT]`. A name is resolved each time: a machine may
    /// come back with another address. Silent addresses time out early: the system would try for two minutes,
    /// and notice late that the machine is back.
    fn default() -> Self {
        let connect = |address: &str| {
            let place = parse_place(address.as_bytes()).map_err(|_| NO_CONNECTION)?;
            let found = place.resolve_within(FIRST_TIMEOUT).map_err(|error| {
                log::debug!("'{address}' is not found: {error}");
                NO_CONNECTION
            })?;
            let patience = CONNECT_TIMEOUT / u32::try_from(found.len()).unwrap_or(u32::MAX).max(1);
            let mut connections = found.iter().map(|address| TcpStream::connect_timeout(address, patience));
            connections.find_map(Result::ok).map(OwnedFd::from).ok_or(NO_CONNECTION)
        };
        Self(Arc::new(Shared { is_default: true, queue: None, connect }))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

fn is_stream_socket(fd: &OwnedFd) -> bool {
    let family = platform::socket_family(fd.as_fd());
    let usable = [AddressFamily::INET, AddressFamily::INET6, AddressFamily::UNIX];
    family.is_ok_and(|family| usable.contains(&family)) && sockopt::socket_type(fd) == Ok(SocketType::STREAM)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::{UnixDatagram, UnixStream};

    use super::{ConnectError, Connector, NO_CONNECTION};

    #[test]
    fn the_default_connects_over_ipv4_and_ipv6() {
        let v4 = TcpListener::bind("127.0.0.1:0").unwrap();
        Connector::default().connect(&v4.local_addr().unwrap().to_string()).unwrap();
        // A machine without IPv6 has nothing to connect to.
        if let Ok(v6) = TcpListener::bind("[::1]:0") {
            Connector::default().connect(&v6.local_addr().unwrap().to_string()).unwrap();
        }
    }

    #[test]
    fn the_default_finds_a_host_by_its_name() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        // The host may have an IPv6 address too, where no server listens.
        Connector::default().connect(&format!("localhost:{port}")).unwrap();
    }

    #[test]
    fn the_default_answers_16_to_whatever_it_cannot_reach() {
        let refused = Err(ConnectError::Refused(NO_CONNECTION));
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        // The resolver refuses so long a label without a query.
        let unknown = format!("{}.invalid:1", "x".repeat(64));
        for address in [free.as_str(), "localhost:1", unknown.as_str(), "@name", ""] {
            assert_eq!(Connector::default().connect(address).map(drop), refused, "{address}");
        }
    }

    #[test]
    fn only_stream_sockets_count_as_connections() {
        let (near, _far) = UnixStream::pair().unwrap();
        let given = OwnedFd::from(near);
        let connector = Connector::new(move |_| given.try_clone().map_err(|_| 1));
        connector.connect("a").unwrap();

        let connector = Connector::new(|_| UnixDatagram::unbound().map(OwnedFd::from).map_err(|_| 1));
        assert_eq!(connector.connect("a").map(drop), Err(ConnectError::NotAStreamSocket));
        let connector = Connector::new(|_| std::io::pipe().map(|(end, _)| end.into()).map_err(|_| 1));
        assert_eq!(connector.connect("a").map(drop), Err(ConnectError::NotAStreamSocket));
    }
}
