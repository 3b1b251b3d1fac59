//! Deleted large files are closed on another thread, one after the other. Closing frees their blocks, which
//! for a gigabyte takes as long as a hundred syncs and would hold up the log.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::{Condvar, PoisonError};

use super::threads;
use crate::base::ProcessMutex;
use crate::disk::real::Deletions;

/// The deletions of all nodes of this process.
pub const DELETIONS: Deletions =
    Deletions { close: |file| CLOSER.close_aside(file), finish: || CLOSER.finish() };

static CLOSER: Closer = Closer::new();

struct Closer {
    waiting: ProcessMutex<Waiting>,
    /// Notified when the thread has closed all files.
    ended: Condvar,
}

/// Files that wait for the thread which closes them.
struct Waiting {
    files: VecDeque<File>,
    /// The process with that thread; 0: none. A process that was forked meanwhile has no such thread.
    process: u32,
}

impl Closer {
    const fn new() -> Self {
        let waiting = Waiting { files: VecDeque::new(), process: 0 };
        Self { waiting: ProcessMutex::new(waiting), ended: Condvar::new() }
    }

    /// Closes the file on another thread; on this one if no thread can be started.
    fn close_aside(&'static self, file: File) {
        let process = std::process::id();
        let mut waiting = self.waiting.lock();
        waiting.files.push_back(file);
        if std::mem::replace(&mut waiting.process, process) == process {
            return;
        }
        drop(waiting);
        if let Err(error) = threads::start("dqlite-delete", || self.close_all()) {
            log::debug!("no thread to close deleted files: {error}");
            self.close_all();
        }
    }

    fn close_all(&'static self) {
        while let Some(file) = self.next() {
            drop(file);
        }
    }

    fn next(&'static self) -> Option<File> {
        let mut waiting = self.waiting.lock();
        let file = waiting.files.pop_front();
        if file.is_none() {
            waiting.process = 0;
            self.ended.notify_all();
        }
        file
    }

    /// Returns when all files are closed.
    fn finish(&'static self) {
        let process = std::process::id();
        let ended = self.ended.wait_while(self.waiting.lock(), |waiting| waiting.process == process);
        drop(ended.unwrap_or_else(PoisonError::into_inner));
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read;
    use std::os::fd::OwnedFd;

    use super::Closer;

    #[test]
    fn whatever_comes_is_closed_also_when_the_thread_has_ended_once() {
        static CLOSER: Closer = Closer::new();
        for _ in 0..20 {
            let pipes: Vec<_> = (0..3).map(|_| std::io::pipe().unwrap()).collect();
            let (readers, writers): (Vec<_>, Vec<_>) = pipes.into_iter().unzip();
            writers.into_iter().for_each(|writer| CLOSER.close_aside(File::from(OwnedFd::from(writer))));
            for mut reader in readers {
                assert_eq!(reader.read(&mut [0]).unwrap(), 0, "nobody writes any more");
            }
        }
    }

    #[test]
    fn whoever_needs_their_room_can_wait_until_all_are_closed() {
        static CLOSER: Closer = Closer::new();
        for _ in 0..20 {
            let (mut reader, writer) = std::io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&reader, true).unwrap();
            CLOSER.close_aside(File::from(OwnedFd::from(writer)));
            CLOSER.finish();
            assert_eq!(reader.read(&mut [0]).unwrap(), 0, "nobody writes any more");
        }
    }

    #[test]
    fn a_process_that_was_forked_while_files_were_closed_closes_its_own() {
        static CLOSER: Closer = Closer::new();
        // As if that thread had run in the parent.
        CLOSER.waiting.lock().process = std::process::id() + 1;
        CLOSER.finish();
        let (mut reader, writer) = std::io::pipe().unwrap();
        CLOSER.close_aside(File::from(OwnedFd::from(writer)));
        assert_eq!(reader.read(&mut [0]).unwrap(), 0);
    }
}
