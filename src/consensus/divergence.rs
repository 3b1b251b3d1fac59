//! What a node does about leaders of another history, which `history` recognises.
//!
//! A difference does not say which side is the stray one. So the node first only ignores that leader: no answer, no new
//! term, and after a proof no vote. It gives up its own history in two cases:
//!
//! - It has no leader, while the other one keeps a majority of several voters.
//! - It has always been the only voter, and the other leader has committed a later configuration. If it has added nothing
//!   but barriers, it drops those and catches up instead.
//!
//! Invariant: a member of a working majority of several voters never gives up, and a single node never makes another do so.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::{self, Difference};
use super::membership::{is_only_voter, is_voter};
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::{AppendEntries, LogSummary};

/// A period is an election timeout, and at least this. Messages can be late by seconds whatever the settings are.
const PERIOD_MIN: Duration = Duration::from_millis(2500);

/// Periods for which another leader must keep its majority, and for which it is remembered. A deposed leader loses its
/// majority within one, and this node's own voters elect a leader within two.
const PERIODS: u32 = 4;

/// Limit for remembered leaders, since any peer can claim any ID. The one that was heard longest ago makes way.
const LEADERS_MAX: usize = 16;

/// What to do with an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Handle it as Raft does.
    Accept,
    Ignore,
    /// Step down, and drop the barriers after this entry. The next append is accepted then.
    Rewind(Index, Term),
    /// Stop taking part, for this reason.
    GiveUp(String),
}

/// A leadership whose last append was ignored.
#[derive(Debug)]
struct IgnoredLeader {
    term: Term,
    difference: Difference,
    heard: Time,
    /// The first and the last time at which it had a majority, without a period's gap between them.
    majority: Option<(Time, Time)>,
    /// The last time at which this node had a leader of its own, or that of the first append.
    led: Time,
    /// This node has had a leader of its own since the first append.
    was_opposed: bool,
    /// Several voters back it, and they may be this node's: it is one of them, or has a later configuration.
    may_lead: bool,
    is_proven: bool,
    is_reported: bool,
}

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    ignored: BTreeMap<NodeId, IgnoredLeader>,
    /// When this node's own leader last said that it had a majority.
    own_majority: Option<Time>,
    /// Why this node has given up its history.
    given_up: Option<String>,
}

