//! Link: one lane of a connection to the node, with the version that it pinned last. Transactions take turns on it.
//!
//! Invariant: all pages in the cache and in the window, and all addresses, are of that version.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use dqlite_os::access::replica::{
    Newness, PinState, PinnedVersion, ReplicaAnswer, ReplicaCall, ReplicaChannel,
};
use dqlite_os::access::{caller, message};

use super::addresses::{Addresses, Lookup};
use super::replica::SharedReplica;
use crate::base::memory;
use crate::pages::cache::Cache;
use crate::pages::read_ahead::{Limits, ReadAhead};

/// If the node does not respond within this time, the process reads from the leader.
pub const TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout while we hold the write lock, which blocks the writers of all machines.
pub const WRITER_TIMEOUT: Duration = Duration::from_millis(500);

/// For scans of a database that is larger than the cache: the most bytes to fetch at once, and the number of
/// pages from which a fetch bypasses the cache.
const WINDOW_BYTES_MAX: usize = 256 << 10;
const WINDOW_PAGES_MIN: usize = 4;

pub struct Link {
    channel: ReplicaChannel,
    timeout: Duration,
    pin: PinState,
    database: Option<String>,
    version: Option<PinnedVersion>,
    /// The node still has that version pinned.
    is_kept: bool,
    /// The last transaction found another version than the one before it.
    has_changed: bool,
    cache: Cache,
    /// The page numbers and images of the last fetch that bypassed the cache.
    window: (Vec<u32>, Vec<u8>),
    read_ahead: ReadAhead,
    /// For a database that is larger than the cache.
    addresses: Addresses,
}

impl Link {
    /// Also returns the name of the node's run, and the file of its state.
    pub fn connect(directory: &Path) -> io::Result<(Self, String, File)> {
        let (socket, file) = caller::open(directory)?.ok_or(io::ErrorKind::NotFound)?;
        let socket = caller::request(socket, &file, message::REPLICA, TIMEOUT)?;
        let (channel, [state, pin]) = ReplicaChannel::connect(socket.into())?;
        channel.socket().set_write_timeout(Some(TIMEOUT))?;
        Ok((Self::new(channel, PinState::open(&pin)?, Cache::of_local_node()), file.socket, state))
    }

    /// A link on another lane of the connection, if there is such a lane.
    pub fn on_lane(&self, lane: usize) -> Option<Self> {
        self.pin.of_lane(lane).map(|pin| Self::new(self.channel.share(), pin, self.cache.empty_copy()))
    }

    fn new(channel: ReplicaChannel, pin: PinState, cache: Cache) -> Self {
        let read_ahead = ReadAhead::default();
        Self {
            channel: channel.with_lane(pin.lane()),
            timeout: TIMEOUT,
            pin,
            database: None,
            version: None,
            is_kept: false,
            has_changed: false,
            window: Default::default(),
            addresses: Addresses::new(cache.empty_copy()),
            cache,
            read_ahead,
        }
    }

    pub fn pin_state(&self) -> &PinState {
        &self.pin
    }

    /// This link uses the connection from now on.
    pub fn take_over_from(&mut self, last: &mut Self) {
        self.timeout = last.timeout;
        last.window = Default::default();
    }

    pub fn channel(&mut self) -> &mut ReplicaChannel {
        &mut self.channel
    }

    /// Sets how long calls wait for a response. This fails only on a closed socket, which the next call will
    /// report.
    pub fn set_timeout(&mut self, timeout: Duration) {
        if timeout != self.timeout && self.channel.socket().set_read_timeout(Some(timeout)).is_ok() {
            self.timeout = timeout;
        }
    }

    pub fn database(&self) -> Option<&str> {
        self.database.as_deref()
    }

    /// Begins a transaction. Until [`Self::end`], the node will not drop the pinned version as unused.
    pub fn begin(&mut self, node: &SharedReplica, database: &str) {
        self.pin.note_use(node.estimated_now());
        self.is_kept &= self.pin.begin();
        if self.database() != Some(database) {
            self.channel.queue(&ReplicaCall::Open(database.to_owned()));
            self.database = Some(database.to_owned());
            self.version = None;
        }
    }

    pub fn end(&self) {
        self.pin.end();
    }

    /// The version, if it can be used for another transaction.
    pub fn kept(&self, node: &SharedReplica) -> Option<PinnedVersion> {
        self.version.filter(|it| self.is_kept && node.state().readable_epoch() == Some(it.epoch))
    }

    /// Asks the node to retain versions, which is only worth a message if the database is being written. The
    /// next call reports any failure.
    pub fn watch(&mut self) {
        if self.has_changed {
            self.channel.queue(&ReplicaCall::Watch);
            let _ = self.channel.flush();
        }
    }

