//! Salvage plan: how far the log can be replayed from each snapshot, also in a directory with which no node would start.
//!
//! `recovery` decides where entries belong. Where it refuses a log, this drops segments from the end until it accepts
//! the rest, so an entry is never applied at an index that a starting node would not assign to it.

use std::borrow::Cow;

use super::Class;
use super::names::{self, FileName};
use super::recovery::{
    self, Listing, Log, LogPlan, RecoverySettings, RecoveryStep, SegmentFile, SnapshotFiles,
};
use crate::base::Index;

const SETTINGS: RecoverySettings = RecoverySettings { auto_recovery: true, aside_ns: 0 };

/// A snapshot, or the beginning of the log, and the entries that follow without a gap.
#[derive(Clone, Debug)]
pub struct ReplayPlan {
    pub snapshot: Option<SnapshotFiles>,
    /// The segments in order, by their present names, each with its first and last usable entry.
    pub segments: Vec<(String, Index, Index)>,
    pub last: Index,
    /// The last entry of which the directory has any trace.
    pub known: Index,
    /// Why entries after `last` are missing, if any are.
    pub gap: Option<String>,
    /// The segment that ends with an unfinished write, if there is one.
    pub torn: Option<String>,
}

impl ReplayPlan {
    /// The last entry of its snapshot; 0 without one.
    pub fn start(&self) -> Index {
        self.snapshot.as_ref().map_or(Index(0), |files| files.name.index)
    }
}

/// The plans for all snapshots, the newest first; then for the log alone, and for data files without their metadata.
pub fn plans(files: &[(String, u64)], listing: &Listing, log: &Log) -> Vec<ReplayPlan> {
    let orphans = files.iter().filter(|(name, _)| listing.orphans.contains(name));
    let half = |(data, size): &(String, u64)| match FileName::parse(data) {
        FileName::SnapshotData(name) => Some(SnapshotFiles { name, data: data.clone(), size: *size }),
        _ => None,
    };
    let halves: Vec<SnapshotFiles> = orphans.filter_map(half).collect();
    // A single file of a snapshot does not prove that its entries existed here: an interrupted transfer leaves one,
    // too.
    let ends = listing.snapshots.iter().map(|it| it.name.index).chain(log.closed.iter().map(|it| it.last));
    let known = ends.max().unwrap_or_default();
    let candidates = listing.snapshots.iter().map(Some).chain([None]).chain(halves.iter().map(Some));
    let plans = candidates.map(|snapshot| {
        let newer = listing.snapshots.iter().filter(|other| Some(other.name) > snapshot.map(|it| it.name));
        let reach = newer.map(|other| other.name.index).max().unwrap_or_default();
        describe(listing, log, snapshot, accepted(log, snapshot, reach), known)
    });
    plans.filter(|plan| plan.last > Index(0)).collect()
}

/// The plan for the longest prefix of the log that recovery accepts, and the reason why it refused the whole log.
/// `reach` is the index of a newer snapshot, which an open segment without marks may follow.
fn accepted(log: &Log, snapshot: Option<&SnapshotFiles>, reach: Index) -> (LogPlan, Option<String>) {
    let mut log = Cow::Borrowed(log);
    let mut refusal = None;
    loop {
        let reach = if log.open.is_empty() { Index(0) } else { reach };
        match recovery::plan_log(&log, snapshot, reach, SETTINGS) {
            Ok(plan) => return (plan, refusal),
            Err(error) => refusal = refusal.or(Some(error.text)),
        }
        if !shorten(log.to_mut()) {
            let first_index = snapshot.map_or(Index(0), |files| files.name.index).next();
            return (LogPlan { first_index, ..LogPlan::default() }, refusal);
        }
    }
}

/// Drops the damaged tail of the last segment, or else the whole segment. Returns `false` if no segment was left.
fn shorten(log: &mut Log) -> bool {
    let Some(file) = log.open.pop() else { return log.closed.pop().is_some() };
    if file.end.is_err() && !file.entries.is_empty() {
        log.open.push(SegmentFile::whole(&file.name, file.used, file.entries, file.batches));
    }
    true
}

fn describe(
    listing: &Listing,
    log: &Log,
    snapshot: Option<&SnapshotFiles>,
    (plan, refusal): (LogPlan, Option<String>),
    known: Index,
) -> ReplayPlan {
    let last = plan.last_index();
    let term = plan.entries.last().map(|entry| entry.term).or(snapshot.map(|files| files.name.term));
    let lacking = listing.lacking.iter().filter(|lost| **lost > (term.unwrap_or_default(), last));
    let known = lacking
        .map(|(_, index)| *index)
        .chain(plan.loss.as_ref().map(|loss| loss.last))
        .fold(known, Index::max);
    let is_renamed = |file: &SegmentFile| {
        plan.steps.iter().any(|step| matches!(step, RecoveryStep::Rename { from, .. } if *from == file.name))
    };
    // The planner detects such damage by the marks of this library's batches. The C library's batches have no marks, so
    // check here.
    let has_unplaced = |file: &&SegmentFile| {
        (is_renamed(file) && !file.entries.is_empty())
            || lacks_start_or_end(file)
            || file.behind.iter().any(|it| it.good && it.mark.is_none())
    };
    let incomplete = log.closed.iter().filter(|segment| segment.last > last).map(|segment| &segment.file);
    let unplaced = incomplete.chain(log.open.iter().filter(has_unplaced)).next();
    let gap = refusal
        .or_else(|| plan.loss.as_ref().map(|loss| loss.why.clone()))
        .or_else(|| unplaced.map(defect))
        .or_else(|| (last < known).then(|| "no segment has them".to_owned()));
    let torn = log.open.iter().find(|file| !file.tail_zero && !file.blank).map(|file| file.name.clone());
    let segments = plan.closed.iter().map(|&(first, last)| (present_name(&plan, first, last), first, last));
    ReplayPlan { snapshot: snapshot.cloned(), segments: segments.collect(), last, known, gap, torn }
}

/// Whether an open segment has lost its beginning or its end. Recovery treats that as an unfinished write, as C does,
/// but it is also what a bad sector or an interrupted copy leaves.
fn lacks_start_or_end(file: &SegmentFile) -> bool {
    let is_cut = file.end.as_ref().is_err_and(|error| error.class == Class::Io);
    !file.blank && (!file.format_good || (is_cut && !file.tail_zero))
}

fn defect(file: &SegmentFile) -> String {
    match &file.end {
        Err(error) if !file.tail_zero => format!("{}: {error}", file.name),
        _ => format!("{} is incomplete, or follows a gap", file.name),
    }
}

/// The current name of the file that the plan would turn into the closed segment with these entries.
fn present_name(plan: &LogPlan, first: Index, last: Index) -> String {
    let closed = names::closed_name(first, last);
    let source = plan.steps.iter().find_map(|step| match step {
        RecoveryStep::Cut { name: from, to, .. } | RecoveryStep::Rename { from, to } => {
            (*to == closed).then_some(from)
        }
        RecoveryStep::Copy { .. } | RecoveryStep::CopyTorn { .. } | RecoveryStep::Unlink { .. } => None,
    });
    source.cloned().unwrap_or(closed)
}
