//! A copy with a position and a journal.
//!
//! Invariant: a page changes only after the journal has its patch, so the next start can undo an unfinished entry.
//! Nothing is synced. The next start detects damage from a power failure by comparing the pages with their digest.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use dqlite_wire::follow::{CommitTime, FollowEvent, PageImages, Position};
use twox_hash::XxHash3_64;

use super::files::{DatabaseFiles, invalid, open_file, page_digest};
use super::journal::{End, Entry, Journal, Side};
use super::view::{Snapshot, Step};

/// The file that marks the directory and is locked. It has the position of the last heartbeat.
const MARKER: &str = "dqlite-replica";

/// A file that exists while the pages may be behind the end of the journal.
const REWOUND: &str = "rewound";

/// Why a directory cannot be opened.
#[derive(Debug)]
pub enum ReplicaError {
    /// Another process has it open.
    InUse,
    /// The directory contains files, but no replica.
    NotEmpty,
    /// The pages are not those of any position, as after a power failure.
    Damaged,
    Io(io::Error),
}

impl fmt::Display for ReplicaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InUse => f.write_str("another process uses this directory"),
            Self::NotEmpty => f.write_str("expected an empty directory, found other files"),
            Self::Damaged => f.write_str("the local copy is damaged, perhaps by a power failure"),
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ReplicaError {}

impl From<io::Error> for ReplicaError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::InvalidData { Self::Damaged } else { Self::Io(error) }
    }
}

/// The outcome of [`Replica::rewind_to`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rewind {
    Done,
    /// The journal reaches back only to `oldest`.
    TooOld {
        oldest: Position,
    },
    /// The replica has not come that far, or is empty.
    Ahead,
    /// The position belongs to another history.
    Foreign,
}

/// The last complete state.
#[derive(Clone, Copy)]
struct Cursor {
    /// The position of the last entry or copy.
    entry: Position,
    digest: u64,
    /// The journal offset just past that entry.
    offset: u64,
}

enum Phase {
    /// There is no state, or a copy is arriving.
    Empty,
    /// Between entries. It includes the last entry if that was just applied.
    Complete(Cursor, Option<Entry>),
    /// Within an entry, with the digest so far.
    Changing(Cursor, Entry, u64),
}

/// A copy of databases that survives kills and can step back. After an error, open it again.
pub struct Replica {
    directory: PathBuf,
    marker: File,
    files: DatabaseFiles,
    journal: Journal,
    journal_bytes: u64,
    phase: Phase,
    /// The position of an entry, and a later one that has the same state.
    heartbeat: Option<(Position, Position)>,
}

