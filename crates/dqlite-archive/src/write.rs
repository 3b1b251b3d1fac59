//! Turns follow events into objects, without threads or a clock.
//!
//! `batch` splits the events into chunks, using the previous page images in `cache`. `appender` stores the chunks,
//! and `retention` deletes what has expired according to a trusted clock. `spool` keeps commits from delaying a
//! base. `audit` checks that stored objects still exist, and `read_back` that they are intact.

mod appender;
mod audit;
mod batch;
mod cache;
mod read_back;
mod retention;
mod spool;

pub use appender::{Appender, Upload, UploadedBase, check_end};
pub use audit::{Audit, Auditor, Depth};
pub use batch::{Batcher, Chunk};
pub use cache::PageCache;
pub use read_back::{ReadBack, ReadOutcome};
pub use retention::{Retention, SteadyClock, is_base_due};
pub use spool::Spool;
