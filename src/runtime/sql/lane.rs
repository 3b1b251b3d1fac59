//! Lanes: the queues of the SQL threads. Statements share a lane if they are on the same side and have reached the same level, so
//! writes never wait behind reads, and short statements overtake long ones.

use std::time::Duration;

/// The processor time that every statement gets, whatever is expected of it. A statement of a millisecond must fit with cold caches.
/// It is also the work that a crowd of long reads loses with each of them.
pub const FIRST_SLICE: Duration = Duration::from_micros(1_500);

/// Each level allows this many times the processor time of the one before. A smaller factor would repeat more work, and a larger one
/// would let statements wait behind much longer ones.
pub(super) const GROWTH: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// Work that has the write lock or asks for it, and the opening and closing of connections.
    Writes,
    /// Work for which only its own client waits.
    Reads,
}

/// What is known and expected of a statement. All durations are processor time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    pub side: Side,
    /// The usual cost of its text. `None`: no run has ended yet.
    pub cost: Option<Duration>,
    /// The cost of the previous part of this run, if the request continues.
    pub used: Duration,
    /// Equal for statements that differ only in parameters.
    pub text: u64,
    /// Equal for statements that differ only in literals and parameters.
    pub shape: u64,
}

impl Estimate {
    /// For work that runs no statement.
    pub const TRIVIAL: Self =
        Self { side: Side::Writes, cost: Some(Duration::ZERO), used: Duration::ZERO, text: 0, shape: 0 };
}

/// How much processor time a statement may use before it must queue again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Level(pub(super) u32);

impl Level {
    pub(super) const FIRST: Self = Self(0);
    /// The last level whose slice is so short that other statements can wait for its end: about a tenth of a second.
    const BRIEF: Self = Self(3);
    /// Its slice takes weeks.
    const LAST: Self = Self(15);

    /// The first level that allows twice this cost, so that a run which is a little slower still ends there.
    pub(super) fn for_cost(cost: Duration) -> Self {
        (0..Self::LAST.0).map(Self).find(|level| cost <= level.slice() / 2).unwrap_or(Self::LAST)
    }

    pub(super) fn slice(self) -> Duration {
        FIRST_SLICE * GROWTH.pow(self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub(super) side: Side,
    pub(super) level: Level,
    /// Its statements have ended within their first slice before. They take turns with the others for the places of the first level,
    /// so a burst of long statements does not hold them up.
    is_usually_short: bool,
}

impl Lane {
    pub(super) const SHORT_WRITES: Self =
        Self { side: Side::Writes, level: Level::FIRST, is_usually_short: true };
    pub(super) const SHORT_READS: Self = Self { side: Side::Reads, ..Self::SHORT_WRITES };

    /// The lane in which work arrives. Only what this run has used can keep it from the first level.
    pub(super) fn first(estimate: Estimate) -> Self {
        if estimate.used > FIRST_SLICE {
            return Self::after(estimate.side, estimate.used);
        }
        let is_usually_short = estimate.cost.is_some_and(|cost| cost <= FIRST_SLICE);
        Self { side: estimate.side, level: Level::FIRST, is_usually_short }
    }

    /// The lane for a statement that has outlasted its first slice, and is likely to have this cost.
    pub(super) fn after(side: Side, cost: Duration) -> Self {
        Self { side, level: Level::for_cost(cost), is_usually_short: false }
    }

    pub(super) fn shares_places_with(self, other: Self) -> bool {
        (self.side, self.level) == (other.side, other.level)
    }

    /// Whether its statements are likely to keep their threads for long. A long write cannot be stopped after its first slice.
    pub(super) fn keeps_threads(self) -> bool {
        self.level > Level::BRIEF || self.side == Side::Writes && !self.is_usually_short
    }
}
