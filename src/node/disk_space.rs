//! The owner of disk space: knows what the log, the snapshots and the page file hold, and decides what to free next.
//!
//! It works in rounds. One begins at the start, after each snapshot or deletion, whenever the disk has
//! refused a write, when the log has grown by a fraction of the free space, and on request. A round takes
//! these steps in order, and ends once enough is free:
//!
//! 1. Measure.
//! 2. Delete obsolete files.
//! 3. Return the page file's free slots to the file system.
//! 4. Write a snapshot, in the form that fits. It makes the log and the last snapshot obsolete for the next round.
//! 5. End old readers that keep replaced pages, if a write was refused.
//!
//! A snapshot needs space before it frees any. So it begins while it still fits, and writers wait for a round
//! or a snapshot once they have used their share of the rest. After a refused write a snapshot is tried
//! whatever the estimate says: the size after compression is unknown, and a quota does not show in the free
//! space. For the same reason, a snapshot that seemed to fit and was refused is tried again at once.

mod snapshot_cost;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use super::effect::SnapshotForm;
use crate::base::{FileUsage, SpaceRequest};
use crate::engine::DataSize;
use crate::pages::{MemoryBudget, PageUsage};
use snapshot_cost::DiskUsage;
pub(super) use snapshot_cost::table_bytes;

/// Segments that should stay free beside the space for the next snapshot.
const SPARE_SEGMENTS: u64 = 4;

/// A step that [`DiskSpace`] requests. Except for a snapshot, its result must be reported before the next
/// step is issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceStep {
    /// For the log writer. Report: [`DiskSpace::handle_files`].
    Files(SpaceRequest),
    /// The page file returns its free slots. Report: [`DiskSpace::handle_pages`].
    Pages,
    Snapshot(SnapshotForm),
}

/// The rest of the node, as far as a decision depends on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Situation {
    pub data: DataSize,
    /// A snapshot may begin.
    pub may_snapshot: bool,
    /// A new snapshot would cover more entries than the newest one.
    pub has_new_entries: bool,
    /// The pause after a failed snapshot has not ended.
    pub is_backing_off: bool,
}

/// The report that a round waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Measuring,
    Deleting,
    Sweeping,
    Remeasuring,
    /// The log releases its preallocated space for this snapshot.
    Unreserving(SnapshotForm),
}

/// Why a round is wanted, in ascending urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Growth,
    Refusal,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    stage: Stage,
    cause: Cause,
    /// A write was refused although there seemed to be enough free space: the round takes all steps.
    is_unexplained: bool,
}

/// A snapshot that is being written.
#[derive(Clone, Copy, Debug)]
struct Writing {
    form: SnapshotForm,
    /// Bytes of the entries that it covers, and the newest snapshot does not.
    covers: u64,
    /// The space that was available when it began. `cost` is the estimate of how much it needs.
    usable: u64,
    cost: u64,
}

/// The last reports.
#[derive(Debug, Default)]
struct Reports {
    files: Option<FileUsage>,
    /// This report only holds for its round, and for the snapshot that the round begins.
    pages: Option<PageUsage>,
    /// The size of the databases when the files were measured.
    data_bytes: u64,
}

/// How much the log has grown, and may grow.
#[derive(Debug, Default)]
struct Growth {
    /// Bytes of entries that were applied since the newest snapshot, and since the last report.
    uncovered: u64,
    unmeasured: u64,
    /// The value of `unmeasured` at which the next round begins.
    interval: u64,
    /// Bytes of entries that may be applied until that round has ended, or the snapshot that is being written.
    allowance: u64,
}

/// Tracks disk usage, and decides how to free space.
#[derive(Debug, Default)]
pub struct DiskSpace {
    budget: Option<MemoryBudget>,
    last: Reports,
    growth: Growth,
    round: Option<Round>,
    next_round: Option<Cause>,
    /// Bytes that a leader's snapshot is about to take.
    incoming: u64,
    writing: Option<Writing>,
    /// The last snapshot, if it failed.
    failed: Option<Writing>,
    /// The forms in which a snapshot was refused since the last success, although it seemed to fit.
    refused: Vec<SnapshotForm>,
    /// A snapshot in this form begins as soon as it may, before the log takes the space that a refusal has freed.
    urgent: Option<SnapshotForm>,
    /// The last round found too little space.
    is_short: bool,
    /// A write was refused, no step could help, and nothing was applied since.
    is_exhausted: bool,
    ends_readers: bool,
    steps: VecDeque<SpaceStep>,
}

