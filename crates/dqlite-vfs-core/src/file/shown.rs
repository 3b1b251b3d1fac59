//! The fields of page 1 by which SQLite decides whether its cached pages and schema are still valid.
//!
//! Invariant: a change counter shown to SQLite never identifies two different contents. It increases whenever
//! the current version differs from the one that SQLite saw last.

use dqlite_formats::btree::header::{self, COOKIE, field, set_field};

use crate::pages::version::Version;

#[derive(Default)]
pub struct ShownHeader {
    counter: u32,
    /// The version for which `counter` stands.
    version: Option<Version>,
    cookie: Cookie,
}

impl ShownHeader {
    /// Called when a transaction begins. Advances the counter if the version has changed.
    pub fn note_version(&mut self, version: Option<Version>) {
        // The leader and the local node have different numbers for one version.
        if !std::mem::replace(&mut self.version, version)
            .zip(version)
            .is_some_and(|(last, now)| now.matches(&last))
        {
            self.counter = self.counter.wrapping_add(1);
        }
    }

    /// The next version may have any schema, whatever its cookie.
    pub fn doubt_schema(&mut self) {
        self.cookie.doubt();
    }

    /// Patches the header fields in `part`, which starts at offset `within` of page 1. `stored_cookie` is
    /// `None` if SQLite has written that page.
    pub fn show(&mut self, part: &mut [u8], within: usize, stored_cookie: Option<u32>) {
        header::present(part, within, self.counter);
        if let Some(stored) = stored_cookie {
            header::overlay(part, within, COOKIE, &self.cookie.show(stored).to_be_bytes());
        }
    }

    /// A rollback writes the old pages back, with the old counter.
    pub fn is_rollback(&self, first: &[u8]) -> bool {
        field(first, header::COUNTER) == self.counter
    }

    /// Records the counter with which SQLite is committing. It identifies SQLite's pages even if the commit
    /// fails. Also converts `first` into the page 1 to store.
    pub fn note_written(&mut self, counter: u32, first: Option<&mut [u8]>) {
        self.counter = counter;
        self.version = None;
        if let Some(first) = first {
            self.cookie.store(first);
        }
    }

    /// The pages that SQLite has written are those of this version.
    pub fn note_committed(&mut self, version: Version) {
        self.version = Some(version);
    }
}

/// Translates between the stored cookie and the one that a connection's SQLite sees.
///
/// The schema cookie is the number in page 1 by which SQLite checks that its parsed schema is still valid. It
/// only counts changes, so a database that was recovered, restored or recreated may have a different schema
/// under the same number. If that may have happened, SQLite is shown a number that it has never seen. The
/// stored cookie is not affected.
#[derive(Debug, Default)]
pub struct Cookie {
    /// The amount added to the stored cookie.
    shift: u32,
    /// The highest cookie that SQLite has seen or written.
    highest: u32,
    /// The next stored cookie may come from a different history than the earlier ones.
    is_doubted: bool,
}

impl Cookie {
    /// The next version may have any schema, whatever its cookie.
    pub fn doubt(&mut self) {
        self.is_doubted = true;
    }

    /// The cookie to show for a stored one.
    pub fn show(&mut self, stored: u32) -> u32 {
        if std::mem::take(&mut self.is_doubted) && stored.wrapping_add(self.shift) <= self.highest {
            self.highest = self.highest.wrapping_add(1);
            self.shift = self.highest.wrapping_sub(stored);
        }
        let shown = stored.wrapping_add(self.shift);
        self.highest = self.highest.max(shown);
        shown
    }

    /// Turns the cookie in an image of page 1 that SQLite wrote into the one to store.
    pub fn store(&mut self, image: &mut [u8]) {
        let written = field(image, COOKIE);
        self.highest = self.highest.max(written);
        set_field(image, COOKIE, written.wrapping_sub(self.shift));
    }
}

#[cfg(test)]
mod tests {
    use super::{COOKIE, Cookie};

    #[test]
    fn no_number_is_shown_twice_across_a_doubt_and_the_stored_ones_count_on() {
        let mut cookie = Cookie::default();
        assert_eq!((cookie.show(5), cookie.show(5)), (5, 5));
        cookie.doubt();
        assert_eq!(cookie.show(7), 7, "it is new by itself");
        for (stored, shown) in [(7, 8), (3, 9)] {
            cookie.doubt();
            assert_eq!((cookie.show(stored), cookie.show(stored)), (shown, shown));
        }
        let mut image = [0; 100];
        image[COOKIE..COOKIE + 4].copy_from_slice(&10_u32.to_be_bytes());
        cookie.store(&mut image);
        assert_eq!(image[COOKIE..COOKIE + 4], 4_u32.to_be_bytes());
        cookie.doubt();
        assert_eq!(cookie.show(4), 11);
    }
}
