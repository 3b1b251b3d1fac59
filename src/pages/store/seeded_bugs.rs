//! Seeded bugs: tests switch one on to check that they would find it. The library has none: there the check is a
//! constant.

use super::PageStore;

/// A seeded bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeededBug {
    /// Slots that the databases do not name are free at once, whatever older versions name.
    NoAccess,
    /// The versions get their new store access before the slots are counted that they name.
    EarlyAccess,
    /// An image enters the cache when versions name its slot already.
    LateCache,
    /// A snapshot reserves only the slots that it has written itself.
    NotRetained,
    /// A sweep lists the databases first, and misses one whose import ends right afterwards.
    EarlyDatabases,
}

impl PageStore {
    /// Whether this bug is switched on.
    #[cfg(test)]
    pub(super) fn has_bug(&self, bug: SeededBug) -> bool {
        self.seeded_bug == Some(bug)
    }

    /// Whether this bug is switched on: never.
    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "the tests have a field for it")]
    pub(super) const fn has_bug(&self, _bug: SeededBug) -> bool {
        false
    }

    /// A moment at which other threads may do anything: tests do it here.
    #[cfg(test)]
    pub(super) fn interlude(&self) {
        super::tests::interlude();
    }

    /// A moment at which other threads may do anything.
    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "as in the tests")]
    pub(super) const fn interlude(&self) {}
}
