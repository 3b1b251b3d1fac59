//! Recovery plan: which files belong to the log, what must be repaired, or why not to start. Nothing is
//! changed here: the result is a plan, or an error before any change.
//!
//! A start succeeds wherever every entry that can have been acknowledged is still there, even where C refuses. With
//! auto-recovery it also succeeds where a crash of C can have lost the end of the log. Bytes of a segment that do not become part
//! of the log stay in a file `corrupt-...`, unless they are all zero. Error texts begin with C's; the expected and the
//! found value follow.

mod closed;
mod loss;
mod open;
#[cfg(test)]
mod tests;
mod unmarked;

pub use loss::Loss;

use super::names::{self, FileName, SnapshotName};
use super::segment::{BatchInfo, Behind, Segment, behind, may_be_torn};
use super::{Class, FormatError};
use crate::base::{Entry, EntryKind, Index, Payload, Term};
use crate::codec::command;

/// The files of a directory, by their kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// Unfinished files, to be deleted.
    pub temporary: Vec<String>,
    /// Snapshot files whose counterpart is missing, after an interrupted creation or deletion.
    pub orphans: Vec<String>,
    /// Whole snapshots, the newest first in C's order: term before index before time.
    pub snapshots: Vec<SnapshotFiles>,
    /// Closed segments: name, first and last index; by first index, the longer one first.
    pub closed: Vec<(String, Index, Index)>,
    /// Open segments, by their counter.
    pub open: Vec<String>,
    /// The term and index in the name of each `lacking-*` file: the last entry of a loss.
    pub lacking: Vec<(Term, Index)>,
    /// The highest time of any snapshot.
    pub newest_time: u64,
    /// A timestamp later than that in any existing `corrupt-...` name.
    pub aside_ns: u64,
}

/// A snapshot whose two files are there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFiles {
    /// Term, index and time in its name.
    pub name: SnapshotName,
    /// The name of the data file.
    pub data: String,
    /// The size of the data file. An empty one makes the snapshot invalid.
    pub size: u64,
}

impl Listing {
    /// Sorts the files of a directory by their kind.
    pub fn new(files: &[(String, u64)]) -> Self {
        let mut listing = Self::default();
        let size_of = |wanted: &str| files.iter().find(|(name, _)| name == wanted).map(|&(_, size)| size);
        let mut open = Vec::new();
        for (name, _) in files {
            let kind = FileName::parse(name);
            if let FileName::SnapshotMeta(snapshot) | FileName::SnapshotData(snapshot) = kind {
                listing.newest_time = listing.newest_time.max(snapshot.time);
            }
            match kind {
                FileName::Temporary | FileName::Probe => listing.temporary.push(name.clone()),
                FileName::Open(counter) => open.push((counter, name.clone())),
                FileName::Closed(first, last) => listing.closed.push((name.clone(), first, last)),
                FileName::SnapshotData(_) if size_of(&names::meta_name(name)).is_none() => {
                    listing.orphans.push(name.clone());
                }
                FileName::SnapshotMeta(snapshot) => {
                    let data = names::data_name(name).to_owned();
                    match size_of(&data) {
                        Some(size) => listing.snapshots.push(SnapshotFiles { name: snapshot, data, size }),
                        None => listing.orphans.push(name.clone()),
                    }
                }
                FileName::Lacking(term, index) => listing.lacking.push((term, index)),
                FileName::Corrupt => listing.aside_ns = listing.aside_ns.max(aside_time(name)),
                FileName::SnapshotData(_) | FileName::Metadata(_) | FileName::Lock | FileName::Other => {}
            }
        }
        listing.snapshots.sort_by_key(|files| std::cmp::Reverse(files.name));
        listing.closed.sort_by_key(|(name, first, last)| (*first, std::cmp::Reverse(*last), name.clone()));
        open.sort_unstable();
        listing.open = open.into_iter().map(|(_, name)| name).collect();
        listing
    }
}

fn aside_time(name: &str) -> u64 {
    let time = name.strip_prefix("corrupt-").and_then(|rest| rest.split('-').next());
    time.and_then(|time| time.parse::<u64>().ok()).map_or(0, |time| time.saturating_add(1))
}

/// An entry without its index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEntry {
    /// The term of the leader that created it.
    pub term: Term,
    pub kind: EntryKind,
    /// The bytes in the file.
    pub payload: Payload,
}

