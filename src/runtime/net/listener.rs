//! Listening socket of a node: bound when the program sets the address, listening when the node starts.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::net::{self, AddressFamily, sockopt};

use super::address::{AddressError, BindAddress, parse_bind};
use crate::platform::{self, BoundSocket};

/// Length of the queue of connections to accept, as in C.
pub const BACKLOG: i32 = 128;

/// A bound, close-on-exec, non-blocking socket. Dropping it closes it.
#[derive(Debug)]
pub struct Listener {
    socket: BoundSocket,
    /// The address for the C API: the program's text, except for a port or an abstract name that the kernel
    /// chose.
    reported: Vec<u8>,
}

/// Reason why there is no socket.
#[derive(Debug)]
pub enum BindError {
    /// The text is not an address.
    Address(AddressError),
    /// The system refused the address.
    System(io::Error),
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(error) => error.fmt(f),
            Self::System(error) => write!(f, "bind: {error}"),
        }
    }
}

impl std::error::Error for BindError {}

impl From<rustix::io::Errno> for BindError {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::System(errno.into())
    }
}

impl Listener {
    /// Creates a socket and binds it to the address in `text`.
    ///
    /// # Errors
    /// The text is not an address, or the system refuses the address.
    pub fn bind(text: &[u8]) -> Result<Self, BindError> {
        match parse_bind(text).map_err(BindError::Address)? {
            BindAddress::Network(place) => {
                let found = place.resolve().map_err(BindError::System)?;
                let mut last = Err(BindError::System(io::ErrorKind::AddrNotAvailable.into()));
                for address in found {
                    last = Self::bind_ip(&address, text);
                    if last.is_ok() {
                        break;
                    }
                }
                last
            }
            BindAddress::Abstract(name) => {
                super::lingering::close(&name);
                Self::bind_local(Some(&name))
            }
            BindAddress::Autobind => Self::bind_local(None),
        }
    }

