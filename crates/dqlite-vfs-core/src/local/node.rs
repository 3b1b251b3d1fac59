//! Local node: the node on this machine, and what the connections of this process share to read from it.
//!
//! Invariant: a forked child neither calls nor drops anything of its parent's node, whose mutexes may be locked forever.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use dqlite_wire::Witness;

use super::pace::Pace;
use super::replica::{Replica, ReplicaReader};
use super::shared;
use crate::base::platform::Uptime;
use crate::base::{lock, process};
use crate::pages::version::{ReplicaVersion, Version};
use crate::stubs::target::Target;

type Find = fn(&Path) -> Option<Arc<LocalNode>>;

/// Set by the host. Returns the node of a data directory, if this process runs it.
pub static FIND: OnceLock<Find> = OnceLock::new();

/// How long a reader waits for the node to apply an entry. Then it reads from the leader.
const APPLY_WAIT: Duration = Duration::from_millis(250);

/// Makes position requests. Such a request begins a read at the leader without fetching pages, to learn which
/// version the local node has to supply.
pub trait Positions {
    fn target(&self) -> &Target;
    /// The leader's version and its address. Within its limits, the leader keeps the version until the release.
    fn ask_position(&mut self, witness: Option<Witness>) -> Option<(Version, &str)>;
    /// Lets the leader drop that version. This does not wait for a response.
    fn release_position(&mut self);
}

/// One run of a node, from its start to its stop, in this process or in another.
pub struct LocalNode {
    replica: Box<dyn Replica>,
    fork_generation: u64,
    /// Commits of this process before this time were not recorded.
    since: Uptime,
    /// A log index that covers all commits of this process, except for unresolved ones in `unindexed`.
    last_commit: AtomicU64,
    /// The number of commits whose index in this node's log was unknown when they were recorded.
    unindexed: AtomicU64,
    /// How many of those commits `last_commit` is now known to cover.
    resolved: AtomicU64,
    /// The leader's applied index after the last `PRAGMA dqlite_wait`. All connections should see this entry.
    awaited: AtomicU64,
    /// The highest index that the node failed to apply in time. Readers do not wait for the node until it has
    /// caught up with it.
    overdue: AtomicU64,
    pace: Mutex<Pace>,
}

impl LocalNode {
    /// `None` if the system cannot report forks.
    pub fn new(replica: impl Replica + 'static) -> Option<Arc<Self>> {
        let replica = Box::new(replica);
        let since = Uptime::now();
        let fork_generation = process::fork_generation()?;
        Some(Arc::new(Self {
            replica,
            fork_generation,
            since,
            last_commit: AtomicU64::new(0),
            unindexed: AtomicU64::new(0),
            resolved: AtomicU64::new(0),
            awaited: AtomicU64::new(0),
            overdue: AtomicU64::new(0),
            pace: Mutex::default(),
        }))
    }

    /// Whether this process runs the node of the directory.
    pub(crate) fn is_hosted(directory: &Path) -> bool {
        FIND.get().and_then(|find| find(directory)).is_some_and(|node| node.is_running())
    }

    pub(crate) fn replica(&self) -> &dyn Replica {
        &*self.replica
    }

    /// Whether this run had begun at `time`. After a restart, the node's databases may be older than before.
    pub(crate) fn ran_at(&self, time: Uptime) -> bool {
        self.since <= time
    }

    /// Whether the node has every commit that is older than `limit`, and every commit from before we started
    /// recording this process's commits.
    pub(crate) fn is_younger_than(&self, limit: Duration) -> bool {
        let limit = limit.min(self.since.elapsed());
        self.replica.age().is_some_and(|age| age < limit)
    }

    /// Records a commit of this process. `index` is the entry that the node must apply to include it, if
    /// known.
    pub(crate) fn note_commit(&self, index: Option<u64>) {
        match index {
            Some(index) => self.last_commit.fetch_max(index, SeqCst),
            None => self.unindexed.fetch_add(1, SeqCst),
        };
    }

    /// The entry that covers all commits of this process, if it is known.
    fn last_commit(&self) -> Option<u64> {
        (self.resolved.load(SeqCst) == self.unindexed.load(SeqCst)).then(|| self.last_commit.load(SeqCst))
    }

    /// Like [`Self::last_commit`], but also covers what `PRAGMA dqlite_wait` has reported. It reads only
    /// atomics, so a forked child may call it.
    pub(crate) fn last_seen(&self) -> Option<u64> {
        self.last_commit().map(|index| index.max(self.awaited()))
    }

    pub(crate) fn note_wait(&self, leader: &mut dyn Positions) {
        match self.ask_position(leader, None) {
            Some(version) => _ = self.awaited.fetch_max(version.position().0, SeqCst),
            None => self.note_commit(None),
        }
        leader.release_position();
    }

    pub(crate) fn awaited(&self) -> u64 {
        self.awaited.load(SeqCst)
    }

    /// Whether the node has applied all commits of this process, and entry `seen`. Waits briefly for that.
    pub(crate) fn has_own_commits(&self, seen: u64) -> bool {
        let Some(index) = self.last_commit().map(|own| own.max(seen)) else { return false };
        self.replica.applied() >= index
            || (!self.lags() && (self.replica.wait_for(index, APPLY_WAIT) || self.check_applied(index)))
    }

