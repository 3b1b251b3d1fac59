//! A single writer's commit is written on the loop thread, which saves a round trip to the log writer's
//! thread. The event loop is parked meanwhile, as during a short statement. With several writers the log
//! writer's thread does it: commits that arrive during one sync share the next.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use super::{EventLoop, LoopHandle, Message, Poller};
use crate::engine::ConnectionId;
use crate::runtime::log_writer::{self, DiskDone, DiskWork, WorkOutcome};

/// A client counts as the single writer after this many requests in a row.
const STREAK: u32 = 8;

/// Slower syncs would let another thread take the event loop over.
const QUICK: Duration = Duration::from_millis(1);

/// After this many consecutive slow syncs, the log writer's thread does about the next [`BACKOFF_WRITES`]
/// writes.
const SLOW_MAX: u32 = 4;
const BACKOFF_WRITES: u32 = 64;

/// Pseudo client IDs for the leader's appends and probes on a follower. No real connection has these numbers.
const LEADER: ConnectionId = ConnectionId(u64::MAX);
const PROBING_LEADER: ConnectionId = ConnectionId(u64::MAX - 1);

/// Detects that only one client is active and that syncs are quick.
#[derive(Debug, Default)]
pub struct SingleWriterDetector {
    last: Option<ConnectionId>,
    streak: u32,
    slow: u32,
    avoided: u32,
}

impl SingleWriterDetector {
    /// A statement of this client begins.
    pub fn handle_request(&mut self, conn: ConnectionId) {
        self.streak = if self.last == Some(conn) { self.streak.saturating_add(1) } else { 0 };
        self.last = Some(conn);
    }

    /// Called when this follower stores entries. The leader counts as a client.
    pub fn handle_append(&mut self) {
        self.handle_request(LEADER);
    }

    /// Called when this follower rejects an append, such as a read-index probe. That answer needs no disk,
    /// and more probes may follow, so the loop thread must not be blocked in a sync.
    pub fn handle_probe(&mut self) {
        self.handle_request(PROBING_LEADER);
    }

    /// Whether the loop thread should write the next commit.
    pub fn should_write_inline(&mut self) -> bool {
        if self.slow >= SLOW_MAX {
            self.slow = 0;
            self.avoided = BACKOFF_WRITES;
        }
        self.avoided = self.avoided.saturating_sub(1);
        self.avoided == 0 && self.streak >= STREAK
    }

    /// A write begins. It counts as slow until its duration is known: after a takeover it stays unknown.
    fn handle_began(&mut self) {
        self.slow += 1;
    }

    fn handle_synced(&mut self, took: Duration) {
        if took < QUICK {
            self.slow = 0;
        }
    }
}

/// Writes a commit between two steps of the event loop. `None`: it took long, and another thread has taken
/// the loop over.
pub fn run(
    handle: &LoopHandle,
    mut event_loop: Box<EventLoop>,
    poller: Box<Poller>,
    work: DiskWork,
) -> Option<(Box<EventLoop>, Box<Poller>)> {
    let shared_writer = Arc::clone(&event_loop.log_writer.shared_writer);
    let Some(mut held) = shared_writer.try_lock() else {
        event_loop.log_writer.send(work);
        return Some((event_loop, poller));
    };
    let clock = event_loop.clock;
    let requester = event_loop.log_writer.requester.clone();
    let began = event_loop.clock.now();
    event_loop.single_writer.handle_began();
    handle.parked.block_in_place(
        event_loop,
        poller,
        work,
        |event_loop, work| event_loop.log_writer.send(work),
        |work, _| {
            let reports: RefCell<Vec<DiskDone>> = RefCell::default();
            let outcome =
                log_writer::perform(&mut held, vec![work], began, &|done| reports.borrow_mut().push(done));
            let mut reports = reports.into_inner();
            match outcome {
                Ok(WorkOutcome::Worked { prepare: true }) => requester.give(),
                Ok(_) => {}
                Err(owed) => reports.extend(owed),
            }
            (held, reports)
        },
        |event_loop, (held, reports)| {
            // Report before `held` is released: otherwise the log writer's thread could report later work
            // earlier.
            let Some(event_loop) = event_loop else {
                return reports.into_iter().for_each(|done| handle.deliver(Message::Disk(done)));
            };
            event_loop.single_writer.handle_synced(clock.now().since(began));
            reports.into_iter().for_each(|done| event_loop.step(Message::Disk(done)));
            drop(held);
        },
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BACKOFF_WRITES, STREAK, SingleWriterDetector};
    use crate::engine::ConnectionId;

    fn alone() -> SingleWriterDetector {
        let mut single_writer = SingleWriterDetector::default();
        (0..=STREAK).for_each(|_| single_writer.handle_request(ConnectionId(1)));
        single_writer
    }

    #[test]
    fn one_request_of_another_client_is_company_for_a_while() {
        let mut single_writer = alone();
        assert!(single_writer.should_write_inline());
        single_writer.handle_request(ConnectionId(2));
        for _ in 0..STREAK {
            single_writer.handle_request(ConnectionId(1));
            assert!(!single_writer.should_write_inline());
        }
        single_writer.handle_request(ConnectionId(1));
        assert!(single_writer.should_write_inline());
    }

    #[test]
    fn a_disk_that_is_slow_again_and_again_is_left_to_the_disk_thread_for_a_while() {
        let mut single_writer = alone();
        for _ in 0..3 {
            single_writer.handle_began();
            single_writer.handle_synced(Duration::from_millis(5));
        }
        single_writer.handle_began();
        single_writer.handle_synced(Duration::from_micros(100));
        for _ in 0..4 {
            assert!(single_writer.should_write_inline());
            // Taken over: the duration of the sync stays unknown.
            single_writer.handle_began();
        }
        let avoided = (0..1000).take_while(|_| !single_writer.should_write_inline()).count();
        assert_eq!(avoided, BACKOFF_WRITES as usize - 1);
    }
}
