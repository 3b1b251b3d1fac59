//! Quick failover: an election without the election timeout, when the leader is known to be gone.
//!
//! 1. A connection from the leader closes. That alone proves nothing, so the follower waits for a heartbeat
//!    interval, and for the end of its promise.
//! 2. Shortly before that it connects to the other voters. Some programs dial one address at a time, and the dial to
//!    the leader may hang.
//! 3. It asks the leader on a new connection whether it leads. If so, it asks again later.
//! 4. If the connection is refused or closed, or the node has restarted and leads no more, the follower forgets
//!    its leader, and asks for pre-votes: voters take turns, with growing pauses.
//! 5. Before it answers a pre-vote it asks the leader once more. The request shows that the network works again, and
//!    the leader may have been just as unreachable as the candidate.
//!
//! Any append cancels this. Voters that still hear the leader refuse the pre-vote, so one follower cannot depose it.
//! The election timeout runs on meanwhile, and covers a leader whose machine is silent.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Effect;
use super::adapter::Consensus;
use super::membership::is_voter;
use crate::base::{NodeId, Term, Time};
use crate::codec::peer::RequestVote;

/// The result of [`Effect::ProbeLeader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probed {
    /// The node says that it leads.
    Leads,
    /// The connection was refused or closed, or the node says that it does not lead.
    Gone,
    /// There was no answer in time.
    Unknown,
}

/// This follower's doubts about its leader.
#[derive(Debug, Default)]
pub(super) struct Failover {
    doubt: Option<Doubt>,
    /// The number of the last probe.
    probes: u64,
}

#[derive(Debug)]
struct Doubt {
    leader: NodeId,
    term: Term,
    address: String,
    step: Step,
    /// Pre-votes that wait for the last probe.
    held: BTreeMap<NodeId, RequestVote>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Connect to the other voters at this time.
    Connect(Time),
    /// Probe the leader at this time.
    Probe(Time),
    AwaitProbe,
    /// The leader is gone. The next pre-vote is `at`, and the one after it `pause` later.
    Elect {
        at: Time,
        pause: Duration,
    },
}

impl Failover {
    /// A leader has sent an append. Candidates whose requests were held ask again if they need to.
    pub(super) fn handle_leader_heard(&mut self) {
        self.doubt = None;
    }

    /// An election makes progress, this node's or another's: a new pre-vote would only disturb it.
    pub(super) fn handle_vote_granted(&mut self, now: Time) {
        if let Some(Doubt { step: Step::Elect { at, pause }, .. }) = &mut self.doubt {
            *at = now.after(*pause).max(*at);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        match self.doubt.as_ref()?.step {
            Step::Connect(at) | Step::Probe(at) | Step::Elect { at, .. } => Some(at),
            Step::AwaitProbe => None,
        }
    }

    fn set_step(&mut self, step: Step) {
        self.doubt.iter_mut().for_each(|doubt| doubt.step = step);
    }

    fn begin_probe(&mut self) -> Option<Effect> {
        let doubt = self.doubt.as_ref()?;
        self.probes += 1;
        Some(Effect::ProbeLeader { probe: self.probes, id: doubt.leader, address: doubt.address.clone() })
    }
}

impl Consensus {
    /// A connection that this peer had opened has ended.
    pub fn handle_peer_closed(&mut self, id: NodeId, now: Time) {
        self.note_time(now);
        if self.failover.doubt.is_some() || !self.votes_under(id) {
            return;
        }
        let Some(address) = self.leader_place().map(|(_, address)| address.to_owned()) else { return };
        let probe_at = self.now.after(self.config.heartbeat).max(self.promise.end());
        let step = Step::Connect(probe_at.before(self.tick));
        self.failover.doubt =
            Some(Doubt { leader: id, term: self.term(), address, step, held: BTreeMap::new() });
    }

    /// Whether this node is a voter that follows `id`.
    fn votes_under(&self, id: NodeId) -> bool {
        id != self.config.id && self.leader() == Some(id) && is_voter(self.configuration(), self.config.id)
    }

