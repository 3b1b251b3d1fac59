//! The users who own the TCP sockets of this machine. Linux reports them through `sock_diag(7)`, to any user.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};

/// The type of the request, and of an answer that is no error.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const LOOPBACK_INTERFACE: u32 = 1;

/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

/// Offsets in an answer, which is `nlmsghdr` and then `inet_diag_msg` or an error number.
const TYPE_AT: usize = 4;
const ERROR_AT: usize = 16;
const REMOTE_PORT_AT: usize = 22;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;

/// Looks up sockets on the loopback interface. A look-up needs no further descriptor, and does not block.
#[derive(Debug)]
pub struct TcpOwners(OwnedFd);

impl TcpOwners {
    /// Tries a look-up on the socket that listens at this address.
    ///
    /// # Errors
    /// The system cannot tell a socket's owner, or a sandbox forbids the question.
    pub fn open(listening: SocketAddr) -> io::Result<Self> {
        let mut owners = Self(diagnostics_socket()?);
        let nobody = if listening.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        owners.owner(listening, SocketAddr::new(nobody, 0))?.ok_or(io::ErrorKind::Unsupported)?;
        Ok(owners)
    }

    /// The user who created the socket at `own` that is connected to `remote`. `None` if no process has such a socket open.
    ///
    /// # Errors
    /// The system did not answer.
    pub fn owner(&mut self, own: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
        // The kernel answers within this call, so no answer is left for a later look-up.
        send(&self.0, &request(own, remote), SendFlags::empty())?;
        let mut answer = [0; 128];
        let (length, _) = recv(&self.0, &mut answer, RecvFlags::DONTWAIT)?;
        let answer = answer.get(..length).unwrap_or_default();
        if u16::from_ne_bytes(field(answer, TYPE_AT)?) != SOCK_DIAG_BY_FAMILY {
            let code = i32::from_ne_bytes(field(answer, ERROR_AT)?).saturating_neg();
            return if code == Errno::NOENT.raw_os_error() {
                Ok(None)
            } else {
                Err(io::Error::from_raw_os_error(code))
            };
        }
        // In place of a connection that is gone, the kernel reports a socket that listens on its port.
        let is_same = u16::from_be_bytes(field(answer, REMOTE_PORT_AT)?) == remote.port();
        // A socket that was closed has no inode, and seems to belong to root.
        let is_open = u32::from_ne_bytes(field(answer, INODE_AT)?) != 0;
        Ok((is_same && is_open).then_some(u32::from_ne_bytes(field(answer, USER_AT)?)))
    }
}

#[cfg(target_os = "linux")]
fn diagnostics_socket() -> io::Result<OwnedFd> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

    Ok(socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?)
}

#[cfg(not(target_os = "linux"))]
fn diagnostics_socket() -> io::Result<OwnedFd> {
    Err(io::ErrorKind::Unsupported.into())
}

fn request(own: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = if own.is_ipv4() { AF_INET } else { AF_INET6 };
    let sequence_and_sender = [0; 8];
    let all_states = [0xff; 4];
    let no_cookie = [0xff; 8];
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family, IPPROTO_TCP, 0, 0],
        &all_states,
        &own.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &octets(own),
        &octets(remote),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}

fn field<const N: usize>(answer: &[u8], at: usize) -> io::Result<[u8; N]> {
    answer.get(at..).and_then(<[u8]>::first_chunk).copied().ok_or(io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::TcpOwners;

    #[test]
    fn a_client_has_an_owner_only_while_its_socket_is_open() {
        let user = rustix::process::geteuid().as_raw();
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        let hosts = [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")];
        for (host, dialled) in hosts.into_iter().filter(|(_, dialled)| has_ipv6 || !dialled.contains(':')) {
            let listener = TcpListener::bind((host, 0)).unwrap();
            let server = listener.local_addr().unwrap();
            // An emulator, such as QEMU's, may not pass the question on.
            let mut owners = match TcpOwners::open(server) {
                Err(_) if super::diagnostics_socket().is_err() => return,
                opened => opened.unwrap(),
            };
            let stream = TcpStream::connect((dialled, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            assert_eq!(owners.owner(client, server).unwrap(), Some(user), "{dialled}");
            drop(stream);
            // A child that another test forks may hold the socket for a moment.
            while owners.owner(client, server).unwrap().is_some() {
                std::thread::yield_now();
            }
            let mut unconnected = server;
            unconnected.set_port(1);
            assert_eq!(owners.owner(server, unconnected).unwrap(), None, "a listening socket is no client");
        }
    }
}
