//! A leader's messages for the peer protocol, and the entries from disk that lagging peers need.

use raft::eraftpb::{Message as RaftMessage, MessageType};
use raft::{Progress, ProgressState};

use super::Leadership;
use crate::base::{Entry, Index, LogReadError, NodeId, Term, Time, limits};
use crate::codec::command::needs_parts;
use crate::codec::peer::{AppendEntries, Message, TimeoutNow};
use crate::consensus::inbound::READ_PROBES_FROM;
use crate::consensus::log_view::{LogView, Wanted};
use crate::consensus::outbound::OutboundMessage;
use crate::consensus::partial_appends::commit_for;
use crate::consensus::replica::RaftReplica;
use crate::consensus::{Effect, SeededBug};

/// Heartbeats after which a handshake without answers is sent again.
const HANDSHAKE_LOST_AFTER: u32 = 3;

/// An append must be dropped, and reported to raft-rs as lost.
struct Lost;

impl Leadership {
    /// Adds the translation of a message of this leadership to `outgoing`.
    pub(in crate::consensus) fn translate(
        &mut self,
        replica: &mut RaftReplica,
        message: &RaftMessage,
        now: Time,
        outgoing: &mut Vec<OutboundMessage>,
    ) {
        let to = NodeId(message.to);
        let translated = match message.get_msg_type() {
            MessageType::MsgAppend => self.translate_append(replica, message, now),
            MessageType::MsgHeartbeat => Ok(self.heartbeat(replica, to).map(Message::AppendEntries)),
            MessageType::MsgSnapshot => {
                replica.require_snapshot(to, Index(0));
                let fence = self.snapshot_fence(replica, to).map(Message::AppendEntries);
                outgoing.extend(fence.map(|message| OutboundMessage { to, message }));
                Ok(self.snapshot_head(replica, to).map(Message::InstallSnapshot))
            }
            MessageType::MsgTimeoutNow => Ok(replica.log().map(|log| self.timeout_now(log))),
            _ => Ok(None),
        };

        match translated {
            Ok(Some(Message::AppendEntries(append))) => {
                // The peer may restart on the C library before this arrives, and then acknowledge entries
                // beyond it that were never compared.
                if append.is_partial() {
                    self.known.handle_partial_sent(to);
                }
                self.with_handshake(replica, to, append, now, outgoing);
            }
            Ok(message) => outgoing.extend(message.map(|message| OutboundMessage { to, message })),
            Err(Lost) => {
                // raft-rs has already counted the entries as sent, and would continue after them.
                self.handle_append_lost(to);
                replica.report_unreachable(to);
            }
        }
    }

    /// Adds an append for `to` to `outgoing`, with a handshake around it if the peer needs one (`known_peers`).
    pub(in crate::consensus) fn with_handshake(
        &mut self,
        replica: &RaftReplica,
        to: NodeId,
        append: AppendEntries,
        now: Time,
        outgoing: &mut Vec<OutboundMessage>,
    ) {
        let lost = replica.config().heartbeat * HANDSHAKE_LOST_AFTER;
        // A read-index probe proves nothing: it is never accepted.
        let probes = if append.prev_index.0 >= READ_PROBES_FROM {
            None
        } else {
            self.known.begin_handshake(to, now, lost, || self.rounds.next_seq())
        };
        let mut push =
            |append| outgoing.push(OutboundMessage { to, message: Message::AppendEntries(append) });
        match probes {
            Some((first, second)) => {
                push(self.rounds.probe(replica, first));
                push(append);
                push(self.rounds.probe(replica, second));
            }
            None => push(append),
        }
    }

    fn translate_append(
        &mut self,
        replica: &mut RaftReplica,
        message: &RaftMessage,
        now: Time,
    ) -> Result<Option<Message>, Lost> {
        let to = NodeId(message.to);
        let prev_index = Index(message.index);
        // raft-rs sends each entry as soon as it is appended, even one that removes the receiver, whose progress is
        // then gone.
        let (Some(log), Some(progress)) = (replica.log(), replica.progress(to)) else { return Ok(None) };

        let mut entries: Vec<Entry> = Vec::with_capacity(message.entries.len());
        for wanted in &message.entries {
            match log.entry_to_send(Index(wanted.index)) {
                Some(entry) if entry.term.0 == wanted.term => entries.push(entry),
                _ => return Err(Lost),
            }
        }
        if replica.part_takers().refuses(to)
            && !replica.has_bug(SeededBug::PartsForAll)
            && let Some(part) = entries.iter().rfind(|entry| needs_parts(entry))
        {
            // No snapshot lies between a part and its commit.
            replica.require_snapshot(to, part.index);
            return Err(Lost);
        }
        let end = entries.last().map_or(prev_index, |entry| entry.index);
        if end < self.first && !self.known.takes_partial(to) && !replica.has_bug(SeededBug::ShortAppends) {
            // The peer has answered as a C node since raft-rs made the message.
            return Err(Lost);
        }

        // Use the current commit index, since an earlier heartbeat in the same batch already carries it.
        let commit = replica.commit_index();
        let peer = self.peer(to);
        peer.note_sent(end, commit);
        if !entries.is_empty() {
            peer.evidence.handle_entries_sent(progress.matched, prev_index, now);
        }

        let term = self.term;
        let prev_term = Term(message.log_term);
        Ok(Some(Message::AppendEntries(AppendEntries {
            term,
            prev_index,
            prev_term,
            commit,
            entries,
            tag: None,
            summary: None,
        })))
    }

