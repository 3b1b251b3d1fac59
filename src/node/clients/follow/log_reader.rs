//! A stream's access to the log: entries from the cache, or else from disk, a bounded chunk at a time.

use std::collections::VecDeque;
use std::ops::Range;

use super::{compacted, not_leader, too_old};
use crate::base::{Entry, Index, LogReadError, Payload};
use crate::codec::client::Failure;
use crate::codec::command::{commits_parts, shared_frames};
use crate::engine::ConnectionId;
use crate::node::clients::context::Context;
use crate::node::effect::{Effect, LogRead};

/// Bytes that are read from disk at a time. A larger entry is read in parts.
pub(super) const CHUNK_BYTES: usize = 2 << 20;

/// Entries that are read from disk at a time.
const CHUNK_ENTRIES: usize = 1024;

/// How often a read is tried. The log writer may rename or truncate a segment during a read.
const TRIES: u32 = 5;

/// Bytes of one entry, from `start` on: contiguous, or a command's head followed by single pages.
pub(super) struct EntryBytes {
    index: Index,
    start: usize,
    payload: Payload,
}

impl EntryBytes {
    fn whole(entry: Entry) -> Self {
        let is_addressable =
            entry.payload.parts().nth(1).is_none() || shared_frames(&entry.payload).is_some();
        let payload =
            if is_addressable { entry.payload } else { Payload::from_bytes(&entry.payload.contiguous()) };
        Self { index: entry.index, start: 0, payload }
    }

    fn has(&self, index: Index, range: &Range<usize>) -> bool {
        self.index == index && self.start <= range.start && range.end <= self.start + self.payload.len()
    }

    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.payload.parts()
    }

    pub fn commits_parts(&self) -> bool {
        self.start == 0 && commits_parts(&self.payload)
    }

    /// The page image at this range of the entry.
    pub fn page(&self, range: &Range<usize>) -> Option<&[u8]> {
        let mut parts = self.payload.shared_parts();
        let at = range.start.checked_sub(self.start)?;
        let first = parts.next()?;
        match at.checked_sub(first.len()) {
            None => first.get(at..at + range.len()),
            Some(behind) => {
                parts.nth(behind / range.len()).map(|page| &**page).filter(|it| it.len() == range.len())
            }
        }
    }
}

/// The part of an entry that a stream needs next.
pub(super) struct Wanted {
    pub index: Index,
    pub bytes: Range<usize>,
    /// If the bytes come from disk, read ahead to this offset.
    pub read_to: usize,
}

/// Reads and buffers log entries for one stream.
pub(super) struct LogReader {
    conn: ConnectionId,
    held: VecDeque<EntryBytes>,
    reading: Option<LogRead>,
    /// The last failure, and how many reads in a row have failed.
    failed: Option<(LogReadError, u32)>,
}

impl LogReader {
    pub fn new(conn: ConnectionId) -> Self {
        Self { conn, held: VecDeque::new(), reading: None, failed: None }
    }

    pub fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub fn holds_memory(&self) -> bool {
        !self.held.is_empty()
    }

    /// Drops all bytes. They are read again when they are needed.
    pub fn release(&mut self) {
        self.held = VecDeque::new();
    }

    /// Drops the entries up to this one.
    pub fn pass(&mut self, index: Index) {
        while self.held.front().is_some_and(|bytes| bytes.index <= index) {
            self.held.pop_front();
        }
    }

    /// The wanted bytes; `None` while they are being read.
    pub fn get(&mut self, wanted: Wanted, node: &mut Context<'_>) -> Result<Option<&EntryBytes>, Failure> {
        self.pass(wanted.index.prev());
        if !self.held.front().is_some_and(|bytes| bytes.has(wanted.index, &wanted.bytes)) {
            self.held.clear();
            match node.consensus.cached_entry(wanted.index) {
                Some(entry) => self.held.push_back(EntryBytes::whole(entry)),
                None if self.is_reading() => {}
                None => self.read(wanted, node)?,
            }
        }
        Ok(self.held.front())
    }

    fn read(&mut self, wanted: Wanted, node: &mut Context<'_>) -> Result<(), Failure> {
        let Wanted { index, bytes, read_to } = wanted;
        let length = |index| node.consensus.entry_shape(index).map(|(_, length)| length);
        let first_length = length(index).ok_or_else(|| compacted(index, node))?;
        if let Some((LogReadError { text, is_transient }, TRIES..)) = &self.failed {
            let reason = format!("entry {index} cannot be read: {text}");
            return Err(if *is_transient { not_leader(&reason) } else { too_old(&reason) });
        }
        let read = if first_length > CHUNK_BYTES {
            LogRead::Part { index, bytes: bytes.start..read_to.min(first_length) }
        } else {
            let mut total = 0;
            let fits = |index: &Index| {
                total = length(*index).map_or(usize::MAX, |length| length.saturating_add(total));
                total <= CHUNK_BYTES
            };
            let following = (index.0..=node.replica.applied_index().0).map(Index).take(CHUNK_ENTRIES);
            LogRead::Entries { first: index, last: following.take_while(fits).last().unwrap_or(index) }
        };
        self.reading = Some(read.clone());
        node.outbox.push(Effect::ReadLog { conn: self.conn, read });
        Ok(())
    }

    pub fn handle_read(
        &mut self,
        read: &LogRead,
        result: Result<Vec<Entry>, LogReadError>,
        node: &Context<'_>,
    ) {
        if self.reading.take_if(|reading| *reading == *read).is_none() {
            return;
        }
        let is_ours = |entry: &Entry| {
            let length = match read {
                LogRead::Entries { .. } => node.consensus.entry_shape(entry.index).map(|(_, length)| length),
                LogRead::Part { bytes, .. } => Some(bytes.len()),
            };
            node.consensus.term_at(entry.index) == Some(entry.term) && length == Some(entry.payload.len())
        };
        let checked = result.and_then(|entries| {
            let is_good = !entries.is_empty() && entries.iter().all(is_ours);
            if is_good { Ok(entries) } else { Err("the segments have other entries".to_owned().into()) }
        });
        match checked {
            Ok(entries) => {
                let start = if let LogRead::Part { bytes, .. } = read { bytes.start } else { 0 };
                let bytes = |entry| EntryBytes { start, ..EntryBytes::whole(entry) };
                self.held = entries.into_iter().map(bytes).collect();
                self.failed = None;
            }
            Err(unread) => self.failed = Some((unread, self.failed.take().map_or(1, |(_, count)| count + 1))),
        }
    }
}
