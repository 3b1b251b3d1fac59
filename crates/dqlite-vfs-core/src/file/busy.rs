//! Waiting for a lock.

use std::time::{Duration, Instant};

use crate::base::error::{VfsError, code};
use crate::base::program::Program;

/// How long one try waits for the write lock. Then the program's busy handler is asked.
pub const LOCK_ATTEMPT: Duration = Duration::from_millis(50);

pub struct BusyWait {
    /// How long to wait for a program without a busy handler.
    limit: Duration,
    /// Whether the program has a busy handler that ever said to go on.
    has_handler: bool,
}

impl BusyWait {
    pub fn new(limit: Duration) -> Self {
        Self { limit, has_handler: false }
    }

    pub fn has_handler(&self) -> bool {
        self.has_handler
    }

    /// Tries to get a lock. SQLite asks a busy handler between its tries by itself; for a program without one this waits.
    pub fn retry(
        &mut self,
        program: &mut dyn Program,
        mut attempt: impl FnMut() -> Result<(), VfsError>,
    ) -> Result<(), VfsError> {
        let since = Instant::now();
        loop {
            match attempt() {
                Err(error) if error.code == code::BUSY => {
                    self.has_handler |= program.busy();
                    if self.has_handler || since.elapsed() >= self.limit {
                        return Err(error);
                    }
                }
                outcome => return outcome,
            }
        }
    }
}
