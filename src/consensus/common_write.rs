//! Makes a follower check one write before it follows a leader that names another history.
//!
//! Logs that were recovered apart take their writes in the same terms, so an append can fit the wrong log. Its digests
//! usually show that. But a leader has none for the entries that it has compacted, or did not read at its start. The
//! follower then asks for the last write that both logs seem to have, and `history` compares that with its own. A
//! leader that no longer has the entry sends a snapshot, before which `lineage` keeps a copy of the log.
//!
//! If that snapshot ends within this log, or this node has the write only in a snapshot, there is no content to
//! compare. The names of the histories may still prove that the two writes differ.

use super::divergence::Decision;
use super::history::Difference;
use super::log_view::LogView;
use super::recovery::{steps, write_at_or_before};
use super::replica::RaftReplica;
use crate::base::{EntryKind, History, Index, Lineage, NodeId, Term};
use crate::codec::peer::{AppendEntries, LogSummary};

#[derive(Debug, Default)]
pub(super) struct CommonWrite {
    /// The leader and term that need no further check.
    checked: Option<(NodeId, Term)>,
    /// The leader and term of the last snapshot that this log already covered. Asking that leader would only repeat it.
    covered: Option<(NodeId, Term)>,
}

/// How the last common write can be checked.
enum Check {
    /// The append itself suffices.
    Done,
    Ask(Index),
    ByName(History),
}

impl CommonWrite {
    /// Whether the append follows a write whose content cannot be compared, and that two different histories have made.
    pub(super) fn find_other_origin(
        &self,
        replica: &RaftReplica,
        own: Lineage,
        from: NodeId,
        append: &AppendEntries,
    ) -> Option<Difference> {
        let Check::ByName(history) = self.check(replica, own, from, append)? else { return None };
        let write = write_at_or_before(replica, append.prev_index);
        let theirs = origin(Lineage { history, term: append.term }, write)?;
        (origin(own, write)? != theirs).then_some(Difference::Origin(write.1))
    }

    /// Decides on an append that `divergence` has accepted.
    pub(super) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        own: Lineage,
        from: NodeId,
        append: &AppendEntries,
    ) -> Decision {
        match self.check(replica, own, from, append) {
            Some(Check::Ask(write)) => return Decision::AskAfter(write.prev()),
            Some(Check::Done | Check::ByName(_)) => self.checked = Some((from, append.term)),
            None => {}
        }
        Decision::Accept
    }

    /// This leader has offered a snapshot whose last entry is in this log.
    pub(super) fn handle_covered_snapshot(&mut self, from: NodeId, term: Term) {
        self.covered = Some((from, term));
    }

    /// `None` if this append needs no check.
    fn check(
        &self,
        replica: &RaftReplica,
        own: Lineage,
        from: NodeId,
        append: &AppendEntries,
    ) -> Option<Check> {
        let summary = append.summary.as_ref()?;
        let log = replica.log()?;
        // A node takes a history's name before its snapshot, which may never have arrived. The leader of that term would
        // send it again, but a later one probes this log.
        let is_unproven = log.highest_term() < own.term && own.term < append.term;
        let history = Some(summary.history).filter(|it| *it != own.history || is_unproven)?;
        // Raft refuses an append of an old term, and one that does not fit.
        if self.checked == Some((from, append.term))
            || append.term < replica.term()
            || log.term_at(append.prev_index) != Some(append.prev_term)
        {
            return None;
        }
        Some(match last_comparable_write(log, append.prev_index) {
            _ if repeats_a_write(log, append) => Check::Done,
            Some(write) if has_digest_of(log, append, summary, write) => Check::Done,
            Some(write) if self.covered != Some((from, append.term)) => Check::Ask(write),
            Some(_) | None => Check::ByName(history),
        })
    }
}

/// The ID of the history that has made this entry of a log, if the log's lineage shows that. A recovery begins its history
/// in a higher step than all terms of the log.
///
/// The parent is wrong if it had only renamed that log, or if its name was outdated after a downgrade. The node then
/// keeps its data and needlessly refuses the leader.
fn origin(Lineage { history, term }: Lineage, (entry_term, index): (Term, Index)) -> Option<u64> {
    let id = match steps(term).checked_sub(steps(entry_term))? {
        // Without a base, the history was not begun by a recovery of a known log.
        _ if history.base.1 == Index(0) => return None,
        0 if index > history.base.1 => history.id,
        1 if index <= history.base.1 => history.parent,
        _ => return None,
    };
    // 0 also stands for a name that was lost, or that an earlier release did not store.
    (id != 0).then_some(id)
}

/// The last write up to `end`, if its fingerprint is known.
fn last_comparable_write(log: &LogView, end: Index) -> Option<Index> {
    let indexes = (1..=end.0).rev().map(Index);
    let mut known = indexes.take_while(|index| log.fingerprints().digest(*index, 1).is_some());
    known.find(|index| is_write(log, *index))
}

/// Whether both logs have a digest that reaches back to this write.
fn has_digest_of(log: &LogView, append: &AppendEntries, summary: &LogSummary, write: Index) -> bool {
    LogSummary::SPANS.into_iter().zip(summary.write_digests).any(|(span, theirs)| {
        append.prev_index.0 - write.0 < span
            && theirs.is_some()
            && log.fingerprints().write_digest(append.prev_index, span).is_some()
    })
}

/// Whether the append has an entry with the index and term of a write of this log.
fn repeats_a_write(log: &LogView, append: &AppendEntries) -> bool {
    append.entries.iter().any(|it| log.term_at(it.index) == Some(it.term) && is_write(log, it.index))
}

fn is_write(log: &LogView, index: Index) -> bool {
    log.shape_at(index).is_some_and(|(kind, _)| kind == EntryKind::Command)
}
