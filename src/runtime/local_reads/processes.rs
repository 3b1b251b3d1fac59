//! Readers in other processes. Each connection has a thread, so a frozen process or a slow page file delays
//! only that connection.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dqlite_os::access::replica::{
    Newness, PinState, ReadState, ReplicaAnswer, ReplicaCall, ReplicaChannel, VersionId, VersionKey,
};
use dqlite_os::threads::{Demand, allowance};

use super::addresses::{AddressGeneration, Locator};
use super::{APPLY_WAIT, LocalReader, LocalReplica};
use crate::base::Time;
use crate::base::limits::DRAIN_IDLE_MAX;
use crate::pages::PageStore;
use crate::runtime::os::threads;

/// A process has about one connection for each transaction that it runs at once. Further ones read from the leader.
const CONNECTIONS_MAX: usize = 512;

/// How long no connection is accepted after the process was short of descriptors.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(10);

/// The reason given when a connection is refused for lack of descriptors.
pub const FEW_DESCRIPTORS: &str = "the node's process has few file descriptors left (RLIMIT_NOFILE)";

/// Limits for the pages in the answer to a read, and for the changed ones that come along with a version.
const READ_BYTES_MAX: usize = 1 << 20;
const PIN_BYTES_MAX: usize = 64 << 10;

/// How long replaced versions are kept for a process that is asking the leader.
const WATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The shared memory and the connections, which end when this is dropped.
pub(super) struct Processes {
    state: ReadState,
    file: Arc<File>,
    /// `None` without a page file.
    generation: Option<AddressGeneration>,
    connections: Vec<(Weak<UnixStream>, Weak<PinState>)>,
    /// New connections are refused until this time.
    paused_until: Time,
}

impl Processes {
    pub(super) fn new(private: &ReadState, store: Option<&PageStore>) -> io::Result<Self> {
        let (state, file) = private.share()?;
        let generation = store.map(|store| AddressGeneration::publish(&file, store)).transpose()?;
        Ok(Self { state, file: Arc::new(file), generation, connections: Vec::new(), paused_until: Time(0) })
    }

    pub(super) fn state(&self) -> &ReadState {
        &self.state
    }

    /// Whether a transaction is open that is worth waiting for.
    pub(super) fn has_active_transactions(&self, now: Time) -> bool {
        self.connections.iter().filter_map(|(_, pin)| pin.upgrade()).any(|pin| is_active(&pin, now))
    }

    /// Frees descriptors for connections that are needed. Each process marks in shared memory which of its
    /// connections may be closed.
    pub(super) fn close_idle(&mut self, now: Time) {
        self.paused_until = now.after(SHORTAGE_PAUSE);
        for (socket, pin) in &self.connections {
            if let (Some(socket), Some(pin)) = (socket.upgrade(), pin.upgrade())
                && pin.try_close()
            {
                let _it_may_have_ended = socket.shutdown(Shutdown::Both);
            }
        }
    }

    pub(super) fn serve(&mut self, socket: UnixStream, replica: &Arc<LocalReplica>) -> io::Result<()> {
        if replica.clock.now() < self.paused_until {
            return Err(io::Error::other(FEW_DESCRIPTORS));
        }
        self.connections.retain(|(socket, _)| socket.strong_count() > 0);
        if self.connections.len() >= CONNECTIONS_MAX {
            return Err(io::Error::other(format!("at most {CONNECTIONS_MAX} connections can read locally")));
        }
        let allowed = allowance(Demand::of_workers(self.connections.len(), self.connections.len() + 1));
        if let Some(limit) = allowed.limited_by {
            return Err(io::Error::other(format!("its thread would take too much of {limit}")));
        }
        let (pin, pin_file) = PinState::create()?;
        let socket = Arc::new(socket);
        let pin = Arc::new(pin);
        let state_file = Arc::clone(&self.file);
        self.connections.push((Arc::downgrade(&socket), Arc::downgrade(&pin)));
        let replica = Arc::clone(replica);
        let generation = self.generation.clone();
        let new_session = move |lane| {
            let pin = Arc::new(pin.of_lane(lane)?);
            Some(ProcessSession {
                reader: LocalReader::for_process(&replica, "", &pin),
                locator: generation.clone().map(Locator::new),
                replica: Arc::clone(&replica),
                pin,
            })
        };
        let serve = move || {
            let channel = ReplicaChannel::accept(socket, [&state_file, &pin_file]);
            drop((state_file, pin_file));
            if let Err(error) = channel.and_then(|channel| serve_lanes(channel, new_session)) {
                log::debug!("the connection of a local reader has ended: {error}");
            }
        };
        threads::start_for_requests("dqlite-reader", serve).map(drop)
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for socket in self.connections.iter().filter_map(|(socket, _)| socket.upgrade()) {
            let _it_may_have_ended = socket.shutdown(Shutdown::Both);
        }
    }
}

