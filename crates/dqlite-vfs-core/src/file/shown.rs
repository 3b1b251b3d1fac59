//! The fields of page 1 by which SQLite decides whether its cached pages and schema are still valid.
//!
//! Invariant: the change counter that SQLite is shown never names two contents, and grows when the current version is not
//! the one that it saw last.

use dqlite_formats::btree::header::{self, field};

use super::cookie::Cookie;
use crate::pages::version::Version;

#[derive(Default)]
pub struct ShownHeader {
    counter: u32,
    /// The version for which `counter` stands.
    version: Option<Version>,
    cookie: Cookie,
}

impl ShownHeader {
    /// A transaction begins.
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

    /// Changes `part`, which begins at `within` in page 1. `stored_cookie` is `None` if SQLite has written that page.
    pub fn show(&mut self, part: &mut [u8], within: usize, stored_cookie: Option<u32>) {
        header::present(part, within, self.counter);
        if let Some(stored) = stored_cookie {
            header::overlay(part, within, header::COOKIE, &self.cookie.show(stored).to_be_bytes());
        }
    }

    /// A rollback writes the old pages back, with the old counter.
    pub fn is_rollback(&self, first: &[u8]) -> bool {
        field(first, header::COUNTER) == self.counter
    }

    /// SQLite commits with this counter, which stands for its pages also if the commit fails. `first` becomes the page 1 to store.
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