    /// Whether the answer to this request waits for another probe of the leader.
    pub(super) fn holds_pre_vote(&mut self, from: NodeId, request: RequestVote) -> bool {
        let (term, counts) = (self.term(), request.pre_vote && is_voter(self.configuration(), from));
        let elects =
            |doubt: &&mut Doubt| counts && doubt.term == term && matches!(doubt.step, Step::Elect { .. });
        let Some(doubt) = self.failover.doubt.as_mut().filter(elects) else { return false };
        let probes = !doubt.held.is_empty();
        doubt.held.insert(from, request);
        self.failover.handle_vote_granted(self.now);
        if !probes {
            self.effects.extend(self.failover.begin_probe());
        }
        true
    }

    /// The probe with this number has ended.
    pub fn handle_probed(&mut self, probe: u64, found: Probed, now: Time) {
        self.note_time(now);
        let Failover { doubt: Some(doubt), probes } = &mut self.failover else { return };
        if probe != *probes {
            return;
        }
        let (leader, term, step, held) =
            (doubt.leader, doubt.term, doubt.step, std::mem::take(&mut doubt.held));
        let again = Step::Probe(self.now.after(self.config.heartbeat));
        match (step, found) {
            (Step::AwaitProbe, Probed::Leads) => self.failover.set_step(again),
            (Step::AwaitProbe, Probed::Gone) if self.votes_under(leader) => self.give_up_leader(leader),
            (Step::AwaitProbe, Probed::Gone | Probed::Unknown) => self.failover.doubt = None,
            (Step::Elect { .. }, Probed::Leads) if self.term() == term => {
                self.follow(leader, term);
                self.failover.set_step(again);
            }
            (Step::Connect(_) | Step::Probe(_) | Step::Elect { .. }, _) => {}
        }
        held.into_iter().for_each(|(from, request)| self.answer_vote_request(from, request));
    }

    fn give_up_leader(&mut self, leader: NodeId) {
        log::info!("the leader, node {leader}, is gone: this node does not wait for the election timeout");
        self.call("leader gone", |raw| raw.raft.leader_id = 0);
        // The first waits a moment too, until the others' probes have ended.
        let before = self.configuration().voters().filter(|it| it.id != leader && it.id < self.config.id);
        let turn = u32::try_from(before.count()).unwrap_or(0).saturating_mul(4).saturating_add(1);
        let at = self.now.after(self.config.heartbeat / 40 * turn);
        self.failover.set_step(Step::Elect { at, pause: self.config.heartbeat / 2 });
    }

    /// Takes the next step when it is time.
    pub(super) fn check_failover(&mut self) {
        let due = self.failover.poll_timeout().is_some_and(|at| at <= self.now);
        let Some(&Doubt { leader, step, .. }) = self.failover.doubt.as_ref().filter(|_| due) else { return };
        match step {
            Step::Connect(at) if self.votes_under(leader) => {
                self.failover.set_step(Step::Probe(at.after(self.tick)));
                let voters = self.membership.in_force().configuration.voters();
                let others = voters.filter(|voter| voter.id != leader && voter.id != self.config.id);
                self.effects.extend(
                    others.map(|it| Effect::Connect { to: it.id, address: self.moves.address(it).clone() }),
                );
            }
            Step::Probe(_) if self.votes_under(leader) => {
                self.failover.set_step(Step::AwaitProbe);
                self.effects.extend(self.failover.begin_probe());
            }
            Step::Elect { pause, .. } if self.leader().is_none() && pause < self.config.election_timeout => {
                self.failover.set_step(Step::Elect { at: self.now.after(pause), pause: pause * 2 });
                if self.is_settled() && !self.is_promised() && is_voter(self.configuration(), self.config.id)
                {
                    self.call("early election", raft::RawNode::campaign);
                }
            }
            Step::Connect(_) | Step::Probe(_) | Step::AwaitProbe | Step::Elect { .. } => {
                self.failover.doubt = None
            }
        }
    }
}
