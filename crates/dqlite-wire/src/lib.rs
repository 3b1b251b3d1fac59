//! The client side of dqlite's client protocol, for programs in this repository.
//!
//! [`Cluster`] finds the leader among the given servers, and a [`Connection`] runs one request at a time. The transport
//! is plain TCP, [`tls`], or a program's own [`Connector`]. Message encodings are in `dqlite_formats::protocol`.
//!
//! A server cannot make the client allocate or wait without bound. Buffers grow only as bytes arrive, up to fixed
//! limits, and every wait ends once the server stops responding on other connections too.

mod cluster;
mod codec;
mod connection;
mod diagnostics;
mod error;
mod files;
pub mod follow;
mod identity;
pub mod load;
mod pages;
mod parallel;
mod rows;
mod small_file;
pub mod tls;
mod transport;
mod waiting;

pub use cluster::{Cluster, FoundLeader};
pub use codec::{Role, Server, Value};
pub use connection::{Changes, Connection, Statement, check_name};
pub use dqlite_formats::protocol::sql_tokens;
pub use error::{Error, code};
pub use files::{CopyError, Files, Parts};
pub use identity::NodeView;
pub use pages::{Access, CommitId, Identity, PageSet, Witness};
pub use parallel::{pause, together};
pub use rows::Rows;
pub use small_file::read_small_file;
pub use transport::{
    Connector, DEFAULT_PORT, Socket, Stream, Tcp, limit_silence, prepare, prepare_client, with_port,
};
