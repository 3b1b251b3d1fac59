//! Export: writes databases of a stopped node's directory as SQLite files, from a snapshot and the log.
//!
//! The directory is only read. Pages go straight to the files, so memory holds one segment and a few words per
//! page. A directory may allow several replay plans. The one that reaches the highest index is used,
//! preferably one with an intact snapshot. It is replayed once for all databases. The next plan is tried only for
//! those that it cannot give.

mod output;
mod parts;
mod snapshot;

use std::cmp::Reverse;
use std::ffi::CStr;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use crate::base::{EntryKind, Index};
use crate::disk::{Disk, RealDisk};
use crate::format::names::LOCK;
use crate::format::recovery::Listing;
use crate::format::salvage::{self, ReplayPlan};
use crate::format::{outvoted, segment};
use crate::storage::loader::read_log;
use crate::storage::records;
use output::{Database, Output, Settled, Wanted};
use snapshot::Trust;

/// Maximum number of names or page numbers that a finding lists.
const LISTED_MAX: usize = 20;

/// The export of one database.
#[derive(Clone, Copy, Debug)]
pub struct Export<'a> {
    pub directory: &'a Path,
    pub database: &'a [u8],
    /// The last entry to apply; `None` for the end of the log.
    pub position: Option<Index>,
    /// The file to create.
    pub target: &'a Path,
}

/// The export of all databases.
#[derive(Clone, Copy, Debug)]
pub struct ExportAll<'a> {
    pub directory: &'a Path,
    /// The last entry to apply; `None` for the end of the log.
    pub position: Option<Index>,
    /// An empty folder for the files. The caller deletes it, with any files that the result does not list.
    pub folder: &'a Path,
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
        let source = Source { directory: self.directory, position: self.position };
        let written = output::create(self.target).and_then(|()| {
            let wanted = Wanted::One { name: self.database, file: self.target };
            let written = source.write(&mut Output::new(wanted), &mut report);
            written.inspect_err(|_| {
                // The original error is more useful than a failure to clean up.
                let _ = fs::remove_file(self.target);
            })
        });
        written.map_err(|text| report(Finding::Error, text)).is_ok()
    }
}

impl ExportAll<'_> {
    /// Writes the files, without a sync. Returns each database's name with its file; none after [`Finding::Error`].
    pub fn run(&self, mut report: impl FnMut(Finding, String)) -> Vec<(Vec<u8>, PathBuf)> {
        let source = Source { directory: self.directory, position: self.position };
        let mut output = Output::new(Wanted::All { folder: self.folder });
        if let Err(text) = source.write(&mut output, &mut report) {
            report(Finding::Error, text);
            return Vec::new();
        }
        output.written().map(|(name, path)| (name.to_vec(), path.to_owned())).collect()
    }
}

/// The directory, and the last entry to apply.
struct Source<'a> {
    directory: &'a Path,
    position: Option<Index>,
}

