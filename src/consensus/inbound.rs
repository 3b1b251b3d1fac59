//! Messages of peers, filtered and translated for raft-rs.
//!
//! The sender is known from its connection. Where raft-rs would answer differently from the C library, or not
//! at all, this module answers. Such answers go through raft-rs's own queue. So they leave in order, and
//! never before their term is durable. Elections are in `votes`, answers to a leader in
//! `append_results`.

use raft::StateRole;
use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::adapter::Consensus;
use super::log_view::handle;
use super::membership::is_only_voter;
use super::outbound::OutboundMessage;
use super::partial_appends::withholds_commit;
use super::seeded_bugs::SeededBug;
use crate::base::{Entry, EntryKind, Index, NodeId, Term, Time, limits};
use crate::codec::membership::Configuration;
use crate::codec::peer::{AppendEntries, AppendResult, Message, TimeoutNow};

/// Refused indexes from here on are labels: no log is that long.
pub(super) const LABELS_FROM: u64 = 1 << 62;

/// No cluster reaches such terms. A peer that claims one would keep all others from ever being elected again.
pub(super) const TERMS_FROM: u64 = 1 << 62;

/// A message for raft-rs.
pub(super) fn raft_message(kind: MessageType, from: NodeId, to: NodeId, term: Term) -> RaftMessage {
    let mut message = RaftMessage { from: from.0, to: to.0, term: term.0, ..RaftMessage::default() };
    message.set_msg_type(kind);
    message
}

impl Consensus {
    /// A message arrived from the peer that connected as `from`, at `from_address`.
    pub fn handle_peer(&mut self, from: NodeId, from_address: &str, message: Message, now: Time) {
        self.now = self.now.max(now);
        if self.raw.is_none() || from == NodeId(0) || from == self.config.id {
            return;
        }
        if message.term().0 >= TERMS_FROM {
            log::error!(
                "message of node {from} refused: a term below {TERMS_FROM} expected, found {}",
                message.term()
            );
            return;
        }
        self.note_caller(from, from_address);
        match message {
            Message::AppendEntries(append) => self.handle_append(from, append),
            Message::AppendResult(result) => {
                self.watch_installation(from, &result);
                self.handle_append_result(from, result);
                self.advance_transfer();
            }
            Message::RequestVote(request) => self.handle_vote_request(from, request),
            Message::VoteResult(result) => self.handle_vote_result(from, result),
            Message::TimeoutNow(request) => self.handle_timeout_now(from, request),
            Message::InstallSnapshot(_) => log::warn!("a snapshot of node {from} arrived without its data"),
        }
        self.handle_other_leader();
        self.check_promotion();
    }

    /// Stores the address to which this peer wants its answers.
    pub(super) fn note_caller(&mut self, from: NodeId, address: &str) {
        if self.callers.get(&from).is_some_and(|known| known == address) {
            return;
        }
        if self.callers.len() >= limits::CALLERS_MAX {
            self.callers.clear();
        }
        self.callers.insert(from, address.to_owned());
    }

    /// Passes a message to raft-rs.
    pub(super) fn step(&mut self, message: RaftMessage) {
        self.call("step", |raw| {
            // For example answers of nodes that are no members any more.
            if let Err(error) = raw.step(message) {
                log::debug!("message ignored: {error}");
            }
        });
    }

    /// Sends an answer that raft-rs does not know of.
    pub(super) fn answer(&mut self, message: RaftMessage) {
        self.call("answer", |raw| raw.raft.msgs.push(message));
    }

    pub(super) fn refuse_append(&mut self, to: NodeId, rejected: u64) {
        let term = self.term();
        let mut message = raft_message(MessageType::MsgAppendResponse, self.config.id, to, term);
        message.index = rejected;
        message.reject = true;
        // For the present leader a refusal of index 0 looks like a success, one without content.
        message.reject_hint = if rejected == 0 { 0 } else { self.last_index().0 };
        self.answer(message);
    }

    /// Answers a label: at once if this node's term is durable, else as soon as it is.
    pub(super) fn answer_label(&mut self, to: NodeId, label: u64, features: u64) {
        let Some(raw) = &self.raw else { return };
        let term = Term(raw.raft.term);
        let last_index = if self.is_installing() { Index(0) } else { Index(raw.raft.raft_log.persisted) };
        if self.persistence.durable_term() == Some(term) {
            let result = AppendResult { term, rejected: label, last_index, features: Some(features) };
            self.send(vec![OutboundMessage { to, message: Message::AppendResult(result) }]);
        } else {
            let mut message = raft_message(MessageType::MsgAppendResponse, self.config.id, to, term);
            (message.index, message.reject, message.reject_hint) = (label, true, last_index.0);
            self.answer(message);
        }
    }

