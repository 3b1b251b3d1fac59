//! Decides how a node treats a leader whose history differs from its own. `history` detects the difference.
//!
//! A difference does not show which side is wrong. So at first the node only ignores that leader: it does not respond
//! or adopt its term, and once the difference is proven it denies it votes. The other history prevails in two cases:
//!
//! - This node has no leader, while the other leader keeps its majority.
//! - This node has always been the only voter, and the other leader has committed a later configuration.
//!
//! The node then checks whether that leader has all its writes (`common_prefix`). If so, it drops the rest of its log
//! and follows. Otherwise it gives up, and becomes unavailable. A leader that has all the writes, and that Raft would
//! accept, is followed without waiting for it to prevail.
//!
//! Invariant: a member of a working majority of several voters never gives up, and a single node never makes another do so.

use std::collections::BTreeMap;
use std::time::Duration;

use super::common_prefix::{self, Prefix, last_before_barriers};
use super::history::{self, Difference};
use super::inbound::READ_PROBES_FROM;
use super::membership::{is_only_voter, is_voter};
use super::recovery;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::{AppendEntries, LogSummary};

/// This module measures time in *periods*: an election timeout, but at least this long, since messages can be delayed
/// by seconds whatever the settings are.
const PERIOD_MIN: Duration = Duration::from_millis(2500);

/// Periods for which another leader must keep its majority, and for which it is remembered. A deposed leader loses its
/// majority within one, and this node's own voters elect a leader within two.
const PERIODS: u32 = 4;

/// The limit on remembered leaders, since any peer can claim any ID. The least recently heard one is evicted.
const LEADERS_MAX: usize = 16;

/// What to do with an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Handle it as Raft does.
    Accept,
    Ignore,
    /// Step down, and drop the barriers after this entry. The next append is compared with the rest.
    Rewind(Index),
    /// Reject it in the sender's term, as if the log ended at this entry, so that the sender retries from there.
    AskAfter(Index),
    /// Drop the entries after this one, which have no data, and accept the append.
    FollowAfter(Index),
    /// Stop taking part, for this reason.
    GiveUp(String),
}

/// The first and the last time at which a leader had a majority, without a period's gap between them.
#[derive(Clone, Copy, Debug, Default)]
struct Majority(Option<(Time, Time)>);

impl Majority {
    /// Notes whether the leader has a majority now. Returns for how long it has kept one.
    fn observe(&mut self, has_majority: bool, period: Duration, now: Time) -> Duration {
        self.0.take_if(|(_, last)| now.since(*last) > period);
        if has_majority {
            self.0.get_or_insert((now, now)).1 = now;
        }
        self.0.map_or(Duration::ZERO, |(first, last)| last.since(first))
    }
}

/// A leadership whose last append was ignored.
#[derive(Debug)]
struct IgnoredLeader {
    term: Term,
    difference: Difference,
    heard: Time,
    majority: Majority,
    /// When this node last had a leader of its own, or else when the first ignored append arrived.
    led: Time,
    /// This node has had a leader of its own since the first append.
    was_opposed: bool,
    /// It is backed by several voters that may be this node's, because it is one of them or has a later configuration.
    may_lead: bool,
    is_proven: bool,
    is_reported: bool,
    writes: Writes,
}

/// Whether an ignored leader has this node's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writes {
    Unknown,
    Asked,
    /// It lacks a write, or has compacted too much of its log to prove otherwise.
    Lacking,
}

/// Tracks the leaders that this node ignores because their history differs.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    ignored: BTreeMap<NodeId, IgnoredLeader>,
    /// That of this node's own leaders, or its own while it leads several voters.
    own_majority: Majority,
    /// The leader and term whose log this one continues. If its digests differ although the writes match, old entries
    /// are the cause.
    joined: Option<(NodeId, Term)>,
    /// When the end of the log was dropped, unless a leader's append has matched the log since.
    rewound: Option<Time>,
    /// Why this node has given up its history.
    given_up: Option<String>,
}

