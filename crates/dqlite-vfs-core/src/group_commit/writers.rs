//! Writers: the sessions of this process that write to one database on one leader, and the queue and sessions of their groups.
//!
//! Invariant: a forked process takes no mutex that a thread of its parent may have held.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::{Batch, Order, Queue};
use crate::base::error::{VfsError, code};
use crate::base::lock;
use crate::pages::version::Version;
use crate::session::{LeaderSession, Leadership, PROVISIONAL};
use crate::stubs::target::Target;

/// How often a statement that waits for another checks on it.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a group searches for the leader. Its members are already connected to it.
const CONNECT: Duration = Duration::from_secs(1);

/// How long after a write its process still counts as writing. A worker that writes alone is faster on its
/// own session.
const RECENT: Duration = Duration::from_millis(200);

static ALL: Mutex<Vec<Weak<Writers>>> = Mutex::new(Vec::new());

pub(super) struct Group {
    /// The version on which it began.
    pub(super) base: Version,
    /// `None` once its last statement has ended.
    pub(super) batch: Mutex<Option<Batch<LeaderSession>>>,
}

type GroupQueue = Queue<SyncSender<Order<Arc<Group>>>, Arc<Group>>;

pub(super) struct Writers {
    pid: u32,
    target: Target,
    leadership: Leadership,
    queue: Mutex<GroupQueue>,
    /// Idle sessions for future groups. The last has the newest cached pages.
    spare: Mutex<Vec<LeaderSession>>,
    /// Each statement that writes outside a group has a clone.
    alone: Arc<()>,
    processes: Mutex<RecentProcesses>,
}

/// Tracks the two processes that wrote most recently. Each is identified by a unique number.
#[derive(Default)]
pub(super) struct RecentProcesses {
    last: Option<(u64, Instant)>,
    /// When a process other than the one in `last` last wrote.
    other: Option<Instant>,
}

impl RecentProcesses {
    /// Returns whether another process is writing too.
    pub(super) fn handle_write(&mut self, process: u64, now: Instant) -> bool {
        if let Some((last, at)) = self.last.replace((process, now))
            && last != process
        {
            self.other = Some(at);
        }
        self.other.is_some_and(|at| now < at + RECENT)
    }

    fn has_seen_several(&self) -> bool {
        self.other.is_some()
    }
}

impl Writers {
    /// Finds or creates the writers for a database. Returns `None` instead of waiting if the list is locked.
    pub(super) fn find(pid: u32, target: &Target, leadership: Leadership) -> Option<Arc<Self>> {
        let mut all = ALL.try_lock().ok()?;
        all.retain(|writers| writers.strong_count() > 0);
        let fits = |it: &Arc<Self>| it.is_of(pid, leadership) && it.target == *target;
        let found = all.iter().filter_map(Weak::upgrade).find(fits);
        found.or_else(|| {
            let target = target.clone();
            let queue = Mutex::new(Queue::new(Instant::now()));
            let new = Arc::new(Self {
                pid,
                target,
                leadership,
                queue,
                spare: Mutex::default(),
                alone: Arc::default(),
                processes: Mutex::default(),
            });
            all.push(Arc::downgrade(&new));
            Some(new)
        })
    }

    pub(super) fn is_of(&self, pid: u32, leadership: Leadership) -> bool {
        (self.pid, self.leadership) == (pid, leadership)
    }

    /// Counts a statement outside groups, until the result is dropped.
    pub(super) fn count_alone(&self) -> Arc<()> {
        Arc::clone(&self.alone)
    }

    /// Records a write by a worker, or by this process if `process` is 0. Returns whether another process is
    /// writing too.
    pub(super) fn note_write(&self, process: u64) -> bool {
        lock(&self.processes).handle_write(process, Instant::now())
    }

    /// Passes an event to the queue, and wakes those that get an order.
    pub(super) fn handle<R>(&self, event: impl FnOnce(&mut GroupQueue, Instant) -> R) -> R {
        let mut queue = lock(&self.queue);
        let result = event(&mut queue, Instant::now());
        let orders: Vec<_> = std::iter::from_fn(|| queue.poll_order()).collect();
        drop(queue);
        for (waiter, order) in orders {
            let _waits_until_it_has_one = waiter.send(order);
        }
        result
    }

    /// The queue forgets the group of the running statement, and lets the next one ask for the write lock.
    pub(super) fn give_up_group(&self, pauses: bool) {
        self.handle(|queue, now| {
            queue.handle_statement_end(None, now);
            queue.handle_finished(pauses, now);
        });
    }

    /// Waits for a statement's order. The only writer of the process needs no group.
    pub(super) fn wait_for_order(&self) -> Order<Arc<Group>> {
        if Arc::strong_count(&self.alone) == 1 && lock(&self.queue).is_idle() {
            return Order::Alone;
        }
        self.wait_in_queue()
    }

    pub(super) fn wait_in_queue(&self) -> Order<Arc<Group>> {
        let (waiter, orders) = sync_channel(1);
        self.handle(|queue, now| queue.handle_arrival(waiter, now));
        loop {
            match orders.recv_timeout(POLL_INTERVAL) {
                Ok(order) => return order,
                Err(_) => self.handle(Queue::handle_timeout),
            }
        }
    }

    /// Takes the write lock for a new group, on behalf of `own`. `None`: that session has to ask by itself.
    pub(super) fn open(
        &self,
        own: &mut LeaderSession,
        wait: Duration,
    ) -> Result<Option<Arc<Group>>, VfsError> {
        if let Some(mut session) = self.connected_session() {
            // The deadline has already passed, so this does not search for a new leader. Each session must
            // notice a leader change itself.
            let asked = Instant::now();
            match session.begin_by(PROVISIONAL, wait, || asked).map(|()| session.version()) {
                Ok(Some(base)) if session.leadership() == Some(self.leadership) => {
                    self.handle(Queue::handle_opened);
                    let batch = Mutex::new(Some(Batch::new(session, base.n_pages)));
                    return Ok(Some(Arc::new(Group { base, batch })));
                }
                Ok(_) => {
                    let _nothing_was_read = session.end();
                }
                Err(error) if error.code == code::BUSY => {
                    self.keep(session);
                    self.handle(|queue, _| queue.handle_busy());
                    return Err(error);
                }
                // Otherwise `own` would wait just as long for the same unresponsive machine.
                Err(_) if !session.is_connected() && asked.elapsed() >= CONNECT => own.drop_connection(),
                Err(_) => {}
            }
        }
        self.handle(Queue::handle_not_opened);
        Ok(None)
    }

    fn connected_session(&self) -> Option<LeaderSession> {
        let spare = lock(&self.spare).pop();
        let mut session = match spare.or_else(|| LeaderSession::take_idle(&self.target)) {
            Some(session) => session,
            None => LeaderSession::new(&self.target).ok()?,
        };
        session.stop_early_locks();
        if lock(&self.processes).has_seen_several() {
            session.cache_for_workers();
        }
        if !session.is_connected() {
            session.connect(Instant::now() + CONNECT).ok()?;
        }
        Some(session)
    }

    /// Keeps a session for the next group.
    pub(super) fn keep(&self, mut session: LeaderSession) {
        session.release();
        lock(&self.spare).push(session);
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        let spare = self.spare.get_mut().unwrap_or_else(PoisonError::into_inner);
        spare.drain(..).filter(LeaderSession::is_own).for_each(LeaderSession::close);
    }
}
