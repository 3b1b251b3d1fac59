//! Snapshots of this node's databases: starts them when the policy, a peer or the disk space needs one, and handles
//! their results. Another thread writes the files.
//!
//! A leader's databases may be ahead of its log on disk. Its snapshot pins their versions at once, but is written only
//! when the log has caught up with them.

use std::time::Duration;

use super::policy::{SnapshotPolicy, SnapshotSchedule};
use super::retention::{Compaction, KeepLog, Retention};
use crate::base::{Entry, Event, FileUsage, Index, SnapshotFailure, SpaceRequest, Term, Time};
use crate::codec::membership::SnapshotMeta;
use crate::consensus::Consensus;
use crate::consensus::membership::Placed;
use crate::engine::{DataSize, Databases};
use crate::node::disk_space::{DiskSpace, Situation, SpaceStep};
use crate::node::effect::{Effect, Outbox, SnapshotForm, SnapshotJob};
use crate::node::replica::DataReplica;
use crate::node::stats::Followed;
use crate::node::stats::Snapshots;
use crate::pages::{MemoryBudget, View};

/// Starts this node's snapshots, and compacts the log after them.
pub(in crate::node) struct Snapshotter {
    schedule: SnapshotSchedule,
    retention: Retention,
    space: DiskSpace,
    watch: SpaceWatch,
    /// If set, the next request for disk space trims the log to this many entries before the snapshot.
    shortened: Option<u64>,
    /// The snapshot that is being written, and the number of entries that are retained before it.
    in_flight: Option<(SnapshotMeta, u64)>,
    /// The size of its databases.
    data_bytes: u64,
    /// The job of that snapshot, until its last entry is durable here.
    waiting: Option<SnapshotJob>,
    /// The databases hold entries whose write has failed, or that are being erased, so a snapshot would be ahead of the log.
    lacks_applied: bool,
    /// The node stops, and begins no snapshot any more.
    stops: bool,
    /// The last entry that the C library cannot apply, if the log is to be dropped up to there.
    shed: Option<Index>,
    /// A seeded bug.
    ignores_transactions: bool,
    counts: Snapshots,
}

impl Snapshotter {
    /// The state after a snapshot at this entry, 0 for none.
    pub fn new(policy: SnapshotPolicy, keep: KeepLog, (index, term): (Index, Term)) -> Self {
        let schedule = SnapshotSchedule::new(policy, index, term);
        Self {
            schedule,
            retention: Retention::new(policy, keep),
            space: DiskSpace::new(),
            watch: SpaceWatch::default(),
            shortened: None,
            in_flight: None,
            data_bytes: 0,
            waiting: None,
            lacks_applied: false,
            stops: false,
            shed: None,
            ignores_transactions: false,
            counts: Snapshots::default(),
        }
    }

    /// Enables a seeded bug if `ignores` is set: a snapshot may begin within a transaction.
    pub fn ignoring_transactions(self, ignores: bool) -> Self {
        Self { ignores_transactions: ignores, ..self }
    }

    /// The next snapshot that covers this entry is due at once, and keeps no entries before it.
    pub fn shed_parts(&mut self, last: Index) {
        log::warn!(
            "the log has a transaction in parts: do not start the C library until a snapshot has replaced it"
        );
        self.shed = Some(last);
    }

    pub fn set_budget(&mut self, budget: MemoryBudget) {
        self.schedule.set_budget(budget);
        self.space.set_budget(budget);
    }

    pub fn space(&self) -> &DiskSpace {
        &self.space
    }

    /// For events that concern the disk space alone.
    pub fn space_mut(&mut self) -> &mut DiskSpace {
        &mut self.space
    }

    pub fn is_running(&self) -> bool {
        self.in_flight.is_some()
    }

    pub fn counts(&self) -> Snapshots {
        self.counts
    }

    /// The size of a snapshot's file before compression.
    pub fn snapshot_bytes(&self, data: DataSize) -> u64 {
        self.schedule.snapshot_bytes(data)
    }

    pub fn is_due(&self, replica: &DataReplica, consensus: &Consensus, data: DataSize) -> bool {
        let (index, term) = replica.applied();
        let waits =
            || consensus.awaits_entries() && self.schedule.may_wait(data) && self.space.is_ample(data);
        // The snapshot of an earlier run may cover the parts, and yet have kept them in the log.
        let again = self.counts.taken == 0;
        let sheds =
            self.shed.is_some_and(|last| last <= index) && self.schedule.is_useful(index, term, again);
        self.may_begin(replica) && (sheds || (self.schedule.is_due(index, term, data) && !waits()))
    }

    /// Whether a snapshot that is not due may begin and would be of use. `again`: even at the index of the
    /// newest one.
    pub fn is_wanted(&self, replica: &DataReplica, again: bool, now: Time) -> bool {
        let (index, term) = replica.applied();
        self.may_begin(replica) && self.schedule.is_wanted(index, term, again, now)
    }

    /// Whether a snapshot may begin. It may not within a transaction: a node that starts from such a snapshot
    /// would apply the transaction's end without its beginning.
    fn may_begin(&self, replica: &DataReplica) -> bool {
        !self.stops && !self.lacks_applied && (self.ignores_transactions || !replica.is_within_transaction())
    }

