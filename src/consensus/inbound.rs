//! [`Follower`]: a leader's appends and snapshots, filtered and translated for raft-rs.
//!
//! The sender is identified by its connection. This module responds itself where raft-rs would respond differently from
//! the C library, or not at all. Those responses go through raft-rs's queue, so they are sent in order and never before
//! their term is durable. Only the response to a read-index probe may bypass the queue.

mod install;

use raft::eraftpb::MessageType;

pub use self::install::Offer;
use self::install::PendingInstall;
use super::common_write::CommonWrite;
use super::divergence::{Decision, Divergence};
use super::history::{Difference, find_conflict};
use super::lineage::LineageGuard;
use super::log_view::handle;
use super::membership::is_only_voter;
use super::outbound::OutboundMessage;
use super::partial_appends::{announced_by, withholds_commit};
use super::read_leases::Holder;
use super::recovered_voters::RecoveredVoters;
use super::replica::{RaftReplica, raft_message};
use super::seeded_bugs::SeededBug;
use super::staleness::Staleness;
use crate::base::{Entry, EntryKind, Index, NodeId, Term, Time};
use crate::codec::membership::Configuration;
use crate::codec::peer::{AppendEntries, AppendResult, Message};

/// Indexes from this one on identify read-index probes. No real log grows that long.
pub(super) const READ_PROBES_FROM: u64 = 1 << 62;

/// Terms from this one on are refused. No cluster reaches them, and a peer that claimed one could prevent all future
/// elections.
pub(super) const INVALID_TERMS_FROM: u64 = 1 << 62;

/// What this node has received from leaders, beyond its log.
///
/// In all methods, `durable` is the term that is known to be stored.
#[derive(Debug, Default)]
pub(super) struct Follower {
    /// A leader's snapshot that is being received or installed.
    intake: Option<PendingInstall>,
    /// The leader with a conflicting history that was logged last, its term, and the index and term of the local entry.
    logged_conflict: Option<((NodeId, Term), (Index, Term))>,
    /// The term in which another node took over leadership without raising the term.
    taken_over: Option<Term>,
    staleness: Staleness,
    /// The last entry that a leader is known to have had.
    announced: Index,
    divergence: Divergence,
    lineage: LineageGuard,
    common_write: CommonWrite,
    recovered_voters: RecoveredVoters,
    holder: Holder,
}

impl Follower {
    pub(super) fn new(lineage: LineageGuard) -> Self {
        Self { lineage, ..Self::default() }
    }

    pub(super) fn lineage(&self) -> &LineageGuard {
        &self.lineage
    }

    pub(super) fn lineage_mut(&mut self) -> &mut LineageGuard {
        &mut self.lineage
    }

    pub(super) fn holder(&self) -> &Holder {
        &self.holder
    }

    pub(super) fn holder_mut(&mut self) -> &mut Holder {
        &mut self.holder
    }

    pub(super) fn divergence(&self) -> &Divergence {
        &self.divergence
    }

    pub(super) fn divergence_mut(&mut self) -> &mut Divergence {
        &mut self.divergence
    }

    /// Compares this log's history with that of an append.
    pub(super) fn compare_history(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        now: Time,
    ) -> Decision {
        let known = self.common_write.find_other_origin(replica, self.lineage.own(), from, append);
        self.divergence.handle_append(replica, from, append, known, now)
    }

    /// Ensures that a write of this log is compared with the log of a leader that names another history.
    pub(super) fn compare_write(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
    ) -> Decision {
        self.common_write.handle_append(replica, self.lineage.own(), from, append)
    }

    /// Compares the voters of a recovery with those in the leader's log.
    pub(super) fn compare_voters(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
    ) -> Decision {
        self.recovered_voters.handle_append(replica, self.lineage.history(), from, append)
    }

