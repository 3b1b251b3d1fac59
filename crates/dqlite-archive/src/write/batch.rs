//! Cuts follow events into chunks, each of which becomes one object.
//!
//! A record has whole entries. An entry or a copy that is larger than a chunk becomes parts, and a record of its own.

use std::collections::VecDeque;

use dqlite_formats::protocol::follow::IMAGE_BYTES_MAX;
use dqlite_wire::follow::FollowEvent;

use super::cache::Origin;
use super::{PageCache, UploadedBase};
use crate::format::payload::{self, END_BYTES, EntryEnd};
use crate::format::{Moment, is_step_back};

/// A chunk is full at this size. Even with one more event it stays below the limit of a payload.
const CHUNK_BYTES: usize = if cfg!(test) { 32 << 10 } else { 2 << 20 };

pub enum Chunk {
    /// Items that precede those of the next record.
    Part(Vec<u8>),
    /// The payload of a record, and its last entry.
    Entries(Vec<u8>, Moment),
    /// The payload and the moment of a copy that begins the stream.
    Copy(Vec<u8>, Moment),
    /// A copy that was made concurrently with the stream. All entries up to its position precede this chunk.
    Base(Box<UploadedBase>),
}

#[derive(Default)]
pub struct Batcher {
    cache: PageCache,
    chunks: VecDeque<Chunk>,
    items: Vec<u8>,
    /// The entries in `items` that are complete, and where the last of them ends.
    ends: Vec<EntryEnd>,
    complete_bytes: usize,
    is_copying: bool,
    /// Some of the current entry has already been emitted as a part.
    has_parts: bool,
    /// The index of the last entry, copy or heartbeat.
    index: u64,
    /// The time of the last entry or copy.
    time_us: u64,
    /// A base that waits for the stream to reach its position.
    early_base: Option<Box<UploadedBase>>,
}

impl Batcher {
    /// `time_us` is that of the archive's last record.
    pub fn new(cache: PageCache, time_us: u64) -> Self {
        Self { cache, time_us, ..Self::default() }
    }

    /// Takes the next event. A copy must be the first, and nothing may follow [`FollowEvent::Abandoned`].
    pub fn handle_event(&mut self, event: &FollowEvent) {
        match event {
            FollowEvent::CopyBegin { .. } => self.is_copying = true,
            FollowEvent::Database { name, page_size, page_count } => {
                self.cache.select(name, *page_count);
                payload::push_database(&mut self.items, name, *page_size, *page_count);
            }
            FollowEvent::Deleted { name } => {
                self.cache.forget_database(name);
                payload::push_deleted(&mut self.items, name);
            }
            FollowEvent::Pages(pages) => {
                let origin = match (self.is_copying, pages.images.len() >= IMAGE_BYTES_MAX) {
                    (false, _) => Origin::Entry,
                    (true, false) => Origin::Copy,
                    (true, true) => Origin::BulkCopy,
                };
                payload::push_pages(&mut self.items, pages.numbers.len());
                for (page, image) in pages.iter() {
                    payload::push_page(&mut self.items, page, image, self.cache.replace(page, image, origin));
                }
            }
            FollowEvent::CopyEnd { position, time } | FollowEvent::EntryEnd { position, time } => {
                // Headers must show the times on both sides of a clock step.
                let is_step =
                    is_step_back(std::mem::replace(&mut self.time_us, time.latest_us), time.latest_us);
                if is_step {
                    self.flush();
                }
                payload::push_end(&mut self.items);
                self.ends.push((*position, *time));
                self.complete_bytes = self.items.len();
                if self.is_copying || self.has_parts || is_step {
                    self.flush();
                }
                self.reach(position.index);
            }
            FollowEvent::Heartbeat { position, .. } => self.reach(position.index),
            FollowEvent::Abandoned => {}
        }
        if self.is_chunk_full() {
            self.flush();
        }
        if self.is_chunk_full() {
            self.chunks.push_back(Chunk::Part(std::mem::take(&mut self.items)));
            self.has_parts = true;
        }
    }

    /// Prepares for a base that is made concurrently with the stream. Returns the minimum index of its position.
    pub fn begin_base(&mut self) -> u64 {
        self.cache.forget_copied();
        self.index
    }

    pub fn handle_base(&mut self, base: UploadedBase) {
        self.early_base = Some(Box::new(base));
        // The base must not come between the parts of an entry and their record.
        if !self.has_parts {
            self.reach(self.index);
        }
    }

    /// Makes a chunk of the complete entries, if there are any.
    pub fn flush(&mut self) {
        let Some(&(position, time)) = self.ends.last() else { return };
        let payload = payload::encode_record(&self.ends, self.items.drain(..self.complete_bytes).as_slice());
        let last = Moment { position, time_us: time.latest_us };
        self.chunks.push_back(if self.is_copying {
            Chunk::Copy(payload, last)
        } else {
            Chunk::Entries(payload, last)
        });
        self.ends.clear();
        self.complete_bytes = 0;
        self.is_copying = false;
        self.has_parts = false;
    }

    pub fn poll_chunk(&mut self) -> Option<Chunk> {
        self.chunks.pop_front()
    }

    /// The index up to which all entries were received.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Whether an uploaded base is waiting for the stream to reach its position.
    pub fn has_early_base(&self) -> bool {
        self.early_base.is_some()
    }

    /// How many chunks wait to be polled.
    pub fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// Whether [`Self::flush`] would make a chunk.
    pub fn has_entries(&self) -> bool {
        !self.ends.is_empty()
    }

    fn is_chunk_full(&self) -> bool {
        self.items.len() + self.ends.len() * END_BYTES >= CHUNK_BYTES
    }

    fn reach(&mut self, index: u64) {
        self.index = index;
        if let Some(base) = self.early_base.take_if(|base| base.moment.position.index <= index) {
            self.flush();
            self.chunks.push_back(Chunk::Base(base));
        }
    }
}
