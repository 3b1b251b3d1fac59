//! From objects to follow events.
//!
//! `timeline` finds what an archive has, `select` decides where a replay begins and ends, `replay` gives its events, and
//! `record` decodes one record of it.

mod prefetch;
mod record;
mod replay;
mod select;
mod timeline;

pub use replay::Replay;
pub use select::{Archive, NotKept, Place, Target};
pub use timeline::{Span, Timeline};