    /// Returns whether an append is valid and comes from the leader. Any other is refused or ignored here.
    pub(super) fn admit_append(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        applied: Index,
        now: Time,
    ) -> bool {
        // The refusal tells a deposed leader the new term. It must not echo the tag, which would be a promise
        // that this node has not made.
        if append.term < replica.term() || append.term == Term(0) {
            let features = match append.tag {
                Some(tag) if replica.has_bug(SeededBug::EchoOfOldTerm) => tag.echo(true),
                _ => AppendResult::EXACT,
            };
            replica.answering_with(features, |replica| replica.refuse_append(from, append.prev_index.0));
            return false;
        }

        if let Err(text) = check_append(append) {
            log::error!("append of node {from} refused: {text}");
            return false;
        }
        if !self.accepts_leader(replica, from, append.term) {
            log::warn!("append of node {from} ignored: another node leads term {}", append.term);
            return false;
        }

        // raft-rs answers an append below its commit index without comparing it. The leader would count this
        // node for entries that it does not have.
        if let Some(conflict) =
            find_conflict(replica, append).or_else(|| self.find_install_conflict(replica, append))
        {
            self.log_conflict(replica, from, append.term, conflict);
            return false;
        }
        if let Err(text) = self.check_overlap(replica, append) {
            replica.fail(&text);
            return false;
        }

        // Only after all checks: a refused sender must not grant a read lease, or make stale data look fresh.
        self.holder.handle_append(replica, from, append, now);
        self.announced = self.announced.max(announced_by(append));
        if !withholds_commit(append) {
            self.staleness.handle_commit(replica, from, append, applied, now);
        }
        true
    }

    /// Handles an admitted append. Returns the response if it is to be sent at once.
    pub(super) fn take_append(
        &self,
        replica: &mut RaftReplica,
        from: NodeId,
        append: AppendEntries,
        features: u64,
        durable: Option<Term>,
    ) -> Option<OutboundMessage> {
        if append.prev_index.0 >= READ_PROBES_FROM {
            replica.follow(from, append.term);
            return self.answer_read_probe(replica, from, append.prev_index.0, features, durable);
        }
        if append.entries.is_empty() && self.is_ambiguous((from, append.term), append.prev_index) {
            replica.follow(from, append.term);
            return self.answer_read_probe(replica, from, READ_PROBES_FROM, features, durable);
        }
        if self.is_installing() && !append.entries.is_empty() {
            replica.follow(from, append.term);
        } else if !may_search(replica, &append) {
            replica.follow(from, append.term);
            replica.refuse_mismatch(from, append.prev_index);
        } else {
            step_append(replica, from, append);
        }
        None
    }

    /// Answers a read-index probe. Returns the answer if this node's term is durable; else the answer waits in
    /// raft-rs's queue.
    pub(super) fn answer_read_probe(
        &self,
        replica: &mut RaftReplica,
        to: NodeId,
        probe: u64,
        features: u64,
        durable: Option<Term>,
    ) -> Option<OutboundMessage> {
        let raft = &replica.raw()?.raft;
        let term = Term(raft.term);
        let last_index = if self.is_installing() { Index(0) } else { Index(raft.raft_log.persisted) };
        if durable == Some(term) {
            let result = AppendResult { term, rejected: probe, last_index, features: Some(features) };
            return Some(OutboundMessage { to, message: Message::AppendResult(result) });
        }
        let mut message = raft_message(MessageType::MsgAppendResponse, replica.id(), to, term);
        message.index = probe;
        message.reject = true;
        message.reject_hint = last_index.0;
        replica.answer(message);
        None
    }

    /// The end of the log was dropped, so what earlier leaders said of theirs no longer counts.
    pub(super) fn handle_rewound(&mut self, now: Time) {
        self.staleness = Staleness::default();
        self.announced = Index(0);
        self.holder = Holder::default();
        self.divergence.handle_rewound(now);
    }

    /// Everything up to `applied` is applied.
    pub(super) fn handle_applied(&mut self, replica: &RaftReplica, applied: Index) {
        self.staleness.handle_applied(applied, replica.term_at(applied));
    }

    #[cfg(test)]
    pub(super) fn logged_conflict(&self) -> Option<(NodeId, Term)> {
        self.logged_conflict.map(|(leader, _)| leader)
    }

