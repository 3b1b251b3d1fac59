//! Handles raft-rs's Ready: which parts are written to disk, and which must wait until that write is durable.
//!
//! Each Ready yields a leader's messages, then the disk write, then committed entries. Anything that depends on the
//! write waits in [`Outstanding`]. Two rules go beyond those of raft-rs:
//! - even a leader's messages wait until its term and vote are durable. This affects only a sole voter, which wins
//!   without asking anyone. After a crash it could otherwise lead the same term again, with different entries;
//! - a Ready without work for the disk counts as persisted only after those before it.

use std::collections::VecDeque;

use raft::StateRole;
use raft::eraftpb::Message;

use super::Effect;
use super::log_view::Appended;
use super::membership::Placed;
use super::outbound::OutboundMessage;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use super::start::Start;
use crate::base::{BrokenInvariant, Index, NodeId, Term};

/// The content of a Ready, with payloads.
pub(super) struct Taken {
    pub(super) messages: Vec<Message>,
    pub(super) writes: Writes,
    /// The last entry that is committed and durable.
    pub(super) committed: Option<Index>,
}

/// The part of a Ready that concerns the disk.
pub(super) struct Writes {
    number: u64,
    leads: bool,
    vote: (Term, NodeId),
    /// The index of a snapshot that takes the place of the log.
    installed: Option<Index>,
    appended: Appended,
}

/// What is left to do for a Ready once its work for the disk is done.
#[derive(Debug, Default)]
pub(super) struct Completion {
    /// raft-rs's number of the Ready; 0 when raft-rs knows nothing of this work.
    number: u64,
    messages: Vec<OutboundMessage>,
    /// Configurations that take effect on a follower once the write is durable.
    changes: Vec<(Term, Placed)>,
    /// The last entry that is written.
    last: Option<Index>,
    /// The snapshot that replaced the log, which is durable already.
    installed: Option<Index>,
}

/// The next step for a Ready.
pub(super) enum Next {
    Persist(Effect),
    /// The Ready has no work for the disk, and none is outstanding.
    Complete(Completion),
    /// The Ready has no work for the disk, and waits for earlier work.
    Wait,
}

/// A Ready that waits for its own disk write, or for an earlier one.
#[derive(Debug, Default)]
struct Outstanding {
    /// The ticket of its write, or `None` if it writes nothing.
    ticket: Option<u64>,
    /// The first index that is written or cut off.
    first: Option<Index>,
    stores_metadata: bool,
    completion: Completion,
}

/// Tracks outstanding disk writes, and the messages that wait for them.
#[derive(Debug)]
pub(super) struct Persistence {
    tickets: u64,
    outstanding: VecDeque<Outstanding>,
    /// Term and vote that are stored, or will be once all tickets are done. `None`: not known, after a
    /// failure.
    metadata: Option<(Term, NodeId)>,
    /// From this index on, the log on disk may hold lost entries, or the remains of an incomplete truncation.
    lost_from: Option<Index>,
    /// The last entry of a completed write that was not reported to raft-rs, because it is about to be truncated.
    withheld: Option<Index>,
    /// The first entry after a bootstrap, which is on disk already.
    bootstrap_entry: Option<(Index, Term)>,
    /// A write has failed, and none has succeeded since.
    has_failed: bool,
}

/// Takes raft-rs's next Ready, if there is one.
pub(super) fn take_ready(replica: &mut RaftReplica) -> Option<Taken> {
    let mut taken = replica.call("ready", |raw| {
        if !raw.has_ready() {
            return None;
        }
        let mut ready = raw.ready();
        let installed = (!ready.snapshot().is_empty()).then(|| Index(ready.snapshot().get_metadata().index));
        if installed.is_some() {
            raw.mut_store().start_over();
        }
        let entries = ready.take_entries();
        let appended = raw.mut_store().append(&entries);
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        let committed = ready.take_committed_entries();
        let number = ready.number();
        raw.advance_append_async(ready);
        let committed = committed.last().map(|entry| Index(entry.index));
        let raft = &raw.raft;
        let leads = raft.state == StateRole::Leader;
        let vote = (Term(raft.term), NodeId(raft.vote));
        Some(Taken { messages, writes: Writes { number, leads, vote, installed, appended }, committed })
    })??;
    // Sort for determinism, since raft-rs keeps its peers in a hash map. The stable sort keeps each peer's order.
    taken.messages.sort_by_key(|message| message.to);
    Some(taken)
}

