//! Requests of clients.

use std::fmt;

use crate::protocol::{DecodeError, NodeId, Reader, Role, Writer};

use crate::protocol::archived::Archived;
use crate::protocol::failure::{BIND_PARAMETERS, REQUEST_SCHEMA, REQUEST_TYPE, STATEMENT_SCHEMA};
use crate::protocol::frame::{begin, finish};
use crate::protocol::front_end::Expiry;
use crate::protocol::nuls::{last_text, whole_text};
use crate::protocol::value::append_text;
use crate::protocol::{Failure, Frame, Params, Schema};

pub use crate::protocol::open::{
    FOLLOWER_READS as OPEN_FOLLOWER_READS, NULLS as OPEN_NULLS, SWITCH as OPEN_SWITCH,
};

// Types of requests. Those from 64 on are extensions, which the C library does not have.
pub const LEADER: u8 = 0;
pub const CLIENT: u8 = 1;
pub const OPEN: u8 = 3;
pub const PREPARE: u8 = 4;
pub const EXEC: u8 = 5;
pub const QUERY: u8 = 6;
pub const FINALIZE: u8 = 7;
pub const EXEC_SQL: u8 = 8;
pub const QUERY_SQL: u8 = 9;
pub const INTERRUPT: u8 = 10;
pub const CONNECT: u8 = 11;
pub const ADD: u8 = 12;
pub const ASSIGN: u8 = 13;
pub const REMOVE: u8 = 14;
pub const DUMP: u8 = 15;
pub const CLUSTER: u8 = 16;
pub const TRANSFER: u8 = 17;
pub const DESCRIBE: u8 = 18;
pub const WEIGHT: u8 = 19;
pub const REPORT: u8 = 64;
pub const DUMP_PARTS: u8 = 65;
pub const PAGES: u8 = 66;
pub const RESTRICT: u8 = 67;
pub const EXPIRY: u8 = 72;
pub const FOLLOW: u8 = 73;
pub const ARCHIVED: u8 = 74;
pub const LOAD: u8 = 69;
pub const VERIFY: u8 = 75;
pub const ACTIVITY: u8 = 76;
pub const CANCEL: u8 = 77;

/// The longest name of a database, in bytes. A longer one closes the connection, as in C.
pub const DATABASE_NAME_BYTES_MAX: usize = 504;

/// An upper bound for the size of a request without its SQL and parameters.
const OVERHEAD_BYTES: usize = 64;

/// Distinctions in result rows that a client can ask for, and that the C library does not make.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowDetail {
    /// NULL is sent as such in columns of dates and booleans too.
    pub nulls: bool,
    /// A text that is cut at a NUL has a type of its own.
    pub cuts: bool,
}

impl RowDetail {
    /// What OPEN's flags ask for.
    pub fn from_flags(flags: u64) -> Self {
        let nulls = flags & (OPEN_NULLS | OPEN_NULLS << 1) == OPEN_NULLS;
        Self { nulls, cuts: nulls && flags & crate::protocol::open::CUTS != 0 }
    }
}

