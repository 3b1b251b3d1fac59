//! Limit for long reads that run while a client writes. A commit is many short steps of several threads. If
//! long reads had all processors, each step would wait for the end of a time slice. So one processor is left
//! free; without writers long reads may use all.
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

/// Running long reads, and the queue of those that wait.
#[derive(Debug)]
pub struct LongReadQueue<T> {
    processors: usize,
    waiting: VecDeque<(ConnectionId, T)>,
    running: Vec<(ConnectionId, Time)>,
    /// Until this time a writer counts as active.
    writes_until: Time,
}

impl<T> LongReadQueue<T> {
    /// A limit for a machine with so many processors.
    pub fn new(processors: usize) -> Self {
        Self { processors, waiting: VecDeque::new(), running: Vec::new(), writes_until: Time(0) }
    }

    /// A client writes.
    pub fn handle_write(&mut self, now: Time) {
        self.writes_until = now.after(WRITES_FOR);
    }

    /// A client requests a long read.
    pub fn handle_read(&mut self, conn: ConnectionId, work: T) {
        self.waiting.push_back((conn, work));
    }

    /// The client's read has ended or pauses.
    pub fn handle_done(&mut self, conn: ConnectionId) {
        self.running.retain(|(running, _)| *running != conn);
    }

    /// The next read that may begin now.
    pub fn poll_work(&mut self, now: Time) -> Option<T> {
        self.waiting.front()?;
        let waited_for = self.running.iter().filter(|(_, since)| now < since.after(WAITED_FOR)).count();
        if now < self.writes_until && waited_for >= self.processors.saturating_sub(1).max(1) {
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
        old.filter(|at| *at > now).chain([self.writes_until]).min()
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
        long_reads.handle_done(ConnectionId(9));
        assert_eq!(long_reads.poll_work(Time(6)), None);
        for next in 2..=4 {
            long_reads.handle_done(ConnectionId(next - 1));
            assert_eq!(long_reads.poll_work(Time(6)), Some(next));
        }
        assert_eq!(long_reads.poll_timeout(Time(6)), None, "nobody waits");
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