    fn bind_ip(address: &SocketAddr, text: &[u8]) -> Result<Self, BindError> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let fd = platform::stream_socket(family)?;
        // A restarted program gets its port back although old connections linger in TIME_WAIT.
        sockopt::set_socket_reuseaddr(&fd, true)?;
        net::bind(&fd, address)?;
        let mut listener = Self { socket: BoundSocket::of_ip(fd), reported: text.to_vec() };
        if let (0, Some(bound)) = (address.port(), listener.ip_address()) {
            // Only `HOST:` and `HOST:0` let the kernel choose the port, so the text has a colon.
            listener.reported.truncate(text.iter().rposition(|byte| *byte == b':').unwrap_or(text.len()));
            listener.reported.extend_from_slice(format!(":{}", bound.port()).as_bytes());
        }
        Ok(listener)
    }

    fn bind_local(name: Option<&[u8]>) -> Result<Self, BindError> {
        let socket = platform::bind_local(name).map_err(BindError::System)?;
        let reported = [b"@", socket.local_name().unwrap_or_default()].concat();
        Ok(Self { socket, reported })
    }

    /// Starts to accept connections into the queue.
    ///
    /// # Errors
    /// Another socket listens on the port already. The text is that of the C library's event loop.
    pub fn listen(&self) -> Result<(), String> {
        let listening = self.socket.descriptors().try_for_each(|socket| net::listen(socket, BACKLOG));
        listening.map_err(|errno| format!("uv_listen(): {}", system_error_text(errno)))
    }

    /// The address as `dqlite_node_get_bind_address` reports it.
    pub fn reported(&self) -> &[u8] {
        &self.reported
    }

    /// Whether this is a Unix socket: then only this process may connect.
    pub fn is_unix(&self) -> bool {
        self.socket.local_name().is_some()
    }

    /// The IP address with the port that the kernel chose; `None` for a Unix socket.
    pub fn ip_address(&self) -> Option<SocketAddr> {
        net::getsockname(&self.socket).ok().and_then(|address| SocketAddr::try_from(address).ok())
    }

    /// The socket, for the event loop.
    pub fn into_socket(self) -> BoundSocket {
        self.socket
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Text of the C library's event loop for a system error.
pub fn system_error_text(errno: rustix::io::Errno) -> String {
    use rustix::io::Errno;
    match errno {
        Errno::ACCESS => "permission denied".to_owned(),
        Errno::ADDRINUSE => "address already in use".to_owned(),
        Errno::BADF => "bad file descriptor".to_owned(),
        Errno::INVAL => "invalid argument".to_owned(),
        Errno::NOTSOCK => "socket operation on non-socket".to_owned(),
        Errno::OPNOTSUPP => "operation not supported on socket".to_owned(),
        Errno::NOBUFS => "no buffer space available".to_owned(),
        Errno::NOMEM => "not enough memory".to_owned(),
        other => format!("system error {}", other.raw_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::{BindError, Listener};
    use crate::platform::local_address;

    fn reported(listener: &Listener) -> String {
        String::from_utf8(listener.reported().to_vec()).unwrap()
    }

    #[test]
    fn an_ip_address_is_reported_as_it_was_given_with_the_port_that_the_kernel_chose() {
        for (given, host) in [("127.1:0", "127.1"), ("127.1:", "127.1"), ("localhost:0", "localhost")] {
            let listener = Listener::bind(given.as_bytes()).unwrap();
            assert!(!listener.is_unix());
            let address = listener.ip_address().unwrap();
            assert!(address.ip().is_loopback());
            assert_ne!(address.port(), 0);
            assert_eq!(reported(&listener), format!("{host}:{}", address.port()));
        }
    }

    #[test]
    fn a_kernel_chosen_abstract_name_is_reported_and_can_be_connected_to() {
        let listener = Listener::bind(b"@").unwrap();
        let name = reported(&listener);
        assert_eq!(name.len(), 6, "five hexadecimal digits after the @: {name}");
        let address = local_address(&name.as_bytes()[1..]).unwrap();
        UnixStream::connect_addr(&address).unwrap_err();
        listener.listen().unwrap();
        UnixStream::connect_addr(&address).unwrap();
    }

    #[test]
    fn an_abstract_name_is_taken_byte_for_byte_and_once() {
        let name = format!("@dqlite test/{}", std::process::id());
        let listener = Listener::bind(name.as_bytes()).unwrap();
        assert_eq!(reported(&listener), name);
        assert!(listener.is_unix());
        assert_eq!(listener.ip_address(), None);
        listener.listen().unwrap();
        UnixStream::connect_addr(&local_address(&name.as_bytes()[1..]).unwrap()).unwrap();
        assert!(matches!(Listener::bind(name.as_bytes()), Err(BindError::System(_))));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_longest_abstract_name_is_read_back_whole() {
        let mut name = format!("@dqlite-{}-", std::process::id());
        name.push_str(&"n".repeat(108 - name.len()));
        assert_eq!(reported(&Listener::bind(name.as_bytes()).unwrap()), name);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn two_sockets_may_bind_a_port_but_only_one_listens() {
        let first = Listener::bind(b"127.0.0.1:0").unwrap();
        let address = first.ip_address().unwrap().to_string();
        let second = Listener::bind(address.as_bytes()).unwrap();
        first.listen().unwrap();
        assert_eq!(second.listen().unwrap_err(), "uv_listen(): address already in use");
        assert!(matches!(Listener::bind(address.as_bytes()), Err(BindError::System(_))));
    }

    #[test]
    fn an_address_that_is_not_of_this_machine_is_refused() {
        assert!(matches!(Listener::bind(b"192.0.2.1:0"), Err(BindError::System(_))));
        // The resolver refuses so long a label without a query.
        let unknown = format!("{}.invalid:0", "x".repeat(64));
        assert!(matches!(Listener::bind(unknown.as_bytes()), Err(BindError::System(_))));
        assert!(matches!(Listener::bind(b"127.0.0.1:http"), Err(BindError::Address(_))));
    }

    #[test]
    fn the_socket_is_not_inherited_by_programs_that_are_started() {
        let listener = Listener::bind(b"127.0.0.1:0").unwrap();
        let flags = rustix::io::fcntl_getfd(&listener).unwrap();
        assert!(flags.contains(rustix::io::FdFlags::CLOEXEC));
    }
}
