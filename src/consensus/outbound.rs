//! Outbound messages: raft-rs's messages, translated for the peer protocol.
//!
//! The messages of a Ready are translated at once, while the log is as they describe it; those that wait for
//! the disk wait translated. Requests go to the address in the configuration. Answers go to the one that the
//! asking node gave when it connected.

use raft::eraftpb::{Message as RaftMessage, MessageType};
use raft::{Progress, ProgressState, RawNode};

use super::Effect;
use super::adapter::Consensus;
use super::log_view::{LogView, Wanted};
use super::partial_appends::commit_for;
use super::seeded_bugs::SeededBug;
use crate::base::{Entry, Index, NodeId, Term, Unread, limits};
use crate::codec::peer::{AppendEntries, AppendResult, Message, RequestVote, TimeoutNow, VoteResult};

/// The mark of raft-rs on votes asked for by a leader that hands over.
pub(super) const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// A message on its way out.
#[derive(Debug)]
pub(super) struct OutboundMessage {
    pub(super) to: NodeId,
    pub(super) message: Message,
}

/// The translation of one message of raft-rs.
pub(super) enum Translated {
    Message(Message),
    /// A message of a role that this node has no more, or without a counterpart.
    Nothing,
    /// The message must not leave; raft-rs has to know that it was lost.
    Lost,
}

impl Consensus {
    /// The messages that raft-rs sends, in order per peer.
    pub(super) fn translate(&mut self, messages: Vec<RaftMessage>) -> Vec<OutboundMessage> {
        let mut outgoing = Vec::with_capacity(messages.len());
        for message in messages {
            let to = NodeId(message.to);
            match self.translate_one(message) {
                Translated::Message(Message::AppendEntries(append)) => {
                    if append.is_partial() {
                        self.peers.handle_partial_sent(to);
                    }
                    self.with_handshake(to, Message::AppendEntries(append), &mut outgoing);
                }
                Translated::Message(message) => outgoing.push(OutboundMessage { to, message }),
                Translated::Nothing => {}
                Translated::Lost => self.handle_send_failed(to),
            }
        }
        self.call("sent", |raw| raw.mut_store().drop_fetched());
        outgoing
    }

    fn translate_one(&mut self, message: RaftMessage) -> Translated {
        let term = Term(message.term);
        let index = Index(message.index);
        let translated = match message.get_msg_type() {
            MessageType::MsgAppend => return self.translate_append(message),
            MessageType::MsgHeartbeat => return self.translate_heartbeat(&message),
            MessageType::MsgSnapshot => return self.translate_snapshot(&message),
            MessageType::MsgTimeoutNow => return self.translate_timeout_now(term),
            MessageType::MsgAppendResponse => Message::AppendResult(AppendResult {
                term,
                rejected: if message.reject { index.0 } else { 0 },
                last_index: match message.reject {
                    // As in answers to labels: the leader takes another index for the end of the installation.
                    true if self.is_installing() => Index(0),
                    true => Index(message.reject_hint),
                    false => index,
                },
                features: Some(features_in(&message.context)),
            }),
            kind @ (MessageType::MsgRequestPreVote | MessageType::MsgRequestVote) => {
                Message::RequestVote(RequestVote {
                    term,
                    candidate: self.config.id,
                    last_index: index,
                    last_term: Term(message.log_term),
                    disrupt_leader: message.context == TRANSFER_CONTEXT,
                    pre_vote: kind == MessageType::MsgRequestPreVote,
                })
            }
            kind @ (MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse) => {
                Message::VoteResult(VoteResult {
                    term,
                    granted: !message.reject,
                    pre_vote: Some(kind == MessageType::MsgRequestPreVoteResponse),
                })
            }
            kind => {
                log::debug!("a message of kind {kind:?} has no wire format");
                return Translated::Nothing;
            }
        };
        Translated::Message(translated)
    }

