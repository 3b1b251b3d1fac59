//! Writers: the links of this process that write to one database on one leader, and the queue and links of their turns.
//!
//! Invariant: a forked process takes no mutex that a thread of its parent may have held.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::{HIDDEN, Link, idle};
use crate::target::Target;
use crate::trouble::{Trouble, code};
use crate::turn::{Batch, Order, Queue};
use crate::version::Version;

/// How often a statement that waits for another checks on it.
pub(super) const CHECK: Duration = Duration::from_millis(50);

/// How long a turn looks for the leader, to which its statements are connected already.
const CONNECT: Duration = Duration::from_secs(1);

static ALL: Mutex<Vec<Weak<Writers>>> = Mutex::new(Vec::new());

/// The instance of a database, and the term and run of its leader. Within one, a schema cookie stands for one schema.
pub(super) type Lineage = (u64, u64, u64);

pub(super) struct Turn {
    /// The version on which it began.
    pub(super) base: Version,
    /// `None` once its last statement has ended.
    pub(super) batch: Mutex<Option<Batch<Link>>>,
}

type TurnQueue = Queue<SyncSender<Order<Arc<Turn>>>, Arc<Turn>>;

pub(super) struct Writers {
    pid: u32,
    target: Target,
    lineage: Lineage,
    queue: Mutex<TurnQueue>,
    /// Links between two turns. The last one has the newest pages.
    spare: Mutex<Vec<Link>>,
    /// Each statement that writes outside a turn has a clone.
    alone: Arc<()>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Writers {
    /// `None` while another thread looks them up.
    pub(super) fn find(pid: u32, target: &Target, lineage: Lineage) -> Option<Arc<Self>> {
        let mut all = ALL.try_lock().ok()?;
        all.retain(|writers| writers.strong_count() > 0);
        let fits = |it: &Arc<Self>| it.is_of(pid, lineage) && it.target == *target;
        let found = all.iter().filter_map(Weak::upgrade).find(fits);
        found.or_else(|| {
            let (target, queue) = (target.clone(), Mutex::new(Queue::new(Instant::now())));
            let new = Arc::new(Self {
                pid,
                target,
                lineage,
                queue,
                spare: Mutex::default(),
                alone: Arc::default(),
            });
            all.push(Arc::downgrade(&new));
            Some(new)
        })
    }

    pub(super) fn is_of(&self, pid: u32, lineage: Lineage) -> bool {
        (self.pid, self.lineage) == (pid, lineage)
    }

    /// Counts a statement outside turns, until the result is dropped.
    pub(super) fn count_alone(&self) -> Arc<()> {
        Arc::clone(&self.alone)
    }

    /// Passes an event to the queue, and wakes those that get an order.
    pub(super) fn handle<R>(&self, event: impl FnOnce(&mut TurnQueue, Instant) -> R) -> R {
        let mut queue = lock(&self.queue);
        let result = event(&mut queue, Instant::now());
        let orders: Vec<_> = std::iter::from_fn(|| queue.poll_order()).collect();
        drop(queue);
        for (waiter, order) in orders {
            let _waits_until_it_has_one = waiter.send(order);
        }
        result
    }

    /// Waits for a statement's order. The only writer of the process needs no turn.
    pub(super) fn wait_for_order(&self) -> Order<Arc<Turn>> {
        if Arc::strong_count(&self.alone) == 1 && lock(&self.queue).is_idle() {
            return Order::Alone;
        }
        let (waiter, orders) = sync_channel(1);
        self.handle(|queue, now| queue.handle_arrival(waiter, now));
        loop {
            match orders.recv_timeout(CHECK) {
                Ok(order) => return order,
                Err(_) => self.handle(Queue::handle_timeout),
            }
        }
    }

    /// Takes the write lock for a new turn, on behalf of `own`. `None`: that link has to ask by itself.
    pub(super) fn open(&self, own: &mut Link, wait: Duration) -> Result<Option<Arc<Turn>>, Trouble> {
        if let Some(mut link) = self.connected_link(own) {
            // It looks for no other leader: each link has to notice that change by itself.
            let asked = Instant::now();
            match link.begin_by(HIDDEN, wait, || asked).map(|()| link.version()) {
                Ok(Some(base)) if link.turns.lineage() == Some(self.lineage) => {
                    self.handle(Queue::handle_opened);
                    let batch = Mutex::new(Some(Batch::new(link, base.n_pages)));
                    return Ok(Some(Arc::new(Turn { base, batch })));
                }
                Ok(_) => {
                    let _nothing_was_read = link.end();
                }
                Err(trouble) if trouble.code == code::BUSY => {
                    self.keep(link);
                    self.handle(|queue, _| queue.handle_busy());
                    return Err(trouble);
                }
                // Else it would wait for a silent machine as long again.
                Err(_) if !link.is_connected() && asked.elapsed() >= CONNECT => own.drop_connection(),
                Err(_) => {}
            }
        }
        self.handle(Queue::handle_not_opened);
        Ok(None)
    }

    fn connected_link(&self, own: &Link) -> Option<Link> {
        let spare = lock(&self.spare).pop();
        let mut link = match spare.or_else(|| Link::take_from(&mut idle::links(), &self.target)) {
            Some(link) => link,
            None => Link { database: own.database.clone(), ..Link::new(&self.target, self.pid).ok()? },
        };
        link.stop_early_locks();
        if !link.is_connected() {
            link.connect(Instant::now() + CONNECT).ok()?;
        }
        Some(link)
    }

    /// Keeps a link for the next turn.
    pub(super) fn keep(&self, mut link: Link) {
        link.release();
        lock(&self.spare).push(link);
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        let spare = self.spare.get_mut().unwrap_or_else(PoisonError::into_inner);
        spare.drain(..).filter(Link::is_own).for_each(Link::close);
    }
}