    pub fn handle_applied(&mut self, entry: &Entry, now: Time) {
        self.retention.handle_applied(entry.index, now);
        self.schedule.handle_applied(entry.index, entry.payload.len());
        self.space.handle_applied(entry.payload.len() as u64);
    }

    /// The log writer has freed the requested space, and reports the disk usage.
    pub fn handle_file_usage(&mut self, files: FileUsage, replica: &DataReplica, data: DataSize, now: Time) {
        let (index, term) = replica.applied();
        let may_snapshot = self.may_begin(replica) && self.schedule.is_useful(index, term, true);
        let has_new_entries = index > self.schedule.covered();
        let is_backing_off = self.schedule.is_backing_off(now);
        self.space.handle_files(files, Situation { data, may_snapshot, has_new_entries, is_backing_off });
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        if self.stops { None } else { self.watch.poll_timeout() }
    }

    pub fn handle_timeout(&mut self, now: Time) {
        if !self.stops && self.watch.handle_timeout(now) {
            self.space.measure();
        }
    }

    /// Compacts the part of the log that exceeds its share of the disk, as the next snapshot would. Follows
    /// [`Self::handle_file_usage`]. `followed`: as for [`Self::choose_trailing`].
    pub fn shorten_log(
        &mut self,
        files: FileUsage,
        consensus: &mut Consensus,
        followed: impl Iterator<Item = Followed>,
        data: DataSize,
        now: Time,
    ) {
        if !self.watch.handle_files(files, now)
            || self.is_running()
            || files.obsolete <= self.space.spare(data)
        {
            return;
        }
        let Some(meta) = consensus.snapshot().cloned() else { return };
        let end = meta.index.next().0;
        let before = consensus.first_index();
        let retained = Index(end.saturating_sub(self.retained(meta.index, consensus, data)));
        let first_kept = if self.space.is_ample(data) {
            followed.map(|it| it.next).fold(retained, Index::min)
        } else {
            retained
        };
        consensus.compact(meta, first_kept);
        if consensus.first_index() > before {
            self.shortened = Some(end.saturating_sub(consensus.first_index().0));
            self.space.measure();
        }
    }

    /// Takes the next steps that free disk space. Returns the form of a snapshot that has to start for that.
    pub fn free_space(&mut self, databases: &Databases, outbox: &mut Outbox) -> Option<SnapshotForm> {
        loop {
            match self.space.poll_step()? {
                SpaceStep::Files(request) => outbox
                    .push(Effect::FreeSpace(SpaceRequest { trailing: self.shortened.take(), ..request })),
                SpaceStep::Pages => {
                    if let Some(store) = databases.page_store() {
                        store.request_release();
                    }
                }
                SpaceStep::Snapshot(form) => return Some(form),
            }
        }
    }

    /// Starts a snapshot at the last applied entry.
    pub fn start(
        &mut self,
        form: SnapshotForm,
        replica: &DataReplica,
        databases: &Databases,
        consensus: &Consensus,
        outbox: &mut Outbox,
    ) {
        let (index, term) = replica.applied();
        let data = databases.size();
        let needs_table = databases.page_store().is_some_and(|store| store.budget().wants_table(data.bytes));
        if form == SnapshotForm::Table && !needs_table {
            log::warn!(
                "disk space is short: the snapshot at {index} is a page table, which the C library cannot read"
            );
        }
        let versions =
            databases.iter().map(|(_, it)| (it.database.name().to_vec(), it.database.pin(View::Committed)));
        let Placed { configuration, index: configuration_index } =
            consensus.committed_configuration().clone();
        let meta = SnapshotMeta { index, term, configuration, configuration_index };
        self.in_flight = Some((meta.clone(), self.retained(index, consensus, data)));
        self.data_bytes = data.bytes;
        self.space.handle_snapshot_started(form, data);
        self.schedule.handle_started(data);
        self.waiting = Some(SnapshotJob { meta, form, databases: versions.collect() });
        self.write_if_durable(consensus, outbox);
    }

    /// The number of entries that the retention keeps before a snapshot at `index`.
    fn retained(&self, index: Index, consensus: &Consensus, data: DataSize) -> u64 {
        if self.shed.is_some_and(|last| last <= index) {
            return 0;
        }
        let is_table = self.schedule.has_table(data.bytes);
        let spare_bytes = self.space.spare(data);
        let at = Compaction { index, data_bytes: data.bytes, is_table, spare_bytes };
        self.retention.trailing(at, |index| consensus.entry_shape(index).map(|(_, bytes)| bytes as u64))
    }

    /// Starts writing the pending snapshot once its last entry is durable, or abandons it if the log write
    /// has failed.
    pub fn follow_log(&mut self, consensus: &mut Consensus, outbox: &mut Outbox, now: Time) {
        self.write_if_durable(consensus, outbox);
        self.lacks_applied = consensus.may_lack_applied() || consensus.is_erasing();
        if self.lacks_applied && self.waiting.take().is_some() {
            self.handle_ended(
                Err("its last entries could not be written".to_owned().into()),
                consensus,
                outbox,
                now,
            );
        }
    }