    fn handle_append(&mut self, from: NodeId, append: AppendEntries) {
        if append.term < self.term() || append.term == Term(0) {
            let echo =
                append.tag.filter(|_| self.has_bug(SeededBug::EchoOfOldTerm)).map(|tag| tag.echo(true));
            let features = echo.unwrap_or(AppendResult::EXACT);
            self.answering_with(features, |this| this.refuse_append(from, append.prev_index.0));
            return;
        }
        if let Err(text) = check_append(&append) {
            log::error!("append of node {from} refused: {text}");
            return;
        }
        if !self.accepts_leader(from, append.term) {
            log::warn!("append of node {from} ignored: another node leads term {}", append.term);
            return;
        }
        if let Some((index, theirs, ours)) = self.find_conflict(&append) {
            self.log_conflict(from, append.term, (index, theirs, ours));
            return;
        }
        if let Err(text) = self.check_overlap(&append) {
            self.fail(&text);
            return;
        }
        if !withholds_commit(&append) {
            self.note_commit_of(from, append.term, append.commit);
        }
        self.failover.handle_leader_heard();
        let features = self.handle_tag(from, &append);
        self.answering_with(features, |this| this.take_append(from, append, features));
    }

    /// Gives these features to the answer that `handle` puts into raft-rs's queue, and to no other.
    pub(super) fn answering_with(&mut self, features: u64, handle: impl FnOnce(&mut Self)) {
        let all = self.has_bug(SeededBug::EchoInOtherAnswers);
        let queued = self.raw.as_ref().filter(|_| !all).map_or(0, |raw| raw.raft.msgs.len());
        handle(self);
        let Some(raw) = self.raw.as_mut().filter(|_| features != AppendResult::EXACT) else { return };
        for answer in raw.raft.msgs.iter_mut().skip(queued) {
            if answer.get_msg_type() == MessageType::MsgAppendResponse {
                answer.context = features.to_le_bytes().to_vec();
            }
        }
    }

