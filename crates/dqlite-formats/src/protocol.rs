//! The codec of the client protocol, in both directions, for the node (`dqlite`) and the client (`dqlite-wire`).
//!
//! Pure bytes: no sockets, no connection state. A decoder borrows from the message, and allocates no more than the
//! message's bytes can fill. Each side limits the length of the messages that it reads.

pub mod activity;
pub mod archived;
pub mod bytes;
pub mod delta;
pub mod extension;
pub mod failure;
pub mod follow;
pub mod frame;
pub mod front_end;
pub mod health;
pub mod load;
pub mod memory;
mod nuls;
pub mod pages;
mod part;
mod position;
pub mod report;
pub mod request;
pub mod response;
pub mod rows;
pub mod sql_tokens;
pub mod value;
pub mod verify;

pub use crate::cluster::{NodeId, Role};
pub use bytes::{DecodeError, Reader, Writer};
pub use failure::Failure;
pub use frame::{Frame, HEADER_BYTES, Header, Schema};
pub use pages::PageNo;
pub use part::Part;
pub use position::{InvalidPosition, Position};
pub use request::{Request, RequestError, RowDetail};
pub use response::{Context, File, Format, Response, ServerEntry};
pub use rows::{Rows, RowsEnd, RowsWriter};
pub use value::{BadValue, Cell, ColumnClass, OwnedParams, Param, Params};

/// The number of this project's release, which the report has. `make release` raises it, and the version of the crates.
pub const RELEASE: u32 = 13;

/// The oldest release that may share a cluster with this one. The C library and cowsql always may.
pub const OLDEST_PEER_RELEASE: u32 = 11;

/// The version of the C library whose API this one has. Nodes, programs, pkg-config and Debian's packages report it.
pub const C_API_VERSION: &str = "1.18.7";

/// The first word of a client of the current protocol.
pub const VERSION: u64 = 1;

/// The first word of a client older than 1.0.
pub const LEGACY_VERSION: u64 = 0x8610_4dd7_6043_3fe5;

/// The interval in a welcome. It has no effect: no client sends heartbeats.
pub const HEARTBEAT_TIMEOUT_MS: u64 = 15_000;

/// Flags of OPEN. The C library ignores them.
pub mod open {
    /// The client may only read, and may get the data of a node that does not lead.
    pub const FOLLOWER_READS: u64 = 1;

    /// NULL is sent as NULL in columns of dates and booleans too. It is ignored if the flag 4 is also set, because
    /// old releases sent SQLite's own open flags, 6.
    pub const NULLS: u64 = 2;

    /// With [`NULLS`]: a text that is cut at a NUL has the type [`CUT_TEXT`](crate::protocol::value::CUT_TEXT). Other clients
    /// get all its bytes as a blob.
    pub const CUTS: u64 = 8;

    /// Closes the connection's open database first, and rolls back its transaction. It applies only after a welcome with
    /// [`SWITCH_OFFERED`].
    pub const SWITCH: u64 = 16;

    /// The bit of the welcome's second word that offers [`SWITCH`].
    pub const SWITCH_OFFERED: u64 = 128;
}

/// Codes of failures that clients act on.
pub mod code {
    /// Others have blocked the request for longer than the server waits.
    pub const BUSY: u64 = 5;
    /// The connection is restricted, and may not do that.
    pub const NOT_AUTHORIZED: u64 = 23;
    /// The node does not lead; nothing was written.
    pub const NOT_LEADER: u64 = 10250;
    /// The node ceased to lead before the commit was certain.
    pub const LEADERSHIP_LOST: u64 = 10506;
    /// A dump names an unknown database, or a cancel an unknown connection.
    pub const NOT_FOUND: u64 = 1002;
    /// The request's type, schema or format is not known.
    pub const PARSE: u64 = 1005;
}
