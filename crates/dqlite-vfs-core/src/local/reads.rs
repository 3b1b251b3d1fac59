//! Local reads: transactions of one main file on the local node. Its session only makes the position requests.
//!
//! | The local node | A read begins with |
//! |---|---|
//! | is fresh enough for `stale`, and has this process's commits and what the connection has seen | a pin |
//! | has a lease, as leader or as follower | a pin, once the entries that the lease names are applied |
//! | otherwise | a request for the leader's position, and a pin of exactly that version |
//! | cannot supply that | nothing here: the session reads |

use std::time::Duration;

use dqlite_os::access::replica::VersionId;

use crate::base::platform::Uptime;
use crate::local::node::{Attachment, LocalNode, Positions};
use crate::local::replica::ReplicaReader;
use crate::pages::version::{ReplicaVersion, Version};
use crate::stubs::target::Target;

/// For this long after a transaction at the leader, `stale=forever` prefers the leader to a lagging node.
/// SQLite may be recompiling a write for a schema that the node does not have yet.
const LEADER_PREFERRED: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct LocalReads {
    node: Attachment,
    /// The version of the open or most recent transaction. `None` if that ran at the leader.
    version: Option<ReplicaVersion>,
    freshness: Freshness,
    /// Page 1, which each transaction reads, and the ID of its version.
    first: (Vec<u8>, Option<VersionId>),
    /// The most recently read page other than page 1.
    buffer: Vec<u8>,
    begins: u64,
}

/// The state that a connection has already seen, and which every later read must include.
#[derive(Clone, Copy, Debug, Default)]
pub enum Floor {
    #[default]
    OwnCommits,
    Version(Version),
    /// A provisional version: only the leader knows where it stands in the log.
    Unknown,
}

impl Floor {
    fn admits(self, local: &ReplicaVersion) -> bool {
        match self {
            Self::OwnCommits => true,
            Self::Version(seen) => {
                let entry = if seen.is_committed() { *seen.entries().start() } else { seen.position().0 };
                local.entries.1 >= entry || seen.has_content_of(&(*local).into())
            }
            Self::Unknown => false,
        }
    }
}

/// What a connection knows of the leader's versions.
#[derive(Default)]
struct Freshness {
    floor: Floor,
    /// When we sent the last position request whose version the node was able to supply.
    confirmed: Option<Uptime>,
    /// The log index that transactions at the leader have seen since the last local read.
    seen: u64,
    /// When the session last had a version.
    seen_at: Option<Uptime>,
    /// The next read needs a position request, whatever `stale` allows.
    must_ask: bool,
    /// The leader's response to the position request of the transaction that has just begun.
    matched: Option<Version>,
    requests: u64,
}

impl LocalReads {
    /// Loads page 1 if the node has the database. The header that SQLite reads on opening a file may be of
    /// any age.
    pub fn open(target: &Target) -> Self {
        let mut local = Self::default();
        local.version = local.node.attach(target).and_then(|(_, reader)| reader.pin());
        if local.load(1).is_err() {
            local.version = None;
        }
        local.release();
        local
    }

    pub fn version(&self) -> Option<ReplicaVersion> {
        self.version
    }

    /// Whether a node is known to run, through which new connections to the leader can be made.
    pub fn has_node(&mut self, target: &Target) -> bool {
        self.node.attach_at_once(target).is_some()
    }

    /// Returns whether a transaction has begun. At its end, the caller releases the position.
    pub fn begin(&mut self, leader: &mut dyn Positions) -> bool {
        let attached = self.node.attach(leader.target());
        self.version = attached.and_then(|(node, reader)| self.freshness.pin(leader, node, reader));
        self.begins += u64::from(self.version.is_some());
        self.version.is_some()
    }

    pub fn release(&mut self) {
        if let Some((_, reader)) = self.node.get() {
            reader.release();
        }
    }

    /// Ends the local read. From now on, the file uses the session's version.
    pub fn leave(&mut self) {
        self.release();
        self.version = None;
        self.freshness.matched = None;
    }

    /// Records a version that was seen at the leader. Later reads should not see anything older.
    pub fn note_seen(&mut self, version: Option<Version>) {
        if let Some(version) = version {
            self.freshness.seen = version.position().0;
            self.freshness.seen_at = Some(Uptime::now());
        }
    }

    pub fn set_floor(&mut self, floor: Floor) {
        self.freshness.floor = floor;
    }

    /// Forces a position request for the next read, to establish whether the node shares the leader's
    /// history.
    pub fn request_proof(&mut self) {
        self.freshness.must_ask = true;
    }

