//! Old log entries for clients that follow the log, read on a thread of their own: peers and the replay never
//! wait behind them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crossbeam_channel::{Sender, unbounded};

use super::{EventLoop, Message};
use crate::base::{LogReadError, Time};
use crate::engine::ConnectionId;
use crate::node::effect::LogRead;
use crate::runtime::os::{clock, threads};
use crate::storage::entries::{PartReader, read_entries};

impl EventLoop {
    /// Runs the work that the core has deferred until its replies are sent. Returns whether there was any.
    pub(super) fn serve_watchers(&mut self, now: Time) -> bool {
        let is_due = self.core.has_work_after_replies(now);
        if is_due {
            self.core.handle_replies_sent(clock::wall_ns() / 1000, now);
        }
        is_due
    }

    /// Queues a read of the log. The reader thread starts with the first request, and keeps running.
    pub(super) fn read_log(&mut self, conn: ConnectionId, read: LogRead, now: Time) {
        let reader = self.sockets.log_reader.take().map_or_else(|| self.start_log_reader(), Ok);
        let sent = reader.and_then(|reader| {
            reader
                .send((conn, read.clone()))
                .map_err(|_| "the thread that reads the log is gone".to_owned())?;
            self.sockets.log_reader = Some(reader);
            Ok(())
        });
        if let Err(text) = sent {
            self.core.handle_log_read(conn, &read, Err(LogReadError { text, is_transient: true }), now);
        }
    }

    fn start_log_reader(&self) -> Result<Sender<(ConnectionId, LogRead)>, String> {
        let (sender, requests) = unbounded::<(ConnectionId, LogRead)>();
        let mut directory = self.directory.clone();
        let handle = self.handle.clone();
        let serve = move || {
            let mut parts = PartReader::default();
            for (conn, read) in requests {
                let result = catch_unwind(AssertUnwindSafe(|| match read.clone() {
                    LogRead::Entries { first, last } => read_entries(&mut directory, first, last),
                    LogRead::Part { index, bytes } => parts.read(&mut directory, index, bytes),
                }));
                let result = result.unwrap_or_else(|_| Err("the thread panicked".to_owned().into()));
                handle.deliver(Message::LogRead { conn, read, result });
            }
        };
        let started = threads::start("dqlite-follow", serve);
        started.map(|_| sender).map_err(|error| format!("no thread to read the log: {error}"))
    }
}