impl Writes {
    /// The index from which the log is cut off.
    pub(super) fn truncated_from(&self) -> Option<Index> {
        self.appended.truncated_from
    }
}

impl Completion {
    /// Puts the configurations in force that are durable now. Returns whether there were any.
    pub(super) fn store_configurations(&mut self, replica: &mut RaftReplica) -> bool {
        let mut changed = false;
        for (term, placed) in self.changes.drain(..) {
            // A later Ready may have cut the entry off again.
            if replica.term_at(placed.index) == Some(term) && !replica.has_bug(SeededBug::LateConfiguration) {
                replica.configurations_mut().handle_stored(placed);
                changed = true;
            }
        }
        changed
    }
}

impl Persistence {
    pub(super) fn new(start: &Start) -> Self {
        Self {
            tickets: 0,
            outstanding: VecDeque::new(),
            metadata: Some(start.stored),
            lost_from: None,
            withheld: None,
            bootstrap_entry: start.bootstrap_entry,
            has_failed: false,
        }
    }

    /// Returns the messages of a Ready that may be sent at once, and the step that follows. `installing` means that a
    /// snapshot will replace the whole log before this write reaches the disk.
    pub(super) fn handle_ready(
        &mut self,
        replica: &mut RaftReplica,
        writes: Writes,
        mut messages: Vec<OutboundMessage>,
        installing: bool,
    ) -> (Vec<OutboundMessage>, Next) {
        let Writes { number, leads, vote, installed, appended } = writes;
        let Appended { truncated_from, mut entries } = appended;
        if let (Some(written), Some(first)) = (self.bootstrap_entry, entries.first())
            && (first.index, first.term) == written
        {
            // The entry is in the log already.
            self.bootstrap_entry = None;
            entries.remove(0);
        }

        // After a failed write the stored vote is unknown. It is rewritten only when a message or an entry needs it.
        let stores_vote = match self.metadata {
            Some(stored) => stored != vote,
            None => !messages.is_empty() || !entries.is_empty(),
        };
        let metadata = stores_vote.then_some(vote);
        // A leader's configuration has been in force since it was proposed. A follower's waits for the disk,
        // so that a crash cannot take back voters on which it has acted.
        let changes = if leads {
            Vec::new()
        } else {
            entries.iter().filter_map(|entry| replica.decode_change(entry)).collect()
        };

        // A vote that leaves before it is durable can be cast again after a crash, and elect a second leader.
        // An early acknowledgement can commit an entry that no majority has. A leader's appends need not wait
        // for its entries, because it counts itself only after its own sync.
        let at_once = leads && metadata.is_none() && !self.holds_back();
        let is_early =
            replica.has_bug(SeededBug::EarlyVotes) || replica.has_bug(SeededBug::CheckedEarlyVotes);
        let held = if at_once || is_early { Vec::new() } else { std::mem::take(&mut messages) };

        let last = entries.last().map(|entry| entry.index);
        let mut work = Outstanding {
            ticket: None,
            first: truncated_from.or(entries.first().map(|entry| entry.index)),
            stores_metadata: metadata.is_some(),
            completion: Completion { number, messages: held, changes, last, installed },
        };
        let next = if metadata.is_some() || !entries.is_empty() || truncated_from.is_some() {
            // Cut off what a failed write has left, or a restart would find entries that this node has
            // dropped.
            let lost_from = if installing { None } else { self.lost_from.take() };
            let truncate_from = truncated_from.into_iter().chain(lost_from).min();
            work.first = work.first.into_iter().chain(truncate_from).min();
            let ticket = self.begin(work, metadata);
            Next::Persist(Effect::Persist { ticket, truncate_from, entries, metadata })
        } else if self.is_idle() {
            Next::Complete(work.completion)
        } else {
            // Its messages may acknowledge entries that an earlier Ready is still writing, and raft-rs would
            // take its completion for that of all earlier ones.
            self.outstanding.push_back(work);
            Next::Wait
        };

        if !messages.is_empty()
            && !replica.has_bug(SeededBug::EarlyVotes)
            && let Err(broken) = self.check_durable(vote)
        {
            replica.fail(&broken.to_string());
            return (Vec::new(), Next::Wait);
        }
        (messages, next)
    }

    fn check_durable(&self, (term, vote): (Term, NodeId)) -> Result<(), BrokenInvariant> {
        if self.metadata == Some((term, vote)) && !self.stores_metadata() {
            return Ok(());
        }
        Err(BrokenInvariant::new(
            "a term and vote are durable before a message is sent",
            format_args!("term {term} and the vote for node {vote} on disk"),
            "no completed write of them",
        ))
    }

