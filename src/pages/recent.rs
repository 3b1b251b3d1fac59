//! Recent changes: which pages each of the last versions changed. A client that keeps pages of an old version
//! needs to drop only these.
//!
//! Only page numbers are recorded, so no old page stays in memory for the sake of an idle client.

use std::collections::VecDeque;

use super::Page;
use crate::base::{PageNo, VersionSeq};

/// Page numbers kept for one database; older versions are forgotten.
const NUMBERS_MAX: usize = 65_536;

/// The most pages that are reported to a client individually. If more have changed, it drops its whole cache.
const CHANGED_MAX: usize = 4096;

#[derive(Debug)]
struct Change {
    seq: VersionSeq,
    /// Page count of the version.
    n_pages: u32,
    pages: Box<[u32]>,
}

/// Changes of the newest versions, oldest first. Records nothing before the first client asks, nor once nobody has
/// asked for so long that all versions which clients know are forgotten.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// The version before the oldest change; `None` while nothing is recorded.
    base: Option<(VersionSeq, u32)>,
    changes: VecDeque<Change>,
    numbers: usize,
    /// Numbers recorded since the last query.
    unasked: usize,
}

impl Recent {
    /// Records that version `seq` was added on top of the newest one.
    pub(super) fn note(&mut self, seq: VersionSeq, n_pages: u32, pages: &[(PageNo, Page)]) {
        debug_assert!(self.changes.back().is_none_or(|last| last.seq < seq), "versions are noted in order");
        if self.base.is_none() {
            return;
        }
        if pages.len() > NUMBERS_MAX {
            return self.begin(seq, n_pages);
        }
        self.unasked += pages.len() + 1;
        if self.unasked > NUMBERS_MAX {
            *self = Self::default();
            return;
        }
        self.numbers += pages.len() + 1;
        let pages = pages.iter().map(|(no, _)| no.0).collect();
        self.changes.push_back(Change { seq, n_pages, pages });
        while self.numbers > NUMBERS_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            self.numbers -= oldest.pages.len() + 1;
            self.base = Some((oldest.seq, oldest.n_pages));
        }
    }

    /// Forgets the versions before `seq`, because they were discarded, or the database has another content. Without any
    /// query so far, nothing is recorded.
    pub(super) fn restart(&mut self, seq: VersionSeq, n_pages: u32) {
        if self.base.is_some() {
            self.begin(seq, n_pages);
        }
    }

    fn begin(&mut self, seq: VersionSeq, n_pages: u32) {
        *self = Self { base: Some((seq, n_pages)), ..Self::default() };
    }

    /// The pages that differ between versions `from` and `to`, ascending. `None` means that any page may, because they
    /// are too many, or the versions are too old. `newest`: number and page count of the newest version, from which on
    /// changes are recorded after the first query.
    ///
    /// Clients also apply the list to the versions in between, so it includes pages that were changed back.
    pub(super) fn between(
        &mut self,
        from: VersionSeq,
        to: VersionSeq,
        newest: (VersionSeq, u32),
    ) -> Option<Vec<PageNo>> {
        self.unasked = 0;
        let Some((base, base_pages)) = self.base else {
            self.begin(newest.0, newest.1);
            return (from == to).then(Vec::new);
        };
        if from == to {
            return Some(Vec::new());
        }
        // An incomplete list would leave stale pages in the client's cache.
        if from < base || from > to {
            return None;
        }

        let after = |seq: VersionSeq| self.changes.partition_point(|change| change.seq <= seq);
        let first = after(from);
        let end = after(to);
        let before = first.checked_sub(1).and_then(|at| self.changes.get(at));
        // Pages that a version truncated and a later one brought back may be zeros now, which no list contains.
        let mut kept = before.map_or(base_pages, |change| change.n_pages);
        let mut pages = Vec::new();
        for change in self.changes.range(first..end) {
            kept = kept.min(change.n_pages);
            if pages.len() + change.pages.len() > CHANGED_MAX * 4 {
                return None;
            }
            pages.extend_from_slice(&change.pages);
        }

        let last = self.changes.range(first..end).next_back().map_or(kept, |change| change.n_pages);
        if (last - kept) as usize > CHANGED_MAX {
            return None;
        }
        pages.extend(kept.saturating_add(1)..=last);
        pages.sort_unstable();
        pages.dedup();
        (pages.len() <= CHANGED_MAX).then(|| pages.into_iter().map(PageNo).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{CHANGED_MAX, NUMBERS_MAX, Recent};
    use crate::base::{PageNo, Prng, VersionSeq};
    use crate::pages::Page;

    fn pages(numbers: &[u32]) -> Vec<(PageNo, Page)> {
        numbers.iter().map(|no| (PageNo(*no), Page::from_slice(&[0; 8]))).collect()
    }

    #[test]
    fn a_client_that_applies_the_changes_has_the_new_version() {
        let mut prng = Prng::for_test(11);
        let mut recent = Recent::default();
        // Content of each page, by version; pages without content are zeros.
        let mut versions: Vec<(VersionSeq, u32, BTreeMap<u32, VersionSeq>)> =
            vec![(VersionSeq(0), 1, BTreeMap::new())];
        recent.between(VersionSeq(0), VersionSeq(0), (VersionSeq(0), 1));
        let mut lists = 0;
        let mut seq = VersionSeq(0);
        let mut lost = VersionSeq(0);
        for _ in 0..3000 {
            let (head, mut n_pages, mut content) = versions.last().cloned().unwrap();
            seq = seq.next();
            if prng.below(20) == 0 && versions.len() > 10 {
                // Some versions are lost with the leadership.
                versions.truncate(versions.len() - 5);
                recent.restart(seq, versions.last().unwrap().1);
                lost = seq;
                continue;
            }
            n_pages = (n_pages + u32::try_from(prng.below(9)).unwrap()).saturating_sub(4).max(1);
            content.retain(|no, _| *no <= n_pages);
            let mut changed: Vec<u32> =
                (0..prng.below(4)).map(|_| 1 + u32::try_from(prng.below(n_pages.into())).unwrap()).collect();
            changed.sort_unstable();
            changed.dedup();
            content.extend(changed.iter().map(|no| (*no, seq)));
            recent.note(seq, n_pages, &pages(&changed));
            versions.push((seq, n_pages, content));
            let back = usize::try_from(prng.below(versions.len().min(9) as u64)).unwrap();
            let known = &versions[versions.len() - 1 - back];
            let newest = versions.last().unwrap();
            assert!(newest.0 > head);
            let found = recent.between(known.0, newest.0, (newest.0, newest.1));
            assert!(found.is_none() || known.0 >= lost || known.0 == newest.0);
            let Some(found) = found else { continue };
            lists += 1;
            for (between, _, content) in &versions[versions.len() - 1 - back..] {
                let mut unlisted = (1..=newest.1).filter(|no| !found.contains(&PageNo(*no)));
                assert!(unlisted.all(|no| content.get(&no) == newest.2.get(&no)), "version {between}");
            }
            let mut cache = known.2.clone();
            cache.retain(|no, _| *no <= newest.1);
            for no in found {
                match newest.2.get(&no.0) {
                    Some(value) => cache.insert(no.0, *value),
                    None => cache.remove(&no.0),
                };
            }
            assert_eq!(cache, newest.2, "from {} to {}", known.0, newest.0);
        }
        assert!(lists > 1000, "{lists} lists");
    }

    #[test]
    fn what_is_too_much_or_too_old_is_every_page() {
        let mut recent = Recent::default();
        recent.note(VersionSeq(1), 9, &pages(&[1]));
        assert_eq!(
            recent.between(VersionSeq(0), VersionSeq(1), (VersionSeq(1), 9)),
            None,
            "recorded from here on"
        );
        assert_eq!(recent.between(VersionSeq(1), VersionSeq(1), (VersionSeq(1), 9)), Some(Vec::new()));
        recent.note(VersionSeq(2), 9, &pages(&[2, 1]));
        assert_eq!(
            recent.between(VersionSeq(1), VersionSeq(2), (VersionSeq(2), 9)),
            Some(vec![PageNo(1), PageNo(2)])
        );
        assert_eq!(recent.between(VersionSeq(2), VersionSeq(1), (VersionSeq(2), 9)), None);
        let many: Vec<u32> = (1..=u32::try_from(CHANGED_MAX + 1).unwrap()).collect();
        recent.note(VersionSeq(3), 9999, &pages(&many));
        assert_eq!(recent.between(VersionSeq(2), VersionSeq(3), (VersionSeq(3), 9999)), None);
        for seq in (4..100_000).map(VersionSeq) {
            recent.note(seq, 9999, &pages(&[1]));
            if seq.0.is_multiple_of(1000) {
                assert_eq!(recent.between(seq, seq, (seq, 9999)), Some(Vec::new()));
            }
        }
        assert!(recent.changes.len() <= NUMBERS_MAX / 2);
        assert_eq!(recent.between(VersionSeq(4), VersionSeq(99_999), (VersionSeq(99_999), 9999)), None);
        assert_eq!(
            recent.between(VersionSeq(99_000), VersionSeq(99_999), (VersionSeq(99_999), 9999)),
            Some(vec![PageNo(1)])
        );
        recent.restart(VersionSeq(100_000), 5);
        assert_eq!(recent.between(VersionSeq(99_999), VersionSeq(100_000), (VersionSeq(100_000), 5)), None);
    }

    #[test]
    fn nothing_is_recorded_any_more_once_nobody_asks() {
        let mut recent = Recent::default();
        recent.between(VersionSeq(0), VersionSeq(0), (VersionSeq(0), 9));
        (1..100_000).map(VersionSeq).for_each(|seq| recent.note(seq, 9, &pages(&[1])));
        assert_eq!((recent.base, recent.changes.capacity()), (None, 0));
        assert_eq!(
            recent.between(VersionSeq(99_000), VersionSeq(99_999), (VersionSeq(99_999), 9)),
            None,
            "such a version is known to nobody"
        );
    }

    #[test]
    fn recording_goes_on_after_a_version_that_is_too_large_to_record() {
        let mut recent = Recent::default();
        recent.between(VersionSeq(0), VersionSeq(0), (VersionSeq(0), 99_999));
        let many: Vec<u32> = (1..=u32::try_from(NUMBERS_MAX + 1).unwrap()).collect();
        recent.note(VersionSeq(1), 99_999, &pages(&many));
        recent.note(VersionSeq(2), 99_999, &pages(&[7]));
        assert_eq!(
            recent.between(VersionSeq(1), VersionSeq(2), (VersionSeq(2), 99_999)),
            Some(vec![PageNo(7)])
        );
        assert_eq!(recent.between(VersionSeq(0), VersionSeq(2), (VersionSeq(2), 99_999)), None);
    }

    #[test]
    fn a_query_collects_a_bounded_number_of_pages_even_if_they_repeat() {
        let mut recent = Recent::default();
        recent.between(VersionSeq(0), VersionSeq(0), (VersionSeq(0), 9999));
        let changed = pages(&(1..=u32::try_from(CHANGED_MAX).unwrap()).collect::<Vec<_>>());
        (1..=5).map(VersionSeq).for_each(|seq| recent.note(seq, 9999, &changed));
        let counts = [1, 0]
            .map(VersionSeq)
            .map(|from| recent.between(from, VersionSeq(5), (VersionSeq(5), 9999)).map(|found| found.len()));
        assert_eq!(counts, [Some(CHANGED_MAX), None]);
    }

    #[test]
    fn a_client_of_the_committed_version_keeps_its_cache_when_later_ones_are_discarded() {
        let mut recent = Recent::default();
        recent.between(VersionSeq(1), VersionSeq(1), (VersionSeq(1), 9));
        recent.note(VersionSeq(2), 9, &pages(&[7]));
        recent.restart(VersionSeq(3), 9);
        assert_eq!(recent.between(VersionSeq(1), VersionSeq(1), (VersionSeq(1), 9)), Some(Vec::new()));
    }
}
