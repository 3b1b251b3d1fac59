//! Activity of clients: statistics of their statements, and the log of slow ones.
//!
//! Requests are measured with the times that the core is given anyway, so this needs no clock and no lock, and can be read
//! while SQLite is busy.

pub mod normal_form;
mod slow_log;
mod table;
#[cfg(test)]
mod tests;
mod trace;

use std::time::Duration;

pub use slow_log::SlowLog;
pub use table::{StatementTable, StatementText};
pub use trace::{CallKind, ConnectionTrace};

/// The statement statistics and the slow log, shared by all connections of a node.
#[derive(Debug, Default)]
pub struct ActivityMonitor {
    pub table: StatementTable,
    pub slow_log: SlowLog,
}

/// Settings for statement statistics and the slow log.
#[derive(Clone, Copy, Debug, Default)]
pub struct ActivitySettings {
    /// Whether the node keeps statement texts and statistics.
    pub has_statistics: bool,
    /// Statements and lock holders that take this long are logged.
    pub slow: Option<Duration>,
}

impl ActivityMonitor {
    pub fn new(settings: ActivitySettings) -> Self {
        Self { table: StatementTable::new(settings.has_statistics), slow_log: SlowLog::new(settings.slow) }
    }
}
