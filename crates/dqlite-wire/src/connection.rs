//! A connection to one server, with one request in flight at a time.

mod interrupt;

use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use dqlite_formats::protocol::activity::PROCESS_PREFIX;
use dqlite_formats::protocol::archived::{ArchiveHealth, Archived};
use dqlite_formats::protocol::report::{Report, item};
use dqlite_formats::protocol::request::DATABASE_NAME_BYTES_MAX as NAME_BYTES_MAX;
use dqlite_formats::protocol::{
    Context, DecodeError, Frame, Header, NodeId, Params, Part, Request, Response, Schema, ServerEntry,
    VERSION, extension, open,
};

use crate::codec::{Role, Server, WORD, answer, describe, string};
use crate::error::Error;
use crate::files::{Files, Parts};
use crate::rows::Rows;
use crate::transport::{Connector, is_reset};
use crate::waiting::{SHORT_TIMEOUT, WaitLimit, WaitingStream};

/// The longest response that is read into memory. SQLite's largest value is smaller.
const ANSWER_BYTES_MAX: u64 = 1 << 30;

/// The initial buffer size for a long response. More memory is allocated only once this much has arrived.
const ANSWER_BYTES_FIRST: usize = 1 << 20;

/// What a statement changed, as SQLite counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changes {
    pub last_insert_id: i64,
    pub rows: u64,
}

/// A prepared statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Statement {
    id: u32,
    /// The offset of the next statement in the SQL text. Releases before 1.15 do not report it.
    pub tail: Option<usize>,
}

/// A connection to a server, with at most one database.
pub struct Connection {
    stream: WaitingStream,
    /// The server has sent at least one response on this connection.
    answered: bool,
    /// A result was not read to its end. Its remaining messages must be skipped before the next response.
    unread: bool,
    /// An interrupt was sent, and its answer has not been read.
    interrupting: bool,
    interrupt_flag: Option<Arc<AtomicBool>>,
    /// The server is known to send NULL as such in columns of dates and booleans.
    has_exact_nulls: bool,
    node: KnownNode,
}

/// What is known about the node at the other end. Behind a forwarded port or a load balancer, only its ID identifies
/// it.
#[derive(Default)]
struct KnownNode {
    id: Option<u64>,
    /// The extensions in its welcome.
    offers: Option<u64>,
    /// From its last report.
    release: Option<u64>,
    /// Its address in the cluster.
    address: Option<String>,
}

/// An encoded request, or `None` if its length does not fit the header or its memory cannot be allocated.
pub(crate) type Encoded = Option<Vec<u8>>;

/// A response that has been read completely.
pub(crate) struct Message {
    pub kind: u8,
    pub schema: u8,
    pub body: Vec<u8>,
}

impl Connection {
    /// Connects to `address`. Fails after `deadline`.
    pub fn connect(connector: &Arc<dyn Connector>, address: &str, deadline: Instant) -> Result<Self, Error> {
        let failed = |error| Error::Io { address: address.to_owned(), error };
        Self::begin(WaitingStream::connect(connector, address, deadline).map_err(failed)?)
    }

    /// Begins the protocol on a new stream.
    pub(crate) fn begin(stream: WaitingStream) -> Result<Self, Error> {
        let mut connection = Self {
            stream,
            answered: false,
            unread: false,
            interrupting: false,
            interrupt_flag: None,
            has_exact_nulls: false,
            node: KnownNode::default(),
        };
        let written = connection.stream.write_all(&VERSION.to_le_bytes());
        written.map_err(|error| connection.write_failed(error))?;
        Ok(connection)
    }

