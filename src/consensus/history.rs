//! Comparison of this log with a leader's, by the [`LogSummary`] in its appends.
//!
//! Raft assumes that a disk only moves forward. After a machine was rolled back or cloned, one index and term can name two
//! entries, and a higher term says nothing about whose data counts. This module finds such differences before an append
//! changes anything, the term included. `divergence` decides what follows from them.

use std::fmt;
use std::num::NonZeroU32;

use super::common_prefix::last_write;
use super::leader::Leadership;
use super::log_view::LogView;
use super::membership::{is_only_voter, is_voter};
use super::recovery;
use super::replica::RaftReplica;
use crate::base::{Entry, EntryKind, History, Index, NodeId, Term, Time};
use crate::codec::peer::{AppendEntries, LogSummary};

/// Why an append does not continue this node's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    /// Both logs have this entry with the same term, but its content, or that of an earlier entry, differs.
    Content(Index),
    /// Both logs have this entry with the same term, but from different recoveries.
    Origin(Index),
    /// The sender has a different entry in place of this committed one.
    Committed(Index),
    /// The sender's log is older than this one.
    OlderLog,
    /// The sender leads with a configuration that this log has replaced.
    OtherMembers,
    /// This node follows another leader in the sender's term, or leads as the only voter.
    SecondLeader,
    /// The logs have the same writes, but possibly different entries after them.
    AfterWrites,
}

impl Difference {
    /// Whether a single append proves that the histories differ. The other differences can also come from a delayed
    /// message or a deposed leader, so they count as proof only if the sender keeps its majority.
    pub(super) fn is_proof(self) -> bool {
        matches!(self, Self::Content(_) | Self::Origin(_) | Self::Committed(_))
    }

    /// Describes a leader whose history differs in this way.
    pub(super) fn of_leader(self, id: NodeId, term: Term) -> String {
        format!("node {id} leads term {term}, and {self}")
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content(index) | Self::Origin(index) => {
                write!(f, "the logs differ at or before entry {index}")
            }
            Self::Committed(index) => write!(f, "it lacks entry {index}, which is committed here"),
            Self::OlderLog => write!(f, "its log is older than this node's"),
            Self::OtherMembers => write!(f, "its voters are not those of this node's log"),
            Self::SecondLeader => write!(f, "there are two leaders"),
            Self::AfterWrites => write!(f, "the logs differ in entries without data"),
        }
    }
}

/// Builds the summary for an append that is about to be sent.
pub(super) fn summarize(
    replica: &RaftReplica,
    leadership: &Leadership,
    append: &AppendEntries,
    history: History,
    now: Time,
) -> Option<LogSummary> {
    if append.term != leadership.term() {
        return None;
    }
    let fingerprints = replica.log()?.fingerprints();
    Some(LogSummary {
        has_majority: leadership.has_majority(replica, now),
        is_only_voter: is_only_voter(replica.configuration(), replica.id()),
        last_index: replica.last_index(),
        configuration_index: replica.configurations().committed().index,
        digests: LogSummary::SPANS.map(|span| fingerprints.digest(append.prev_index, span)),
        write_digests: LogSummary::SPANS.map(|span| fingerprints.write_digest(append.prev_index, span)),
        offers_lease: false,
        grant: None,
        history,
    })
}