    /// See [`Staleness::level_at`].
    pub(super) fn level_at(&self, applied: Index) -> Option<Time> {
        self.staleness.level_at(applied)
    }

    /// When the last commit index of a leader arrived.
    pub(super) fn heard_at(&self) -> Option<Time> {
        self.staleness.heard_at()
    }

    /// See [`Staleness::fresh_at`].
    pub(super) fn up_to_date_at(&self) -> Option<Time> {
        self.staleness.fresh_at()
    }

    /// See [`announced_by`].
    pub(super) fn announced(&self) -> Index {
        self.announced
    }

    /// Whether `from` may be the leader of `term`, as far as this node knows. A term has two leaders only if the first
    /// gave up its own vote and left a single voter. In the C library, that voter then leads without raising the term.
    pub(super) fn accepts_leader(&mut self, replica: &mut RaftReplica, from: NodeId, term: Term) -> bool {
        let Some(raw) = replica.raw() else { return false };
        let known = raw.raft.leader_id;
        let current = Term(raw.raft.term);
        if term > current || known == 0 || known == from.0 {
            return true;
        }
        // If `from` is the only voter, this node is not a voter.
        if !is_only_voter(replica.configuration(), from) {
            return false;
        }
        self.taken_over = Some(term);
        replica.follow(from, term);
        true
    }

    /// While a snapshot is replacing a conflicting log, detects a sender that disagrees with the snapshot, or matches
    /// the old log beyond it. Those entries are about to be discarded, so they must not be acknowledged or committed.
    fn find_install_conflict(
        &self,
        replica: &RaftReplica,
        append: &AppendEntries,
    ) -> Option<(Index, Term, Term)> {
        let (index, term) = self.installing().map(|meta| (meta.index, meta.term))?;
        let theirs = match append.prev_index {
            prev if prev == index => append.prev_term,
            prev if prev > index && replica.term_at(prev) == Some(append.prev_term) => {
                replica.term_at(index)?
            }
            _ => return None,
        };
        (theirs != term).then_some((index, theirs, term))
    }

    /// Logs the conflict once for each leader. Nothing is answered: the leader must not believe that its
    /// entries are stored here.
    fn log_conflict(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        term: Term,
        (index, theirs, ours): (Index, Term, Term),
    ) {
        let earlier = self.logged_conflict.replace(((from, term), (index, ours)));
        if earlier.is_none_or(|(leader, _)| leader != (from, term)) {
            let last = replica.last_index();
            let last_term = replica.term_at(replica.last_index()).unwrap_or_default();
            log::error!(
                "member with conflicting history: node {from}, which leads term {term}, has an entry {index} of term \
                 {theirs}, and here one of term {ours} is committed (last entry here: {last} of term {last_term}): \
                 one of the two nodes has to leave the cluster and come back with an empty directory"
            );
        }
    }

    /// Describes the current leader if it contradicts a committed entry. `divergence` misses that if only the leader's
    /// snapshot shows it.
    pub(super) fn conflicting_leader(&self, replica: &RaftReplica) -> Option<String> {
        let ((id, term), (index, ours)) = self.logged_conflict?;
        let is_current = replica.active_leader() == Some(id) && replica.term() == term;
        (is_current && replica.committed_term_at(index) == Some(ours))
            .then(|| Difference::Committed(index).of_leader(id, term))
    }

    /// Fails if a second leader in the same term has written a different entry at the same index. raft-rs would not
    /// notice, and the damage cannot be repaired.
    fn check_overlap(&self, replica: &RaftReplica, append: &AppendEntries) -> Result<(), String> {
        if self.taken_over != Some(append.term) {
            return Ok(());
        }
        let Some(raw) = replica.raw() else { return Ok(()) };
        for entry in append.entries.iter().filter(|entry| entry.index.0 > raw.raft.raft_log.committed) {
            let known = raw.store().entry(entry.index).filter(|known| known.term == entry.term);
            if known.is_some_and(|known| !same_content(&known, entry)) {
                return Err(format!(
                    "two leaders of term {} made entry {} differently: this server has to leave the cluster and \
                     come back with an empty directory",
                    entry.term, entry.index
                ));
            }
        }
        Ok(())
    }
}

