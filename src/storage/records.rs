//! Records: the state that a data directory stores besides its log. They are the vote, the loss marks (`lacking-*`),
//! the cluster identity and the pending moves.
//!
//! One rule decides whether they still count. A recovery's entry begins a new history, and the file `last-recovery`
//! names the history that the records belong to. When a start finds a recovery that this file does not name, the
//! records are void: an operator may have copied the log from another node. Nothing else voids them, not even the
//! recovery command, so deleting its entry undoes it completely.
//!
//! | Void record | Effect |
//! |---|---|
//! | vote | may be missing; a stored one is kept |
//! | loss marks, pending moves, `diverged` | deleted |
//! | `log-history` | deleted, unless the recovery ran on this directory |
//! | identity | replaced by a provisional one, until the node learns that of the recovered cluster |
//!
//! An identity or moves that were made for the new history name its recovery, and stay.

use std::fmt;
use std::io::{self, ErrorKind};

use dqlite_formats::cluster::{ClusterId, moves};

use super::identity::{self, LoadedLog};
use crate::base::{self, Entry, EntryKind, Index, Lineage, NodeId, Payload, Term, crc};
use crate::codec::client::verify::Outvoted;
use crate::codec::membership::Configuration;
use crate::disk::{self, Disk, is_no_space};
use crate::format::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER, FileName, MOVED_MEMBERS, temporary_name};
use crate::format::outvoted;
use crate::format::recovery::{Log, LogPlan};
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use crate::format::verdict::StoredVerdict;

/// The file that names the history of the records. No release of the C library reads or deletes it.
const LAST_RECOVERY: &str = "last-recovery";

/// The file with the locations whose archivers should report to this node. A recovery does not change that.
const ARCHIVE_EXPECTED: &str = "archive-expected";

/// The file with the findings of verifications. They describe the data, so a recovery does not void them.
const LAST_VERIFY: &str = "last-verify";

/// The file that says why the log's history has diverged from the cluster's.
const DIVERGED: &str = "diverged";

/// The file that says that the data differs from the majority's. A recovery does not void it either.
const OUTVOTED: &str = "outvoted";

/// The file that names the history which the log belongs to. A cluster that was never recovered has none.
pub(super) const LINEAGE: &str = "log-history";

/// The file that says that the erasure of an inherited log has begun. It has the stored term, the only member and the
/// identity of that log. So it counts neither for another log, nor after a release that ignores it has written in a later term.
const ERASING: &str = "erasing";

/// The files of this module that have fixed names.
pub const FILES: [&str; 10] = [
    CLUSTER_ID,
    CLUSTER_ID_AFTER_RECOVER,
    MOVED_MEMBERS,
    LAST_RECOVERY,
    ARCHIVE_EXPECTED,
    LAST_VERIFY,
    DIVERGED,
    OUTVOTED,
    LINEAGE,
    ERASING,
];

/// Limit for what is read of a record: more than two of the longest identities, or the longest verdict.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// The term of every recovery's entry, as in C.
const RECOVERY_TERM: Term = Term(1);

/// The entry of a recovery. Its text is the name of the history that begins there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryEntry {
    pub index: Index,
    checksum: u32,
}

impl RecoveryEntry {
    /// The entry that sets these members at `index`.
    pub fn new(index: Index, members: &Configuration) -> Self {
        Self { index, checksum: crc::checksum(0, &members.encode()) }
    }

    /// Interprets an entry as that of a recovery; `None` unless it is a configuration.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        if entry.kind != EntryKind::Change {
            return None;
        }
        let payload = entry.payload.contiguous();
        Some(Self::new(entry.index, &Configuration::decode(&payload).ok()?))
    }

    /// The number of a provisional identity, on which all nodes with this entry agree.
    pub(super) fn provisional_id(self) -> ClusterId {
        ClusterId((u64::from(self.checksum) << 32) ^ self.index.0)
    }

    /// The closed segment with the entry, for a log whose highest term is `highest`.
    pub fn segment(index: Index, members: &Configuration, highest: Term) -> Vec<u8> {
        let payload = Payload::from_bytes(&members.encode());
        // If the term does not decrease, only a missing mark distinguishes this entry from a leader's. Index 0 is
        // encoded without a mark.
        let index = if highest > RECOVERY_TERM { index } else { Index(0) };
        let entry = Entry { term: RECOVERY_TERM, index, kind: EntryKind::Change, payload };
        let mut bytes = SEGMENT_HEADER.to_vec();
        encode_batch(&[entry], Before::Durable, &mut bytes);
        bytes
    }

    /// The recovery's entry with which the log ends, if any: a configuration of term 1 in a closed segment of its own,
    /// after a higher term or without a mark. A running C node can leave such a segment too, but has ignored the records
    /// then.
    fn at_end(found: &FoundLog<'_>, own: Option<Self>) -> Option<Self> {
        let last = found.plan.entries.last().filter(|it| it.term == RECOVERY_TERM && it.index > Index(1))?;
        let segment = found.files.closed.iter().find(|it| (it.first, it.last) == (last.index, last.index))?;
        let entry = Self::of(last)?;
        (found.highest_term > RECOVERY_TERM || !segment.is_marked() || own == Some(entry)).then_some(entry)
    }
}

