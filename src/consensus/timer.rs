//! Timer: ticks for raft-rs, and when elections may begin.

use raft::{RawNode, StateRole};

use super::adapter::Consensus;
use super::log_view::LogView;
use super::seeded_bugs::SeededBug;
use crate::base::{Prng, Time};

/// The election timeout in ticks, drawn from our own generator. raft-rs draws one from the system's at each
/// role change; ours replaces it after every call.
#[derive(Debug)]
pub(super) struct PinnedTimeout {
    prng: Prng,
    ticks_min: usize,
    pub(super) ticks: usize,
    drawn_for: (u64, StateRole, u64),
}

impl PinnedTimeout {
    pub(super) fn new(seed: u64, ticks_min: usize) -> Self {
        let mut pin =
            Self { prng: Prng::new(seed), ticks_min, ticks: 0, drawn_for: (0, StateRole::Follower, 0) };
        pin.draw();
        pin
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

impl Consensus {
    /// Sets the clock, before a request whose deadline counts from now: a node without ticks may have slept.
    pub fn note_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Time has passed. Early or repeated calls are harmless.
    pub fn handle_time(&mut self, now: Time) {
        self.note_time(now);
        self.check_failover();
        if !self.needs_ticks() {
            self.next_tick = now.after(self.tick);
            return;
        }
        let mut ticks = 0;
        while self.next_tick <= now {
            // After a pause of this thread messages may wait to be read: no election before that.
            if ticks == self.raft_config.heartbeat_tick {
                self.next_tick = now.after(self.tick);
                break;
            }
            ticks += 1;
            self.next_tick = self.next_tick.after(self.tick);
            if self.has_bug(SeededBug::PromiseByTicks) && self.next_tick <= now {
                self.count_tick_against_promise();
            }
            self.tick();
            self.check_stalls();
        }
        if ticks > 0 {
            self.check_promotion();
            self.check_lag();
            self.advance_transfer();
            self.check_transfer();
            self.check_disk_full();
            self.check_application();
            self.repeat_round();
            self.broadcast_commit();
            self.check_snapshots_sent();
        }
        self.widen_round();
    }

    /// When [`Consensus::handle_time`] is to be called next, if at all.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let tick = self.needs_ticks().then_some(self.next_tick);
        Time::earliest([tick, tick.and(self.few_until()), self.failover.poll_timeout()])
    }

    /// Whether time matters: it does not for a leader without peers, nor for a node without leader that
    /// cannot be elected.
    fn needs_ticks(&self) -> bool {
        let Some(raw) = &self.raw else { return false };
        let waits = self.promotion.is_some() || self.transfer.is_some() || self.disk_full.is_some();
        waits
            || self.application.waits()
            || match raw.raft.state {
                StateRole::Leader => raw.raft.prs().iter().len() > 1,
                StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => {
                    // A node that cannot be elected also has to forget a silent leader, or it would refuse
                    // its vote for ever.
                    let in_lease =
                        raw.raft.leader_id != 0 && raw.raft.election_elapsed < raw.raft.election_timeout();
                    raw.raft.promotable() || in_lease || self.may_finish_own_removal()
                }
            }
    }

    /// Whether an election may begin. Log and vote must be durable, which raft-rs takes for granted, and the
    /// disk must not be full. This node must have no lost entries, and must be able to serve clients.
    pub(super) fn is_settled(&self) -> bool {
        let Some(raw) = &self.raw else { return false };
        self.persistence.is_idle()
            && raw.raft.raft_log.unstable_entries().is_empty()
            && self.disk_full.is_none()
            && !self.is_installing()
            && self.blockage().is_none()
            && self.lacks().is_none()
    }

    fn tick(&mut self) {
        let Some(raw) = &self.raw else { return };
        let elects = raw.raft.state != StateRole::Leader && raw.raft.election_elapsed + 1 >= self.pin.ticks;
        if elects && (!self.is_settled() || self.is_promised()) {
            // The silent leader's lease ends all the same, also with the shortest timeout: others need this vote.
            if let Some(raw) = &mut self.raw {
                raw.raft.election_elapsed = self.pin.ticks;
            }
            return;
        }
        let unasked = elects && self.may_finish_own_removal();
        let started = self.call("tick", |raw| {
            raw.tick();
            // raft-rs lets only voters campaign by themselves.
            if unasked {
                raw.raft.election_elapsed = 0;
                if let Err(error) = raw.campaign() {
                    log::debug!("campaign refused: {error}");
                }
            }
            raw.raft.state != StateRole::Leader && raw.raft.election_elapsed == 0
        });
        if started == Some(true) {
            self.pin.draw();
            self.call("election timeout", |_| ());
        }
    }
}
