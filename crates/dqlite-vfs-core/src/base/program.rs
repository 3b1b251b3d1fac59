//! What the VFS asks of the program that calls it.

/// Returns whether SQLite is running a statement on the connection. Any thread may call it.
pub type Probe = Box<dyn Fn() -> bool + Send>;

/// What the statement that asks for a lock is going to do. It decides when the write lock is taken, never what may be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Read,
    /// The first read of an explicit transaction, which may write later.
    Deferred,
    /// A write outside a transaction, which may turn out to only read this database.
    MayWrite(StatementKey),
    Write {
        /// The statement is a transaction by itself (autocommit).
        is_single: bool,
    },
}

/// Identifies statements of the same kind and with the same target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatementKey {
    pub hash: u64,
    /// If one such statement has written a database, the next one will too. This is false for
    /// `CREATE TABLE IF NOT EXISTS`, for example.
    pub writes_again: bool,
}

/// The program that runs SQLite.
pub trait Program {
    /// What its running statement is going to do.
    fn intent(&self) -> Intent;

    /// Asks the program's busy handler whether to keep waiting; false if there is none.
    fn busy(&mut self) -> bool;

    /// Returns a probe for running statements, which is valid until the write lock is released.
    fn probe(&self) -> Probe;

    /// A number for its SQLite connection, if that is known.
    fn connection(&self) -> Option<usize> {
        None
    }
}
