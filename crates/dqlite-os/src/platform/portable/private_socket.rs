//! The Unix socket between the server's network layer and the library in the same process.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::SocketAddr as UnixAddress;
use std::path::Path;

use rustix::net::sockopt;

/// The error of `connect` on a Unix socket with a full backlog.
pub const BACKLOG_FULL: io::ErrorKind =
    if cfg!(target_os = "linux") { io::ErrorKind::WouldBlock } else { io::ErrorKind::ConnectionRefused };

/// The longest path of a Unix socket on these systems.
const SOCKET_PATH_BYTES_MAX: usize = 103;

/// In place of their 8 KiB.
const SOCKET_BUFFER_BYTES: usize = 256 << 10;

/// The NAME of the library's `@NAME` for the node that listens on `public`: a socket file in the temporary directory, which
/// the library creates and removes. It is random, so that no other user takes it first.
pub fn private_name(public: SocketAddr) -> io::Result<String> {
    let random = getrandom::u64().map_err(io::Error::other)?;
    Ok(socket_in(&std::env::temp_dir(), &format!("dqlite-node-{}-{random:016x}", public.port())))
}

/// Like `private_name`, for a node without a port.
pub fn random_private_name() -> io::Result<String> {
    private_name(([0; 4], 0).into())
}

/// The path of a socket file in `directory`, or in `/tmp` where that cannot hold one.
fn socket_in(directory: &Path, file: &str) -> String {
    let path = directory.join(file).into_os_string().into_string().ok();
    let fits = |path: &String| path.starts_with('/') && path.len() <= SOCKET_PATH_BYTES_MAX;
    path.filter(|path| fits(path) && directory.is_dir()).unwrap_or_else(|| format!("/tmp/{file}"))
}

/// The path by which `tokio` connects to the library's `@NAME`.
pub fn private_path(name: &str) -> String {
    name.to_owned()
}

/// Gives a Unix socket buffers for a stream of any size.
pub fn enlarge_buffers(socket: &impl AsFd) {
    // If the system refuses, the stream is only slower.
    let _ = sockopt::set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES);
    let _ = sockopt::set_socket_recv_buffer_size(socket, SOCKET_BUFFER_BYTES);
}

/// The NAME of a socket that the library has bound as `@NAME`.
pub fn socket_name(address: &rustix::net::SocketAddrUnix) -> Option<&[u8]> {
    address.path_bytes()
}

pub fn abstract_address(_name: &[u8]) -> io::Result<UnixAddress> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this system has no abstract sockets"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::socket_in;

    #[test]
    fn a_temporary_directory_that_cannot_hold_a_socket_is_replaced() {
        let long = format!("/{}", "./".repeat(51));
        for (directory, expected) in [
            ("/", "/s"),
            (".", "/tmp/s"),
            ("", "/tmp/s"),
            ("/no/such/directory", "/tmp/s"),
            (&long, "/tmp/s"),
        ] {
            assert_eq!(socket_in(Path::new(directory), "s"), expected, "{directory}");
        }
    }
}
