//! Outgoing channel to one peer: its queue of messages, and the state of its connection.
//!
//! Sans-io: messages come in through [`Channel::send`], results of dials and writes through `handle_*`.
//! Actions come out of [`Channel::poll_action`], and the bytes to write out of [`Channel::gather`].
//!
//! The rules are those of the C library: the first message dials. A failed dial leaves the newest three
//! messages and is repeated. A connection on which a write failed is replaced at once.
//!
//! These rules differ from C:
//! - The pause before a repeated dial is short at first and never as long as C's.
//! - The queue is bounded. Entries that do not fit count as lost, and consensus sends them again.
//! - A peer that closes its side is noticed before a message is lost on the connection.
//! - A peer that connects to this node is dialed at once.
//! - A peer that closes one connection after another, as a proxy does after a failed TLS handshake, counts as
//!   unreachable.
//! - A peer that cannot be reached is dialed for half a minute after the last message for it, not forever.
//!
//! A peer that closes its side is usually stopping, and soon no server listens at its address. C loses the
//! next message to it, and dials with the one after. Programs rely on that pause: their connect functions
//! must not fail while they stop their servers. So here, too, the second message dials, but the first one is
//! kept.
//!
//! An append gets page deltas only when it is next to be written: until then it may be dropped, or move to another
//! connection.
//!
//! An append with parts of a transaction is lost unless the peer has accepted those on the present connection: it may
//! have restarted on another library.
//!
//! A message that was written may still be lost: only consensus knows what arrived.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use crate::base::limits::{
    PEER_CLOSED_PAUSE, PEER_DIAL_RETRY, PEER_DIAL_RETRY_MAX, PEER_KEPT_MESSAGES, PEER_MESSAGE_AGE_MAX,
    PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX,
};
use crate::base::{Chunk, Part, Payload, Term, Time};
use crate::codec::command::needs_parts;
use crate::codec::peer::{
    AppendEntries, DeltaEncoder, EncodeError, Message, OfferAnswer, encode, encode_head,
};

#[cfg(test)]
mod tests;

/// Buffers per write.
const PARTS_PER_WRITE: usize = 256;

/// An append is queued beyond the limit if it, or the queue before it, is at most this large. The second case
/// is needed because a handshake sends a small label message before and after its append.
const HEARTBEATS_BYTES: usize = 4096;

/// A connection that the peer closes sooner counts as short-lived.
const LIFETIME_MIN: Duration = Duration::from_secs(1);

/// An encoded message. The payloads of entries are shared, never copied.
#[derive(Debug)]
pub struct EncodedMessage {
    pieces: VecDeque<Chunk>,
    bytes: usize,
    /// The sender's term when it made the message.
    term: Term,
    /// Whether this is an append or a heartbeat, whose loss must be reported to consensus.
    append: bool,
    /// Whether this is a TimeoutNow, which must not be delivered late: that would depose a leader.
    is_timeout_now: bool,
    /// Whether this is an append with entries of a transaction in parts.
    has_parts: bool,
    /// The append itself, if a peer that takes page deltas would get it in that form.
    for_deltas: Option<AppendEntries>,
}

impl EncodedMessage {
    /// A message of these bytes.
    pub fn new(bytes: Vec<u8>) -> Self {
        let len = bytes.len();
        Self {
            bytes: len,
            pieces: VecDeque::from([Chunk::Owned(bytes)]),
            term: Term(0),
            append: false,
            is_timeout_now: false,
            has_parts: false,
            for_deltas: None,
        }
    }

    /// Encodes a message for the peer protocol.
    ///
    /// # Errors
    /// The message exceeds a limit of the protocol: no peer could read it.
    pub fn encode(message: &Message) -> Result<Self, EncodeError> {
        if let Message::AppendEntries(append) = message {
            let payloads = append.entries.iter().map(|entry| &entry.payload);
            let for_deltas = DeltaEncoder::suits(append).then(|| append.clone());
            return Ok(Self {
                term: append.term,
                has_parts: append.entries.iter().any(needs_parts),
                for_deltas,
                ..Self::append(encode_head(append)?, payloads)
            });
        }
        let mut bytes = Vec::new();
        encode(message, &mut bytes)?;
        let is_timeout_now = matches!(message, Message::TimeoutNow(_));
        Ok(Self { term: message.term(), is_timeout_now, ..Self::new(bytes) })
    }

