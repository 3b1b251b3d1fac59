//! The managed server.
#![expect(unsafe_code, reason = "exported symbols, and pointers that C hands in")]

use std::ffi::{c_char, c_int, c_uint, c_void};

use super::errors::{ERROR, OK};
use super::guard::{bytes, guarded};
use super::handle::{dqlite_connect_func, dqlite_node_id, dqlite_server, with_server};
use super::node::connector;
use crate::admin::ManagedServer;
use crate::admin::server::ServerError;
use crate::runtime::logging;

/// Runs `body` on the server; everything that can go wrong is `DQLITE_ERROR`, and the text becomes the message.
///
/// # Safety
/// As [`with_server`].
pub(super) unsafe fn run<E: Into<ServerError>>(
    s: *mut dqlite_server,
    body: impl FnOnce(&mut ManagedServer) -> Result<(), E>,
) -> c_int {
    // SAFETY: the caller's contract is that of `with_server`; `as_ref` turns null into None.
    let Some(handle) = (unsafe { s.as_ref() }) else { return ERROR };
    let body = |server: &mut ManagedServer| match body(server) {
        Ok(()) => OK,
        Err(error) => {
            handle.set_error(&error.into());
            ERROR
        }
    };
    // SAFETY: the caller's contract is the same.
    unsafe { with_server(s, ERROR, body) }
}

/// Runs a setter that takes everything.
///
/// # Safety
/// As [`with_server`].
pub(super) unsafe fn set(s: *mut dqlite_server, body: impl FnOnce(&mut ManagedServer)) -> c_int {
    let body = |server: &mut ManagedServer| {
        body(server);
        OK
    };
    // SAFETY: the caller's contract is the same.
    unsafe { with_server(s, ERROR, body) }
}

/// Logs a refused argument, and returns the text.
pub(super) fn refused(text: String) -> String {
    logging::log_refusal(format_args!("dqlite_server: {text}"));
    text
}

/// As [`bytes`]; that it is null stands in the log, too.
///
/// # Safety
/// As [`bytes`].
unsafe fn text<'a>(what: &str, text: *const c_char) -> Result<&'a [u8], String> {
    // SAFETY: the caller's contract is the same.
    let found = unsafe { bytes(text) };
    found.ok_or_else(|| refused(format!("{what}: expected a string, found NULL")))
}

/// Create a server that keeps its files in the directory at path, which must exist when the server is started.
///
/// *server must be destroyed. All functions for servers return 0, or 1 on any failure; with the environment variable
/// LIBDQLITE_TRACE=1 the reason is printed to stderr.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_create(path: *const c_char, server: *mut *mut dqlite_server) -> c_int {
    guarded(ERROR, || {
        // SAFETY: the caller passes null or a string.
        let Ok(path) = (unsafe { text("directory", path) }) else { return ERROR };
        if server.is_null() {
            refused("expected an output pointer for the server, found NULL".to_owned());
            return ERROR;
        }
        // SAFETY: not null, and the caller passes a place for the handle.
        unsafe { server.write(dqlite_server::into_raw(ManagedServer::new(path))) };
        OK
    })
}

/// Set the address that other servers and clients know this one by. Needed for the first start only: later ones
/// take it from the directory.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_address(
    server: *mut dqlite_server,
    address: *const c_char,
) -> c_int {
    // SAFETY: the caller passes null or a live handle, and null or a string.
    unsafe { run(server, |server| text("address", address).map(|address| server.set_address(address))) }
}

/// Set whether the first start creates a new cluster. Exactly one server of a cluster must do so.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_auto_bootstrap(server: *mut dqlite_server, on: bool) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { set(server, |server| server.set_auto_bootstrap(on)) }
}

/// Give addresses of servers to join on the first start; one that answers is enough. Further calls add to the list.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_auto_join(
    server: *mut dqlite_server,
    addrs: *const *const c_char,
    n: c_uint,
) -> c_int {
    let add = |server: &mut ManagedServer| {
        if addrs.is_null() && n > 0 {
            return Err(refused(format!("expected {n} addresses to join, found NULL")));
        }
        let count = usize::try_from(n).map_err(|error| error.to_string())?;
        // SAFETY: the caller passes an array of `n` strings; a null among them is refused.
        let addresses: Result<Vec<&[u8]>, String> =
            (0..count).map(|index| unsafe { text("address to join", *addrs.add(index)) }).collect();
        server.add_auto_join(&addresses?);
        Ok(())
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, add) }
}

/// Set the address to listen on, where it is not the one that others know: see dqlite_node_set_bind_address().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_bind_address(
    server: *mut dqlite_server,
    addr: *const c_char,
) -> c_int {
    // SAFETY: the caller passes null or a live handle, and null or a string.
    unsafe { run(server, |server| text("bind address", addr).map(|addr| server.set_bind_address(addr))) }
}

/// Set the function that connects to other servers, and to this one: see dqlite_node_set_connect_func().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_set_connect_func(
    server: *mut dqlite_server,
    f: dqlite_connect_func,
    arg: *mut c_void,
) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { set(server, |server| server.set_connector(connector(f, arg))) }
}

/// Start the server: create or join a cluster on the first start, rejoin it on later ones.
///
/// The first start needs an address, and either auto-bootstrap or servers to join. A server that joins becomes a
/// spare: give it a role with a client, or let the leader's program manage roles. Later starts need nothing but the
/// directory, and ignore the address, auto-bootstrap and auto-join settings.
///
/// Two files in the directory, "server-info" and "node-store", hold the server's identity and the cluster's members.
/// The latter is refreshed every 30 seconds, or as often as the environment variable LIBDQLITE_SERVER_REFRESH_MS
/// says.
///
/// Blocks until the cluster is found, for at most 5 seconds plus the time to connect. A restarted server starts even
/// if its cluster has no leader yet, since it may be the one that is missing.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_start(server: *mut dqlite_server) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, ManagedServer::start_logged) }
}

/// The id of the server's node; 0 before the first start.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_get_id(server: *mut dqlite_server) -> dqlite_node_id {
    // SAFETY: the caller passes null or a live handle.
    unsafe { with_server(server, 0, |server| server.id().0) }
}

/// Hand the server's duties over to others before it is stopped: see dqlite_node_handover(). Stopping alone does
/// not; then the others find out by themselves, and clients wait for an election.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_handover(server: *mut dqlite_server) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, ManagedServer::handover) }
}

/// Stop the server. It may be started again, also with the same handle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_stop(server: *mut dqlite_server) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { run(server, ManagedServer::stop) }
}

/// Free a server and whatever it holds; stops it first if it is running. NULL is allowed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_server_destroy(server: *mut dqlite_server) {
    if !server.is_null() {
        // SAFETY: the caller gives back a handle from dqlite_server_create and does not use it again.
        guarded((), || drop(unsafe { dqlite_server::from_raw(server) }));
    }
}
