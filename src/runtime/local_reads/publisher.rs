//! The event loop's side of local reads.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use dqlite_os::access::replica::{Bucket, Field, ReadState};

use super::processes::Processes;
use super::slot::Slots;
use super::{CommitMark, LocalReplica, ReplicaRequest};
use crate::base::{Index, Term, Time, lock};
use crate::consensus::SeededBug;
use crate::node::Core;
use crate::node::stats::ReplicaStatus;
use crate::runtime::os::clock::Clock;

/// How often a busy node takes back the versions that readers keep between transactions.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// Readers report a read once per interval, and a follower holds a lease for this long after each report.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const LEASE_WANTED: Duration = Duration::from_secs(3);

/// If more entries than this arrive at once, they are not scanned, and all databases count as changed.
const SCANNED_MAX: u64 = 1024;

/// Whether other processes may begin transactions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Admission {
    /// The databases may be far behind those of the last run.
    Replaying,
    Open,
    Draining,
}

/// Keeps a [`LocalReplica`] up to date, and closes it when dropped.
pub struct ReplicaPublisher {
    replica: Arc<LocalReplica>,
    /// Created when another process first connects.
    processes: Option<Processes>,
    admission: Admission,
    /// The newest commit that a leader has reported to the program. It is kept until the entry arrives here.
    hint: Option<(String, (Index, Term))>,
    /// The node's term at the last scan, and the last entry whose change was published.
    scanned: (Term, Index),
    swept: Time,
}

