//! The caller's side of the access socket. Each error says what the user can do.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::time::Duration;

use dqlite_formats::cluster::names::ACCESS;
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::sockopt::Timeout;

use crate::access::file::AccessFile;
use crate::access::folder;
use crate::access::interrupts::retry_within_timeout;
use crate::access::message::AccessAnswer;
use crate::dial::Dialed;
use crate::platform;

const RIGHTS_HINT: &str = "run the command as root or as the node's user";

/// A blocking stream socket of any family, connected to the member at `address`. `own` also means the directory's node.
pub fn connect(directory: &Path, own: &str, address: &str, timeout: Duration) -> io::Result<Dialed<OwnedFd>> {
    let stopped = || io::Error::other(format!("the node in {} is not running", directory.display()));
    let (socket, file) = open(directory)?.ok_or_else(stopped)?;
    let is_own = address == own || address == file.address;
    send_request(&socket, &file, if is_own { "" } else { address })?;
    receive_answer(socket, timeout)
}

/// Whether the node runs, and only its socket file leads to it: it is in another container.
pub fn is_in_other_namespace(directory: &Path) -> bool {
    let peer = open(directory).ok().flatten().and_then(|(socket, _)| socket.peer_addr().ok());
    peer.is_some_and(|peer| peer.as_pathname().is_some_and(|path| path.ends_with(folder::SOCKET)))
}

/// Connects to the access socket, and checks that its owner may be sent the token. `None` if there is no such socket.
pub fn open(directory: &Path) -> io::Result<Option<(UnixStream, AccessFile)>> {
    let place = directory.display();
    let failed = |what: &str, error: io::Error| match error.kind() {
        // A power failure may leave the file empty.
        ErrorKind::NotFound
        | ErrorKind::NotADirectory
        | ErrorKind::ConnectionRefused
        | ErrorKind::InvalidData => Ok(None),
        ErrorKind::PermissionDenied => {
            Err(io::Error::other(format!("no permission to {what} {place}/{ACCESS}: {RIGHTS_HINT}")))
        }
        _ => Err(io::Error::other(format!("cannot {what} {place}/{ACCESS}: {error}"))),
    };
    let (file, owner) = match AccessFile::read(directory) {
        Ok(found) => found,
        Err(error) => return failed("read", error),
    };
    let socket = match dial(directory, &file.socket) {
        Ok(socket) => socket,
        Err(error) => return failed("connect to the socket in", error),
    };
    // After a crash any user can bind the name.
    let user = platform::peer_user(socket.as_fd())?;
    if user != owner {
        return Err(io::Error::other(format!(
            "{place}/{ACCESS} belongs to user {owner}, but its socket to user {user}: restart the node, or if this is a \
             copy, name the original"
        )));
    }
    if !file.belongs_to(directory)? {
        return Err(io::Error::other(format!(
            "{place} is a copy of a running node's directory: name the original, or read the copy with dqlite-node export"
        )));
    }
    Ok(Some((socket, file)))
}

/// Asks for a connection to `address`; an empty one means the node itself.
pub fn request(
    socket: UnixStream,
    file: &AccessFile,
    address: &str,
    timeout: Duration,
) -> io::Result<OwnedFd> {
    send_request(&socket, file, address)?;
    receive_answer(socket, timeout)?.or_timeout()
}

fn send_request(socket: &UnixStream, file: &AccessFile, address: &str) -> io::Result<()> {
    let request = file.token.request(address).ok_or_else(|| io::Error::other("the address is too long"))?;
    // The request fits a new socket's buffer. The node may have refused already; then its answer says why.
    let _ = platform::send(socket.as_fd(), &request);
    Ok(())
}

fn receive_answer(socket: UnixStream, timeout: Duration) -> io::Result<Dialed<OwnedFd>> {
    // macOS sets no option on a connection that has ended, where nothing needs to wait.
    socket.set_nonblocking(socket.set_read_timeout(Some(timeout)).is_err())?;
    let receive = || platform::receive_descriptor(socket.as_fd());
    let (byte, passed) = match retry_within_timeout(&socket, Timeout::Recv, receive) {
        Err(Errno::AGAIN) => return Ok(Dialed::Pending(Box::new(|timeout| receive_answer(socket, timeout)))),
        received => received?,
    };
    let connected = match byte.and_then(AccessAnswer::decode) {
        Some(AccessAnswer::Served) => Ok(socket.into()),
        Some(AccessAnswer::Passed) => passed.ok_or(
            "the connection did not arrive from the local node: check the limit for open files, and AppArmor or SELinux",
        ),
        Some(AccessAnswer::WrongUser) => {
            return Err(io::Error::other(format!("the local node refuses this user: {RIGHTS_HINT}")));
        }
        Some(AccessAnswer::WrongToken) => Err("the local node refuses the token: restart it to get a new one"),
        Some(AccessAnswer::NotAMember) => Err("the local node knows no member with this address"),
        Some(AccessAnswer::Unreachable) => Err("the local node cannot connect to it"),
        Some(AccessAnswer::Busy) => {
            let text = "the local node is stopping, or has too many connection attempts";
            return Err(io::Error::new(ErrorKind::ResourceBusy, text));
        }
        None => Err("the local node has closed the connection"),
    };
    let connected = connected.map_err(io::Error::other)?;
    ioctl_fionbio(&connected, false)?;
    Ok(Dialed::Connected(connected))
}

/// The named socket is out of reach from another container, so the socket file comes next.
fn dial(directory: &Path, name: &str) -> io::Result<UnixStream> {
    // Without blocking: the queue of a frozen node may be full.
    let connect = |address: io::Result<SocketAddr>| mio::net::UnixStream::connect_addr(&address?);
    let socket = connect(platform::access_socket_address(name)).or_else(|error| match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::NotFound => {
            connect(SocketAddr::from_pathname(directory.join(folder::SOCKET))).or(Err(error))
        }
        _ => Err(error),
    })?;
    Ok(OwnedFd::from(socket).into())
}
