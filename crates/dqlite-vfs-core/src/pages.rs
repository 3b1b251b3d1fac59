//! Versions of a database, and the pages that a connection keeps of them. Nothing here has I/O.

pub mod cache;
pub mod change_log;
pub mod history;
pub mod pool;
pub mod read_ahead;
pub mod version;

/// Page images by page number.
pub type Pages = std::collections::BTreeMap<u32, Box<[u8]>>;