impl ReplicaPublisher {
    /// `holds_leases`: whether the node requests read leases as a follower. `post` passes a request to the
    /// event loop.
    pub fn new(
        core: &Core,
        clock: Clock,
        holds_leases: bool,
        post: impl Fn(ReplicaRequest) + Send + 'static,
    ) -> Self {
        let state = ReadState::default();
        state.set(Field::ReportReadsAt, if holds_leases { 0 } else { u64::MAX });
        let replica = LocalReplica {
            clock,
            state,
            has_reported_read: AtomicBool::new(false),
            waiting: Mutex::new(0),
            progress: Condvar::new(),
            accept_writer: Default::default(),
            found: Mutex::default(),
            slots: Slots::default(),
            post: Mutex::new(Some(Box::new(post))),
            skips_wait: core.has_bug(SeededBug::LocalReadWithoutWait),
        };
        Self {
            replica: Arc::new(replica),
            processes: None,
            admission: Admission::Replaying,
            hint: None,
            scanned: Default::default(),
            swept: Time(0),
        }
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
                // Apply any pending commit hint first.
                self.publish(core, now);
                let (Index(index), Term(term)) = core.committed_entry();
                let _ = reply.try_send(cluster.map(|cluster| CommitMark { cluster, index, term }));
            }
            ReplicaRequest::Replay(mark, reply) => {
                let entry = (cluster == Some(mark.cluster)).then_some((Index(mark.index), Term(mark.term)));
                let _ = reply.try_send(entry.map(|entry| core.handle_known_commit(entry, now).min(entry.0)));
            }
            ReplicaRequest::Replayed => self.admission = self.admission.max(Admission::Open),
            ReplicaRequest::WantLease => {
                self.set(Field::ReportReadsAt, now.after(REPORT_INTERVAL).0);
                self.replica.has_reported_read.store(false, SeqCst);
                if self.replica.is_readable() {
                    core.want_read_lease(now.after(LEASE_WANTED), now);
                }
            }
            ReplicaRequest::Hint(leader, entry) => {
                if self.hint.as_ref().is_none_or(|(_, known)| *known < entry) {
                    self.hint = Some((leader, entry));
                }
            }
        }
    }

    /// Serves a connection of another process from now on.
    pub fn serve_process(&mut self, socket: UnixStream, core: &Core) -> io::Result<()> {
        let processes = match &mut self.processes {
            Some(processes) => processes,
            none => none.insert(Processes::new(&self.replica.state, core.page_store().map(Arc::as_ref))?),
        };
        processes.serve(socket, &self.replica)
    }

    /// Stops other processes from beginning further transactions here. Returns whether open ones are still
    /// worth waiting for.
    pub fn drain(&mut self, now: Time) -> bool {
        self.admission = Admission::Draining;
        self.set(Field::AdmitsProcesses, 0);
        self.processes.as_ref().is_some_and(|processes| processes.has_active_transactions(now))
    }

    /// The process has few descriptors left: those of other processes' idle connections are freed.
    pub fn handle_descriptor_shortage(&mut self, now: Time) {
        if let Some(processes) = &mut self.processes {
            processes.close_idle(now);
        }
    }

    /// Passes the connection of a writer in another process to the program, or closes it if the program
    /// accepts no writers.
    pub fn pass_writer_on(&self, socket: UnixStream) {
        if let Some(accept) = self.replica.accept_writer.get() {
            accept(socket);
        }
    }

    /// Call this after each step of the core, before its effects are carried out.
    pub fn publish(&mut self, core: &mut Core, now: Time) {
        self.hint.take_if(|(leader, entry)| !core.handle_commit_hint(leader, *entry, now));
        let mut status = core.replica_status();
        let applied = Index(self.replica.applied());
        let is_readable = status.is_readable && !status.is_damaged;
        if !is_readable {
            status.lease = None;
        }
        let has_switched = self.replica.is_readable() != is_readable;
        self.publish_changes(core, &status, applied);
        self.set(Field::Applied, status.applied.0);
        // Start a new epoch if the applied index went back: the indexes that readers know may be reused for
        // other entries.
        let epochs = u64::from(has_switched) + 2 * u64::from(status.applied < applied);
        self.set(Field::Epoch, self.replica.state.get(Field::Epoch) + epochs);
        self.publish_lease(core, &status, now);
        if let Some(witness) = status.witness {
            self.set(Field::NodeId, witness.node);
        }
        self.set(Field::FollowedTerm, status.witness.map_or(0, |witness| witness.term));
        if status.applied != applied || has_switched {
            self.wake();
        }
        if status.is_damaged {
            self.replica.slots.revoke_all();
        }
        if has_switched && !is_readable {
            core.want_read_lease(now, now);
        }
        core.expect_local_readers(now);
        if now.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = now;
            self.replica.slots.release_idle();
        }
    }

    /// Notes which databases the new entries change. Entries after `applied` are scanned again unless there
    /// is a lease, since they may have been replaced.
    fn publish_changes(&mut self, core: &Core, status: &ReplicaStatus, applied: Index) {
        let (term, scanned) = self.scanned;
        let scanned =
            if status.lease.is_some() && term == status.term { scanned } else { scanned.min(applied) };
        let last = status.lease.map_or(status.applied, |lease| lease.index.max(status.applied));
        let note = |bucket, index| self.states().for_each(|state| state.note_change(bucket, index));
        if last.0.saturating_sub(scanned.0) > SCANNED_MAX {
            note(None, last.0);
        } else {
            for index in scanned.0 + 1..=last.0 {
                core.find_change(Index(index), |name| note(name.map(Bucket::of), index));
            }
        }
        self.scanned = (status.term, last);
    }

    fn publish_lease(&mut self, core: &Core, status: &ReplicaStatus, now: Time) {
        let mut known = self.replica.state.get(Field::UpToDateAt).min(now.0);
        if let Some(lease) = status.lease {
            self.set(Field::LeaseIndex, lease.index.0);
            known = known.max(if lease.index <= status.applied { lease.end.0 } else { 0 });
        }
        let is_timeless = core.has_bug(SeededBug::LocalLeaseWithoutClock);
        self.set(Field::LeaseEnd, status.lease.map_or(0, |it| if is_timeless { u64::MAX } else { it.end.0 }));
        known = known.max(status.up_to_date_at.unwrap_or_default().0);
        self.set(Field::UpToDateAt, known);
        if known > 0 || status.is_ready_leader {
            self.admission = self.admission.max(Admission::Open);
        }
        self.set(Field::AdmitsProcesses, u64::from(self.admission == Admission::Open));
    }

    fn set(&self, field: Field, value: u64) {
        self.states().for_each(|state| state.set(field, value));
    }

    /// The shared and the private state. The shared one is updated first, so that other processes see
    /// whatever a reader in this process has seen.
    fn states(&self) -> impl Iterator<Item = &ReadState> {
        self.processes.iter().map(Processes::state).chain([&self.replica.state])
    }

    fn wake(&self) {
        if *lock(&self.replica.waiting) > 0 {
            self.replica.progress.notify_all();
        }
    }
}

impl Drop for ReplicaPublisher {
    fn drop(&mut self) {
        self.states().for_each(ReadState::close);
        lock(&self.replica.post).take();
        self.wake();
        // The next node in the directory reuses the page file.
        self.replica.slots.revoke_all();
    }
}
