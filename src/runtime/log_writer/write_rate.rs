//! Write rate: decides whether segments are filled with zeros before they get entries.
//!
//! Syncing a block that was only reserved also writes file system metadata. Zeroing saves that fixed time per
//! sync, but doubles the bytes written. So it is worthwhile only for frequent, small writes.

use std::time::Duration;

use crate::base::Time;

/// Zeroing is not worthwhile for writes of this size or more.
pub(super) const LARGE_WRITE_BYTES: usize = 16 << 10;

/// Writes are frequent when this many come within [`WINDOW`]. One client reaches that on a disk with 30 ms syncs.
const WINDOW_WRITES: usize = 64;
const WINDOW: Duration = Duration::from_secs(2);

/// Counts writes to the log in consecutive windows. The last complete window decides.
#[derive(Default)]
pub(super) struct WriteRate {
    now: Time,
    began: Time,
    count: usize,
    bytes: usize,
    is_zeroing_worthwhile: bool,
}

impl WriteRate {
    pub(super) fn handle_time(&mut self, now: Time) {
        self.now = now;
        if now.since(self.began) > WINDOW {
            self.end_window(false);
        }
    }

    pub(super) fn handle_write(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        let are_small = self.bytes < WINDOW_WRITES * LARGE_WRITE_BYTES;
        if !are_small || self.count == WINDOW_WRITES {
            self.end_window(are_small);
        }
    }

    pub(super) fn is_zeroing_worthwhile(&self) -> bool {
        self.is_zeroing_worthwhile
    }

    fn end_window(&mut self, is_zeroing_worthwhile: bool) {
        *self = Self { now: self.now, began: self.now, count: 0, bytes: 0, is_zeroing_worthwhile };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{DiskDone, DiskWork, LogWriter};
    use crate::base::{Entry, EntryKind, Index, Payload, Term, Time};
    use crate::disk::SimulatedDisk;
    use crate::disk::simulated::Survival;
    use crate::storage::entries::read_entries;
    use crate::storage::writer::{DirectoryWriter, WriterConfig, WriterState};

    /// Writes an entry of 4 KiB after each pause, in milliseconds, and reads all back after a power failure. Returns
    /// the KiB that were written beside the entries.
    fn extra_kib(pauses: &[u64]) -> usize {
        let mut disk = SimulatedDisk::new(1);
        let config = WriterConfig { segment_bytes: 1 << 20, ..WriterConfig::default() };
        let mut writer = LogWriter::new(DirectoryWriter::new(disk.clone(), WriterState::default(), config));
        let mut now = Time(0);
        let mut all = Vec::new();
        for (ticket, pause) in (1..).zip(pauses) {
            if let Some(mut preparation) = writer.take_preparation() {
                while preparation.step_on(disk.clone()).unwrap() {}
                writer.give_back(preparation, Ok(()));
            }
            now = now.after(Duration::from_millis(*pause));
            writer.handle_time(now);
            let payload = Payload::from_bytes(&[7; 4096]);
            let entries =
                vec![Entry { index: Index(ticket), term: Term(1), kind: EntryKind::Command, payload }];
            all.extend(entries.clone());
            let work = DiskWork::Persist { ticket, truncate_from: None, entries, metadata: None };
            writer.work([work], &|done| assert!(matches!(done, DiskDone::Persisted { .. }), "{done:?}"));
        }
        let len = |line: &String| line.strip_prefix("write ")?.split_once('+')?.1.parse::<usize>().ok();
        let written: usize = disk.take_trace().iter().filter_map(len).sum();
        disk.crash(Survival::Torn);
        assert!(read_entries(&mut disk, Index(1), Index(all.len() as u64)).unwrap() == all);
        written / 1024 - 4 * all.len()
    }

    #[test]
    fn a_start_and_rare_commits_write_no_zeros() {
        assert_eq!(extra_kib(&[0; 10]), 0);
        assert_eq!(extra_kib(&[100; 600]), 18, "the heads of the batches");
    }

    #[test]
    fn a_burst_gets_zeros_in_proportion_and_only_while_it_lasts() {
        let burst = extra_kib(&[1; 200]);
        assert!((500..800).contains(&burst), "{burst} KiB");
        let with_rare_commits = extra_kib(&[&[1; 200][..], &[5000; 400]].concat());
        assert!(with_rare_commits < burst + 16, "{with_rare_commits} KiB");
    }

    #[test]
    fn no_part_of_a_segment_is_zeroed_twice() {
        let extra = extra_kib(&[1; 1000]);
        assert!((4096..5120).contains(&extra), "{extra} KiB for five segments");
    }
}
