//! Queue of one process's provisional writes for one database.
//!
//! Invariants: one group at a time runs statements, one at a time and in the order of arrival. Each waiter gets exactly
//! one order. Whenever groups do not advance, statements ask the leader by themselves, so its timeouts apply as usual.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{SeededBug, has_bug};

/// How long a group accepts new statements. Then it commits, so that other machines can get the write lock.
pub(super) const GROUP_MAX: Duration = Duration::from_millis(20);

/// The longest that a statement waits in this queue, where its busy timeout does not apply. If groups have
/// made no progress for this long, statements do not wait at all.
pub(super) const STALL_MAX: Duration = Duration::from_millis(250);

/// How long grouping is suspended after a failure, so that each statement succeeds or fails by itself.
const PAUSE: Duration = Duration::from_secs(1);

/// Limit for groups that are running or awaiting their commit, each with a connection to the leader. More
/// groups would only be smaller.
pub(super) const GROUPS_MAX: usize = 2;

/// What a statement does next.
#[derive(Debug)]
pub enum Order<T> {
    /// It asks the leader on its own connection.
    Alone,
    /// It asks for the write lock of a new group, and reports to [`Queue::handle_opened`], [`Queue::handle_busy`] or
    /// [`Queue::handle_not_opened`].
    Open,
    /// It runs in this group.
    Run(T),
    /// It fails, since the leader has not granted the write lock in time.
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Free,
    Opening,
    Running { since: Instant },
}

/// `W` stands for a waiting statement, and `T` for a group.
pub struct Queue<W, T> {
    stage: Stage,
    /// At most one for each thread of the program, with the time of its arrival.
    waiting: VecDeque<(W, Instant)>,
    /// Groups that await their commit.
    committing: usize,
    advanced: Instant,
    paused_until: Instant,
    orders: VecDeque<(W, Order<T>)>,
}

impl<W, T> Queue<W, T> {
    pub fn new(now: Instant) -> Self {
        let waiting = VecDeque::new();
        let orders = VecDeque::new();
        Self { stage: Stage::Free, waiting, committing: 0, advanced: now, paused_until: now, orders }
    }

    pub fn is_idle(&self) -> bool {
        self.stage == Stage::Free && self.committing == 0
    }

    pub fn handle_arrival(&mut self, waiter: W, now: Instant) {
        self.waiting.push_back((waiter, now));
        self.handle_timeout(now);
    }

    pub fn handle_opened(&mut self, now: Instant) {
        self.stage = Stage::Running { since: now };
        self.advanced = now;
    }

    /// Another client has the write lock.
    pub fn handle_busy(&mut self) {
        self.stage = Stage::Free;
        self.orders.extend(self.waiting.drain(..).map(|(waiter, _)| (waiter, Order::Busy)));
    }

    pub fn handle_not_opened(&mut self, now: Instant) {
        self.stage = Stage::Free;
        self.paused_until = now + PAUSE;
        self.handle_timeout(now);
    }

    /// Called when the running statement has ended. `group` is `None` if it accepts no more statements.
    /// Returns whether the group was passed to the next waiter. If not, the caller commits it and then calls
    /// [`Self::handle_finished`].
    pub fn handle_statement_end(&mut self, group: Option<T>, now: Instant) -> bool {
        self.advanced = now;
        let has_time = matches!(self.stage, Stage::Running { since } if now < since + GROUP_MAX);
        if let Some(group) = group
            && (has_time || has_bug(SeededBug::EndlessGroup))
            && let Some((next, _)) = self.waiting.pop_front()
        {
            self.orders.push_back((next, Order::Run(group)));
            return true;
        }
        self.stage = Stage::Free;
        self.committing += 1;
        self.handle_timeout(now);
        false
    }

    pub fn handle_finished(&mut self, has_failed: bool, now: Instant) {
        self.committing -= 1;
        if has_failed {
            self.paused_until = now + PAUSE;
        }
        self.handle_timeout(now);
    }

    /// Waiters call this regularly. Early or repeated calls are harmless.
    pub fn handle_timeout(&mut self, now: Instant) {
        let is_paused = now < self.paused_until;
        if !is_paused
            && self.stage == Stage::Free
            && self.committing < GROUPS_MAX
            && let Some((first, _)) = self.waiting.pop_front()
        {
            self.stage = Stage::Opening;
            self.advanced = now;
            self.orders.push_back((first, Order::Open));
        }
        let is_overdue = |since| now >= self.advanced.min(since) + STALL_MAX && !has_bug(SeededBug::NoStall);
        let leaving = self.waiting.iter().take_while(|(_, since)| is_paused || is_overdue(*since)).count();
        self.orders.extend(self.waiting.drain(..leaving).map(|(waiter, _)| (waiter, Order::Alone)));
    }

    pub fn poll_order(&mut self) -> Option<(W, Order<T>)> {
        self.orders.pop_front()
    }
}
