//! A backup file that is being written. Writes are paced and ordered so that they do not slow down a node on the
//! same disk.
//!
//! The node first sends the pages that its writers are replacing, which are scattered over the file. Flushing them in
//! that order, or all at once at the end, would delay the node's syncs. So they stay in the page cache until all
//! earlier bytes have arrived, and the file is flushed sequentially in small steps.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use dqlite_formats::btree::header;
use dqlite_wire::Files;

use super::INTERRUPTED;
use super::pace::Pace;
use crate::files::{parent, sync_names};
use crate::terminal::progress::Progress;
use crate::{platform, sqlite};

/// The number of bytes that one step receives, and that one step flushes.
const STEP_BYTES: u64 = 1 << 20;

pub struct Partial {
    path: PathBuf,
    file: File,
    position: u64,
    received: Received,
    /// Writeback has been started for all bytes before this offset.
    written_back: u64,
    /// Bytes of this step, and when it began.
    step: (u64, Instant),
    pace: Pace,
    progress: Progress,
}

impl Partial {
    pub fn new(path: &Path, pace: &Pace, progress: &Progress) -> anyhow::Result<Self> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let file = file.with_context(|| format!("{}: cannot write there", path.display()))?;
        let path = path.to_owned();
        let step = (0, Instant::now());
        let pace = pace.clone();
        let progress = progress.clone();
        Ok(Self {
            path,
            file,
            position: 0,
            received: Received::default(),
            written_back: 0,
            step,
            pace,
            progress,
        })
    }

    /// The next bytes belong at this offset.
    pub fn seek_to(&mut self, offset: u64) {
        self.position = offset;
    }

    /// Receives the WAL, and checkpoints it into the database file.
    pub fn apply_wal(&self, files: &mut Files) -> anyhow::Result<()> {
        let path = sqlite::beside(&self.path, "-wal");
        let mut log = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        let copied = files.copy_to(&mut log).context(INTERRUPTED);
        let copied = copied.and_then(|()| sqlite::recover(&self.path));
        match fs::remove_file(&path) {
            // SQLite has deleted it.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
        copied
    }

    /// Whether [`Self::finish`] may take more than a second.
    pub fn is_large(&self) -> bool {
        self.received.whole_to > 32 * STEP_BYTES
    }

    /// Makes the file an ordinary database, and durable.
    pub fn finish(mut self) -> anyhow::Result<()> {
        while self.received.whole_to - self.written_back > STEP_BYTES {
            self.end_step();
        }
        let first = sqlite::read_header(&self.path)?;
        let found = self.file.metadata()?.len();
        let size = header::page_size(&first).context("the server sent no database")?;
        let expected = u64::from(size) * u64::from(header::page_count(&first).unwrap_or(1));
        ensure!(found >= expected, "the server sent no database: expected {expected} bytes, found {found}");
        sqlite::leave_wal_mode(&self.path)?;
        // Sync before the backup is renamed. Otherwise a crash could leave an incomplete file under the final name.
        platform::sync_all(&self.file)?;
        Ok(sync_names(parent(&self.path))?)
    }

    /// Starts to write the next piece to the disk, and pauses if the cluster has writers.
    fn end_step(&mut self) {
        if let Some(length) = NonZeroU64::new((self.received.whole_to - self.written_back).min(STEP_BYTES)) {
            // Where the system ignores this, the last sync has more to do.
            let _ = platform::write_back(&self.file, self.written_back, length);
            self.written_back += length.get();
        }
        self.pace.end_step(self.step.1);
        self.step = (0, Instant::now());
    }
}

impl Write for Partial {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write_at(bytes, self.position)?;
        let start = self.position;
        if start == 0
            && let Some((size, pages)) = header::page_size(bytes).zip(header::page_count(bytes))
        {
            self.progress.expect(u64::from(size) * u64::from(pages));
        }
        self.progress.add(count as u64);
        self.position += count as u64;
        self.received.add(start, self.position);
        self.step.0 += count as u64;
        if self.step.0 >= STEP_BYTES {
            self.end_step();
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The byte ranges of a file that have been received.
#[derive(Default)]
struct Received {
    /// All bytes before this offset have been received.
    whole_to: u64,
    /// The ranges received beyond the first gap, as a map from start to end.
    ahead: BTreeMap<u64, u64>,
}

impl Received {
    fn add(&mut self, start: u64, end: u64) {
        self.ahead.insert(start, end);
        while let Some(first) = self.ahead.first_entry().filter(|first| *first.key() <= self.whole_to) {
            self.whole_to = self.whole_to.max(first.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Received;

    #[test]
    fn parts_behind_a_gap_count_once_it_is_closed() {
        let mut received = Received::default();
        for (start, end, whole_to) in [(4, 5, 0), (0, 1, 1), (2, 4, 1), (7, 8, 1), (1, 2, 5)] {
            received.add(start, end);
            assert_eq!(received.whole_to, whole_to);
        }
        assert_eq!(received.ahead.len(), 1);
    }
}
