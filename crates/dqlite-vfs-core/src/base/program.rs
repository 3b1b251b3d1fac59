//! What the VFS asks of the program that calls it.

/// Tells, on any thread, whether SQLite is running a statement of the connection.
pub type Probe = Box<dyn Fn() -> bool + Send>;

/// What the statement that asks for a lock is going to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Read,
    /// It is the first read of an explicit transaction, which may write later.
    Deferred,
    Write {
        /// It commits by itself, and returns no row before that.
        shows_no_row: bool,
    },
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
