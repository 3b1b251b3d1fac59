//! Estimates: the disk space that a snapshot would take and free, in each form.

use super::SPARE_SEGMENTS;
use crate::base::{FileUsage, SLOT_BYTES};
use crate::engine::DataSize;
use crate::format::page_table::ADDRESS_BYTES;
use crate::node::effect::SnapshotForm;
use crate::pages::{MemoryBudget, PageUsage};

/// A snapshot is worthwhile if it frees at least `1 / GAIN_DIVISOR` of the bytes that it writes. It is never
/// worthwhile if it frees less than that fraction of a segment.
const GAIN_DIVISOR: u64 = 8;

/// The size of a page table: an address for each page, and the first page of each database.
pub(in crate::node) fn table_bytes(data: DataSize) -> u64 {
    (data.bytes / (SLOT_BYTES / ADDRESS_BYTES) as u64).saturating_add(data.databases * SLOT_BYTES as u64)
}

/// What is known of all users of the disk at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskUsage {
    pub(super) files: FileUsage,
    pub(super) pages: Option<PageUsage>,
    pub(super) budget: Option<MemoryBudget>,
    pub(super) data: DataSize,
    /// Bytes of entries since the newest snapshot.
    pub(super) uncovered: u64,
}

impl DiskUsage {
    /// Chooses the form of the next snapshot: the C library's, if that fits and leaves space for a page table
    /// afterwards. Otherwise a page table, if that fits or is smaller.
    pub(super) fn form(&self) -> SnapshotForm {
        let pages = self.cost(SnapshotForm::Pages);
        let table = self.cost(SnapshotForm::Table);
        let freed = self.files.snapshot.saturating_add(self.uncovered);
        let left = self.usable().checked_sub(pages).map(|left| left.saturating_add(freed));
        let is_too_large = if self.fits(SnapshotForm::Table) {
            left.is_none_or(|left| left < table)
        } else {
            left.is_none() && table < pages
        };
        let is_table = self.needs_table() || (self.budget.is_some() && is_too_large);
        if is_table { SnapshotForm::Table } else { SnapshotForm::Pages }
    }

    /// Whether the memory budget asks for a page table, however much space is free.
    fn needs_table(&self) -> bool {
        self.budget.is_some_and(|budget| budget.wants_table(self.data.bytes))
    }

    /// The free space that is needed for a snapshot in this form, plus spare segments for the log.
    fn ample(&self, form: SnapshotForm) -> u64 {
        self.need(form).saturating_add(SPARE_SEGMENTS * self.files.segment)
    }

    /// The form in which to store a leader's snapshot of this data, and the space that it takes.
    pub(super) fn intake(&self) -> (SnapshotForm, u64) {
        let bytes = self.data.bytes;
        if self.budget.is_none() {
            return (SnapshotForm::Pages, bytes);
        }
        // The pages go to the page file in either form.
        let twice = bytes.saturating_mul(2);
        if self.needs_table() || self.usable().saturating_add(self.files.obsolete) < twice {
            (SnapshotForm::Table, bytes)
        } else {
            (SnapshotForm::Pages, twice)
        }
    }

    /// The free space below which obsolete files are deleted.
    pub(super) fn wanted(&self) -> u64 {
        self.ample(if self.needs_table() { SnapshotForm::Table } else { SnapshotForm::Pages })
    }

    /// Whether a snapshot should begin while space is short: it fits, and frees enough or would not fit much longer.
    pub(super) fn is_due(&self, form: SnapshotForm) -> bool {
        let Some(slack) = self.usable().checked_sub(self.cost(form)) else { return false };
        let is_short = self.usable() < self.ample(form);
        is_short && self.gain(form) >= (self.cost(form) / GAIN_DIVISOR).min(slack).max(self.gain_min())
    }

    /// Whether to try a snapshot that does not seem to fit. It will be compressed, so an uncompressed predecessor says
    /// nothing about its size, and waiting only lets the log take the space.
    pub(super) fn may_fit_compressed(&self, form: SnapshotForm) -> bool {
        form == SnapshotForm::Pages && self.files.needs_compression && !self.fits(form) && self.uncovered > 0
    }

