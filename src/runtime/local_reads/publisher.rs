//! The event loop's side of local reads.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use super::slot::Slots;
use super::{CLOSED, CommitMark, LocalReplica, ReplicaRequest};
use crate::base::{Index, Term, Time, lock};
use crate::consensus::SeededBug;
use crate::node::Core;
use crate::runtime::os::clock::Clock;

/// How often a busy node takes back the versions that readers keep between transactions.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps a [`LocalReplica`] up to date, and closes it when dropped.
pub struct ReplicaPublisher {
    replica: Arc<LocalReplica>,
    /// The newest commit that a leader has told the program, until the entry is here.
    hint: Option<(String, (Index, Term))>,
    swept: Time,
}

impl ReplicaPublisher {
    /// `post` passes a request to the event loop.
    pub fn new(core: &Core, clock: Clock, post: impl Fn(ReplicaRequest) + Send + 'static) -> Self {
        let replica = LocalReplica {
            clock,
            epoch: AtomicU64::new(0),
            lease_end: AtomicU64::new(0),
            up_to_date_at: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            waiting: Mutex::new(0),
            progress: Condvar::new(),
            found: Mutex::default(),
            slots: Slots::default(),
            post: Mutex::new(Some(Box::new(post))),
            skips_wait: core.has_bug(SeededBug::LocalReadWithoutWait),
        };
        Self { replica: Arc::new(replica), hint: None, swept: Time(0) }
    }

    /// A reply fails only if the requester's timeout has passed.
    pub fn handle_request(&mut self, request: ReplicaRequest, core: &mut Core, now: Time) {
        let cluster = core.cluster_identity().map(|identity| identity.id.0);
        match request {
            ReplicaRequest::Attach(reply) => {
                self.publish(core, now);
                let _ = reply.try_send(Arc::clone(&self.replica));
            }
            ReplicaRequest::Find(name, reply) => _ = reply.try_send(core.find_database(&name)),
            ReplicaRequest::Leader(reply) => _ = reply.try_send(core.leader_address()),
            ReplicaRequest::Mark(reply) => {
                // A hint may be waiting.
                self.publish(core, now);
                let (Index(index), Term(term)) = core.committed_entry();
                let _ = reply.try_send(cluster.map(|cluster| CommitMark { cluster, index, term }));
            }
            ReplicaRequest::Replay(mark, reply) => {
                let entry = (cluster == Some(mark.cluster)).then_some((Index(mark.index), Term(mark.term)));
                let _ = reply.try_send(entry.map(|entry| core.handle_known_commit(entry, now).min(entry.0)));
            }
            ReplicaRequest::Hint(leader, entry) => {
                if self.hint.as_ref().is_none_or(|(_, known)| *known < entry) {
                    self.hint = Some((leader, entry));
                }
            }
        }
    }

    /// Call this after each step of the core, before its effects are carried out.
    pub fn publish(&mut self, core: &mut Core, now: Time) {
        self.hint.take_if(|(leader, entry)| !core.handle_commit_hint(leader, *entry, now));
        let (replica, status) = (&*self.replica, core.replica_status());
        let has_applied = update(&replica.applied, status.applied.0);
        let is_timeless = core.has_bug(SeededBug::LocalLeaseWithoutClock);
        let lease_end = status.lease_end.map_or(0, |end| if is_timeless { u64::MAX } else { end.0 });
        let led_until = if lease_end == 0 { replica.lease_end.load(SeqCst).min(now.0) } else { 0 };
        let known = replica.up_to_date_at.load(SeqCst).max(led_until);
        update(&replica.up_to_date_at, known.max(status.up_to_date_at.unwrap_or_default().0));
        update(&replica.lease_end, lease_end);
        let has_switched = replica.is_readable() != (status.is_readable && !status.is_damaged);
        if has_switched {
            replica.epoch.fetch_add(1, SeqCst);
        }
        if has_applied || has_switched {
            self.wake();
        }
        if status.is_damaged {
            replica.slots.revoke_all();
        }
        core.expect_local_readers(now);
        if now.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = now;
            replica.slots.release_idle();
        }
    }

    fn wake(&self) {
        if *lock(&self.replica.waiting) > 0 {
            self.replica.progress.notify_all();
        }
    }
}

impl Drop for ReplicaPublisher {
    fn drop(&mut self) {
        self.replica.lease_end.store(0, SeqCst);
        self.replica.epoch.store(CLOSED, SeqCst);
        lock(&self.replica.post).take();
        self.wake();
        // The next node in the directory reuses the page file.
        self.replica.slots.revoke_all();
    }
}

/// Returns whether the value is new. An equal one is not stored, so that readers keep the cache line.
fn update(place: &AtomicU64, value: u64) -> bool {
    place.load(SeqCst) != value && place.swap(value, SeqCst) != value
}
