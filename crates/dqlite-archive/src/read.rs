//! From objects to follow events.
//!
//! `timeline` finds what an archive has, `select` decides where a replay begins and ends, `replay` gives its events, and
//! `record` decodes one record of it. `dates` relates times to the log, and `inventory` finds missing objects. `catch_up`
//! finds what was archived during a replay.

mod dates;
mod inventory;
mod prefetch;
mod record;
mod replay;
mod select;
mod timeline;

pub use inventory::Inventory;
pub use replay::{DamagedReplay, Replay};
pub use select::{Archive, NotKept, Place, Target};
pub use timeline::{Span, Timeline};
