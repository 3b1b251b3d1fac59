//! Turns: group commit for the autocommit statements of one process.
//!
//! A turn is one transaction on the leader. Statements of several connections run in it one after the other, each on
//! the pages of those before, and one commit carries them all. Only statements that show no row take part, since those
//! pages are not committed. `queue` decides who runs, and `batch` has the pages. Neither has I/O, clocks or threads:
//! `link::turns` adds them.

mod batch;
mod queue;

pub use batch::{Batch, Pages, Receipt, Transaction};
pub use queue::{Order, Queue};

/// Faults that the simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeededBug {
    EarlyResult,
    ReadsBelowBatch,
    KeepsCutPages,
    IgnoresFailure,
    MergesLargeStatement,
    NoFlush,
    EndlessTurn,
    NoStall,
}

#[cfg(not(test))]
fn has_bug(_: SeededBug) -> bool {
    false
}

#[cfg(test)]
use tests::has_bug;

#[cfg(test)]
mod tests;
