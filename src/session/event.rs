//! Events of a session for the node, and the node's replies.

use std::fmt;
use std::sync::Arc;

use crate::base::{DecodeError, NodeId, Role};
use crate::codec::client::archived::{ArchiveHealth, Archived};
use crate::codec::client::follow::Subscription;
use crate::codec::client::front_end::Expiry;
use crate::codec::client::pages::{PageSet, PagesRequest};
use crate::codec::client::verify::VerifyRequest;
use crate::codec::client::{Failure, FrameError, OwnedParams, RowDetail, Schema};

/// An event for the node. Up to [`SessionEvent::Report`] they are requests: each gets its reply through
/// [`super::Session::handle_reply`], and the next one comes only after that.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionEvent {
    /// Return the leader: [`Reply::Server`].
    Leader {
        /// An old client: stand-bys and spares send it the leader's address, too.
        legacy: bool,
    },
    /// Open this database, in place of any open one: [`Reply::Opened`].
    Open {
        /// The name, as the client sent it.
        name: Vec<u8>,
        follower_reads: bool,
        /// The distinctions that result rows make beyond those of the C library.
        detail: RowDetail,
    },
    /// Run SQL on the connection's database.
    Sql(Sql),
    /// List the cluster's servers: [`Reply::Servers`].
    Cluster,
    /// Add a spare: [`Reply::Empty`].
    Add { id: NodeId, address: Vec<u8> },
    /// Give a server a role: [`Reply::Empty`].
    Assign { id: NodeId, role: Role },
    /// Remove a server: [`Reply::Empty`].
    Remove { id: NodeId },
    /// Transfers leadership; answered by [`Reply::Empty`].
    Transfer {
        /// To this voter; 0 for any.
        id: NodeId,
    },
    /// Send a database's bytes, a `Response::Files`: [`Reply::SomeParts`] any number of times, then
    /// [`Reply::Parts`].
    Dump { name: Vec<u8> },
    /// Return failure domain and weight: [`Reply::Metadata`].
    Describe {
        /// The member for which the question is meant, if the sender names it.
        receiver: Option<NodeId>,
    },
    /// Start a task of a verification, or report its state: [`Reply::Message`].
    Verify(VerifyRequest),
    /// List what clients run: [`Reply::Message`].
    Activity { flags: u64 },
    /// Stop the statement and the transaction of a connection: [`Reply::Message`].
    Cancel { id: u64 },
    /// The client is the member with this ID, and runs: [`Reply::Message`] with a welcome.
    MemberRuns { id: NodeId },
    /// Set the weight: [`Reply::Empty`].
    Weight { weight: u64 },
    /// Keep these dates for reports and metrics: [`Reply::Empty`].
    Expiry(Expiry),
    /// Keep these times for reports and metrics: [`Reply::Empty`].
    Archived(Archived, Option<Box<ArchiveHealth>>),
    /// Send a database, or all if the name is empty, as they are now: parts of them, replied as for
    /// [`SessionEvent::Dump`], or a failure.
    DumpParts { name: Vec<u8> },
    /// Stream committed pages: [`Reply::RowsPart`] until a failure. The client may read all that it selects.
    Follow(Box<Subscription>),
    /// Return the node's state, after starting the checks with these flags: [`Reply::Message`].
    Report(u64),

    /// Stop the running statement, which still needs its own reply. The session itself replies to the
    /// interrupt.
    Interrupt,
    /// The last rows are sent: continue the query.
    MoreRows,
    /// The client needs no more rows: reset the statement. The request is over and gets no reply.
    RowsAbandoned,
    /// The client runs SQLite itself, and is outside a transaction: release its version. There is no reply.
    PagesReleased,
    /// The connection is now one between peers. The session is over.
    PeerUpgrade {
        id: NodeId,
        address: Vec<u8>,
        identity: Option<Box<crate::codec::identity::ClusterIdentity>>,
        /// The node that the peer has dialed, if it names it.
        receiver: Option<NodeId>,
        /// The peer offers this library's extensions.
        has_offer: bool,
        takes_parts: crate::codec::peer::TakesParts,
        /// Bytes of the peer protocol that arrived with it.
        rest: Vec<u8>,
    },
    /// Close the socket and roll back the connection's transaction. The session is over.
    Close(CloseReason),
}

/// SQL to run. All statement ids are valid.
#[derive(Clone, Debug, PartialEq)]
pub enum Sql {
    /// Prepare a statement and keep it under this id: [`Reply::Prepared`].
    Prepare {
        /// V0: the text has one statement; V1: prepare its first.
        schema: Schema,
        /// The id; it is free until the reply.
        stmt: u32,
        sql: Vec<u8>,
    },
    /// Run a prepared statement that returns no rows: [`Reply::Result`].
    Exec { stmt: u32, params: OwnedParams },
    /// Run a prepared statement: [`Reply::RowsPart`] any number of times, then [`Reply::Message`].
    Query { stmt: u32, params: OwnedParams },
    /// Drop a prepared statement, whose id is free from now on: [`Reply::Empty`].
    Finalize { stmt: u32 },
    /// Run all statements of a text: [`Reply::Result`].
    ExecSql { sql: Vec<u8>, params: OwnedParams },
    /// Run the only statement of a text: as for [`Sql::Query`].
    QuerySql { sql: Vec<u8>, params: OwnedParams },
    /// Read or write pages: [`Reply::Pages`] or [`Reply::Empty`].
    Pages(PagesRequest),
}

/// Reason why a connection is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client closed it, or the socket failed.
    Gone,
    Protocol(u64),
    /// Invalid length of a message.
    Frame(FrameError),
    /// The message's body does not match its header.
    Body(DecodeError),
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone => f.write_str("closed by the client"),
            Self::Protocol(word) => write!(f, "protocol word: expected 1, found {word:#x}"),
            Self::Frame(error) => error.fmt(f),
            Self::Body(error) => error.fmt(f),
        }
    }
}

/// A reply to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Failure(Failure),
    /// The leader; id 0 and an empty address when there is none.
    Server {
        id: NodeId,
        address: Vec<u8>,
    },
    Servers(Vec<MemberInfo>),
    /// The database is open.
    Opened,
    /// The statement is prepared; its id is in use now.
    Prepared {
        /// The highest index of a parameter.
        params: u64,
        /// Position of the next statement in the text.
        tail: u64,
    },
    /// The statement is done.
    Result {
        /// Last row id of the connection.
        last_insert_id: u64,
        /// Number of rows that the connection changed last.
        rows_affected: u64,
    },
    /// Encoded rows messages with the part marker. Several together, a little more than
    /// `limits::ROWS_BATCH_BYTES` in all, save a wake-up for each. Also the records of a stream.
    RowsPart(Vec<u8>),
    /// The request is done, without data.
    Empty,
    Metadata {
        failure_domain: u64,
        weight: u64,
    },
    /// Encoded messages that end the reply: the last rows, or files.
    Message(Vec<u8>),
    /// Like `Message`, in parts that the page store shares.
    Parts(Vec<Arc<[u8]>>),
    /// Pages of one version, with their images.
    Pages {
        set: Box<PageSet>,
        images: Vec<Arc<[u8]>>,
    },
    /// Parts of a message that continues: [`SessionEvent::MoreRows`] when they are sent.
    SomeParts(Vec<Arc<[u8]>>),
}

impl Reply {
    pub fn failure_code(&self) -> Option<u64> {
        if let Self::Failure(failure) = self { Some(failure.code) } else { None }
    }
}

/// A server of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    pub id: NodeId,
    pub address: Vec<u8>,
    pub role: Role,
}
