//! Stops a statement on the server, because its rows are no longer needed or the user has cancelled it.
//!
//! The server first sends whatever it has produced for the statement, possibly the complete response. It then
//! acknowledges the interrupt with an `empty` response.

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

/// How often the interrupt flag is checked while waiting for the server.
const POLL: Duration = Duration::from_millis(50);

impl Connection {
    /// While the flag is set, prepared statements are interrupted: they fail with code 9, unless they have finished
    /// meanwhile. Servers of the C library always finish them.
    pub fn set_interrupt_flag(&mut self, flag: Option<Arc<AtomicBool>>) {
        self.interrupt_flag = flag;
    }

    /// Records that the rest of a result must be skipped before the next response.
    pub(crate) fn leave_unread(&mut self) {
        self.unread = true;
    }

    /// Receives the next message of a statement's response. Interrupts the statement if the flag is set first.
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

    /// Interrupts an abandoned result, and discards its messages that are still in flight.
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