impl fmt::Display for RecoveryEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} {:08x}", self.index, self.checksum)
    }
}

/// A log as the loader has read it, before any repair.
#[derive(Clone, Copy)]
pub(super) struct FoundLog<'a> {
    pub files: &'a Log,
    pub plan: &'a LogPlan,
    /// The newest configuration, and its index.
    pub configuration: (&'a Configuration, Index),
    /// The highest term of all entries and the snapshot.
    pub highest_term: Term,
}

impl<'a> FoundLog<'a> {
    fn loaded(self) -> LoadedLog<'a> {
        LoadedLog { entries: &self.plan.entries, configuration: self.configuration }
    }
}

/// How the history of the log relates to that of the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    /// The records belong to this log.
    Same,
    /// The records belong to this log, and the log still ends with the recovery with which a node has started here.
    Resumes,
    /// The records belong to this log, but damage truncates it, perhaps to this recovery. The next start must not
    /// mistake it for a new one.
    Cut(RecoveryEntry),
    /// The log ends with a new recovery.
    Begins(RecoveryEntry),
    /// The directory was recovered, and only another library has run here since.
    HasBegun(RecoveryEntry),
}

impl History {
    /// Finds the history, and whether a start has to continue an erasure of the log. It changes nothing.
    ///
    /// An erasure can shorten the log to an old recovery's entry, which must not count as a new recovery.
    pub(super) fn find<D: Disk>(
        disk: &mut D,
        found: FoundLog<'_>,
        is_start: bool,
    ) -> io::Result<(Self, bool)> {
        let history = Self::by_last_recovery(disk, found)?;
        let is_being_erased = is_start && is_being_erased(disk, found, history)?;
        Ok((
            if is_being_erased && history.recovery().is_some() { Self::Same } else { history },
            is_being_erased,
        ))
    }

    /// Compares the log with `last-recovery`.
    fn by_last_recovery<D: Disk>(disk: &mut D, found: FoundLog<'_>) -> io::Result<Self> {
        let own = identity::own_recovery(disk, found.loaded())?;
        let last = RecoveryEntry::at_end(&found, own);
        let Some(entry) = last.or(own) else { return Ok(Self::Same) };
        if is_recorded(disk, entry)? {
            return Ok(if last.is_some() { Self::Resumes } else { Self::Same });
        }
        Ok(match (&found.plan.loss, last) {
            (Some(_), _) => Self::Cut(entry),
            (None, Some(_)) => Self::Begins(entry),
            (None, None) => Self::HasBegun(entry),
        })
    }

    /// The recovery that voids the records.
    pub(super) fn recovery(self) -> Option<RecoveryEntry> {
        match self {
            Self::Same | Self::Resumes | Self::Cut(_) => None,
            Self::Begins(entry) | Self::HasBegun(entry) => Some(entry),
        }
    }

    /// Keeps the records valid; call it before a damaged log is truncated.
    pub(super) fn keep_records<D: Disk>(self, disk: &mut D) -> io::Result<()> {
        match self {
            Self::Cut(entry) => write(disk, LAST_RECOVERY, &format!("{entry}\n")),
            Self::Same | Self::Resumes | Self::Begins(_) | Self::HasBegun(_) => Ok(()),
        }
    }

