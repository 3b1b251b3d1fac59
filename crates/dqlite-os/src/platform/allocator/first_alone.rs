//! Keeps other calls away from the first call of a function.

use std::sync::atomic::{AtomicBool, Ordering};

/// Unlike a `Once`, it never waits, so it cannot block a forked child. A child that is forked during the
/// first call skips all calls, since it may have inherited half of what that call sets up.
pub(super) struct FirstAlone {
    has_begun: AtomicBool,
    has_ended: AtomicBool,
}

impl FirstAlone {
    pub(super) const fn new() -> Self {
        Self { has_begun: AtomicBool::new(false), has_ended: AtomicBool::new(false) }
    }

    /// Skips `call` if the first one is still running.
    pub(super) fn run(&self, call: impl FnOnce()) {
        if self.has_ended.load(Ordering::Acquire) || !self.has_begun.swap(true, Ordering::Relaxed) {
            call();
            self.has_ended.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FirstAlone;

    #[test]
    fn only_later_calls_may_overlap() {
        let calls = FirstAlone::new();
        let depths = [(); 2].map(|()| {
            let mut depth = 0;
            calls.run(|| {
                depth += 1;
                calls.run(|| depth += 1);
            });
            depth
        });
        assert_eq!(depths, [1, 2]);
    }
}
