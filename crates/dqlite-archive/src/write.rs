//! From follow events to objects, without threads or a clock.
//!
//! `batch` cuts the events into chunks, with the previous images that `cache` has. `appender` stores the chunks, and
//! `retention` deletes what has expired.

mod appender;
mod batch;
mod cache;
mod retention;

pub use appender::{Appender, Overtaken, Upload, UploadedBase};
pub use batch::{Batcher, Chunk};
pub use cache::PageCache;
pub use retention::{Retention, is_base_due};
