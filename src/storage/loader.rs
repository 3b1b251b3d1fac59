//! Loader: reads the whole data directory, decides, then repairs it and closes the open segments of the last
//! run. If it refuses the start, the directory stays as it was.
//!
//! Each payload has its own allocation. After a start a node has no more payloads in memory than while it
//! runs, and reads the others when it needs them.

mod bootstrap;
mod choice;
mod loss;
mod read;
mod repair;
#[cfg(test)]
mod tests;
mod vote;

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use super::records::{self, FoundLog, History, RecoveryEntry};
use crate::base::{Entry, EntryKind, Index, NodeId, PageAddress, Term};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::disk::{Disk, is_full};
use crate::format::metadata::Metadata;
use crate::format::names::SnapshotName;
use crate::format::recovery::{Listing, LogPlan, RecoverySettings, SnapshotFiles};
use crate::format::snapshot::SnapshotDatabase;
use crate::format::{Class, FormatError};
use crate::pages::StoredPage;
use choice::{Start, choose};

pub use bootstrap::{RESTORED_AT, begin_with, bootstrap, check, make_new, prepare};
pub use read::{log as read_log, snapshot as read_snapshot};
pub(super) use vote::stored_vote;

/// Advice for a directory that cannot be repaired. It may hold the only copy of the data.
const ADVICE: &str =
    "restore the file, or replace this node if the others have a leader; else keep its files";

/// The refusal of a lone node whose directory has begun to join a cluster under another ID.
const HALF_ERASED: &str = "this directory was joining a cluster under a new ID, and a part of its log may be erased: \
    start the node under that ID, or use the copy of the log in the newest folder dropped-N; \
    if the log has been restored, recovered or used since, delete the file erasing";

/// Options of a start.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// Whether to start even if a closed segment lacks entries that its name includes.
    pub auto_recovery: bool,
    pub id: NodeId,
    /// The wall clock, for the names of quarantined files.
    pub wall_ns: u64,
}

/// The snapshot to start from. `P` represents a page: see [`LoadedPage`].
#[derive(Clone, Debug)]
pub struct LoadedSnapshot<P = Arc<[u8]>> {
    pub meta: SnapshotMeta,
    /// The time in its name: it breaks ties and has no other meaning.
    pub time: u64,
    /// The name of its data file.
    pub file: String,
    /// The checksum of the data as they were read, if the files have none. The C library writes none unless it compresses.
    pub unconfirmed_checksum: Option<u32>,
    /// Whether the data file is a page table.
    pub is_table: bool,
    /// All databases, page by page.
    pub databases: Vec<SnapshotDatabase<P>>,
}

impl<P> LoadedSnapshot<P> {
    /// Whether a checksum in its files covers the data.
    pub fn has_checksum(&self) -> bool {
        self.unconfirmed_checksum.is_none()
    }

    /// Its name, if it has a page table.
    pub fn table_name(&self) -> Option<SnapshotName> {
        self.is_table.then_some(SnapshotName {
            term: self.meta.term,
            index: self.meta.index,
            time: self.time,
        })
    }
}

/// The representation of a page that is loaded from a page table.
pub trait LoadedPage: Sized {
    /// A page whose image the table has.
    fn held(image: Arc<[u8]>) -> Self;
    /// A page in the page file; `None` if this type can only hold images.
    fn evicted(address: PageAddress) -> Option<Self>;
}

impl LoadedPage for Arc<[u8]> {
    fn held(image: Arc<[u8]>) -> Self {
        image
    }

    fn evicted(_: PageAddress) -> Option<Self> {
        None
    }
}

impl LoadedPage for StoredPage {
    fn held(image: Arc<[u8]>) -> Self {
        image.into()
    }

    fn evicted(address: PageAddress) -> Option<Self> {
        Some(Self::Evicted(address))
    }
}

/// For a caller that needs no page.
impl LoadedPage for () {
    fn held(_: Arc<[u8]>) {}

    fn evicted(_: PageAddress) -> Option<Self> {
        Some(())
    }
}

