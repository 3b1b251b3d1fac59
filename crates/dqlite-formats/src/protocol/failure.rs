//! Failures: the codes and exact texts that clients get, in one table.

use std::borrow::Cow;

use crate::protocol::code::{
    LEADERSHIP_LOST as LEADERSHIP_LOST_CODE, NOT_AUTHORIZED, NOT_FOUND, NOT_LEADER as NOT_LEADER_CODE, PARSE,
};

/// A failure answer: a SQLite result code (extended) or one of the protocol's own, and a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The code for programs.
    pub code: u64,
    /// The text for people; bytes, since SQLite quotes its input.
    pub text: Cow<'static, [u8]>,
}

impl Failure {
    /// A failure with a text made at run time. A NUL byte ends the text.
    pub fn new(code: u64, text: impl Into<Vec<u8>>) -> Self {
        Self { code, text: Cow::Owned(text.into()) }
    }

    const fn fixed(code: u64, text: &'static str) -> Self {
        Self { code, text: Cow::Borrowed(text.as_bytes()) }
    }
}

macro_rules! table {
    ($($(#[$doc:meta])* $name:ident = $code:tt $text:literal;)*) => {
        $($(#[$doc])* pub const $name: Failure = Failure::fixed($code, $text);)*

        /// Every failure of this file.
        pub const ALL: &[Failure] = &[$($name),*];
    };
}

table! {
    /// The text contains no statement. The code really is 0, which Go treats as a broken connection.
    EMPTY_STATEMENT = 0 "empty statement";
    /// Something other than blanks and comments follows the only statement.
    NONEMPTY_TAIL = 1 "nonempty statement tail";
    /// A parameter of exec or `exec_sql` cannot be bound.
    BIND_PARAMETERS = 1 "bind parameters";
    /// The statement of an exec returned a row.
    ROWS_IN_EXEC = 1 "rows yielded when none expected for EXEC request";
    /// The schema byte of prepare, exec, query, `exec_sql` or `query_sql` is unknown.
    STATEMENT_SCHEMA = 1 "unrecognized schema version";
    /// The schema byte of any other request is unknown.
    REQUEST_SCHEMA = PARSE "unrecognized schema version";
    /// No request has this type.
    REQUEST_TYPE = PARSE "unrecognized request type";
    /// The format field of a cluster request is unknown.
    CLUSTER_FORMAT = PARSE "unrecognized cluster format";
    /// The format field of a describe request is unknown.
    DESCRIBE_FORMAT = 15 "bad format version";
    /// The answer to describe while the node hands over.
    STOPPING = 1 "the node is stopping";
    /// The transfer did not end in time.
    TRANSFER_FAILED = 1 "leadership transfer failed";
    /// The disk is full.
    FULL = 13 "database or disk is full";
    /// A page cannot be read back from the page file.
    UNREADABLE = 266 "disk I/O error";
    /// Another connection holds the database.
    LOCKED = 5 "database is locked";
    /// No write lock was granted for too long.
    STALLED = 5 "database is locked: earlier writes have not reached this node's disk, or the other nodes";
    /// The snapshot read is older than the last write.
    STALE_SNAPSHOT = 517 "database is locked";
    /// A second open on one connection.
    ALREADY_OPEN = 5 "a database for this connection is already open";
    /// One change of the configuration at a time.
    CHANGE_PENDING = 5 "a configuration change is already in progress";
    /// Any other failure of a statement, such as bad parameters of a query.
    EXEC_FAILED = 10 "leader exec failed";
    /// This node does not lead.
    NOT_LEADER = NOT_LEADER_CODE "not leader";
    /// This node stopped leading; the fate of the write is unknown.
    LEADERSHIP_LOST = LEADERSHIP_LOST_CODE "leadership lost";
    /// This node stopped leading between the check and the submission of a membership change.
    MEMBERSHIP_NOT_LEADER = NOT_LEADER_CODE "server is not the leader";
    /// This node stopped leading during a membership change.
    MEMBERSHIP_LEADERSHIP_LOST = LEADERSHIP_LOST_CODE "server has lost leadership";
    /// No database is open on this connection, or it has a different id.
    NO_DATABASE = 12 "no database opened";
    /// No prepared statement has this id.
    NO_STATEMENT = 12 "no statement with the given id";
    /// Dump of a database that does not exist (the grammar is C's).
    DATABASE_MISSING = NOT_FOUND "database does not exists";
    /// Add: the id is taken.
    ID_IN_USE = 1 "server ID already in use";
    /// Add: the address is taken.
    ADDRESS_IN_USE = 1 "server address already in use";
    /// Assign: the id is unknown; transfer: there is no candidate.
    RESOURCE_NOT_FOUND = 1 "Resource not found";
    /// Assign: the node has this role already.
    BAD_ROLE = 1 "server role is not valid";
    /// Remove: the id is unknown; transfer: it is not another voter.
    BAD_ID = 1 "server ID is not valid";
    /// The statement was interrupted.
    INTERRUPTED = 9 "interrupted";
    /// There is no memory for the request or its answer.
    NO_MEMORY = 7 "out of memory";
    /// An answer longer than a message can be.
    TOO_BIG = 18 "string or blob too big";
}

/// The error for an OPEN on a connection beyond the limit that `reason` names.
pub fn too_many_connections(reason: String) -> Failure {
    Failure::new(14, reason)
}

/// The error for a database name that is refused because C nodes would fail permanently on finding it in the log.
pub fn name_not_allowed(name: &[u8]) -> Failure {
    let mut text = b"unable to open database file: name ".to_vec();
    text.extend_from_slice(name);
    text.extend_from_slice(b" is not allowed");
    Failure::new(14, text)
}

/// The error for a request that a restricted connection may not send.
pub fn request_not_allowed(kind: u8) -> Failure {
    let text = format!("not authorized: this client may only use its databases, not send request {kind}");
    Failure::new(NOT_AUTHORIZED, text)
}

/// The error for a database that a restricted connection may not use, whether it exists or not. The empty name is
/// that of a dump of all.
pub fn database_not_allowed(name: &[u8]) -> Failure {
    let what =
        if name.is_empty() { b"all databases".to_vec() } else { [b"the database '", name, b"'"].concat() };
    Failure::new(NOT_AUTHORIZED, [b"not authorized: this client has no access to ", &what[..]].concat())
}

/// The error for pages that a read-only connection wants to write. SQL gets the same code from SQLite.
pub fn read_only() -> Failure {
    Failure::new(8, "attempt to write a readonly database: this client may only read")
}

/// The error for a read-only connection that opens a database which does not exist.
pub fn not_created() -> Failure {
    Failure::new(14, "unable to open database file: it does not exist, and this client may only read")
}
