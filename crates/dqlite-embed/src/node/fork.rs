//! The registry of this process's handles, and the fork handlers that release their nodes' descriptors in a child.
//!
//! A child has copies of all descriptors, but none of the threads. If it kept the locks and the listening sockets, no
//! process could take over while it lives. If it kept accepted connections, clients would not notice when the node
//! exits. If it kept outgoing connections, the leader would not notice when the parent exits. A mutex held by another
//! thread would stay locked in the child, so the forking thread first acquires every mutex that the child may need.
#![expect(unsafe_code, reason = "the standard library has no fork handlers")]

use std::any::Any;
use std::cell::Cell;
use std::ffi::CString;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use dqlite_server::connect::sockets;
use dqlite_server::directory::LOCK;
use dqlite_server::platform;
use dqlite_vfs_core::LocalNode;
use rustix::fs::{FileType, Mode, OFlags, fstat, open, stat};
use rustix::net::{SocketAddrUnix, SocketType, getsockname, sockopt};
use rustix::process::{Resource, getrlimit};

use super::folder::TransitionLock;

/// One of these is in the name of each Unix socket that a node listens on.
const SOCKET_NAMES: [&[u8]; 2] = [b"dqlite-node-", b"dqlite-access-"];

/// The highest descriptor to check on systems that cannot list the open ones.
const DESCRIPTORS_MAX: RawFd = 1 << 16;

/// How long a fork tries to get the process's locks. After that it proceeds without them, since the forking thread
/// itself may hold one.
const LOCKS_TIMEOUT: Duration = Duration::from_secs(10);
const LOCKS_PAUSE: Duration = Duration::from_micros(100);

static HANDLES: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

thread_local! {
    static FORKING: Cell<Option<Forking>> = const { Cell::new(None) };
}

/// The locks held across a fork, so that the child inherits consistent data and can unlock them.
struct Forking {
    locks: Box<dyn Any>,
    handles: MutexGuard<'static, Vec<Entry>>,
}

struct Entry {
    id: u64,
    /// The data directory, then its lock files.
    locked: [CString; 3],
    listening: Vec<SocketAddr>,
    /// Set while this handle runs the node. A child never drops its copy.
    node: Option<Arc<LocalNode>>,
}

/// Keeps a handle in the registry until it is dropped.
pub struct Registration(u64);

impl Registration {
    pub fn new(directory: &Path) -> io::Result<Self> {
        static CODE: OnceLock<i32> = OnceLock::new();
        // SAFETY: the handlers do not unwind, and the child's does not wait. It frees memory, after the allocator's own
        // handler, which was registered earlier.
        let install = || unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
        if let code @ 1.. = *CODE.get_or_init(install) {
            return Err(io::Error::from_raw_os_error(code));
        }
        let name = |path: &Path| CString::new(path.as_os_str().as_bytes());
        let locked =
            [name(directory)?, name(&directory.join(LOCK))?, name(&TransitionLock::path(directory))?];
        let mut handles = handles();
        let id = handles.last().map_or(0, |last| last.id + 1);
        handles.push(Entry { id, locked, listening: Vec::new(), node: None });
        Ok(Self(id))
    }

    /// Offers the node to the VFS, or withdraws it.
    pub fn set_node(&self, node: Option<Arc<LocalNode>>) {
        let before = handles()
            .iter_mut()
            .find(|it| it.id == self.0)
            .and_then(|it| std::mem::replace(&mut it.node, node));
        if let Some(node) = before {
            node.close();
        }
    }

    /// Sets the `HOST:PORT`s that the node listens on.
    pub fn set_listen_addresses(&self, places: &[&str]) {
        let found = places.iter().filter_map(|it| dqlite_wire::with_port(it).to_socket_addrs().ok());
        let listening = found.flatten().filter(|it| it.port() != 0).collect();
        if let Some(entry) = handles().iter_mut().find(|it| it.id == self.0) {
            entry.listening = listening;
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        handles().retain(|it| it.id != self.0);
    }
}

/// Whether this process has a handle for the directory, or has inherited one.
pub fn has_handle(directory: &Path) -> bool {
    handles().iter().any(|it| it.locked[0].as_bytes() == directory.as_os_str().as_bytes())
}

/// The node that runs in the directory. The newest handle comes first, since older ones may be inherited.
pub fn node_of(directory: &Path) -> Option<Arc<LocalNode>> {
    let is_there = |it: &&Entry| it.locked[0].as_bytes() == directory.as_os_str().as_bytes();
    handles().iter().rev().filter(is_there).find_map(|it| it.node.clone())
}

fn handles() -> MutexGuard<'static, Vec<Entry>> {
    HANDLES.lock().unwrap_or_else(PoisonError::into_inner)
}

