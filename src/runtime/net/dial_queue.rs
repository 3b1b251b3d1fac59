//! Blocks the threads that dial until `dial_order` gives them their turn.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::dial_order::{DialDecision, DialOrder, DialPurpose};
use crate::base::lock;
use crate::runtime::os::clock::Clock;

/// Interval at which a waiting thread checks the time, and whether its dial is still wanted.
const POLL: Duration = Duration::from_millis(50);

pub(super) struct DialQueue {
    order: Mutex<DialOrder>,
    changed: Condvar,
    clock: Clock,
}

/// A dial, which is removed when this is dropped: the connect function may panic.
struct Queued<'a> {
    queue: &'a DialQueue,
    id: u64,
    connected: Option<&'a str>,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        lock(&self.queue.order).remove(self.id, self.connected, self.queue.clock.now());
        self.queue.changed.notify_all();
    }
}

impl DialQueue {
    pub fn new() -> Self {
        Self { order: Mutex::default(), changed: Condvar::new(), clock: Clock::start() }
    }

    /// Calls `connect` in its turn. `None` if the dial is refused, or is no longer wanted by then.
    pub fn run<T, E>(
        &self,
        (address, purpose): (&str, DialPurpose),
        is_wanted: impl Fn() -> bool,
        connect: impl FnOnce() -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        let id = lock(&self.order).add(address, purpose, self.clock.now());
        let mut queued = Queued { queue: self, id, connected: None };
        if !self.wait(id, is_wanted) {
            return None;
        }
        let result = connect();
        queued.connected = result.is_ok().then_some(address);
        drop(queued);
        Some(result)
    }

    fn wait(&self, id: u64, is_wanted: impl Fn() -> bool) -> bool {
        let mut order = lock(&self.order);
        while is_wanted() {
            match order.poll(id, self.clock.now()) {
                DialDecision::Begin => return true,
                DialDecision::Refuse => return false,
                DialDecision::Wait => {
                    order = self.changed.wait_timeout(order, POLL).unwrap_or_else(PoisonError::into_inner).0
                }
            }
        }
        false
    }
}
