//! A server of `dqlite.h`, behind safe functions.
#![expect(unsafe_code, reason = "calls the C API")]

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::fmt::{self, Display, Formatter};
use std::io;
use std::os::fd::{IntoRawFd, OwnedFd};
use std::path::Path;
use std::ptr::NonNull;

use anyhow::Context;

/// What the library returns when a connection cannot be made.
const NO_CONNECTION: c_int = 16;

/// The failures on which the program acts, by their numbers in `dqlite.h`.
#[derive(Clone, Copy, Debug)]
pub enum ErrorKind {
    NotAdded = 2,
    Removed = 3,
}

impl ErrorKind {
    /// Whether the library has caused `error` with a failure of this kind.
    pub fn is_cause_of(self, error: &anyhow::Error) -> bool {
        error.downcast_ref::<ServerError>().is_some_and(|found| found.code == self as c_int)
    }
}

#[derive(Debug)]
struct ServerError {
    code: c_int,
    text: String,
}

impl Display for ServerError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ServerError {}

/// A member of a cluster.
#[repr(C)]
pub struct NodeInfo {
    pub size: u64,
    pub id: u64,
    pub address: u64,
    pub role: u64,
}

/// The library's own type.
#[repr(C)]
struct DqliteServer {
    _private: [u8; 0],
}

type ConnectFunction = unsafe extern "C" fn(*mut c_void, *const c_char, *mut c_int) -> c_int;

#[link(name = "dqlite")]
unsafe extern "C" {
    fn dqlite_server_create(path: *const c_char, server: *mut *mut DqliteServer) -> c_int;
    fn dqlite_server_set_address(server: *mut DqliteServer, address: *const c_char) -> c_int;
    fn dqlite_server_set_auto_bootstrap(server: *mut DqliteServer, on: bool) -> c_int;
    fn dqlite_server_set_auto_join(
        server: *mut DqliteServer,
        addresses: *const *const c_char,
        n: c_uint,
    ) -> c_int;
    fn dqlite_server_set_bind_address(server: *mut DqliteServer, address: *const c_char) -> c_int;
    fn dqlite_server_set_connect_func(
        server: *mut DqliteServer,
        f: ConnectFunction,
        arg: *mut c_void,
    ) -> c_int;
    fn dqlite_server_set_role_targets(server: *mut DqliteServer, voters: c_int, standbys: c_int) -> c_int;
    fn dqlite_server_take_over(server: *mut DqliteServer, id: u64, infos: *const NodeInfo, n: c_int)
    -> c_int;
    fn dqlite_server_set_not_ready(server: *mut DqliteServer, reason: *const c_char) -> c_int;
    fn dqlite_server_start(server: *mut DqliteServer) -> c_int;
    fn dqlite_server_get_id(server: *mut DqliteServer) -> u64;
    fn dqlite_server_check(server: *mut DqliteServer) -> c_int;
    fn dqlite_server_handover(server: *mut DqliteServer) -> c_int;
    fn dqlite_server_stop(server: *mut DqliteServer) -> c_int;
    fn dqlite_server_errmsg(server: *mut DqliteServer) -> *const c_char;
    fn dqlite_server_errcode(server: *mut DqliteServer) -> c_int;
    fn dqlite_server_destroy(server: *mut DqliteServer);
}

/// Connects to a node by its address, on threads of the library.
pub type Connect = dyn Fn(&str) -> io::Result<OwnedFd> + Send + Sync;

/// A server. Dropping it stops it.
pub struct Server(NonNull<DqliteServer>);

// SAFETY: the header allows any thread, one at a time; no method takes a shared reference.
unsafe impl Send for Server {}

impl Server {
    /// A server with its files in this directory.
    pub fn new(directory: &Path) -> anyhow::Result<Self> {
        let path = text(directory.to_str().context("a path in UTF-8 expected")?)?;
        let mut server = std::ptr::null_mut();
        // SAFETY: a string, and a place for the handle.
        let code = unsafe { dqlite_server_create(path.as_ptr(), &raw mut server) };
        NonNull::new(server).filter(|_| code == 0).map(Self).context("the library could not create a server")
    }

    fn call(&mut self, call: impl FnOnce(*mut DqliteServer) -> c_int) -> anyhow::Result<()> {
        if call(self.0.as_ptr()) == 0 {
            return Ok(());
        }
        // SAFETY: a live handle; the text is copied before the next call.
        let text = unsafe { CStr::from_ptr(dqlite_server_errmsg(self.0.as_ptr())) };
        // SAFETY: a live handle.
        let code = unsafe { dqlite_server_errcode(self.0.as_ptr()) };
        Err(ServerError { code, text: text.to_string_lossy().into_owned() }.into())
    }

    /// Sets the address by which others know the server, and the one to listen on.
    pub fn set_addresses(&mut self, address: &str, bind: &str) -> anyhow::Result<()> {
        let (address, bind) = (text(address)?, text(bind)?);
        // SAFETY: a live handle and strings, which the library copies.
        self.call(|server| unsafe { dqlite_server_set_address(server, address.as_ptr()) })?;
        // SAFETY: as above.
        self.call(|server| unsafe { dqlite_server_set_bind_address(server, bind.as_ptr()) })
    }