/// Compares an append with this node's log and leader.
pub(super) fn compare(
    replica: &RaftReplica,
    from: NodeId,
    append: &AppendEntries,
    summary: &LogSummary,
) -> Option<Difference> {
    // Proofs come first: a weaker finding would hide them, and counts only after a wait.
    if let Some(index) = find_other_content(replica, append, summary) {
        return Some(Difference::Content(index));
    }
    // A deposed leader may have different entries, as long as it has not committed them.
    let is_current = append.term >= replica.term();
    if let Some((index, ..)) = find_conflict(replica, append).filter(|it| is_current || it.0 <= append.commit)
    {
        return Some(Difference::Committed(index));
    }

    // Within one history, a current leader has every committed entry.
    let last = (replica.term_at(replica.last_index())?, replica.last_index());
    if (append.term, summary.last_index) < last || summary.last_index < replica.commit_index() {
        return Some(Difference::OlderLog);
    }

    // The logs do not contradict each other, but the sender may lead other voters. Raft itself refuses an old
    // term, and the only voter needs no election.
    if !is_current || is_only_voter(replica.configuration(), from) {
        return None;
    }
    let has_other_leader = replica.active_leader().is_some_and(|leader| leader != from);
    let has_old_members = summary.configuration_index < replica.configurations().committed().index;
    // A higher term deposes a working leader only if the present voters can have elected the sender. They may lack an
    // uncommitted change that takes its vote away.
    let may_vote = is_voter(replica.configuration(), from)
        || is_voter(&replica.configurations().committed().configuration, from);
    let is_elected_here = !summary.is_only_voter && !has_old_members && may_vote;
    // A recovery may revert to a state before the last membership change.
    let is_old_copy =
        summary.is_only_voter && has_old_members && !recovery::is_after_log(replica, append.term);
    if is_old_copy || (has_other_leader && !is_elected_here) {
        return Some(Difference::OtherMembers);
    }
    (has_other_leader && append.term == replica.term()).then_some(Difference::SecondLeader)
}

/// Finds the first committed entry whose term differs in the sender's log. Returns its index, the sender's term and the
/// local term. Such nodes never belonged to the same cluster, or one of them has lost entries.
pub(super) fn find_conflict(replica: &RaftReplica, append: &AppendEntries) -> Option<(Index, Term, Term)> {
    let names = append.entries.iter().map(|entry| (entry.index, entry.term));
    let mut names = std::iter::once((append.prev_index, append.prev_term)).chain(names);
    names.find_map(|(index, theirs)| {
        let ours = replica.committed_term_at(index).filter(|ours| *ours != theirs && index > Index(0))?;
        Some((index, theirs, ours))
    })
}

fn find_other_content(replica: &RaftReplica, append: &AppendEntries, summary: &LogSummary) -> Option<Index> {
    let log =
        replica.log().filter(|log| log.term_at(append.prev_index).is_none_or(|it| it == append.prev_term))?;
    if log.term_at(append.prev_index).is_some() && has_other_writes(log, append, summary) {
        return Some(append.prev_index);
    }
    other_entries(log, append).find(|entry| is_write_in_either(log, entry)).map(|entry| entry.index)
}

/// Whether the logs may differ after this node's last write, although Raft would consider them equal. This happens if
/// each member was recovered separately, since a recovery's entry always has term 1. Without a summary, only the
/// append's entries are compared.
pub(super) fn differs_after_writes(
    replica: &RaftReplica,
    append: &AppendEntries,
    summary: Option<&LogSummary>,
) -> bool {
    let Some(log) = replica.log().filter(|log| log.term_at(append.prev_index) == Some(append.prev_term))
    else {
        return false;
    };
    let before = summary
        .is_some_and(|it| differ(it.digests, |span| log.fingerprints().digest(append.prev_index, span)));
    let last =
        other_entries(log, append).last().map(|entry| entry.index).or(before.then_some(append.prev_index));
    last.is_some_and(|index| index > last_write(replica))
}

/// Whether the digests show different writes before the append.
pub(super) fn has_other_writes(log: &LogView, append: &AppendEntries, summary: &LogSummary) -> bool {
    differ(summary.write_digests, |span| log.fingerprints().write_digest(append.prev_index, span))
}

/// Whether this entry of a leader is a write, or the log has one in its place.
pub(super) fn is_write_in_either(log: &LogView, entry: &Entry) -> bool {
    entry.kind == EntryKind::Command
        || log.shape_at(entry.index).is_none_or(|(kind, _)| kind == EntryKind::Command)
}

fn differ(theirs: [Option<NonZeroU32>; 4], own: impl Fn(u64) -> Option<NonZeroU32>) -> bool {
    let mut digests = LogSummary::SPANS.into_iter().zip(theirs);
    digests.any(|(span, theirs)| own(span).zip(theirs).is_some_and(|(own, theirs)| own != theirs))
}

/// The entries with different content that raft-rs would skip, since it has their index and term.
fn other_entries<'a>(log: &'a LogView, append: &'a AppendEntries) -> impl Iterator<Item = &'a Entry> {
    let repeated = append.entries.iter().filter(|entry| log.term_at(entry.index) == Some(entry.term));
    repeated.filter(|entry| log.fingerprints().differs_from(entry))
}
