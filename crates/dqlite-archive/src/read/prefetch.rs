//! Fetches objects ahead of a reader, in order. Each thread holds one object at most.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};

use dqlite_os::threads::Builder;

/// Hides the latency of S3, and spreads decompression over the processors.
const THREADS: usize = 8;

/// The results for a range of numbers. Dropping it ends the threads.
pub struct Prefetch<T> {
    /// The thread with the next result comes first.
    threads: VecDeque<Receiver<T>>,
    numbers: Range<u64>,
}

impl<T: Send + 'static> Prefetch<T> {
    pub fn start(
        numbers: Range<u64>,
        fetch: impl Fn(u64) -> T + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let fetch = Arc::new(fetch);
        let end = numbers.end;
        let start = |first: u64| {
            let fetch = Arc::clone(&fetch);
            let (sender, receiver) = sync_channel(0);
            let work = move || {
                dqlite_os::platform::mark_background_thread();
                (first..end).step_by(THREADS).all(|number| sender.send(fetch(number)).is_ok())
            };
            Builder::named("archive-read").spawn(work).map(|_| receiver)
        };
        Ok(Self { threads: numbers.clone().take(THREADS).map(start).collect::<Result<_, _>>()?, numbers })
    }

    /// The next number with its result.
    pub fn next(&mut self) -> anyhow::Result<Option<(u64, T)>> {
        let (Some(number), Some(thread)) = (self.numbers.next(), self.threads.pop_front()) else {
            return Ok(None);
        };
        let result = thread.recv()?;
        self.threads.push_back(thread);
        Ok(Some((number, result)))
    }
}
