//! From follow events to objects, without threads or a clock.
//!
//! `batch` cuts the events into chunks, with the previous images that `cache` has. `appender` stores the chunks, and
//! `retention` deletes what has expired by the time that `clock` trusts. `spool` keeps commits from holding up a base,
//! `audit` checks that what was stored still exists, and `read_back` that it is intact.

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