    fn translate_append(&mut self, message: RaftMessage) -> Translated {
        let short = self.has_bug(SeededBug::ShortAppends);
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else {
            return Translated::Nothing;
        };
        // raft-rs sends an entry as soon as it is appended, also the entry that ends replication to the
        // receiver.
        if leadership.term.0 != message.term || raw.raft.prs().get(message.to).is_none() {
            return Translated::Nothing;
        }
        let log = raw.store();
        let mut entries: Vec<Entry> = Vec::with_capacity(message.entries.len());
        for wanted in &message.entries {
            match log.entry_to_send(Index(wanted.index)) {
                Some(entry) if entry.term.0 == wanted.term => entries.push(entry),
                _ => return Translated::Lost,
            }
        }
        let (to, prev_index) = (NodeId(message.to), Index(message.index));
        let end = entries.last().map_or(prev_index, |entry| entry.index);
        if end < leadership.first && !self.peers.takes_partial(to) && !short {
            // It has answered as a C node since raft-rs made the message.
            return Translated::Lost;
        }
        // The present commit index: a heartbeat before it in the same row carries it too.
        let commit = Index(raw.raft.raft_log.committed);
        leadership.peer(to).note_sent(end, commit);
        if let Some(progress) = raw.raft.prs().get(to.0).filter(|_| !entries.is_empty()) {
            leadership.peer(to).copies.handle_sent(progress.matched, prev_index, self.now);
        }
        Translated::Message(Message::AppendEntries(AppendEntries {
            term: leadership.term,
            prev_index,
            prev_term: Term(message.log_term),
            commit,
            entries,
            tag: None,
        }))
    }

    /// Builds a heartbeat: an append without entries, after the last one that the peer is known to have. Where
    /// that is no longer in the log, or of an older term and the peer gets no partial appends, it is the last of
    /// all. For a peer that gets no more entries for now it is the last one that was sent: if that was lost, nothing
    /// else would be refused. For one that has to pass a handshake it is the first of the term, where a long append
    /// ends: that may take more time than a handshake has.
    fn translate_heartbeat(&mut self, message: &RaftMessage) -> Translated {
        let short = self.has_bug(SeededBug::ShortAppends);
        let unproven = self.peers.needs_handshake(NodeId(message.to));
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else {
            return Translated::Nothing;
        };
        let Some(progress) = raw.raft.prs().get(message.to) else { return Translated::Nothing };
        if leadership.term.0 != message.term {
            return Translated::Nothing;
        }
        let matched = Index(progress.matched);
        let last = Index(raw.store().last());
        let installs = progress.state == ProgressState::Snapshot && progress.pending_snapshot == last.0;
        let partial = progress.state != ProgressState::Snapshot
            && matched > Index(0)
            && self.peers.takes_partial(NodeId(message.to));
        let term_at = |index| {
            raw.store()
                .term_at(index)
                .filter(|_| index >= leadership.first || partial || short)
                .map(|term| (index, term))
        };
        let sent_to = leadership.known_peer(NodeId(message.to)).and_then(|peer| peer.sent_to);
        let sent =
            sent_to.filter(|_| is_busy(progress, raw.store())).min(Some(Index(progress.next_idx).prev()));
        let first = leadership.first;
        let probed = unproven && progress.state == ProgressState::Probe && progress.next_idx < first.0;
        let places = [Some(sent.unwrap_or(matched)), probed.then_some(first), Some(last)];
        let Some((prev_index, prev_term)) = places.into_iter().flatten().find_map(term_at) else {
            return Translated::Nothing;
        };
        let peer = leadership.peer(NodeId(message.to));
        peer.heartbeat_due = true;
        if installs {
            // A refusal of the snapshot's own index would mean that it could not be installed.
            return self.label().map_or(Translated::Nothing, Translated::Message);
        }
        let commit = Index(raw.raft.raft_log.committed);
        let append = AppendEntries {
            term: Term(message.term),
            prev_index,
            prev_term,
            commit,
            entries: Vec::new(),
            tag: None,
        };
        peer.note_sent(prev_index, commit_for(&append, commit));
        Translated::Message(Message::AppendEntries(append))
    }

    /// The receiver compares the end of this log with its own.
    fn translate_timeout_now(&self, term: Term) -> Translated {
        let (Some(raw), Some(leadership)) = (&self.raw, &self.leadership) else {
            return Translated::Nothing;
        };
        if leadership.term != term {
            return Translated::Nothing;
        }
        let last_index = Index(raw.store().last());
        let last_term = raw.store().term_at(last_index).unwrap_or_default();
        Translated::Message(Message::TimeoutNow(TimeoutNow { term, last_index, last_term }))
    }

