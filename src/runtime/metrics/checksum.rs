//! Checksums of databases, to compare replicas: at the same applied entry they must be equal.
//!
//! A checksum reads the whole database. It is computed only on request, never on the loop thread, and again
//! only after the database has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::{PageNo, VersionSeq, crc};
use crate::pages::{Database, Page, PageError, Version};

/// Number of pages between two checks for cancellation.
const PAGES_PER_CANCEL_CHECK: u32 = 256;

/// Cache of checksums of one node's databases.
#[derive(Debug, Default)]
pub struct Checksums {
    /// The version and its checksum, keyed by database instance, since the name of a deleted database may be
    /// reused.
    known: BTreeMap<u64, (VersionSeq, u32)>,
    /// Number of computed checksums, for tests.
    made: u64,
}

impl Checksums {
    /// The checksum of each of these databases that can be read; `None` when `cancelled`.
    pub fn of<'a>(
        &mut self,
        databases: &'a [(Arc<Database>, Arc<Version>)],
        cancelled: &AtomicBool,
    ) -> Option<Vec<(&'a [u8], u32)>> {
        let mut found = Vec::new();
        for (database, version) in databases {
            let sum = match self.known.get(&database.instance()) {
                Some((seq, sum)) if *seq == version.seq() => *sum,
                _ => {
                    // The page file has logged which page cannot be read.
                    let Ok(sum) = checksum(version, cancelled) else { continue };
                    let sum = sum?;
                    self.made += 1;
                    self.known.insert(database.instance(), (version.seq(), sum));
                    sum
                }
            };
            found.push((database.name(), sum));
        }
        let present: BTreeSet<u64> = databases.iter().map(|(database, _)| database.instance()).collect();
        self.known.retain(|instance, _| present.contains(instance));
        Some(found)
    }

    /// Number of checksums computed so far.
    pub fn made(&self) -> u64 {
        self.made
    }
}

/// Checksum of the database file at this version; a page that was never written counts as zeros. `None` when
/// `cancelled`.
fn checksum(version: &Arc<Version>, cancelled: &AtomicBool) -> Result<Option<u32>, PageError> {
    let empty = Page::zeroed(version.page_size());
    let mut sum = crc::checksum(0, &version.n_pages().to_le_bytes());
    for number in 1..=version.n_pages() {
        if number % PAGES_PER_CANCEL_CHECK == 0 && cancelled.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let page = version.scan(PageNo(number))?;
        sum = crc::checksum(sum, page.as_deref().unwrap_or(&empty).as_slice());
    }
    Ok(Some(sum))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use super::{Checksums, checksum};
    use crate::base::PageNo;
    use crate::pages::{Database, Page, Version, View};

    /// A database and its committed version.
    fn database(instance: u64, pages: &[u8]) -> (Arc<Database>, Arc<Version>) {
        let pages = pages.iter().enumerate().filter(|(_, fill)| **fill > 0);
        let pages = pages
            .map(|(at, fill)| (PageNo(u32::try_from(at).unwrap() + 1), Page::from_slice(&vec![*fill; 4096])));
        let database = Database::from_snapshot(b"x", 4096, pages, 4).unwrap();
        database.set_instance(instance);
        let version = database.pin(View::Committed);
        (database, version)
    }

    fn sum(pages: &[u8]) -> u32 {
        checksum(&database(0, pages).1, &AtomicBool::new(false)).unwrap().unwrap()
    }

    #[test]
    fn every_page_and_its_place_count_and_pages_that_were_never_written_are_zeros() {
        let sums =
            [sum(&[1, 2, 3, 4]), sum(&[1, 3, 2, 4]), sum(&[1, 2, 3, 5]), sum(&[1, 2, 3]), sum(&[1, 2])];
        for (at, sum) in sums.iter().enumerate() {
            assert!(!sums[..at].contains(sum), "{sums:?}");
        }
        let zeros = Page::zeroed(4096);
        let first = Page::from_slice(&[1; 4096]);
        let written =
            Database::from_snapshot(b"x", 4096, [(PageNo(1), first), (PageNo(2), zeros)], 4).unwrap();
        assert_eq!(checksum(&written.pin(View::Committed), &AtomicBool::new(false)), Ok(Some(sum(&[1]))));
    }

    #[test]
    fn a_checksum_is_made_again_only_when_the_database_has_changed() {
        let database = Database::from_snapshot(b"x", 4096, [(PageNo(1), first(3))], 3).unwrap();
        let mut sums = Checksums::default();
        let going_on = AtomicBool::new(false);
        let mut ask = || {
            let found = [(Arc::clone(&database), database.pin(View::Committed))];
            let sum = sums.of(&found, &going_on).unwrap()[0].1;
            (sum, sums.made())
        };
        let (sum, _) = ask();
        assert_eq!(ask(), (sum, 1));
        database.apply(&[(PageNo(2), &[7; 4096])]).unwrap();
        let (changed, made) = ask();
        assert_eq!((changed == sum, made), (false, 2));
    }

    #[test]
    fn a_database_that_was_deleted_and_made_anew_has_its_own_checksum() {
        let mut sums = Checksums::default();
        let going_on = AtomicBool::new(false);
        for (instance, pages) in [(1, [1, 2]), (2, [1, 3])] {
            let found = [database(instance, &pages)];
            assert_eq!(sums.of(&found, &going_on).unwrap()[0].1, sum(&pages));
        }
    }

    #[test]
    fn a_database_that_is_gone_is_forgotten() {
        let mut sums = Checksums::default();
        let going_on = AtomicBool::new(false);
        let found: Vec<_> = (0..3).map(|instance| database(instance, &[1, 2])).collect();
        sums.of(&found, &going_on).unwrap();
        sums.of(&found[1..], &going_on).unwrap();
        assert_eq!((sums.known.len(), sums.made()), (2, 3));
    }

    #[test]
    fn a_checksum_that_nobody_waits_for_any_more_is_not_finished() {
        let large = Database::from_snapshot(b"x", 4096, [(PageNo(1), first(1000))], 1000).unwrap();
        assert_eq!(checksum(&large.pin(View::Committed), &AtomicBool::new(true)), Ok(None));
    }

    /// A first page with this page count in its header.
    fn first(n_pages: u32) -> Page {
        let mut bytes = vec![0; 4096];
        bytes[28..32].copy_from_slice(&n_pages.to_be_bytes());
        Page::from_slice(&bytes)
    }
}
