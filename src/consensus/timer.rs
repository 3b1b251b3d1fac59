//! Time: the node's clock with its ticks for raft-rs, and the election timeout.

use std::time::Duration;

use raft::{RawNode, StateRole};

use super::log_view::LogView;
use crate::base::{Prng, Time};

/// The latest time that the caller has reported, and the schedule of ticks.
#[derive(Debug)]
pub(super) struct Clock {
    now: Time,
    tick: Duration,
    next_tick: Time,
}

impl Clock {
    pub(super) fn new(heartbeat: Duration, now: Time) -> Self {
        let tick = tick_length(heartbeat);
        Self { now, tick, next_tick: now.after(tick) }
    }

    /// Advances the clock, which never goes back. Returns its time.
    pub(super) fn advance(&mut self, now: Time) -> Time {
        self.now = self.now.max(now);
        self.now
    }

    /// Consumes one tick.
    pub(super) fn take_tick(&mut self) {
        self.next_tick = self.next_tick.after(self.tick);
    }

    /// Drops the ticks up to `now`.
    pub(super) fn skip_ticks(&mut self, now: Time) {
        self.next_tick = now.after(self.tick);
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    pub(super) fn tick(&self) -> Duration {
        self.tick
    }

    pub(super) fn next_tick(&self) -> Time {
        self.next_tick
    }
}

/// The time between two ticks.
pub(super) fn tick_length(heartbeat: Duration) -> Duration {
    (heartbeat / 5).max(Duration::from_millis(1))
}

/// The randomised election timeout in ticks, drawn from the node's seeded generator. raft-rs draws its own from system
/// randomness at each role change, so this one overwrites it after every call.
#[derive(Debug)]
pub(super) struct SeededTimeout {
    prng: Prng,
    ticks_min: usize,
    ticks: usize,
    drawn_for: (u64, StateRole, u64),
}

impl SeededTimeout {
    pub(super) fn new(seed: u64, ticks_min: usize) -> Self {
        let mut pin =
            Self { prng: Prng::new(seed), ticks_min, ticks: 0, drawn_for: (0, StateRole::Follower, 0) };
        pin.draw();
        pin
    }

    pub(super) fn ticks(&self) -> usize {
        self.ticks
    }

    pub(super) fn draw(&mut self) {
        let more = self.prng.below(self.ticks_min as u64);
        self.ticks = self.ticks_min + usize::try_from(more).unwrap_or(0);
    }

    pub(super) fn set(&mut self, raw: &mut RawNode<LogView>) {
        let now = (raw.raft.term, raw.raft.state, raw.raft.leader_id);
        if now != self.drawn_for {
            self.drawn_for = now;
            self.draw();
        }
        raw.raft.set_randomized_election_timeout(self.ticks);
    }
}
