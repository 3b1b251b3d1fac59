//! A persistent queue, in numbered files, of the events that were received but not yet applied to the replica.
//!
//! Under load a node's log may cover only seconds. So one thread keeps receiving while the other decodes a large commit
//! or waits for the consumer. When the backlog is full the receiver waits, and the node may then discard the position.
//!
//! Invariant: each file begins with a heartbeat for the position at which the previous file ends, and is deleted only
//! once the replica has passed its end. Nothing is synced. At startup, the intact entries that follow the replica's
//! position are kept, and the cluster sends the rest again.

mod frame;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Take};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use dqlite_archive::replica::is_same;
use dqlite_wire::follow::{FollowEvent, Position};

/// How much a backlog holds.
#[derive(Clone, Copy)]
pub struct Limits {
    pub unread_bytes: u64,
    /// A file ends with the entry that takes it to this size.
    pub file_bytes: u64,
    /// Returns the free space on a file's disk. The writer waits while the unread backlog is larger than that.
    pub free_bytes: fn(&File) -> u64,
}

pub const LIMITS: Limits = Limits { unread_bytes: 1 << 30, file_bytes: 4 << 20, free_bytes };

/// The part of an entry that is written or read with one call.
const CHUNK_BYTES: usize = 128 << 10;

struct Shared {
    directory: PathBuf,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    /// The number and unread byte count of each file, starting with the one that is being read.
    files: VecDeque<(u64, u64)>,
    /// The position that the server last reported as its newest.
    newest: Option<Position>,
    /// The error that stopped the writer.
    error: Option<anyhow::Error>,
}

impl Queue {
    fn unread_bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_while(&self, waits: impl FnMut(&mut Queue) -> bool) {
        drop(self.changed.wait_while(self.lock(), waits));
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(number.to_string())
    }
}

/// A place between two entries.
#[derive(Clone, Copy)]
struct Boundary {
    file: u64,
    offset: u64,
    position: Position,
}