    /// An append message: the encoded head, then the payloads of the entries.
    pub fn append<'a>(head: Vec<u8>, payloads: impl Iterator<Item = &'a Payload>) -> Self {
        let mut message = Self { append: true, ..Self::new(head) };
        for payload in payloads {
            message.bytes = message.bytes.saturating_add(payload.len());
            let parts = payload.shared_parts().filter(|part| !part.is_empty());
            message.pieces.extend(parts.map(|part| Chunk::Shared(Arc::clone(part))));
        }
        message
    }
}

/// An action that the channel requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to this address; [`Channel::handle_connected`] or [`Channel::handle_refused`] reports the
    /// result.
    Dial {
        attempt: u64,
        address: String,
    },
    HangUp,
    /// Report to consensus that an append message is lost.
    Lost,
}

#[derive(Debug)]
enum State {
    /// No message was sent since the last connection.
    Idle,
    /// A dial is in progress.
    Dialing,
    /// The last dial failed; the next one is at this time.
    Waiting(Time),
    /// The peer closed its side while the queue was empty. The next dial is at this time, or earlier.
    Closed(Time),
    Open {
        /// A whole message was written: this is not a peer that closes each connection at once.
        proven: bool,
        since: Time,
        /// Present once the peer has accepted the offer of extensions.
        deltas: Option<DeltaEncoder>,
        takes_parts: bool,
    },
}

/// The channel to one peer.
#[derive(Debug)]
pub struct Channel {
    address: String,
    state: State,
    attempt: u64,
    /// Pause after the next failed dial; it grows until a connection works.
    pause: Duration,
    /// The last connection was short-lived, so a written message does not show that the next one works.
    was_short_lived: bool,
    /// When dials began to fail. Each new message resets this.
    unreachable_since: Option<Time>,
    queue: VecDeque<EncodedMessage>,
    /// The newest term of all messages.
    term: Term,
    /// Queued bytes that are not written yet.
    waiting: usize,
    /// Bytes written of the first message's first buffer, and whether that message is bound to the connection: a
    /// part is written, or it has deltas.
    written: usize,
    begun: bool,
    actions: VecDeque<Action>,
}

impl Channel {
    /// A channel without a connection; its dials are numbered from `attempts` on.
    pub fn new(address: String, attempts: u64) -> Self {
        Self {
            address,
            state: State::Idle,
            attempt: attempts,
            pause: PEER_DIAL_RETRY,
            was_short_lived: false,
            unreachable_since: None,
            queue: VecDeque::new(),
            term: Term(0),
            waiting: 0,
            written: 0,
            begun: false,
            actions: VecDeque::new(),
        }
    }

    /// The number of the last dial.
    pub fn attempts(&self) -> u64 {
        self.attempt
    }

    /// The next action, if any.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When [`Self::handle_time`] has something to do.
    pub fn poll_timeout(&self) -> Option<Time> {
        if let State::Waiting(until) | State::Closed(until) = self.state { Some(until) } else { None }
    }

    /// Whether the queue is empty and there is neither a connection nor a dial.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Queues a message to the peer, whose address is `address` now.
    pub fn send(&mut self, address: &str, message: EncodedMessage) {
        self.set_address(address);
        if message.is_timeout_now && matches!(self.state, State::Waiting(_)) {
            return;
        }
        self.unreachable_since = None;
        if message.term > self.term {
            self.term = message.term;
            self.drop_appends();
        }
        let urgent = message.is_timeout_now;
        let full = self.waiting.saturating_add(message.bytes) > PEER_QUEUE_BYTES_MAX;
        if full && message.append && self.waiting.min(message.bytes) > HEARTBEATS_BYTES {
            return self.lose(&message);
        }
        if message.has_parts && !matches!(self.state, State::Open { takes_parts: true, .. }) {
            return self.lose(&message);
        }
        self.waiting = self.waiting.saturating_add(message.bytes);
        self.queue.push_back(message);
        if self.queue.len() > PEER_QUEUE_MESSAGES_MAX {
            // Drops the oldest message of which no byte is written: newer ones supersede it.
            self.drop_at(usize::from(self.begun));
        }
        let dials = match self.state {
            State::Idle => true,
            State::Closed(_) => self.queue.len() > 1 || urgent,
            _ => false,
        };
        if dials {
            self.dial();
        }
    }