    /// Handles a valid append of the accepted leader.
    fn take_append(&mut self, from: NodeId, mut append: AppendEntries, features: u64) {
        if append.prev_index.0 >= LABELS_FROM {
            self.follow(from, append.term);
            self.answer_label(from, append.prev_index.0, features);
            return;
        }
        if append.entries.is_empty() && self.is_ambiguous((from, append.term), append.prev_index) {
            self.follow(from, append.term);
            self.answer_label(from, LABELS_FROM, features);
            return;
        }
        if self.is_installing() && !append.entries.is_empty() {
            self.follow(from, append.term);
            return;
        }
        if !self.may_search(&append) {
            self.follow(from, append.term);
            self.refuse_append(from, append.prev_index.0);
            return;
        }
        self.skip_committed(&mut append);
        let mut message = raft_message(MessageType::MsgAppend, from, self.config.id, append.term);
        message.index = append.prev_index.0;
        message.log_term = append.prev_term.0;
        message.commit = append.commit.0;
        for entry in &append.entries {
            let (context, data) = handle(entry.kind, entry.payload.len() as u64);
            let (index, term) = (entry.index.0, entry.term.0);
            message.entries.push(raft::eraftpb::Entry { index, term, context, data, ..Default::default() });
        }
        self.call("append", |raw| {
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
    fn skip_committed(&self, append: &mut AppendEntries) {
        let Some(raw) = &self.raw else { return };
        let committed = Index(raw.raft.raft_log.committed);
        let Some(position) = append.entries.iter().position(|entry| entry.index == committed) else { return };
        if position + 1 < append.entries.len()
            && let Some(last) = append.entries.drain(..=position).next_back()
        {
            (append.prev_index, append.prev_term) = (last.index, last.term);
        }
    }

    /// Whether `from` may lead `term` as far as is known here. A term has two leaders only when the first
    /// took its own vote away and left a single other voter. In the C library that voter leads without
    /// raising the term.
    pub(super) fn accepts_leader(&mut self, from: NodeId, term: Term) -> bool {
        let Some(raw) = &self.raw else { return false };
        let (known, current) = (raw.raft.leader_id, Term(raw.raft.term));
        if term > current || known == 0 || known == from.0 {
            return true;
        }
        // `from` is the only voter, so this node is none.
        if !is_only_voter(self.configuration(), from) {
            return false;
        }
        self.taken_over = Some(term);
        self.follow(from, term);
        true
    }

    /// The first committed entry that has another term in the sender's log, with both terms. Then the two
    /// nodes were never of one cluster, or one of them has lost entries.
    fn find_conflict(&self, append: &AppendEntries) -> Option<(Index, Term, Term)> {
        let committed = self.raw.as_ref()?.raft.raft_log.committed;
        let names = append.entries.iter().map(|entry| (entry.index, entry.term));
        let mut names = std::iter::once((append.prev_index, append.prev_term))
            .chain(names)
            .take_while(|(index, _)| index.0 <= committed);
        let other = names.find_map(|(index, theirs)| {
            let ours = self.term_at(index).filter(|ours| *ours != theirs && index > Index(0))?;
            Some((index, theirs, ours))
        });
        other.or_else(|| self.find_install_conflict(append))
    }

    /// While a snapshot replaces a log that does not have its last entry: whether the sender has the same
    /// entries as this log there or behind it. These must be neither acknowledged nor committed, as they are
    /// about to be cut off.
    fn find_install_conflict(&self, append: &AppendEntries) -> Option<(Index, Term, Term)> {
        let (index, term) = self.installing()?;
        let theirs = match append.prev_index {
            prev if prev == index => append.prev_term,
            prev if prev > index && self.term_at(prev) == Some(append.prev_term) => self.term_at(index)?,
            _ => return None,
        };
        (theirs != term).then_some((index, theirs, term))
    }

    /// Logs the conflict once for each leader. Nothing is answered: the leader must not believe that its
    /// entries are stored here.
    pub(super) fn log_conflict(
        &mut self,
        from: NodeId,
        term: Term,
        (index, theirs, ours): (Index, Term, Term),
    ) {
        if self.logged_conflict.replace((from, term)) != Some((from, term)) {
            let (last, last_term) = (self.last_index(), self.term_at(self.last_index()).unwrap_or_default());
            log::error!(
                "member with conflicting history: node {from}, which leads term {term}, has an entry {index} of term \
                 {theirs}, and here one of term {ours} is committed (last entry here: {last} of term {last_term}): \
                 one of the two nodes has to leave the cluster and come back with an empty directory"
            );
        }
    }

    /// Where a second leader writes in the term of the first, one (index, term) may stand for two entries.
    /// raft-rs would not notice, and nothing can repair it.
    fn check_overlap(&self, append: &AppendEntries) -> Result<(), String> {
        let Some(raw) = self.raw.as_ref().filter(|_| self.taken_over == Some(append.term)) else {
            return Ok(());
        };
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

    /// Whether raft-rs may search for the point where this log and the leader's differ. The search must end
    /// above the commit index, since entries before it may be compacted away.
    fn may_search(&self, append: &AppendEntries) -> bool {
        let Some(raw) = &self.raw else { return false };
        let log = &raw.raft.raft_log;
        let term = |index| Term(log.term(index).unwrap_or_default());
        append.prev_index.0 <= log.committed
            || term(append.prev_index.0) == append.prev_term
            || append.prev_term >= term(log.committed)
    }

    /// Takes `from` for the leader of `term`, as after an append.
    pub(super) fn follow(&mut self, from: NodeId, term: Term) {
        self.call("follow", |raw| {
            let raft = &mut raw.raft;
            let follows = raft.term == term.0 && raft.state == StateRole::Follower;
            if !follows || raft.leader_id != from.0 {
                raft.become_follower(term.0, from.0);
            }
            raft.election_elapsed = 0;
        });
    }

    /// The leader hands over to this node. That is accepted only if this log is as long as the leader's.
    fn handle_timeout_now(&mut self, from: NodeId, request: TimeoutNow) {
        let Some(raw) = &self.raw else { return };
        let raft = &raw.raft;
        let last = (Index(raft.raft_log.last_index()), Term(raft.raft_log.last_term()));
        let wanted = raft.state == StateRole::Follower
            && raft.leader_id == from.0
            && request.term >= Term(raft.term)
            && (request.last_index, request.last_term) == last;
        let promised = self.is_promised() && !self.has_bug(SeededBug::TakeOverWhilePromised);
        if wanted && self.is_settled() && !promised {
            self.step(raft_message(MessageType::MsgTimeoutNow, from, self.config.id, request.term));
        }
    }
}

fn same_content(one: &Entry, other: &Entry) -> bool {
    let decode = |entry: &Entry| Configuration::decode(&entry.payload.contiguous());
    one.kind == other.kind
        && match one.kind {
            EntryKind::Command => one.payload == other.payload,
            // What pads a configuration, and all of a barrier, is arbitrary.
            EntryKind::Change => decode(one) == decode(other),
            EntryKind::Barrier => true,
        }
}

/// Refuses appends that no correct node sends.
fn check_append(append: &AppendEntries) -> Result<(), String> {
    if append.prev_index > Index(0) && append.prev_term == Term(0) {
        return Err(format!("a term expected with index {}, found none", append.prev_index));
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
        return Err(format!("entry {expected} expected, found {index}"));
    }
    if entry.term == Term(0) || entry.term > term {
        return Err(format!("entry {index}: a term between 1 and {term} expected, found {}", entry.term));
    }
    let len = entry.payload.len();
    if len == 0 || !len.is_multiple_of(8) {
        return Err(format!("entry {index}: a length that is a multiple of 8 expected, found {len}"));
    }
    if entry.kind == EntryKind::Change {
        Configuration::decode(&entry.payload.contiguous())
            .map_err(|error| format!("entry {index}: {error}"))?;
    }
    Ok(())
}
