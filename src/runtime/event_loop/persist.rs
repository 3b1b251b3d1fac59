//! Results of the log writer.

use super::EventLoop;
use crate::base::Time;
use crate::runtime::log_writer::DiskDone;

impl EventLoop {
    pub(super) fn handle_disk(&mut self, done: DiskDone, now: Time) {
        self.log_writer.handle_done(&done);
        if let Some(file) = &self.page_file
            && !matches!(done, DiskDone::Persisted { .. })
        {
            // A snapshot may have been deleted.
            file.0.wake();
        }
        match done {
            DiskDone::Discarded | DiskDone::LineageTaken => {}
            DiskDone::Copied { reason, result } => {
                let result = result.map(|name| self.meters.dropped.handle_kept(name, &reason));
                self.core.handle_copied(result, now);
            }
            DiskDone::Measured(usage) => self.core.handle_file_usage(usage, now),
            DiskDone::Persisted { ticket } => {
                // Clients that waited for this write may write again.
                self.pool.handle_write(now);
                self.core.handle_persisted(ticket, now);
            }
            DiskDone::Failed { ticket, lacks, text } => {
                self.core.handle_persist_failed(ticket, lacks, &text, now);
            }
            DiskDone::Installed => {
                self.meters.snapshot_latency.record(now.since(self.snapshot_began));
                self.core.handle_snapshot(Ok(()), now);
            }
            DiskDone::NotInstalled { text } => self.core.handle_snapshot(Err(text), now),
            DiskDone::Restored => self.handle_restored(now),
            DiskDone::NotRestored { next, no_space, text } => {
                self.handle_not_restored(next, no_space, &text, now);
            }
            DiskDone::Closed { error } => {
                if let Some(error) = error {
                    log::warn!("the log could not be closed cleanly; the next start does it: {error}");
                }
                self.finish_stop();
            }
        }
    }
}
