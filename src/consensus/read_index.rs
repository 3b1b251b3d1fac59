//! Read index: confirms that this node still led after a read had arrived, for linearizable reads.
//!
//! A *read-index probe* is an empty append whose previous index exists in no log. Every node immediately rejects it
//! with that same index, which proves that the node was still in the leader's term after the probe was sent.
//!
//! Waiting reads form a batch that shares one *round*. After the batch's last read has arrived, each voter is sent a
//! probe with a new number. The round ends once a majority has answered that number or a later one, both in the
//! configuration in force and in the committed one. Any majority that elects another leader includes one of those
//! nodes, and so elects it later. Hence this log has every write that was acknowledged before the batch arrived. No
//! clock is involved, and responses are matched by number, never by order.
//!
//! Right after a confirmed round, the next one asks only a majority, chosen from the nodes that responded, because each
//! message wakes up both nodes. If they do not respond promptly, all voters are asked.
//!
//! If a round is still open after a few heartbeats, the leader confirms it by committing a barrier instead, in case
//! some nodes do not answer probes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Effect;
use super::inbound::READ_PROBES_FROM;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::membership::{Configuration, Server};
use crate::codec::peer::{AppendEntries, Message};

/// Heartbeats after which a round appends an entry instead.
const BARRIER_AFTER_HEARTBEATS: u32 = 3;

/// The delay after which a round that had asked a few voters asks all.
const ASK_ALL_DELAY: Duration = Duration::from_millis(5);

/// The id of a read. Stands for all reads up to this one, in the order of [`super::Consensus::request_read`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadIndexId(pub u64);

/// The rounds of one leadership.
#[derive(Debug)]
pub(super) struct ReadIndexRounds {
    term: Term,
    /// The index of probe number 0. It is random, so that other leaderships use different indexes, and low enough never
    /// to overflow.
    base: u64,
    /// The number of the newest probe.
    seq: u64,
    /// The highest number of a probe that each peer has answered.
    answered: BTreeMap<NodeId, u64>,
    round: Option<Round>,
    /// The last read that waits for the next round.
    waiting: Option<ReadIndexId>,
    /// The last round that probes confirmed, and when. The nodes that answered it are up, and quick.
    confirmed: Option<(u64, Time)>,
    /// When the last round that has ended began.
    confirmed_at: Option<Time>,
}

#[derive(Debug)]
struct Round {
    seq: u64,
    up_to: ReadIndexId,
    /// The commit index when the round began.
    index: Index,
    confirmed: bool,
    began: Time,
    asked: Time,
    /// Not all voters were asked.
    few: bool,
    /// The entry that confirms the round instead of probes.
    barrier: Option<(Index, Term)>,
}

impl ReadIndexRounds {
    pub(super) fn new(term: Term, random: u64) -> Self {
        // The offset is at most a quarter of the index range, which leaves as much again for probe numbers.
        let base = READ_PROBES_FROM + (random >> 2);
        Self {
            term,
            base,
            seq: 0,
            answered: BTreeMap::new(),
            round: None,
            waiting: None,
            confirmed: None,
            confirmed_at: None,
        }
    }

    /// The reads up to `id` need a confirmation.
    pub(super) fn handle_read(&mut self, replica: &RaftReplica, id: ReadIndexId) {
        match &mut self.round {
            Some(round) if replica.has_bug(SeededBug::JoinedRound) => round.up_to = id,
            _ => self.waiting = Some(id),
        }
    }

    /// Begins a round for the reads that wait, and returns its probes. `None` if no read waits, or a round is under
    /// way: that round began before the reads arrived.
    pub(super) fn begin(&mut self, replica: &RaftReplica, now: Time) -> Option<Vec<Effect>> {
        if self.round.is_some() || !replica.is_running() {
            return None;
        }
        let up_to = self.waiting.take()?;
        let seq = self.next_seq();
        let few = self.ask_few(replica, now);
        self.round = Some(Round {
            seq,
            up_to,
            index: replica.commit_index(),
            confirmed: false,
            began: now,
            asked: now,
            few: few.is_some(),
            barrier: None,
        });
        Some(few.unwrap_or_else(|| self.ask_voters(replica)))
    }

    /// A peer has refused `index` in this term. Returns the number of the probe, if it is one of this leadership's.
    pub(super) fn handle_answer(&mut self, replica: &RaftReplica, from: NodeId, index: u64) -> Option<u64> {
        let seq = if replica.has_bug(SeededBug::OldLabels) {
            self.seq
        } else {
            index.checked_sub(self.base).filter(|seq| *seq <= self.seq)?
        };
        let answered = self.answered.entry(from).or_default();
        *answered = seq.max(*answered);
        Some(seq)
    }

    /// Replication to this node starts over, so its earlier responses no longer count.
    pub(super) fn handle_added(&mut self, id: NodeId) {
        self.answered.remove(&id);
    }

    /// Ends the round if it is confirmed, and its commit index is `applied`.
    pub(super) fn poll_ready(&mut self, replica: &RaftReplica, applied: Index, now: Time) -> Option<Effect> {
        let confirmed = self.is_confirmed(replica, self.round.as_ref()?, applied);
        let round = self.round.take_if(|round| {
            round.confirmed |= confirmed;
            round.confirmed && applied >= round.index
        })?;
        if round.barrier.is_none() {
            self.confirmed = Some((round.seq, now));
        }
        self.confirmed_at = Some(round.began);
        Some(Effect::ReadsReady { up_to: round.up_to })
    }

