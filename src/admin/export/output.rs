//! The files of an export: databases, changed by commands as `engine::apply` changes a node's.
//!
//! A replay writes all wanted databases together. Those that it has completed are settled, and the replay of the next
//! plan leaves them alone. Only one file is open at a time, since a node may have more databases than descriptors.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::Failure;
use super::parts::Parts;
use super::snapshot::Trust;
use crate::base::{Index, PageNo};
use crate::codec::command::{Command, Frames, Step};
use crate::pages::{PAGE_NO_MAX, page1};
use crate::sqlite::threads;

/// The databases to write, and where.
#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    /// The file exists already.
    One { name: &'a [u8], file: &'a Path },
    /// The files get numbers as their names.
    All { folder: &'a Path },
}

/// The files, and what is known of the databases at the last entry that was applied.
pub(super) struct Output<'a> {
    wanted: Wanted<'a>,
    files: Files,
    /// The databases that earlier replays have completed, with their files; `None` for one that does not exist.
    settled: BTreeMap<Vec<u8>, Option<PathBuf>>,
    state: State,
}

/// The state of one replay.
#[derive(Default)]
struct State {
    databases: BTreeMap<Vec<u8>, Database>,
    /// All databases that are not empty, wanted or not.
    names: BTreeSet<Vec<u8>>,
    /// Pages of commands without the commit flag, as very old releases wrote them; one list for all databases.
    unfinished: Vec<(PageNo, Vec<u8>)>,
    /// The parts of the last large transaction, if its database is wanted.
    parts: Option<Parts>,
    /// Why the snapshot may lack databases. The log then cannot create any, since it may have only their changes.
    lack: Option<String>,
}

/// A database that is being written.
pub(super) struct Database {
    number: usize,
    page_size: u32,
    n_pages: u32,
    /// Pages that could not be read, and that no later entry has replaced.
    pub unreadable: BTreeSet<PageNo>,
    /// The last entry before one that does not fit this database, and what is wrong with that one.
    pub stopped: Option<(Index, String)>,
}

/// The outcome of a replay.
pub(super) struct Settled {
    /// The databases that it has completed, including deleted ones.
    pub databases: Vec<(Vec<u8>, Database)>,
    /// Why another plan is needed for the others.
    pub failure: Option<String>,
}

/// The files by their numbers.
#[derive(Default)]
struct Files {
    paths: Vec<PathBuf>,
    open: Option<(usize, File)>,
}

impl Files {
    fn with<T>(&mut self, number: usize, work: impl FnOnce(&File) -> io::Result<T>) -> Result<T, Failure> {
        let path = self.paths.get(number).map_or(Path::new(""), PathBuf::as_path);
        let file = match self.open.take() {
            Some((open, file)) if open == number => Ok(file),
            _ => OpenOptions::new().read(true).write(true).open(path),
        };
        let done = file.and_then(|file| work(&self.open.insert((number, file)).1));
        done.map_err(|error| Failure::Final(format!("cannot write {}: {error}", path.display())))
    }
}

/// Creates an empty file, which only its owner can read.
pub(super) fn create(path: &Path) -> Result<(), String> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.map(drop).map_err(|error| format!("cannot create {}: {error}", path.display()))
}

impl<'a> Output<'a> {
    pub(super) fn new(wanted: Wanted<'a>) -> Self {
        Self { wanted, files: Files::default(), settled: BTreeMap::new(), state: State::default() }
    }

