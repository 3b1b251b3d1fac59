//! The process-wide locks that the threads of nodes take, for a fork handler.

use std::any::Any;

use crate::base::fork_safe;
use crate::sqlite::threads;

/// Takes the locks of the library and of its SQLite, or none if one is in use. Parent and child both drop the result.
pub fn try_hold_process_locks() -> Option<impl Any> {
    // In this order: with the first, no node is initialising SQLite.
    Some((fork_safe::try_hold_all()?, threads::try_hold_for_fork()?))
}
