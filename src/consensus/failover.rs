//! Quick failover: an election without the election timeout, when the leader is known to be gone.
//!
//! 1. A connection from the leader closes. That alone proves nothing, so the follower waits for a heartbeat
//!    interval, and for the end of its promise.
//! 2. It asks the leader on a new connection whether it leads. If so, or if there is no answer, it asks again later.
//! 3. If the connection is refused or closed, or the node has restarted and leads no more, the follower forgets
//!    its leader. From now on it grants pre-votes, and asks for them itself: voters take turns, with growing pauses.
//!
//! Any append cancels this. Voters that still hear the leader refuse the pre-vote, so one follower cannot depose it.
//! The election timeout runs on meanwhile, and covers a leader whose machine is silent.

use std::time::Duration;

use raft::StateRole;

use super::Effect;
use super::adapter::Consensus;
use super::membership::is_voter;
use crate::base::{NodeId, Time};

/// The result of [`Effect::ProbeLeader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probed {
    /// The node says that it leads, or nothing is known.
    MayLead,
    /// The connection was refused or closed, or the node says that it does not lead.
    Gone,
}

/// This follower's doubts about its leader.
#[derive(Debug, Default)]
pub(super) struct Failover {
    state: State,
    /// The number of the last probe.
    probes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Trusting,
    /// This leader is probed at this time.
    Suspecting(NodeId, Time),
    Probing(NodeId),
    /// The leader is gone. The next pre-vote is `at`, and the one after it `pause` later.
    Electing {
        at: Time,
        pause: Duration,
    },
}

impl Failover {
    /// A leader has sent an append.
    pub(super) fn handle_leader_heard(&mut self) {
        self.state = State::Trusting;
    }

    /// An election makes progress, this node's or another's: a new pre-vote would only disturb it.
    pub(super) fn handle_vote_granted(&mut self, now: Time) {
        if let State::Electing { at, pause } = &mut self.state {
            *at = now.after(*pause).max(*at);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            State::Suspecting(_, at) | State::Electing { at, .. } => Some(at),
            State::Trusting | State::Probing(_) => None,
        }
    }
}

impl Consensus {
    /// A connection that this peer had opened has ended.
    pub fn handle_peer_closed(&mut self, id: NodeId, now: Time) {
        self.note_time(now);
        if matches!(self.failover.state, State::Trusting) {
            self.suspect(id);
        }
    }

    fn suspect(&mut self, id: NodeId) {
        let at = self.now.after(self.config.heartbeat).max(self.promise.end());
        self.failover.state = if self.votes_under(id) { State::Suspecting(id, at) } else { State::Trusting };
    }

    /// Whether this node is a voter that follows `id`.
    fn votes_under(&self, id: NodeId) -> bool {
        id != self.config.id && self.leader() == Some(id) && is_voter(self.configuration(), self.config.id)
    }

    /// The probe with this number has ended.
    pub fn handle_probed(&mut self, probe: u64, found: Probed, now: Time) {
        self.note_time(now);
        let State::Probing(leader) = self.failover.state else { return };
        if probe != self.failover.probes {
            return;
        }
        if found == Probed::MayLead || !self.votes_under(leader) {
            return self.suspect(leader);
        }
        log::info!("the leader, node {leader}, is gone: this node does not wait for the election timeout");
        self.call("leader gone", |raw| raw.raft.leader_id = 0);
        // The first waits a moment too, until the others' probes have ended.
        let before = self.configuration().voters().filter(|it| it.id != leader && it.id < self.config.id);
        let turn = u32::try_from(before.count()).unwrap_or(0).saturating_mul(4).saturating_add(1);
        let at = self.now.after(self.config.heartbeat / 40 * turn);
        self.failover.state = State::Electing { at, pause: self.config.heartbeat / 2 };
    }

    /// Probes the leader, or asks for pre-votes, when it is time.
    pub(super) fn check_failover(&mut self) {
        if self.failover.poll_timeout().is_none_or(|at| self.now < at) {
            return;
        }
        match std::mem::take(&mut self.failover.state) {
            State::Suspecting(id, _) if self.votes_under(id) => {
                let Some(address) = self.leader_place().map(|(_, address)| address.to_owned()) else {
                    return;
                };
                self.failover.probes += 1;
                self.failover.state = State::Probing(id);
                self.effects.push_back(Effect::ProbeLeader { probe: self.failover.probes, id, address });
            }
            State::Electing { pause, .. }
                if self.leader().is_none() && pause < self.config.election_timeout =>
            {
                self.failover.state = State::Electing { at: self.now.after(pause), pause: pause * 2 };
                if self.is_settled() && !self.is_promised() {
                    self.call("early election", |raw| {
                        if raw.raft.state != StateRole::Leader
                            && raw.raft.promotable()
                            && let Err(error) = raw.campaign()
                        {
                            log::debug!("campaign refused: {error}");
                        }
                    });
                }
            }
            State::Trusting | State::Suspecting(..) | State::Probing(_) | State::Electing { .. } => {}
        }
    }
}