    /// Dials without a message, unless there is a connection or an attempt.
    pub fn connect(&mut self, address: &str) {
        self.set_address(address);
        if matches!(self.state, State::Idle | State::Closed(_)) {
            self.dial();
        }
    }

    fn set_address(&mut self, address: &str) {
        if self.address != address {
            address.clone_into(&mut self.address);
            self.abort();
        }
    }

    /// A dial has led to a connection. False if the connection is no longer needed.
    #[must_use]
    pub fn handle_connected(&mut self, attempt: u64, now: Time) -> bool {
        let wanted = attempt == self.attempt && matches!(self.state, State::Dialing);
        if wanted {
            self.state = State::Open { proven: false, since: now, deltas: None, takes_parts: false };
            self.unreachable_since = None;
            while let Some(at) = self.queue.iter().position(|message| message.has_parts) {
                self.drop_at(at);
            }
        }
        wanted
    }

    /// The peer has answered the offer of extensions, for this connection.
    pub fn handle_answer(&mut self, answer: OfferAnswer) {
        if let State::Open { deltas, takes_parts, .. } = &mut self.state {
            if answer.takes_deltas {
                deltas.get_or_insert_default();
            }
            *takes_parts = answer.takes_parts;
        }
    }

    /// Whether appends are sent with page deltas.
    pub fn has_deltas(&self) -> bool {
        matches!(self.state, State::Open { deltas: Some(_), .. })
    }

    /// A dial has failed.
    pub fn handle_refused(&mut self, attempt: u64, now: Time) {
        if attempt == self.attempt && matches!(self.state, State::Dialing) {
            while let Some(at) = self.queue.iter().position(|message| message.is_timeout_now) {
                self.drop_at(at);
            }
            let since = *self.unreachable_since.get_or_insert(now);
            let kept = if now.since(since) < PEER_MESSAGE_AGE_MAX { PEER_KEPT_MESSAGES } else { 0 };
            while self.queue.len() > kept {
                self.drop_at(0);
            }
            self.wait(now);
        }
    }

    /// Handles timeouts.
    pub fn handle_time(&mut self, now: Time) {
        if matches!(self.state, State::Waiting(until) | State::Closed(until) if until <= now) {
            if self.queue.is_empty() {
                self.state = State::Idle;
                self.reset_pause();
            } else {
                self.dial();
            }
        }
    }

    /// The peer has connected to this node: it is running.
    pub fn handle_heard(&mut self) {
        if let State::Waiting(until) | State::Closed(until) = &mut self.state {
            *until = Time(0);
        }
    }

    /// Whether there are bytes to write and a connection for them.
    pub fn has_output(&self) -> bool {
        matches!(self.state, State::Open { .. }) && !self.queue.is_empty()
    }

