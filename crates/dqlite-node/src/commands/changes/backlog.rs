//! The events that were received and not yet printed.
//!
//! A node keeps no log for a slow client, and under load its log may cover only seconds. So one thread goes on receiving
//! while the other decodes a large commit or waits for the consumer. Page images beyond a small amount wait in a file,
//! which is a ring. When the backlog is full the receiver waits, and the position may be lost after all.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use dqlite_wire::follow::FollowEvent;
use twox_hash::XxHash3_64;

/// How much a backlog holds.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Each takes about 150 bytes, and a commit has three.
    pub events: usize,
    pub memory_bytes: usize,
    pub file_bytes: u64,
}

pub const LIMITS: Limits = Limits { events: 250_000, memory_bytes: 4 << 20, file_bytes: 1 << 30 };

/// An event, or the error after which none comes.
pub type Received = anyhow::Result<FollowEvent>;

pub struct Backlog {
    queue: Mutex<Queue>,
    changed: Condvar,
}

struct Queue {
    limits: Limits,
    /// Each with the place of its images, if these are in the file.
    events: VecDeque<(Received, Option<Stored>)>,
    memory_bytes: usize,
    file: File,
    /// The offsets of the images in the file, oldest first, and where the newest ones end.
    offsets: VecDeque<u64>,
    end: u64,
    /// A copy is not put into the file: the node sends it at the client's pace, and needs no log for that.
    is_copying: bool,
}

/// Images in the file.
struct Stored {
    offset: u64,
    len: usize,
    checksum: u64,
}

impl Backlog {
    /// `file` is empty, and nothing else uses it.
    pub fn new(file: File, limits: Limits) -> Self {
        let (events, offsets) = (VecDeque::new(), VecDeque::new());
        let queue = Queue { limits, events, memory_bytes: 0, file, offsets, end: 0, is_copying: false };
        Self { queue: Mutex::new(queue), changed: Condvar::new() }
    }

    /// Waits while the backlog is full.
    pub fn push(&self, mut event: Received) {
        let mut queue = self.lock();
        while let Some(refused) = queue.push(event) {
            event = refused;
            queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        drop(queue);
        self.changed.notify_all();
    }

    /// The oldest event, or `None` if none comes within `timeout`.
    pub fn pop(&self, timeout: Duration) -> anyhow::Result<Option<FollowEvent>> {
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, |queue| queue.events.is_empty());
        let event = waited.unwrap_or_else(PoisonError::into_inner).0.pop();
        self.changed.notify_all();
        event
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Gives the event back if it does not fit.
    fn push(&mut self, mut event: Received) -> Option<Received> {
        if self.events.len() >= self.limits.events {
            return Some(event);
        }
        let mut place = None;
        match &mut event {
            Ok(FollowEvent::Pages(pages)) if self.memory_bytes < self.limits.memory_bytes => {
                self.memory_bytes += pages.images.len();
            }
            Ok(FollowEvent::Pages(pages)) => {
                let Some(offset) = self.store(&pages.images) else { return Some(event) };
                let images = std::mem::take(&mut pages.images);
                place = Some(Stored { offset, len: images.len(), checksum: XxHash3_64::oneshot(&images) });
            }
            Ok(FollowEvent::CopyBegin { .. }) => self.is_copying = true,
            Ok(FollowEvent::CopyEnd { .. }) => self.is_copying = false,
            _ => {}
        }
        self.events.push_back((event, place));
        None
    }

    /// Returns the offset of the images. A full disk counts as a full file.
    fn store(&mut self, images: &[u8]) -> Option<u64> {
        let fits = |offset: u64, limit: u64| (offset + images.len() as u64 <= limit).then_some(offset);
        let offset = match self.offsets.front() {
            _ if self.is_copying => None,
            Some(oldest) if self.end <= *oldest => fits(self.end, *oldest),
            Some(oldest) => fits(self.end, self.limits.file_bytes).or(fits(0, *oldest)),
            None => fits(0, self.limits.file_bytes),
        }?;
        self.file.write_all_at(images, offset).ok()?;
        self.offsets.push_back(offset);
        self.end = offset + images.len() as u64;
        Some(offset)
    }

    fn pop(&mut self) -> anyhow::Result<Option<FollowEvent>> {
        let Some((event, place)) = self.events.pop_front() else { return Ok(None) };
        let mut event = event?;
        if let FollowEvent::Pages(pages) = &mut event {
            match place {
                Some(stored) => pages.images = self.load(stored)?,
                None => self.memory_bytes -= pages.images.len(),
            }
        }
        Ok(Some(event))
    }

    fn load(&mut self, Stored { offset, len, checksum }: Stored) -> anyhow::Result<Vec<u8>> {
        let mut images = vec![0; len];
        self.file.read_exact_at(&mut images, offset)?;
        let found = XxHash3_64::oneshot(&images);
        ensure!(
            found == checksum,
            "the buffer file in --state is damaged: checksum {checksum:016x} expected, found {found:016x}"
        );
        self.offsets.pop_front();
        if self.offsets.is_empty() {
            self.file.set_len(0)?;
        }
        Ok(images)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::os::unix::fs::FileExt;

    use dqlite_wire::follow::{FollowEvent, PageImages};

    use super::{Backlog, Limits};

    #[test]
    fn events_come_out_as_they_went_in_and_the_limits_hold() {
        let backlog = Backlog::new(
            tempfile::tempfile().unwrap(),
            Limits { events: 40, memory_bytes: 100, file_bytes: 1000 },
        );
        let (mut queue, mut random, mut expected) =
            (backlog.lock(), fastrand::Rng::with_seed(1), VecDeque::new());
        let (mut refused, mut wrapped) = (0, 0);
        for number in 0..5000 {
            let images = (0..random.usize(1..90)).map(|_| random.u8(..)).collect();
            let event = FollowEvent::Pages(PageImages { numbers: vec![number], images });
            if random.u8(..100) < if number / 200 % 2 == 0 { 30 } else { 70 } {
                assert_eq!(queue.pop().unwrap(), expected.pop_front());
            } else if queue.push(Ok(event.clone())).is_none() {
                expected.push_back(event);
            } else {
                refused += 1;
            }
            wrapped += usize::from(queue.offsets.front() > queue.offsets.back());
            assert!(queue.memory_bytes < 190 && queue.file.metadata().unwrap().len() <= 1000);
        }
        assert!(refused > 0 && wrapped > 0);
    }

    #[test]
    fn a_flipped_bit_in_the_file_is_an_error() {
        let limits = Limits { events: 1, memory_bytes: 0, file_bytes: 1000 };
        let backlog = Backlog::new(tempfile::tempfile().unwrap(), limits);
        backlog.push(Ok(FollowEvent::Pages(PageImages { numbers: vec![1], images: vec![2; 512] })));
        let mut queue = backlog.lock();
        queue.file.write_all_at(&[3], 100).unwrap();
        assert!(queue.pop().unwrap_err().to_string().contains("is damaged"));
    }
}