/// The state of a node in its data directory.
#[derive(Clone, Debug)]
pub struct Loaded<P = Arc<[u8]>> {
    /// The current term: never below that of any entry or the snapshot.
    pub term: Term,
    /// The vote in that term; 0 when there is none.
    pub voted_for: NodeId,
    /// The version of the newest metadata file; 0 when there is none.
    pub metadata_version: u64,
    /// The snapshot before the log.
    pub snapshot: Option<LoadedSnapshot<P>>,
    /// The index of the first of `entries`; of the next entry when there is none. May lie before the
    /// snapshot's index: those entries are for followers that lag and must not be applied again.
    pub first_index: Index,
    /// The log. Where it is long, the first commands of it are on disk only
    /// ([`crate::base::Payload::is_in_memory`]).
    pub entries: Vec<Entry>,
    /// The last index of log and snapshot; 0 when both are empty.
    pub last_index: Index,
    /// The term of the entry at `last_index`.
    pub last_term: Term,
    /// The newest configuration of log and snapshot; without nodes when there is none. If that makes this node the only
    /// voter and lost entries have added others, this is the newest configuration among the lost entries instead.
    pub configuration: Configuration,
    /// The index of that configuration; 0 when there is none.
    pub configuration_index: Index,
    /// Whether it is known to be committed.
    pub configuration_committed: bool,
    /// The closed segments that hold `entries`.
    pub closed_segments: Vec<(Index, Index)>,
    /// The highest time in the name of any snapshot; a new one needs a higher time.
    pub newest_snapshot_time: u64,
    /// Descriptions of repairs, for the log file.
    pub notes: Vec<String>,
    /// Term and index of the last entry that this node had and lost, if its log is still shorter than that.
    pub lacks: Option<(Term, Index)>,
    /// The recovery that voids the directory's [records], if no node has started since.
    pub recovery: Option<RecoveryEntry>,
    /// The last of the lost entries that this recovery gives up.
    pub given_up: Option<Index>,
    /// Whether the last entry is that of a recovery, even if a node has started since.
    pub ends_with_recovery: bool,
    /// Whether a crash has interrupted the erasure of this log.
    pub is_being_erased: bool,
}

impl<P> Loaded<P> {
    /// The highest term of log and snapshot; after a recovery it is not the last.
    pub fn highest_term(&self) -> Term {
        highest_term(&self.entries, self.snapshot.as_ref())
    }
}

fn highest_term<P>(entries: &[Entry], snapshot: Option<&LoadedSnapshot<P>>) -> Term {
    let terms = entries.iter().map(|entry| entry.term);
    terms.chain(snapshot.map(|snapshot| snapshot.meta.term)).max().unwrap_or_default()
}

/// The reason why a start is refused. Shows the C library's message first, without `raft_start(): ` or `raft_init(): `.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadError {
    text: String,
    lacks_space: bool,
}

impl LoadError {
    fn new(text: impl fmt::Display) -> Self {
        Self { text: format!("io: {text}"), lacks_space: false }
    }