    /// The next bytes to write, as buffers.
    pub fn gather<'a>(&'a mut self, slices: &mut Vec<IoSlice<'a>>) {
        self.encode_deltas();
        let has_deltas = self.has_deltas();
        let ready = self.queue.iter().take_while(|message| !has_deltas || message.for_deltas.is_none());
        let pieces = ready.flat_map(|message| &message.pieces).map(Chunk::bytes);
        for (number, bytes) in pieces.take(PARTS_PER_WRITE).enumerate() {
            let from = if number == 0 { self.written } else { 0 };
            slices.push(IoSlice::new(bytes.part(from..)));
        }
    }

    /// Re-encodes the first message with page deltas, if the peer accepts them and no byte of the message is
    /// written.
    fn encode_deltas(&mut self) {
        if let State::Open { deltas: Some(encoder), .. } = &mut self.state
            && let Some(message) = self.queue.front_mut()
            && let Some(append) = message.for_deltas.take()
            && !self.begun
            && let Ok(bytes) = encoder.encode(&append)
        {
            self.waiting = self.waiting.saturating_sub(message.bytes).saturating_add(bytes.len());
            message.bytes = bytes.len();
            message.pieces = VecDeque::from([Chunk::Owned(bytes)]);
            self.begun = true;
        }
    }

    /// This many of the bytes were written.
    pub fn handle_written(&mut self, count: usize) {
        self.waiting = self.waiting.saturating_sub(count);
        self.written = self.written.saturating_add(count);
        self.begun |= count > 0;
        while let Some(message) = self.queue.front_mut() {
            let Some(piece) = message.pieces.front() else {
                self.queue.pop_front();
                self.begun = self.written > 0;
                if let State::Open { proven, .. } = &mut self.state {
                    *proven = true;
                    self.reset_pause();
                }
                continue;
            };
            let len = piece.bytes().len();
            if self.written < len {
                return;
            }
            self.written -= len;
            message.bytes = message.bytes.saturating_sub(len);
            message.pieces.pop_front();
        }
    }

    /// The connection is closed: a write failed, or the peer closed it.
    pub fn handle_broken(&mut self, now: Time) {
        let State::Open { proven, since, .. } = self.state else { return };
        let is_short_lived = now.since(since) < LIFETIME_MIN;
        let fails_again = std::mem::replace(&mut self.was_short_lived, is_short_lived) && is_short_lived;
        self.reset_pause();
        self.actions.push_back(Action::HangUp);
        if self.begun {
            // The peer has the beginning of this message; the rest has no meaning on another connection.
            self.drop_at(0);
        }
        if fails_again {
            self.wait(now);
        } else if self.queue.is_empty() {
            self.state = State::Closed(now.after(PEER_CLOSED_PAUSE));
        } else if proven {
            self.dial();
        } else {
            self.wait(now);
        }
    }

    /// Replaces the connection, or the running dial, by a new one at once.
    pub fn reconnect(&mut self) {
        match self.state {
            State::Open { .. } => self.actions.push_back(Action::HangUp),
            State::Dialing => {}
            State::Idle | State::Waiting(_) | State::Closed(_) => return,
        }
        if self.begun {
            self.drop_at(0);
        }
        self.dial();
    }

    /// Schedules the next dial after a failure; the pause grows each time.
    fn wait(&mut self, now: Time) {
        self.state = State::Waiting(now.after(self.pause));
        self.pause = self.pause.saturating_mul(2).min(PEER_DIAL_RETRY_MAX);
    }

    fn reset_pause(&mut self) {
        if !self.was_short_lived {
            self.pause = PEER_DIAL_RETRY;
        }
    }

    /// Drops the queue: there will be no dial for it.
    pub fn drop_waiting(&mut self) {
        while !self.queue.is_empty() {
            self.drop_at(0);
        }
    }

    /// Drops the queue and the connection.
    fn abort(&mut self) {
        if matches!(self.state, State::Open { .. }) {
            self.actions.push_back(Action::HangUp);
        }
        self.drop_waiting();
        self.state = State::Idle;
        self.pause = PEER_DIAL_RETRY;
        self.was_short_lived = false;
    }

    fn dial(&mut self) {
        self.attempt += 1;
        self.state = State::Dialing;
        self.actions.push_back(Action::Dial { attempt: self.attempt, address: self.address.clone() });
    }

    fn drop_at(&mut self, at: usize) {
        if let Some(message) = self.take_back(at) {
            self.lose(&message);
        }
    }

    fn take_back(&mut self, at: usize) -> Option<EncodedMessage> {
        let message = self.queue.remove(at)?;
        let written = if at == 0 { std::mem::take(&mut self.written) } else { 0 };
        self.begun &= at > 0;
        self.waiting = self.waiting.saturating_sub(message.bytes.saturating_sub(written));
        Some(message)
    }

    /// A new term has begun: entries of an earlier one are useless to the peer, and new messages would wait
    /// behind them. Consensus does not need a report of their loss.
    fn drop_appends(&mut self) {
        let begun = usize::from(self.begun);
        while let Some(at) = self.queue.iter().skip(begun).position(|message| message.append) {
            self.take_back(begun + at);
        }
    }

    fn lose(&mut self, message: &EncodedMessage) {
        // One report is enough for all lost appends.
        if message.append && !self.actions.contains(&Action::Lost) {
            self.actions.push_back(Action::Lost);
        }
    }
}