impl DiskSpace {
    /// Creates the state, and begins the first round.
    pub fn new() -> Self {
        let mut space =
            Self { growth: Growth { allowance: u64::MAX, ..Growth::default() }, ..Self::default() };
        space.want_round(Cause::Growth);
        space
    }

    /// The node has a page file.
    pub fn set_budget(&mut self, budget: MemoryBudget) {
        self.budget = Some(budget);
    }

    pub fn poll_step(&mut self) -> Option<SpaceStep> {
        self.steps.pop_front()
    }

    /// Whether writers and spills must wait, since a snapshot needs the space that is left.
    pub fn holds_writers(&self) -> bool {
        (self.growth.allowance == 0 && (self.round.is_some() || self.writing.is_some()))
            || self.round.is_some_and(|round| matches!(round.stage, Stage::Unreserving(_)))
    }

    /// Whether the disk is full, and the node has found nothing more to free.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Whether old readers must end if they keep any part of the page file: since the last call a write was refused, and
    /// no other step could help.
    pub fn take_ends_readers(&mut self) -> bool {
        std::mem::take(&mut self.ends_readers)
    }

    /// Whether the free space is at least twice what the next snapshot needs. The log may then keep more
    /// entries than it has to.
    pub fn is_ample(&self, data: DataSize) -> bool {
        let disk_usage = self.disk_usage(data);
        !self.is_short && disk_usage.files.free / 2 >= disk_usage.wanted()
    }

    /// The space for entries that only clients need, after a snapshot that begins now: half of what the disk
    /// would have without them, beyond what [`Self::is_ample`] requires. The other half is for the host, and
    /// for the databases to grow.
    pub fn spare(&self, data: DataSize) -> u64 {
        let disk_usage = self.disk_usage(data);
        let without = disk_usage.files.free.saturating_add(disk_usage.files.obsolete);
        if self.is_short { 0 } else { (without / 2).saturating_sub(disk_usage.wanted()) }
    }

    /// Records that an entry of this size was applied.
    pub fn handle_applied(&mut self, bytes: u64) {
        self.growth.uncovered = self.growth.uncovered.saturating_add(bytes);
        self.growth.unmeasured = self.growth.unmeasured.saturating_add(bytes);
        self.growth.allowance = self.growth.allowance.saturating_sub(bytes);
        self.is_exhausted = false;
        if self.growth.unmeasured >= self.growth.interval && self.round.is_none() {
            self.want_round(Cause::Growth);
        }
    }

    /// Handles the new size of the databases after entries were applied. If they have shrunk while space is
    /// short, a round begins: a deletion is a small entry, but may let a snapshot fit before further writes
    /// take the space.
    pub fn handle_size(&mut self, data: DataSize) {
        if self.is_short
            && self.last.data_bytes.saturating_sub(data.bytes) >= self.disk_usage(data).gain_min().max(1)
        {
            self.last.data_bytes = data.bytes;
            self.growth.allowance = 0;
            self.want_round(Cause::Growth);
        }
    }

    /// Begins a round: other programs may have taken disk space.
    pub fn measure(&mut self) {
        self.want_round(Cause::Growth);
    }

    /// The disk has refused a write of the log or of the page file.
    pub fn handle_refused(&mut self) {
        self.want_round(Cause::Refusal);
    }

    /// The form for a snapshot that is due, or that a peer needs.
    pub fn form(&self, data: DataSize) -> SnapshotForm {
        self.disk_usage(data).form()
    }

    /// A snapshot of this node's databases begins.
    pub fn handle_snapshot_started(&mut self, form: SnapshotForm, data: DataSize) {
        let disk_usage = self.disk_usage(data);
        // The free space is known to be wrong, so writers get no share of it.
        self.growth.allowance = if self.urgent.take().is_some() { 0 } else { disk_usage.allowance(form) };
        self.last.pages = None;
        self.writing = Some(Writing {
            form,
            covers: self.growth.uncovered,
            usable: disk_usage.usable(),
            cost: disk_usage.cost(form),
        });
    }