    /// The snapshot to try after a write was refused, whether it seems to fit or not. `failed`: the form of
    /// the last attempt, if that failed. `is_unexplained`: the refusal may have had another cause.
    pub(super) fn last_resort(
        &self,
        failed: Option<SnapshotForm>,
        is_unexplained: bool,
    ) -> Option<SnapshotForm> {
        let has_choice = self.budget.is_some() && !self.needs_table();
        // Try a full snapshot first: a failed page table leaves its pages in the page file, and so less space
        // for the other form.
        let first = if has_choice && !self.fits(self.form()) { SnapshotForm::Pages } else { self.form() };
        let form = match failed.filter(|form| has_choice && *form == first) {
            Some(SnapshotForm::Pages) => SnapshotForm::Table,
            Some(SnapshotForm::Table) => SnapshotForm::Pages,
            None => first,
        };
        let worthwhile = if is_unexplained { self.cost(form) / GAIN_DIVISOR } else { 0 };
        // Fall back to a page table: it frees the whole previous snapshot, which a full snapshot would only
        // replace by one as large.
        let forms = [form].into_iter().chain((has_choice && !is_unexplained).then_some(SnapshotForm::Table));
        forms.into_iter().find(|form| self.gain(*form) >= worthwhile.max(self.gain_min()))
    }

    /// Bytes of entries that may be applied while a snapshot is written. The log may reserve two segments meanwhile.
    pub(super) fn allowance(&self, form: SnapshotForm) -> u64 {
        self.files.free.saturating_sub(self.need(form).saturating_add(2 * self.files.segment)) / 2
    }

    /// Bytes of entries after which the next snapshot still fits, if it does now. Each may take space in the log and the
    /// page file, and add to the snapshot.
    pub(super) fn share(&self) -> u64 {
        self.usable().checked_sub(self.cost(self.form())).map_or(u64::MAX, |slack| slack / 3)
    }

    /// Bytes of entries until the next round.
    pub(super) fn interval(&self) -> u64 {
        (self.share() / 2).clamp(self.gain_min() / 4, self.files.segment)
    }

    pub(super) fn fits(&self, form: SnapshotForm) -> bool {
        self.cost(form) <= self.usable()
    }

    /// Whether a snapshot now has noticeably more headroom than an earlier attempt, which needed `cost` of
    /// `usable` bytes.
    pub(super) fn fits_better(&self, form: SnapshotForm, usable: u64, cost: u64) -> bool {
        let now = self.usable().saturating_add(cost);
        let then = usable.saturating_add(self.cost(form));
        now.saturating_sub(then) >= self.gain_min()
    }

    /// The space that a snapshot can use.
    pub(super) fn usable(&self) -> u64 {
        self.files.free.saturating_add(self.files.reserved)
    }

    /// Committed pages that are only in memory; without a report, as many as the budget allows.
    fn unwritten(&self) -> u64 {
        let at_most = self.budget.map_or(0, |budget| self.data.bytes.min(budget.bytes as u64));
        self.pages.map_or(at_most, |pages| pages.unwritten)
    }

    /// Upper estimate of the space that a snapshot takes before it frees any.
    pub(super) fn cost(&self, form: SnapshotForm) -> u64 {
        match (form, self.files.snapshot) {
            (SnapshotForm::Table, _) => table_bytes(self.data).saturating_add(self.unwritten()),
            (SnapshotForm::Pages, 0) => self.data.bytes,
            // The newest one may be compressed. So is the next one, unless there is plenty of space.
            (SnapshotForm::Pages, newest) => self.data.bytes.min(newest.saturating_add(self.uncovered)),
        }
    }

    /// [`Self::cost`], plus the space for pages that have yet to be spilled.
    fn need(&self, form: SnapshotForm) -> u64 {
        match form {
            SnapshotForm::Pages => self.cost(form).saturating_add(self.unwritten()),
            SnapshotForm::Table => self.cost(form),
        }
    }

    /// The space that becomes obsolete through a snapshot, beyond what replaces the newest one.
    fn gain(&self, form: SnapshotForm) -> u64 {
        let size = if form == SnapshotForm::Table { table_bytes(self.data) } else { self.cost(form) };
        let for_tables = self.pages.map_or(0, |pages| pages.for_tables);
        [self.uncovered, self.files.straddling, for_tables, self.files.snapshot.saturating_sub(size)]
            .into_iter()
            .fold(0, u64::saturating_add)
    }

    pub(super) fn gain_min(&self) -> u64 {
        self.files.segment / GAIN_DIVISOR
    }
}
