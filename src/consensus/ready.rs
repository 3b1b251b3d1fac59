//! Ready handling: what of raft-rs's Ready goes to the disk, and what waits until the disk has answered.
//!
//! The order per Ready: a leader's messages, the work for the disk, committed entries. What depends on
//! persistence waits in [`Outstanding`]. Two rules go beyond raft-rs's own:
//! - a leader's messages wait too while its term and vote are not durable. Only a voter that won without
//!   asking another node can be in this state. If it crashed it would lead the same term again, with other
//!   entries;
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
use crate::base::{Index, NodeId, Term};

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
    /// Configurations that a follower takes over.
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

/// A Ready whose work for the disk, or that of one before it, is not done.
#[derive(Debug, Default)]
struct Outstanding {
    /// The work for the disk; `None` when there is none.
    ticket: Option<u64>,
    /// The first index that is written or cut off.
    first: Option<Index>,
    stores_metadata: bool,
    completion: Completion,
}

/// Requests to the disk that are not answered.
#[derive(Debug)]
pub(super) struct Persistence {
    tickets: u64,
    outstanding: VecDeque<Outstanding>,
    /// Term and vote that are stored, or will be once all tickets are done. `None`: not known, after a
    /// failure.
    metadata: Option<(Term, NodeId)>,
    /// The log on disk may hold lost entries from this index on, or half of what was to be cut off.
    lost_from: Option<Index>,
    /// The last entry of work that is done and that raft-rs does not know of: the entry is about to be cut off.
    withheld: Option<Index>,
    /// The first entry after a bootstrap, which is on disk already.
    bootstrap_entry: Option<(Index, Term)>,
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
    // raft-rs keeps its peers in a hash map; the order per peer stays.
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
        }
    }

    /// Returns the messages of a Ready that may leave at once, and the step after sending them. `installing`: a
    /// snapshot replaces the whole log before this work reaches the disk.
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
        let changes = if leads {
            Vec::new()
        } else {
            entries.iter().filter_map(|entry| replica.decode_change(entry)).collect()
        };
        let at_once = leads && metadata.is_none() && !self.holds_back();
        let held = if at_once || replica.has_bug(SeededBug::EarlyVotes) {
            Vec::new()
        } else {
            std::mem::take(&mut messages)
        };
        let last = entries.last().map(|entry| entry.index);
        let mut work = Outstanding {
            ticket: None,
            first: truncated_from.or(entries.first().map(|entry| entry.index)),
            stores_metadata: metadata.is_some(),
            completion: Completion { number, messages: held, changes, last, installed },
        };
        let next = if metadata.is_some() || !entries.is_empty() || truncated_from.is_some() {
            let lost_from = if installing { None } else { self.lost_from.take() };
            let truncate_from = truncated_from.into_iter().chain(lost_from).min();
            work.first = work.first.into_iter().chain(truncate_from).min();
            let ticket = self.begin(work, metadata);
            Next::Persist(Effect::Persist { ticket, truncate_from, entries, metadata })
        } else if self.is_idle() {
            Next::Complete(work.completion)
        } else {
            self.outstanding.push_back(work);
            Next::Wait
        };
        debug_assert!(
            messages.is_empty()
                || self.durable_term() == Some(vote.0)
                || replica.has_bug(SeededBug::EarlyVotes),
            "a message is sent before its term and vote are durable"
        );
        (messages, next)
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

    /// The oldest Ready, if it is done now that `ticket` is durable. Readies behind the ticket that need no disk are
    /// done as well.
    pub(super) fn pop_done(&mut self, ticket: u64) -> Option<Completion> {
        if self.outstanding.front()?.ticket.is_some_and(|own| own > ticket) {
            return None;
        }
        self.outstanding.pop_front().map(|work| work.completion)
    }

    /// Tells raft-rs that a Ready is done. Returns the messages that have waited for the Ready.
    pub(super) fn complete(&mut self, replica: &mut RaftReplica, work: Completion) -> Vec<OutboundMessage> {
        // A later request may cut these entries off again, and bring others whose last one has the same index
        // and term. raft-rs compares only that one, and would take those for durable. So the acknowledgement
        // waits, and their own covers both.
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
    }

    /// Whether nothing waits for the disk.
    pub(super) fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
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

    /// The term that is stored, if it is the last that was to be stored.
    pub(super) fn durable_term(&self) -> Option<Term> {
        if self.stores_metadata() { None } else { self.metadata.map(|(term, _)| term) }
    }

    /// Whether a leader's messages have to wait: its term is not durable, or others wait that came before
    /// them.
    fn holds_back(&self) -> bool {
        self.stores_metadata() || self.outstanding.iter().any(|work| !work.completion.messages.is_empty())
    }

    /// Whether unfinished work begins at or before the entry `last`, or at or before the last one that was
    /// written and withheld. raft-rs takes all work before an acknowledged one for done as well.
    fn cuts_off(&mut self, last: Option<Index>) -> bool {
        let last = last.or(self.withheld);
        let firsts = self.outstanding.iter().filter_map(|work| work.first);
        let cut_off = last.is_some_and(|last| firsts.min().is_some_and(|first| first <= last));
        self.withheld = if cut_off { last } else { None };
        cut_off
    }

    fn stores_metadata(&self) -> bool {
        self.outstanding.iter().any(|work| work.stores_metadata)
    }

    /// Forgets all work: it failed. Returns the lowest index that it would have written or cut off.
    pub(super) fn abandon(&mut self) -> Option<Index> {
        let first = self.outstanding.iter().filter_map(|work| work.first).min();
        if self.stores_metadata() {
            self.metadata = None;
        }
        self.outstanding.clear();
        self.withheld = None;
        first
    }
}
