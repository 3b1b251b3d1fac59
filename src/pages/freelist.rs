//! Freelist: the pages of a version that hold nothing. They may still have deleted data, which a dump leaves out.
//!
//! Page 1 names the first trunk page. Each trunk names the next one, and lists leaf pages. SQLite never reads a leaf,
//! nor a trunk after its list.

use super::{Page, Version, page1};
use crate::base::PageNo;

/// Bytes of a trunk before its list: the next trunk, and the length of the list.
const TRUNK_HEADER: usize = 8;

/// The free pages of one version, as far as they are read.
#[derive(Debug)]
pub struct Freelist {
    /// The page to read next: page 1, then each trunk.
    next: Option<PageNo>,
    /// The free pages that page 1 counts, and that were not found yet.
    missing: u32,
    n_pages: u32,
    trunks: PageSet,
    leaves: PageSet,
    /// The pages that later versions have written, if the list is used for those.
    written: PageSet,
}

impl Freelist {
    /// The freelist of `version`, of which nothing is read yet.
    pub fn of(version: &Version) -> Self {
        Self::unread(version.n_pages())
    }

    /// The whole freelist of a database whose pages `image` returns. A damaged or unreadable list counts as empty.
    pub fn read_from(n_pages: u32, image: impl Fn(PageNo) -> Option<Vec<u8>>) -> Self {
        let mut list = Self::unread(n_pages);
        while let Some(no) = list.next.take() {
            list.add_page(no, image(no).as_deref());
        }
        list
    }

    fn unread(n_pages: u32) -> Self {
        Self {
            next: Some(PageNo(1)),
            missing: 0,
            n_pages,
            trunks: PageSet::default(),
            leaves: PageSet::default(),
            written: PageSet::default(),
        }
    }

    /// The page that has to be in memory for [`Self::read`] to continue; `None` when all is read.
    pub fn wanted(&self) -> Option<PageNo> {
        self.next
    }

    /// Continues reading up to the first evicted page. A damaged list counts as empty: its pages may be in use.
    pub fn read(&mut self, version: &Version) {
        while let Some(no) = self.next.take() {
            if version.address(no).is_some() {
                self.next = Some(no);
                return;
            }
            self.add_page(no, version.held(no).map(Page::as_slice));
        }
    }

    /// Continues reading with the image of the wanted page.
    pub fn read_wanted(&mut self, image: Option<&[u8]>) {
        if let Some(no) = self.next.take() {
            self.add_page(no, image);
        }
    }

    /// Records that a later version has written this page. It may be in use there, so it is not blanked.
    pub fn note_written(&mut self, no: PageNo) {
        if no.0 <= self.n_pages {
            self.written.insert(no.0);
        }
    }

    /// Whether a later version has overwritten the page that this list needs next.
    pub fn is_overtaken(&self) -> bool {
        self.next.is_some_and(|no| self.written.contains(no.0))
    }

    fn add_page(&mut self, no: PageNo, image: Option<&[u8]>) {
        if image.and_then(|image| self.read_page(no, image)).is_none() {
            self.trunks = PageSet::default();
            self.leaves = PageSet::default();
        }
    }

    /// `None` if the list is damaged.
    fn read_page(&mut self, no: PageNo, image: &[u8]) -> Option<()> {
        let next;
        if no == PageNo(1) {
            (next, self.missing) = page1::freelist(image);
        } else {
            next = words(image).next()?;
            for leaf in words(image.get(TRUNK_HEADER..list_end(image)?)?) {
                self.count(leaf)?;
                self.leaves.insert(leaf);
            }
        }
        if next == 0 {
            return (self.missing == 0).then_some(());
        }
        self.count(next)?;
        self.trunks.insert(next);
        self.next = Some(PageNo(next));
        Some(())
    }

    fn count(&mut self, no: u32) -> Option<()> {
        self.missing = self.missing.checked_sub(1)?;
        let is_new = !self.trunks.contains(no) && !self.leaves.contains(no);
        (is_new && (2..=self.n_pages).contains(&no)).then_some(())
    }

    /// Whether this page is a freelist leaf, whose content SQLite never reads.
    pub fn is_leaf(&self, no: PageNo) -> bool {
        self.leaves.contains(no.0)
    }

    /// Whether this page is a leaf or a trunk.
    pub fn contains(&self, no: PageNo) -> bool {
        self.is_leaf(no) || self.trunks.contains(no.0)
    }

