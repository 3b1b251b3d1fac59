//! Read access to a replica: one database in one state, and the two states of an entry.

use std::io;
use std::sync::Arc;

use dqlite_wire::follow::{CommitTime, Position};

use super::files::{DatabaseFiles, invalid};
use super::journal::{End, Entry, Journal, PatchPlace, Side};

/// One state of one database.
#[derive(Clone, Copy)]
pub struct Snapshot<'a> {
    files: &'a DatabaseFiles,
    journal: &'a Journal,
    database: Option<usize>,
    page_count: u32,
    /// What to undo in the pages of the file, sorted by page.
    undone: &'a [PatchPlace],
}

impl<'a> Snapshot<'a> {
    /// The state that the file has.
    pub(crate) fn new(files: &'a DatabaseFiles, journal: &'a Journal, database: Option<usize>) -> Self {
        let page_count = database.map_or(0, |number| files.page_count(number));
        Self { files, journal, database, page_count, undone: &[] }
    }

    /// 0 if the database does not exist in this state.
    pub fn page_count(&self) -> u32 {
        self.page_count
    }

    /// 0 if the replica has never had the database.
    pub fn page_size(&self) -> u32 {
        self.database.map_or(0, |number| self.files.page_size(number))
    }

    /// The image of a page, counted from 1.
    pub fn read(&self, page: u32) -> io::Result<Arc<[u8]>> {
        let number = match self.database {
            Some(number) if (1..=self.page_count).contains(&page) => number,
            _ => {
                return Err(invalid(&format!("expected a page from 1 to {}, found {page}", self.page_count)));
            }
        };
        let mut image = vec![0; self.page_size() as usize];
        self.files.read(number, page, &mut image)?;
        let found = self.undone.binary_search_by_key(&page, |patch| patch.page);
        if let Some(patch) = found.ok().and_then(|at| self.undone.get(at)) {
            self.journal.apply(patch, Side::Before, &mut image)?;
        }
        Ok(image.into())
    }
}

/// The entry that led to the replica's state.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    after: Snapshot<'a>,
    entry: &'a Entry,
    end: &'a End,
}

impl<'a> Step<'a> {
    pub(crate) fn new(files: &'a DatabaseFiles, journal: &'a Journal, entry: &'a Entry) -> Option<Self> {
        Some(Self { after: Snapshot::new(files, journal, entry.database), entry, end: entry.end.as_ref()? })
    }

    /// The name of the database. It is empty if the entry deleted one that the replica never had.
    pub fn database(&self) -> &'a [u8] {
        self.entry.database.map_or(&[], |number| self.after.files.name(number))
    }

    pub fn position(&self) -> Position {
        self.end.position
    }

    pub fn time(&self) -> CommitTime {
        self.end.time
    }

    /// The pages that the entry wrote, ascending. Those that it cut off are not among them.
    pub fn written(&self) -> impl Iterator<Item = u32> + 'a {
        let page_count = self.end.page_count;
        self.entry.patches.iter().map(|patch| patch.page).take_while(move |page| *page <= page_count)
    }

    pub fn before(&self) -> Snapshot<'a> {
        Snapshot { page_count: self.entry.page_count_before, undone: &self.entry.patches, ..self.after }
    }

    pub fn after(&self) -> Snapshot<'a> {
        self.after
    }
}
