//! Which history the log belongs to, and the copy that a node keeps before another history replaces its writes.
//!
//! Within one history, Raft replaces only entries that were never committed. A recovery begins a new history, whose leaders
//! may lack writes that the old one has acknowledged, and the other way round. A node cannot tell which of its writes were
//! acknowledged, least of all after a restart. So this module only asks whether a recovery lies between its log and the
//! leader's. Any of these shows one:
//!
//! - The leader names another history. The first leader after a recovery draws a new ID, and its followers store that.
//! - The leader's term reflects a different number of recoveries (see `recovery`). This covers C nodes, which
//!   name no history.
//! - This log has a recovery's entry after the point where the logs differ.
//! - The leader's log has an older term in place of this node's last write. A leader of this library takes writes only after
//!   it has committed an entry of its term, so no later leader of the same history has that. A C leader may take them
//!   earlier; two failovers in a row can then cause a needless copy.
//!
//! Invariant: in those cases no write leaves the log before a copy of it is durable, unless the leader's history provably has
//! all acknowledged ones. This module never decides which history wins; `divergence`, `recovery` and Raft do.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use super::Effect;
use super::recovery::{self, OwnRecovery, last_write, write_at_or_before};
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{History, Index, Lineage, NodeId, Prng, Term, Time};
use crate::codec::peer::{AppendEntries, InstallSnapshot};

/// The pause after a copy has failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How long a failed copy counts as a problem: longer than a leader's longest pause between two snapshots.
const FAILURE_MEMORY: Duration = Duration::from_secs(40);

/// Limit for remembered leaders, since any peer can claim any ID.
const LEADERS_MAX: usize = 16;

/// What to do with a leader's entries or snapshot.
#[derive(Debug)]
pub(super) enum Verdict {
    /// Accept them, after performing this effect.
    Take(Option<Effect>),
    /// Carry out this effect, and leave the log as it is. The leader will send them again.
    Wait(Option<Effect>),
}

/// The state of the log's safety copy, which is identified by the term and index of its last write.
#[derive(Debug, Default)]
enum LogCopy {
    #[default]
    None,
    Running((Term, Index)),
    Kept((Term, Index)),
}

/// Tracks the log's history, and demands a copy of the log before another history overwrites it.
#[derive(Debug, Default)]
pub(super) struct LineageGuard {
    own: Lineage,
    recovery: OwnRecovery,
    /// The term of each leader's last append, and the history that it named.
    leaders: BTreeMap<NodeId, (Term, Option<History>)>,
    copy: LogCopy,
    /// When and why the last copy has failed.
    failure: Option<(Time, String)>,
}

impl LineageGuard {
    pub(super) fn new(own: Lineage, recovery: OwnRecovery) -> Self {
        Self { own, recovery, ..Self::default() }
    }

    pub(super) fn own(&self) -> Lineage {
        self.own
    }

    pub(super) fn history(&self) -> History {
        self.own.history
    }

    /// This node has been elected. It begins a new history if it is the first leader after a recovery, or if it has
    /// replicated too little from its last leader to prove that it shares that leader's history.
    pub(super) fn handle_elected(&mut self, replica: &RaftReplica) -> Option<Effect> {
        // The entry that begins this term is not in the log yet.
        let log = replica.log()?;
        let last = Index(log.last());
        let is_recovered = self.recovery.0 == Some(last) && self.recovery.is_at_or_after(replica, last);
        let is_proven = log.highest_term() >= self.own.term;
        if is_proven && !is_recovered {
            return None;
        }
        let term = replica.term();
        let id = Prng::new(replica.config().seed ^ term.0).next_u64().max(1);
        let base = if is_proven { write_at_or_before(replica, last) } else { Default::default() };
        let base_fingerprint = fingerprint(replica, base.1).map_or(0, NonZeroU32::get);
        let history = History { id, parent: self.own.history.id, base, base_fingerprint };
        self.set(Lineage { history, term })
    }

