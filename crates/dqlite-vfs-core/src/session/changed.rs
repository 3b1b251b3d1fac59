//! The pages that a transaction has changed: the first ones in memory, and the others in a temporary file.
//!
//! Invariants: a page is in only one of the two places, and page 1 is never in the file. The file is sparse, and has
//! each page at its offset in the database, so its index takes one bit per page.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use crate::base::error::{VfsError, code};
use crate::base::memory;
use crate::base::overflow::{self, Overflow};
use crate::pages::Pages;

const WORD_BITS: u32 = u64::BITS;

/// Consecutive pages go to the file in pieces of this size.
const RUN_BYTES: usize = if cfg!(test) { 2048 } else { 256 << 10 };

#[derive(Debug, Default)]
pub struct ChangedPages {
    memory: Pages,
    overflow: Overflow,
    /// The pages in the file: bit `b` of word `w` stands for page `64 * w + b`.
    in_file: BTreeMap<u32, u64>,
    /// The last pages for the file, which begin at `run_offset` and are not written yet.
    run: Vec<u8>,
    run_offset: u64,
    page_size: usize,
}

impl From<Pages> for ChangedPages {
    fn from(memory: Pages) -> Self {
        let page_size = memory.values().next().map_or(0, |image| image.len());
        Self { memory, page_size, ..Self::default() }
    }
}

impl ChangedPages {
    pub fn len(&self) -> usize {
        self.memory.len() + self.in_file.values().map(|word| word.count_ones() as usize).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.memory.is_empty() && self.in_file.is_empty()
    }

    pub fn page_size(&self) -> usize {
        self.page_size
    }

    /// Whether there are more pages than should be in memory, or in one request.
    pub fn is_large(&self) -> bool {
        !self.in_file.is_empty() || self.memory.len() * self.page_size > overflow::memory_max()
    }

    /// All pages, unless [`Self::is_large`].
    pub fn in_memory(&self) -> &Pages {
        &self.memory
    }

    /// All pages, unless [`Self::is_large`].
    pub fn into_memory(self) -> Pages {
        self.memory
    }

    /// Page 1.
    pub fn first(&self) -> Option<&[u8]> {
        self.memory.get(&1).map(|image| &**image)
    }

    pub fn first_mut(&mut self) -> Option<&mut [u8]> {
        self.memory.get_mut(&1).map(|image| &mut **image)
    }

    /// The page numbers, in ascending order.
    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        let mut in_memory = self.memory.keys().copied().peekable();
        let mut in_file = self.in_file.iter().flat_map(pages_of_word).peekable();
        std::iter::from_fn(move || match (in_memory.peek(), in_file.peek()) {
            (Some(one), Some(other)) if other < one => in_file.next(),
            _ => in_memory.next().or_else(|| in_file.next()),
        })
    }

    /// The highest page number.
    pub fn last(&self) -> Option<u32> {
        let in_file = self.in_file.last_key_value().and_then(|word| pages_of_word(word).last());
        in_file.max(self.memory.keys().next_back().copied())
    }

    /// The pages with their images, in ascending order.
    pub fn images(&self) -> impl Iterator<Item = Result<(u32, Cow<'_, [u8]>), VfsError>> {
        self.numbers().filter_map(|page| Some(self.get(page).transpose()?.map(|image| (page, image))))
    }

    pub fn get(&self, page: u32) -> Result<Option<Cow<'_, [u8]>>, VfsError> {
        if !self.is_only_in_file(page) {
            return Ok(self.held(page).map(Cow::Borrowed));
        }
        let mut image = vec![0; self.page_size];
        self.read(&[page], &mut image)?;
        Ok(Some(image.into()))
    }

    /// Fills `images` with those of these pages, which must be among [`Self::numbers`].
    pub fn read(&self, pages: &[u32], mut images: &mut [u8]) -> Result<(), VfsError> {
        let is_one_read = |page: &u32, next: &u32| {
            page.checked_add(1) == Some(*next) && self.is_only_in_file(*page) && self.is_only_in_file(*next)
        };
        for run in pages.chunk_by(is_one_read) {
            let (Some(&first), Some(out)) = (run.first(), images.split_off_mut(..run.len() * self.page_size))
            else {
                return Err(VfsError::new(code::IOERR, "expected room for each changed page"));
            };
            match (self.held(first), self.overflow.file()) {
                (Some(image), _) => out.copy_from_slice(image),
                (None, Some(file)) if self.is_in_file(first) => file.read(self.offset(first), out)?,
                (None, _) => return Err(VfsError::new(code::IOERR, format!("page {first} has not changed"))),
            }
        }
        Ok(())
    }

    /// The image of a page that needs no read of the file.
    fn held(&self, page: u32) -> Option<&[u8]> {
        if self.is_in_file(page) {
            self.run.get(self.place_in_run(page)?)
        } else {
            self.memory.get(&page).map(|image| &**image)
        }
    }

    fn is_only_in_file(&self, page: u32) -> bool {
        self.is_in_file(page) && self.held(page).is_none()
    }

    /// Replaces or adds a page. All have the same size. After a failure, that page may have any content.
    pub fn insert(&mut self, page: u32, image: &[u8]) -> Result<(), VfsError> {
        self.page_size = image.len();
        let offset = self.offset(page);
        let is_full = self.memory.len() * self.page_size >= overflow::memory_max();
        if (self.is_in_file(page) || (is_full && page != 1 && !self.memory.contains_key(&page)))
            && let Some(file) = self.overflow.create()
        {
            if self.run.len() >= RUN_BYTES || offset != self.run_offset + self.run.len() as u64 {
                // After a failure the run stays in memory, so that no other page is lost.
                file.write(self.run_offset, &self.run)?;
                self.run.clear();
                self.run_offset = offset;
            }
            self.run.try_reserve(image.len()).map_err(|_| memory::exhausted())?;
            self.run.extend_from_slice(image);
            *self.in_file.entry(page / WORD_BITS).or_default() |= 1 << (page % WORD_BITS);
            return Ok(());
        }
        self.memory.insert(page, image.into());
        memory::check(image.len())
    }

    /// Drops the pages beyond `n_pages`.
    pub fn truncate(&mut self, n_pages: u32) {
        let end = n_pages.saturating_add(1);
        let _behind_the_end = self.memory.split_off(&end);
        let Some(file) = self.overflow.file() else { return };
        let word = end / WORD_BITS;
        let kept =
            self.in_file.split_off(&word).get(&word).map_or(0, |bits| bits & ((1 << (end % WORD_BITS)) - 1));
        self.in_file.extend((kept != 0).then_some((word, kept)));
        let size = self.last().map_or(0, |last| self.offset(last) + self.page_size as u64);
        self.run.truncate(usize::try_from(size.saturating_sub(self.run_offset)).unwrap_or(usize::MAX));
        let _only_frees_space = file.truncate(size);
    }

    fn is_in_file(&self, page: u32) -> bool {
        self.in_file.get(&(page / WORD_BITS)).is_some_and(|bits| (bits >> (page % WORD_BITS)) & 1 == 1)
    }

    /// Where the page would be in the run, unless it comes before that.
    fn place_in_run(&self, page: u32) -> Option<Range<usize>> {
        let start = usize::try_from(self.offset(page).checked_sub(self.run_offset)?).ok()?;
        Some(start..start.checked_add(self.page_size)?)
    }

    fn offset(&self, page: u32) -> u64 {
        u64::from(page) * self.page_size as u64
    }
}

