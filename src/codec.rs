//! Encodings of connections and of the log: client protocol, peer protocol, payloads of entries.

pub mod client;
pub mod command;
pub mod identity;
pub mod membership;
pub mod moves;
pub mod peer;

pub use dqlite_formats::protocol::{C_API_VERSION, RELEASE};