    fn write_if_durable(&mut self, consensus: &Consensus, outbox: &mut Outbox) {
        if let Some(job) = self.waiting.take_if(|job| job.meta.index <= consensus.durable_commit_index()) {
            outbox.push(Effect::Snapshot(job));
        }
    }

    /// Number of log entries that must stay before the snapshot that is being written. `followed` has the
    /// next entry of each FOLLOW client. Those since the last snapshot stay while disk space is ample:
    /// otherwise a transaction that causes a snapshot would be deleted before anybody could read it. Sending one
    /// in parts can take longer than several snapshots, so its entries stay too.
    pub fn choose_trailing(
        &mut self,
        consensus: &Consensus,
        followed: impl Iterator<Item = Followed>,
        data: DataSize,
    ) -> u64 {
        let followed = if self.space.is_ample(data) {
            followed
                .filter(|it| it.is_within_parts || it.next > self.schedule.covered())
                .map(|it| it.next)
                .min()
        } else {
            None
        };
        let Some((meta, trailing)) = &mut self.in_flight else { return u64::MAX };
        if let Some(awaited) = consensus.first_awaited().into_iter().chain(followed).min() {
            *trailing = (*trailing).max(meta.index.0.saturating_add(1).saturating_sub(awaited.0));
        }
        *trailing
    }

    /// The snapshot is installed, so that the log can be compacted, or has failed.
    pub fn handle_ended(
        &mut self,
        result: Result<(), SnapshotFailure>,
        consensus: &mut Consensus,
        outbox: &Outbox,
        now: Time,
    ) {
        let Some((meta, trailing)) = self.in_flight.take() else { return };
        let index = meta.index;
        let term = meta.term;
        outbox.note(now, Event::SnapshotEnded, [index.0, u64::from(result.is_ok())]);
        if result.as_ref().is_err_and(|failure| failure.lacks_space) {
            self.space.handle_snapshot_refused();
        } else {
            self.space.handle_snapshot_ended(result.is_ok());
        }
        match result {
            Ok(()) => {
                consensus.compact(meta, Index(index.0.saturating_sub(trailing).saturating_add(1)));
                consensus.set_snapshot_size(self.data_bytes);
                self.schedule.handle_ended(Some((index, term)), now);
                self.counts.taken += 1;
                self.end_shedding(consensus.first_index());
                consensus.handle_space_available();
            }
            Err(_) if index < self.schedule.covered() => {
                log::info!("the snapshot at {index} is not needed: one of the leader covers more");
                self.schedule.handle_overtaken();
            }
            Err(SnapshotFailure { text, .. }) => {
                log::warn!("no snapshot at {index}, the log is not compacted: {text}");
                self.schedule.handle_ended(None, now);
                self.counts.failed += 1;
                // Otherwise each entry would cause another attempt.
                self.shed = None;
            }
        }
    }

    /// The log begins with this entry now.
    fn end_shedding(&mut self, first: Index) {
        if self.shed.take_if(|last| *last < first).is_some() {
            log::warn!(
                "a snapshot has replaced the transaction in parts: the C library can take this directory"
            );
        }
    }

    /// A snapshot is about to be sent to a peer.
    pub fn handle_sending(&mut self) {
        self.counts.sent += 1;
    }

    /// A leader's snapshot at this entry has replaced log and databases.
    /// Index 0 stands for an erased log.
    pub fn handle_restored(&mut self, index: Index, term: Term) {
        self.schedule.handle_restored(index, term);
        self.space.handle_restored();
        self.end_shedding(Index(u64::MAX));
        self.counts.received += u64::from(index > Index(0));
    }

    pub fn handle_stop(&mut self) {
        self.stops = true;
        self.in_flight = None;
        self.waiting = None;
    }
}

const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// An idle node wakes up to check the disk only if it could free more log than this.
const WATCHED_BYTES_MIN: u64 = 16 << 20;

/// Periodic check of the disk space while old log is kept. Other programs may fill the disk, and a quiet node has no other
/// reason to measure it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SpaceWatch {
    #[default]
    Off,
    Until(Time),
    Measuring,
}

impl SpaceWatch {
    pub fn poll_timeout(self) -> Option<Time> {
        if let Self::Until(time) = self { Some(time) } else { None }
    }

    /// Returns whether to measure now.
    pub fn handle_timeout(&mut self, now: Time) -> bool {
        let is_due = self.poll_timeout().is_some_and(|time| time <= now);
        if is_due {
            *self = Self::Measuring;
        }
        is_due
    }

    /// Returns whether the check has waited for this measurement.
    pub fn handle_files(&mut self, files: FileUsage, now: Time) -> bool {
        let next = self.poll_timeout().unwrap_or(now.after(WATCH_INTERVAL));
        let next = if files.obsolete > WATCHED_BYTES_MIN { Self::Until(next) } else { Self::Off };
        std::mem::replace(self, next) == Self::Measuring
    }
}
