//! Invariants that every build checks, because acknowledged data depends on them.
//!
//! The owner of the state checks before it sends, writes or changes anything, and returns a [`BrokenInvariant`]. The
//! node then becomes unavailable. A panic would not do: locks ignore poisoning, so other threads would go on.
//!
//! A check reads only the node's own state. If a message, a file or SQL could fail it, one input could stop all members.

use std::fmt::{self, Display};

/// A bug in this node, which must not continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenInvariant(Box<str>);

impl BrokenInvariant {
    /// `invariant` is the sentence that does not hold.
    ///
    /// # Panics
    /// With debug assertions, so that a simulation stops at the cause.
    #[cold]
    pub fn new(invariant: &'static str, expected: impl Display, found: impl Display) -> Self {
        let text = format!("broken invariant ({invariant}): expected {expected}, found {found}");
        debug_assert!(is_planned(), "{text}");
        Self(text.into())
    }

    /// Lets the test on this thread break invariants without a panic, as in a shipped build.
    #[cfg(test)]
    pub fn plan() {
        IS_PLANNED.set(true);
    }
}

impl Display for BrokenInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for BrokenInvariant {}

#[cfg(test)]
std::thread_local! {
    static IS_PLANNED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(test)]
fn is_planned() -> bool {
    IS_PLANNED.get()
}

#[cfg(not(test))]
const fn is_planned() -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::BrokenInvariant;

    #[test]
    fn a_broken_invariant_panics_only_with_debug_assertions() {
        let made = std::panic::catch_unwind(|| BrokenInvariant::new("one is one", 1, 2));
        assert_eq!(made.is_err(), cfg!(debug_assertions));
    }
}