    /// Whether the disk or a quota has refused an operation. Another attempt may succeed, since a start deletes
    /// obsolete files if a repair is refused.
    pub fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    fn disk(operation: &str, name: &str, error: &std::io::Error) -> Self {
        Self { lacks_space: is_full(error), ..Self::new(format_args!("{operation} {name}: {error}")) }
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for LoadError {}

impl From<std::io::Error> for LoadError {
    fn from(error: std::io::Error) -> Self {
        Self::new(error)
    }
}

impl From<FormatError> for LoadError {
    fn from(error: FormatError) -> Self {
        Self::new(format_args!("{error}; {ADVICE}"))
    }
}

/// Reads the directory, repairs it if possible, and closes the open segments.
///
/// # Errors
/// The reason why this node cannot start with this directory, which is unchanged then unless the disk failed.
pub fn load<D: Disk>(disk: &mut D, options: &LoadOptions) -> Result<Loaded, LoadError> {
    load_checked(disk, options, &|_| Ok(()))
}

/// Like [`load`]; a snapshot that `check` rejects counts as damaged, as if it could not be read.
///
/// # Errors
/// As [`load`].
pub fn load_checked<D: Disk>(
    disk: &mut D,
    options: &LoadOptions,
    check: &SnapshotCheck<'_>,
) -> Result<Loaded, LoadError> {
    load_with(disk, options, &Ok, check)
}

/// Like [`load_checked`]; `keep` takes the pages of a snapshot one by one, so that they need not be in memory.
///
/// # Errors
/// As [`load`].
pub fn load_with<D: Disk, P: LoadedPage>(
    disk: &mut D,
    options: &LoadOptions,
    keep: &KeepPage<'_, P>,
    check: &SnapshotCheck<'_, P>,
) -> Result<Loaded<P>, LoadError> {
    load_for(disk, options, &Loading::new(Purpose::Start, keep, check))
}

/// Checks the databases of a snapshot; an error describes the damage.
pub type SnapshotCheck<'a, P = Arc<[u8]>> = dyn Fn(&LoadedSnapshot<P>) -> Result<(), String> + 'a;

/// Takes a page of a snapshot; an error says why it cannot.
pub type KeepPage<'a, P> = dyn Fn(Arc<[u8]>) -> Result<P, String> + 'a;

/// Like [`load`], for a node that does not run: it casts no vote, so a lost one does not matter, and the metadata stays
/// as it is for the start to judge.
pub fn load_offline<D: Disk>(disk: &mut D, options: &LoadOptions) -> Result<Loaded<()>, LoadError> {
    load_for(disk, options, &Loading::new(Purpose::Describe, &|_| Ok(()), &|_| Ok(())))
}

/// Like [`load_offline`], for a recovery: a damaged log is truncated, and the loss is recorded until a node starts with
/// the recovery's entry.
pub fn load_to_recover<D: Disk>(disk: &mut D, options: &LoadOptions) -> Result<Loaded<()>, LoadError> {
    load_for(disk, options, &Loading::new(Purpose::Recover, &|_| Ok(()), &|_| Ok(())))
}

/// The purpose of loading a directory.
#[derive(Clone, Copy)]
enum Purpose {
    /// To vote and to lead, if the snapshot is sound.
    Start,
    /// To read the log.
    Describe,
    /// To make the directory's log that of a new cluster.
    Recover,
}

impl Purpose {
    fn is_start(self) -> bool {
        matches!(self, Self::Start)
    }
}

/// How to load a directory.
struct Loading<'a, P> {
    purpose: Purpose,
    keep: &'a KeepPage<'a, P>,
    /// The check for snapshots whose databases will be used.
    check: &'a SnapshotCheck<'a, P>,
    /// The error with which `keep` rejected a page. It does not mean that the snapshot is damaged.
    not_kept: RefCell<Option<String>>,
}

impl<'a, P: LoadedPage> Loading<'a, P> {
    fn new(purpose: Purpose, keep: &'a KeepPage<'a, P>, check: &'a SnapshotCheck<'a, P>) -> Self {
        Self { purpose, keep, check, not_kept: RefCell::default() }
    }

    /// Reads a snapshot, and checks its databases.
    fn snapshot<D: Disk>(
        &self,
        disk: &mut D,
        files: &SnapshotFiles,
    ) -> Result<LoadedSnapshot<P>, FormatError> {
        let keep =
            |image| (self.keep)(image).inspect_err(|text| drop(self.not_kept.replace(Some(text.clone()))));
        let snapshot = read::snapshot(disk, files, &keep)?;
        (self.check)(&snapshot)
            .map_err(|text| FormatError::new(Class::Corrupt, format!("{}: {text}", files.data)))?;
        Ok(snapshot)
    }
}

fn load_for<D: Disk, P: LoadedPage>(
    disk: &mut D,
    options: &LoadOptions,
    loading: &Loading<'_, P>,
) -> Result<Loaded<P>, LoadError> {
    let purpose = loading.purpose;
    let files = disk.list().map_err(|error| LoadError::disk("list", "the directory", &error))?;
    let listing = Listing::new(&files);
    let metadata = vote::read(disk, &files)?;
    let log = read::log(disk, &listing, &files)?;
    let settings = RecoverySettings {
        auto_recovery: options.auto_recovery,
        aside_ns: options.wall_ns.max(listing.aside_ns),
    };
    let start = choose(disk, &listing, &log, settings, loading);
    // Before the result is used: a sound snapshot whose pages could not be kept would be quarantined as
    // damaged.
    if let Some(text) = loading.not_kept.take() {
        return Err(LoadError::new(text));
    }
    let Start { snapshot, mut plan, damaged } = start?;
    let (logged, configuration_index) = effective_configuration(snapshot.as_ref(), &plan)?;
    let snapshot_index = snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.index);
    let stored = metadata.unwrap_or(Metadata { version: 0, term: Term(0), voted_for: NodeId(0) });
    let last = plan.entries.last().map(|entry| entry.term);
    let last_term = last.or(snapshot.as_ref().map(|snapshot| snapshot.meta.term)).unwrap_or_default();
    let highest_term = highest_term(&plan.entries, snapshot.as_ref());
    let newest = (&logged, configuration_index);
    let found = FoundLog { files: &log, plan: &plan, configuration: newest, highest_term };
    let (history, is_being_erased) = History::find(disk, found, purpose.is_start())?;
    let marks = if history.recovery().is_some() { &[][..] } else { &listing.lacking };
    let remains = loss::Remains { marks, configuration: &logged, last_term, stored_term: stored.term };
    let lack = loss::check(disk, &remains, &mut plan, options, purpose)?;
    debug_assert!(plan.loss.is_none() || lack.is_some(), "a loss is either refused or recorded");
    if metadata.is_none() && purpose.is_start() {
        let newest = lack.as_ref().map_or(&logged, |lack| &lack.configuration);
        let last = lack.as_ref().map_or(plan.last_index(), |lack| lack.last.1);
        vote::check_lost(options.id, newest, last, snapshot_index, history)?;
    }
    if is_being_erased && matches!(logged.servers.as_slice(), [only] if only.id == options.id) {
        return Err(LoadError::new(HALF_ERASED));
    }