/// The readable content of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// The name of the file.
    pub name: String,
    pub size: u64,
    /// The entries of the good batches from the start.
    pub entries: Vec<StoredEntry>,
    pub batches: Vec<BatchInfo>,
    /// Where the last good batch ends.
    pub used: u64,
    /// The defect that ended the reading; `Ok` at the end of the file.
    pub end: Result<(), FormatError>,
    /// Whether there is nothing but zeros in it, or nothing at all.
    pub blank: bool,
    /// Whether nothing but zeros follows `used`.
    pub tail_zero: bool,
    /// Whether the file begins with a valid format word.
    pub format_good: bool,
    /// Batches from the defect on, as far as they can be found.
    pub behind: Vec<Behind>,
    /// Whether the defect may be a sector that was never written.
    may_be_torn: bool,
}

impl SegmentFile {
    /// Copies the content that was decoded from `bytes`.
    pub fn new(name: &str, segment: &Segment<'_>, bytes: &[u8]) -> Self {
        let mut file = Self::with_all_marks(name, segment, bytes);
        file.forget_foreign_marks();
        file
    }

    fn with_all_marks(name: &str, segment: &Segment<'_>, bytes: &[u8]) -> Self {
        let entries = segment.entries.iter().map(|entry| StoredEntry {
            term: entry.term,
            kind: entry.kind,
            payload: command::split(entry.kind, entry.payload),
        });
        Self {
            name: name.to_owned(),
            size: bytes.len() as u64,
            entries: entries.collect(),
            batches: segment.batches.clone(),
            used: segment.used,
            end: segment.end.clone(),
            blank: segment.blank,
            tail_zero: segment.tail_zero,
            format_good: segment.format_good,
            behind: match segment.end {
                Ok(()) => Vec::new(),
                Err(_) => behind(bytes, segment.used),
            },
            may_be_torn: segment.end.is_err() && may_be_torn(bytes, segment.used),
        }
    }

    /// A file that consists of these batches, without a defect.
    pub fn whole(name: &str, size: u64, entries: Vec<StoredEntry>, batches: Vec<BatchInfo>) -> Self {
        let whole = Segment { batches, used: size, tail_zero: true, format_good: true, ..Segment::default() };
        let mut file = Self { size, entries, ..Self::with_all_marks(name, &whole, &[]) };
        file.forget_foreign_marks();
        file
    }

    /// Bytes of all payloads.
    pub fn payload_bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.payload.len()).sum()
    }

    /// Drops the payloads of commands; their lengths and fingerprints stay.
    pub fn forget_commands(&mut self) {
        for entry in self.entries.iter_mut().filter(|entry| entry.kind == EntryKind::Command) {
            entry.payload = entry.payload.without_bytes();
        }
    }

    fn defect(&self) -> String {
        self.end.as_ref().map_or_else(|error| error.text.clone(), |()| String::new())
    }

    /// Whether no entry was ever written to it: it is blank, or was prepared for the first one.
    pub fn unused(&self) -> bool {
        self.blank || (self.format_good && self.entries.is_empty() && self.tail_zero)
    }

    fn malformed(&self) -> bool {
        self.end.as_ref().is_err_and(|error| error.class == Class::Malformed)
    }
}

/// A closed segment, with the indexes in its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    pub first: Index,
    pub last: Index,
    pub file: SegmentFile,
}

/// All segments of a directory, in the order of [`Listing`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    pub closed: Vec<ClosedSegment>,
    pub open: Vec<SegmentFile>,
}

/// Options of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoverySettings {
    /// Whether to start even if a closed segment lacks entries that its name includes.
    pub auto_recovery: bool,
    /// The timestamp for new `corrupt-...` names, in nanoseconds. It is later than that in any existing one.
    pub aside_ns: u64,
}

/// One change of the directory. They are carried out in order, each durable before the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Keeps a copy under another name, before the file is truncated.
    Copy {
        from: String,
        /// The name of the copy.
        to: String,
    },
    /// Like [`RecoveryStep::Copy`], when only the last write is torn, as after a power failure. The node starts even if
    /// the disk is too full for this copy.
    CopyTorn {
        from: String,
        to: String,
        /// Where the last good batch ends.
        used: u64,
    },
    /// Truncates a segment after its last good batch and renames it accordingly.
    Cut {
        name: String,
        len: u64,
        /// Its new name; may be the old one.
        to: String,
    },
    Rename {
        from: String,
        to: String,
    },
    /// Deletes a file without content, or whose content another file has, too.
    Unlink {
        name: String,
    },
}

/// A log that a node can start with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPlan {
    /// The index of the first entry; of the next one when there is none.
    pub first_index: Index,
    /// The entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The closed segments that will hold them.
    pub closed: Vec<(Index, Index)>,
    pub steps: Vec<RecoveryStep>,
    /// Descriptions of the repairs.
    pub notes: Vec<String>,
    /// Entries that must once have followed these, and are lost.
    pub loss: Option<Loss>,
}

