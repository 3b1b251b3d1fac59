//! The archiver: follows a cluster and appends its commits to its timeline, until it is stopped.
//!
//! Any number of archivers may share a store. The conditional write of a record acts as a fence: an archiver that
//! loses it stands by. Safety depends on nothing else.
//!
//! These modules carry out the rules in `decisions`, in steps that return how long to wait. All their I/O goes
//! through a `Store` and an `Environment`, so the simulation runs them unchanged. Only `threads`, `report` and
//! `live` use threads, clocks and sockets.
//!
//! `driver` and `stand_by` determine whether and where to write. A `session` is a period in which this archiver
//! writes, and its threads share a `pipeline`. Meanwhile `upkeep` checks the archive, deletes expired objects, and
//! adds a new `base`: a copy of all databases. For a restored cluster, `reader` runs before the first session, and
//! `ancestry` determines which archived commits its claim may cover.

mod ancestry;
mod base;
pub(crate) mod context;
pub(crate) mod driver;
mod live;
mod pipeline;
pub(crate) mod reader;
mod report;
pub(crate) mod session;
mod stand_by;
mod threads;
mod upkeep;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use self::report::forget_archive;
pub use self::threads::Archiver;
use crate::{Decrypt, Encrypt, RestoreOrigin};

/// Where an archiver runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RunsIn {
    /// A standalone command. It fails if the cluster refuses it from the start, or the store lacks conditional
    /// writes.
    Command,
    /// Inside the node with this ID, the only server that the archiver is given. It writes while that node leads,
    /// and never gives up.
    Node(u64),
}

#[derive(Clone)]
pub struct ArchiverOptions {
    /// The name by which nodes and commands know the store: its URL or absolute path.
    pub location: String,
    /// The time within which a commit is stored.
    pub interval: Duration,
    /// How far back every moment stays restorable.
    pub keep_for: Duration,
    pub keys: Option<Arc<dyn Encrypt>>,
    /// Whether a new timeline may be plaintext although the location is encrypted.
    pub allows_plaintext: bool,
    /// Decryption keys, used only to find out whether an earlier cluster had tables.
    pub secret_keys: Option<Arc<dyn Decrypt>>,
    /// The file that contains `secret_keys`. It appears in the commands that health reports suggest.
    pub identity: Option<String>,
    pub lineage: Option<RestoreOrigin>,
    /// The file that records which upkeep is due, so that a restart does not reset the schedule.
    pub journal: Option<PathBuf>,
    /// Whether to periodically read back the objects that a restore of the newest state needs.
    pub reads_back: bool,
    /// Where to keep the page cache, in a file without a name.
    pub cache_directory: PathBuf,
    pub cache_bytes: u64,
}