    /// Passes a leader's position on to the node.
    pub(crate) fn hint(&self, leader: &str, version: &Version) {
        let (index, identity) = version.position();
        self.replica.hint_commit(leader, index, identity.term);
    }

    pub(crate) fn lags(&self) -> bool {
        self.replica.applied() < self.overdue.load(SeqCst)
    }

    /// Asks the leader for its version, and pins the same one here. Returns both. The caller releases the position.
    pub(crate) fn pin_leader_version(
        &self,
        leader: &mut dyn Positions,
        reader: &mut dyn ReplicaReader,
    ) -> Option<(ReplicaVersion, Version)> {
        let unindexed = self.unindexed.load(SeqCst);
        let asked = Uptime::now();
        let leader_version = self.ask_position(leader, reader.witness())?;
        let pinned = self.pin_matching(&leader_version, reader, asked)?;
        self.resolve_unindexed(unindexed, leader_version.position().0);
        Some((pinned, leader_version))
    }

    fn pin_matching(
        &self,
        leader_version: &Version,
        reader: &mut dyn ReplicaReader,
        asked: Uptime,
    ) -> Option<ReplicaVersion> {
        if !leader_version.is_committed() {
            return None;
        }
        let identity = leader_version.position().1;
        let needed = *leader_version.entries().start();
        let mut pin = || reader.pin_matching(leader_version.entries(), identity.digest, APPLY_WAIT);
        if self.replica.applied() >= needed {
            return pin();
        }

        let round_trip = asked.elapsed();
        let begun = self.since.elapsed();
        let mut pinned = None;
        if lock(&self.pace).is_worth_waiting(begun) {
            pinned = pin();
            lock(&self.pace).note_wait(begun..self.since.elapsed(), round_trip);
        }
        if pinned.is_none() {
            self.check_applied(needed);
        }
        pinned
    }

    /// Pins the newest version, if the node has a lease.
    pub(crate) fn pin_leased(&self, reader: &mut dyn ReplicaReader) -> Option<ReplicaVersion> {
        let unindexed = self.unindexed.load(SeqCst);
        reader.pin_leased().inspect(|pinned| self.resolve_unindexed(unindexed, pinned.entries.1))
    }

    /// Records that entry `applied` covers the first `unindexed` commits whose index was unknown, as a
    /// linearizable read has shown.
    fn resolve_unindexed(&self, unindexed: u64, applied: u64) {
        if unindexed > self.resolved.load(SeqCst) {
            self.note_commit(Some(applied));
            self.resolved.fetch_max(unindexed, SeqCst);
        }
    }

    /// Called after an unsuccessful wait for an entry. Marks it as overdue, and returns whether it has been
    /// applied by now.
    fn check_applied(&self, index: u64) -> bool {
        self.overdue.fetch_max(index, SeqCst);
        self.replica.applied() >= index
    }

    fn ask_position(&self, leader: &mut dyn Positions, witness: Option<Witness>) -> Option<Version> {
        let (version, address) = leader.ask_position(witness)?;
        self.hint(address, &version);
        Some(version)
    }

    pub(crate) fn is_inherited(&self) -> bool {
        process::fork_generation() != Some(self.fork_generation)
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.is_inherited() && !self.replica.is_closed()
    }
}

/// A reader on the local node, which follows restarts and takeovers.
#[derive(Default)]
pub struct Attachment(Option<(Arc<LocalNode>, Box<dyn ReplicaReader>)>);

impl Attachment {
    #[cfg(test)]
    pub fn with_reader(node: Arc<LocalNode>, reader: Box<dyn ReplicaReader>) -> Self {
        Self(Some((node, reader)))
    }

    /// Attaches to the node that is running now. Every transaction must call this first, since a killed
    /// node's lease may still look valid.
    pub fn attach(&mut self, target: &Target) -> Option<(&LocalNode, &mut dyn ReplicaReader)> {
        self.find(target, true)
    }

    /// Like [`Self::attach`], but opens no new connection. A caller that may hold the write lock must not
    /// block on a frozen node.
    pub fn attach_at_once(&mut self, target: &Target) -> Option<(&LocalNode, &mut dyn ReplicaReader)> {
        self.find(target, false)
    }

    fn find(&mut self, target: &Target, may_connect: bool) -> Option<(&LocalNode, &mut dyn ReplicaReader)> {
        let directory = target.directory.as_deref()?;
        if !self.0.as_ref().is_some_and(|(node, _)| node.is_running()) {
            let node = shared::find(directory, || FIND.get()?(directory), may_connect);
            *self = Self(node.map(|node| (Arc::clone(&node), node.replica.reader(&target.database))));
        }
        self.get()
    }

    /// The node of the last [`Self::attach`], which may have stopped since.
    pub fn get(&mut self) -> Option<(&LocalNode, &mut dyn ReplicaReader)> {
        let (node, reader) = self.0.as_mut().filter(|(node, _)| !node.is_inherited())?;
        Some((node, &mut **reader))
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        std::mem::forget(self.0.take_if(|(node, _)| node.is_inherited()));
    }
}
