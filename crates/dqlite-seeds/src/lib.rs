//! The seeds and sizes of random tests. Only tests depend on this crate.
//!
//! `DQLITE_TEST_SEED` is the first seed. `DQLITE_TEST_AMOUNT` is the amount of work, in percent of a full
//! run; 0 runs a single seed. `tools/simulate` runs each test whose body names [`Seeds`], and reads the
//! lines that this crate prints.

use std::convert::Infallible;
use std::fmt::Display;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The first seed of the gate, and of a plain `cargo test`.
const DEFAULT_SEED: u64 = 1;
const DEFAULT_PERCENT: u64 = 10;

/// A test ends after this many failing seeds, since more of them tell nothing new.
const FAILURES_MAX: usize = 20;

/// The number in the variable `DQLITE_TEST_{name}`. Any other text fails the test.
pub fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(format!("DQLITE_TEST_{name}")).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("DQLITE_TEST_{name}: expected a number, found '{text}'")))
}

pub fn first_seed() -> u64 {
    variable("SEED").unwrap_or(DEFAULT_SEED)
}

/// This run's share of a count that is `full` in a full run. It is at least 1.
pub fn scaled(full: u64) -> u64 {
    share(full, variable("AMOUNT"))
}

/// Whether a test may fail because the machine is slow or busy. Only a full run has limits on speed.
pub fn judges_speed() -> bool {
    variable("AMOUNT").is_some_and(|percent| percent >= 100)
}

fn share(full: u64, percent: Option<u64>) -> u64 {
    full.saturating_mul(percent.unwrap_or(DEFAULT_PERCENT)).div_ceil(100).max(1)
}

/// The seed that shows a seeded bug. If a change has outdated the `recorded` one, the `others` are searched.
pub fn search(
    bug: impl std::fmt::Debug,
    recorded: u64,
    others: impl IntoIterator<Item = u64>,
    mut shows: impl FnMut(u64) -> bool,
) -> u64 {
    if shows(recorded) {
        return recorded;
    }
    let found = others.into_iter().find(|seed| *seed != recorded && shows(*seed));
    let seed = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
    println!("{bug:?}: record seed {seed} in place of {recorded}");
    seed
}

/// The seeds of one simulation in this run.
#[derive(Clone, Debug)]
pub struct Seeds {
    range: Range<u64>,
    full: u64,
}

impl Seeds {
    /// For a simulation that has `full` seeds in a full run.
    pub fn new(full: u64) -> Self {
        let first = first_seed();
        Self { range: first..first + scaled(full), full }
    }

    /// This many seeds, which are the same in every run.
    pub fn fixed(count: u64) -> Self {
        Self { range: DEFAULT_SEED..DEFAULT_SEED + count, full: count }
    }

    /// As [`Seeds::new`], but `DQLITE_TEST_{name}_FROM`, `_SEEDS` and `_SEED` override the common variables.
    pub fn named(name: &str, full: u64) -> Self {
        Self::new(full).overridden(|suffix| variable(&format!("{name}_{suffix}")))
    }

    fn overridden(self, variable: impl Fn(&str) -> Option<u64>) -> Self {
        let first = variable("FROM").unwrap_or(self.range.start);
        let range = match variable("SEED") {
            Some(only) => only..only + 1,
            None => first..first + variable("SEEDS").unwrap_or(self.count()),
        };
        Self { range, ..self }
    }

    pub fn count(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Whether there are as many seeds as in a full run. Fewer need not contain every rare event.
    pub fn is_full(&self) -> bool {
        self.count() >= self.full
    }

    /// This many seeds, from the same first one.
    pub fn with_count(&self, count: u64) -> Self {
        Self { range: self.range.start..self.range.start + count, full: count }
    }

    /// Runs each seed. If any panics, the test fails with the command that repeats each of those.
    pub fn run<T>(&self, mut run: impl FnMut(u64) -> T) -> Vec<T> {
        self.try_run(|seed| Ok::<T, Infallible>(run(seed)))
    }

    /// As [`Seeds::run`], for a simulation that also fails with an error.
    pub fn try_run<T, E: Display>(&self, run: impl FnMut(u64) -> Result<T, E>) -> Vec<T> {
        self.run_until(run, |_| false)
    }

    /// As [`Seeds::try_run`], but ends at the first seed that returns true.
    pub fn any<E: Display>(&self, run: impl FnMut(u64) -> Result<bool, E>) -> bool {
        self.run_until(run, |is_done| *is_done).contains(&true)
    }

    fn run_until<T, E: Display>(
        &self,
        mut run: impl FnMut(u64) -> Result<T, E>,
        is_last: impl Fn(&T) -> bool,
    ) -> Vec<T> {
        let mut results = Vec::new();
        let mut failures = Vec::new();
        for seed in self.range.clone() {
            match catch_unwind(AssertUnwindSafe(|| run(seed))) {
                Ok(Ok(result)) => results.push(result),
                Ok(Err(error)) => failures.push(failure(seed, error)),
                Err(_) => failures.push(failure(seed, "see the panic above")),
            }
            if failures.len() == FAILURES_MAX || results.last().is_some_and(&is_last) {
                break;
            }
        }

        println!("ran {} seeds from {}", results.len() + failures.len(), self.range.start);
        assert!(failures.is_empty(), "{}", failures.join("\n"));
        results
    }
}

fn failure(seed: u64, reason: impl Display) -> String {
    // The test runner names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    format!("seed {seed}: {reason:#}\nDQLITE_TEST_SEED={seed} DQLITE_TEST_AMOUNT=0 cargo test {test}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUR: Seeds = Seeds { range: 5..9, full: 40 };

    #[test]
    fn the_amount_is_a_percentage_and_leaves_at_least_one_seed() {
        let shares = [None, Some(0), Some(1), Some(100), Some(250)].map(|percent| share(32, percent));
        assert_eq!(shares, [4, 1, 1, 32, 80]);
    }

    #[test]
    fn the_variables_of_one_simulation_override_the_common_ones() {
        let with = |name: &str| FOUR.overridden(|suffix| (suffix == name).then_some(50));
        let ranges = ["none", "FROM", "SEEDS", "SEED"].map(|name| with(name).range);
        assert_eq!(ranges, [5..9, 50..54, 5..55, 50..51]);
        assert!(with("SEEDS").is_full() && !with("FROM").is_full());
    }

    #[test]
    fn each_failing_seed_gets_a_command() {
        let run = |seed| {
            assert_ne!(seed, 6);
            if seed == 8 { Err("lost") } else { Ok(()) }
        };
        let text = *catch_unwind(|| FOUR.try_run(run)).unwrap_err().downcast::<String>().unwrap();
        let rest = "DQLITE_TEST_AMOUNT=0 cargo test tests::each_failing_seed_gets_a_command";
        let first = format!("seed 6: see the panic above\nDQLITE_TEST_SEED=6 {rest}");
        assert_eq!(text, format!("{first}\nseed 8: lost\nDQLITE_TEST_SEED=8 {rest}"));
    }

    #[test]
    fn fixed_seeds_run_until_one_succeeds() {
        let run = |seed| if (1..=3).contains(&seed) { Ok(seed == 3) } else { Err("not expected") };
        assert_eq!([2, 100].map(|count| Seeds::fixed(count).any(run)), [false, true]);
    }

    #[test]
    fn a_search_goes_on_if_the_recorded_seed_is_outdated() {
        assert_eq!([7, 8].map(|recorded| search("bug", recorded, 0..10, |seed| seed % 4 == 3)), [7, 3]);
        assert!(catch_unwind(|| search("bug", 0, 0..10, |_| false)).is_err());
    }
}
