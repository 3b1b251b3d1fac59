//! Queue of writers for one database: the order in which connections may take the write lock.
//!
//! Sans-io: time comes in as `now`, decisions go out through [`WriteQueue::poll_effect`].
//!
//! Invariants: at most one holder; waiters are served first come, first served; a waiter is refused only
//! while an explicit transaction or a long statement has the write lock, or after a long pause. The queue runs nothing and does not
//! know SQLite. The lock itself is in the page store; this queue only decides which connection may try next.
//!
//! A transaction that is only expected to write waits for a *reservation*. It is never refused, causes no
//! rollback, and loses the reservation before a writer would be refused because of it.

mod reservation;
mod writers;

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::{Time, limits};
use reservation::{Reservation, ReservationQueue};
use writers::{Writer, Writers};

/// Identifies a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Timeouts of writers and of idle transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// How long a writer waits for an explicit transaction; zero refuses it at once.
    pub wait: Duration,
    /// Whether `wait` was set, and is not the default. It then applies behind a long autocommit statement too.
    pub is_wait_set: bool,
    /// How long a transaction may idle with the write lock while others wait; `None` is forever.
    pub idle: Option<Duration>,
}

/// A decision of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueEffect {
    /// The connection may run its write. No other tries until it is done.
    Grant(ConnectionId),
    /// The write lock is reserved for the connection: [`WriteQueue::run_reservation`] or
    /// [`WriteQueue::end_reservation`] follows.
    Reserved(ConnectionId),
    /// The connection has waited long enough for a reservation, and reads without one.
    NotReserved(ConnectionId),
    /// The connection has kept others waiting for too long without writing, and has lost its reservation.
    Lapsed(ConnectionId),
    /// The connection's busy timeout has passed: its request fails with code 5, `database is locked`.
    Busy(ConnectionId),
    /// The queue has been paused for too long: the connection's request fails.
    Stalled(ConnectionId),
    /// The connection idled with the write lock while others waited: its transaction is rolled back.
    RollBack(ConnectionId),
}

impl QueueEffect {
    /// Whether this answers a waiting connection. Such an effect is void once the connection does not wait.
    fn is_answer_to(self, waiter: ConnectionId) -> bool {
        match self {
            Self::Grant(conn)
            | Self::Reserved(conn)
            | Self::NotReserved(conn)
            | Self::Busy(conn)
            | Self::Stalled(conn) => conn == waiter,
            Self::RollBack(_) | Self::Lapsed(_) => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Nobody,
    /// One statement runs; the write lock is free after it, unless it leaves a transaction open. The time is when
    /// it started; `None` before that, and while a connection is being closed.
    Running(ConnectionId, Option<Time>),
    /// An explicit transaction has the write lock. The time is when it became idle; `None` while a statement
    /// runs.
    Transaction(ConnectionId, Option<Time>),
    /// The write lock is free, but only for this connection's transaction.
    Reserved(ConnectionId, Reservation),
}

/// The queue of writers of one database.
#[derive(Debug)]
pub struct WriteQueue {
    timeouts: Timeouts,
    holder: Holder,
    paused: bool,
    /// When a granted write last ended.
    moved_at: Time,
    writers: Writers,
    reservation_queue: ReservationQueue,
    effects: VecDeque<QueueEffect>,
}

impl WriteQueue {
    /// An empty queue with a free write lock.
    pub fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            holder: Holder::Nobody,
            paused: false,
            moved_at: Time::default(),
            writers: Writers::default(),
            reservation_queue: ReservationQueue::default(),
            effects: VecDeque::new(),
        }
    }