    /// Removes the void records; call it at startup, once the term is stored.
    pub(super) fn void_records<D: Disk>(self, disk: &mut D, found: FoundLog<'_>) -> io::Result<()> {
        let Some(entry) = self.recovery() else { return Ok(()) };
        let name = entry.to_string();
        let moves_are_void = read(disk, MOVED_MEMBERS)?.is_some_and(|text| moves::are_void(&text, &name));
        let is_own = identity::is_made_by(disk, entry, found.loaded())?;
        let is_void = |file: &str| {
            matches!(FileName::parse(file), FileName::Lacking(..))
                || file == DIVERGED
                || (file == LINEAGE && !is_own)
                || (file == MOVED_MEMBERS && moves_are_void)
        };
        if delete(disk, is_void)? {
            // Sync before the new history is recorded. Otherwise a crash makes these files part of it.
            disk.sync_dir()?;
        }
        let recorded = identity::void_unless_of(disk, entry, found.loaded())
            .and_then(|()| write(disk, LAST_RECOVERY, &format!("{name}\n")));
        // A sole voter must be able to serve reads on a full disk. The next start tries again.
        recorded.or_else(|error| if is_no_space(&error) { Ok(()) } else { Err(error) })
    }
}

/// Deletes the records of an earlier cluster, where a new one begins in a directory without a log.
pub fn forget<D: Disk>(disk: &mut D) -> io::Result<()> {
    delete(disk, |name| FILES.contains(&name)).map(drop)
}

/// Makes the history that will begin with `entry` a new one; call it before a recovery appends the entry. A node may have
/// started with the same entry before the log was cut or replaced.
pub fn expect_recovery<D: Disk>(disk: &mut D, entry: RecoveryEntry) -> io::Result<()> {
    if is_recorded(disk, entry)? { disk.unlink(LAST_RECOVERY) } else { Ok(()) }
}

fn is_recorded<D: Disk>(disk: &mut D, entry: RecoveryEntry) -> io::Result<bool> {
    Ok(read(disk, LAST_RECOVERY)?.is_some_and(|text| text.trim_end() == entry.to_string()))
}

/// Deletes the moves, once they are committed or superseded.
pub fn end_moves<D: Disk>(disk: &mut D) -> io::Result<()> {
    delete(disk, |name| name == MOVED_MEMBERS)?;
    // Without this sync, a crash brings back moves that would undo a later change of address.
    disk.sync_dir()
}

/// Stores which archives are expected, if any.
pub fn expect_archive<D: Disk>(disk: &mut D, expected: Option<&str>) -> io::Result<()> {
    match expected {
        Some(text) => write(disk, ARCHIVE_EXPECTED, text),
        None => delete(disk, |name| name == ARCHIVE_EXPECTED).map(drop),
    }
}

/// The text that [`expect_archive`] has stored. A file that cannot be read still says that some archive is expected.
pub fn expected_archives<D: Disk>(disk: &mut D) -> Option<String> {
    read(disk, ARCHIVE_EXPECTED).transpose().map(Result::unwrap_or_default)
}

/// Stores why the log's history has diverged from the cluster's.
pub fn write_divergence<D: Disk>(disk: &mut D, reason: &str) -> io::Result<()> {
    write(disk, DIVERGED, &format!("{reason}\n"))
}

/// The stored reason for a divergence, if any. If the log has been deleted, the record is deleted too.
pub fn settle_divergence<D: Disk>(disk: &mut D, last_index: Index) -> io::Result<Option<String>> {
    match read(disk, DIVERGED)? {
        Some(_) if last_index <= Index(1) => disk.unlink(DIVERGED).map(|()| None),
        text => Ok(text.map(|text| text.replace(char::is_control, ""))),
    }
}

/// Records durably that the log is about to be erased.
pub(super) fn begin_erasure<D: Disk>(disk: &mut D, term: Term, member: NodeId) -> io::Result<()> {
    let identity = read(disk, CLUSTER_ID)?.unwrap_or_default();
    write(disk, ERASING, &format!("{term} {member}\n{identity}"))
}

/// Whether an erasure of this log has begun and not ended.
///
/// Only two recoveries end the erasure: one that has recorded itself here, and one that lists other members.
fn is_being_erased<D: Disk>(disk: &mut D, found: FoundLog<'_>, history: History) -> io::Result<bool> {
    let Some(text) = read(disk, ERASING)? else { return Ok(false) };
    let Some((line, identity)) = text.split_once('\n') else { return Ok(false) };
    let Some([term, member]) = leading_numbers(line) else { return Ok(false) };
    let has_other_members =
        !matches!(found.configuration.0.servers.as_slice(), [only] if only.id == NodeId(member));
    let is_recovered = history.recovery().is_some()
        && (has_other_members || identity::own_recovery(disk, found.loaded())?.is_some());
    Ok(found.plan.last_index() > Index(0)
        && !is_recovered
        && found.highest_term <= Term(term)
        && read(disk, CLUSTER_ID)?.as_deref() == Some(identity))
}