extern "C" fn before() {
    // This fails only on a thread that is ending.
    let _ = FORKING.try_with(|it| it.set(Some(Forking { handles: handles(), locks: process_locks() })));
}

fn process_locks() -> Box<dyn Any> {
    let begun = Instant::now();
    loop {
        let locks = dqlite::admin::try_hold_process_locks();
        let vfs_locks = dqlite_vfs_core::try_hold_for_fork();
        if (locks.is_some() && vfs_locks.is_some()) || begun.elapsed() > LOCKS_TIMEOUT {
            return Box::new((locks, vfs_locks, dqlite_os::resolver::hold_for_fork()));
        }
        // The thread that we wait for may need one of these.
        drop((locks, vfs_locks));
        dqlite_wire::pause(LOCKS_PAUSE);
    }
}

extern "C" fn in_parent() {
    drop(FORKING.try_with(Cell::take));
}

extern "C" fn in_child() {
    let Ok(Some(Forking { locks, mut handles })) = FORKING.try_with(Cell::take) else { return };
    drop(locks);
    if handles.is_empty() {
        return;
    }
    let limit = getrlimit(Resource::Nofile).current.and_then(|it| RawFd::try_from(it).ok());
    let highest = platform::highest_descriptor().unwrap_or(limit.unwrap_or(RawFd::MAX).min(DESCRIPTORS_MAX));
    for number in 0..=highest {
        // SAFETY: this only asks whether it is open.
        if unsafe { libc::fcntl(number, libc::F_GETFD) } >= 0 {
            // SAFETY: the child has no other thread that could close it.
            let fd = unsafe { BorrowedFd::borrow_raw(number) };
            // A child has no way to report a failure.
            let _ = replace_node_descriptor(fd, &handles);
        }
    }
    handles.iter_mut().for_each(|it| it.listening.clear());
}

/// Replaces a descriptor of a node. Its number stays in use, since objects in the child's memory still own it.
fn replace_node_descriptor(fd: BorrowedFd<'_>, handles: &[Entry]) -> rustix::io::Result<()> {
    let found = fstat(fd)?;
    let substitute = if FileType::from_raw_mode(found.st_mode) == FileType::Socket {
        (sockets::is_recorded(fd) || is_of_node(fd, handles)?).then_some(c"/dev/null")
    } else {
        // Reopen the same file without the lock: the program may have opened the directory itself.
        let mut locked = handles.iter().flat_map(|it| &it.locked).map(CString::as_c_str);
        locked.find(|path| stat(*path).is_ok_and(|it| (it.st_dev, it.st_ino) == (found.st_dev, found.st_ino)))
    };
    let Some(path) = substitute else { return Ok(()) };
    let flags = rustix::io::fcntl_getfd(fd)?;
    let new = open(path, OFlags::RDONLY, Mode::empty())?;
    // SAFETY: both are open, and both numbers remain open.
    unsafe { libc::dup2(new.as_raw_fd(), fd.as_raw_fd()) };
    rustix::io::fcntl_setfd(fd, flags)
}

/// Whether a node listens on the socket, or has accepted it: those have the same local address.
fn is_of_node(socket: BorrowedFd<'_>, handles: &[Entry]) -> rustix::io::Result<bool> {
    if sockopt::socket_type(socket)? != SocketType::STREAM {
        return Ok(false);
    }
    let address = getsockname(socket)?;
    if let Ok(own) = SocketAddr::try_from(address.clone()) {
        let covers = |it: &SocketAddr| {
            it.ip() == own.ip() || (it.ip().is_unspecified() && it.is_ipv4() == own.is_ipv4())
        };
        return Ok(handles
            .iter()
            .flat_map(|it| &it.listening)
            .any(|it| it.port() == own.port() && covers(it)));
    }
    let address = SocketAddrUnix::try_from(address)?;
    let name = platform::socket_name(&address)
        .and_then(|it| it.rsplit(|byte| *byte == b'/').next())
        .unwrap_or_default();
    Ok(SOCKET_NAMES.iter().any(|part| name.windows(part.len()).any(|it| it == *part)))
}