/// Passes an append to raft-rs, and its payloads to the log.
fn step_append(replica: &mut RaftReplica, from: NodeId, mut append: AppendEntries) {
    skip_committed(&mut append, replica.commit_index());
    let mut message = raft_message(MessageType::MsgAppend, from, replica.id(), append.term);
    message.index = append.prev_index.0;
    message.log_term = append.prev_term.0;
    message.commit = append.commit.0;
    for entry in &append.entries {
        let (context, data) = handle(entry.kind, entry.payload.len() as u64);
        let index = entry.index.0;
        let term = entry.term.0;
        message.entries.push(raft::eraftpb::Entry { index, term, context, data, ..Default::default() });
    }
    replica.call("append", |raw| {
        for entry in append.entries {
            raw.mut_store().stage(entry.index, entry.term, entry.kind, entry.payload);
        }
        if let Err(error) = raw.step(message) {
            log::debug!("append ignored: {error}");
        }
        if raw.raft.raft_log.unstable_entries().is_empty() {
            raw.mut_store().clear_staged();
        }
    });
}

/// Makes an append that spans the commit index begin there. raft-rs would ignore all its entries.
fn skip_committed(append: &mut AppendEntries, committed: Index) {
    let Some(position) = append.entries.iter().position(|entry| entry.index == committed) else { return };
    if position + 1 < append.entries.len()
        && let Some(last) = append.entries.drain(..=position).next_back()
    {
        append.prev_index = last.index;
        append.prev_term = last.term;
    }
}

/// Whether raft-rs may search for the point where this log and the leader's differ. The search must end
/// above the commit index, since entries before it may be compacted away. It must also end below the rejected
/// entry, which it does not if this log has an older term there.
fn may_search(replica: &RaftReplica, append: &AppendEntries) -> bool {
    let Some(raw) = replica.raw() else { return false };
    let log = &raw.raft.raft_log;
    let term = |index| Term(log.term(index).unwrap_or_default());
    let own = term(append.prev_index.0);
    let has_older_term = append.prev_index.0 <= log.last_index() && own < append.prev_term;
    append.prev_index.0 <= log.committed
        || own == append.prev_term
        || (append.prev_term >= term(log.committed) && !has_older_term)
}

fn same_content(one: &Entry, other: &Entry) -> bool {
    let decode = |entry: &Entry| Configuration::decode(&entry.payload.contiguous());
    one.kind == other.kind
        && match one.kind {
            EntryKind::Command => one.payload == other.payload,
            // The padding of a configuration and the whole payload of a barrier are arbitrary bytes.
            EntryKind::Change => decode(one) == decode(other),
            EntryKind::Barrier => true,
        }
}

/// Refuses appends that no correct node sends.
fn check_append(append: &AppendEntries) -> Result<(), String> {
    if append.prev_index > Index(0) && append.prev_term == Term(0) {
        return Err(format!("expected a term with index {}, found none", append.prev_index));
    }
    let mut expected = append.prev_index;
    for entry in &append.entries {
        expected = expected.next();
        check_entry(entry, expected, append.term)?;
    }
    Ok(())
}

fn check_entry(entry: &Entry, expected: Index, term: Term) -> Result<(), String> {
    let index = entry.index;
    if index != expected {
        return Err(format!("expected entry {expected}, found {index}"));
    }
    if entry.term == Term(0) || entry.term > term {
        return Err(format!("entry {index}: expected a term between 1 and {term}, found {}", entry.term));
    }
    let len = entry.payload.len();
    if len == 0 || !len.is_multiple_of(8) {
        return Err(format!("entry {index}: expected a length that is a multiple of 8, found {len}"));
    }
    if entry.kind == EntryKind::Change {
        Configuration::decode(&entry.payload.contiguous())
            .map_err(|error| format!("entry {index}: {error}"))?;
    }
    Ok(())
}