    // Repairs begin only after the last reason to refuse, so a refused start leaves the files for the
    // operator as they were.
    history.keep_records(disk)?;
    // Record the loss before the repair removes its traces. After a crash in between, this node could
    // otherwise vote for a candidate that lacks acknowledged writes.
    if let Some(lack) = &lack
        && plan.loss.is_some()
    {
        loss::record(disk, &listing, lack)?;
    }
    repair::put_snapshots_aside(&damaged, settings, &mut plan);
    let is_sound = lack.is_none() && damaged.is_empty() && history.recovery().is_none();
    let notes = repair::carry_out(disk, &listing, &files, &plan.steps).inspect_err(|error| {
        if error.lacks_space && purpose.is_start() && is_sound {
            let checked = snapshot.as_ref().filter(|it| it.has_checksum()).map(|it| it.meta.index);
            // The first error is the one to report.
            let _ = repair::free_space(disk, &listing, &log, checked);
        }
    });
    plan.notes.extend(notes?);
    let mut current = stored;
    if purpose.is_start() {
        current = vote::store(disk, &files, stored, highest_term, &mut plan.notes)?;
        if !is_being_erased {
            records::forget_erasure(disk)?;
        }
        history
            .void_records(disk, FoundLog { files: &log, plan: &plan, configuration: newest, highest_term })?;
    }
    // If the remaining log makes this node the only voter, it would elect itself at once, while the others have their
    // own leader. So use the configuration from the lost entries.
    let is_alone = configuration_index > Index(0) && !loss::has_other_voters(&logged, options.id);
    let configuration = match &lack {
        Some(lack) if is_alone => lack.configuration.clone(),
        _ => logged,
    };
    let before = snapshot.as_ref().map(|snapshot| (snapshot.meta.term, snapshot.meta.index));
    let given_up = history.recovery().and_then(|entry| loss::given_up(&listing, before, &plan, entry.index));

    Ok(Loaded {
        term: current.term,
        voted_for: current.voted_for,
        metadata_version: current.version,
        first_index: plan.first_index,
        last_index: plan.last_index(),
        last_term,
        configuration_committed: configuration_index <= snapshot_index.max(Index(1)),
        configuration,
        configuration_index,
        closed_segments: plan.closed,
        newest_snapshot_time: listing.newest_time,
        notes: plan.notes,
        lacks: lack.map(|lack| lack.last),
        recovery: history.recovery(),
        given_up,
        ends_with_recovery: matches!(history, History::Begins(_) | History::Resumes),
        is_being_erased,
        entries: plan.entries,
        snapshot,
    })
}

fn effective_configuration<P>(
    snapshot: Option<&LoadedSnapshot<P>>,
    plan: &LogPlan,
) -> Result<(Configuration, Index), LoadError> {
    let (configuration, index) = snapshot.map_or((Configuration::default(), Index(0)), |snapshot| {
        (snapshot.meta.configuration.clone(), snapshot.meta.configuration_index)
    });
    let newest = plan.entries.iter().rev().find(|entry| entry.kind == EntryKind::Change);
    let Some(entry) = newest.filter(|entry| entry.index > index) else {
        return Ok((configuration, index));
    };
    let found = Configuration::decode(&entry.payload.contiguous());
    let found =
        found.map_err(|error| LoadError::new(format_args!("entry {}: {error}; {ADVICE}", entry.index)))?;
    Ok((found, entry.index))
}