    /// This node's own snapshot is installed, or has failed.
    pub fn handle_snapshot_ended(&mut self, is_installed: bool) {
        let Some(writing) = self.writing.take() else { return };
        self.failed = (!is_installed).then_some(writing);
        if is_installed {
            self.is_exhausted = false;
            self.refused.clear();
            self.growth.uncovered = self.growth.uncovered.saturating_sub(writing.covers);
        }
        self.want_round(Cause::Growth);
    }

    /// This node's own snapshot has run out of space. If it seemed to fit, the next attempt does not wait: it has the
    /// space of the obsolete files, and it is compressed.
    pub fn handle_snapshot_refused(&mut self) {
        if let Some(Writing { form, cost, usable, .. }) = self.writing
            && cost <= usable
            && !self.refused.contains(&form)
        {
            self.refused.push(form);
            self.urgent = Some(form);
        }
        self.handle_snapshot_ended(false);
    }

    /// A leader's snapshot of this size begins to arrive. Returns the form in which to store it.
    pub fn handle_intake(&mut self, bytes: u64) -> SnapshotForm {
        let (form, cost) = self.disk_usage(DataSize { bytes, databases: 1 }).intake();
        self.incoming = cost;
        self.want_round(Cause::Growth);
        form
    }

    /// The leader's snapshot could not be stored.
    pub fn handle_intake_failed(&mut self, lacks_space: bool) {
        self.want_round(if lacks_space || self.is_short { Cause::Refusal } else { Cause::Growth });
    }

    /// The leader's snapshot has replaced the log.
    pub fn handle_restored(&mut self) {
        self.growth.uncovered = 0;
        self.failed = None;
        self.refused.clear();
        self.urgent = None;
        if let Some(writing) = &mut self.writing {
            writing.covers = 0;
        }
        self.want_round(Cause::Growth);
    }

    /// The log writer has carried out its request, and reports the disk usage.
    pub fn handle_files(&mut self, files: FileUsage, situation: Situation) {
        let Some(mut round) = self.round else { return };
        self.last.files = Some(files);
        self.growth.unmeasured = 0;
        self.last.data_bytes = situation.data.bytes;
        let wanted = self.disk_usage(situation.data).wanted().saturating_add(self.incoming);
        let is_enough = files.free >= wanted;
        let follows_refusal = round.cause == Cause::Refusal || self.urgent.is_some();
        round.is_unexplained |= round.stage == Stage::Measuring && follows_refusal && is_enough;
        // The uncompressed snapshot may have left no space for its successor.
        if round.is_unexplained && files.needs_compression && self.failed.is_none() && self.writing.is_none()
        {
            self.urgent = self.urgent.or(Some(self.form(situation.data)));
        }
        let delete = SpaceRequest {
            wanted: if round.is_unexplained { u64::MAX } else { wanted },
            ..SpaceRequest::default()
        };
        match round.stage {
            Stage::Unreserving(form) => self.end_round(situation.may_snapshot.then_some(form), situation),
            _ if is_enough && !round.is_unexplained => {
                self.is_short = false;
                self.end_round(None, situation);
            }
            Stage::Measuring => self.take(round, Stage::Deleting, SpaceStep::Files(delete)),
            Stage::Deleting if self.budget.is_some() => self.take(round, Stage::Sweeping, SpaceStep::Pages),
            Stage::Deleting | Stage::Sweeping | Stage::Remeasuring => self.choose_snapshot(round, situation),
        }
    }

    /// The page file has returned its free slots.
    pub fn handle_pages(&mut self, pages: PageUsage) {
        if let Some(round) = self.round.filter(|round| round.stage == Stage::Sweeping) {
            self.last.pages = Some(pages);
            self.take(round, Stage::Remeasuring, SpaceStep::Files(SpaceRequest::default()));
        }
    }