/// Durably deletes the record of an erasure, if there is one.
pub(super) fn forget_erasure<D: Disk>(disk: &mut D) -> io::Result<()> {
    // Sync before the log changes. Otherwise a crash can bring the record back, and it then counts for the new log.
    if delete(disk, |name| name == ERASING)? { disk.sync_dir() } else { Ok(()) }
}

pub(super) fn encode_lineage(lineage: Lineage) -> String {
    let base::History { id, parent, base: (term, index), base_fingerprint } = lineage.history;
    format!("{id} {parent} {term} {index} {base_fingerprint} {}\n", lineage.term)
}

/// The history that the log belongs to. A damaged file names one that no other node has.
pub fn read_lineage<D: Disk>(disk: &mut D) -> io::Result<Lineage> {
    let Some(text) = read(disk, LINEAGE)? else { return Ok(Lineage::default()) };
    let Some([id, parent, base_term, base_index, fingerprint, term]) = leading_numbers(&text) else {
        let history = base::History { id: u64::MAX, ..Default::default() };
        return Ok(Lineage { history, term: Term(0) });
    };
    let base_fingerprint = u32::try_from(fingerprint).unwrap_or(0);
    let history = base::History { id, parent, base: (Term(base_term), Index(base_index)), base_fingerprint };
    Ok(Lineage { history, term: Term(term) })
}

/// The numbers with which a record begins. A later release may add further words.
fn leading_numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    let numbers: Vec<u64> = text.split_whitespace().map_while(|word| word.parse().ok()).collect();
    numbers.first_chunk().copied()
}

/// What verifications have found; `None` if there has been none.
pub fn read_verdict<D: Disk>(disk: &mut D) -> Option<StoredVerdict> {
    Some(match read(disk, LAST_VERIFY).transpose()? {
        Ok(text) => {
            StoredVerdict::decode(&text).unwrap_or_else(|| StoredVerdict::lost("its file is damaged"))
        }
        Err(error) => StoredVerdict::lost(&error.to_string()),
    })
}

/// Replaces the verdict durably.
pub fn write_verdict<D: Disk>(disk: &mut D, verdict: &StoredVerdict) -> io::Result<()> {
    write(disk, LAST_VERIFY, &verdict.encode())
}

/// How the data differs from the majority's, if it does. A damaged file stands for all databases.
pub fn read_outvoted<D: Disk>(disk: &mut D) -> Option<Outvoted> {
    let text = read(disk, OUTVOTED).transpose()?;
    Some(text.ok().and_then(|text| outvoted::decode(&text)).unwrap_or_default())
}

/// Replaces or deletes the record of how the data differs from the majority's.
pub fn write_outvoted<D: Disk>(disk: &mut D, record: Option<&Outvoted>) -> io::Result<()> {
    match record {
        Some(record) => write(disk, OUTVOTED, &outvoted::encode(record)),
        None => delete(disk, |name| name == OUTVOTED).map(drop),
    }
}

/// Deletes the files that `is_meant` accepts, and returns whether there were any.
fn delete<D: Disk>(disk: &mut D, is_meant: impl Fn(&str) -> bool) -> io::Result<bool> {
    let mut files = disk.list()?;
    files.retain(|(name, _)| is_meant(name));
    files
        .iter()
        .try_for_each(|(name, _)| disk.unlink(name).map_err(|error| named("unlink", name, &error)))?;
    Ok(!files.is_empty())
}

/// The text of a record; `None` if its file is missing.
pub(super) fn read<D: Disk>(disk: &mut D, name: &str) -> io::Result<Option<String>> {
    let file = match disk.open(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|error| named("read", name, &error))?,
    };
    let mut bytes = vec![0; RECORD_BYTES_MAX];
    let len = disk.read_at(&file, 0, &mut bytes).map_err(|error| named("read", name, &error))?;
    bytes.truncate(len);
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Replaces a record durably. After a failure its file is the old or the new one.
pub(super) fn write<D: Disk>(disk: &mut D, name: &str, text: &str) -> io::Result<()> {
    disk::replace(disk, &temporary_name(name), name, text.as_bytes())
}

fn named(operation: &str, name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{operation} {name}: {error}"))
}
