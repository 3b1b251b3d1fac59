//! Blocking client of a node, for threads that request cluster data or changes from other nodes.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use dqlite_cluster::Member;
use rustix::io::Errno;

use crate::base::{NodeId, Part, Role, Time};
use crate::codec::client::report::Report;
use crate::codec::client::request::{REPORT, VERIFY};
use crate::codec::client::verify::{self, TaskState, VerifyRequest, VerifyResponse};
use crate::codec::client::{
    Context, Format, Frame, FrameReader, PROTOCOL_VERSION, Request, Response, extension,
};
use crate::codec::identity::{self, ClusterIdentity};
use crate::roles::NodeMetadata;
use crate::runtime::net::connector::Connector;
use crate::runtime::net::dial_order::DialPurpose;
use crate::runtime::os::clock::Clock;

/// Limit for a response; lists of servers are far smaller.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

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
    #[must_use]
    pub fn new(duration: Duration) -> Self {
        Self::cancellable(duration, &Arc::default())
    }

    /// A deadline this long from now; `cancelled` ends it early.
    #[must_use]
    pub fn cancellable(duration: Duration, cancelled: &Arc<AtomicBool>) -> Self {
        let end = Time::default().after(duration);
        Self { clock: Clock::start(), end, cancelled: Arc::clone(cancelled) }
    }

    /// Time that is left; `None` after the deadline or a cancellation.
    #[must_use]
    pub fn left(&self) -> Option<Duration> {
        let left = self.end.since(self.clock.now());
        (!left.is_zero() && !self.cancelled.load(Ordering::Acquire)).then_some(left)
    }

    /// The same deadline, or an earlier one that is this long from now.
    pub(super) fn at_most(&self, duration: Duration) -> Self {
        Self { end: self.end.min(self.clock.now().after(duration)), ..self.clone() }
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
    #[must_use]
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

    /// The same for a dial that may wait for its turn, within the budget.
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
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn leader(&mut self, budget: &Budget) -> Result<Option<(NodeId, String)>, AskError> {
        self.ask(Request::Leader, budget, |response| match response {
            Response::Server { address: [], .. } => Ok(None),
            Response::Server { id, address } => {
                let address = String::from_utf8(address.to_vec());
                let address = address.map_err(|_| broken("leader: an address in UTF-8 expected"))?;
                Ok(Some((id, address)))
            }
            other => Err(unexpected("the leader", &other)),
        })
    }

    /// The servers of the cluster, with their roles.
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn cluster(&mut self, budget: &Budget) -> Result<Vec<Member>, AskError> {
        self.ask(Request::Cluster { format: 1 }, budget, |response| match response {
            Response::Servers { servers, .. } => Ok(servers
                .iter()
                .map(|server| Member { id: server.id, address: server.address.to_vec(), role: server.role })
                .collect()),
            other => Err(unexpected("a list of servers", &other)),
        })
    }

    /// The identity of the node's cluster; `None` if it has none, or its library knows of none.
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn identity(&mut self, budget: &Budget) -> Result<Option<ClusterIdentity>, AskError> {
        self.report(budget, identity::of_report)
    }

    /// The node's report, which is empty for the C library.
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn node_report(&mut self, budget: &Budget) -> Result<Report, AskError> {
        let report = self.report(budget, |frame| {
            let items = extension::decode_report(frame.body).ok().filter(|_| frame.header.kind == REPORT)?;
            let text = String::from_utf8_lossy;
            Some(items.into_iter().map(|(name, value)| (text(name), text(value))).collect())
        });
        report.map(Option::unwrap_or_default)
    }

    /// Tells the leader that the member with this ID runs. The C library and releases before 7 ignore that.
    ///
    /// # Errors
    /// As [`AskError`] says.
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
    /// As [`AskError`] says; also if the node does not know the task.
    pub fn verify(&mut self, request: &VerifyRequest, budget: &Budget) -> Result<TaskState, AskError> {
        let offers = |frame: Frame<'_>| Ok(extension::decode_offers(frame.body).unwrap_or(0));
        if *request != VerifyRequest::Poll
            && self.exchange(Request::Client { id: extension::ASK }, budget, offers)? & verify::OFFERED == 0
        {
            return Err(broken("a node that can verify expected"));
        }
        self.exchange(Request::Verify { body: &request.encode() }, budget, |frame| {
            let response = VerifyResponse::decode(frame.body).ok().filter(|_| frame.header.kind == VERIFY);
            response.map(|it| it.task).ok_or_else(|| broken("the state of a task expected"))
        })
    }

    /// The failure domain and weight of node `id`. Another node of this library refuses.
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn describe(&mut self, id: NodeId, budget: &Budget) -> Result<NodeMetadata, AskError> {
        let request = Request::Describe { format: 0 }.encode().unwrap_or_default();
        self.write(&crate::codec::peer::with_receiver(request, id), budget)?;
        self.receive(budget, |frame| match decode(frame)? {
            Response::Metadata { failure_domain, weight } => Ok(NodeMetadata { failure_domain, weight }),
            other => Err(unexpected("a description", &other)),
        })
    }

    /// Requests from the leader to add a server, which becomes a spare.
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn add(&mut self, id: NodeId, address: &[u8], budget: &Budget) -> Result<(), AskError> {
        self.order(Request::Add { id, address }, budget)
    }

    /// Requests from the leader to assign another role to a server.
    ///
    /// # Errors
    /// As [`AskError`] says.
    pub fn assign(&mut self, id: NodeId, role: Role, budget: &Budget) -> Result<(), AskError> {
        self.order(Request::Assign { id, role }, budget)
    }

    fn order(&mut self, request: Request<'_>, budget: &Budget) -> Result<(), AskError> {
        self.ask(request, budget, |response| match response {
            Response::Empty => Ok(()),
            other => Err(unexpected("an empty answer", &other)),
        })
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
            request.encode().ok_or_else(|| broken("a request that fits into a message expected"))?;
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

fn broken(text: &str) -> AskError {
    AskError::Broken(text.to_owned())
}

fn unexpected(expected: &str, found: &Response<'_>) -> AskError {
    match found {
        Response::Failure { code, text } => {
            AskError::Refused { code: *code, text: String::from_utf8_lossy(text).into_owned() }
        }
        _ => AskError::Broken(format!("{expected} expected, found another answer")),
    }
}

fn decode(frame: Frame<'_>) -> Result<Response<'_>, AskError> {
    let context = Context { legacy: false, format: Format::Roles };
    Response::decode(frame, context).map_err(|error| AskError::Broken(error.to_string()))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::sync::Mutex;

    use super::*;
    use crate::base::Role;
    use crate::codec::client::ServerEntry;

    /// A connector to a peer that answers each request with the next of `answers`, then closes.
    pub fn answering(answers: Vec<Response<'static>>) -> Connector {
        recording(answers).0
    }

    /// Types of the requests that a peer received.
    pub type Asked = Arc<Mutex<Vec<u8>>>;

    /// Like [`answering`], and records the requests.
    pub fn recording(answers: Vec<Response<'static>>) -> (Connector, Asked) {
        let answers = Mutex::new(answers);
        let asked = Asked::default();
        let record = Arc::clone(&asked);
        let connector = Connector::new(move |_| {
            let (near, mut far) = UnixStream::pair().map_err(|_| 1)?;
            let answers = std::mem::take(&mut *answers.lock().unwrap());
            let record = Arc::clone(&record);
            let serve = move || {
                let mut word = [0; 8];
                far.read_exact(&mut word).unwrap();
                assert_eq!(u64::from_le_bytes(word), PROTOCOL_VERSION);
                for answer in answers {
                    let mut head = [0; 8];
                    far.read_exact(&mut head).unwrap();
                    let words = u32::from_le_bytes(head[..4].try_into().unwrap());
                    far.read_exact(&mut vec![0; words as usize * 8]).unwrap();
                    record.lock().unwrap().push(head[4]);
                    far.write_all(&answer.encode()).unwrap();
                }
            };
            crate::runtime::os::threads::start("test-peer", serve).map_err(|_| 1)?;
            Ok(OwnedFd::from(near))
        });
        (connector, asked)
    }

    const BUDGET: Duration = Duration::from_secs(30);

    #[test]
    fn the_leader_and_the_cluster_are_asked_for() {
        let entry = |id, address, role| ServerEntry { id: NodeId(id), address, role };
        let servers = vec![entry(1, b"a".as_slice(), Role::Voter), entry(2, b"b", Role::Spare)];
        let connector = answering(vec![
            Response::Server { id: NodeId(0), address: b"" },
            Response::Server { id: NodeId(2), address: b"b" },
            Response::Servers { format: Format::Roles, servers },
        ]);
        let budget = Budget::new(BUDGET);
        let mut client = Client::connect(&connector, "x", &budget).unwrap();
        assert_eq!(client.leader(&budget).unwrap(), None);
        assert_eq!(client.leader(&budget).unwrap(), Some((NodeId(2), "b".to_owned())));
        let member = |id, address: &[u8], role| Member { id: NodeId(id), address: address.to_vec(), role };
        assert_eq!(
            client.cluster(&budget).unwrap(),
            [member(1, b"a", Role::Voter), member(2, b"b", Role::Spare)]
        );
    }

    #[test]
    fn a_server_is_described_added_and_given_a_role() {
        let metadata = Response::Metadata { failure_domain: 3, weight: 4 };
        let (connector, asked) = recording(vec![metadata, Response::Empty, Response::Empty]);
        let budget = Budget::new(BUDGET);
        let mut client = Client::connect(&connector, "x", &budget).unwrap();
        assert_eq!(client.describe(NodeId(1), &budget), Ok(NodeMetadata { failure_domain: 3, weight: 4 }));
        assert_eq!(client.add(NodeId(2), b"b", &budget), Ok(()));
        assert_eq!(client.assign(NodeId(2), Role::Voter, &budget), Ok(()));
        assert_eq!(*asked.lock().unwrap(), [18, 12, 13]);
    }

    #[test]
    fn a_failure_and_a_closed_connection_are_errors_in_words() {
        let connector = answering(vec![Response::Failure { code: 1, text: b"no" }]);
        let budget = Budget::new(BUDGET);
        let mut client = Client::connect(&connector, "x", &budget).unwrap();
        let refused = AskError::Refused { code: 1, text: "no".to_owned() };
        assert_eq!(client.leader(&budget).unwrap_err(), refused);
        assert_eq!(refused.to_string(), "failure 1 'no'");
        assert!(matches!(client.leader(&budget).unwrap_err(), AskError::Broken(_)));
    }

    #[test]
    fn an_answer_that_is_too_long_is_refused_before_it_is_read() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let near = Mutex::new(Some(OwnedFd::from(near)));
        let connector = Connector::new(move |_| near.lock().unwrap().take().ok_or(1));
        let budget = Budget::new(BUDGET);
        let mut client = Client::connect(&connector, "x", &budget).unwrap();
        far.write_all(&u64::from(u32::MAX).to_le_bytes()).unwrap();
        let failure = client.leader(&budget).unwrap_err().to_string();
        assert!(failure.contains("16777216"), "{failure}");
    }

    #[test]
    fn a_connection_ends_though_a_forked_process_has_a_copy_of_it() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let copy = OwnedFd::from(near);
        let given = copy.try_clone().unwrap();
        let connector = Connector::new(move |_| given.try_clone().map_err(|_| 1));
        drop(Client::connect(&connector, "x", &Budget::new(BUDGET)).unwrap());
        let mut bytes = Vec::new();
        far.read_to_end(&mut bytes).unwrap();
        assert_eq!(bytes, PROTOCOL_VERSION.to_le_bytes());
        drop(copy);
    }

    #[test]
    fn a_silent_peer_costs_the_budget_and_no_more() {
        let silent = Mutex::new(Vec::new());
        let connector = Connector::new(move |_| {
            let (near, far) = UnixStream::pair().map_err(|_| 1)?;
            silent.lock().unwrap().push(far);
            Ok(OwnedFd::from(near))
        });
        let budget = Budget::new(Duration::from_millis(20));
        let mut client = Client::connect(&connector, "x", &budget).unwrap();
        client.leader(&budget).unwrap_err();
        assert_eq!(budget.left(), None);
    }

    #[test]
    fn whoever_waits_for_an_answer_can_be_called_off() {
        let (near, _far) = UnixStream::pair().unwrap();
        let near = OwnedFd::from(near);
        let connector = Connector::new(move |_| near.try_clone().map_err(|_| 1));
        let cancelled = Arc::default();
        let budget = Budget::cancellable(Duration::from_secs(3600), &cancelled);
        let mut client = Client::connect(&connector, "x", &budget).unwrap();
        let waiting = crate::runtime::os::threads::start("test-client", move || {
            client.leader(&budget).unwrap_err();
        });
        cancelled.store(true, Ordering::Release);
        waiting.unwrap().join().unwrap();
    }
}