/// A request. Texts are borrowed from the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    Leader,
    Client {
        /// A number that the client chooses.
        id: u64,
    },
    /// Opens the connection's one database. Other flags than these are ignored, and so is the VFS name,
    /// unless it names the client's process.
    Open {
        filename: &'a [u8],
        /// [`OPEN_FOLLOWER_READS`], and those of [`RowDetail`].
        flags: u64,
        /// Unused, as in the C library.
        vfs: &'a [u8],
    },
    Prepare {
        /// V0: one statement only; V1: the first one, and the answer says where the next begins.
        schema: Schema,
        db: u64,
        sql: &'a [u8],
    },
    /// Runs a prepared statement that returns no rows.
    Exec {
        /// The layout of the parameter tuple.
        schema: Schema,
        db: u32,
        stmt: u32,
        params: Params<'a>,
    },
    /// Runs a prepared statement that may return rows.
    Query {
        /// The layout of the parameter tuple.
        schema: Schema,
        db: u32,
        stmt: u32,
        params: Params<'a>,
    },
    /// Forgets a prepared statement.
    Finalize {
        db: u32,
        stmt: u32,
    },
    /// Runs all statements of a text.
    ExecSql {
        /// The layout of the parameter tuple.
        schema: Schema,
        db: u64,
        sql: &'a [u8],
        params: Params<'a>,
    },
    /// Runs the only statement of a text.
    QuerySql {
        /// The layout of the parameter tuple.
        schema: Schema,
        db: u64,
        sql: &'a [u8],
        params: Params<'a>,
    },
    /// Stops the query that runs.
    Interrupt {
        /// Unused, as in the C library.
        db: u64,
    },
    /// Turns the connection into one between peers.
    Connect {
        id: NodeId,
        address: &'a [u8],
    },
    /// Adds a node, as a spare.
    Add {
        /// The new node's id.
        id: NodeId,
        /// The new node's address.
        address: &'a [u8],
    },
    /// Makes a node a voter: the short form of assign.
    Promote {
        id: NodeId,
    },
    /// Gives a node a role.
    Assign {
        id: NodeId,
        /// The role; an unknown number is read as stand-by.
        role: Role,
    },
    Remove {
        id: NodeId,
    },
    /// Asks for the bytes of a database.
    Dump {
        filename: &'a [u8],
    },
    /// Asks for the nodes of the cluster.
    Cluster {
        /// 0 without roles, or 1 with roles. Other values are invalid.
        format: u64,
    },
    /// Makes another voter the leader.
    Transfer {
        /// The voter; 0 for any.
        id: NodeId,
    },
    /// Asks for this node's failure domain and weight.
    Describe {
        /// The only valid format is 0.
        format: u64,
    },
    /// Sets this node's weight.
    Weight {
        weight: u64,
    },
    /// Asks for this node's state.
    Report,
    /// The same request with flags: the node first starts these [checks](crate::protocol::report::check).
    CheckedReport {
        checks: u64,
    },
    /// Asks for the bytes of a database, or of all at one moment if the name is empty, in parts.
    DumpParts {
        filename: &'a [u8],
    },
    /// Reads or writes pages, for a client that runs SQLite itself: see [`crate::protocol::pages`].
    Pages {
        /// The message's body, not decoded yet.
        body: &'a [u8],
    },
    /// Replaces the open database with a file.
    Load {
        /// The message's body, not decoded yet.
        body: &'a [u8],
    },
    /// Streams committed pages: see [`crate::protocol::follow::Subscription`].
    Follow {
        /// The message's body, not decoded yet.
        body: &'a [u8],
    },
    /// Checks this node's data: see [`crate::protocol::verify`].
    Verify {
        /// The message's body, not decoded yet.
        body: &'a [u8],
    },
    /// Asks what this node's clients run: see [`crate::protocol::activity`].
    Activity {
        flags: u64,
    },
    /// Stops the statement and the transaction of another connection.
    Cancel {
        id: u64,
    },
    /// Reduces the connection's rights: see [`crate::protocol::front_end::Restriction`].
    Restrict {
        /// The message's body, not decoded yet.
        body: &'a [u8],
    },
    /// Tells this node when its certificates expire.
    Expiry(Expiry),
    /// Tells this node how current the archive is.
    Archived {
        times: Archived,
        health: &'a [u8],
    },
}

/// The reason why a message is not a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// Send this failure, and keep the connection open.
    Answer(Failure),
    /// Close the connection without an answer.
    Close(DecodeError),
}

