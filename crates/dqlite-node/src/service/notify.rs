//! Notifications for the service manager, as in sd_notify(3). The `sd-notify` crate lacks abstract sockets.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::platform;
use crate::terminal::log;

pub const READY: &str = "READY=1\n";
pub const STOPPING: &str = "STOPPING=1\n";

/// Tells the service manager the state, if there is one.
pub fn notify(state: &str) {
    if let Err(error) = send(state) {
        log::warn(format_args!("the service manager was not notified: {error}"));
    }
}

fn send(state: &str) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Ok(()) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}
