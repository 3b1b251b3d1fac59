//! Session: the state machine of one client connection.

use crate::base::limits::{CLIENT_PIPELINE_BYTES_MAX, CLIENT_REQUEST_BYTES_MAX};
use crate::codec::client::failure::{self, NO_MEMORY};
use crate::codec::client::{
    FrameReader, PROTOCOL_LEGACY, PROTOCOL_VERSION, Request, RequestError, Response, request,
};

use super::client::{Client, Next, RequestKind};
use super::event::{CloseReason, Reply, SessionEvent};
use super::output::Output;
use super::rights::Access;

/// A client connection.
#[derive(Debug)]
pub struct Session {
    frames: FrameReader,
    state: State,
    client: Client,
    out: Output,
    /// Number of requests so far.
    jobs: u64,
}

#[derive(Debug)]
enum State {
    /// The protocol version has not arrived yet.
    Handshake,
    Idle,
    /// The node is processing a request.
    Busy(Job),
    /// To be closed; the event for that is not polled yet.
    Closing(CloseReason),
    Over,
}

/// A request that the node is processing.
#[derive(Debug)]
struct Job {
    /// Its number on the connection.
    number: u64,
    kind: RequestKind,
    phase: Phase,
    /// Bytes received when the request began. An interrupt among them counts only after the request: to a
    /// query and an interrupt sent together, C replies with all the rows.
    began_at: u64,
}

#[derive(Debug)]
enum Phase {
    /// The node is working on the request.
    Running {
        /// The node has already been sent [`SessionEvent::Interrupt`] for this request.
        interrupted: bool,
    },
    /// Rows or parts were sent, and more will follow.
    Sending,
}

impl Default for Session {
    fn default() -> Self {
        Self::new()
    }
}

impl Session {
    /// A session that waits for the protocol version.
    pub fn new() -> Self {
        Self {
            frames: FrameReader::new(CLIENT_REQUEST_BYTES_MAX),
            state: State::Handshake,
            client: Client::default(),
            out: Output::default(),
            jobs: 0,
        }
    }

    /// Takes bytes from the socket. Call [`Session::wants_read`] before reading them.
    pub fn handle_bytes(&mut self, bytes: &[u8]) {
        match self.state {
            State::Closing(_) | State::Over => {}
            State::Handshake | State::Idle | State::Busy(_) => self.frames.feed(bytes),
        }
    }

    /// The client closed the connection, or the socket failed. Its unread requests are dropped.
    pub fn handle_eof(&mut self) {
        if !matches!(self.state, State::Over) {
            self.close(CloseReason::Gone);
        }
    }

    /// Takes the reply to the current request, or its next rows. Ignored once the session is over, since the
    /// node may not know that yet.
    ///
    /// # Panics
    /// When there is no current request.
    pub fn handle_reply(&mut self, reply: Reply) {
        let job = match &mut self.state {
            State::Busy(job) => job,
            State::Closing(_) | State::Over => return,
            State::Handshake | State::Idle => panic!("a reply to no request: {reply:?}"),
        };
        let kind = job.kind;
        if let Reply::RowsPart(messages) = reply {
            job.phase = Phase::Sending;
            self.out.push(messages);
            return;
        }
        if let Reply::SomeParts(parts) = reply {
            job.phase = Phase::Sending;
            self.out.push_shared(parts);
            return;
        }
        self.state = State::Idle;
        match reply {
            Reply::Parts(parts) => self.out.push_shared(parts),
            // Without images it is one piece, which a thread can send after it has left the event loop.
            Reply::Pages { set, images } if !images.is_empty() => {
                self.out.push(set.encode_head());
                self.out.push_shared(images);
                self.out.push(set.encode_tail());
            }
            other => self.out.push(self.client.encode(kind, other)),
        }
    }

