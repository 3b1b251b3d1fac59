//! Waiting for a lock.

use std::time::{Duration, Instant};

use crate::base::error::{VfsError, code};
use crate::base::program::Program;

/// How long one attempt waits for the write lock before the program's busy handler is called.
pub const LOCK_ATTEMPT: Duration = Duration::from_millis(50);

pub struct BusyWait {
    /// How long to wait if the program has no busy handler.
    limit: Duration,
    /// Whether the program's busy handler has ever asked to keep waiting.
    has_handler: bool,
}

impl BusyWait {
    pub fn new(limit: Duration) -> Self {
        Self { limit, has_handler: false }
    }

    pub fn has_handler(&self) -> bool {
        self.has_handler
    }

    /// Tries to take a lock. If the program has a busy handler, SQLite does the retrying. Otherwise this
    /// retries until the time limit.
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