impl Divergence {
    /// `known` is a difference that `common_write` has found in this append.
    pub(super) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        known: Option<Difference>,
        now: Time,
    ) -> Decision {
        // A proof outlasts the append that gave it. Later appends of that leader may begin where no digest
        // shows the difference.
        let proven = self.proof_against(replica, from, now).filter(|(term, _)| *term == append.term);
        if has_only_restarted(replica) && !replica.has_bug(SeededBug::OnlyVoterLeadsOn) {
            return Decision::Rewind(Index(1));
        }

        // A log of one entry has no history yet.
        let summary = match append.summary {
            Some(summary) if replica.last_index() > Index(1) => summary,
            _ if proven.is_some() => return Decision::Ignore,
            _ => return self.accept(replica, from, append),
        };
        let is_alone = is_only_voter(replica.configuration(), replica.id());
        let bug = if is_alone { SeededBug::OnlyVoterLeadsOn } else { SeededBug::UncomparedHistories };
        if replica.has_bug(bug) {
            return Decision::Accept;
        }

        let found = match proven {
            Some((_, difference)) => Some(difference),
            None if known.is_some() => known,
            None if is_alone && replica.leads() => match rewind_point(replica, append, &summary) {
                Some(index) => return Decision::Rewind(index),
                None => Some(Difference::SecondLeader),
            },
            None => history::compare(replica, from, append, &summary).or_else(|| {
                if self.awaits_own_leader(replica, from, &summary, now) {
                    return Some(Difference::OtherMembers);
                }
                let unseen = (self.joined != Some((from, append.term))).then_some(&summary);
                (append.term >= replica.term() && history::differs_after_writes(replica, append, unseen))
                    .then_some(Difference::AfterWrites)
            }),
        };
        if let Some(difference) = found {
            return self.handle_difference(replica, (from, append, &summary), difference, now);
        }

        self.ignored.remove(&from);
        self.own_majority.observe(summary.has_majority, period(replica), now);
        self.accept(replica, from, append)
    }

    /// This node leads, and a majority has just answered it.
    pub(super) fn handle_own_majority(&mut self, replica: &RaftReplica, now: Time) {
        self.own_majority.observe(
            !is_only_voter(replica.configuration(), replica.id()),
            period(replica),
            now,
        );
    }

    fn accept(&mut self, replica: &RaftReplica, from: NodeId, append: &AppendEntries) -> Decision {
        if append.term >= replica.term() && replica.term_at(append.prev_index) == Some(append.prev_term) {
            self.joined = Some((from, append.term));
            self.rewound = None;
        }
        Decision::Accept
    }

    fn handle_difference(
        &mut self,
        replica: &RaftReplica,
        (from, append, summary): (NodeId, &AppendEntries, &LogSummary),
        difference: Difference,
        now: Time,
    ) -> Decision {
        let is_alone = is_only_voter(replica.configuration(), replica.id());
        let has_later_members = has_later_members(replica, summary);
        // That a node still leads shows nothing: delayed answers can keep a deposed leader from stepping down for long.
        let has_own_majority =
            self.own_majority.observe(false, period(replica), now) >= PERIODS * period(replica);

        let leader = self.remember(replica, (from, append.term), difference, now);
        leader.may_lead =
            !summary.is_only_voter && (has_later_members || is_voter(replica.configuration(), from));
        let has_lasted = leader.handle_append(replica, from, summary.has_majority, now);
        // One history cannot have two leaders with lasting majorities.
        leader.is_proven |= difference.is_proof() || (has_lasted && has_own_majority && leader.led == now);

        let has_prevailed = has_lasted && now.since(leader.led) >= PERIODS * period(replica);
        // If the cluster once had more voters, the former voters may be the ones that diverged.
        let was_replaced = is_alone
            && !replica.configurations().had_several_voters()
            && (replica.leads() || leader.is_proven);
        // Only a leader with several voters can make this node give up. Otherwise one stray clone could stop
        // the members that have the real data.
        let must_yield = leader.may_lead && (was_replaced || has_prevailed);
        let may_yield = has_prevailed && (has_later_members || is_only_voter(replica.configuration(), from));
        if !must_yield && !may_yield && !leader.is_undisputed(replica, from, now) {
            return Decision::Ignore;
        }

        // Even a leader that has prevailed is followed only if that drops no write. A node that gives up
        // keeps its log for an export.
        match leader.approach(replica, append, summary) {
            Some(step) => step,
            None if must_yield => Decision::GiveUp(leader.describe(from)),
            None => Decision::Ignore,
        }
    }

    /// Whether to ignore, for now, a leader that claims to be the only voter although this log has three or more. If
    /// those voters still work, their leader will reach this node within an election timeout.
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

    /// Whether this node must not campaign, because the only majority that it has heard from recently has a different
    /// history. If that majority's leader failed, a higher term could win its votes. The same applies just after the
    /// node has rewound its log for such a leader, since its old configuration may let it lead alone.
    pub(super) fn is_outvoted(&self, replica: &RaftReplica, now: Time) -> bool {
        let mut unopposed =
            self.ignored.values().filter(|it| it.may_lead && !it.was_opposed && it.is_recent(replica, now));
        unopposed.any(|it| it.is_reported && it.majority.0.is_some())
            || self.rewound.is_some_and(|at| now.since(at) < PERIODS * period(replica))
    }

    pub(super) fn handle_rewound(&mut self, now: Time) {
        self.rewound = Some(now);
    }

    /// A [`Decision::FollowAfter`] was carried out.
    pub(super) fn handle_joined(&mut self, (from, term): (NodeId, Term)) {
        self.ignored.remove(&from);
        self.joined = Some((from, term));
    }

    /// Returns whether this leader's snapshot may replace the log. One that answers a [`Decision::AskAfter`] may not: it
    /// cannot be compared, and would overwrite the writes in question.
    pub(super) fn admit_snapshot(
        &mut self,
        replica: &RaftReplica,
        (from, term): (NodeId, Term),
        now: Time,
    ) -> bool {
        if let Some(leader) =
            self.ignored.get_mut(&from).filter(|it| it.term == term && it.is_recent(replica, now))
        {
            if leader.writes != Writes::Unknown && leader.difference != Difference::AfterWrites {
                leader.writes = Writes::Lacking;
            }
            if leader.is_proven || leader.writes == Writes::Lacking {
                return false;
            }
        }
        self.joined = Some((from, term));
        true
    }

    pub(super) fn handle_given_up(&mut self, reason: &str) {
        self.given_up = Some(reason.to_owned());
    }

    /// If node `id` has recently led with a provably different history, returns its term and the difference.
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
        // Evidence holds for one leadership. The node may have been repaired before it was elected again.
        self.ignored.retain(|id, it| it.is_recent(replica, now) && (*id != from || it.term == term));
        let oldest = self.ignored.iter().min_by_key(|(_, it)| it.heard).map(|(id, _)| *id);
        if self.ignored.len() >= LEADERS_MAX
            && !self.ignored.contains_key(&from)
            && let Some(id) = oldest
        {
            self.ignored.remove(&id);
        }

        let new = IgnoredLeader {
            term,
            difference,
            heard: now,
            majority: Majority::default(),
            led: now,
            was_opposed: false,
            may_lead: false,
            is_proven: false,
            is_reported: false,
            writes: Writes::Unknown,
        };
        let leader = self.ignored.entry(from).or_insert(new);
        leader.difference = difference;
        leader.heard = now;
        // Its appends fit this log, and would seem to show that it has the write.
        if matches!(difference, Difference::Origin(_)) {
            leader.writes = Writes::Lacking;
        }
        leader
    }
}