    /// The node closed the connection's database, for example after it lost leadership. The prepared
    /// statements are gone. The current request still needs its reply.
    pub fn handle_database_closed(&mut self) {
        self.client.database = None;
        self.client.follower_reads = false;
    }

    /// The node has too many connections: OPEN fails with this text from now on.
    pub fn refuse_open(&mut self, reason: String) {
        self.client.refusal = Some(failure::too_many_connections(reason));
    }

    /// What the client may do with its databases. It does not change while one is open.
    pub fn access(&self) -> Access {
        self.client.rights.access()
    }

    /// The client's process, if it has named one.
    pub fn process(&self) -> Option<&str> {
        self.client.process.as_deref()
    }

    /// Whether the client has asked for this library's extensions of the protocol.
    pub fn has_extensions(&self) -> bool {
        self.client.extensions
    }

    /// Whether the client is another node, which checks that this one runs.
    pub fn is_node(&self) -> bool {
        self.client.is_node
    }

    /// Whether the client may use this database, or know of it.
    pub fn may_use(&self, database: &[u8]) -> bool {
        self.client.rights.check_database(database).is_ok()
    }

    /// Whether to read from the socket. False only if the client sent many bytes before its replies.
    pub fn wants_read(&self) -> bool {
        match self.state {
            State::Closing(_) | State::Over => false,
            State::Handshake | State::Idle if self.out.is_empty() => true,
            State::Handshake | State::Idle | State::Busy(_) => self.has_room(),
        }
    }

    /// Whether the client may send more before its requests are served.
    pub fn has_room(&self) -> bool {
        self.frames.waiting() < CLIENT_PIPELINE_BYTES_MAX
    }

