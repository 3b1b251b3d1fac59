//! Readers in other processes. Each connection has a thread, so a frozen process or a slow page file holds up only that.

use std::fs::File;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dqlite_access::replica::{
    Newness, PinState, ReadState, ReplicaAnswer, ReplicaCall, ReplicaChannel, VersionKey,
};

use super::{APPLY_WAIT, LocalReader, LocalReplica};
use crate::runtime::os::threads;

/// A process has about one connection for each transaction that it runs at once. Further ones read from the leader.
const CONNECTIONS_MAX: usize = 512;

/// Limits for the pages in the answer to a read, and for the changed ones that come along with a version.
const READ_BYTES_MAX: usize = 1 << 20;
const PIN_BYTES_MAX: usize = 64 << 10;

/// How long replaced versions are kept for a process that is asking the leader.
const WATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The shared memory and the connections, which end when this is dropped.
pub(super) struct Processes {
    state: ReadState,
    file: Arc<File>,
    connections: Vec<(Weak<UnixStream>, Weak<PinState>)>,
}

impl Processes {
    pub(super) fn new(private: &ReadState) -> io::Result<Self> {
        private.share().map(|(state, file)| Self { state, file: Arc::new(file), connections: Vec::new() })
    }

    pub(super) fn state(&self) -> &ReadState {
        &self.state
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.connections.iter().filter_map(|(_, pin)| pin.upgrade()).any(|pin| pin.transaction().is_some())
    }

    pub(super) fn serve(&mut self, socket: UnixStream, replica: &Arc<LocalReplica>) -> io::Result<()> {
        self.connections.retain(|(socket, _)| socket.strong_count() > 0);
        if self.connections.len() >= CONNECTIONS_MAX {
            return Err(io::Error::other(format!("at most {CONNECTIONS_MAX} connections can read locally")));
        }
        let (pin, pin_file) = PinState::create()?;
        let (socket, pin, state_file) = (Arc::new(socket), Arc::new(pin), Arc::clone(&self.file));
        self.connections.push((Arc::downgrade(&socket), Arc::downgrade(&pin)));
        let session = ProcessSession {
            reader: LocalReader::for_process(replica, "", &pin),
            replica: Arc::clone(replica),
            pin,
        };
        let serve = move || {
            let channel = ReplicaChannel::accept(socket, [&state_file, &pin_file]);
            drop((state_file, pin_file));
            if let Err(error) = channel.and_then(|channel| session.run(channel)) {
                log::debug!("the connection of a local reader has ended: {error}");
            }
        };
        threads::start("dqlite-reader", serve).map(drop)
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for socket in self.connections.iter().filter_map(|(socket, _)| socket.upgrade()) {
            let _it_may_have_ended = socket.shutdown(Shutdown::Both);
        }
    }
}

struct ProcessSession {
    replica: Arc<LocalReplica>,
    pin: Arc<PinState>,
    reader: LocalReader,
}

impl ProcessSession {
    fn run(mut self, mut channel: ReplicaChannel) -> io::Result<()> {
        loop {
            if self.reader.is_watching() && !channel.wait_for_input(WATCH_TIMEOUT)? {
                self.reader.end_watch();
            }
            if let Some(answer) = self.handle(channel.next_call()?) {
                channel.answer(&answer, self.replica.clock.now().0)?;
            }
        }
    }

    fn handle(&mut self, call: ReplicaCall) -> Option<ReplicaAnswer> {
        let or_failed = |found: Option<_>| found.or(Some(ReplicaAnswer::Failed(String::new())));
        match call {
            ReplicaCall::Open(name) => {
                self.reader = LocalReader::for_process(&self.replica, &name, &self.pin)
            }
            ReplicaCall::Watch => _ = self.reader.watch(),
            ReplicaCall::Hint { leader, index, term } => self.replica.hint_commit(&leader, index, term),
            ReplicaCall::Pin { newness, cached } => return or_failed(self.pin(newness, cached)),
            ReplicaCall::Read { id, pages } => {
                return Some(
                    self.read(id, &pages, READ_BYTES_MAX)
                        .map_or_else(ReplicaAnswer::Failed, ReplicaAnswer::Bytes),
                );
            }
            ReplicaCall::ReadUnchanged { id, page } => {
                let mut image = vec![0; self.reader.pinned().map_or(0, |it| it.page_size as usize)];
                return or_failed(
                    self.reader.read_unchanged(id, page, &mut image).then_some(ReplicaAnswer::Bytes(image)),
                );
            }
            ReplicaCall::Wait { index } => {
                return or_failed(
                    self.replica.wait_for(index, APPLY_WAIT).then_some(ReplicaAnswer::Bytes(Vec::new())),
                );
            }
            ReplicaCall::Leader => {
                return or_failed(self.replica.leader().map(|it| ReplicaAnswer::Bytes(it.into())));
            }
        }
        None
    }

    fn pin(&mut self, newness: Newness, cached: VersionKey) -> Option<ReplicaAnswer> {
        let reader = &mut self.reader;
        let found = match newness {
            Newness::Local => reader.pin(),
            Newness::Leased => reader.pin_leased(),
            Newness::Matching { entries: (first, last), digest } => (reader.is_watching() || reader.watch())
                .then(|| reader.pin_matching(first..=last, digest, APPLY_WAIT))?,
        };
        reader.end_watch();
        let (version, changed) = (found.and(reader.pinned())?, reader.changed_since(cached));
        // A page that cannot be read is reported when it is needed.
        let images = self
            .read(version.key.id, changed.as_deref().unwrap_or_default(), PIN_BYTES_MAX)
            .unwrap_or_default();
        Some(ReplicaAnswer::Pinned { version, changed, images })
    }

    /// The images of the first pages, up to the limit or to one that cannot be read.
    fn read(&self, id: (u64, u64), pages: &[u32], bytes_max: usize) -> Result<Vec<u8>, String> {
        let version =
            self.reader.pinned().filter(|it| it.key.id == id).ok_or("the version is no longer kept")?;
        let size = version.page_size as usize;
        let (mut images, mut bytes) = (vec![0; bytes_max.min(pages.len() * size)], 0);
        for (page, image) in pages.iter().zip(images.chunks_exact_mut(size)) {
            match self.reader.read(*page, image) {
                Ok(()) => bytes += size,
                Err(reason) if bytes == 0 => return Err(reason),
                Err(_) => break,
            }
        }
        images.truncate(bytes);
        Ok(images)
    }
}