    /// Pins a version. No message is needed if the previous version `suffices` and the node is still running.
    pub fn pin(
        &mut self,
        node: &SharedReplica,
        newness: Newness,
        suffices: impl FnOnce(&PinnedVersion) -> bool,
    ) -> Option<PinnedVersion> {
        if let Some(kept) = self.kept(node).filter(|kept| suffices(kept) && self.channel.is_idle()) {
            self.has_changed = false;
            return Some(kept);
        }
        let cached = self.version.map(|it| it.key).unwrap_or_default();
        self.is_kept = false;
        self.has_changed = true;
        self.window = Default::default();
        let ReplicaAnswer::Pinned { version, changed, images } =
            node.call(&mut self.channel, &ReplicaCall::Pin { newness, cached })
        else {
            return None;
        };
        match changed.zip(self.version) {
            Some((changed, last)) => {
                if version.n_pages < last.n_pages {
                    self.cache.truncate(version.n_pages);
                    self.addresses.clear();
                }
                self.addresses.forget(&changed);
                changed.iter().for_each(|page| self.cache.remove(*page));
                self.keep(&changed, &images, version.page_size as usize);
            }
            None => {
                self.cache.clear();
                self.addresses.clear();
                self.read_ahead = ReadAhead::default();
            }
        }
        self.version = Some(version);
        self.is_kept = true;
        self.version
    }

    /// Copies a page of the pinned version. After the epoch has changed, only the node knows whether that
    /// version is still valid.
    pub fn read(&mut self, node: &SharedReplica, page: u32, out: &mut [u8]) -> Result<(), String> {
        self.pin.note_use(node.estimated_now());
        let version =
            self.version.filter(|it| it.page_size as usize == out.len()).ok_or("no version is pinned")?;
        let (pages, images) = &self.window;
        let in_window = || images.chunks_exact(out.len()).nth(pages.iter().position(|it| *it == page)?);
        if self.kept(node).is_some()
            && let Some(image) = self.cache.get(page).or_else(in_window)
        {
            out.copy_from_slice(image);
            return Ok(());
        }
        let lookup = self.read_by_address(node, &version, page, out);
        if lookup == Lookup::Read {
            return Ok(());
        }
        let id = version.key.id;
        let pages = self.pages_to_fetch(page, &version);
        let read = ReplicaCall::Read { id, pages: pages.clone() };
        let mut answer = if lookup == Lookup::Unknown {
            node.call(&mut self.channel, &ReplicaCall::Locate { id, pages: pages.clone() })
        } else {
            node.call(&mut self.channel, &read)
        };
        if let ReplicaAnswer::Addresses { generation, block } = answer {
            self.addresses.insert(page, generation, block);
            if self.read_by_address(node, &version, page, out) == Lookup::Read {
                return Ok(());
            }
            answer = node.call(&mut self.channel, &read);
        }
        match answer {
            ReplicaAnswer::Bytes(images) => {
                out.copy_from_slice(images.get(..out.len()).ok_or("the local node has sent no page")?);
                if pages.len() < WINDOW_PAGES_MIN || self.can_cache(&version) {
                    self.keep(&pages, &images, out.len());
                } else {
                    self.window = (pages, images);
                }
                Ok(())
            }
            ReplicaAnswer::Failed(reason) => {
                self.is_kept = false;
                Err(reason)
            }
            ReplicaAnswer::Pinned { .. } | ReplicaAnswer::Addresses { .. } => {
                Err("expected pages from the local node, found another answer".to_owned())
            }
        }
    }

    /// Reads from the node's page file, if the database is larger than the cache.
    fn read_by_address(
        &mut self,
        node: &SharedReplica,
        version: &PinnedVersion,
        page: u32,
        out: &mut [u8],
    ) -> Lookup {
        // Never risk an unbounded wait for the disk while holding the write lock.
        let may_wait = self.timeout != WRITER_TIMEOUT;
        let open = || if may_wait { node.open_page_file() } else { None };
        if self.can_cache(version) || self.kept(node).is_none() || !self.addresses.attach(node.state(), open)
        {
            return Lookup::Unreadable;
        }
        let lookup = self.addresses.read(node.state(), page, out, may_wait, || self.channel.is_idle());
        if lookup == Lookup::Read && self.addresses.is_read_again(page) {
            self.cache.insert(page, Box::from(&*out));
        }
        lookup
    }

    /// A missing page, then those that are likely to be read next.
    fn pages_to_fetch(&mut self, page: u32, version: &PinnedVersion) -> Vec<u32> {
        let page_size = version.page_size as usize;
        let (bytes, free) = match self.cache.bytes_max() {
            all if self.can_cache(version) => (all, all.saturating_sub(self.cache.bytes())),
            // Read-ahead requests at most a quarter of the capacity.
            _ => (4 * WINDOW_BYTES_MAX, 0),
        };
        let capacity = bytes / page_size;
        let room = free / page_size;
        let ahead = self.read_ahead.handle_miss(page, Limits { page_size, capacity, room });
        if memory::check(2 * page_size * ahead.len()).is_err() {
            self.cache.clear_pool();
            return vec![page];
        }
        self.cache.missing(page, ahead, version.n_pages)
    }

    fn can_cache(&self, version: &PinnedVersion) -> bool {
        version.n_pages as usize <= self.cache.bytes_max() / version.page_size as usize
    }

    fn keep(&mut self, pages: &[u32], images: &[u8], page_size: usize) {
        pages
            .iter()
            .zip(images.chunks_exact(page_size))
            .for_each(|(page, image)| self.cache.insert(*page, image.into()));
    }
}
