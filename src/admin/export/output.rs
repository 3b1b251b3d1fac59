//! The file of an export: one database, changed by commands as `engine::apply` changes a node's.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::Failure;
use crate::base::PageNo;
use crate::codec::command::{Command, Frames, Step};
use crate::pages::{PAGE_NO_MAX, page1};
use crate::sqlite::threads;

/// The file, and what is known of the databases at the last entry that was applied.
pub(super) struct Output {
    file: File,
    path: PathBuf,
    database: Vec<u8>,
    state: State,
}

#[derive(Default)]
struct State {
    /// `None` until the database exists.
    page_size: Option<u32>,
    n_pages: u32,
    /// Pages that could not be read, and that no later entry has replaced.
    unreadable: BTreeSet<PageNo>,
    /// All databases that are not empty.
    names: BTreeSet<Vec<u8>>,
    /// Pages of commands without the commit flag, as very old releases wrote them; one list for all databases.
    unfinished: Vec<(PageNo, Vec<u8>)>,
}

impl Output {
    /// Creates the file, which only its owner can read.
    pub(super) fn create(path: &Path, database: &[u8]) -> Result<Self, String> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path);
        let file = file.map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        Ok(Self { file, path: path.to_owned(), database: database.to_vec(), state: State::default() })
    }

    /// The name of the database that is exported.
    pub(super) fn database(&self) -> &[u8] {
        &self.database
    }

    /// Starts over.
    pub(super) fn clear(&mut self) -> Result<(), Failure> {
        self.state = State::default();
        self.file.set_len(0).map_err(|error| Failure::Final(self.failed(&error)))
    }

    /// Records the size of a database, which need not be the exported one.
    pub(super) fn note_database(&mut self, name: &[u8], n_pages: u32) {
        if n_pages <= 1 {
            self.state.names.remove(name);
        } else if !self.state.names.contains(name) {
            self.state.names.insert(name.to_vec());
        }
    }

    /// Initialises the file with `n_pages` zeroed pages, or as a node's empty database if `n_pages` is 0.
    pub(super) fn begin(&mut self, page_size: u32, n_pages: u32) -> Result<(), Failure> {
        self.state.page_size = Some(page_size);
        if n_pages == 0 {
            self.write(PageNo(1), page1::base(page_size, threads::library_version()).as_slice())?;
        }
        self.resize(page_size, n_pages.max(1))
    }

    pub(super) fn write(&mut self, no: PageNo, image: &[u8]) -> Result<(), Failure> {
        self.state.unreadable.remove(&no);
        let offset = u64::from(no.0.saturating_sub(1)) * image.len() as u64;
        self.file.write_all_at(image, offset).map_err(|error| Failure::Final(self.failed(&error)))
    }

    pub(super) fn note_unreadable(&mut self, no: PageNo) {
        self.state.unreadable.insert(no);
    }

    /// Applies a command. An invalid command leaves the file unchanged.
    pub(super) fn apply(&mut self, command: &[u8]) -> Result<(), Failure> {
        match Command::decode(command).map_err(|error| Failure::Source(error.to_string()))? {
            Command::Open { .. } | Command::Checkpoint { .. } => {}
            Command::Undo { .. } => self.state.unfinished.clear(),
            Command::Frames(Frames { pages, step: Step::Unfinished, .. }) => {
                self.state.unfinished.extend(pages.into_iter().map(|(no, image)| (no, image.to_vec())));
            }
            Command::Frames(Frames { filename, page_size, pages, .. }) => {
                let earlier = std::mem::take(&mut self.state.unfinished);
                let pages: Vec<_> =
                    earlier.iter().map(|(no, image)| (*no, image.as_slice())).chain(pages).collect();
                let counted =
                    pages.iter().rfind(|(no, _)| *no == PageNo(1)).map(|(_, image)| page1::page_count(image));
                if let Some(count) = counted {
                    self.note_database(filename, count);
                }
                if filename == self.database {
                    self.commit(page_size, &pages, counted)?;
                }
            }
        }
        Ok(())
    }

    /// Writes the pages of a transaction. `counted` is the page count in page 1, if that is among the pages.
    fn commit(
        &mut self,
        page_size: u32,
        pages: &[(PageNo, &[u8])],
        counted: Option<u32>,
    ) -> Result<(), Failure> {
        let expected = self.state.page_size.unwrap_or(page_size);
        if let Some((_, image)) = pages.iter().find(|(_, image)| image.len() != expected as usize) {
            return Err(Failure::Source(format!(
                "pages of {expected} bytes expected, found one of {}",
                image.len()
            )));
        }
        let n_pages = match counted {
            None => pages.iter().map(|(no, _)| no.0).fold(self.state.n_pages.max(1), u32::max),
            Some(0) if pages.len() == 1 => 1,
            Some(count @ 1..=PAGE_NO_MAX) => count,
            Some(count) => {
                return Err(Failure::Source(format!("a page count expected in page 1, found {count}")));
            }
        };
        if self.state.page_size.is_none() {
            self.begin(expected, 0)?;
        }
        if n_pages != self.state.n_pages {
            self.resize(expected, n_pages)?;
        }
        pages.iter().filter(|(no, _)| no.0 <= n_pages).try_for_each(|(no, image)| self.write(*no, image))
    }

    fn resize(&mut self, page_size: u32, n_pages: u32) -> Result<(), Failure> {
        self.state.n_pages = n_pages;
        drop(self.state.unreadable.split_off(&PageNo(n_pages.saturating_add(1))));
        let resized = self.file.set_len(u64::from(page_size) * u64::from(n_pages));
        resized.map_err(|error| Failure::Final(self.failed(&error)))
    }

    /// Whether the database exists, and was not deleted.
    pub(super) fn has_database(&self) -> Result<bool, String> {
        let Some(page_size) = self.state.page_size else { return Ok(false) };
        let mut first = vec![0; page_size as usize];
        self.file.read_exact_at(&mut first, 0).map_err(|error| self.failed(&error))?;
        Ok(!page1::is_marker(&first))
    }

    pub(super) fn databases(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.state.names.iter().map(Vec::as_slice)
    }

    pub(super) fn unreadable_pages(&self) -> impl ExactSizeIterator<Item = PageNo> {
        self.state.unreadable.iter().copied()
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot write {}: {error}", self.path.display())
    }
}
