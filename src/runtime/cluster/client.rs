//! Blocking client of a node, for threads that request cluster data or changes from other nodes.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use dqlite_formats::cluster::Member;
use rustix::io::Errno;

use crate::base::{NodeId, Part, Role, Time};
use crate::codec::client::report::Report;
use crate::codec::client::request::{REPORT, VERIFY};
use crate::codec::client::verify::{self, TaskState, VerifyRequest, VerifyResponse};
use crate::codec::client::{
    Context, Format, Frame, FrameReader, PROTOCOL_VERSION, Request, Response, extension, failure,
};
use crate::codec::identity::{self, ClusterIdentity};
use crate::roles::NodeMetadata;
use crate::runtime::net::connector::Connector;
use crate::runtime::net::dial_order::DialPurpose;
use crate::runtime::os::clock::Clock;

/// Limit for a response; lists of servers are far smaller.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// `SQLITE_BUSY`, `SQLITE_IOERR_NOT_LEADER` and `SQLITE_IOERR_LEADERSHIP_LOST`.
const TRANSIENT_CODES: [u64; 3] = [5, 10250, 10506];

/// Interval at which a waiting client checks for cancellation.
const CANCEL_DELAY: Duration = Duration::from_millis(20);

/// Deadline of a task, which may also be cancelled.
#[derive(Clone, Debug)]
pub struct Budget {
    clock: Clock,
    end: Time,
    cancelled: Arc<AtomicBool>,
}

impl Budget {
    /// A deadline this long from now.
    pub fn new(duration: Duration) -> Self {
        Self::cancellable(duration, &Arc::default())
    }

    /// A deadline this long from now; `cancelled` ends it early.
    pub fn cancellable(duration: Duration, cancelled: &Arc<AtomicBool>) -> Self {
        let end = Time::default().after(duration);
        Self { clock: Clock::start(), end, cancelled: Arc::clone(cancelled) }
    }

    /// Time that is left; `None` after the deadline or a cancellation.
    pub fn left(&self) -> Option<Duration> {
        let left = self.end.since(self.clock.now());
        (!left.is_zero() && !self.cancelled.load(Ordering::Acquire)).then_some(left)
    }

    /// The same deadline, or an earlier one that is this long from now.
    #[must_use]
    pub fn at_most(&self, duration: Duration) -> Self {
        Self { end: self.end.min(self.clock.now().after(duration)), ..self.clone() }
    }

    /// A budget of the same length that begins now.
    #[must_use]
    pub fn renewed(&self) -> Self {
        Self { clock: Clock::start(), ..self.clone() }
    }

    /// Timeout of one socket call: short, so that a cancellation is noticed between two calls.
    fn slice(&self) -> io::Result<Duration> {
        let left = self.left().ok_or_else(|| io::Error::from(io::ErrorKind::TimedOut))?;
        Ok(left.min(CANCEL_DELAY))
    }
}

/// Failure of a request to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AskError {
    /// The node answered with a failure.
    Refused { code: u64, text: String },
    /// No valid response arrived, with the reason.
    Broken(String),
}

impl AskError {
    /// Whether a retry may succeed: the connection failed, another configuration change is in progress, or the
    /// leader has changed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused { code, .. } => TRANSIENT_CODES.contains(code),
            Self::Broken(_) => true,
        }
    }

    /// Whether the leader refused to assign a role, as it does if the server already has it. The protocol
    /// identifies this failure only by its text.
    pub fn is_bad_role(&self) -> bool {
        matches!(self, Self::Refused { text, .. } if text.as_bytes() == failure::BAD_ROLE.text.as_ref())
    }
}