impl IgnoredLeader {
    /// Logs the difference once it is certain. Returns whether this leader has kept its majority for longer than a
    /// deposed one can.
    fn handle_append(&mut self, replica: &RaftReplica, id: NodeId, has_majority: bool, now: Time) -> bool {
        let period = period(replica);
        if replica.active_leader().is_some_and(|leader| leader != id) {
            self.led = now;
            self.was_opposed = true;
        }
        let lasted = self.majority.observe(has_majority, period, now);
        if !self.is_reported && (self.difference.is_proof() || lasted >= 2 * period) {
            self.is_reported = true;
            log::error!("a leader with another history is ignored: {}", self.describe(id));
        }
        lasted >= PERIODS * period
    }

    /// The next step towards following this leader. `None` if it lacks a write.
    fn approach(
        &mut self,
        replica: &RaftReplica,
        append: &AppendEntries,
        summary: &LogSummary,
    ) -> Option<Decision> {
        if self.writes == Writes::Lacking {
            return None;
        }
        // Rejecting a read-index probe would confirm the leader, and rejecting earlier entries would make it back up
        // further.
        let may_refuse = |write| {
            (1..READ_PROBES_FROM).contains(&append.prev_index.0)
                && (append.prev_index > write || append.entries.is_empty())
        };
        match common_prefix::find(replica, append, summary) {
            Prefix::HasAllWrites(end) => Some(Decision::FollowAfter(end)),
            Prefix::Unknown(write) if may_refuse(write) => {
                self.writes = Writes::Asked;
                Some(Decision::AskAfter(write))
            }
            Prefix::Unknown(_) => Some(Decision::Ignore),
            Prefix::LacksWrite => {
                self.writes = Writes::Lacking;
                None
            }
        }
    }

