//! Export: writes one database of a stopped node's directory as a SQLite file, from a snapshot and the log.
//!
//! The directory is only read. Pages go straight to the file, so memory holds one segment and a few words per
//! page. A directory may allow several replay plans. The one that reaches the highest index is used,
//! preferably one with an intact snapshot.

mod output;
mod snapshot;

use std::cmp::Reverse;
use std::ffi::CStr;
use std::fs::{self, File, TryLockError};
use std::path::Path;

use crate::base::{EntryKind, Index};
use crate::disk::{Disk, RealDisk};
use crate::format::names::LOCK;
use crate::format::recovery::Listing;
use crate::format::salvage::{self, ReplayPlan};
use crate::format::{outvoted, segment};
use crate::storage::loader::read_log;
use crate::storage::records;
use output::Output;
use snapshot::Trust;

/// Maximum number of names or page numbers that a finding lists.
const LISTED_MAX: usize = 20;

/// What to export.
#[derive(Clone, Copy, Debug)]
pub struct Export<'a> {
    pub directory: &'a Path,
    pub database: &'a [u8],
    /// The last entry to apply; `None` for the end of the log.
    pub position: Option<Index>,
    /// The file to create.
    pub target: &'a Path,
}

/// The kind of a message that an export reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The last entry that was applied; the text has it in decimal digits.
    Position(Index),
    /// A harmless leftover that any stop of a node may cause.
    Note,
    /// A damaged file, and what is missing from the export as a result.
    Damage,
    /// The reason why no file was written.
    Error,
}

impl Finding {
    /// Its name in the C API.
    pub fn name(self) -> &'static CStr {
        match self {
            Self::Position(_) => c"position",
            Self::Note => c"note",
            Self::Damage => c"damage",
            Self::Error => c"error",
        }
    }
}

/// Why a replay plan produced no file.
enum Failure {
    /// The plan's source files are unusable. Another plan may succeed.
    Source(String),
    /// No other plan would succeed either, so none is tried.
    Final(String),
}

/// The result of running one replay plan.
struct Replayed {
    last: Index,
    /// Why the replay ended before its plan did.
    stopped: Option<String>,
}

