//! Stops a statement on the server: one whose rows are not needed any more, or one that the user has given up.
//!
//! The server sends what it has for the statement, which may be its whole answer, and then `empty` for the interrupt.

use std::io::{ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dqlite_formats::protocol::Request;

use super::{Connection, Message};
use crate::codec::answer;
use crate::error::Error;
use crate::waiting::{LIVENESS_INTERVAL, WaitLimit};

/// SQLite's code for a statement that was interrupted.
const INTERRUPTED: u64 = 9;

/// How often the flag is looked at while the server is silent.
const POLL: Duration = Duration::from_millis(50);

impl Connection {
    /// While the flag is set, prepared statements are interrupted: they fail with code 9, unless they have finished
    /// meanwhile. Servers of the C library always finish them.
    pub fn set_interrupt_flag(&mut self, flag: Option<Arc<AtomicBool>>) {
        self.interrupt_flag = flag;
    }

    /// The rest of a result stands before the next answer.
    pub(crate) fn leave_unread(&mut self) {
        self.unread = true;
    }

    /// The next message of a statement's answer.
    pub(crate) fn receive_or_interrupt(&mut self, expected: u8) -> Result<Message, Error> {
        if let Some(flag) = self.interrupt_flag.clone()
            && !self.interrupting
            && !self.wait_for_bytes(&flag)?
        {
            self.interrupt()?;
        }
        let message = self.receive_any()?;
        if message.kind == answer::EMPTY && std::mem::take(&mut self.interrupting) {
            return Err(Error::Refused {
                code: INTERRUPTED,
                text: "interrupted before the last row".to_owned(),
            });
        }
        self.of_kind(message, expected)
    }

    /// Has the server stop a result that is not needed any more, and drops what is on its way.
    pub(super) fn skip_unread(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.unread) && !self.interrupting {
            self.interrupt()?;
        }
        if std::mem::take(&mut self.interrupting) {
            while self.receive_any()?.kind != answer::EMPTY {}
        }
        Ok(())
    }

    fn interrupt(&mut self) -> Result<(), Error> {
        self.write(Request::Interrupt { db: 0 }.encode())?;
        self.interrupting = true;
        Ok(())
    }

    /// Waits until there is something to read; `false` if the flag is set first.
    fn wait_for_bytes(&mut self, flag: &AtomicBool) -> Result<bool, Error> {
        let mut alive_at = Instant::now();
        while !flag.load(Ordering::Relaxed) {
            self.stream.wait_limit = WaitLimit::Until(Instant::now() + POLL);
            // This fills the stream's buffer, and takes nothing out of it.
            let filled = self.stream.read(&mut []);
            self.stream.wait_limit = WaitLimit::WhileAlive;
            match filled {
                Ok(_) => return Ok(true),
                Err(error) if error.kind() != ErrorKind::TimedOut => return Err(self.io(error)),
                Err(_) if alive_at.elapsed() < LIVENESS_INTERVAL => {}
                Err(_) => {
                    self.stream.check_alive().map_err(|error| self.io(error))?;
                    alive_at = Instant::now();
                }
            }
        }
        Ok(false)
    }
}