    /// Builds a heartbeat, which is an append without entries. Its previous index is the first of these candidates that
    /// is still in the log and, unless the peer takes partial appends, belongs to this term:
    ///
    /// 1. The last entry that the peer is known to have. If the peer is throttled, the last entry sent is used instead,
    ///    because only a rejected heartbeat would reveal that this append was lost.
    /// 2. For a peer that has to pass a handshake, the first entry of the term. A long append ends there, and may take
    ///    more time than a handshake has.
    /// 3. The last entry of the log.
    fn heartbeat(&mut self, replica: &RaftReplica, to: NodeId) -> Option<AppendEntries> {
        let log = replica.log()?;
        let progress = replica.progress(to)?;
        let first = self.first;
        let matched = Index(progress.matched);
        let last = Index(log.last());
        let installs = progress.state == ProgressState::Snapshot && progress.pending_snapshot == last.0;
        let partial =
            progress.state != ProgressState::Snapshot && matched > Index(0) && self.known.takes_partial(to);
        let short = replica.has_bug(SeededBug::ShortAppends);

        // A C node that accepts a heartbeat acknowledges its whole log. Only a match in this term proves that
        // the rest of that log is this leader's too.
        let term_at = |index: Index| {
            if index >= first || partial || short { Some((index, log.term_at(index)?)) } else { None }
        };
        let sent_to = self.peers.get(&to).and_then(|peer| peer.sent_to);
        let preferred = match sent_to {
            Some(sent_to) if is_busy(progress, log) => sent_to.min(Index(progress.next_idx).prev()),
            _ => matched,
        };
        let probed = self.known.needs_handshake(to)
            && progress.state == ProgressState::Probe
            && progress.next_idx < first.0;
        let places = [Some(preferred), probed.then_some(first), Some(last)];
        let (prev_index, prev_term) = places.into_iter().flatten().find_map(term_at)?;

        let term = self.term;
        let peer = self.peer(to);
        peer.heartbeat_due = true;
        if installs {
            // A refusal of the snapshot's own index would mean that the snapshot could not be installed.
            return Some(self.rounds.newest_probe(replica));
        }

        let commit = replica.commit_index();
        let append = AppendEntries {
            term,
            prev_index,
            prev_term,
            commit,
            entries: Vec::new(),
            tag: None,
            summary: None,
        };
        peer.note_sent(prev_index, commit_for(&append, commit));
        Some(append)
    }

    /// Builds the request to take over leadership. The receiver compares the end of this log with its own.
    fn timeout_now(&self, log: &LogView) -> Message {
        let last_index = Index(log.last());
        let last_term = log.term_at(last_index).unwrap_or_default();
        Message::TimeoutNow(TimeoutNow { term: self.term, last_index, last_term })
    }

    /// Requests entries from disk that appends to lagging peers need. A peer that has not yet acknowledged
    /// its last messages gets no more for now: its answers make raft-rs ask again.
    pub(in crate::consensus) fn read_wanted(
        &mut self,
        replica: &RaftReplica,
        wanted: Vec<Wanted>,
    ) -> Vec<Effect> {
        let mut reads = Vec::new();
        let Some(raw) = replica.raw() else { return reads };
        for Wanted { first, last, context } in wanted {
            let peers = raw.raft.prs().iter().filter(|(id, _)| **id != raw.raft.id);
            let mut needing =
                peers.map(|(_, progress)| progress).filter(|it| it.next_idx == first.0).peekable();
            if needing.peek().is_some() && needing.all(|progress| is_busy(progress, raw.store())) {
                continue;
            }
            // Responses to older messages can ask for entries inside a range that is already being read.
            let reading = self.reading.range_mut(..=first).next_back();
            if let Some((_, (_, contexts))) = reading.filter(|(_, (last, _))| *last >= first) {
                contexts.push(context);
            } else {
                self.reading.insert(first, (last, vec![context]));
                reads.push(Effect::ReadEntries { first, last });
            }
        }
        reads
    }

    /// The entries from `first` on that [`Self::read_wanted`] asked for, or why there are none.
    pub(in crate::consensus) fn handle_entries_read(
        &mut self,
        replica: &mut RaftReplica,
        first: Index,
        result: Result<Vec<Entry>, LogReadError>,
        now: Time,
    ) {
        let Some((last, contexts)) = self.reading.remove(&first) else { return };
        let retry_at = now.after(limits::LOG_READ_RETRY);

        replica.call("entries read", |raw| {
            match result {
                Ok(entries) => {
                    if !raw.mut_store().fetch(first, entries) {
                        log::warn!("log entries from {first} on no longer belong to this log");
                        return;
                    }
                }
                // The entries were compacted meanwhile, so the peer gets the snapshot.
                Err(_) if first.0 < raw.store().first() => {}
                Err(unread) => {
                    log::error!("log entries from {first} to {last} for a peer: {unread}");
                    // Segments before the snapshot are deleted where disk space is short. Later ones may be readable.
                    let covered =
                        raw.store().snapshot_meta().map(|meta| meta.index).filter(|index| first <= *index);
                    let last = covered.map_or(last, |index| index.min(last));
                    raw.mut_store().note_unreadable(last, unread.is_transient.then_some(retry_at));
                }
            }
            contexts.into_iter().for_each(|context| raw.on_entries_fetched(context));
        });
    }
}

/// Whether a peer has so many bytes in flight that no more should be read from disk for it. In raft-rs's probe state,
/// nothing is known to be in flight.
fn is_busy(progress: &Progress, log: &LogView) -> bool {
    let window = log.bytes_in_flight_max();
    progress.state == ProgressState::Replicate
        && log.bytes_between(progress.matched + 1, progress.next_idx, window) > window
}