fn pages_of_word((word, bits): (&u32, &u64)) -> impl Iterator<Item = u32> + use<> {
    let (first, bits) = (word * WORD_BITS, *bits);
    (0..WORD_BITS).filter(move |bit| (bits >> bit) & 1 == 1).map(move |bit| first + bit)
}

#[cfg(test)]
mod tests {
    use super::{ChangedPages, Overflow, Pages, overflow};

    #[test]
    fn it_is_a_map_of_pages_with_and_without_a_file() {
        for has_file in [true, false] {
            let overflow = if has_file { Overflow::Unused } else { Overflow::Unavailable };
            let mut changed = ChangedPages { overflow, ..ChangedPages::default() };
            let mut expected = Pages::new();
            let mut random = 1_u64;
            let mut large_steps = 0;
            let mut page = 0;
            for step in 0..3000_u32 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let choice = u32::try_from(random >> 33).unwrap();
                // Runs of pages, returns into a run, and jumps.
                page = [page + 1, page + 1, page + 1, page + 198, choice / 7, choice / 7, choice / 7]
                    [choice as usize % 7]
                    % 200;
                if step % 50 == 49 {
                    changed.truncate(page);
                    expected.retain(|other, _| *other <= page);
                } else {
                    let image = step.to_le_bytes().repeat(128);
                    changed.insert(page + 1, &image).unwrap();
                    expected.insert(page + 1, image.into());
                }
                let found: Vec<_> = changed.images().map(Result::unwrap).collect();
                let found = found.iter().map(|(page, image)| (*page, &**image));
                assert!(found.eq(expected.iter().map(|(page, image)| (*page, &**image))), "{step}");
                assert_eq!((changed.len(), changed.last()), (expected.len(), expected.keys().max().copied()));
                let mut images = vec![9; expected.len() * 512];
                changed.read(&Vec::from_iter(changed.numbers()), &mut images).unwrap();
                assert!(images.chunks(512).eq(expected.values().map(|image| &**image)), "{step}");
                assert_eq!(changed.first(), expected.get(&1).map(|image| &**image));
                assert!(changed.is_large() || changed.in_memory() == &expected);
                assert!(!has_file || changed.in_memory().len() * 512 <= overflow::memory_max() + 512);
                large_steps += u32::from(changed.is_large());
            }
            assert!((1000..3000).contains(&large_steps));
        }
    }
}
