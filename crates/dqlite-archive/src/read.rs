//! Turns objects into follow events.
//!
//! `timeline` finds what an archive contains. `select` decides where a replay begins and ends, and finds what was
//! archived during one. `replay` produces the events, and `record` decodes one record. `dates` maps times to the
//! log, and `inventory` finds missing objects.

mod dates;
mod inventory;
mod prefetch;
mod record;
mod replay;
mod select;
mod timeline;

pub use inventory::Inventory;
pub(crate) use prefetch::Prefetch;
pub use replay::{DamagedReplay, Replay};
pub use select::{Archive, NotKept, Place, Target};
pub use timeline::{Span, Timeline};