    /// Limits how long the next answers may take.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.stream.wait_limit = WaitLimit::Until(deadline);
    }

    /// Removes the connect deadline. Requests then wait for as long as the server is alive.
    pub(crate) fn without_deadline(mut self) -> Self {
        self.stream.wait_limit = WaitLimit::WhileAlive;
        self
    }

    /// The address that was dialled.
    pub fn address(&self) -> &str {
        self.stream.address()
    }

    /// The leader's id and address, as far as this server knows one.
    pub fn leader(&mut self) -> Result<Option<(u64, String)>, Error> {
        let answer = self.ask_with_timeout(Request::Leader, answer::SERVER)?;
        let Response::Server { id, address } = self.decode(&answer)? else {
            return Err(self.unexpected_type(&answer));
        };
        Ok((!address.is_empty()).then(|| (id.0, string(address))))
    }

    /// The members of the cluster, as far as this server knows them.
    pub fn servers(&mut self) -> Result<Vec<Server>, Error> {
        let answer = self.ask_with_timeout(Request::Cluster { format: 1 }, answer::SERVERS)?;
        let Response::Servers { servers, .. } = self.decode(&answer)? else {
            return Err(self.unexpected_type(&answer));
        };
        let owned = |ServerEntry { id, address, role }| Server { id: id.0, address: string(address), role };
        Ok(servers.into_iter().map(owned).collect())
    }

    /// Opens the connection's database. If it does not exist, the first write creates it.
    pub fn open(&mut self, database: &str) -> Result<(), Error> {
        self.open_with(database, open::NULLS)
    }

    /// Opens another database in place of the open one. After an error, the previous one may be open or closed.
    pub fn switch_to(&mut self, database: &str) -> Result<(), Error> {
        self.open_with(database, open::NULLS | open::SWITCH)
    }

    /// Like [`Self::open`], and names this process and its machine for `dqlite-node top`.
    pub fn open_as_program(&mut self, database: &str) -> Result<(), Error> {
        let machine = dqlite_os::platform::host_name().map(|name| format!(" on {name}")).unwrap_or_default();
        self.open_on_vfs(database, open::NULLS, &format!("{PROCESS_PREFIX}{}{machine}", std::process::id()))
    }

    fn open_with(&mut self, database: &str, flags: u64) -> Result<(), Error> {
        self.open_on_vfs(database, flags, "volatile")
    }

    fn open_on_vfs(&mut self, database: &str, flags: u64, vfs: &str) -> Result<(), Error> {
        check_name(database.as_bytes())?;
        let request = Request::Open { filename: without_nul(database)?, flags, vfs: vfs.as_bytes() };
        self.ask(request.encode(), answer::DB).map(drop)
    }

    /// Like [`Self::open`], but uses one more request to find out whether the server distinguishes NULL from an empty
    /// date. It also asks the server to flag truncated text, for [`Rows::cut_column`].
    pub fn open_for_exact_values(&mut self, database: &str) -> Result<(), Error> {
        self.has_exact_nulls = self.has_extensions()?;
        self.open_with(database, open::NULLS | open::CUTS)
    }

    pub(crate) fn has_exact_nulls(&self) -> bool {
        self.has_exact_nulls
    }

    /// Runs all statements in `sql`, without returning rows.
    pub fn execute(&mut self, sql: &str) -> Result<Changes, Error> {
        self.execute_bytes(sql.as_bytes())
    }

    /// As [`Self::execute`], for a text that need not be UTF-8.
    pub fn execute_bytes(&mut self, sql: &[u8]) -> Result<Changes, Error> {
        let schema = Schema::V0;
        let params = Params::default();
        self.send(Request::ExecSql { schema, db: 0, sql: without_nul(sql)?, params }.encode())?;
        let answer = self.receive_or_interrupt(answer::RESULT)?;
        self.changes(&answer)
    }

    /// Runs a single statement and returns its rows.
    pub fn query(&mut self, sql: &str) -> Result<Rows<'_>, Error> {
        let request = Request::QuerySql {
            schema: Schema::V0,
            db: 0,
            sql: without_nul(sql)?,
            params: Params::default(),
        };
        self.send(request.encode())?;
        let answer = self.receive_or_interrupt(answer::ROWS)?;
        Rows::new(self, answer)
    }

    /// Prepares the first statement of a text.
    pub fn prepare(&mut self, sql: &str) -> Result<Statement, Error> {
        self.prepare_bytes(sql.as_bytes())
    }

    /// As [`Self::prepare`], for a text that need not be UTF-8.
    pub fn prepare_bytes(&mut self, sql: &[u8]) -> Result<Statement, Error> {
        let request = Request::Prepare { schema: Schema::V1, db: 0, sql: without_nul(sql)? };
        let answer = self.ask(request.encode(), answer::STMT)?;
        let Response::Stmt { id, tail, .. } = self.decode(&answer)? else {
            return Err(self.unexpected_type(&answer));
        };
        let is_boundary = |tail: &usize| {
            *tail == sql.len()
                || str::from_utf8(sql).map_or(*tail < sql.len(), |sql| sql.is_char_boundary(*tail))
        };
        match tail.map(|tail| usize::try_from(tail).ok().filter(is_boundary)) {
            Some(None) => Err(self.malformed("tail: expected an offset in the statement".to_owned())),
            tail => Ok(Statement { id, tail: tail.flatten() }),
        }
    }

    /// Runs a prepared statement that returns no rows.
    pub fn execute_prepared(&mut self, statement: Statement) -> Result<Changes, Error> {
        let schema = Schema::V0;
        let params = Params::default();
        self.send(Request::Exec { schema, db: 0, stmt: statement.id, params }.encode())?;
        let answer = self.receive_or_interrupt(answer::RESULT)?;
        self.changes(&answer)
    }

    /// Runs a prepared statement.
    pub fn query_prepared(&mut self, statement: Statement) -> Result<Rows<'_>, Error> {
        self.query_bound(statement, Params::default())
    }

    /// As [`Self::query_prepared`], with parameters. More than 255 need a server that reports a [`Statement::tail`].
    pub fn query_bound(&mut self, statement: Statement, params: Params<'_>) -> Result<Rows<'_>, Error> {
        let schema = Schema::V0;
        self.send(Request::Query { schema, db: 0, stmt: statement.id, params }.encode())?;
        let answer = self.receive_or_interrupt(answer::ROWS)?;
        Rows::new(self, answer)
    }

    /// Frees a prepared statement on the server.
    pub fn finalize(&mut self, statement: Statement) -> Result<(), Error> {
        self.ask(Request::Finalize { db: 0, stmt: statement.id }.encode(), answer::EMPTY).map(drop)
    }

    /// Adds a server, as a spare.
    pub fn add(&mut self, id: u64, address: &str) -> Result<(), Error> {
        self.ask(Request::Add { id: NodeId(id), address: without_nul(address)? }.encode(), answer::EMPTY)
            .map(drop)
    }

    /// Gives a server a role. A new voter gets all data first, which may take a while.
    pub fn assign(&mut self, id: u64, role: Role) -> Result<(), Error> {
        self.ask(Request::Assign { id: NodeId(id), role }.encode(), answer::EMPTY).map(drop)
    }

    /// Removes a server from the cluster.
    pub fn remove(&mut self, id: u64) -> Result<(), Error> {
        self.ask(Request::Remove { id: NodeId(id) }.encode(), answer::EMPTY).map(drop)
    }

    /// Makes another voter the leader; 0 for any.
    pub fn transfer(&mut self, id: u64) -> Result<(), Error> {
        self.ask(Request::Transfer { id: NodeId(id) }.encode(), answer::EMPTY).map(drop)
    }

    /// Dumps the database's current committed state on this server, as a main file and its WAL.
    pub fn dump(mut self, database: &str) -> Result<Files, Error> {
        self.send(Request::Dump { filename: without_nul(database)? }.encode())?;
        Files::new(self)
    }

    /// Dumps one database or, if the name is empty, all databases as of one log entry. Requires
    /// [`Self::has_extensions`].
    pub fn dump_parts(mut self, database: &str) -> Result<Parts, Error> {
        self.send(Request::DumpParts { filename: without_nul(database)? }.encode())?;
        Ok(Parts::new(self))
    }

    /// Whether the server runs this library, and so supports [`Self::report`] and [`Self::dump_parts`]. Do not send
    /// those requests to the C library: its release 1.11 never answers an unknown request.
    pub fn has_extensions(&mut self) -> Result<bool, Error> {
        self.offers(extension::REPORT_AND_PARTS)
    }

    /// Whether the server's welcome has this bit. It is asked once.
    pub(crate) fn offers(&mut self, bit: u64) -> Result<bool, Error> {
        if self.node.offers.is_none() {
            let answer = self.ask_with_timeout(Request::Client { id: extension::ASK }, answer::WELCOME)?;
            self.node.offers = Some(self.decoded(extension::decode_offers(&answer.body))?);
        }
        Ok(self.node.offers.is_some_and(|offers| offers & bit != 0))
    }

    /// The server's state, as names and values.
    pub fn report(&mut self) -> Result<Vec<(String, String)>, Error> {
        let answer = self.ask_with_timeout(Request::Report, answer::REPORT)?;
        let items = self.decoded(extension::decode_report(&answer.body))?;
        Ok(items.into_iter().map(|(name, value)| (string(name), string(value))).collect())
    }

    /// Tells the server how current the archive is. Releases before 4 refuse that, and the C library is not asked.
    pub fn tell_archived(&mut self, times: Archived, health: Option<&ArchiveHealth>) -> Result<(), Error> {
        if self.has_extensions()? {
            let health = &health.map(ArchiveHealth::encode).unwrap_or_default();
            self.ask_with_timeout(Request::Archived { times, health }, answer::EMPTY)?;
        }
        Ok(())
    }

    fn changes(&self, answer: &Message) -> Result<Changes, Error> {
        let Response::Result { last_insert_id, rows_affected } = self.decode(answer)? else {
            return Err(self.unexpected_type(answer));
        };
        Ok(Changes { last_insert_id: last_insert_id.cast_signed(), rows: rows_affected })
    }

    /// Sends a request that servers answer immediately, and waits at most [`SHORT_TIMEOUT`] for the response.
    pub(crate) fn ask_with_timeout(&mut self, request: Request<'_>, expected: u8) -> Result<Message, Error> {
        let before = self.stream.wait_limit;
        let soon = Instant::now() + SHORT_TIMEOUT;
        self.stream.wait_limit = match before {
            WaitLimit::Until(deadline) => WaitLimit::Until(deadline.min(soon)),
            WaitLimit::WhileAlive => WaitLimit::Until(soon),
        };
        let answer = self.ask_now(request.encode(), expected);
        self.stream.wait_limit = before;
        answer
    }

    pub(crate) fn ask(&mut self, request: Encoded, expected: u8) -> Result<Message, Error> {
        self.stream.wait_limit = WaitLimit::WhileAlive;
        self.ask_now(request, expected)
    }

    pub(crate) fn ask_now(&mut self, request: Encoded, expected: u8) -> Result<Message, Error> {
        self.send_now(request)?;
        self.receive(expected)
    }

    /// Sends a request without reading a response. The bytes may be delayed briefly to share a packet with the next
    /// request, so that the server wakes only once.
    pub(crate) fn send_deferred(&mut self, request: Encoded) -> Result<(), Error> {
        self.stream.set_deferred(!self.unread);
        let sent = self.send(request);
        self.stream.set_deferred(false);
        sent
    }

    fn send(&mut self, request: Encoded) -> Result<(), Error> {
        self.stream.wait_limit = WaitLimit::WhileAlive;
        self.send_now(request)
    }

    fn send_now(&mut self, request: Encoded) -> Result<(), Error> {
        self.skip_unread()?;
        self.write(request)
    }

    fn write(&mut self, request: Encoded) -> Result<(), Error> {
        let message =
            request.ok_or_else(|| Error::Invalid("the request is too long for the memory".to_owned()))?;
        self.send_bytes(&message)
    }

    /// Sends a request, or a part of one.
    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let written = self.stream.write_all(bytes).and_then(|()| self.stream.flush());
        written.map_err(|error| self.write_failed(error))
    }

    /// The error for a failed write. What the server sent before a reset can still be read, and may say why.
    fn write_failed(&mut self, error: std::io::Error) -> Error {
        if self.may_expect_tls(&error)
            && let Err(refusal @ Error::WithoutTls { .. }) = self.header()
        {
            return refusal;
        }
        self.io(error)
    }

    /// Whether the server closed a plaintext connection before its first response, as a server that expects TLS does.
    /// Go servers send no TLS alert in that case.
    fn may_expect_tls(&self, error: &std::io::Error) -> bool {
        let ended = is_reset(error) || error.kind() == ErrorKind::UnexpectedEof;
        ended && !self.answered && self.stream.to_secure().is_some()
    }

    pub(crate) fn receive(&mut self, expected: u8) -> Result<Message, Error> {
        let message = self.receive_any()?;
        self.of_kind(message, expected)
    }

    fn of_kind(&self, message: Message, expected: u8) -> Result<Message, Error> {
        match message.kind {
            answer::FAILURE => Err(self.failure(&message)),
            kind if kind == expected => Ok(message),
            kind => Err(self.malformed(format!("type {expected}, found {kind}"))),
        }
    }

    fn failure(&self, message: &Message) -> Error {
        // When a query without columns fails, the C library sends their count before the code. No text begins like a code.
        let body = match message.body.as_chunks() {
            ([[0, 0, 0, 0, 0, 0, 0, 0], [_, _, 0, 0, 0, 0, 0, 0], _, ..], _) => message.body.part(8..),
            _ => &message.body,
        };
        let header = Header { words: 0, kind: message.kind, schema: message.schema, extra: 0 };
        match self.decoded(Response::decode(Frame { header, body }, Context::default())) {
            Ok(Response::Failure { code, text }) => Error::Refused { code, text: string(text) },
            Ok(_) => self.unexpected_type(message),
            Err(error) => error,
        }
    }

    fn receive_any(&mut self) -> Result<Message, Error> {
        let (kind, schema, length) = self.header()?;
        if length > ANSWER_BYTES_MAX {
            return Err(self.malformed(format!("at most {ANSWER_BYTES_MAX} bytes, found {length}")));
        }
        let mut body = Vec::new();
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        while body.len() < length {
            // Grow the buffer as bytes arrive, instead of trusting the announced length.
            let begun = body.len();
            body.resize(length.min(begun.saturating_mul(2).max(ANSWER_BYTES_FIRST)), 0);
            let rest = body.part_mut(begun..);
            if self.fill(rest)? < rest.len() {
                return Err(self.closed());
            }
        }
        Ok(Message { kind, schema, body })
    }

    /// Type, schema and length of the next message.
    pub(crate) fn header(&mut self) -> Result<(u8, u8, u64), Error> {
        let mut header = [0; WORD];
        let count = self.fill(&mut header)?;
        if count < WORD {
            return Err(self.ended(header.part(..count)));
        }
        self.answered = true;
        let header = Header::decode(header);
        Ok((header.kind, header.schema, header.body_bytes()))
    }

    pub(crate) fn word(&mut self) -> Result<[u8; WORD], Error> {
        let mut word = [0; WORD];
        if self.fill(&mut word)? == WORD { Ok(word) } else { Err(self.closed()) }
    }

    /// Reads until the buffer is full or the server has closed the connection; returns the number of bytes.
    fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        let mut count = 0;
        while let Some(rest) = buffer.get_mut(count..).filter(|rest| !rest.is_empty()) {
            match self.stream.read(rest) {
                Ok(0) => break,
                Ok(read) => count += read,
                // The bytes before the reset may be an alert.
                Err(error) if count > 0 && self.may_expect_tls(&error) => break,
                Err(error) => return Err(self.io(error)),
            }
        }
        Ok(count)
    }

    /// The error for a connection that closed after only these `bytes` of a header.
    fn ended(&self, bytes: &[u8]) -> Error {
        match self.stream.to_secure() {
            // A TLS alert is seven bytes long, and a dqlite server never closes in the middle of a header.
            Some(to_secure) if bytes.len() == 7 && bytes.starts_with(&[21, 3]) => {
                Error::WithoutTls { address: self.address().to_owned(), to_secure: to_secure.to_owned() }
            }
            _ => self.closed(),
        }
    }

    pub(crate) fn stream(&mut self) -> &mut impl Read {
        &mut self.stream
    }

    /// Reads the body of a failure response whose header has been read, and returns it as an error.
    pub(crate) fn rest_of_failure(&mut self, length: u64) -> Error {
        let mut body = Vec::new();
        match (&mut self.stream).take(length.min(1 << 20)).read_to_end(&mut body) {
            Ok(_) => self.failure(&Message { kind: answer::FAILURE, schema: 0, body }),
            Err(error) => self.io(error),
        }
    }

    fn decode<'a>(&self, message: &'a Message) -> Result<Response<'a>, Error> {
        let header = Header { words: 0, kind: message.kind, schema: message.schema, extra: 0 };
        self.decoded(Response::decode(Frame { header, body: &message.body }, Context::default()))
    }

    /// Turns the codec's error into one that names the server.
    pub(crate) fn decoded<T>(&self, result: Result<T, DecodeError>) -> Result<T, Error> {
        result.map_err(|error| self.malformed(describe(&error)))
    }

    /// The error for a response whose type does not match the request.
    fn unexpected_type(&self, message: &Message) -> Error {
        self.malformed(format!("another type, found {}", message.kind))
    }

    pub(crate) fn malformed(&self, text: String) -> Error {
        Error::Malformed { address: self.address().to_owned(), text }
    }

    pub(crate) fn io(&self, error: std::io::Error) -> Error {
        let error = match self.stream.to_secure() {
            // Keep the error kind: callers retry after a reset, since the server may just be starting.
            Some(to_secure) if self.may_expect_tls(&error) => std::io::Error::new(
                error.kind(),
                format!("the server closed the connection: if it expects TLS, {to_secure}"),
            ),
            _ => error,
        };
        Error::Io { address: self.address().to_owned(), error }
    }

    pub(crate) fn closed(&self) -> Error {
        self.io(std::io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"))
    }

    /// The server's ID. Nodes of the C library do not report it.
    pub fn node_id(&mut self) -> Result<Option<u64>, Error> {
        if self.node.id.is_none() {
            self.node.id = self.node_report()?.get(item::ID);
        }
        Ok(self.node.id)
    }

    /// The server's release of this library. Nodes of the C library report none. This asks only if no report has told it.
    pub fn release(&mut self) -> Result<Option<u64>, Error> {
        if self.node.release.is_none() {
            self.node.release = self.node_report()?.get(item::RELEASE);
        }
        Ok(self.node.release)
    }

    pub(crate) fn note_report(&mut self, report: &Report) {
        self.node.release = report.get(item::RELEASE);
    }

    /// The server's address in the member list if a search recognised it as the leader, and otherwise the dialled
    /// address.
    pub fn member_address(&self) -> &str {
        self.node.address.as_deref().unwrap_or(self.address())
    }

    /// Whether the server is this member. Its ID is requested only if it was dialled at a different address.
    pub(crate) fn recognise(&mut self, id: u64, address: &str) -> Result<bool, Error> {
        let is_member = address == self.address() || self.node_id()? == Some(id);
        if is_member {
            self.node.address = Some(address.to_owned());
        }
        Ok(is_member)
    }
}

/// Rejects text that contains a NUL, where the server would truncate it.
fn without_nul<T: AsRef<[u8]> + ?Sized>(text: &T) -> Result<&[u8], Error> {
    if text.as_ref().contains(&0) {
        return Err(Error::Invalid("expected a text without NUL characters".to_owned()));
    }
    Ok(text.as_ref())
}

/// Checks the length of a database name. If it is too long, a server closes the connection without an error message.
pub fn check_name(database: &[u8]) -> Result<(), Error> {
    match database.len() {
        ..=NAME_BYTES_MAX => Ok(()),
        found => Err(Error::Invalid(format!(
            "expected a database name of at most {NAME_BYTES_MAX} bytes, found one of {found}"
        ))),
    }
}