impl Source<'_> {
    fn write(&self, output: &mut Output<'_>, report: &mut impl FnMut(Finding, String)) -> Result<(), String> {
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
            false => format!("{place} has no log and no snapshot: expected the data directory of a node"),
        })?;
        if let Some(position) = self.position.filter(|position| *position < earliest) {
            return Err(format!("position {position} is too early: the oldest snapshot is at {earliest}"));
        }
        let record = records::read_outvoted(&mut disk);
        if let Some(record) = record.filter(|it| it.database.is_empty() || output.wants(&it.database)) {
            report(Finding::Damage, outvoted::describe(&record));
        }
        // The earliest state that a file has.
        let mut position: Option<Index> = None;
        for (plan, trust) in self.ways(&plans, &listing) {
            let failure = match self.replay(&mut disk, plan, trust, output) {
                Ok((replayed, Settled { databases, failure })) => {
                    if failure.is_none() || !databases.is_empty() {
                        let last = self.describe(plan, trust, replayed, &databases, report)?;
                        position = Some(position.map_or(last, |earlier| earlier.min(last)));
                    }
                    failure
                }
                Err(Failure::Source(text)) => Some(text),
                Err(Failure::Final(text)) => return Err(text),
            };
            match failure {
                Some(text) if has_metadata(plan, &listing) => report(Finding::Damage, text),
                Some(text) => report(Finding::Note, format!("{text}; it has no metadata, and is ignored")),
                None => return finish(position.unwrap_or_default(), output, report),
            }
        }
        let text = format!("no snapshot of {place} can be read, and its log does not begin with entry 1");
        let Some(position) = position else { return Err(text) };
        report(Finding::Damage, format!("databases may be missing: {text}"));
        finish(position, output, report)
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
        output: &mut Output<'_>,
    ) -> Result<(Replayed, Settled), Failure> {
        output.clear()?;
        if let Some(files) = &plan.snapshot {
            snapshot::copy(disk, files, trust, output)?;
        }
        let mut last = plan.start();
        let mut stopped = None;
        let end = self.end_of(plan);
        for (name, first, segment_end) in &plan.segments {
            let segment_end = end.min(*segment_end);
            if segment_end <= last {
                continue;
            }
            match apply_segment(disk, name, (*first, segment_end), &mut last, output) {
                Err(Failure::Source(text)) => {
                    stopped = Some(format!("{name}: {text}"));
                    break;
                }
                applied => applied?,
            }
        }
        Ok((Replayed { last, stopped }, output.settle(trust)?))
    }

    /// Reports what the databases of this replay lack. Returns the last entry that all of them have.
    fn describe(
        &self,
        plan: &ReplayPlan,
        trust: Trust,
        Replayed { last, stopped }: Replayed,
        databases: &[(Vec<u8>, Database)],
        report: &mut impl FnMut(Finding, String),
    ) -> Result<Index, String> {
        let entries_after = |last: Index| match plan.known.max(plan.last) {
            end if end > last => format!("the entries {} to {end}", last.next()),
            _ => format!("the entries after {last}"),
        };
        match (stopped.or(plan.gap.clone()), self.position) {
            (_, Some(position)) if position == last => {}
            (Some(why), _) => report(Finding::Damage, format!("{} are missing: {why}", entries_after(last))),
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
        let mut earliest = last;
        for (name, Database { unreadable, stopped, .. }) in databases {
            let name = quoted(name);
            if let Some((last, why)) = stopped {
                report(
                    Finding::Damage,
                    format!("database {name}: {} are missing: {why}", entries_after(*last)),
                );
                earliest = earliest.min(*last);
            }
            if !unreadable.is_empty() {
                let pages = listed(unreadable.iter().map(ToString::to_string));
                let text =
                    format!("database {name}: these pages are missing, and are zeros in the file: {pages}");
                report(Finding::Damage, text);
            }
        }
        if let Some(files) = plan.snapshot.as_ref()
            && databases.iter().any(|(_, database)| database.unreadable.is_empty())
            && trust == Trust::Unchecked
        {
            report(
                Finding::Damage,
                format!("nothing replaces {}: its pages were used unchecked, and may be wrong", files.data),
            );
        }
        Ok(earliest)
    }
}

/// Reports the position of the files. Fails if there is none.
fn finish(last: Index, output: &Output<'_>, report: &mut impl FnMut(Finding, String)) -> Result<(), String> {
    if output.written().next().is_none() {
        let Some(name) = output.only_name() else {
            return Err(format!("there is no database at position {last}"));
        };
        let others = listed(output.names().map(quoted));
        return Err(format!("there is no database {} at position {last}; found {others}", quoted(name)));
    }
    report(Finding::Position(last), last.to_string());
    Ok(())
}

fn quoted(name: &[u8]) -> String {
    format!("'{}'", String::from_utf8_lossy(name))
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
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let bytes = disk.read_all(name).map_err(|error| Failure::Source(error.to_string()))?;
    let segment = segment::decode(&bytes);
    for (index, entry) in (first.0..=end.0).map(Index).zip(&segment.entries) {
        if index == last.next() {
            if entry.kind == EntryKind::Command {
                output.apply(entry.payload, name, *last)?;
            }
            *last = index;
        }
    }
    match segment.end {
        _ if *last == end => Ok(()),
        Ok(()) => Err(Failure::Source(format!("expected entry {}, found none", last.next()))),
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
