//! Change log: which pages have changed on the way to a session's version, within one leadership.
//!
//! It answers for versions that the session has had, and for those that it has skipped at a begin. The leader
//! lists the pages of every commit in between, and gives no list if one of them was discarded. But a number
//! that the session's own commit has skipped is that of a discarded version, of which nothing is known.

use std::collections::{BTreeSet, VecDeque};

use super::version::Version;

/// Limits for the page numbers of all steps, and for the steps. The oldest steps leave first.
pub const NUMBERS_MAX: usize = 8192;
const STEPS_MAX: usize = 2048;

/// How a session has reached a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Begin,
    Commit,
}

#[derive(Debug)]
struct Step {
    /// The number of the version before this step.
    from: u64,
    cause: Cause,
    pages: Vec<u32>,
}

#[derive(Debug)]
pub struct ChangeLog {
    version: Option<Version>,
    /// Oldest first. Each leads to the version before the next, and the last to `version`.
    steps: VecDeque<Step>,
    numbers: usize,
}

impl ChangeLog {
    pub fn new(version: Option<Version>) -> Self {
        Self { version, steps: VecDeque::new(), numbers: 0 }
    }

    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Moves on to `version`, which differs from the last one in the `changed` pages.
    pub fn advance(&mut self, version: Version, cause: Cause, changed: impl Iterator<Item = u32>) {
        let precedes = |last: &Version| last.has_leadership_of(&version) && last.id <= version.id;
        let Some(last) = self.version.replace(version).filter(precedes) else {
            *self = Self::new(Some(version));
            return;
        };
        if last.id == version.id {
            return;
        }
        // Truncated pages can reappear as zeros without being written.
        let added = (last.n_pages..version.n_pages).map(|before| before + 1);
        // A step that is cut short here exceeds the limit, and so leaves at once.
        let pages: Vec<_> = changed.chain(added).take(NUMBERS_MAX + 1).collect();
        self.numbers += pages.len();
        debug_assert!(
            self.steps.back().is_none_or(|step| step.from < last.id.number),
            "steps are oldest first"
        );
        self.steps.push_back(Step { from: last.id.number, cause, pages });
        while (self.numbers > NUMBERS_MAX || self.steps.len() > STEPS_MAX)
            && let Some(oldest) = self.steps.pop_front()
        {
            self.numbers -= oldest.pages.len();
        }
    }

    /// The pages that may have changed since the version with this number. `None` if any may have.
    pub fn changed_since(&self, number: u64) -> Option<BTreeSet<u32>> {
        let newest = self.version?.id.number;
        if number >= newest {
            return (number == newest).then(BTreeSet::new);
        }
        let first = self.steps.partition_point(|step| step.from <= number).checked_sub(1)?;
        self.steps.get(first).filter(|step| step.from == number || step.cause == Cause::Begin)?;
        Some(self.steps.range(first..).flat_map(|step| &step.pages).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, ChangeLog, STEPS_MAX, Version};

    fn version(number: u64, n_pages: u64) -> Version {
        Version::from_words([1, number, 0, 0, 1, 0, 1, 1, n_pages, 512]).unwrap()
    }

    #[test]
    fn the_log_is_bounded_and_has_no_answer_for_what_it_has_dropped() {
        let mut log = ChangeLog::new(None);
        (0..10_000).for_each(|number| log.advance(version(number, 9), Cause::Commit, 2..3));
        assert_eq!(log.steps.len(), STEPS_MAX);
        assert_eq!([1, 9000].map(|number| log.changed_since(number)), [None, Some([2].into())]);
        log.advance(version(10_000, 1 << 30), Cause::Commit, 2..3);
        assert_eq!((log.numbers, log.changed_since(9999)), (0, None));
    }
}
