//! The parts of a large transaction during an export. They wait in a temporary file, since the log may end before the
//! entry that commits them.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};

use super::Failure;
use crate::base::{Index, PageNo};
use crate::vfs::unlinked_file;

/// The parts of one transaction, as far as they have been read.
pub(super) struct Parts {
    database: Vec<u8>,
    pub page_size: u32,
    indexes: Vec<Index>,
    pub numbers: Vec<PageNo>,
    images: File,
}

fn failed(error: &io::Error) -> Failure {
    Failure::Final(format!("cannot keep a large transaction in a temporary file: {error}"))
}

impl Parts {
    pub(super) fn new(database: &[u8], page_size: u32) -> Result<Self, Failure> {
        let images = unlinked_file().map_err(|error| failed(&error))?;
        Ok(Self { database: database.to_vec(), page_size, indexes: Vec::new(), numbers: Vec::new(), images })
    }

    /// Whether a part with these fields is the next one.
    pub(super) fn is_continued_by(&self, database: &[u8], page_size: u32, first: Option<Index>) -> bool {
        (&self.database[..], self.page_size, self.indexes.first().copied()) == (database, page_size, first)
    }

    pub(super) fn add(&mut self, index: Index, pages: &[(PageNo, &[u8])]) -> Result<(), Failure> {
        self.indexes.push(index);
        self.numbers.extend(pages.iter().map(|(no, _)| no));
        pages.iter().try_for_each(|(_, image)| self.images.write_all(image)).map_err(|error| failed(&error))
    }

    /// Whether these are the parts that a commit lists.
    pub(super) fn are(&self, database: &[u8], indexes: &[Index], count: u32) -> bool {
        (&self.database[..], &self.indexes[..], self.numbers.len()) == (database, indexes, count as usize)
    }

    pub(super) fn each(
        mut self,
        mut take: impl FnMut(PageNo, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.images.rewind().map_err(|error| failed(&error))?;
        let mut images = BufReader::with_capacity(1 << 20, self.images);
        let mut image = vec![0; self.page_size as usize];
        self.numbers.into_iter().try_for_each(|no| {
            images.read_exact(&mut image).map_err(|error| failed(&error))?;
            take(no, &image)
        })
    }
}