impl Divergence {
    pub(super) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        now: Time,
    ) -> Decision {
        let proven = self.proof_against(replica, from, now).filter(|(term, _)| *term == append.term);
        // A log of one entry has no history yet.
        let Some(summary) = append.summary.filter(|_| replica.last_index() > Index(1)) else {
            return if proven.is_some() { Decision::Ignore } else { Decision::Accept };
        };
        let is_alone = is_only_voter(replica.configuration(), replica.id());
        let bug = if is_alone { SeededBug::OnlyVoterLeadsOn } else { SeededBug::UncomparedHistories };
        if replica.has_bug(bug) {
            return Decision::Accept;
        }
        let has_later_members = summary.configuration_index > replica.configurations().in_force().index;
        let found = match proven {
            Some((_, difference)) => Some(difference),
            None if is_alone && replica.leads() => {
                match rewind_point(replica, append, &summary).filter(|_| has_later_members) {
                    Some((index, term)) => return Decision::Rewind(index, term),
                    None => Some(Difference::SecondLeader),
                }
            }
            None => history::compare(replica, from, append, &summary).or_else(|| {
                self.awaits_own_leader(replica, from, &summary, now).then_some(Difference::OtherMembers)
            }),
        };
        let Some(difference) = found else {
            self.ignored.remove(&from);
            self.own_majority = summary.has_majority.then_some(now).or(self.own_majority);
            return Decision::Accept;
        };
        let has_own_majority = (replica.leads() && !is_alone)
            || self.own_majority.is_some_and(|at| now.since(at) < period(replica));
        let leader = self.remember(replica, (from, append.term), difference, now);
        leader.may_lead =
            !summary.is_only_voter && (has_later_members || is_voter(replica.configuration(), from));
        let has_lasted = leader.handle_append(replica, from, summary.has_majority, now);
        // One history cannot have two leaders with lasting majorities.
        leader.is_proven |= difference.is_proof() || (has_lasted && has_own_majority && leader.led == now);
        let has_prevailed = has_lasted && now.since(leader.led) >= PERIODS * period(replica);
        // Where the voters have become fewer, the former ones may be the strays.
        let was_replaced = is_alone
            && !replica.configurations().had_several_voters()
            && (replica.leads() || leader.is_proven);
        if leader.may_lead && (was_replaced || has_prevailed) {
            return Decision::GiveUp(leader.describe(from));
        }
        Decision::Ignore
    }

    /// Whether a leader without other voters has to wait, because this log has three or more. If they still work, their
    /// leader reaches this node within an election timeout.
    fn awaits_own_leader(
        &self,
        replica: &RaftReplica,
        from: NodeId,
        summary: &LogSummary,
        now: Time,
    ) -> bool {
        let has_waited = |it: &IgnoredLeader| {
            it.is_recent(replica, now) && now.since(it.led) >= replica.config().election_timeout
        };
        summary.is_only_voter
            && replica.configuration().voters().count() >= 3
            && replica.raw().is_some_and(|raw| raw.raft.leader_id != from.0)
            && !self.ignored.get(&from).is_some_and(has_waited)
    }

    /// Whether this node has lately heard only of a majority with another history. It must not campaign: if that
    /// majority's leader fails, a higher term could win its votes.
    pub(super) fn is_outvoted(&self, replica: &RaftReplica, now: Time) -> bool {
        let mut unopposed =
            self.ignored.values().filter(|it| it.may_lead && !it.was_opposed && it.is_recent(replica, now));
        unopposed.any(|it| it.is_reported && it.majority.is_some())
    }

    pub(super) fn handle_given_up(&mut self, reason: &str) {
        self.given_up = Some(reason.to_owned());
    }

    /// The term in which this node has recently led with a provably different history, and the proof.
    pub(super) fn proof_against(
        &self,
        replica: &RaftReplica,
        id: NodeId,
        now: Time,
    ) -> Option<(Term, Difference)> {
        let leader = self.ignored.get(&id).filter(|it| it.is_proven && it.is_recent(replica, now))?;
        Some((leader.term, leader.difference))
    }

    /// Why this node has given up its history, if it has.
    pub(super) fn given_up(&self) -> Option<&str> {
        self.given_up.as_deref()
    }

    /// Describes a leader of another history that is still being heard.
    pub(super) fn other_leader(&self, replica: &RaftReplica, now: Time) -> Option<String> {
        let (id, leader) =
            self.ignored.iter().find(|(_, it)| it.is_reported && it.is_recent(replica, now))?;
        Some(leader.describe(*id))
    }

    fn remember(
        &mut self,
        replica: &RaftReplica,
        (from, term): (NodeId, Term),
        difference: Difference,
        now: Time,
    ) -> &mut IgnoredLeader {
        self.ignored.retain(|id, it| it.is_recent(replica, now) && (*id != from || it.term == term));
        let oldest = self.ignored.iter().min_by_key(|(_, it)| it.heard).map(|(id, _)| *id);
        if let Some(id) =
            oldest.filter(|_| self.ignored.len() >= LEADERS_MAX && !self.ignored.contains_key(&from))
        {
            self.ignored.remove(&id);
        }
        let new = IgnoredLeader {
            term,
            difference,
            heard: now,
            majority: None,
            led: now,
            was_opposed: false,
            may_lead: false,
            is_proven: false,
            is_reported: false,
        };
        let leader = self.ignored.entry(from).or_insert(new);
        (leader.difference, leader.heard) = (difference, now);
        leader
    }
}

impl IgnoredLeader {
    /// Logs the difference once it is certain. Returns whether this leader has kept its majority for longer than a
    /// deposed one can.
    fn handle_append(&mut self, replica: &RaftReplica, id: NodeId, has_majority: bool, now: Time) -> bool {
        let period = period(replica);
        if replica.active_leader().is_some_and(|leader| leader != id) {
            (self.led, self.was_opposed) = (now, true);
        }
        self.majority.take_if(|(_, last)| now.since(*last) > period);
        if has_majority {
            self.majority.get_or_insert((now, now)).1 = now;
        }
        let lasted = self.majority.map_or(Duration::ZERO, |(first, last)| last.since(first));
        if !self.is_reported && (self.difference.is_proof() || lasted >= 2 * period) {
            self.is_reported = true;
            log::error!("a leader with another history is ignored: {}", self.describe(id));
        }
        lasted >= PERIODS * period
    }

    fn is_recent(&self, replica: &RaftReplica, now: Time) -> bool {
        now.since(self.heard) < PERIODS * period(replica)
    }

    fn describe(&self, id: NodeId) -> String {
        format!("node {id} leads term {}, and {}", self.term, self.difference)
    }
}

fn period(replica: &RaftReplica) -> Duration {
    replica.config().election_timeout.max(PERIOD_MIN)
}

/// The entry after which an only voter's log may be continued by the sender's. With a higher term than the sender's, the
/// node could follow only by deposing it. The last of several voters also stays if it has taken writes in its term.
fn rewind_point(
    replica: &RaftReplica,
    append: &AppendEntries,
    summary: &LogSummary,
) -> Option<(Index, Term)> {
    let written_before =
        if replica.configurations().had_several_voters() { replica.term() } else { append.term };
    let fits = |&(index, term): &(Index, Term)| index <= summary.last_index && term < written_before;
    history::last_before_barriers(replica).filter(|kept| fits(kept) && replica.term() <= append.term)
}