fn is_active(pin: &PinState, now: Time) -> bool {
    pin.has_transaction() && now < Time(pin.last_use()).after(DRAIN_IDLE_MAX)
}

/// Serves a connection until it ends. `new_session` returns `None` for a lane that does not exist.
fn serve_lanes(
    mut channel: ReplicaChannel,
    new_session: impl Fn(usize) -> Option<ProcessSession>,
) -> io::Result<()> {
    let mut sessions = BTreeMap::new();
    let mut lane = 0;
    loop {
        let mut session =
            sessions.remove(&lane).or_else(|| new_session(lane)).ok_or(io::ErrorKind::InvalidData)?;
        let next = session.run(&mut channel, lane)?;
        sessions.insert(std::mem::replace(&mut lane, next), session);
    }
}

/// One lane of a connection.
struct ProcessSession {
    replica: Arc<LocalReplica>,
    pin: Arc<PinState>,
    reader: LocalReader,
    locator: Option<Locator>,
}

impl ProcessSession {
    /// Answers calls until the process switches to another lane, and returns that lane.
    fn run(&mut self, channel: &mut ReplicaChannel, lane: usize) -> io::Result<usize> {
        loop {
            if self.reader.is_watching() && !channel.wait_for_input(WATCH_TIMEOUT)? {
                self.reader.end_watch();
            }
            let call = channel.next_call()?;
            if let ReplicaCall::Lane(next) = call
                && next != lane
            {
                self.reader.end_watch();
                return Ok(next);
            }
            if let Some(answer) = self.handle(call) {
                channel.answer(&answer, self.replica.clock.now().0)?;
            }
        }
    }

    fn handle(&mut self, call: ReplicaCall) -> Option<ReplicaAnswer> {
        let or_failed = |found: Option<_>| found.or(Some(ReplicaAnswer::Failed(String::new())));
        match call {
            ReplicaCall::Lane(_) => {}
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
            ReplicaCall::Locate { id, pages } => {
                return self.locate(id, &pages).or_else(|| self.handle(ReplicaCall::Read { id, pages }));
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
            Newness::Matching { entries: (first, last), digest } => {
                if !reader.is_watching() && !reader.watch() {
                    return None;
                }
                reader.pin_matching(first..=last, digest, APPLY_WAIT)
            }
        };
        reader.end_watch();
        let version = found.and(reader.pinned())?;
        let changed = reader.changed_since(cached);
        // A page that cannot be read is reported when it is needed.
        let images = self
            .read(version.key.id, changed.as_deref().unwrap_or_default(), PIN_BYTES_MAX)
            .unwrap_or_default();
        Some(ReplicaAnswer::Pinned { version, changed, images })
    }

    fn locate(&mut self, id: VersionId, pages: &[u32]) -> Option<ReplicaAnswer> {
        let version = self.reader.version_with_addresses(id)?;
        self.locator.as_mut()?.locate(&version, pages)
    }

    /// The images of the first pages, up to the limit or to one that cannot be read.
    fn read(&self, id: VersionId, pages: &[u32], bytes_max: usize) -> Result<Vec<u8>, String> {
        let version =
            self.reader.pinned().filter(|it| it.key.id == id).ok_or("the version is no longer kept")?;
        let size = version.page_size as usize;
        let mut images = vec![0; bytes_max.min(pages.len() * size)];
        let mut bytes = 0;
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

#[cfg(test)]
mod tests {
    use super::{DRAIN_IDLE_MAX, PinState, Time, is_active};

    #[test]
    fn a_stop_waits_for_an_open_read_until_it_has_been_idle_for_too_long() {
        let (node, file) = PinState::create().unwrap();
        let reader = PinState::open(&file).unwrap().of_lane(1).unwrap();
        let limit = Time(5).after(DRAIN_IDLE_MAX);
        let active = || [Time(limit.0 - 1), limit].map(|now| is_active(&node, now));
        reader.begin();
        reader.note_use(5);
        assert_eq!(active(), [true, false]);
        reader.note_use(6);
        assert_eq!(active(), [true, true]);
        reader.end();
        assert_eq!(active(), [false, false]);
    }
}
