//! The client side of dqlite's client protocol, for programs in this repository.
//!
//! [`Cluster`] finds the leader among the servers it was told of, a [`Connection`] has one request at a time, and
//! `transport` is what they speak over: TCP, with [`tls`], or whatever a program brings as a [`Connector`]. The bytes of
//! messages are in `dqlite_formats::protocol`.
//!
//! A server is not trusted with the client's memory or time: memory grows with the bytes that arrive, up to limits,
//! and each wait ends when the server answers nobody any more.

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
pub use pages::{Access, CommitId, Identity, PageSet};
pub use parallel::{pause, together};
pub use rows::Rows;
pub use small_file::read_small_file;
pub use transport::{
    Connector, DEFAULT_PORT, Socket, Stream, Tcp, limit_silence, prepare, prepare_client, with_port,
};