    /// The memory that is reserved for received bytes.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.frames.capacity()
    }

    /// The next contiguous bytes to send; empty if there are none.
    pub fn output(&self) -> &[u8] {
        self.out.first()
    }

    /// All bytes to send, in pieces.
    pub fn output_parts(&self) -> impl Iterator<Item = &[u8]> {
        self.out.parts()
    }

    /// The first `len` bytes of [`Session::output_parts`] were written.
    pub fn handle_written(&mut self, len: usize) {
        self.out.advance(len);
    }

    /// The next event for the node; `leading` says whether it is the leader. `None`: the session waits for
    /// bytes, for a write or for a reply.
    pub fn poll_event(&mut self, leading: bool) -> Option<SessionEvent> {
        loop {
            match &mut self.state {
                State::Handshake => match self.frames.next_word()? {
                    PROTOCOL_VERSION => self.state = State::Idle,
                    PROTOCOL_LEGACY => {
                        self.client.legacy = true;
                        self.state = State::Idle;
                    }
                    word => self.close(CloseReason::Protocol(word)),
                },
                State::Idle if !self.out.is_empty() => return None,
                State::Idle => {
                    if let Some(event) = self.next_request(leading)? {
                        return Some(event);
                    }
                }
                State::Busy(_) => return self.poll_busy(),
                State::Closing(_) => {
                    let State::Closing(reason) = std::mem::replace(&mut self.state, State::Over) else {
                        return None;
                    };
                    return Some(SessionEvent::Close(reason));
                }
                State::Over => return None,
            }
        }
    }

    /// The number of the current request, if its interrupt had arrived when it began.
    ///
    /// If the client sent both together, it expects all rows of the query, and then the reply to the
    /// interrupt. But the two may only have arrived together, and the request may never end by itself. So the
    /// interrupt takes effect after a while, through [`Session::apply_early_interrupt`].
    pub fn early_interrupt(&self) -> Option<u64> {
        let State::Busy(Job { number, kind: RequestKind::Run, began_at, .. }) = self.state else {
            return None;
        };
        let came_at = self.interrupt_waiting()?;
        (came_at <= began_at).then_some(number)
    }

    /// Lets an interrupt stop the request with this number, if that is still the current one.
    pub fn apply_early_interrupt(&mut self, number: u64) {
        if let State::Busy(job) = &mut self.state
            && job.number == number
        {
            job.began_at = 0;
        }
    }

    /// Whether the current request is being stopped.
    pub fn is_interrupted(&self) -> bool {
        matches!(&self.state, State::Busy(Job { phase: Phase::Running { interrupted: true }, .. }))
    }

    /// Number of bytes received up to the next message, if that is an interrupt.
    fn interrupt_waiting(&self) -> Option<u64> {
        let (header, came_at) = self.frames.peek()?;
        (header.kind == request::INTERRUPT && header.schema == 0).then_some(came_at)
    }

    fn poll_busy(&mut self) -> Option<SessionEvent> {
        let came_at = self.interrupt_waiting();
        let State::Busy(job) = &mut self.state else { return None };
        let interrupt =
            matches!(job.kind, RequestKind::Run) && came_at.is_some_and(|came_at| came_at > job.began_at);
        match &mut job.phase {
            Phase::Running { interrupted } if interrupt && !*interrupted => {
                *interrupted = true;
                Some(SessionEvent::Interrupt)
            }
            Phase::Running { .. } => None,
            Phase::Sending if interrupt => {
                self.state = State::Idle;
                Some(SessionEvent::RowsAbandoned)
            }
            Phase::Sending if self.out.is_empty() => {
                job.phase = Phase::Running { interrupted: false };
                Some(SessionEvent::MoreRows)
            }
            Phase::Sending => None,
        }
    }

    /// Parses a request. Outer `None`: none has arrived; inner: the session has replied itself.
    fn next_request(&mut self, leading: bool) -> Option<Option<SessionEvent>> {
        let frame = match self.frames.next_frame() {
            Ok(frame) => frame?,
            Err(error) => {
                self.close(CloseReason::Frame(error));
                return Some(None);
            }
        };
        if frame.body.is_empty() {
            self.out.push(Response::from(&NO_MEMORY).encode());
            return Some(None);
        }
        let identity = crate::codec::identity::of_connect(&frame).map(Box::new);
        let has_offer = crate::codec::peer::has_offer(&frame);
        let takes_parts = crate::codec::peer::TakesParts::of_connect(&frame);
        let receiver = crate::codec::peer::receiver_of(&frame);
        let allowed = self.client.rights.check_type(frame.header.kind).map_err(RequestError::Answer);
        let next = match allowed.and_then(|()| Request::decode(frame)) {
            Ok(request) => self.client.dispatch(request, leading),
            Err(RequestError::Answer(failure)) => Next::failure(&failure),
            Err(RequestError::Close(error)) => Next::Close(CloseReason::Body(error)),
        };
        // What is needed of a large message is copied by now, whether it is served or refused.
        self.frames.release();
        match next {
            Next::Ask(kind, mut event) => {
                if let SessionEvent::Describe { receiver: named } = &mut event {
                    *named = receiver;
                    self.client.is_node |= receiver.is_some();
                }
                let phase = Phase::Running { interrupted: false };
                self.jobs += 1;
                self.state = State::Busy(Job { number: self.jobs, kind, phase, began_at: self.frames.fed() });
                return Some(Some(event));
            }
            Next::Tell(event) => return Some(Some(event)),
            Next::Answer(message) => self.out.push(message),
            Next::Close(reason) => self.close(reason),
            Next::Upgrade { id, address } => {
                let frames = std::mem::replace(&mut self.frames, FrameReader::new(0));
                self.state = State::Over;
                let rest = frames.into_rest();
                return Some(Some(SessionEvent::PeerUpgrade {
                    id,
                    address,
                    identity,
                    receiver,
                    has_offer,
                    takes_parts,
                    rest,
                }));
            }
        }
        Some(None)
    }

    fn close(&mut self, reason: CloseReason) {
        self.state = State::Closing(reason);
        self.frames = FrameReader::new(0);
        self.out = Output::default();
    }
}
