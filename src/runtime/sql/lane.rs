//! Lanes: the queues of the SQL threads. Statements share a lane if they are on the same side and have a similar cost, so writes
//! never wait behind reads, and short statements overtake long ones.

use std::time::Duration;

/// The most processor time that the statements of each class are expected to take, in microseconds. The last class has all longer
/// ones too.
const CLASSES_MICROS: [u64; 8] = [200, 2_000, 16_000, 128_000, 1 << 20, 1 << 23, 1 << 26, 1 << 29];

/// Each side has one lane for each class, and one for statements of unknown cost.
const LANES_PER_SIDE: usize = CLASSES_MICROS.len() + 1;
pub(super) const LANES: usize = 2 * LANES_PER_SIDE;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// Work that has the write lock or asks for it, and the opening and closing of connections.
    Writes,
    /// Work for which only its own client waits.
    Reads,
}

/// What is expected of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    pub side: Side,
    /// Processor time. `None`: no run has ended yet.
    pub cost: Option<Duration>,
    /// Equal for statements that differ only in literals and parameters.
    pub shape: u64,
}

impl Estimate {
    /// For work that runs no statement.
    pub const TRIVIAL: Self = Self { side: Side::Writes, cost: Some(Duration::ZERO), shape: 0 };
}

/// A range of costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(usize);

impl Class {
    const SHORTEST: Self = Self(0);
    /// A statement of unknown cost gets the time of this class.
    pub(super) const UNKNOWN: Self = Self(2);
    const LONGEST: Self = Self(CLASSES_MICROS.len() - 1);

    pub(super) fn of(cost: Duration) -> Self {
        (0..CLASSES_MICROS.len()).map(Self).find(|class| cost <= class.time()).unwrap_or(Self::LONGEST)
    }

    pub(super) fn time(self) -> Duration {
        CLASSES_MICROS.get(self.0).map_or(Duration::MAX, |micros| Duration::from_micros(*micros))
    }

    pub(super) fn longer(self) -> Self {
        Self(self.0 + 1).min(Self::LONGEST)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lane(usize);

impl Lane {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..LANES).map(Self)
    }

    /// `class` is `None` for statements of unknown cost.
    pub(super) fn new(side: Side, class: Option<Class>) -> Self {
        let first = if side == Side::Writes { 0 } else { LANES_PER_SIDE };
        Self(first + class.map_or(CLASSES_MICROS.len(), |class| class.0))
    }

    pub(super) fn of(estimate: Estimate) -> Self {
        Self::new(estimate.side, estimate.cost.map(Class::of))
    }

    pub(super) fn side(self) -> Side {
        if self.0 < LANES_PER_SIDE { Side::Writes } else { Side::Reads }
    }

    pub(super) fn class(self) -> Class {
        Some(Class(self.0 % LANES_PER_SIDE))
            .filter(|class| *class <= Class::LONGEST)
            .unwrap_or(Class::UNKNOWN)
    }

    pub(super) fn is_short(self) -> bool {
        self.class() == Class::SHORTEST
    }
}

/// A value for each lane.
#[derive(Debug)]
pub(super) struct PerLane<T>([T; LANES]);

impl<T: Default> Default for PerLane<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| T::default()))
    }
}

#[expect(clippy::indexing_slicing, reason = "every `Lane` is below `LANES`")]
impl<T> std::ops::Index<Lane> for PerLane<T> {
    type Output = T;

    fn index(&self, lane: Lane) -> &T {
        &self.0[lane.0]
    }
}

#[expect(clippy::indexing_slicing, reason = "every `Lane` is below `LANES`")]
impl<T> std::ops::IndexMut<Lane> for PerLane<T> {
    fn index_mut(&mut self, lane: Lane) -> &mut T {
        &mut self.0[lane.0]
    }
}