    /// Whether this leader need not prove its majority first: it has the current term, and the node has no other.
    fn is_undisputed(&self, replica: &RaftReplica, id: NodeId, now: Time) -> bool {
        let has_waited = now.since(self.led) >= replica.config().election_timeout;
        let is_recovered = recovery::is_after_log(replica, self.term) && (self.may_lead || has_waited);
        self.term >= replica.term()
            && replica.active_leader().is_none_or(|leader| leader == id)
            && (is_recovered
                || self.difference == Difference::AfterWrites
                || (self.difference.is_proof() && self.may_lead && !self.was_opposed))
    }

    fn is_recent(&self, replica: &RaftReplica, now: Time) -> bool {
        now.since(self.heard) < PERIODS * period(replica)
    }

    fn describe(&self, id: NodeId) -> String {
        self.difference.of_leader(id, self.term)
    }
}

fn period(replica: &RaftReplica) -> Duration {
    replica.config().election_timeout.max(PERIOD_MIN)
}

/// For a sole voter, returns the entry after which the sender's log may continue this one. There is none if this node's
/// term is higher, since it could then follow only by deposing the sender, or if it is the last of several voters and
/// has accepted writes in its term.
fn rewind_point(replica: &RaftReplica, append: &AppendEntries, summary: &LogSummary) -> Option<Index> {
    let written_before =
        if replica.configurations().had_several_voters() { replica.term() } else { append.term };
    let index = last_before_barriers(replica);
    let fits = index <= summary.last_index && replica.term_at(index)? < written_before;
    (fits && replica.term() <= append.term && has_later_members(replica, summary)).then_some(index)
}

fn has_later_members(replica: &RaftReplica, summary: &LogSummary) -> bool {
    summary.configuration_index > replica.configurations().in_force().index
}

/// Whether this is a bootstrap node that has done nothing but restart. Like a new node, it follows any leader.
fn has_only_restarted(replica: &RaftReplica) -> bool {
    replica.last_index() > Index(1)
        && matches!(replica.configuration().servers.as_slice(), [only] if only.id == replica.id())
        && replica.leads()
        && replica.log().is_some_and(|log| log.snapshot_meta().is_none())
        && last_before_barriers(replica) == Index(1)
}
