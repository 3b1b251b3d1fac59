//! Local access: commands on this machine reach the cluster through a node's data directory, whatever its host is.
//!
//! The node listens on a Unix socket with a random name, and writes that name and a random token into a private `file`.
//! A `client` presents the token and an address. The `listener` checks the caller, and either serves it as a client
//! of this node, or lets the `dialer` pass it a connection that the host's connect function made.
//!
//! No socket file lies in the directory: LXD and Incus copy it, and would fail.

mod client;
mod dialer;
pub mod file;
mod listener;
pub mod message;
pub mod stored_members;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use mio::{Registry, Token};

use super::net::connector::Connector;
use crate::base::lock;
use crate::disk::DirectoryLock;
use crate::disk::real::RealDisk;
pub use client::{LocalNode, unlocked_writer};
use dialer::AccessDialer;
pub use dialer::KnownMembers;
use file::AccessFile;
pub use listener::AccessListener;

/// The part of local access that blocks, and so belongs to the threads that start and stop the node.
pub struct LocalAccess {
    /// `None` after the stop.
    disk: Mutex<Option<RealDisk>>,
    /// Without the lock, the file may be that of another node.
    directory_lock: Weak<DirectoryLock>,
    /// `None` without a socket.
    offer: Option<(AccessFile, AccessDialer)>,
}

impl LocalAccess {
    /// Deletes what a killed node has left. Nothing is offered yet.
    #[must_use]
    pub fn new(path: &Path, disk: &RealDisk, directory_lock: &Arc<DirectoryLock>) -> Self {
        let mut disk = disk.clone();
        if let Ok((stale, _)) = AccessFile::read(path) {
            crate::platform::remove_stale_access_socket(&stale.socket);
        }
        AccessFile::remove(&mut disk);
        Self { disk: Mutex::new(Some(disk)), directory_lock: Arc::downgrade(directory_lock), offer: None }
    }

    /// Creates the socket for the node with this directory and address. If that fails, the node runs without it.
    pub fn listen(
        &mut self,
        (path, address): (&Path, &str),
        connector: &Connector,
        (registry, token): (&Registry, Token),
    ) -> Option<AccessListener> {
        let listening = AccessFile::new(path, address).and_then(|file| {
            let dialer = AccessDialer::new(connector.clone(), std::path::absolute(path)?);
            let listener = AccessListener::bind(&file, dialer.clone(), registry, token)?;
            self.offer = Some((file, dialer));
            Ok(listener)
        });
        listening.inspect_err(|error| warn("socket", error)).ok()
    }

    /// Writes the file. This comes last in a start, so that on a full disk it takes nothing that the log needs.
    #[must_use]
    pub fn published(self) -> Self {
        if let (Some((file, _)), Some(_held)) = (&self.offer, self.directory_lock.upgrade())
            && let Some(disk) = lock(&self.disk).as_mut()
            && let Err(error) = file.write(disk)
        {
            warn("file", &error);
        }
        self
    }

    /// Deletes the file and prevents further calls of the connect function. Waits a moment for running ones.
    pub fn stop(&self) {
        let Some(mut disk) = lock(&self.disk).take() else { return };
        if let Some(_held) = self.directory_lock.upgrade() {
            AccessFile::remove(&mut disk);
        }
        if let Some((_, dialer)) = &self.offer {
            dialer.stop();
        }
    }
}

fn warn(what: &str, error: &io::Error) {
    log::warn!("no local access for commands with --data: its {what} cannot be created: {error}");
}
