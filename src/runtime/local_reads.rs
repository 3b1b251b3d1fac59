//! Local reads: threads of the program, and other processes, read committed versions without the event loop.
//!
//! The loop publishes the core's state in a [`LocalReplica`], and each connection of the program has a [`LocalReader`].
//! For each connection of another process, a thread of `processes` has one.
//!
//! Invariant: the state is published before any message leaves that frees a follower, acknowledges an entry, reports a
//! commit or casts a vote.

mod addresses;
mod processes;
mod publisher;
mod reader;
mod slot;

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use dqlite_os::access::replica::{Field, ReadState};

use super::os::clock::Clock;
use crate::base::{Index, Term, lock};
use crate::pages::{Database, View};
pub use processes::FEW_DESCRIPTORS;
pub use publisher::ReplicaPublisher;
pub use reader::{LocalReader, LocalVersion};
use slot::Slots;

/// How long the event loop may take to answer. Then the program asks the leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a reader waits for an entry. Then it asks the leader.
const APPLY_WAIT: Duration = Duration::from_millis(250);

/// An entry that a node knows to be committed, for its next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitMark {
    /// The ID of the cluster, which a recovery or a restore changes.
    pub cluster: u64,
    pub index: u64,
    pub term: u64,
}

/// What the program asks of the event loop.
pub enum ReplicaRequest {
    Attach(Sender<Arc<LocalReplica>>),
    Find(Vec<u8>, Sender<Option<Arc<Database>>>),
    Leader(Sender<Option<String>>),
    Mark(Sender<Option<CommitMark>>),
    Replay(CommitMark, Sender<Option<Index>>),
    Hint(String, (Index, Term)),
    /// The log is applied up to the mark of the last run.
    Replayed,
    /// A read could use a lease.
    WantLease,
}

/// A cached look-up: the epoch at that time, and the database.
type Found = (u64, Weak<Database>);

type Post = Box<dyn Fn(ReplicaRequest) + Send>;

type AcceptWriter = Box<dyn Fn(UnixStream) + Send + Sync>;

/// The databases of one run of a node, for other threads of its process. A forked child must not use or drop it.
pub struct LocalReplica {
    clock: Clock,
    state: ReadState,
    /// A [`ReplicaRequest::WantLease`] is on its way.
    has_reported_read: AtomicBool,
    /// The number of threads that wait for `progress`.
    waiting: Mutex<usize>,
    progress: Condvar,
    accept_writer: OnceLock<AcceptWriter>,
    found: Mutex<BTreeMap<Vec<u8>, Found>>,
    slots: Slots,
    /// Posts requests to the event loop. It is dropped at the stop, since it keeps a descriptor open.
    post: Mutex<Option<Post>>,
    /// A seeded bug: see `SeededBug::LocalReadWithoutWait`.
    skips_wait: bool,
}

impl LocalReplica {
    pub fn is_closed(&self) -> bool {
        self.state.is_closed()
    }

    pub fn is_readable(&self) -> bool {
        self.readable_epoch().is_some()
    }

    /// The last log entry that is applied.
    pub fn applied(&self) -> u64 {
        self.state.get(Field::Applied)
    }

    /// How stale the replica may be. `None` if the node has not caught up since it started.
    pub fn age(&self) -> Option<Duration> {
        self.state.age(self.clock.now().0)
    }

    /// The address of the leader. Blocks briefly.
    pub fn leader(&self) -> Option<String> {
        self.ask(ReplicaRequest::Leader)
    }

    /// The leader at this address has told the program that it has applied this entry. Followers would learn that only
    /// with its next append.
    pub fn hint_commit(&self, leader: &str, index: u64, term: u64) {
        if index > self.applied() && self.is_readable() {
            self.post(ReplicaRequest::Hint(leader.to_owned(), (Index(index), Term(term))));
        }
    }

    /// Returns whether the entry is applied within `limit`.
    pub fn wait_for(&self, index: u64, limit: Duration) -> bool {
        let lacks = || self.applied() < index && self.is_readable();
        if lacks() {
            let mut waiting = lock(&self.waiting);
            *waiting += 1;
            let waited = self.progress.wait_timeout_while(waiting, limit, |_| lacks());
            *waited.unwrap_or_else(PoisonError::into_inner).0 -= 1;
        }
        self.applied() >= index
    }

    /// From now on `accept` gets the admitted connections of other processes that want to write through this one. It runs
    /// on the event loop, so it must not block.
    pub fn accept_writers(&self, accept: impl Fn(UnixStream) + Send + Sync + 'static) {
        self.accept_writer.get_or_init(|| Box::new(accept));
    }

    /// The last committed entry. Blocks briefly.
    pub fn mark(&self) -> Option<CommitMark> {
        self.ask(ReplicaRequest::Mark)
    }

    /// Applies the log up to a mark of an earlier run, without a leader. Blocks for as long as that makes progress.
    pub fn replay(&self, mark: CommitMark) {
        let Some(Index(last)) = self.ask(|reply| ReplicaRequest::Replay(mark, reply)) else { return };
        while let applied = self.applied()
            && applied < last
            && self.wait_for(applied + 1, ANSWER_TIMEOUT)
        {}
        self.post(ReplicaRequest::Replayed);
    }

    fn report_read(&self, now: u64) {
        if now >= self.state.get(Field::ReportReadsAt) && !self.has_reported_read.swap(true, SeqCst) {
            self.post(ReplicaRequest::WantLease);
        }
    }

    fn readable_epoch(&self) -> Option<u64> {
        self.state.readable_epoch()
    }

    fn find(&self, name: &[u8], epoch: u64) -> Option<Arc<Database>> {
        let known = lock(&self.found).get(name).filter(|it| it.0 == epoch).and_then(|it| it.1.upgrade());
        let is_kept = |database: &Arc<Database>| has_tables(database.pin(View::Committed).n_pages());
        known.filter(is_kept).or_else(|| {
            let database = self.ask(|reply| ReplicaRequest::Find(name.to_vec(), reply));
            let database = database.filter(is_kept)?;
            lock(&self.found).insert(name.to_vec(), (epoch, Arc::downgrade(&database)));
            Some(database)
        })
    }

    fn ask<T>(&self, request: impl FnOnce(Sender<Option<T>>) -> ReplicaRequest) -> Option<T> {
        let (reply, answer) = bounded(1);
        self.post(request(reply));
        answer.recv_timeout(ANSWER_TIMEOUT).ok()?
    }

    fn post(&self, request: ReplicaRequest) {
        if let Some(post) = &*lock(&self.post) {
            post(request);
        }
    }
}

/// Only databases with tables are read locally. The node forgets empty ones, and their names then refer to
/// other objects.
fn has_tables(n_pages: u32) -> bool {
    n_pages > 1
}
