//! The Unix socket of local access: its name, and descriptors that the node sends over it.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::io::Result;
use rustix::net::sockopt;

use super::implementation::sockets::bind_local;

const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// The start of a socket file's path. `TMPDIR` could be too long, or be the data directory.
const PATH_PREFIX: &str = "/tmp/dqlite-access-";

/// How long the receiver of a descriptor may take to close the socket.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The `NAME` of `@NAME`, with these hexadecimal digits.
pub fn access_socket_name(digits: &str) -> String {
    if IS_PORTABLE {
        return format!("{PATH_PREFIX}{digits}");
    }
    // AppArmor lets a snap bind no other names.
    let snap = std::env::var("SNAP_INSTANCE_NAME").map(|name| format!("snap.{name}.")).unwrap_or_default();
    format!("{snap}dqlite-access-{digits}")
}

/// Deletes the file of such a socket, if a killed process has left one.
pub fn remove_stale_access_socket(name: &str) {
    let digits = name.strip_prefix(PATH_PREFIX).filter(|_| IS_PORTABLE);
    if digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        // This replaces only a file whose socket is closed, and deletes its own.
        drop(bind_local(Some(name.as_bytes())));
    }
}

/// Sends a last byte with a descriptor, without raising SIGPIPE. May block until the receiver closes the socket.
///
/// # Errors
/// The system's error.
pub fn send_descriptor(socket: BorrowedFd<'_>, byte: u8, descriptor: BorrowedFd<'_>) -> Result<()> {
    dqlite_os::access::platform::send_descriptor(socket, byte, descriptor)?;
    if IS_PORTABLE
        && sockopt::set_socket_timeout(socket, sockopt::Timeout::Recv, Some(RECEIPT_TIMEOUT)).is_ok()
    {
        // macOS may discard a socket that only a message refers to, so the sender keeps it open until it has arrived.
        rustix::io::ioctl_fionbio(socket, false)?;
        rustix::io::read(socket, &mut [0_u8])?;
    }
    Ok(())
}
