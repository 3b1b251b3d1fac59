//! Lanes: the queues of the SQL threads. Statements share a lane if they are on the same side and have reached the same level, so
//! writes never wait behind reads, and short statements overtake long ones.

use std::time::Duration;

/// The processor time that every statement gets, whatever is expected of it. A statement of a millisecond must fit with cold caches.
/// It is also the work that a crowd of long reads loses with each of them.
pub const FIRST_SLICE: Duration = Duration::from_micros(1_500);

/// Each brief level allows this many times the processor time of the one before. A smaller factor would repeat more work, and a larger
/// one would let statements wait behind much longer ones.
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
    /// The cost of the previous part of this run, if the request continues or was stopped.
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
    const LAST: Self = Self(27);

    /// The first level that allows over twice this cost, so that a run which is a little slower still ends there.
    pub(super) fn for_cost(cost: Duration) -> Self {
        (0..Self::LAST.0).map(Self).find(|level| cost < level.slice() / 2).unwrap_or(Self::LAST)
    }

    /// After [`Self::BRIEF`] a level allows only twice the one before: each statement ahead in its queue may use a whole slice.
    /// A statement whose cost is not known passes over every other one of those levels.
    pub(super) fn slice(self) -> Duration {
        let brief = self.min(Self::BRIEF).0;
        FIRST_SLICE * GROWTH.pow(brief) * (1 << (self.0 - brief))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub(super) side: Side,
    pub(super) level: Level,
    /// Its statements are expected to outlast this level, or have not run yet. They take turns with the others for its places, so a burst of
    /// long statements does not hold up those that end here.
    is_trial: bool,
}

impl Lane {
    pub(super) const SHORT_WRITES: Self = Self { side: Side::Writes, level: Level::FIRST, is_trial: false };
    pub(super) const SHORT_READS: Self = Self { side: Side::Reads, ..Self::SHORT_WRITES };

    /// The lane in which work arrives. Only what this run has used can keep it from the first level.
    pub(super) fn first(estimate: Estimate) -> Self {
        if estimate.used > FIRST_SLICE {
            return Self::after(estimate.side, estimate.used);
        }
        let is_trial = estimate.cost.is_none_or(|cost| cost > FIRST_SLICE);
        Self { side: estimate.side, level: Level::FIRST, is_trial }
    }

    /// The lane for a statement that has outlasted its first slice, and is likely to have this cost.
    pub(super) fn after(side: Side, cost: Duration) -> Self {
        Self { side, level: Level::for_cost(cost), is_trial: false }
    }

    /// Like [`Self::after`], for what a statement has `used` or its `likely` cost, if that is more. The estimate may be wrong, so it
    /// leads no further than three brief levels would. A much longer statement first tries a slice of at most an eighth of its cost.
    pub(super) fn towards(side: Side, used: Duration, likely: Duration) -> Self {
        let reach = GROWTH.pow(3);
        let mut cost = likely;
        while Level::for_cost(cost).slice() / reach > used.max(FIRST_SLICE) {
            cost /= reach;
        }
        Self { is_trial: cost < likely, ..Self::after(side, used.max(cost)) }
    }

    pub(super) fn shares_places_with(self, other: Self) -> bool {
        (self.side, self.level) == (other.side, other.level)
    }

    /// Whether its statements are likely to keep their threads for long. A long write cannot be stopped after its first slice.
    pub(super) fn keeps_threads(self) -> bool {
        self.level > Level::BRIEF || self.side == Side::Writes && self != Self::SHORT_WRITES
    }
}