    /// The image of a page without deleted data. One that SQLite has erased itself stays as it is.
    pub fn blank(&self, no: PageNo, page: Page) -> Page {
        if self.written.contains(no.0) {
            return page;
        }
        let image = page.as_slice();
        let used = if self.trunks.contains(no.0) { list_end(image) } else { self.is_leaf(no).then_some(0) };
        // An erased trunk keeps the numbers of leaves that were taken from it.
        let harmless = if self.is_leaf(no) { 0 } else { self.n_pages };
        match used.and_then(|used| image.split_at_checked(used)) {
            Some((used, rest)) if words(rest).any(|word| word > harmless) => {
                let mut blanked = used.to_vec();
                blanked.resize(image.len(), 0);
                Page::from_slice(&blanked)
            }
            _ => page,
        }
    }
}

fn words(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word))
}

/// The end of a trunk's list of leaves.
fn list_end(trunk: &[u8]) -> Option<usize> {
    (words(trunk).nth(1)? as usize).checked_mul(4)?.checked_add(TRUNK_HEADER)
}

/// Page numbers, one bit each.
#[derive(Debug, Default)]
struct PageSet(Vec<u64>);

impl PageSet {
    fn contains(&self, no: u32) -> bool {
        self.0.get(no as usize / 64).is_some_and(|bits| bits >> (no % 64) & 1 == 1)
    }

    fn insert(&mut self, no: u32) {
        let at = no as usize / 64;
        self.0.resize(self.0.len().max(at + 1), 0);
        if let Some(bits) = self.0.get_mut(at) {
            *bits |= 1 << (no % 64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Freelist, Page, PageNo, page1};
    use crate::pages::{Database, View};

    /// How many bytes of old data are left in pages 2 to 4, where page 2 is a trunk that begins with these numbers.
    fn left(free: u32, trunk: &[u32]) -> Vec<usize> {
        let mut images = vec![vec![b'Z'; 512]; 4];
        images[0] = page1::base(512, 1).as_slice().to_vec();
        images[0][32..40].copy_from_slice(&[2_u32.to_be_bytes(), free.to_be_bytes()].concat());
        images[1].splice(..4 * trunk.len(), trunk.iter().flat_map(|word| word.to_be_bytes()));
        let pages = || (1..).map(PageNo).zip(images.iter().map(|image| Page::from_slice(image)));
        let stored = pages().map(|(no, page)| (no, page.shared()));
        let version = Database::from_snapshot(b"test", 512, stored, 4).unwrap().pin(View::Committed);
        let mut list = Freelist::of(&version);
        list.read(&version);
        assert_eq!(list.wanted(), None);
        let old_bytes = |page: Page| page.as_slice().iter().filter(|byte| **byte == b'Z').count();
        pages().skip(1).map(|(no, page)| old_bytes(list.blank(no, page))).collect()
    }

    #[test]
    fn free_pages_are_blanked_unless_their_list_is_damaged() {
        assert_eq!(left(2, &[0, 1, 4]), [0, 512, 0]);
        for (free, trunk, what) in [
            (3, &[0, 1, 4][..], "too few pages"),
            (1, &[0, 1, 4], "too many pages"),
            (9, &[2, 1, 4], "a cycle"),
            (3, &[0, 2, 4, 4], "a page twice"),
            (3, &[0, 2, 4, 1], "page 1"),
            (3, &[0, 2, 4, 5], "a page beyond the end"),
            (2, &[0, u32::MAX, 4], "a list beyond the page"),
        ] {
            assert_eq!(left(free, trunk), [512 - 4 * trunk.len(), 512, 512], "{what}");
        }
    }

    #[test]
    fn a_free_page_that_a_later_version_has_written_is_not_blanked() {
        let mut first = page1::base(512, 1).as_slice().to_vec();
        first[32..40].copy_from_slice(&[2_u32, 3].map(u32::to_be_bytes).concat());
        let trunk = [0_u32, 2, 3, 4].map(u32::to_be_bytes).concat();
        let mut list =
            Freelist::read_from(4, |no| Some(if no == PageNo(1) { &first } else { &trunk }.clone()));
        list.note_written(PageNo(4));
        let left = [3, 4].map(|no| list.blank(PageNo(no), Page::from_slice(&[b'Z'; 512])).as_slice()[0]);
        assert_eq!(left, [0, b'Z']);
    }
}
