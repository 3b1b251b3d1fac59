//! The command's side of local access. Each error says what the user can do.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlite_formats::cluster::names::ACCESS;
use dqlite_os::access::caller;
use dqlite_os::dial::Dialed;

use super::file::{AccessFile, open_regular};
use super::stored_members;
use crate::format::names::{FileName, LOCK, METADATA};
use crate::platform;

/// Limits of the search below a directory without a node: its levels, and the entries read of each directory.
const SEARCH_DEPTH: usize = 2;
const SEARCH_ENTRIES_MAX: usize = 256;

/// The node that runs in a data directory. Each connection reads the access file again, so the host may
/// restart.
pub struct LocalNode {
    directory: PathBuf,
    address: String,
}

impl LocalNode {
    /// Finds the node, and checks that it admits this process.
    ///
    /// # Errors
    /// No node with local access runs there, or it refuses.
    pub fn find(directory: &Path, timeout: Duration) -> io::Result<Self> {
        let (socket, file) =
            caller::open(directory)?.ok_or_else(|| io::Error::other(explain_absence(directory)))?;
        caller::request(socket, &file, "", timeout)?;
        Ok(Self { directory: directory.to_owned(), address: file.address })
    }

    /// The node in `directory`, which need not run now. Connections to `address` go to this node.
    pub fn at(directory: &Path, address: &str) -> Self {
        Self { directory: directory.to_owned(), address: address.to_owned() }
    }

    /// The address that the node had when it was found. Connections to it reach this node even if the node's
    /// address changes.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The addresses of the members, voters first, if the host keeps a list in the directory.
    pub fn stored_members(&self) -> Vec<String> {
        stored_members::read(&self.directory).into_iter().map(|(address, _)| address).collect()
    }

    /// A blocking stream socket of any family, connected to the member at `address`.
    ///
    /// # Errors
    /// The node has stopped, refuses, or cannot reach the member.
    pub fn connect(&self, address: &str, timeout: Duration) -> io::Result<OwnedFd> {
        self.dial(address, timeout)?.or_timeout()
    }

    /// As [`Self::connect`], but a dial that takes longer goes on.
    ///
    /// # Errors
    /// The node has stopped, refuses, or cannot reach the member.
    pub fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<OwnedFd>> {
        caller::connect(&self.directory, &self.address, address, timeout)?.and_then(|connected| {
            platform::adopt_socket(connected.as_fd())?;
            Ok(connected)
        })
    }
}

/// Why a directory has no access socket. This never takes the lock, which would make a starting node fail.
fn explain_absence(directory: &Path) -> String {
    let place = directory.display();
    if let Err(error) = fs::read_dir(directory) {
        return format!("expected a node's data directory at {place}: {error}");
    }
    if !has_node(directory) {
        let mut below = nodes_below(directory, SEARCH_DEPTH);
        if below.iter().any(|path| is_published(path)) {
            below.retain(|path| is_published(path));
        }
        below.sort();
        let options: Vec<_> = below.iter().take(3).map(|path| format!("--data {}", path.display())).collect();
        return if options.is_empty() {
            format!("{place} is not a node's data directory: name the one with the file metadata1")
        } else {
            format!("{place} is not a node's data directory: use {}", options.join(" or "))
        };
    }
    match lock_holder(directory).or_else(|| unlocked_writer(directory)) {
        Some(pid) => format!(
            "process {pid} uses {place}, but offers no local access. If it is starting, try again. {}If it has the C \
             library, cowsql or LIBDQLITE_LOCAL_ACCESS=0, restart it with this library and without that \
             variable, or use --servers. Otherwise its log has the reason",
            if is_published(directory) {
                format!("If it is in a container, use nsenter --net --target {pid}. ")
            } else {
                String::new()
            }
        ),
        // A node without a lock is not found before its first write.
        None => format!(
            "no running node found in {place}: start it, or read its files with dqlite-node check or export. If this is \
             a copy, name the original. A node that runs must use this library, not the C library or cowsql, and share \
             the command's network namespace"
        ),
    }
}

fn lock_holder(directory: &Path) -> Option<u32> {
    let lock = directory.join(LOCK);
    platform::lock_holder(&open_regular(&lock).ok()?, &lock)
}

/// A process that writes the directory's log without its lock, as cowsql and old releases of the C library do.
pub fn unlocked_writer(directory: &Path) -> Option<u32> {
    let writer =
        platform::writer_in(directory, |name| matches!(FileName::parse(name), FileName::Open { .. }))?;
    if lock_holder(directory).is_none() { Some(writer) } else { None }
}

fn is_published(directory: &Path) -> bool {
    AccessFile::read(directory).and_then(|(file, _)| file.belongs_to(directory)).unwrap_or(false)
}

fn has_node(directory: &Path) -> bool {
    METADATA.iter().chain(&[LOCK, ACCESS]).any(|name| directory.join(name).exists())
}

fn nodes_below(directory: &Path, depth: usize) -> Vec<PathBuf> {
    let Some(depth) = depth.checked_sub(1) else { return Vec::new() };
    let entries = fs::read_dir(directory).into_iter().flatten().take(SEARCH_ENTRIES_MAX).flatten();
    let folders = entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).map(|it| it.path());
    folders.flat_map(|path| if has_node(&path) { vec![path] } else { nodes_below(&path, depth) }).collect()
}