impl Export<'_> {
    /// Writes the file, without a sync. Returns whether it was written.
    pub fn run(&self, mut report: impl FnMut(Finding, String)) -> bool {
        let written = Output::create(self.target, self.database).and_then(|mut output| {
            self.write(&mut output, &mut report).inspect_err(|_| {
                // The original error is more useful than a failure to clean up.
                let _ = fs::remove_file(self.target);
            })
        });
        written.map_err(|text| report(Finding::Error, text)).is_ok()
    }

    /// The names of all databases at the position. The target is only scratch space, and is deleted again.
    pub fn databases(&self) -> Result<Vec<Vec<u8>>, String> {
        let mut output = Output::create(self.target, self.database)?;
        let written = self.write(&mut output, &mut |_, _| {});
        fs::remove_file(self.target).map_err(|error| format!("{}: {error}", self.target.display()))?;
        let names: Vec<Vec<u8>> = output.databases().map(<[u8]>::to_vec).collect();
        // The export of each database reports what else is wrong.
        if names.is_empty() { written.map(|()| names) } else { Ok(names) }
    }

    fn write(&self, output: &mut Output, report: &mut impl FnMut(Finding, String)) -> Result<(), String> {
        let place = self.directory.display();
        let mut disk =
            RealDisk::open(self.directory).map_err(|error| format!("{place}: {error}"))?.read_only();
        let _lock = lock(&mut disk, self.directory)?;
        let files = disk.list().map_err(|error| format!("{place}: {error}"))?;
        let listing = Listing::new(&files);
        let log = read_log(&mut disk, &listing, &files).map_err(|error| format!("{place}: {error}"))?;
        let plans = salvage::plans(&files, &listing, &log);
        let has_log = !log.closed.is_empty() || log.open.iter().any(|file| !file.blank);
        drop(log);
        let earliest = plans.iter().map(ReplayPlan::start).min().ok_or_else(|| match has_log {
            true => format!("{place} has neither a snapshot nor the beginning of its log"),
            false => format!("{place} has no log and no snapshot: the data directory of a node expected"),
        })?;
        if let Some(position) = self.position.filter(|position| *position < earliest) {
            return Err(format!("position {position} is too early: the oldest snapshot is at {earliest}"));
        }
        let record = records::read_outvoted(&mut disk);
        if let Some(record) = record.filter(|it| it.database.is_empty() || it.database == self.database) {
            report(Finding::Damage, outvoted::describe(&record));
        }
        for (plan, trust) in self.ways(&plans, &listing) {
            match self.replay(&mut disk, plan, trust, output) {
                Ok(replayed) => return self.finish(plan, trust, replayed, output, report),
                Err(Failure::Source(text)) if has_metadata(plan, &listing) => report(Finding::Damage, text),
                Err(Failure::Source(text)) => {
                    report(Finding::Note, format!("{text}; it has no metadata, and is ignored"))
                }
                Err(Failure::Final(text)) => return Err(text),
            }
        }
        Err(format!("no snapshot of {place} can be read, and its log does not begin with entry 1"))
    }

    /// The plans to try, best first, each with the level of verification of its snapshot.
    fn ways<'p>(&self, plans: &'p [ReplayPlan], listing: &Listing) -> Vec<(&'p ReplayPlan, Trust)> {
        let usable = || plans.iter().filter(|plan| plan.start() <= self.end_of(plan));
        let checked = usable().filter(|plan| has_metadata(plan, listing)).map(|plan| (plan, Trust::Checked));
        let unchecked = usable().filter(|plan| plan.snapshot.is_some()).map(|plan| (plan, Trust::Unchecked));
        let mut ways: Vec<_> = checked.chain(unchecked).collect();
        ways.sort_by_key(|(plan, _)| Reverse(self.end_of(plan)));
        ways
    }

    fn end_of(&self, plan: &ReplayPlan) -> Index {
        self.position.map_or(plan.last, |position| position.min(plan.last))
    }

    fn replay(
        &self,
        disk: &mut RealDisk,
        plan: &ReplayPlan,
        trust: Trust,
        output: &mut Output,
    ) -> Result<Replayed, Failure> {
        output.clear()?;
        if let Some(files) = &plan.snapshot {
            snapshot::copy(disk, files, trust, output)?;
        }
        let mut last = plan.start();
        let end = self.end_of(plan);
        for (name, first, segment_end) in &plan.segments {
            let segment_end = end.min(*segment_end);
            if segment_end <= last {
                continue;
            }
            match apply_segment(disk, name, (*first, segment_end), &mut last, output) {
                Err(Failure::Source(text)) => {
                    return Ok(Replayed { last, stopped: Some(format!("{name}: {text}")) });
                }
                applied => applied?,
            }
        }
        match (trust, output.unreadable_pages().len()) {
            (Trust::Checked, count @ 1..) => {
                Err(Failure::Source(format!("{count} pages of the page file cannot be read")))
            }
            _ => Ok(Replayed { last, stopped: None }),
        }
    }

    fn finish(
        &self,
        plan: &ReplayPlan,
        trust: Trust,
        Replayed { last, stopped }: Replayed,
        output: &Output,
        report: &mut impl FnMut(Finding, String),
    ) -> Result<(), String> {
        match (stopped.or(plan.gap.clone()), self.position) {
            (_, Some(position)) if position == last => {}
            (Some(why), _) => {
                let end = plan.known.max(plan.last);
                let range =
                    if end > last { format!("{} to {end}", last.next()) } else { format!("after {last}") };
                report(Finding::Damage, format!("the entries {range} are missing: {why}"));
            }
            (None, Some(position)) => {
                return Err(format!("position {position} is too late: the log ends at {last}"));
            }
            (None, None) => {
                let torn = plan.torn.iter().map(|name| {
                    format!("{name} ends with a write that is unfinished or damaged, and is left out")
                });
                torn.for_each(|text| report(Finding::Note, text));
            }
        }
        if !output.has_database()? {
            let name = |name: &[u8]| format!("'{}'", String::from_utf8_lossy(name));
            let others = listed(output.databases().map(name));
            return Err(format!(
                "there is no database {} at position {last}; found {others}",
                name(self.database)
            ));
        }
        let unreadable = output.unreadable_pages();
        if unreadable.len() > 0 {
            let pages = listed(unreadable.map(|no| no.to_string()));
            report(Finding::Damage, format!("these pages are missing, and are zeros in the file: {pages}"));
        } else if let Some(files) = plan.snapshot.as_ref()
            && trust == Trust::Unchecked
        {
            report(
                Finding::Damage,
                format!("nothing replaces {}: its pages were used unchecked, and may be wrong", files.data),
            );
        }
        report(Finding::Position(last), last.to_string());
        Ok(())
    }
}

fn has_metadata(plan: &ReplayPlan, listing: &Listing) -> bool {
    plan.snapshot.as_ref().is_none_or(|files| listing.snapshots.contains(files))
}

/// Applies the entries of a segment that come after `last`, and advances `last` with each.
fn apply_segment(
    disk: &mut RealDisk,
    name: &str,
    (first, end): (Index, Index),
    last: &mut Index,
    output: &mut Output,
) -> Result<(), Failure> {
    let bytes = disk.read_all(name).map_err(|error| Failure::Source(error.to_string()))?;
    let segment = segment::decode(&bytes);
    for (index, entry) in (first.0..=end.0).map(Index).zip(&segment.entries) {
        if index == last.next() {
            if entry.kind == EntryKind::Command {
                output.apply(entry.payload)?;
            }
            *last = index;
        }
    }
    match segment.end {
        _ if *last == end => Ok(()),
        Ok(()) => Err(Failure::Source(format!("entry {} expected, found none", last.next()))),
        Err(error) => Err(Failure::Source(error.text)),
    }
}

/// Keeps nodes out of the directory, without creating or changing a file. A directory without a lock file has
/// no running node.
fn lock(disk: &mut RealDisk, directory: &Path) -> Result<Option<File>, String> {
    let file = disk.open(LOCK).ok();
    match file.as_ref().map(File::try_lock_shared) {
        Some(Err(TryLockError::WouldBlock)) => {
            Err(format!("{} is in use: stop its node, or make a backup instead", directory.display()))
        }
        // Some read-only file systems have no locks.
        _ => Ok(file),
    }
}

fn listed(items: impl ExactSizeIterator<Item = String>) -> String {
    let count = items.len();
    let text = items.take(LISTED_MAX).collect::<Vec<_>>().join(", ");
    match count.checked_sub(LISTED_MAX) {
        Some(more @ 1..) => format!("{text} and {more} more"),
        _ if count == 0 => "none".to_owned(),
        _ => text,
    }
}