impl LogPlan {
    /// The last index; that before `first_index` when there is no entry.
    pub fn last_index(&self) -> Index {
        self.entries.last().map_or(self.first_index.prev(), |entry| entry.index)
    }

    /// The entry at `index`.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let at = usize::try_from(index.0.checked_sub(self.first_index.0)?).ok()?;
        self.entries.get(at)
    }
}

/// Selects the part of `log` that follows `snapshot`. The segments whose position in the log is certain must extend to
/// `reach`, the index of a newer snapshot that is damaged.
///
/// # Errors
/// The reason why this log cannot be used; the C library's message first, where C has one.
pub fn plan_log(
    log: &Log,
    snapshot: Option<&SnapshotFiles>,
    reach: Index,
    settings: RecoverySettings,
) -> Result<LogPlan, FormatError> {
    let mut planner =
        Planner { log, snapshot, settings, plan: LogPlan::default(), cut_off: None, certain: Index(0) };
    planner.closed()?;
    planner.certain = planner.next().prev();
    planner.open()?;
    if planner.certain < reach {
        let text = format!("expected closed segments up to index {reach}, found up to {}", planner.certain);
        return Err(FormatError::new(Class::Corrupt, text));
    }
    planner.finish()
}

struct Planner<'a> {
    log: &'a Log,
    snapshot: Option<&'a SnapshotFiles>,
    settings: RecoverySettings,
    plan: LogPlan,
    /// The reason why later open segments have no known position in the log.
    cut_off: Option<FormatError>,
    /// The last entry whose index is confirmed by a file name or a mark, and not just by counting entries.
    certain: Index,
}

impl Planner<'_> {
    /// The index after the entries that are in the plan so far.
    fn next(&self) -> Index {
        self.plan.last_index().next()
    }

    fn snapshot_index(&self) -> Index {
        self.snapshot.map_or(Index(0), |snapshot| snapshot.name.index)
    }

    /// Starts over: the log has no entries before `next`.
    fn restart_at(&mut self, next: Index) {
        self.plan.first_index = next;
        self.plan.entries.clear();
        self.plan.closed.clear();
    }

    /// Appends the first `count` entries of a segment.
    fn take(&mut self, file: &SegmentFile, count: usize) {
        let first = self.next();
        for stored in file.entries.iter().take(count) {
            let StoredEntry { term, kind, payload } = stored.clone();
            let index = self.next();
            self.plan.entries.push(Entry { index, term, kind, payload });
        }
        self.plan.closed.push((first, self.plan.last_index()));
    }

    fn aside_name(&mut self, name: &str) -> String {
        let aside = names::corrupt_name(self.settings.aside_ns, name);
        self.settings.aside_ns = self.settings.aside_ns.saturating_add(1);
        aside
    }

    fn put_aside(&mut self, name: &str, why: &str) {
        let to = self.aside_name(name);
        self.plan.notes.push(format!("{name} quarantined as {to}: {why}"));
        self.plan.steps.push(RecoveryStep::Rename { from: name.to_owned(), to });
    }

    fn copy_aside(&mut self, file: &SegmentFile, why: &str, is_torn: bool) {
        let from = file.name.clone();
        let to = self.aside_name(&file.name);
        self.plan.notes.push(format!("{from} copied to {to} and truncated after its last good batch: {why}"));
        self.plan.steps.push(match is_torn {
            true => RecoveryStep::CopyTorn { from, to, used: file.used },
            false => RecoveryStep::Copy { from, to },
        });
    }

    fn unlink(&mut self, name: &str) {
        self.plan.steps.push(RecoveryStep::Unlink { name: name.to_owned() });
    }

    fn finish(self) -> Result<LogPlan, FormatError> {
        let last = self.plan.last_index();
        if last < self.snapshot_index() {
            return Err(self.behind_snapshot(last));
        }
        if self.snapshot.is_none()
            && let Some(first) = self.plan.entries.first()
            && first.kind != EntryKind::Change
        {
            let text =
                format!("entry 1: expected a configuration (type 3), found type {}", first.kind.code());
            return Err(FormatError::new(Class::Malformed, text));
        }
        Ok(self.plan)
    }

    fn behind_snapshot(&self, last: Index) -> FormatError {
        let text = format!(
            "last entry on disk has index {last}, which is behind last snapshot's index {}",
            self.snapshot_index()
        );
        FormatError::new(Class::Corrupt, text)
    }
}
