//! Seeded bugs: tests switch one on to check that they would find it. Outside tests, the check is a
//! constant.

use super::PageStore;

/// A seeded bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeededBug {
    /// Slots that the current versions do not use are freed at once, even if older versions refer to them.
    NoAccess,
    /// The versions get their new store access before their slots are collected.
    EarlyAccess,
    /// An image enters the cache only after versions refer to its slot.
    LateCache,
    /// A snapshot reserves only the slots that it has written itself.
    NotRetained,
    /// A sweep lists the databases first, and misses one whose import ends right afterwards.
    EarlyDatabases,
    /// A sweep misses staged pages.
    UnsweptStaging,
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

    /// A point at which other threads may interleave. Tests run their concurrent actions here.
    #[cfg(test)]
    pub(super) fn interlude(&self) {
        super::tests::interlude();
    }

    /// A point at which other threads may interleave. It does nothing outside tests.
    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "as in the tests")]
    pub(super) const fn interlude(&self) {}
}
