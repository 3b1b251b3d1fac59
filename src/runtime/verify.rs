//! The tasks of a verification, each on a thread of its own: the scrub, the digests of all databases, the structural check,
//! and the repair.
//!
//! The scrub reads everything, and pins a version only for a few pages at a time. It leaves each page with a confirmed
//! checksum. So the digests, which need all databases pinned at one entry, read only the pages that are new since.

mod link;
mod pace;
mod paced_disk;
mod repair;
mod scrub;
mod start_files;
mod structure;

pub use link::{LoopLink, ScrubQuery, ScrubStep};
pub use pace::{Pace, TaskProgress};
pub use repair::{RepairJob, intact_pages};
pub use scrub::ScrubJob;
pub use start_files::StartFiles;
pub use structure::check_structure;

use crate::codec::client::verify::{Digests, TaskState, UNREADABLE};
use crate::node::effect::PinnedDatabases;
use crate::pages::PageError;

/// Computes the digests, and releases each version as soon as its digest is done.
pub fn digest(pinned: PinnedDatabases, pace: &Pace) -> TaskState {
    pace.set_total(pinned.versions.iter().map(|(_, version)| version.bytes()).sum());
    let databases = pinned.versions.into_iter().filter_map(|(name, version)| {
        // Cancellation looks like an unreadable page here, which is harmless: the result is discarded.
        let step = || pace.advance(version.page_size().into()).map_err(|error| PageError(error.to_string()));
        Some((name, version.content_digest(step).unwrap_or(Some(UNREADABLE))?))
    });
    TaskState::Digested(Digests {
        term: pinned.term.0,
        changed: pinned.changed.0,
        databases: databases.collect(),
    })
}