    /// Decides whether to write a snapshot, and in which form. At this stage only a snapshot, or stopping
    /// readers, can free more space.
    fn choose_snapshot(&mut self, round: Round, situation: Situation) {
        self.is_short = true;
        let disk_usage = self.disk_usage(situation.data);
        self.urgent = self.urgent.filter(|_| situation.has_new_entries);
        if self.urgent.is_some() && situation.may_snapshot {
            return self.prepare_snapshot(round, self.urgent, situation);
        }
        let failed = self.failed;
        let form = match round.cause {
            Cause::Growth => Some(disk_usage.form()).filter(|form| {
                disk_usage.is_due(*form) || (failed.is_none() && disk_usage.may_fit_compressed(*form))
            }),
            Cause::Refusal => disk_usage.last_resort(failed.map(|it| it.form), round.is_unexplained),
        };
        // Skip the backoff if a snapshot has better chances now: writers would use up the space in the
        // meantime.
        let is_promising = |form| failed.is_some_and(|it| disk_usage.fits_better(form, it.usable, it.cost));
        let is_allowed = |form| !situation.is_backing_off || (disk_usage.fits(form) && is_promising(form));
        // Without new entries, a snapshot frees space only if a page table replaces a full snapshot.
        let is_useful = |form: &_| {
            situation.has_new_entries || (*form == SnapshotForm::Table && disk_usage.files.snapshot > 0)
        };
        let form = form.filter(is_useful);
        self.is_exhausted |= round.cause == Cause::Refusal && (form.is_none() || failed.is_some());
        self.ends_readers |= self.is_exhausted;
        self.prepare_snapshot(round, form.filter(|form| is_allowed(*form)), situation);
    }

    /// Ends the round with this snapshot, if it may begin. Where space is tight, the log first releases its reserve.
    fn prepare_snapshot(&mut self, round: Round, form: Option<SnapshotForm>, situation: Situation) {
        let disk_usage = self.disk_usage(situation.data);
        match form.filter(|_| situation.may_snapshot) {
            Some(form) if round.is_unexplained || disk_usage.allowance(form) == 0 => {
                let request = SpaceRequest { unreserves: true, ..SpaceRequest::default() };
                self.take(round, Stage::Unreserving(form), SpaceStep::Files(request));
            }
            form => self.end_round(form, situation),
        }
    }

    fn take(&mut self, round: Round, stage: Stage, step: SpaceStep) {
        self.round = Some(Round { stage, ..round });
        self.steps.push_back(step);
    }

    fn end_round(&mut self, snapshot: Option<SnapshotForm>, situation: Situation) {
        let disk_usage = self.disk_usage(situation.data);
        self.growth.interval = disk_usage.interval();
        if self.writing.is_none() {
            self.growth.allowance = disk_usage.share();
        }
        self.round = None;
        if snapshot.is_none() {
            self.last.pages = None;
        }
        if let Some(form) = snapshot {
            // Another round would let the log reserve space again. One follows the snapshot.
            self.next_round = None;
            self.steps.push_back(SpaceStep::Snapshot(form));
        } else if let Some(cause) = self.next_round.take() {
            self.want_round(cause);
        } else {
            self.incoming = 0;
        }
    }

    fn want_round(&mut self, cause: Cause) {
        if self.round.is_some() || (self.writing.is_some() && self.holds_writers()) {
            self.next_round = self.next_round.max(Some(cause));
        } else {
            let cause = self.next_round.take().map_or(cause, |waiting| waiting.max(cause));
            let round = Round { stage: Stage::Measuring, cause, is_unexplained: false };
            self.take(round, Stage::Measuring, SpaceStep::Files(SpaceRequest::default()));
        }
    }

    fn disk_usage(&self, data: DataSize) -> DiskUsage {
        let mut files = self.last.files.unwrap_or(FileUsage { free: u64::MAX, ..FileUsage::default() });
        // An entry takes space in the log, and its pages as much in the page file.
        let copies = if self.budget.is_some() { 2 } else { 1 };
        files.free = files.free.saturating_sub(self.growth.unmeasured.saturating_mul(copies));
        DiskUsage {
            files,
            pages: self.last.pages,
            budget: self.budget,
            data,
            uncovered: self.growth.uncovered,
        }
    }
}
