//! Limit for long reads that run while a client writes. A commit is many short steps of several threads. If
//! long reads had all processors, each step would wait for the end of a time slice. So one processor is left
//! free; without writers long reads may use all. That one also sends the rows of the reads, so beside a busy writer
//! a read that has ended keeps its place for a short pause.
//!
//! Sans-io: work goes in, and comes out when it may begin. Reads that have run for long do not count, and
//! others begin beside them: no client waits for a query that takes minutes.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::Time;
use crate::engine::ConnectionId;

/// After a write, another one is expected for this long.
const WRITES_FOR: Duration = Duration::from_millis(10);

/// Reads that have run for longer do not count.
const WAITED_FOR: Duration = Duration::from_millis(20);

/// A writer is busy if its last write is younger than this.
const BUSY_FOR: Duration = Duration::from_millis(2);

/// The pause after a read is half of the read's time, and at most this.
const PAUSE_MAX: Duration = Duration::from_micros(500);

/// Running long reads, and the queue of those that wait.
#[derive(Debug)]
pub struct LongReadQueue<T> {
    processors: usize,
    waiting: VecDeque<(ConnectionId, T)>,
    running: Vec<(ConnectionId, Time)>,
    /// The end of the last read's pause.
    pause_until: Time,
    last_write: Option<Time>,
}

impl<T> LongReadQueue<T> {
    /// A limit for a machine with so many processors.
    pub fn new(processors: usize) -> Self {
        Self {
            processors,
            waiting: VecDeque::new(),
            running: Vec::new(),
            pause_until: Time(0),
            last_write: None,
        }
    }

    /// A client writes.
    pub fn handle_write(&mut self, now: Time) {
        self.last_write = Some(now);
    }

    /// A client requests a long read.
    pub fn handle_read(&mut self, conn: ConnectionId, work: T) {
        self.waiting.push_back((conn, work));
    }

    /// The client's read has ended or pauses.
    pub fn handle_done(&mut self, conn: ConnectionId, now: Time) {
        let Some(at) = self.running.iter().position(|(running, _)| *running == conn) else { return };
        let (_, since) = self.running.swap_remove(at);
        if self.has_written_within(BUSY_FOR, now) {
            self.pause_until = now.after(PAUSE_MAX.min(now.since(since) / 2));
        }
    }

    /// The next read that may begin now.
    pub fn poll_work(&mut self, now: Time) -> Option<T> {
        self.waiting.front()?;
        let waited_for = self.running.iter().filter(|(_, since)| now < since.after(WAITED_FOR)).count();
        let taken = waited_for + usize::from(now < self.pause_until);
        if self.has_written_within(WRITES_FOR, now) && taken >= self.processors.saturating_sub(1).max(1) {
            return None;
        }
        let (conn, work) = self.waiting.pop_front()?;
        self.running.push((conn, now));
        Some(work)
    }

    /// When [`Self::poll_work`] may return work although nothing else happens.
    pub fn poll_timeout(&self, now: Time) -> Option<Time> {
        if self.waiting.is_empty() {
            return None;
        }
        let old = self.running.iter().map(|(_, since)| since.after(WAITED_FOR));
        let writes_until = self.last_write.map_or(now, |at| at.after(WRITES_FOR));
        old.chain([self.pause_until]).filter(|at| *at > now).chain([writes_until]).min()
    }

    fn has_written_within(&self, time: Duration, now: Time) -> bool {
        self.last_write.is_some_and(|at| now < at.after(time))
    }
}

#[cfg(test)]
mod tests {
    use super::{LongReadQueue, WAITED_FOR, WRITES_FOR};
    use crate::base::Time;
    use crate::engine::ConnectionId;

    /// Four clients with long reads, on so many processors. Returns also how many begin at once.
    fn long_reads(processors: usize, writes: bool) -> (LongReadQueue<u64>, usize) {
        let mut long_reads = LongReadQueue::new(processors);
        if writes {
            long_reads.handle_write(Time(5));
        }
        (1..=4).for_each(|number| long_reads.handle_read(ConnectionId(number), number));
        let begun = std::iter::from_fn(|| long_reads.poll_work(Time(5))).count();
        (long_reads, begun)
    }

    #[test]
    fn a_writer_has_a_processor_beside_long_reads_and_these_have_all_without_one() {
        assert_eq!([1, 2, 4, 8].map(|processors| long_reads(processors, true).1), [1, 1, 3, 4]);
        assert_eq!([1, 2, 4, 8].map(|processors| long_reads(processors, false).1), [4; 4]);
    }

    #[test]
    fn one_begins_when_another_ends_in_the_order_of_coming() {
        let (mut long_reads, _) = long_reads(2, true);
        long_reads.handle_done(ConnectionId(9), Time(5));
        assert_eq!(long_reads.poll_work(Time(6)), None);
        for next in 2..=4 {
            long_reads.handle_done(ConnectionId(next - 1), Time(6));
            assert_eq!(long_reads.poll_work(Time(6)), Some(next));
        }
        assert_eq!(long_reads.poll_timeout(Time(6)), None, "nobody waits");
    }

    #[test]
    fn a_pause_follows_a_read_only_beside_a_busy_writer() {
        for (read_us, pause_us) in [(400, 200), (1500, 500), (5000, 0)] {
            let (mut long, _) = long_reads(2, true);
            let (done, next) = (Time(5 + read_us * 1000), Time(5 + (read_us + pause_us) * 1000));
            long.handle_done(ConnectionId(1), done);
            if pause_us > 0 {
                assert_eq!((long.poll_work(done), long.poll_timeout(done)), (None, Some(next)));
            }
            assert_eq!(long.poll_work(next), Some(2));
        }
    }

    #[test]
    fn nobody_waits_for_a_query_that_takes_minutes_nor_for_a_writer_that_went() {
        let (mut long, _) = long_reads(2, true);
        let writes_end = Time(5).after(WRITES_FOR);
        assert_eq!(long.poll_timeout(Time(5)), Some(writes_end));
        let mut now = Time(5);
        while now < Time(5).after(WAITED_FOR) {
            assert_eq!(long.poll_work(now), None);
            now = Time(now.0 + 1_000_000);
            long.handle_write(now);
        }
        assert_eq!((long.poll_work(now), long.poll_work(now)), (Some(2), None));

        let (mut gone, _) = long_reads(2, true);
        assert_eq!(gone.poll_work(Time(writes_end.0 - 1)), None);
        assert_eq!(gone.poll_work(writes_end), Some(2));
    }
}