impl From<DecodeError> for RequestError {
    fn from(error: DecodeError) -> Self {
        Self::Close(error)
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answer(failure) => f.write_str(&String::from_utf8_lossy(&failure.text)),
            Self::Close(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RequestError {}

impl<'a> Request<'a> {
    /// Decodes the request in a message. Type and schema are checked before the body. Trailing bytes are
    /// ignored, unless they may be the rest of a text with a NUL.
    pub fn decode(frame: Frame<'a>) -> Result<Self, RequestError> {
        let schema = check_schema(frame.header.kind, frame.header.schema).map_err(RequestError::Answer)?;
        let mut r = Reader::new(frame.body);
        Ok(match frame.header.kind {
            LEADER => {
                r.u64("unused")?;
                Self::Leader
            }
            CLIENT => Self::Client { id: r.u64("client id")? },
            OPEN => decode_open(&mut r)?,
            PREPARE => Self::Prepare { schema, db: r.u64("database")?, sql: last_text(&mut r, "sql")? },
            EXEC => {
                let db = r.u32("database")?;
                let stmt = r.u32("statement")?;
                Self::Exec { schema, db, stmt, params: exec_params(&mut r, schema)? }
            }
            QUERY => {
                let db = r.u32("database")?;
                let stmt = r.u32("statement")?;
                Self::Query { schema, db, stmt, params: query_params(&mut r, schema)? }
            }
            FINALIZE => Self::Finalize { db: r.u32("database")?, stmt: r.u32("statement")? },
            EXEC_SQL => {
                let db = r.u64("database")?;
                let sql = whole_text(&mut r, "sql")?;
                Self::ExecSql { schema, db, sql, params: exec_params(&mut r, schema)? }
            }
            QUERY_SQL => {
                let db = r.u64("database")?;
                let sql = whole_text(&mut r, "sql")?;
                Self::QuerySql { schema, db, sql, params: query_params(&mut r, schema)? }
            }
            INTERRUPT => Self::Interrupt { db: r.u64("database")? },
            CONNECT => Self::Connect { id: id(&mut r)?, address: r.text("address")? },
            ADD => Self::Add { id: id(&mut r)?, address: last_text(&mut r, "address")? },
            ASSIGN => decode_assign(&mut r)?,
            REMOVE => Self::Remove { id: id(&mut r)? },
            DUMP => Self::Dump { filename: last_text(&mut r, "filename")? },
            CLUSTER => Self::Cluster { format: r.u64("format")? },
            TRANSFER => Self::Transfer { id: id(&mut r)? },
            DESCRIBE => Self::Describe { format: r.u64("format")? },
            WEIGHT => Self::Weight { weight: r.u64("weight")? },
            REPORT => match r.u64("checks") {
                Ok(0) | Err(_) => Self::Report,
                Ok(checks) => Self::CheckedReport { checks },
            },
            DUMP_PARTS => Self::DumpParts { filename: last_text(&mut r, "filename")? },
            PAGES => Self::Pages { body: frame.body },
            LOAD => Self::Load { body: frame.body },
            VERIFY => Self::Verify { body: frame.body },
            ACTIVITY => Self::Activity { flags: r.u64("flags")? },
            CANCEL => Self::Cancel { id: r.u64("connection")? },
            FOLLOW => Self::Follow { body: frame.body },
            RESTRICT => Self::Restrict { body: frame.body },
            ARCHIVED => Self::Archived { times: Archived::decode(&mut r)?, health: r.rest() },
            EXPIRY => Self::Expiry(Expiry::decode(&mut r)?),
            _ => return Err(RequestError::Answer(REQUEST_TYPE)),
        })
    }

    /// Encodes the whole message, header included. `None` when it is too long for a header (32 GiB), or for the memory.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut w = begin();
        let schema = self.schema();
        let bulk = self.bulk_bytes();
        if bulk > 0 && !w.reserve(bulk.saturating_add(OVERHEAD_BYTES)) {
            return None;
        }
        self.encode_body(&mut w, schema);
        finish(w, self.kind(), schema.code())
    }

    /// Bytes of the fields that may be large.
    fn bulk_bytes(&self) -> usize {
        match *self {
            Self::Prepare { sql, .. } => sql.len(),
            Self::Exec { params, .. } | Self::Query { params, .. } => params.encoded_len(),
            Self::ExecSql { sql, params, .. } | Self::QuerySql { sql, params, .. } => {
                sql.len() + params.encoded_len()
            }
            _ => 0,
        }
    }

    fn encode_body(&self, w: &mut Writer, schema: Schema) {
        match *self {
            Self::Leader | Self::Report => w.u64(0),
            Self::CheckedReport { checks } => w.u64(checks),
            Self::Client { id } | Self::Cancel { id } => w.u64(id),
            Self::Activity { flags } => w.u64(flags),
            Self::Open { filename, flags, vfs } => append_text(append_text(w, filename).u64(flags), vfs),
            Self::Prepare { db, sql, .. } => append_text(w.u64(db), sql),
            Self::Exec { db, stmt, params, .. } | Self::Query { db, stmt, params, .. } => {
                params.encode(w.u32(db).u32(stmt), schema);
                w
            }
            Self::Finalize { db, stmt } => w.u32(db).u32(stmt),
            Self::ExecSql { db, sql, params, .. } | Self::QuerySql { db, sql, params, .. } => {
                params.encode(append_text(w.u64(db), sql), schema);
                w
            }
            Self::Interrupt { db } => w.u64(db),
            Self::Connect { id, address } | Self::Add { id, address } => append_text(w.u64(id.0), address),
            Self::Promote { id } | Self::Remove { id } | Self::Transfer { id } => w.u64(id.0),
            Self::Assign { id, role } => w.u64(id.0).u64(role_code(role)),
            Self::Dump { filename } | Self::DumpParts { filename } => append_text(w, filename),
            Self::Cluster { format } | Self::Describe { format } => w.u64(format),
            Self::Weight { weight } => w.u64(weight),
            Self::Pages { body }
            | Self::Load { body }
            | Self::Verify { body }
            | Self::Follow { body }
            | Self::Restrict { body } => w.bytes(body),
            Self::Archived { times, health } => {
                w.u64(times.commit).u64(times.complete).u64(times.due).bytes(health)
            }
            Self::Expiry(Expiry { certificate, ca, renew_by }) => w.u64(certificate).u64(ca).u64(renew_by),
        };
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Leader => LEADER,
            Self::Client { .. } => CLIENT,
            Self::Open { .. } => OPEN,
            Self::Prepare { .. } => PREPARE,
            Self::Exec { .. } => EXEC,
            Self::Query { .. } => QUERY,
            Self::Finalize { .. } => FINALIZE,
            Self::ExecSql { .. } => EXEC_SQL,
            Self::QuerySql { .. } => QUERY_SQL,
            Self::Interrupt { .. } => INTERRUPT,
            Self::Connect { .. } => CONNECT,
            Self::Add { .. } => ADD,
            Self::Promote { .. } | Self::Assign { .. } => ASSIGN,
            Self::Remove { .. } => REMOVE,
            Self::Dump { .. } => DUMP,
            Self::Cluster { .. } => CLUSTER,
            Self::Transfer { .. } => TRANSFER,
            Self::Describe { .. } => DESCRIBE,
            Self::Weight { .. } => WEIGHT,
            Self::Report | Self::CheckedReport { .. } => REPORT,
            Self::DumpParts { .. } => DUMP_PARTS,
            Self::Pages { .. } => PAGES,
            Self::Load { .. } => LOAD,
            Self::Verify { .. } => VERIFY,
            Self::Activity { .. } => ACTIVITY,
            Self::Cancel { .. } => CANCEL,
            Self::Follow { .. } => FOLLOW,
            Self::Restrict { .. } => RESTRICT,
            Self::Archived { .. } => ARCHIVED,
            Self::Expiry(_) => EXPIRY,
        }
    }

    /// The schema to send; more parameters than 8 bits can count need the wide one, whatever schema was
    /// requested.
    fn schema(&self) -> Schema {
        match *self {
            Self::Prepare { schema, .. } => schema,
            Self::Exec { schema, params, .. }
            | Self::Query { schema, params, .. }
            | Self::ExecSql { schema, params, .. }
            | Self::QuerySql { schema, params, .. } => schema.wide_enough(params.len()),
            _ => Schema::V0,
        }
    }
}

/// Returns the schema to decode with. The failure for an unknown schema depends on the request's type.
fn check_schema(kind: u8, schema: u8) -> Result<Schema, Failure> {
    match kind {
        PREPARE | EXEC | QUERY | EXEC_SQL | QUERY_SQL => Schema::from_code(schema).ok_or(STATEMENT_SCHEMA),
        CONNECT => Ok(Schema::V0),
        REPORT | DUMP_PARTS | VERIFY | ACTIVITY | CANCEL if schema == 0 => Ok(Schema::V0),
        PAGES | LOAD | RESTRICT | EXPIRY | FOLLOW | ARCHIVED if schema == 0 => Ok(Schema::V0),
        2 | 20.. => Err(REQUEST_TYPE),
        _ if schema == 0 => Ok(Schema::V0),
        _ => Err(REQUEST_SCHEMA),
    }
}

/// A bad value fails the request even if no statement would bind it: it may be the rest of a text with a NUL.
fn exec_params<'a>(r: &mut Reader<'a>, schema: Schema) -> Result<Params<'a>, RequestError> {
    Params::decode(r, schema)?.checked(Some(BIND_PARAMETERS)).map_err(RequestError::Answer)
}