    /// The leader's version on which the transaction began, if it made a position request.
    pub fn take_matched(&mut self) -> Option<Version> {
        self.freshness.matched.take()
    }

    /// The node's newest version. No local transaction may be open, but the caller may hold the write lock.
    pub fn peek(&mut self) -> Option<ReplicaVersion> {
        let newest = self.node.get()?.1.pin_at_once();
        self.release();
        newest
    }

    /// Makes a page available to [`Self::loaded`].
    pub fn load(&mut self, page: u32) -> Result<(), String> {
        let version = self.version.ok_or("no transaction is open")?;
        if page == 1 && self.first.1 == Some(version.id) {
            return Ok(());
        }
        let (_, reader) = self.node.get().ok_or("the process was forked within this transaction")?;
        if page == 1 {
            // Even a failed read may overwrite the image.
            self.first.1 = None;
        }
        let image = if page == 1 { &mut self.first.0 } else { &mut self.buffer };
        image.resize(version.page_size as usize, 0);
        reader.read(page, image)?;
        if page == 1 {
            self.first.1 = Some(version.id);
        }
        Ok(())
    }

    pub fn loaded(&self, page: u32) -> &[u8] {
        if page == 1 { &self.first.0 } else { &self.buffer }
    }

    /// The node's leader, and further facts for `PRAGMA dqlite_status`. `None` without a local node.
    pub fn status(&mut self, target: &Target) -> Option<(Option<String>, String)> {
        let (node, _) = self.node.attach(target)?;
        let replica = node.replica();
        let confirmed = self.freshness.confirmed.filter(|at| node.ran_at(*at));
        let age = replica.age().into_iter().chain(confirmed.map(Uptime::elapsed)).min();
        let age = age.map_or("unknown".to_owned(), |age| format!("{} ms", age.as_millis()));
        let begins = self.begins;
        let requests = self.freshness.requests;
        Some((
            replica.leader(),
            format!(", {begins} local transactions, {requests} position requests, age {age}"),
        ))
    }
}

impl Freshness {
    fn pin(
        &mut self,
        leader: &mut dyn Positions,
        node: &LocalNode,
        reader: &mut dyn ReplicaReader,
    ) -> Option<ReplicaVersion> {
        let seen = self.seen.max(node.awaited());
        // The request for a proof expires: after a while, no statement is being repeated any more, and the
        // node may be cut off from the leader.
        let must_ask = std::mem::take(&mut self.must_ask) && self.used_leader_recently();
        // A stale read waits for no commit, and makes no follower ask for a lease.
        let may_be_stale = !must_ask && self.allows_age(leader.target(), node) && node.has_own_commits(seen);
        let mut pinned = if may_be_stale { self.pin_newest(reader) } else { None };
        if pinned.is_none() && !must_ask {
            pinned = node.pin_leased(reader);
        }
        if pinned.is_none() {
            pinned = self.pin_leader_version(leader, node, reader);
        }
        if pinned.is_none() {
            reader.release();
            if leader.target().allows_any_age && !self.used_leader_recently() && node.has_own_commits(0) {
                pinned = self.pin_newest(reader);
            }
        }
        if pinned.is_some() {
            self.seen = 0;
        }
        pinned
    }

    fn pin_newest(&self, reader: &mut dyn ReplicaReader) -> Option<ReplicaVersion> {
        let pinned = reader.pin().filter(|pinned| self.floor.admits(pinned));
        if pinned.is_none() {
            reader.release();
        }
        pinned
    }

    fn used_leader_recently(&self) -> bool {
        self.seen_at.is_some_and(|at| at.elapsed() < LEADER_PREFERRED)
    }

    fn allows_age(&self, target: &Target, node: &LocalNode) -> bool {
        let is_confirmed = || self.confirmed.is_some_and(|at| node.ran_at(at) && at.elapsed() < target.stale);
        target.allows_any_age
            || (!target.stale.is_zero() && (node.is_younger_than(target.stale) || is_confirmed()))
    }

    fn pin_leader_version(
        &mut self,
        leader: &mut dyn Positions,
        node: &LocalNode,
        reader: &mut dyn ReplicaReader,
    ) -> Option<ReplicaVersion> {
        if node.lags() || !reader.watch() {
            return None;
        }
        let asked = Uptime::now();
        self.requests += 1;
        let found = node.pin_leader_version(leader, reader);
        // A node in another process can end within the transaction, which then needs the leader's copy of the version.
        if found.is_none() || node.replica().is_in_process() {
            leader.release_position();
        }
        let (pinned, theirs) = found?;
        self.confirmed = Some(asked);
        self.matched = Some(theirs);
        Some(pinned)
    }
}

#[cfg(test)]
mod tests;
