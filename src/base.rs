//! Basic types for every other module. Imports no other module of the crate.

pub mod backlog;
pub mod counters;
pub mod crc;
pub mod display;
pub mod entry;
pub mod flight_recorder;
pub mod fork_safe;
pub mod histogram;
pub mod ids;
pub mod invariant;
pub mod limits;
#[cfg(test)]
pub mod log_lines;
pub mod memory;
pub mod page_address;
pub mod page_pool;
pub mod prng;
pub mod space;
pub mod time;

pub use backlog::{Backlog, Chunk};
pub use display::controls_display;
pub use dqlite_formats::protocol::sql_tokens;
pub use dqlite_formats::protocol::{DecodeError, Part, Reader, Writer, bytes, health};
pub use dqlite_os::mutex::{lock, try_lock};
pub use entry::{Entry, EntryKind, LogReadError, Payload};
pub use flight_recorder::{Event, FlightRecorder};
pub use fork_safe::{ProcessMutex, ProcessOnce};
pub use ids::{CommitId, History, Index, Lineage, NodeId, PageNo, Term, VersionSeq};
pub use invariant::BrokenInvariant;
pub use page_address::{PageAddress, SLOT_BYTES, bytes_of_slots, slot_offset};
pub use prng::Prng;
pub use space::{FileUsage, Resource, SnapshotFailure, SpaceRequest};
pub use time::Time;

// Only codecs give roles numbers, because those differ between the client protocol (0 voter, 1 stand-by, 2 spare) and
// the log (0 stand-by, 1 voter, 2 spare).
pub use dqlite_formats::cluster::Role;