/// A query binds all its values or fails, so it finds a bad one by itself.
fn query_params<'a>(r: &mut Reader<'a>, schema: Schema) -> Result<Params<'a>, RequestError> {
    Params::decode(r, schema)?.checked(None).map_err(RequestError::Answer)
}

fn decode_open<'a>(r: &mut Reader<'a>) -> Result<Request<'a>, RequestError> {
    let field = "filename";
    let filename = whole_text(r, field)?;
    let max = DATABASE_NAME_BYTES_MAX as u64;
    let found = filename.len() as u64;
    if found > max {
        return Err(DecodeError::Range { field, max, found }.into());
    }
    Ok(Request::Open { filename, flags: r.u64("flags")?, vfs: last_text(r, "vfs")? })
}

fn decode_assign<'a>(r: &mut Reader<'a>) -> Result<Request<'a>, DecodeError> {
    let id = id(r)?;
    if r.is_empty() {
        return Ok(Request::Promote { id });
    }
    Ok(Request::Assign { id, role: role_from_code(r.u64("role")?).unwrap_or(Role::StandBy) })
}

fn id(r: &mut Reader<'_>) -> Result<NodeId, DecodeError> {
    Ok(NodeId(r.u64("server id")?))
}

/// The number of a role in this protocol, in the C API and in member lists. The log numbers roles differently.
pub fn role_code(role: Role) -> u64 {
    match role {
        Role::Voter => 0,
        Role::StandBy => 1,
        Role::Spare => 2,
    }
}

/// The role with this number in this protocol.
pub(crate) fn role_from_code(code: u64) -> Option<Role> {
    match code {
        0 => Some(Role::Voter),
        1 => Some(Role::StandBy),
        2 => Some(Role::Spare),
        _ => None,
    }
}
