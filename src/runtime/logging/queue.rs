//! Log lines that wait for the reader of stderr.

use std::collections::VecDeque;

/// Limit for the waiting lines: about 10,000. The writer thread may hold as many again.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// What happens to a line when the queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    Drop,
    /// The oldest lines are dropped instead.
    Keep,
}

#[derive(Debug, Default)]
pub(super) struct LineQueue {
    lines: VecDeque<String>,
    bytes: usize,
    dropped: u64,
}

impl LineQueue {
    pub(super) fn push(&mut self, line: String, when_full: WhenFull) {
        while self.bytes + line.len() > QUEUE_BYTES_MAX && !self.lines.is_empty() {
            self.dropped += 1;
            match when_full {
                WhenFull::Drop => return,
                WhenFull::Keep => self.bytes -= self.lines.pop_front().map_or(0, |oldest| oldest.len()),
            }
        }
        self.bytes += line.len();
        self.lines.push_back(line);
    }

    pub(super) fn take(&mut self) -> VecDeque<String> {
        self.bytes = 0;
        std::mem::take(&mut self.lines)
    }

    /// All lines dropped so far.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }
}

#[cfg(test)]
mod tests {
    use super::{LineQueue, QUEUE_BYTES_MAX, WhenFull};

    #[test]
    fn a_full_queue_counts_what_it_drops_and_still_takes_an_error() {
        let mut queue = LineQueue::default();
        for letter in ["a", "b", "c", "d", "E", "f"] {
            queue.push(
                letter.repeat(QUEUE_BYTES_MAX / 3),
                if letter == "E" { WhenFull::Keep } else { WhenFull::Drop },
            );
        }
        assert_eq!(queue.take().iter().map(|line| &line[..1]).collect::<String>(), "bcE");
        queue.push("g".repeat(QUEUE_BYTES_MAX + 1), WhenFull::Drop);
        assert_eq!((queue.take().len(), queue.dropped()), (1, 3));
    }
}
