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
use super::addresses::Addresses;
use super::membership::is_voter;
use super::replica::RaftReplica;
use super::timer::tick_length;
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

/// When a request for a vote is answered.
#[derive(Debug)]
pub(super) enum Reply {
    Now,
    /// After a probe of the leader, which this effect begins unless one is under way.
    AfterProbe(Option<Box<Effect>>),
}

/// A follower's progress in finding out whether its leader is gone.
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

    /// Postpones the next pre-vote, which would disturb an election that is making progress.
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

    /// A connection from the leader at `address` has closed. `promise_end` is when this node's promise not to vote
    /// expires.
    pub(super) fn handle_leader_closed(
        &mut self,
        replica: &RaftReplica,
        (leader, address): (NodeId, String),
        promise_end: Time,
        now: Time,
    ) {
        if self.doubt.is_some() || !votes_under(replica, Some(leader), leader) {
            return;
        }
        let heartbeat = replica.config().heartbeat;
        let step = Step::Connect(now.after(heartbeat).max(promise_end).before(tick_length(heartbeat)));
        self.doubt = Some(Doubt { leader, term: replica.term(), address, step, held: BTreeMap::new() });
    }

    /// Decides whether the answer to this request waits for another probe of the leader.
    pub(super) fn handle_vote_request(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        request: RequestVote,
        now: Time,
    ) -> Reply {
        let counts = request.pre_vote && is_voter(replica.configuration(), from);
        let elects = |doubt: &&mut Doubt| {
            counts && doubt.term == replica.term() && matches!(doubt.step, Step::Elect { .. })
        };
        let Some(doubt) = self.doubt.as_mut().filter(elects) else { return Reply::Now };
        let is_probing = !doubt.held.is_empty();
        doubt.held.insert(from, request);
        self.handle_vote_granted(now);
        Reply::AfterProbe(if is_probing { None } else { self.begin_probe().map(Box::new) })
    }

    /// The probe with this number has ended. `followed` is the leader that this node knows now. Returns the pre-votes
    /// that have waited for the probe.
    pub(super) fn handle_probed(
        &mut self,
        replica: &mut RaftReplica,
        (probe, found): (u64, Probed),
        followed: Option<NodeId>,
        now: Time,
    ) -> BTreeMap<NodeId, RequestVote> {
        // A late result of an earlier probe could give up a leader that has been heard since.
        if probe != self.probes {
            return BTreeMap::new();
        }
        let Some(doubt) = &mut self.doubt else { return BTreeMap::new() };
        let leader = doubt.leader;
        let term = doubt.term;
        let step = doubt.step;
        let held = std::mem::take(&mut doubt.held);

        let again = Step::Probe(now.after(replica.config().heartbeat));
        match (step, found) {
            (Step::AwaitProbe, Probed::Leads) => self.set_step(again),
            (Step::AwaitProbe, Probed::Gone) if votes_under(replica, followed, leader) => {
                self.give_up_leader(replica, leader, now);
            }
            (Step::AwaitProbe, Probed::Gone | Probed::Unknown) => self.doubt = None,
            // Follow again before the held pre-votes are answered. Granting them could depose a working
            // leader.
            (Step::Elect { .. }, Probed::Leads) if replica.term() == term => {
                replica.follow(leader, term);
                self.set_step(again);
            }
            (Step::Connect(_) | Step::Probe(_) | Step::Elect { .. }, _) => {}
        }
        held
    }

    /// Takes the step that [`Self::poll_timeout`] has named. `followed` is the leader that this node knows now.
    pub(super) fn handle_timeout(
        &mut self,
        replica: &mut RaftReplica,
        addresses: &Addresses,
        followed: Option<NodeId>,
        may_campaign: bool,
        now: Time,
    ) -> Vec<Effect> {
        let Some(Doubt { leader, step, .. }) = self.doubt else { return Vec::new() };
        let config = replica.config();

        match step {
            Step::Connect(at) if votes_under(replica, followed, leader) => {
                self.set_step(Step::Probe(at.after(tick_length(config.heartbeat))));
                let voters = replica.configuration().voters();
                let others = voters.filter(|voter| voter.id != leader && voter.id != config.id);
                return others
                    .map(|it| Effect::Connect { to: it.id, address: addresses.of_member(it).clone() })
                    .collect();
            }
            Step::Probe(_) if votes_under(replica, followed, leader) => {
                self.set_step(Step::AwaitProbe);
                return Vec::from_iter(self.begin_probe());
            }
            Step::Elect { pause, .. } if followed.is_none() && pause < config.election_timeout => {
                self.set_step(Step::Elect { at: now.after(pause), pause: pause * 2 });
                // A leader that looks gone from here may still serve reads on its lease, so a promise binds
                // even now.
                if may_campaign && replica.votes() {
                    replica.call("early election", raft::RawNode::campaign);
                }
            }
            Step::Connect(_) | Step::Probe(_) | Step::AwaitProbe | Step::Elect { .. } => self.doubt = None,
        }
        Vec::new()
    }

    fn give_up_leader(&mut self, replica: &mut RaftReplica, leader: NodeId, now: Time) {
        log::info!("the leader, node {leader}, is gone: this node does not wait for the election timeout");
        replica.call("leader gone", |raw| raw.raft.leader_id = 0);
        // Voters campaign in ID order. Even the first waits briefly, so that the others can finish their probes.
        let before =
            replica.configuration().voters().filter(|it| it.id != leader && it.id < replica.config().id);
        let turn = u32::try_from(before.count()).unwrap_or(0).saturating_mul(4).saturating_add(1);
        let at = now.after(replica.config().heartbeat / 40 * turn);
        self.set_step(Step::Elect { at, pause: replica.config().heartbeat / 2 });
    }

    fn set_step(&mut self, step: Step) {
        if let Some(doubt) = &mut self.doubt {
            doubt.step = step;
        }
    }

    fn begin_probe(&mut self) -> Option<Effect> {
        let doubt = self.doubt.as_ref()?;
        self.probes += 1;
        Some(Effect::ProbeLeader { probe: self.probes, id: doubt.leader, address: doubt.address.clone() })
    }
}

/// Whether this node is a voter whose current leader, `followed`, is the other node `id`.
fn votes_under(replica: &RaftReplica, followed: Option<NodeId>, id: NodeId) -> bool {
    id != replica.id() && followed == Some(id) && replica.votes()
}
