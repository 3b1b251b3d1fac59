//! The rollback journal of the main database: a file that keeps references in place of pages.
//!
//! SQLite appends the number and the old image of each page that it changes. The pinned version has that image and never
//! changes, so the journal takes a few bytes for each page. An image is compared before it is left out: whatever SQLite
//! writes, it reads back.

use std::sync::Arc;

use libsqlite3_sys as ffi;

use super::main_file::Code;
use super::temp::{TempFile, UNDO_BUDGET};
use crate::base::PageNo;
use crate::pages::Version;

pub(super) struct Journal {
    base: Arc<Version>,
    /// The offsets at which the file has a page of `base`, in order.
    references: Vec<(u64, PageNo)>,
    /// All other bytes, without gaps for those pages.
    rest: TempFile,
    /// The last write, if it can be the number of the page that follows.
    announced: Option<PageNo>,
}

impl Journal {
    /// An empty journal for a transaction on `base`.
    pub(super) fn new(base: Arc<Version>) -> Self {
        Self { base, references: Vec::new(), rest: TempFile::new(&UNDO_BUDGET), announced: None }
    }

    pub(super) fn size(&self) -> u64 {
        self.rest.size() + self.bytes_of(self.references.len())
    }

    /// Fills `out` from `offset` on. Returns whether all of it lies within the file; the rest is zeros.
    pub(super) fn read(&self, mut offset: u64, mut out: &mut [u8]) -> Result<bool, Code> {
        let page_bytes = self.bytes_of(1);
        while !out.is_empty() {
            let passed = self.references.partition_point(|(start, _)| start + page_bytes <= offset);
            let in_rest = offset - self.bytes_of(passed);
            let Some(&(start, no)) = self.references.get(passed) else { return self.rest.read(in_rest, out) };
            let end = if offset < start { start } else { start + page_bytes };
            let len = usize::try_from(end - offset).map_or(out.len(), |len| len.min(out.len()));
            let (part, next) = out.split_at_mut(len);
            match offset.checked_sub(start) {
                Some(within) => self.read_page(no, within, part).ok_or(ffi::SQLITE_IOERR_READ)?,
                None => _ = self.rest.read(in_rest, part)?,
            }
            offset = end;
            out = next;
        }
        Ok(true)
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Code> {
        let number = bytes.try_into().ok().map(u32::from_be_bytes).filter(|no| *no > 0).map(PageNo);
        let announced = std::mem::replace(&mut self.announced, number);
        if offset < self.size() {
            self.resolve()?;
        }
        if let Some(no) = announced
            && offset == self.size()
            && bytes.len() as u64 == self.bytes_of(1)
            && self.base.has_image(no, bytes)
        {
            self.references.try_reserve(1).map_err(|_| ffi::SQLITE_IOERR_NOMEM)?;
            self.references.push((offset, no));
            return Ok(());
        }
        self.rest.write(offset - self.bytes_of(self.references.len()), bytes)
    }

    pub(super) fn truncate(&mut self, len: u64) -> Result<(), Code> {
        self.resolve()?;
        self.rest.truncate(len)
    }

    fn bytes_of(&self, pages: usize) -> u64 {
        pages as u64 * u64::from(self.base.page_size())
    }

    fn read_page(&self, no: PageNo, within: u64, out: &mut [u8]) -> Option<()> {
        let page = self.base.read(no).ok()??;
        out.copy_from_slice(page.as_slice().get(usize::try_from(within).ok()?..)?.get(..out.len())?);
        Some(())
    }

    /// Replaces all references by their pages. With our settings SQLite only appends, so it does not need this.
    fn resolve(&mut self) -> Result<(), Code> {
        if self.references.is_empty() {
            return Ok(());
        }
        let mut plain = TempFile::new(&UNDO_BUDGET);
        let mut buffer = [0; 4096];
        for offset in (0..self.size()).step_by(buffer.len()) {
            self.read(offset, &mut buffer)?;
            plain.write(offset, &buffer)?;
        }
        plain.truncate(self.size())?;
        self.rest = plain;
        self.references = Vec::new();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Journal, PageNo};
    use crate::base::Prng;
    use crate::pages::{Database, Page, View, page1};

    fn image(no: u32) -> Vec<u8> {
        (0..128).flat_map(|at| (at * no).to_be_bytes()).collect()
    }

    fn journal() -> Journal {
        let page = |no| if no == 1 { page1::base(512, 1) } else { Page::from_slice(&image(no)) };
        let pages = (1..=9).map(|no| (PageNo(no), page(no).shared()));
        Journal::new(Database::from_snapshot(b"test", 512, pages, 9).unwrap().pin(View::Committed))
    }

    #[test]
    fn pages_of_the_pinned_version_are_not_copied() {
        let mut journal = journal();
        for no in 2..=9_u32 {
            journal.write(journal.size(), &no.to_be_bytes()).unwrap();
            journal.write(journal.size(), &image(no)).unwrap();
        }
        assert_eq!((journal.size(), journal.rest.size()), (8 * 516, 8 * 4));
    }

    #[test]
    fn random_writes_read_back_as_from_a_plain_file() {
        for seed in 0..50 {
            let mut journal = journal();
            let mut plain = Vec::new();
            let mut prng = Prng::new(seed);
            let mut below = |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap();
            for _ in 0..60 {
                let no = u32::try_from(below(12)).unwrap();
                for bytes in [no.to_be_bytes().to_vec(), image(no + u32::from(below(5) == 0))] {
                    let at = if below(30) == 0 { below(plain.len() + 3000) } else { plain.len() };
                    journal.write(at as u64, &bytes).unwrap();
                    plain.resize(plain.len().max(at + bytes.len()), 0);
                    plain[at..at + bytes.len()].copy_from_slice(&bytes);
                }
                if below(40) == 0 {
                    plain.truncate(below(plain.len()));
                    journal.truncate(plain.len() as u64).unwrap();
                }
                let at = below(plain.len() + 9);
                let mut found = vec![7; 1 + below(2000)];
                let is_whole = journal.read(at as u64, &mut found).unwrap();
                let expected: Vec<_> =
                    (at..at + found.len()).map(|at| plain.get(at).copied().unwrap_or(0)).collect();
                assert_eq!((is_whole, &found), (at + found.len() <= plain.len(), &expected), "seed {seed}");
                assert_eq!(journal.size(), plain.len() as u64, "seed {seed}");
            }
        }
    }
}