    pub(super) fn confirmed_at(&self) -> Option<Time> {
        self.confirmed_at
    }

    /// The time at which a round that has asked a few voters asks all of them.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let round = self.round.as_ref()?;
        (round.few && !round.confirmed).then(|| round.asked.after(ASK_ALL_DELAY))
    }

    /// Asks all voters when the few that were asked are silent.
    pub(super) fn widen(&mut self, replica: &RaftReplica, now: Time) -> Vec<Effect> {
        if self.poll_timeout().is_none_or(|until| now < until) {
            return Vec::new();
        }
        let Some(round) = &mut self.round else { return Vec::new() };
        round.few = false;
        self.confirmed = None;
        self.ask_voters(replica)
    }

    /// Asks voters again that have not answered for a heartbeat. Returns the probes, and whether it is time to append
    /// a barrier instead.
    pub(super) fn repeat(&mut self, replica: &RaftReplica, now: Time) -> Option<(Vec<Effect>, bool)> {
        let heartbeat = replica.config().heartbeat;
        let round =
            self.round.as_mut().filter(|round| !round.confirmed && now.since(round.asked) >= heartbeat)?;
        round.asked = now;
        let wants_barrier =
            round.barrier.is_none() && now.since(round.began) >= heartbeat * BARRIER_AFTER_HEARTBEATS;
        Some((self.ask_voters(replica), wants_barrier))
    }

    /// This entry was appended to confirm the round.
    pub(super) fn handle_barrier(&mut self, barrier: (Index, Term)) {
        log::debug!("a read index round is confirmed by entry {}", barrier.0);
        if let Some(round) = &mut self.round {
            round.barrier = Some(barrier);
        }
    }

    /// Returns a number that no probe had yet.
    pub(super) fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    #[cfg(test)]
    pub(super) fn set_seq(&mut self, seq: u64) {
        self.seq = seq;
    }

    /// The probe of this number.
    pub(super) fn probe(&self, replica: &RaftReplica, seq: u64) -> AppendEntries {
        AppendEntries {
            term: self.term,
            prev_index: Index(self.base + seq),
            prev_term: self.term,
            commit: replica.commit_index(),
            entries: Vec::new(),
            tag: None,
            summary: None,
        }
    }

    pub(super) fn newest_probe(&self, replica: &RaftReplica) -> AppendEntries {
        self.probe(replica, self.seq)
    }

    /// Sends the newest probe to a voter.
    pub(super) fn ask(&self, replica: &RaftReplica, voter: &Server) -> Effect {
        let message = Message::AppendEntries(self.newest_probe(replica));
        Effect::Send { to: voter.id, address: voter.address.clone(), message }
    }

    /// The probes right after a confirmed round; `None` when all voters are to be asked.
    fn ask_few(&self, replica: &RaftReplica, now: Time) -> Option<Vec<Effect>> {
        let (seq, confirmed) = self.confirmed?;
        let in_force = replica.configurations().in_force();
        let committed = replica.configurations().committed();
        if now.since(confirmed) >= replica.config().heartbeat || in_force.index != committed.index {
            return None;
        }
        let voters = || in_force.configuration.voters().filter(|voter| voter.id != replica.id());
        let all = in_force.configuration.voters().count();
        let needed = (all / 2 + 1).saturating_sub(all - voters().count());
        let near = voters().filter(|voter| self.has_answered(voter.id, seq));
        let few: Vec<_> = near.take(needed).map(|voter| self.ask(replica, voter)).collect();
        (few.len() == needed && needed < voters().count()).then_some(few)
    }

    /// Sends the newest probe to each voter that has not answered in this round.
    fn ask_voters(&self, replica: &RaftReplica) -> Vec<Effect> {
        let Some(round) = &self.round else { return Vec::new() };
        // The configuration in force comes first: it has the address.
        let in_force = replica.configuration();
        let committed = replica.configurations().committed().configuration.voters();
        let voters =
            in_force.voters().chain(committed.filter(|old| in_force.voters().all(|it| it.id != old.id)));
        let silent =
            voters.filter(|voter| voter.id != replica.id() && !self.has_answered(voter.id, round.seq));
        silent.map(|voter| self.ask(replica, voter)).collect()
    }

    fn is_confirmed(&self, replica: &RaftReplica, round: &Round, applied: Index) -> bool {
        let logged = round
            .barrier
            .is_some_and(|(index, term)| applied >= index && replica.term_at(index) == Some(term));
        let majority = |configuration: &Configuration| {
            let has = |id| id == replica.id() || self.has_answered(id, round.seq);
            let answered = configuration.voters().filter(|voter| has(voter.id)).count();
            answered > configuration.voters().count() / 2
        };
        logged
            || majority(replica.configuration())
                && majority(&replica.configurations().committed().configuration)
    }

    /// Whether the peer has answered this probe or a later one.
    pub(super) fn has_answered(&self, id: NodeId, seq: u64) -> bool {
        self.answered.get(&id).is_some_and(|answered| *answered >= seq)
    }
}