impl Replica {
    /// Opens or creates a replica, in its newest state. This reads all its pages.
    ///
    /// The journal keeps between `journal_bytes` and twice as many, and the newest entry however large it is.
    pub fn open(directory: &Path, journal_bytes: u64) -> Result<Self, ReplicaError> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let is_foreign =
            |found: io::Result<fs::DirEntry>| found.is_ok_and(|it| it.file_name() != "lost+found");
        if !directory.join(MARKER).try_exists()? && fs::read_dir(directory)?.any(is_foreign) {
            return Err(ReplicaError::NotEmpty);
        }
        let marker = open_file(&directory.join(MARKER))?;
        match marker.try_lock() {
            Err(TryLockError::WouldBlock) => return Err(ReplicaError::InUse),
            locked => locked.map_err(io::Error::from)?,
        }
        let mut replica = Self {
            directory: directory.to_owned(),
            heartbeat: decode_heartbeat(&fs::read(directory.join(MARKER))?),
            marker,
            files: DatabaseFiles::open(&directory.join("databases"))?,
            journal: Journal::open(directory)?,
            journal_bytes,
            phase: Phase::Empty,
        };
        replica.recover()?;
        Ok(replica)
    }

    /// Where to follow from; `None` until a copy is complete.
    pub fn position(&self) -> Option<Position> {
        let entry = self.cursor()?.entry;
        Some(self.heartbeat.filter(|(known, _)| is_same(*known, entry)).map_or(entry, |(_, later)| later))
    }

    /// Whether the pages are those of [`Self::position`]: no copy or entry is under way.
    pub fn is_complete(&self) -> bool {
        matches!(self.phase, Phase::Complete(..))
    }

    /// The commit time of the entry or copy that has led to the present state.
    pub fn time(&self) -> io::Result<Option<CommitTime>> {
        self.cursor().map(|cursor| Ok(self.journal.end_before(cursor.offset)?.time)).transpose()
    }

    pub fn files(&self) -> &DatabaseFiles {
        &self.files
    }

    /// A database as it is now. Within a copy or an entry it is not consistent.
    pub fn state(&self, name: &[u8]) -> Snapshot<'_> {
        Snapshot::new(&self.files, &self.journal, self.files.number(name))
    }

    /// The entry that [`Self::apply`] or [`Self::redo`] has just completed.
    pub fn step(&self) -> Option<Step<'_>> {
        let Phase::Complete(_, Some(entry)) = &self.phase else { return None };
        Step::new(&self.files, &self.journal, entry)
    }

    /// Applies the next event. [`FollowEvent::CopyBegin`] erases the replica. A new entry discards those that were
    /// undone.
    pub fn apply(&mut self, event: &FollowEvent) -> io::Result<()> {
        self.phase = match (std::mem::replace(&mut self.phase, Phase::Empty), event) {
            (_, FollowEvent::CopyBegin { .. }) => self.erase().map(|()| Phase::Empty)?,
            (Phase::Empty, FollowEvent::CopyEnd { position, time }) => {
                let cursor = Cursor { entry: *position, digest: self.files.digest(), offset: 0 };
                let entry = self.journal.begin(None, 0, self.journal_bytes)?;
                Phase::Complete(self.finish(cursor, entry, cursor.digest, (*position, *time))?.0, None)
            }
            (Phase::Empty, event) => self.files.apply(event).map(|()| Phase::Empty)?,
            (Phase::Complete(cursor, _), FollowEvent::Heartbeat { position, .. }) => {
                self.note_heartbeat(cursor.entry, *position).map(|()| Phase::Complete(cursor, None))?
            }
            (Phase::Complete(cursor, _), FollowEvent::Database { name, page_size, page_count }) => {
                let number = self.files.select(name, *page_size)?;
                self.begin(cursor, Some(number), *page_count)?
            }
            (Phase::Complete(cursor, _), FollowEvent::Deleted { name }) => {
                self.begin(cursor, self.files.number(name), Some(0))?
            }
            (Phase::Changing(cursor, mut entry, digest), FollowEvent::Pages(pages)) => {
                let digest = self.write(&mut entry, digest, pages)?;
                Phase::Changing(cursor, entry, digest)
            }
            (Phase::Changing(cursor, entry, digest), FollowEvent::EntryEnd { position, time }) => {
                let (cursor, entry) = self.finish(cursor, entry, digest, (*position, *time))?;
                Phase::Complete(cursor, Some(entry))
            }
            (Phase::Changing(cursor, entry, _), FollowEvent::Abandoned) => {
                set_pages(&mut self.files, &self.journal, &entry, Side::Before)?;
                self.journal.truncate(entry.start).map(|()| Phase::Complete(cursor, None))?
            }
            _ => return Err(invalid("expected the events of a copy or an entry in their order")),
        };
        Ok(())
    }

    /// Undoes the entries after `position`, which may lie between two of them. [`Self::redo`] brings them back.
    pub fn rewind_to(&mut self, position: Position) -> io::Result<Rewind> {
        match self.find(position)? {
            Ok((cursor, offset)) => self.undo_until(cursor, offset).map(|()| Rewind::Done),
            Err(refusal) => Ok(refusal),
        }
    }

    /// What [`Self::rewind_to`] would return.
    pub fn check_rewind(&self, position: Position) -> io::Result<Rewind> {
        Ok(self.find(position)?.err().unwrap_or(Rewind::Done))
    }

    /// The present state, and the journal's offset for a position.
    fn find(&self, position: Position) -> io::Result<Result<(Cursor, u64), Rewind>> {
        let (Phase::Complete(cursor, _), Some(newest)) = (&self.phase, self.position()) else {
            return Ok(Err(Rewind::Ahead));
        };
        let mut offset = cursor.offset;
        let mut found = cursor.entry;
        let mut later = newest;
        let is_own = |known: Position| position.history == known.history || known.history == 0;
        if position.index > newest.index {
            let is_ahead = is_own(newest) && position.term >= newest.term;
            return Ok(Err(if is_ahead { Rewind::Ahead } else { Rewind::Foreign }));
        }
        while found.index > position.index {
            let end =
                if offset > self.journal.start() { Some(self.journal.end_before(offset)?) } else { None };
            // The oldest entry is never undone: the next start needs one complete entry to find the state.
            let Some(end) = end.filter(|end| end.start > self.journal.start()) else {
                let is_old = is_own(found) || position.history == 0;
                return Ok(Err(if is_old { Rewind::TooOld { oldest: found } } else { Rewind::Foreign }));
            };
            offset = end.start;
            found = end.previous;
            later = end.position;
        }
        let is_between = [found.history, later.history].contains(&position.history)
            && (found.term..=later.term).contains(&position.term);
        let exact = [found, later].into_iter().find(|known| known.index == position.index);
        if !exact.map_or(is_between, |known| is_same(known, position)) {
            return Ok(Err(Rewind::Foreign));
        }
        Ok(Ok((*cursor, offset)))
    }

    /// Applies the oldest entry that was undone. Returns whether there was one.
    pub fn redo(&mut self) -> io::Result<bool> {
        let Phase::Complete(cursor, _) = &self.phase else { return Ok(false) };
        if cursor.offset == self.journal.end() {
            return Ok(false);
        }
        let (entry, end) = self.journal.entry_at(cursor.offset)?;
        self.phase = Phase::Empty;
        set_pages(&mut self.files, &self.journal, &entry, Side::After)?;
        if entry.next == self.journal.end() {
            self.end_rewind()?;
        }
        let cursor = Cursor { entry: end.position, digest: end.digest, offset: entry.next };
        self.phase = Phase::Complete(cursor, Some(entry));
        Ok(true)
    }

    fn cursor(&self) -> Option<Cursor> {
        match &self.phase {
            Phase::Empty => None,
            Phase::Complete(cursor, _) | Phase::Changing(cursor, ..) => Some(*cursor),
        }
    }

    fn recover(&mut self) -> Result<(), ReplicaError> {
        let is_rewound = self.directory.join(REWOUND).try_exists()?;
        let mut last = None;
        let files = &mut self.files;
        let journal = &self.journal;
        journal.scan(journal.start(), |entry| {
            match entry.end {
                Some(_) if !is_rewound => {}
                Some(_) => set_pages(files, journal, &entry, Side::After)?,
                None => set_pages(files, journal, &entry, Side::Before)?,
            }
            let cursor = |end: End| Cursor { entry: end.position, digest: end.digest, offset: entry.next };
            last = entry.end.map(cursor).or(last);
            Ok(true)
        })?;
        let Some(cursor) = last else { return Ok(self.erase()?) };
        if self.files.digest() != cursor.digest {
            return Err(ReplicaError::Damaged);
        }
        self.journal.truncate(cursor.offset)?;
        self.phase = Phase::Complete(cursor, None);
        Ok(self.end_rewind()?)
    }

    fn erase(&mut self) -> io::Result<()> {
        self.journal.clear()?;
        self.end_rewind()?;
        self.heartbeat = None;
        self.marker.set_len(0)?;
        self.files.clear()
    }

    fn end_rewind(&self) -> io::Result<()> {
        match fs::remove_file(self.directory.join(REWOUND)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn undo_until(&mut self, mut cursor: Cursor, offset: u64) -> io::Result<()> {
        self.phase = Phase::Empty;
        if cursor.offset > offset {
            open_file(&self.directory.join(REWOUND))?;
        }
        while cursor.offset > offset {
            let (entry, end) = self.journal.entry_at(self.journal.end_before(cursor.offset)?.start)?;
            let change = change_of_digest(&self.files, &self.journal, &entry)?;
            set_pages(&mut self.files, &self.journal, &entry, Side::Before)?;
            cursor =
                Cursor { entry: end.previous, digest: end.digest.wrapping_sub(change), offset: entry.start };
        }
        self.phase = Phase::Complete(cursor, None);
        Ok(())
    }

    fn begin(
        &mut self,
        cursor: Cursor,
        database: Option<usize>,
        page_count: Option<u32>,
    ) -> io::Result<Phase> {
        if cursor.offset < self.journal.end() {
            self.journal.truncate(cursor.offset)?;
            self.end_rewind()?;
        }
        let before = database.map_or(0, |number| self.files.page_count(number));
        let mut entry = self.journal.begin(database, before, self.journal_bytes)?;
        let mut digest = cursor.digest;
        if let (Some(number), Some(after)) = (database, page_count.filter(|after| *after != before)) {
            let zeros = vec![0; self.files.page_size(number) as usize];
            self.journal.flush()?;
            for page in (after..before).map(|page| page + 1) {
                digest = digest.wrapping_add(self.patch(&mut entry, number, page, &zeros)?);
                self.journal.flush()?;
            }
            self.files.resize(number, after)?;
        }
        Ok(Phase::Changing(cursor, entry, digest))
    }

    /// Returns the new digest.
    fn write(&mut self, entry: &mut Entry, mut digest: u64, pages: &PageImages) -> io::Result<u64> {
        let number = entry.database.ok_or_else(|| invalid("expected a database before its pages"))?;
        for (page, image) in pages.iter() {
            digest = digest.wrapping_add(self.patch(entry, number, page, image)?);
        }
        self.journal.flush()?;
        self.files.write_pages(number, pages).map(|()| digest)
    }

    /// Returns what the new image adds to the digest.
    fn patch(&mut self, entry: &mut Entry, number: usize, page: u32, new: &[u8]) -> io::Result<u64> {
        let mut old = vec![0; new.len()];
        self.files.read(number, page, &mut old)?;
        self.journal.patch(entry, page, &old, new);
        Ok(page_digest(number, page, new).wrapping_sub(page_digest(number, page, &old)))
    }

    fn finish(
        &mut self,
        before: Cursor,
        mut entry: Entry,
        digest: u64,
        (position, time): (Position, CommitTime),
    ) -> io::Result<(Cursor, Entry)> {
        let page_count = entry.database.map_or(0, |number| self.files.page_count(number));
        let end = End { start: entry.start, previous: before.entry, position, time, page_count, digest };
        self.journal.finish(&mut entry, end)?;
        Ok((Cursor { entry: position, digest, offset: entry.next }, entry))
    }

    fn note_heartbeat(&mut self, entry: Position, later: Position) -> io::Result<()> {
        if self.heartbeat.replace((entry, later)) == Some((entry, later)) {
            return Ok(());
        }
        let positions = [entry, later].map(Position::to_bytes).concat();
        self.marker
            .write_all_at(&[&positions[..], &XxHash3_64::oneshot(&positions).to_le_bytes()].concat(), 0)
    }
}

/// Whether two positions are equal, and so are their fingerprints if both are known.
pub fn is_same(one: Position, other: Position) -> bool {
    one == other && (one.check == other.check || one.check == 0 || other.check == 0)
}

fn decode_heartbeat(bytes: &[u8]) -> Option<(Position, Position)> {
    let (positions, checksum) = bytes.split_last_chunk()?;
    let [entry, later] = positions.as_chunks().0 else { return None };
    let is_intact = XxHash3_64::oneshot(positions) == u64::from_le_bytes(*checksum);
    is_intact.then(|| (Position::from_bytes(*entry), Position::from_bytes(*later)))
}

/// Sets the pages and the size of the entry's database to their state before or after the entry.
fn set_pages(files: &mut DatabaseFiles, journal: &Journal, entry: &Entry, side: Side) -> io::Result<()> {
    let Some(number) = entry.database else { return Ok(()) };
    let page_count = match entry.end {
        Some(end) if side == Side::After => end.page_count,
        _ => entry.page_count_before,
    };
    let mut image = vec![0; files.page_size(number) as usize];
    files.resize(number, page_count)?;
    for patch in entry.patches.iter().filter(|patch| patch.page <= page_count) {
        files.read(number, patch.page, &mut image)?;
        journal.apply(patch, side, &mut image)?;
        files.write(number, (patch.page, patch.page), &image)?;
    }
    Ok(())
}

/// What the newest applied entry has added to the digest.
fn change_of_digest(files: &DatabaseFiles, journal: &Journal, entry: &Entry) -> io::Result<u64> {
    let Some(number) = entry.database else { return Ok(0) };
    let mut image = vec![0; files.page_size(number) as usize];
    entry.patches.iter().try_fold(0u64, |sum, patch| {
        files.read(number, patch.page, &mut image)?;
        let after = page_digest(number, patch.page, &image);
        journal.apply(patch, Side::Before, &mut image)?;
        Ok(sum.wrapping_add(after).wrapping_sub(page_digest(number, patch.page, &image)))
    })
}
