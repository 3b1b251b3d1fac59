//! Group commit for the provisional writes of one process.
//!
//! A group is one transaction on the leader. Statements of several connections run in it one after the other, each on
//! the pages of those before, and one commit carries them all. An explicit transaction counts as one statement here.
//! `queue` decides who runs, and `batch` has the pages. Neither has I/O, clocks or threads: `writers` and `member` add them.
//! `kept` decides which pages a worker may keep between its statements.

mod batch;
mod kept;
mod member;
mod queue;
mod writers;

pub use batch::{Announce, PAGES_MAX};
use batch::{Batch, Receipt, Transaction};
pub use kept::{Changes, KeptPages};
pub use member::{Grant, GroupMember};
use queue::{Order, Queue};

/// Faults that the simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeededBug {
    EarlyResult,
    ReadsBelowBatch,
    KeepsCutPages,
    IgnoresFailure,
    MergesLargeStatement,
    NoFlush,
    EndlessGroup,
    NoStall,
    KeepsPromise,
    FlushesAsPromised,
    NoAnnouncement,
    KeepsPendingPages,
    KeepsPagesWithoutProof,
    KeepsPagesOfOtherLeader,
    #[cfg(test)]
    KeepsPagesOfDiscardedVersion,
}

#[cfg(not(test))]
fn has_bug(_: SeededBug) -> bool {
    false
}

#[cfg(test)]
use tests::has_bug;

#[cfg(test)]
mod tests;