    /// Stores a term and vote with which raft-rs was started.
    pub(super) fn persist_metadata(&mut self, term: Term, voted_for: NodeId) -> Effect {
        let metadata = Some((term, voted_for));
        let ticket = self.begin(Outstanding { stores_metadata: true, ..Outstanding::default() }, metadata);
        Effect::Persist { ticket, truncate_from: None, entries: Vec::new(), metadata }
    }

    /// Queues work for the disk, and returns its ticket.
    fn begin(&mut self, work: Outstanding, metadata: Option<(Term, NodeId)>) -> u64 {
        self.tickets += 1;
        self.metadata = metadata.or(self.metadata);
        self.outstanding.push_back(Outstanding { ticket: Some(self.tickets), ..work });
        self.tickets
    }

    /// Pops the oldest Ready if it is complete now that `ticket` is durable. That includes Readies that directly follow
    /// the ticket and write nothing.
    pub(super) fn pop_done(&mut self, ticket: u64) -> Option<Completion> {
        if self.outstanding.front()?.ticket.is_some_and(|own| own > ticket) {
            return None;
        }
        self.has_failed = false;
        self.outstanding.pop_front().map(|work| work.completion)
    }

    /// Tells raft-rs that a Ready is done. Returns the messages that have waited for the Ready.
    pub(super) fn complete(&mut self, replica: &mut RaftReplica, work: Completion) -> Vec<OutboundMessage> {
        // A later write may replace these entries with others that end at the same index and term. raft-rs compares
        // only the last entry, and would consider the new ones durable. So this write is not reported, and the later
        // one's report covers both.
        let cut_off = self.cuts_off(work.last);
        replica.call("persisted", |raw| {
            if !cut_off {
                raw.on_persist_ready(work.number);
            }
            if let Some(index) = work.installed {
                raw.advance_apply_to(index.0);
            }
        });
        work.messages
    }

    /// The log in memory was cut off from this index on, and the log on disk was not.
    pub(super) fn handle_entries_lost(&mut self, lost_from: Index) {
        self.lost_from = Some(lost_from);
    }

    /// A snapshot has replaced the log on disk, with any lost entries.
    pub(super) fn handle_log_replaced(&mut self) {
        self.lost_from = None;
        self.has_failed = false;
    }

    /// Whether nothing waits for the disk.
    pub(super) fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Whether a write has failed, and none has succeeded since.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// The first ticket that is not done.
    pub(super) fn oldest_ticket(&self) -> Option<u64> {
        self.outstanding.iter().find_map(|work| work.ticket)
    }

    /// The ticket that was given out last.
    pub(super) fn last_ticket(&self) -> u64 {
        self.tickets
    }

    /// Whether `ticket` was given out and is not done.
    pub(super) fn awaits(&self, ticket: u64) -> bool {
        self.outstanding.iter().any(|work| work.ticket == Some(ticket))
    }

    /// The stored term, or `None` if it is unknown or a write of the term and vote is outstanding.
    pub(super) fn durable_term(&self) -> Option<Term> {
        if self.stores_metadata() { None } else { self.metadata.map(|(term, _)| term) }
    }

    /// Whether a leader's messages must wait, because its term is not durable or earlier messages are still held.
    fn holds_back(&self) -> bool {
        self.stores_metadata() || self.outstanding.iter().any(|work| !work.completion.messages.is_empty())
    }

    /// Whether an outstanding write overwrites the entry `last` or, without one, the withheld entry. The latter matters
    /// because raft-rs treats a reported write as completing all earlier ones.
    fn cuts_off(&mut self, last: Option<Index>) -> bool {
        let last = last.or(self.withheld);
        let firsts = self.outstanding.iter().filter_map(|work| work.first);
        let cut_off = last.is_some_and(|last| firsts.min().is_some_and(|first| first <= last));
        self.withheld = if cut_off { last } else { None };
        cut_off
    }

    /// Whether a write of the term and vote is outstanding.
    pub(super) fn stores_metadata(&self) -> bool {
        self.outstanding.iter().any(|work| work.stores_metadata)
    }

    /// Forgets all outstanding writes after a failure. Returns the lowest index that they would have written or
    /// truncated.
    pub(super) fn abandon(&mut self) -> Option<Index> {
        let first = self.outstanding.iter().filter_map(|work| work.first).min();
        if self.stores_metadata() {
            self.metadata = None;
        }
        self.outstanding.clear();
        self.has_failed = true;
        self.withheld = None;
        first
    }
}