/// Opens or creates the backlog of a replica that is at `position`.
pub fn open(directory: &Path, position: Position, limits: Limits) -> io::Result<(Writer, Reader)> {
    fs::create_dir_all(directory)?;
    let shared = Arc::new(Shared {
        directory: directory.to_owned(),
        queue: Mutex::default(),
        changed: Condvar::new(),
    });
    let mut numbers = Vec::new();
    for found in fs::read_dir(directory)? {
        numbers.extend(found?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    let empty = Boundary { file: 0, offset: 0, position };
    let (first, last) = find_unread(&shared, &numbers, position)?.unwrap_or((empty, empty));
    for number in numbers.into_iter().filter(|number| !(first.file..=last.file).contains(number)) {
        fs::remove_file(shared.path(number))?;
    }
    let written = File::options().write(true).create(true).truncate(false).open(shared.path(last.file))?;
    written.set_len(last.offset)?;
    for number in first.file..=last.file {
        let read = if number == first.file { first.offset } else { 0 };
        let unread = fs::metadata(shared.path(number))?.len().saturating_sub(read);
        shared.lock().files.push_back((number, unread));
    }
    let reader =
        Reader { file: read_from(&shared.path(first.file), first.offset)?, shared: Arc::clone(&shared) };
    Ok((Writer { shared, limits, file: written, last, length: last.offset, unwritten: Vec::new() }, reader))
}

/// The beginning and the end of the whole entries that follow `position`.
fn find_unread(
    shared: &Shared,
    numbers: &[u64],
    position: Position,
) -> io::Result<Option<(Boundary, Boundary)>> {
    let mut found: Option<(Boundary, Boundary)> = None;
    for &number in numbers {
        let mut file = BufReader::with_capacity(CHUNK_BYTES, File::open(shared.path(number))?);
        let mut offset = 0;
        while let Some((event, length)) = frame::read(&mut file)? {
            let continues =
                |last: Boundary| last.file + 1 == number && position_of(&event) == Some(last.position);
            if offset == 0 && found.is_some_and(|(_, last)| !continues(last)) {
                return Ok(found);
            }
            offset += length;
            let Some(at) = position_of(&event).map(|position| Boundary { file: number, offset, position })
            else {
                continue;
            };
            if let Some((_, last)) = &mut found {
                *last = at;
            } else if is_same(at.position, position) {
                found = Some((at, at));
            }
        }
        if found.is_some() && offset < file.get_ref().metadata()?.len() {
            break;
        }
    }
    Ok(found)
}

fn position_of(event: &FollowEvent) -> Option<Position> {
    match event {
        FollowEvent::EntryEnd { position, .. } | FollowEvent::Heartbeat { position, .. } => Some(*position),
        _ => None,
    }
}

fn free_bytes(file: &File) -> u64 {
    let known = rustix::fs::fstatvfs(file).ok().filter(|disk| disk.f_blocks > 0);
    known.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn read_from(path: &Path, offset: u64) -> io::Result<BufReader<Take<File>>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    Ok(BufReader::with_capacity(CHUNK_BYTES, file.take(0)))
}

/// The writing end of the backlog.
pub struct Writer {
    shared: Arc<Shared>,
    limits: Limits,
    file: File,
    last: Boundary,
    length: u64,
    unwritten: Vec<u8>,
}

impl Writer {
    /// The position of the last complete entry or heartbeat, from which to resume following.
    pub fn position(&self) -> Position {
        self.last.position
    }

    /// Appends an event. Blocks while the backlog is full.
    pub fn push(&mut self, event: &FollowEvent) -> io::Result<()> {
        if let FollowEvent::Heartbeat { position, is_newest: true, .. } = event {
            self.shared.lock().newest = Some(*position);
            self.shared.changed.notify_all();
        }
        let position = position_of(event);
        if position == Some(self.last.position) {
            return Ok(());
        }
        if self.length == 0 && self.unwritten.is_empty() {
            let start = FollowEvent::Heartbeat { position: self.last.position, now_us: 0, is_newest: false };
            frame::encode(&start, &mut self.unwritten);
        }
        frame::encode(event, &mut self.unwritten);
        if position.is_some() || self.unwritten.len() >= CHUNK_BYTES {
            self.write()?;
        }
        let Some(position) = position else { return Ok(()) };
        self.last = Boundary { offset: self.length, position, ..self.last };
        if self.length >= self.limits.file_bytes {
            self.last = Boundary { file: self.last.file + 1, offset: 0, position };
            self.file = self.retry_when_full(|| File::create(self.shared.path(self.last.file)))?;
            self.length = 0;
            self.shared.lock().files.push_back((self.last.file, 0));
            // Leave free disk space: the replica needs it to apply an entry, and a restart does not empty the backlog.
            self.shared.wait_while(|queue| queue.unread_bytes() > (self.limits.free_bytes)(&self.file));
        }
        Ok(())
    }

    /// The reader gets this error after the last event.
    pub fn fail(self, error: anyhow::Error) {
        self.shared.lock().error = Some(error);
        self.shared.changed.notify_all();
    }

    fn write(&mut self) -> io::Result<()> {
        self.shared.wait_while(|queue| queue.unread_bytes() >= self.limits.unread_bytes);
        self.retry_when_full(|| self.file.write_all_at(&self.unwritten, self.length))?;
        let bytes = self.unwritten.len() as u64;
        self.length += bytes;
        self.unwritten.clear();
        if let Some((_, unread)) = self.shared.lock().files.back_mut() {
            *unread += bytes;
        }
        self.shared.changed.notify_all();
        Ok(())
    }

    /// Runs `work`, and after a failure retries once the reader has deleted a file, so that a full disk acts like a
    /// full backlog. Returns the error if no file is left for the reader to delete.
    fn retry_when_full<T>(&self, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            let files = self.shared.lock().files.len();
            match work() {
                Err(_) if files > 1 => self.shared.wait_while(|queue| queue.files.len() == files),
                done => return done,
            }
        }
    }
}

/// The reading end of the backlog.
pub struct Reader {
    shared: Arc<Shared>,
    /// Limited to what the writer has finished.
    file: BufReader<Take<File>>,
}

impl Reader {
    /// The position that the server last reported as its newest. The events up to it are in the backlog, or about to
    /// be.
    pub fn newest(&self) -> Option<Position> {
        self.shared.lock().newest
    }

    /// The oldest event, or `None` after a wait of at most `timeout`. The replica must have all earlier ones.
    pub fn pop(&mut self, timeout: Duration) -> anyhow::Result<Option<FollowEvent>> {
        if self.file.buffer().is_empty() && self.file.get_ref().limit() == 0 && !self.take_more(timeout)? {
            return Ok(None);
        }
        let (event, _) = frame::read(&mut self.file)?.context("the buffer in --state is damaged")?;
        Ok(Some(event))
    }

    /// Takes what was written since the last call, or the next file. Returns whether there was anything.
    fn take_more(&mut self, timeout: Duration) -> anyhow::Result<bool> {
        let mut queue = self.shared.lock();
        if queue.unread_bytes() == 0 && queue.error.is_none() {
            queue =
                self.shared.changed.wait_timeout(queue, timeout).unwrap_or_else(PoisonError::into_inner).0;
        }
        if let (Some(&(done, 0)), Some(&(next, _))) = (queue.files.front(), queue.files.get(1)) {
            self.file = read_from(&self.shared.path(next), 0)?;
            fs::remove_file(self.shared.path(done))?;
            queue.files.pop_front();
        }
        let bytes = queue.files.front_mut().map_or(0, |(_, unread)| std::mem::take(unread));
        self.file.get_mut().set_limit(bytes);
        self.shared.changed.notify_all();
        if bytes == 0
            && let Some(error) = queue.error.take()
        {
            return Err(error);
        }
        Ok(bytes > 0)
    }
}