    /// Lets the first start make a new cluster.
    pub fn found_cluster(&mut self) -> anyhow::Result<()> {
        // SAFETY: a live handle.
        self.call(|server| unsafe { dqlite_server_set_auto_bootstrap(server, true) })
    }

    /// Lets the first start join the cluster of these nodes.
    pub fn join(&mut self, addresses: &[String]) -> anyhow::Result<()> {
        let addresses = addresses.iter().map(|address| text(address)).collect::<anyhow::Result<Vec<_>>>()?;
        let pointers: Vec<_> = addresses.iter().map(|address| address.as_ptr()).collect();
        let count = c_uint::try_from(pointers.len())?;
        // SAFETY: a live handle and `count` strings, which the library copies.
        self.call(|server| unsafe { dqlite_server_set_auto_join(server, pointers.as_ptr(), count) })
    }

    /// Lets the first start go on with a node of another program: its id, and all members as id, address and role.
    pub fn take_over(&mut self, id: u64, members: &[(u64, String, u64)]) -> anyhow::Result<()> {
        let addresses = members.iter().map(|member| text(&member.1)).collect::<anyhow::Result<Vec<_>>>()?;
        let infos: Vec<_> = members
            .iter()
            .zip(&addresses)
            .map(|((id, _, role), address)| NodeInfo {
                size: size_of::<NodeInfo>() as u64,
                id: *id,
                address: address.as_ptr().expose_provenance() as u64,
                role: *role,
            })
            .collect();
        let count = c_int::try_from(infos.len())?;
        // SAFETY: a live handle and `count` structs with strings, which the library copies.
        self.call(|server| unsafe { dqlite_server_take_over(server, id, infos.as_ptr(), count) })
    }

    /// Sets the numbers of voters and stand-bys to aim at.
    pub fn set_role_targets(&mut self, voters: c_int, standbys: c_int) -> anyhow::Result<()> {
        // SAFETY: a live handle.
        self.call(|server| unsafe { dqlite_server_set_role_targets(server, voters, standbys) })
    }

    /// Sets the function that connects to other nodes. It is kept until the process ends.
    pub fn set_connect(&mut self, connect: Box<Connect>) -> anyhow::Result<()> {
        // A pointer to a function of Rust's takes two words, an argument has one: hence the second box.
        let argument = Box::into_raw(Box::new(connect)).cast();
        // SAFETY: a live handle, and a function that fits its argument, which lives for ever.
        self.call(|server| unsafe { dqlite_server_set_connect_func(server, connect_to, argument) })
    }

    /// Makes `/readyz` fail with this reason, or withdraws the reason.
    pub fn set_not_ready(&mut self, reason: Option<&str>) -> anyhow::Result<()> {
        let reason = reason.map(text).transpose()?;
        let pointer = reason.as_ref().map_or(std::ptr::null(), |reason| reason.as_ptr());
        // SAFETY: a live handle, and null or a string, which the library copies.
        self.call(|server| unsafe { dqlite_server_set_not_ready(server, pointer) })
    }

    /// Starts the server; blocks until it has found its cluster.
    pub fn start(&mut self) -> anyhow::Result<u64> {
        // SAFETY: a live handle.
        self.call(|server| unsafe { dqlite_server_start(server) })?;
        // SAFETY: a live handle.
        Ok(unsafe { dqlite_server_get_id(self.0.as_ptr()) })
    }

    /// Fails once the library has given up, or the server was removed from its cluster.
    pub fn check(&mut self) -> anyhow::Result<()> {
        // SAFETY: a live handle.
        self.call(|server| unsafe { dqlite_server_check(server) })
    }

    /// Hands leadership and the vote over, if another node can take them.
    pub fn hand_over(&mut self) -> anyhow::Result<()> {
        // SAFETY: a live handle.
        self.call(|server| unsafe { dqlite_server_handover(server) })
    }

    /// Stops the server.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        // SAFETY: a live handle.
        self.call(|server| unsafe { dqlite_server_stop(server) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // SAFETY: the handle is not used any more.
        unsafe { dqlite_server_destroy(self.0.as_ptr()) };
    }
}

pub fn text(text: &str) -> anyhow::Result<CString> {
    CString::new(text).context("a text without NUL expected")
}

/// The connect function of all servers.
unsafe extern "C" fn connect_to(argument: *mut c_void, address: *const c_char, fd: *mut c_int) -> c_int {
    // SAFETY: `set_connect` passes this argument, and never frees it.
    let connect = unsafe { &*argument.cast::<Box<Connect>>() };
    // SAFETY: the library passes a string, valid during the call.
    let address = unsafe { CStr::from_ptr(address) };
    match connect(&address.to_string_lossy()) {
        Ok(socket) => {
            // SAFETY: the library passes a place for the socket, which is its own from here on.
            unsafe { fd.write(socket.into_raw_fd()) };
            0
        }
        Err(_) => NO_CONNECTION,
    }
}
