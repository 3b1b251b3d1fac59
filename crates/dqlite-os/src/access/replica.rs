//! Reads of a node's databases by other processes on its machine.
//!
//! A process asks for [`crate::access::message::REPLICA`], and then receives two files to map: the node's [`ReadState`], and a
//! [`PinState`] for this connection. [`ReplicaCall`]s follow. A connection has several *lanes*, each with one version of one
//! database at a time.

mod channel;
mod memory;
mod message;
mod page_file;
mod pin_state;
mod read_state;

pub use channel::ReplicaChannel;
pub use message::{Newness, PinnedVersion, ReplicaAnswer, ReplicaCall, VersionId, VersionKey};
pub use page_file::{ADDRESSES_PER_BLOCK, PageFileReader};
pub use pin_state::{LANES, PinState};
pub use read_state::{Bucket, Field, ReadState};
