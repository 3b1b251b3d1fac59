//! Committed versions by log entry. A follower may apply further entries while a reader asks the leader which version
//! to read, so the reader watches the database, and keeps the versions that are replaced meanwhile.

use std::sync::{Arc, Mutex};

use super::Database;
use crate::base::{Index, lock};
use crate::pages::{Version, View};

/// Limit for the versions of one watch. A reader that needs a later one reads from the leader.
const REPLACED_MAX: usize = 64;

/// A version that is, or was, the committed one.
#[derive(Clone, Debug)]
pub struct CommittedVersion {
    pub version: Arc<Version>,
    /// The index of the last log entry that may have contributed to this version.
    pub entry: Index,
}

/// The versions that log entries have replaced since [`Database::watch`], oldest first.
#[derive(Debug, Default)]
pub struct ReplacedVersions(Mutex<Vec<CommittedVersion>>);

impl Database {
    pub fn pin_committed(&self) -> CommittedVersion {
        let chain = self.chain();
        let version = chain.pin(View::Committed);
        CommittedVersion { entry: chain.entry_of(version.seq()), version }
    }

    /// Keeps replaced versions for as long as the result lives.
    pub fn watch(&self) -> Arc<ReplacedVersions> {
        let replaced = Arc::default();
        let mut watches = lock(&self.watches);
        watches.retain(|watch| watch.strong_count() > 0);
        watches.push(Arc::downgrade(&replaced));
        replaced
    }

    /// The newest version without any entry after `index`, if it is still there.
    pub fn pin_up_to(&self, index: Index, replaced: &ReplacedVersions) -> Option<CommittedVersion> {
        let newest = self.pin_committed();
        if newest.entry <= index {
            return Some(newest);
        }
        drop(newest);
        let kept = lock(&replaced.0);
        let at = kept.iter().rposition(|it| it.entry <= index)?;
        // The successor of the last one in a full list is not known.
        if at + 1 < REPLACED_MAX { kept.get(at).cloned() } else { None }
    }

    pub(super) fn keep_for_watches(&self) {
        lock(&self.watches).retain(|watch| {
            let Some(replaced) = watch.upgrade() else { return false };
            let mut kept = lock(&replaced.0);
            kept.push(self.pin_committed());
            kept.len() < REPLACED_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::Database;
    use crate::base::{Index, PageNo};

    #[test]
    fn a_watch_gives_the_version_at_an_entry_or_none_but_never_another() {
        let database = Database::new(b"a", 512, 1);
        let apply = |entry: u8| {
            database.note_applied(Index(entry.into()), []);
            database.apply(&[(PageNo(2), &[entry; 512])]).unwrap();
        };
        apply(10);
        let replaced = database.watch();
        (12..=200).step_by(2).for_each(apply);
        let at =
            |index| Some(database.pin_up_to(Index(index), &replaced)?.version.held(PageNo(2))?.as_slice()[0]);
        assert_eq!(
            [9, 10, 13, 135, 150, 201].map(at),
            [None, Some(10), Some(12), Some(134), None, Some(200)]
        );
    }
}