    pub(super) fn send(&mut self, outgoing: Vec<OutboundMessage>) {
        for OutboundMessage { to, mut message } in outgoing {
            // The message may have waited. It carries the present commit index, if this node still leads.
            if let (Message::AppendEntries(it), Some(raw)) = (&mut message, &self.raw) {
                if self.leadership.as_ref().is_none_or(|leadership| leadership.term != it.term) {
                    continue;
                }
                it.commit = commit_for(it, Index(raw.raft.raft_log.committed));
            }
            let address = match message {
                Message::AppendResult(_) | Message::VoteResult(_) => self.callers.get(&to),
                _ => None,
            };
            let servers = &self.membership.in_force().configuration;
            let address = address.or_else(|| servers.get(to).map(|server| self.moves.address(server)));
            match address.cloned() {
                Some(address) => match message {
                    Message::InstallSnapshot(head) => self.send_snapshot(to, address, &head),
                    message => self.effects.push_back(Effect::Send { to, address, message }),
                },
                None => log::debug!("a message to node {to} has no address"),
            }
        }
    }

    /// Requests entries from disk that appends to lagging peers need. A peer that has not yet acknowledged
    /// its last messages gets no more for now: its answers make raft-rs ask again.
    pub(super) fn read_wanted(&mut self) {
        let wanted = self.raw.as_mut().map(|raw| raw.mut_store().take_wanted()).unwrap_or_default();
        let uncovered = self.raw.as_ref().and_then(|raw| raw.store().take_uncovered());
        // A snapshot of the applied entries helps if the entries after it can be sent.
        let (applied, log) = (self.applied, self.raw.as_ref().map(RawNode::store));
        let helps =
            |index: &Index| *index <= applied && log.is_some_and(|log| log.is_sendable_from(applied.next()));
        if let Some(covering) = uncovered.filter(helps) {
            self.effects.push_back(Effect::SnapshotWanted { covering });
        }
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else { return };
        for Wanted { first, last, context } in wanted {
            let peers = raw.raft.prs().iter().filter(|(id, _)| **id != raw.raft.id);
            let mut needing =
                peers.map(|(_, progress)| progress).filter(|it| it.next_idx == first.0).peekable();
            if needing.peek().is_some() && needing.all(|progress| is_busy(progress, raw.store())) {
                continue;
            }
            // A peer that answers older messages needs entries from further on, which are being read already.
            let reading = leadership.reading.range_mut(..=first).next_back();
            if let Some((_, (_, contexts))) = reading.filter(|(_, (last, _))| *last >= first) {
                contexts.push(context);
            } else {
                leadership.reading.insert(first, (last, vec![context]));
                self.effects.push_back(Effect::ReadEntries { first, last });
            }
        }
    }

    /// The entries that [`Effect::ReadEntries`] asked for, or why there are none.
    pub fn handle_entries_read(&mut self, first: Index, result: Result<Vec<Entry>, Unread>) {
        let Some(result) = self.take_read(first, result) else { return };
        let Some(leadership) = &mut self.leadership else { return };
        let Some((last, contexts)) = leadership.reading.remove(&first) else { return };
        let retry_at = self.now.after(limits::LOG_READ_RETRY);
        self.call("entries read", |raw| {
            match result {
                Ok(entries) => {
                    if !raw.mut_store().fetch(first, entries) {
                        log::warn!("log entries from {first} on no longer belong to this log");
                        return;
                    }
                }
                // A snapshot has cut the log meanwhile: the peer gets that.
                Err(_) if first.0 < raw.store().first() => {}
                Err(unread) => {
                    log::error!("log entries from {first} to {last} for a peer: {unread}");
                    // Segments before the snapshot are deleted where room is short. Those behind it may be readable.
                    let covered =
                        raw.store().snapshot_meta().map(|meta| meta.index).filter(|index| first <= *index);
                    let last = covered.map_or(last, |index| index.min(last));
                    raw.mut_store().note_unreadable(last, unread.passes.then_some(retry_at));
                }
            }
            contexts.into_iter().for_each(|context| raw.on_entries_fetched(context));
        });
    }

    /// A message to this peer was lost, as far as is known: raft-rs probes what the peer has.
    pub fn handle_send_failed(&mut self, to: NodeId) {
        self.peers.handle_append_failed(to);
        self.call("unreachable", |raw| raw.report_unreachable(to.0));
    }
}

/// The features that travel with an answer through raft-rs's queue.
fn features_in(context: &[u8]) -> u64 {
    context.try_into().map_or(AppendResult::EXACT, u64::from_le_bytes)
}

/// Whether so many bytes are on their way to a peer that no more are read from disk for it. One that is being probed is
/// not known to have any.
fn is_busy(progress: &Progress, log: &LogView) -> bool {
    let window = log.bytes_in_flight_max();
    progress.state == ProgressState::Replicate
        && log.bytes_between(progress.matched + 1, progress.next_idx, window) > window
}
