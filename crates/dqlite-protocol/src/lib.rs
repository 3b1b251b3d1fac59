//! The definitions of the client protocol that the server (`dqlite`) and the client (`dqlite-wire`) share: the message
//! header, and every number with a meaning.
//!
//! Each side reads and writes message bodies itself, since they differ in how they limit memory.

#![no_std]
#![forbid(unsafe_code)]

mod header;
pub mod load;
pub mod pages;

pub use header::{HEADER_BYTES, Header};

/// The number of this project's release, which the report has. `make release` raises it. The version of the crates is
/// another thing: that of the C library whose API this one has.
pub const RELEASE: u32 = 4;

/// The first word of a client of the current protocol.
pub const VERSION: u64 = 1;

/// The first word of a client older than 1.0.
pub const LEGACY_VERSION: u64 = 0x8610_4dd7_6043_3fe5;

/// Types of requests. Those from 64 on are extensions, which the C library does not have.
pub mod request {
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
    pub const LOAD: u8 = 69;
}

/// Types of responses. An extension's response has the type of its request.
pub mod response {
    pub const FAILURE: u8 = 0;
    pub const SERVER: u8 = 1;
    pub const WELCOME: u8 = 2;
    pub const SERVERS: u8 = 3;
    pub const DB: u8 = 4;
    pub const STMT: u8 = 5;
    pub const RESULT: u8 = 6;
    pub const ROWS: u8 = 7;
    pub const EMPTY: u8 = 8;
    pub const FILES: u8 = 9;
    pub const METADATA: u8 = 10;
    pub const REPORT: u8 = super::request::REPORT;
    pub const PART: u8 = super::request::DUMP_PARTS;
    pub const PAGES: u8 = super::request::PAGES;
    pub const RESTRICTED: u8 = super::request::RESTRICT;
}

/// How a client finds out whether a server has the extensions.
pub mod extension {
    /// The client ID that asks for extensions. Released clients send 0, and the C library only stores it.
    pub const ASK: u64 = u64::from_le_bytes(*b"extends?");

    /// The bit of the welcome's second word that offers REPORT and DUMP_PARTS.
    pub const REPORT_AND_PARTS: u64 = 1;

    /// The bit that offers RESTRICT and EXPIRY.
    pub const FRONT_END: u64 = 2;
}

/// The request RESTRICT, which reduces the rights of a connection.
pub mod restrict {
    /// The flag that takes away the right to write.
    pub const READ_ONLY: u64 = 1;

    /// The most databases that it can name.
    pub const DATABASES_MAX: usize = 256;
}

/// Flags of OPEN. The C library ignores them.
pub mod open {
    /// The client may only read, and may get the data of a node that does not lead.
    pub const FOLLOWER_READS: u64 = 1;

    /// NULL is sent as NULL in columns of dates and booleans too. Not together with the bit above it: old releases
    /// sent SQLite's own flags, 6.
    pub const NULLS: u64 = 2;

    /// With [`NULLS`]: a text that is cut at a NUL has the type [`CUT_TEXT`](crate::value::CUT_TEXT). Earlier releases
    /// ignore it.
    pub const CUTS: u64 = 8;
}

/// Roles of nodes, as in the C API. The log has other numbers.
pub mod role {
    pub const VOTER: u64 = 0;
    pub const STAND_BY: u64 = 1;
    pub const SPARE: u64 = 2;
}

/// Types of parameters and of the values in rows.
pub mod value {
    pub const INTEGER: u8 = 1;
    pub const FLOAT: u8 = 2;
    pub const TEXT: u8 = 3;
    pub const BLOB: u8 = 4;
    pub const NULL: u8 = 5;
    pub const UNIXTIME: u8 = 9;
    pub const ISO8601: u8 = 10;
    pub const BOOLEAN: u8 = 11;
    /// The part of a text before its first NUL, for clients that have set [`CUTS`](crate::open::CUTS).
    pub const CUT_TEXT: u8 = 12;
}

/// The word behind the last row of a message.
pub mod rows {
    /// The result is complete.
    pub const DONE: u64 = u64::MAX;
    /// Another message follows.
    pub const PART: u64 = 0xeeee_eeee_eeee_eeee;
}

/// Codes of failures that clients act on.
pub mod code {
    /// Others keep the server from it, and go on for longer than it waits.
    pub const BUSY: u64 = 5;
    /// The connection is restricted, and may not do that.
    pub const NOT_AUTHORIZED: u64 = 23;
    /// The node does not lead; nothing was written.
    pub const NOT_LEADER: u64 = 10250;
    /// The node ceased to lead before the commit was certain.
    pub const LEADERSHIP_LOST: u64 = 10506;
    /// No database of this name, to a dump.
    pub const NOT_FOUND: u64 = 1002;
    /// The request's type, schema or format is not known.
    pub const PARSE: u64 = 1005;
}
