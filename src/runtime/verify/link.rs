//! A task's link to the event loop.

use std::io;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use super::Pace;
use crate::node::DamageEvent;
use crate::node::stats::StoredState;

/// A node keeps two snapshots, so two new ones replace both.
pub(super) const SNAPSHOTS_KEPT: usize = 2;

/// Interval at which a waiting task polls the node's state.
const POLL: Duration = Duration::from_millis(50);

/// What the event loop does before it answers.
pub enum ScrubStep {
    Nothing,
    /// Begin a snapshot, unless one is being written.
    Snapshot,
    Report(DamageEvent),
}

/// A task's question to the event loop.
pub struct ScrubQuery {
    pub step: ScrubStep,
    pub answer: Sender<StoredState>,
}

/// Sends queries to the event loop. Its methods that wait fail once the task is cancelled.
pub struct LoopLink(pub Box<dyn Fn(ScrubQuery) + Send>);

impl LoopLink {
    /// Reports the event without waiting. The answers to later queries reflect it.
    pub fn report(&self, event: DamageEvent) {
        (self.0)(ScrubQuery { step: ScrubStep::Report(event), answer: bounded(1).0 });
    }

    pub(super) fn state(&self, pace: &Pace) -> io::Result<StoredState> {
        self.ask(ScrubStep::Nothing, pace)
    }

    pub(super) fn wait_until(
        &self,
        pace: &Pace,
        holds: impl Fn(&StoredState) -> bool,
    ) -> io::Result<StoredState> {
        loop {
            let state = self.state(pace)?;
            if holds(&state) {
                return Ok(state);
            }
            pace.pause(POLL)?;
        }
    }

    /// Waits for a snapshot, which may have begun already. Returns whether it was written.
    pub(super) fn take_snapshot(&self, pace: &Pace) -> io::Result<bool> {
        let before = self.ask(ScrubStep::Snapshot, pace)?.snapshots_taken;
        let state = self.wait_until(pace, |it| !it.is_taking_snapshot || it.snapshots_taken > before)?;
        Ok(state.snapshots_taken > before)
    }

    fn ask(&self, step: ScrubStep, pace: &Pace) -> io::Result<StoredState> {
        let (answer, answered) = bounded(1);
        (self.0)(ScrubQuery { step, answer });
        pace.receive(&answered)
    }
}
