//! What the VFS asks of the program that calls it.

/// Tells, on any thread, whether SQLite is running a statement of the connection.
pub type Probe = Box<dyn Fn() -> bool + Send>;

/// What the statement that asks for a lock is going to do. It decides when the write lock is taken, never what may be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Read,
    /// It is the first read of an explicit transaction, which may write later.
    Deferred,
    /// It may only read this database, outside a transaction.
    MayWrite(StatementKey),
    Write {
        /// It is a transaction of its own.
        is_single: bool,
    },
}

/// Stands for statements with the same kind and target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatementKey {
    pub hash: u64,
    /// If one of them writes a database, the next one will. `CREATE TABLE IF NOT EXISTS` will not.
    pub writes_again: bool,
}

/// The program that runs SQLite.
pub trait Program {
    /// What its running statement is going to do.
    fn intent(&self) -> Intent;

    /// Asks its busy handler whether to go on waiting; false if it has none.
    fn busy(&mut self) -> bool;

    /// Tells whether a statement is running, until the write lock is given up.
    fn probe(&self) -> Probe;

    /// A number for its SQLite connection, if that is known.
    fn connection(&self) -> Option<usize> {
        None
    }
}