    /// Notes the history that the sender of an append names.
    pub(super) fn note_leader(&mut self, from: NodeId, append: &AppendEntries) {
        if self.leaders.len() >= LEADERS_MAX {
            self.leaders.clear();
        }
        self.leaders.insert(from, (append.term, append.summary.map(|summary| summary.history)));
    }

    /// Decides on an append of the accepted leader.
    pub(super) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        now: Time,
    ) -> Verdict {
        // Raft rejects an append that does not fit. It drops nothing, and is no reason to adopt its history.
        let fits = append.prev_index < replica.commit_index()
            || replica.term_at(append.prev_index) == Some(append.prev_term);
        if !fits {
            return Verdict::Take(None);
        }

        let history = append.summary.map(|summary| summary.history);
        let is_foreign = self.is_foreign(replica, append.term, history);
        let conflict = append
            .entries
            .iter()
            .take_while(|entry| entry.index <= replica.last_index())
            .find(|entry| replica.term_at(entry.index).is_some_and(|own| own != entry.term));
        match conflict {
            Some(first) => {
                let crosses_recovery = is_foreign
                    || self.recovery.is_at_or_after(replica, first.index)
                    || last_write(replica).0 >= first.term;
                if crosses_recovery
                    && let Some(wait) =
                        self.keep(replica, first.index, recovery_reason(from, append.term), now)
                {
                    return wait;
                }
                // The log changes now. A later write may get the same term and index, and is not in this
                // copy.
                self.copy = LogCopy::None;
            }
            // The rest of this log may still differ from the leader's.
            _ if append.prev_index.0 + (append.entries.len() as u64) < replica.last_index().0 => {
                return Verdict::Take(None);
            }
            _ => {}
        }

        // Join last. Afterwards this leader no longer looks foreign, and could replace the old history's
        // writes without a copy.
        Verdict::Take(if is_foreign { self.join(append.term, history) } else { None })
    }

    /// Decides on a snapshot of the accepted leader, whose last entry this log lacks.
    pub(super) fn handle_snapshot(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        head: &InstallSnapshot,
        now: Time,
    ) -> Verdict {
        let history = match self.leaders.get(&from) {
            Some(&(term, history)) if term == head.term => history,
            // A snapshot names no history. The leader's next heartbeat will.
            _ if recovery::steps(head.term) > 0 => return Verdict::Wait(None),
            _ => None,
        };
        let is_foreign = self.is_foreign(replica, head.term, history);
        let committed = replica.term_at(replica.commit_index()).unwrap_or_default();
        let goes_back = committed.max(last_write(replica).0) > head.meta.term;
        // A leader that names no history could come from any history with the same number of recoveries.
        let is_unproven = history.is_none() && self.own.history.id != 0;
        if (is_foreign || goes_back || is_unproven || self.recovery.ends_log(replica))
            && !history.is_some_and(|history| self.is_continued_by(replica, history))
            && let Some(wait) = self.keep(replica, Index(2), recovery_reason(from, head.term), now)
        {
            return wait;
        }
        Verdict::Take(if is_foreign { self.join(head.term, history) } else { None })
    }

    /// Ensures that all writes are copied, for this reason. Returns `None` once the whole log may be dropped.
    pub(super) fn keep_all(
        &mut self,
        replica: &RaftReplica,
        reason: impl FnOnce() -> String,
        now: Time,
    ) -> Option<Verdict> {
        self.keep(replica, Index(2), |_| reason(), now)
    }

    /// The result of an [`Effect::KeepCopy`].
    pub(super) fn handle_copied(&mut self, result: Result<(), String>, now: Time) {
        let LogCopy::Running(last_write) = self.copy else { return };
        self.copy = if result.is_ok() { LogCopy::Kept(last_write) } else { LogCopy::None };
        self.failure = result.err().map(|text| (now, text));
    }

    /// Why this node does not follow a leader, if a copy has failed lately.
    pub(super) fn failure(&self, now: Time) -> Option<&str> {
        self.failure.as_ref().filter(|(at, _)| now.since(*at) < FAILURE_MEMORY).map(|(_, text)| text.as_str())
    }

    /// Whether this history began with a log that was at least as up to date as this one. Then it has every write here
    /// that was acknowledged, for the same reason as an elected leader has.
    fn is_continued_by(&self, replica: &RaftReplica, history: History) -> bool {
        let write = last_write(replica);
        let is_base = write == history.base
            && fingerprint(replica, write.1).is_some_and(|own| own.get() == history.base_fingerprint);
        // Once a recovery has raised the term, ID 0 only means that the history is unknown.
        let is_named = self.own.history.id != 0 || recovery::steps(write.0) == 0;
        let is_parent = is_named
            && history.parent == self.own.history.id
            && recovery::steps(history.base.0) == recovery::steps(write.0);
        is_base || (is_parent && write <= history.base)
    }

    fn is_foreign(&self, replica: &RaftReplica, term: Term, history: Option<History>) -> bool {
        let highest = replica.log().map_or(Term(0), |log| log.highest_term()).max(self.own.term);
        let names_another =
            history.is_some_and(|it| it != self.own.history) && !replica.has_bug(SeededBug::UnnamedHistories);
        names_another || recovery::steps(term) != recovery::steps(highest)
    }

    /// Ensures that the entries from `first` on are copied. Returns `None` if they may be dropped, because they contain
    /// no write or the copy is durable. Otherwise returns the verdict to wait.
    fn keep(
        &mut self,
        replica: &RaftReplica,
        first: Index,
        reason: impl FnOnce(Index) -> String,
        now: Time,
    ) -> Option<Verdict> {
        if replica.has_bug(SeededBug::DroppedWithoutCopy) {
            return None;
        }
        // Entries that are not on their way to the disk yet would miss the copy.
        if replica.raw().is_none_or(|raw| !raw.raft.raft_log.unstable_entries().is_empty()) {
            return Some(Verdict::Wait(None));
        }
        let write @ (_, index) = last_write(replica);
        if index < first {
            return None;
        }

        let is_pausing = self.failure.as_ref().is_some_and(|(at, _)| now.since(*at) < RETRY_AFTER);
        match self.copy {
            // A copy from before the last write lacks that write.
            LogCopy::Kept(kept) if kept == write => None,
            LogCopy::Running(_) => Some(Verdict::Wait(None)),
            LogCopy::None | LogCopy::Kept(_) if is_pausing => Some(Verdict::Wait(None)),
            LogCopy::None | LogCopy::Kept(_) => {
                self.copy = LogCopy::Running(write);
                Some(Verdict::Wait(Some(Effect::KeepCopy { reason: reason(index) })))
            }
        }
    }

    fn join(&mut self, term: Term, history: Option<History>) -> Option<Effect> {
        self.set(Lineage { history: history.unwrap_or_default(), term })
    }

    fn set(&mut self, lineage: Lineage) -> Option<Effect> {
        (std::mem::replace(&mut self.own, lineage) != lineage).then_some(Effect::StoreLineage(lineage))
    }
}

/// The reason for a copy, by the index of the last write.
fn recovery_reason(leader: NodeId, term: Term) -> impl FnOnce(Index) -> String {
    move |index| {
        format!(
            "node {leader} leads term {term}, and because of a recovery it may lack this node's writes up to entry {index}"
        )
    }
}

fn fingerprint(replica: &RaftReplica, index: Index) -> Option<NonZeroU32> {
    replica.log()?.fingerprints().digest(index, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_that_claim_many_ids_are_not_all_remembered() {
        let append = AppendEntries {
            term: Term(2),
            prev_index: Index(1),
            prev_term: Term(1),
            commit: Index(1),
            entries: Vec::new(),
            tag: None,
            summary: None,
        };
        let mut guard = LineageGuard::default();
        for id in (1..100).map(NodeId) {
            guard.note_leader(id, &append);
            assert!(guard.leaders.len() <= LEADERS_MAX && guard.leaders.contains_key(&id), "{id}");
        }
    }
}
