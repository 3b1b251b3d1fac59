//! Data directory: the order of disk operations. Formats are in `format`, system calls in `disk`.

pub mod dropped;
pub mod entries;
pub mod identity;
mod io;
pub mod loader;
pub mod page_file;
pub mod page_search;
pub mod records;
mod segment_file;
pub mod snapshots;
pub mod writer;

pub use io::StorageError;
pub use segment_file::{Preparation, ZERO_STEP_BYTES};
pub use snapshots::{FinishedSnapshot, PageSource, SnapshotHeader, write_snapshot};
pub use writer::{DirectoryWriter, WriterConfig, WriterState};