    /// `conn` has a statement that needs the write lock. It gets a grant, now or later, or is refused.
    pub fn handle_request(&mut self, conn: ConnectionId, now: Time) {
        match self.holder {
            Holder::Transaction(owner, _) if owner == conn => {
                self.holder = Holder::Transaction(conn, None);
                self.effects.push_back(QueueEffect::Grant(conn));
            }
            // The statement may need no write lock after all, as for a temporary table.
            Holder::Reserved(owner, ref mut reservation) if owner == conn => {
                reservation.set_idle(None);
                self.effects.push_back(QueueEffect::Grant(conn));
            }
            Holder::Transaction(..) if self.timeouts.wait.is_zero() => self.refuse(conn),
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) | Holder::Reserved(..) => {
                self.enqueue(conn, None, now);
            }
        }
    }

    /// Like [`Self::handle_request`], for a connection that waits no longer than `wait`, whatever has the
    /// write lock. If it is refused and soon tries again, it gets back its position in the queue.
    pub fn handle_request_within(&mut self, conn: ConnectionId, wait: Option<Duration>, now: Time) {
        let owns = matches!(self.holder, Holder::Transaction(owner, _) if owner == conn);
        let Some(wait) = wait.filter(|wait| !owns && *wait < self.timeouts.wait) else {
            return self.handle_request(conn, now);
        };
        self.enqueue(conn, Some(now.after(wait)), now);
    }

    fn enqueue(&mut self, conn: ConnectionId, gives_up_at: Option<Time>, now: Time) {
        self.writers.push(Writer { conn, deadline: now.after(self.timeouts.wait), gives_up_at }, now);
        self.grant_next();
    }

    /// Whether `conn` may ask for a reservation. A busy timeout of zero disables reservations, since no
    /// writer is then supposed to wait.
    pub fn may_reserve(&self, conn: ConnectionId) -> bool {
        !self.timeouts.wait.is_zero() && self.holder() != Some(conn)
    }

    /// The transaction of `conn` is about to read, and is expected to write later.
    pub fn handle_reservation_request(&mut self, conn: ConnectionId, now: Time) {
        self.reservation_queue.push(conn, now);
        self.grant_next();
    }

    pub fn is_reserved_by(&self, conn: ConnectionId) -> bool {
        matches!(self.holder, Holder::Reserved(owner, _) if owner == conn)
    }

    /// Starts or resumes the clock of the reservation of `conn`, if it has one.
    pub fn run_reservation(&mut self, conn: ConnectionId, now: Time) {
        if let Some(reservation) = self.reservation_of(conn) {
            reservation.run(now);
        }
    }

    /// The reply to `conn` `waits` for the cluster, or is sent. Only then does its transaction or reservation idle.
    pub fn handle_reply(&mut self, conn: ConnectionId, waits: bool, now: Time) {
        match &mut self.holder {
            Holder::Transaction(owner, idle_since) if *owner == conn => *idle_since = (!waits).then_some(now),
            Holder::Reserved(..) if waits => self.stop_reservation(conn, now),
            Holder::Reserved(..) => self.run_reservation(conn, now),
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) => {}
        }
    }

    /// Stops the clock of the reservation of `conn` while its reply waits for the cluster.
    pub fn stop_reservation(&mut self, conn: ConnectionId, now: Time) {
        if let Some(reservation) = self.reservation_of(conn) {
            reservation.stop(now);
        }
    }

    /// Ends the reservation of `conn`, if it has one.
    pub fn end_reservation(&mut self, conn: ConnectionId) {
        if self.is_reserved_by(conn) {
            self.holder = Holder::Nobody;
            self.grant_next();
        }
    }

    fn reservation_of(&mut self, conn: ConnectionId) -> Option<&mut Reservation> {
        match &mut self.holder {
            Holder::Reserved(owner, reservation) if *owner == conn => Some(reservation),
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) | Holder::Reserved(..) => None,
        }
    }

    /// `conn` starts the statement for which it has received a grant.
    pub fn handle_started(&mut self, conn: ConnectionId, now: Time) {
        if self.holder == Holder::Running(conn, None) {
            self.holder = Holder::Running(conn, Some(now));
        }
    }

    /// `conn` starts a statement that needs no grant; if it has the write lock, it is not idle any more.
    pub fn handle_activity(&mut self, conn: ConnectionId) {
        match &mut self.holder {
            Holder::Transaction(owner, idle_since) if *owner == conn => *idle_since = None,
            Holder::Reserved(owner, reservation) if *owner == conn => reservation.set_idle(None),
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) | Holder::Reserved(..) => {}
        }
    }

    /// The statement of `conn` ended; `holds_lock` says whether the connection still has the write lock.
    pub fn handle_done(&mut self, conn: ConnectionId, holds_lock: bool, now: Time) {
        if self.writers.take_granted(conn).is_some() {
            self.moved_at = now;
        }
        match self.holder {
            Holder::Running(owner, _) | Holder::Transaction(owner, _) if owner == conn => {
                self.holder = if holds_lock { Holder::Transaction(conn, Some(now)) } else { Holder::Nobody };
            }
            // The statement did not look like a write, and took the free write lock without a grant.
            Holder::Nobody | Holder::Running(..) | Holder::Reserved(..) if holds_lock => {
                self.holder = Holder::Transaction(conn, Some(now));
            }
            Holder::Reserved(owner, ref mut reservation) if owner == conn => reservation.set_idle(Some(now)),
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) | Holder::Reserved(..) => {}
        }
        if holds_lock && self.timeouts.wait.is_zero() {
            // With a timeout of zero, waiters are refused as soon as a transaction has the write lock.
            while let Some(conn) = self.writers.refuse_first() {
                self.refuse(conn);
            }
        }
        self.grant_next();
    }

    /// The page store refused a write of `conn`, with or without a grant. If another connection has the write
    /// lock, `taken` is that one, and whether it is idle in a transaction. `conn` keeps waiting; if it waited
    /// before, with its old place and deadline.
    pub fn handle_refused(&mut self, conn: ConnectionId, taken: Option<(ConnectionId, bool)>, now: Time) {
        let granted = self.writers.take_granted(conn);
        let idles = matches!(self.holder, Holder::Transaction(_, Some(_)));
        match taken {
            // The idle time counts from the transaction's own last statement, however often others try.
            Some((owner, true)) if idles && self.holder() == Some(owner) => {}
            Some((owner, true)) => self.holder = Holder::Transaction(owner, Some(now)),
            Some((owner, false)) if matches!(self.holder, Holder::Transaction(it, _) if it == owner) => {
                self.handle_activity(owner);
            }
            Some((owner, false)) if matches!(self.holder, Holder::Running(it, _) if it == owner) => {}
            Some((owner, false)) => self.holder = Holder::Running(owner, Some(now)),
            None if self.holder() == Some(conn) => self.holder = Holder::Nobody,
            None => {}
        }
        let Some(writer) = granted else { return self.handle_request(conn, now) };
        if matches!(self.holder, Holder::Transaction(..)) && self.timeouts.wait.is_zero() {
            return self.refuse(conn);
        }
        self.writers.put_back(writer);
        self.grant_next();
    }

    /// `conn` is being closed: its write lock will be free soon, so no waiter is refused because of it.
    pub fn handle_closing(&mut self, conn: ConnectionId) {
        if matches!(self.holder, Holder::Transaction(owner, _) if owner == conn) {
            self.holder = Holder::Running(conn, None);
        }
    }

    /// `conn` is closed, or its request was withdrawn: it neither waits nor has the write lock.
    pub fn handle_gone(&mut self, conn: ConnectionId) {
        self.forget_request(conn);
        self.effects.retain(|effect| *effect != QueueEffect::RollBack(conn));
        match self.holder {
            Holder::Running(owner, _) | Holder::Transaction(owner, _) | Holder::Reserved(owner, _)
                if owner == conn =>
            {
                self.holder = Holder::Nobody;
            }
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) | Holder::Reserved(..) => {}
        }
        self.grant_next();
    }

    /// The waiting request of `conn` was cancelled. If the connection has the write lock, it keeps it.
    pub fn handle_withdrawn(&mut self, conn: ConnectionId, now: Time) {
        self.forget_request(conn);
        match self.holder {
            Holder::Running(owner, _) | Holder::Reserved(owner, _) if owner == conn => {
                self.holder = Holder::Nobody
            }
            Holder::Transaction(owner, None) if owner == conn => {
                self.holder = Holder::Transaction(conn, Some(now));
            }
            Holder::Nobody | Holder::Running(..) | Holder::Transaction(..) | Holder::Reserved(..) => {}
        }
        self.grant_next();
    }

    /// While paused there are no new grants: too much is uncommitted, or the disk is full.
    pub fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
        self.grant_next();
    }

    /// Refuses waiters whose deadline has passed while a transaction or a long statement has the write lock, and
    /// rolls back a transaction that idled too long. Early or repeated calls are harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        // Reservations end first. Otherwise a writer could be refused for a lock that nobody holds.
        if let Holder::Reserved(owner, reservation) = self.holder
            && self.reservation_timeout().is_some_and(|end| end <= now)
        {
            if reservation.end().is_some_and(|end| end <= now) {
                self.effects.push_back(QueueEffect::Lapsed(owner));
            }
            self.end_reservation(owner);
        }
        while self.reservation_queue_timeout().is_some_and(|end| end <= now) {
            self.effects.extend(self.reservation_queue.pop().map(QueueEffect::NotReserved));
        }

        self.writers.refuse_short_waiters(now, |conn| self.effects.push_back(QueueEffect::Busy(conn)));
        while self.pause_timeout().is_some_and(|end| end <= now)
            && let Some(conn) = self.writers.refuse_first()
        {
            self.effects.push_back(QueueEffect::Stalled(conn));
        }
        while self.busy_timeout().is_some_and(|end| end <= now)
            && let Some(conn) = self.writers.refuse_first()
        {
            self.refuse(conn);
        }

        if let Some(owner) = self.holder()
            && self.idle_timeout().is_some_and(|end| end <= now)
        {
            // The owner has the lock until its rollback has run. It is no longer idle, so that the rollback
            // is ordered only once.
            self.holder = Holder::Transaction(owner, None);
            self.effects.push_back(QueueEffect::RollBack(owner));
        }
    }

    /// When [`Self::handle_timeout`] has something to do next.
    pub fn poll_timeout(&self) -> Option<Time> {
        Time::earliest([
            self.busy_timeout(),
            self.idle_timeout(),
            self.reservation_timeout(),
            self.reservation_queue_timeout(),
            self.writers.short_wait_timeout(),
            self.pause_timeout(),
        ])
    }

    /// When the first waiter gives up, if only the pause keeps it waiting.
    fn pause_timeout(&self) -> Option<Time> {
        if !self.paused || self.holder != Holder::Nobody {
            return None;
        }
        let deadline = self.writers.first_deadline()?;
        let since = deadline.before(self.timeouts.wait).max(self.moved_at);
        Some(since.after(self.timeouts.wait.max(limits::WRITER_PAUSE_MAX)))
    }

    /// A reservation also ends when a writer has waited for half of its busy timeout, or when a writer's own
    /// shorter timeout expires.
    fn reservation_timeout(&self) -> Option<Time> {
        let Holder::Reserved(_, reservation) = self.holder else { return None };
        let halfway = |deadline: Time| deadline.before(self.timeouts.wait / 2);
        let end = if self.waiting() > 0 { reservation.end() } else { None };
        Time::earliest([end, self.writers.first_deadline().map(halfway), self.writers.short_wait_timeout()])
    }

    fn reservation_queue_timeout(&self) -> Option<Time> {
        let idle = if let Holder::Transaction(_, since) = self.holder { since } else { None };
        self.reservation_queue.poll_timeout(self.timeouts.wait, idle)
    }

    /// When the first waiter is refused, if the holder keeps the write lock.
    fn busy_timeout(&self) -> Option<Time> {
        let deadline = self.writers.first_deadline()?;
        match self.holder {
            Holder::Transaction(..) => Some(deadline),
            Holder::Running(_, Some(since)) if self.timeouts.is_wait_set => {
                Some(deadline.max(since.after(limits::LONG_STATEMENT)))
            }
            Holder::Nobody | Holder::Running(..) | Holder::Reserved(..) => None,
        }
    }

    fn idle_timeout(&self) -> Option<Time> {
        let (_, since) = self.idle_holder()?;
        Some(since.after(self.timeouts.idle?))
    }

    /// Frees the memory of an empty queue: a node may have thousands of idle databases.
    pub fn shrink(&mut self) {
        if self.holder == Holder::Nobody && self.waiting() == 0 {
            self.writers.shrink();
            self.effects.shrink_to_fit();
        }
    }

    /// The next effect, if any.
    pub fn poll_effect(&mut self) -> Option<QueueEffect> {
        self.effects.pop_front()
    }

    /// Number of waiting connections.
    pub fn waiting(&self) -> usize {
        self.writers.waiting() + self.reservation_queue.len()
    }

    /// The connection that has the write lock, or may try to take it.
    pub fn holder(&self) -> Option<ConnectionId> {
        match self.holder {
            Holder::Nobody => None,
            Holder::Running(owner, _) | Holder::Transaction(owner, _) | Holder::Reserved(owner, _) => {
                Some(owner)
            }
        }
    }

    /// The transaction that idles with the write lock while others wait, and since when.
    pub fn idle_holder(&self) -> Option<(ConnectionId, Time)> {
        let Holder::Transaction(owner, Some(since)) = self.holder else { return None };
        (self.writers.waiting() > 0).then_some((owner, since))
    }

    /// Whether a statement outside of an explicit transaction runs or is about to.
    pub fn is_running(&self) -> bool {
        matches!(self.holder, Holder::Running(..))
    }

    /// Whether there are no new grants.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Drops undelivered effects for the connection's old request: they must not reach its next one.
    fn forget_request(&mut self, conn: ConnectionId) {
        self.writers.forget(conn);
        self.effects.retain(|effect| !effect.is_answer_to(conn));
        self.reservation_queue.remove(conn);
    }

    /// Ends the request of `conn`, which does not wait any more.
    fn refuse(&mut self, conn: ConnectionId) {
        self.effects.push_back(QueueEffect::Busy(conn));
    }

    fn grant_next(&mut self) {
        if self.holder != Holder::Nobody || self.paused {
            return;
        }
        if let Some(conn) = self.reservation_queue.take_turn(self.writers.waiting()) {
            self.holder = Holder::Reserved(conn, Reservation::default());
            self.effects.push_back(QueueEffect::Reserved(conn));
        } else if let Some(conn) = self.writers.grant_first() {
            self.holder = Holder::Running(conn, None);
            self.effects.push_back(QueueEffect::Grant(conn));
        }
    }
}

#[cfg(test)]
mod tests;