    /// The name of the exported database, unless all are exported.
    pub(super) fn only_name(&self) -> Option<&'a [u8]> {
        match self.wanted {
            Wanted::One { name, .. } => Some(name),
            Wanted::All { .. } => None,
        }
    }

    /// Whether this replay writes the database.
    pub(super) fn wants(&self, name: &[u8]) -> bool {
        self.only_name().is_none_or(|only| only == name) && !self.settled.contains_key(name)
    }

    /// Starts another replay.
    pub(super) fn clear(&mut self) -> Result<(), Failure> {
        let mut left = std::mem::take(&mut self.state).databases.into_values();
        left.try_for_each(|database| self.files.with(database.number, |file| file.set_len(0)))
    }

    /// Records the size of a database, which need not be an exported one.
    pub(super) fn note_database(&mut self, name: &[u8], n_pages: u32) {
        if n_pages <= 1 {
            self.state.names.remove(name);
        } else if !self.state.names.contains(name) {
            self.state.names.insert(name.to_vec());
        }
    }

    /// Records that only the beginning of the snapshot could be read.
    pub(super) fn note_lack(&mut self, text: String) {
        if self.only_name().is_none() || self.state.databases.is_empty() {
            self.state.lack = Some(text);
        }
    }

    /// Initialises a file with `n_pages` zeroed pages, or as a node's empty database if `n_pages` is 0.
    pub(super) fn begin(&mut self, name: &[u8], page_size: u32, n_pages: u32) -> Result<(), Failure> {
        let number = self.files.paths.len();
        self.files.paths.push(match self.wanted {
            Wanted::One { file, .. } => file.to_owned(),
            Wanted::All { folder } => {
                let path = folder.join(number.to_string());
                create(&path).map_err(Failure::Final)?;
                path
            }
        });
        let mut database =
            Database { number, page_size, n_pages: 0, unreadable: BTreeSet::new(), stopped: None };
        if n_pages == 0 {
            let first = page1::base(page_size, threads::library_version());
            database.write(&mut self.files, PageNo(1), first.as_slice())?;
        }
        database.resize(&mut self.files, n_pages.max(1))?;
        self.state.databases.insert(name.to_vec(), database);
        Ok(())
    }

    /// Writes a page of a database that has begun.
    pub(super) fn write(&mut self, name: &[u8], no: PageNo, image: &[u8]) -> Result<(), Failure> {
        self.state.databases.get_mut(name).map_or(Ok(()), |it| it.write(&mut self.files, no, image))
    }

    pub(super) fn note_unreadable(&mut self, name: &[u8], no: PageNo) {
        if let Some(database) = self.state.databases.get_mut(name) {
            database.unreadable.insert(no);
        }
    }

    /// Applies the command that follows the entry `last` in this segment. An invalid command changes no file.
    pub(super) fn apply(&mut self, command: &[u8], segment: &str, last: Index) -> Result<(), Failure> {
        match Command::decode(command).map_err(|error| Failure::Source(error.to_string()))? {
            Command::Open { .. } | Command::Checkpoint { .. } => {}
            Command::Undo { .. } => self.state.unfinished.clear(),
            Command::Frames(Frames { pages, step: Step::Unfinished, .. }) => {
                self.state.unfinished.extend(pages.into_iter().map(|(no, image)| (no, image.to_vec())));
            }
            Command::Frames(Frames { filename, page_size, pages, step: Step::Part { first, .. } }) => {
                if first.is_none() {
                    let parts = self.wants(filename).then(|| Parts::new(filename, page_size));
                    self.state.parts = parts.transpose()?;
                }
                if let Some(parts) = &mut self.state.parts
                    && parts.is_continued_by(filename, page_size, first)
                {
                    parts.add(last.next(), &pages)?;
                }
            }
            Command::Frames(Frames { filename, page_size, pages, step }) => {
                let parts = self.take_parts(filename, &step);
                let earlier = std::mem::take(&mut self.state.unfinished);
                let pages: Vec<_> =
                    earlier.iter().map(|(no, image)| (*no, image.as_slice())).chain(pages).collect();
                let counted =
                    pages.iter().rfind(|(no, _)| *no == PageNo(1)).map(|(_, image)| page1::page_count(image));
                if let Some(count) = counted {
                    self.note_database(filename, count);
                }
                let is_new = !self.state.databases.contains_key(filename);
                if is_new && self.wants(filename) && self.state.lack.is_none() {
                    self.begin(filename, page_size, 0)?;
                }
                if let Some(database) = self.state.databases.get_mut(filename)
                    && database.stopped.is_none()
                {
                    match parts.and_then(|parts| database.commit(&mut self.files, parts, &pages, counted)) {
                        Err(Failure::Source(text)) => {
                            database.stopped = Some((last, format!("{segment}: {text}")));
                        }
                        written => written?,
                    }
                }
            }
        }
        Ok(())
    }

    /// The parts that a command commits, if it is of that kind.
    fn take_parts(&mut self, name: &[u8], step: &Step) -> Result<Option<Parts>, Failure> {
        let Step::Commit { parts: indexes, count } = step else { return Ok(None) };
        let parts = self.state.parts.take().filter(|parts| parts.are(name, indexes, *count));
        let lack =
            || format!("expected {count} pages in {} parts before a commit, found others", indexes.len());
        parts.map(Some).ok_or_else(|| Failure::Source(lack()))
    }

    /// Ends a replay. With [`Trust::Checked`], a database with unreadable pages is left to another plan.
    pub(super) fn settle(&mut self, trust: Trust) -> Result<Settled, Failure> {
        let is_complete = |database: &Database| trust == Trust::Unchecked || database.unreadable.is_empty();
        let (complete, left): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.state.databases).into_iter().partition(|(_, it)| is_complete(it));
        let count: usize = left.values().map(|database| database.unreadable.len()).sum();
        let unreadable = (count > 0).then(|| format!("{count} pages of the page file cannot be read"));
        self.state.databases = left;
        let mut databases = Vec::new();
        for (name, database) in complete {
            let mut first = vec![0; database.page_size as usize];
            self.files.with(database.number, |file| file.read_exact_at(&mut first, 0))?;
            // As in a backup of all databases, one that was only ever opened does not count.
            let is_unused = self.only_name().is_none() && database.n_pages == 1 && page1::is_base(&first);
            let exists = !is_unused && !page1::is_marker(&first);
            let path = self.files.paths.get(database.number).filter(|_| exists);
            self.settled.insert(name.clone(), path.cloned());
            databases.push((name, database));
        }
        Ok(Settled { databases, failure: self.state.lack.clone().or(unreadable) })
    }

    /// The databases that are not empty, as far as this replay has seen them.
    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.state.names.iter().map(Vec::as_slice)
    }

    /// The databases that have been written, with their files.
    pub(super) fn written(&self) -> impl Iterator<Item = (&[u8], &Path)> {
        self.settled.iter().filter_map(|(name, path)| Some((name.as_slice(), path.as_deref()?)))
    }
}