impl fmt::Display for AskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { code, text } => write!(f, "failure {code} '{text}'"),
            Self::Broken(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for AskError {}

impl From<io::Error> for AskError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

/// A connection to one node.
pub struct Client {
    /// Any kind of stream socket: no call here depends on its family.
    stream: TcpStream,
    address: String,
    frames: FrameReader,
}

impl Drop for Client {
    fn drop(&mut self) {
        // A process that was forked meanwhile has a copy of the socket, which would keep the connection. The
        // node may have closed it already.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

impl Client {
    /// The node's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The number that the process's next descriptor would get; `None` if none is free.
    pub(super) fn lowest_free_descriptor(&self) -> Option<u64> {
        Some(self.stream.try_clone().ok()?.as_raw_fd().unsigned_abs().into())
    }

    /// Connects and sends the protocol version.
    ///
    /// # Errors
    /// The reason as text. The budget does not limit the connect function, only what follows it.
    pub fn connect(connector: &Connector, address: &str, budget: &Budget) -> Result<Self, String> {
        Self::connect_for(DialPurpose::Request, connector, address, budget)
    }

    /// Like [`Self::connect`], for a dial that may wait for its turn, within the budget.
    pub(super) fn connect_for(
        purpose: DialPurpose,
        connector: &Connector,
        address: &str,
        budget: &Budget,
    ) -> Result<Self, String> {
        let fd = connector
            .connect_for(purpose, address, || budget.left().is_some())
            .map_err(|error| format!("'{address}': {error}"))?;
        let frames = FrameReader::new(ANSWER_BYTES_MAX);
        let mut client = Self { stream: TcpStream::from(fd), address: address.to_owned(), frames };
        let begun = client
            .stream
            .set_nonblocking(false)
            .and_then(|()| client.write(&PROTOCOL_VERSION.to_le_bytes(), budget));
        begun.map_err(|error| format!("'{address}': {error}"))?;
        Ok(client)
    }

    /// The leader; `None` when this node knows of none.
    pub fn leader(&mut self, budget: &Budget) -> Result<Option<(NodeId, String)>, AskError> {
        self.ask(Request::Leader, budget, |response| match response {
            Response::Server { address: [], .. } => Ok(None),
            Response::Server { id, address } => {
                let address = String::from_utf8(address.to_vec());
                let address = address.map_err(|_| broken("leader: expected an address in UTF-8"))?;
                Ok(Some((id, address)))
            }
            other => Err(unexpected("the leader", &other)),
        })
    }

    /// The servers of the cluster, with their roles.
    pub fn cluster(&mut self, budget: &Budget) -> Result<Vec<Member>, AskError> {
        self.ask(Request::Cluster { format: 1 }, budget, |response| match response {
            Response::Servers { servers, .. } => Ok(servers
                .iter()
                .map(|server| Member { id: server.id, address: server.address.to_vec(), role: server.role })
                .collect()),
            other => Err(unexpected("a list of servers", &other)),
        })
    }

    /// The identity of the node's cluster; `None` if it has none, or its library does not support identities.
    pub fn identity(&mut self, budget: &Budget) -> Result<Option<ClusterIdentity>, AskError> {
        self.report(budget, identity::of_report)
    }

    /// The node's report, which is empty for the C library.
    pub fn node_report(&mut self, budget: &Budget) -> Result<Report, AskError> {
        let report = self.report(budget, |frame| {
            if frame.header.kind != REPORT {
                return None;
            }
            let items = extension::decode_report(frame.body).ok()?;
            let text = String::from_utf8_lossy;
            Some(items.into_iter().map(|(name, value)| (text(name), text(value))).collect())
        });
        report.map(Option::unwrap_or_default)
    }

    /// Tells the leader that the member with this ID is alive. The C library ignores
    /// that.
    pub fn announce(&mut self, member: NodeId, budget: &Budget) -> Result<(), AskError> {
        [extension::ASK, member.0]
            .into_iter()
            .try_for_each(|id| self.exchange(Request::Client { id }, budget, |_| Ok(())))
    }

    fn report<R>(
        &mut self,
        budget: &Budget,
        read: impl FnOnce(&Frame<'_>) -> Option<R>,
    ) -> Result<Option<R>, AskError> {
        let welcome = Request::Client { id: extension::ASK };
        if !self.exchange(welcome, budget, |frame| Ok(identity::offers_report(&frame)))? {
            return Ok(None);
        }
        self.exchange(Request::Report, budget, |frame| Ok(read(&frame)))
    }

    /// Starts a task of a verification, or asks for its state.
    ///
    /// # Errors
    /// Also fails if the node does not support the task.
    pub fn verify(&mut self, request: &VerifyRequest, budget: &Budget) -> Result<TaskState, AskError> {
        let offers = |frame: Frame<'_>| Ok(extension::decode_offers(frame.body).unwrap_or(0));
        if *request != VerifyRequest::Poll
            && self.exchange(Request::Client { id: extension::ASK }, budget, offers)? & verify::OFFERED == 0
        {
            return Err(broken("expected a node that can verify"));
        }
        self.exchange(Request::Verify { body: &request.encode() }, budget, |frame| {
            match VerifyResponse::decode(frame.body) {
                Ok(response) if frame.header.kind == VERIFY => Ok(response.task),
                _ => Err(broken("expected the state of a task")),
            }
        })
    }

    /// The failure domain and weight of node `id`. A node of this library refuses the request if its ID
    /// differs.
    pub fn describe(&mut self, id: NodeId, budget: &Budget) -> Result<NodeMetadata, AskError> {
        let request = Request::Describe { format: 0 }.encode().unwrap_or_default();
        self.write(&crate::codec::peer::with_receiver(request, id), budget)?;
        self.receive(budget, |frame| match decode(frame)? {
            Response::Metadata { failure_domain, weight } => Ok(NodeMetadata { failure_domain, weight }),
            other => Err(unexpected("a description", &other)),
        })
    }

    /// Asks the leader to add a server, which becomes a spare.
    pub fn add(&mut self, id: NodeId, address: &[u8], budget: &Budget) -> Result<(), AskError> {
        self.order(Request::Add { id, address }, budget)
    }

    /// Asks the leader to assign another role to a server.
    pub fn assign(&mut self, id: NodeId, role: Role, budget: &Budget) -> Result<(), AskError> {
        self.order(Request::Assign { id, role }, budget)
    }

    /// Waits longer for the answer to a change whose budget has ended.
    pub fn await_change(&mut self, budget: &Budget) -> Result<(), AskError> {
        self.receive(budget, expect_empty)
    }

    fn order(&mut self, request: Request<'_>, budget: &Budget) -> Result<(), AskError> {
        self.exchange(request, budget, expect_empty)
    }

    fn ask<R>(
        &mut self,
        request: Request<'_>,
        budget: &Budget,
        answer: impl FnOnce(Response<'_>) -> Result<R, AskError>,
    ) -> Result<R, AskError> {
        self.exchange(request, budget, |frame| answer(decode(frame)?))
    }

    fn exchange<R>(
        &mut self,
        request: Request<'_>,
        budget: &Budget,
        answer: impl FnOnce(Frame<'_>) -> Result<R, AskError>,
    ) -> Result<R, AskError> {
        let message =
            request.encode().ok_or_else(|| broken("expected a request that fits into a message"))?;
        self.write(&message, budget)?;
        self.receive(budget, answer)
    }

    fn receive<R>(
        &mut self,
        budget: &Budget,
        answer: impl FnOnce(Frame<'_>) -> Result<R, AskError>,
    ) -> Result<R, AskError> {
        let mut chunk = [0; 4096];
        loop {
            let frame = self.frames.next_frame().map_err(|error| AskError::Broken(error.to_string()))?;
            if let Some(frame) = frame {
                return answer(frame);
            }
            let len = self.read(&mut chunk, budget)?;
            self.frames.feed(chunk.part(..len));
        }
    }

    fn write(&mut self, bytes: &[u8], budget: &Budget) -> io::Result<()> {
        self.stream.set_write_timeout(Some(budget.left().ok_or(io::ErrorKind::TimedOut)?))?;
        // The standard library sends with MSG_NOSIGNAL.
        self.stream.write_all(bytes)
    }

    fn read(&mut self, chunk: &mut [u8], budget: &Budget) -> io::Result<usize> {
        loop {
            match self.stream.set_read_timeout(Some(budget.slice()?)) {
                // macOS sets no option on a connection that has ended. Its last response can still be read.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {}
                set => set?,
            }
            match self.stream.read(chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(len) => return Ok(len),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn expect_empty(frame: Frame<'_>) -> Result<(), AskError> {
    match decode(frame)? {
        Response::Empty => Ok(()),
        other => Err(unexpected("an empty answer", &other)),
    }
}

fn broken(text: &str) -> AskError {
    AskError::Broken(text.to_owned())
}

fn unexpected(expected: &str, found: &Response<'_>) -> AskError {
    match found {
        Response::Failure { code, text } => {
            AskError::Refused { code: *code, text: String::from_utf8_lossy(text).into_owned() }
        }
        _ => AskError::Broken(format!("expected {expected}, found another answer")),
    }
}

fn decode(frame: Frame<'_>) -> Result<Response<'_>, AskError> {
    let context = Context { legacy: false, format: Format::Roles };
    Response::decode(frame, context).map_err(|error| AskError::Broken(error.to_string()))
}

#[cfg(test)]
pub(crate) mod tests;
