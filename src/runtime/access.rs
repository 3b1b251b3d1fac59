//! Local access: commands on this machine reach the cluster through a node's data directory, whatever its host is.
//!
//! The node listens on a Unix socket with a random name, and writes that name and a random token into a private `file`.
//! A `client` presents the token and an address. The `listener` checks the caller, and either serves it as a client
//! of this node, or lets the `dialer` pass it a connection that the host's connect function made.
//!
//! The directory gets a socket file only on request: LXD, Incus and Python fail when they copy one.

mod client;
mod dialer;
mod listener;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use dqlite_formats::cluster::names::ACCESS;
use dqlite_os::access::folder;
pub use dqlite_os::access::{file, message, stored_members};
use mio::{Registry, Token};
use rustix::net::{AddressFamily, listen};

use super::net::connector::Connector;
use super::net::listener::BACKLOG;
use crate::base::lock;
use crate::disk::real::RealDisk;
use crate::disk::{DirectoryLock, Disk};
use crate::platform::{self, SocketFile};
pub use client::{LocalNode, unlocked_writer};
use dialer::AccessDialer;
pub use dialer::KnownMembers;
use file::AccessFile;
pub use listener::{AccessListener, AdmittedCaller};

/// The part of local access that blocks, and so belongs to the threads that start and stop the node.
pub struct LocalAccess {
    /// `None` after the stop.
    disk: Mutex<Option<RealDisk>>,
    /// The access file is touched only while this lock is held. Otherwise it may belong to another node.
    directory_lock: Weak<DirectoryLock>,
    /// The content of the access file, and the dialer; `None` if there is no socket.
    offer: Option<(AccessFile, AccessDialer)>,
    socket_file: Mutex<SocketFileState>,
}

#[derive(Default)]
enum SocketFileState {
    #[default]
    Off,
    /// The socket file is created once a request for it appears in this data directory.
    OnRequest(PathBuf),
    Bound {
        _file: SocketFile,
    },
}

impl LocalAccess {
    /// Deletes the access file and socket that a killed node left behind. Does not listen yet.
    pub fn new(path: &Path, disk: &RealDisk, directory_lock: &Arc<DirectoryLock>) -> Self {
        let mut disk = disk.clone();
        if let Ok((stale, _)) = AccessFile::read(path) {
            platform::remove_stale_access_socket(&stale.socket);
        }
        remove_file(&mut disk);
        Self {
            disk: Mutex::new(Some(disk)),
            directory_lock: Arc::downgrade(directory_lock),
            offer: None,
            socket_file: Mutex::default(),
        }
    }

    /// Creates the socket for the node with this directory and address. If that fails, the node runs without it.
    pub fn listen(
        &mut self,
        (path, address): (&Path, &str),
        connector: &Connector,
        (registry, token): (&Registry, Token),
    ) -> Option<AccessListener> {
        let listening = message::random_hex().and_then(|digits| {
            let file = AccessFile::new(path, platform::access_socket_name(&digits), address)?;
            let dialer = AccessDialer::new(connector.clone(), std::path::absolute(path)?);
            let mut listener = AccessListener::bind(&file, dialer.clone(), registry, token)?;
            *lock(&self.socket_file) = SocketFileState::OnRequest(std::path::absolute(path)?);
            if let Some(socket) = self.bind_requested_file() {
                listener.add_file_socket(socket, registry);
            }
            self.offer = Some((file, dialer));
            Ok(listener)
        });
        listening.inspect_err(|error| warn("socket", error)).ok()
    }

    /// Binds the socket file and returns its listening socket, if a program in another container has
    /// requested it. Binding is attempted only once.
    pub fn bind_requested_file(&self) -> Option<OwnedFd> {
        let mut state = lock(&self.socket_file);
        let SocketFileState::OnRequest(data) = &*state else { return None };
        if !data.join(folder::SOCKET_REQUEST).exists() {
            return None;
        }
        let path = data.join(folder::SOCKET);
        *state = SocketFileState::Off;
        let (socket, file) = listen_at(&path).inspect_err(report_no_socket_file).ok()?;
        *state = SocketFileState::Bound { _file: file };
        Some(socket)
    }

    /// Writes the access file. This comes last in a start, so that on a full disk it takes no space that the
    /// log needs.
    #[must_use]
    pub fn published(self) -> Self {
        if let (Some((file, _)), Some(_held)) = (&self.offer, self.directory_lock.upgrade())
            && let Some(disk) = lock(&self.disk).as_mut()
            && let Err(error) = write_file(file, disk)
        {
            warn("file", &error);
        }
        self
    }

    /// Deletes the file and prevents further calls of the connect function. Waits a moment for running ones.
    pub fn stop(&self) {
        let Some(mut disk) = lock(&self.disk).take() else { return };
        *lock(&self.socket_file) = SocketFileState::Off;
        if let Some(_held) = self.directory_lock.upgrade() {
            remove_file(&mut disk);
        }
        if let Some((_, dialer)) = &self.offer {
            dialer.stop();
        }
    }
}

fn listen_at(path: &Path) -> io::Result<(OwnedFd, SocketFile)> {
    let socket = platform::stream_socket(AddressFamily::UNIX)?;
    let file = SocketFile::bind(socket.as_fd(), path)?;
    listen(&socket, BACKLOG)?;
    Ok((socket, file))
}

fn report_no_socket_file(error: &io::Error) {
    log::info!("no local access from other containers: {error}");
}

/// Creates the file, for its owner alone. It needs no sync: it means nothing once the process has ended.
fn write_file(content: &AccessFile, disk: &mut RealDisk) -> io::Result<()> {
    let mut file = disk.create(ACCESS)?;
    disk.write_at(&mut file, 0, content.encode().as_bytes()).inspect_err(|_| remove_file(disk))
}

fn remove_file(disk: &mut RealDisk) {
    if let Err(error) = disk.unlink(ACCESS)
        && error.kind() != io::ErrorKind::NotFound
    {
        log::debug!("{ACCESS} was not deleted: {error}");
    }
}

fn warn(what: &str, error: &io::Error) {
    log::warn!("no local access for commands with --data: its {what} cannot be created: {error}");
}