impl Database {
    /// Writes the pages of a transaction. `counted` is the page count in page 1, if that is among the pages.
    fn commit(
        &mut self,
        files: &mut Files,
        parts: Option<Parts>,
        pages: &[(PageNo, &[u8])],
        counted: Option<u32>,
    ) -> Result<(), Failure> {
        let expected = self.page_size;
        let sizes = pages.iter().map(|(_, image)| image.len());
        let mut sizes = sizes.chain(parts.iter().map(|parts| parts.page_size as usize));
        if let Some(size) = sizes.find(|size| *size != expected as usize) {
            return Err(Failure::Source(format!("expected pages of {expected} bytes, found one of {size}")));
        }
        let numbers = pages.iter().map(|(no, _)| no).chain(parts.iter().flat_map(|parts| &parts.numbers));
        let n_pages = match counted {
            None => numbers.map(|no| no.0).fold(self.n_pages, u32::max),
            Some(0) if pages.len() == 1 => 1,
            Some(count @ 1..=PAGE_NO_MAX) => count,
            Some(count) => {
                return Err(Failure::Source(format!("expected a page count in page 1, found {count}")));
            }
        };
        if n_pages != self.n_pages {
            self.resize(files, n_pages)?;
        }
        let mut write =
            |no: PageNo, image: &[u8]| if no.0 <= n_pages { self.write(files, no, image) } else { Ok(()) };
        parts.map_or(Ok(()), |parts| parts.each(&mut write))?;
        pages.iter().try_for_each(|(no, image)| write(*no, image))
    }

    fn write(&mut self, files: &mut Files, no: PageNo, image: &[u8]) -> Result<(), Failure> {
        self.unreadable.remove(&no);
        let offset = u64::from(no.0.saturating_sub(1)) * image.len() as u64;
        files.with(self.number, |file| file.write_all_at(image, offset))
    }

    fn resize(&mut self, files: &mut Files, n_pages: u32) -> Result<(), Failure> {
        self.n_pages = n_pages;
        drop(self.unreadable.split_off(&PageNo(n_pages.saturating_add(1))));
        files.with(self.number, |file| file.set_len(u64::from(self.page_size) * u64::from(n_pages)))
    }
}
