//! A group of SQL threads with one queue, and when it grows.
//!
//! A new thread starts for waiting work in three cases. A processor is free for the group, possibly because
//! its threads wait for the disk. No statement has finished for longer than this group's statements usually
//! take, so the running ones may never end. Or the work has waited too long. Idle threads exit.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use super::pool::{SqlDone, SqlWork, execute};
use super::yielding::{self, WriteActivity};
use crate::base::Time;
use crate::runtime::os::threads;

/// Interval at which the group checks whether waiting work needs another thread.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Statements take longer on shared processors. [`Rules::patience`] grows with that, up to this factor.
const SLOWDOWN_MAX: u32 = 4;

/// Work gets a thread after waiting for this long, or at most twice that. Costs are only estimates: a statement may be
/// short with other parameters, or be interrupted, and must not wait for all the long ones before it.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long an additional thread stays without work.
const IDLE: Duration = Duration::from_secs(5);

/// Work in a queue, and the writes to which it yields.
type Queued = (SqlWork, Option<Arc<WriteActivity>>);

/// Receives the results.
pub(super) type Report = Arc<dyn Fn(SqlDone) + Send + Sync>;

thread_local! {
    static OWN_GROUP: OnceCell<Arc<Shared>> = const { OnceCell::new() };
}

/// Runs `wait`, in which this thread needs no processor.
pub fn while_blocked<R>(wait: impl FnOnce() -> R) -> R {
    let Some(shared) = OWN_GROUP.with(|group| group.get().cloned()) else { return wait() };
    shared.blocked.fetch_add(1, Ordering::Relaxed);
    let result = wait();
    shared.blocked.fetch_sub(1, Ordering::Relaxed);
    result
}

/// Threads that share one queue.
pub(super) struct ThreadGroup {
    rules: Rules,
    work: Sender<Queued>,
    shared: Arc<Shared>,
    receiver: Receiver<Queued>,
    report: Report,
    submitted: u64,
    check: Option<Check>,
    /// Whether the last attempt to start a thread failed.
    refused: bool,
}

/// The next check of waiting work.
#[derive(Clone, Copy)]
struct Check {
    at: Time,
    finished: u64,
    /// No statement has finished and no thread has started since then.
    stalled_since: Time,
    backlog: Backlog,
}

/// The work that had been submitted at some time.
#[derive(Clone, Copy)]
struct Backlog {
    at: Time,
    submitted: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Rules {
    /// The name of the threads.
    pub name: &'static str,
    /// Up to this number, threads start as soon as there is work for them.
    pub usual: usize,
    /// Number of threads that are kept while idle.
    pub kept: usize,
    /// Maximum number of threads. At this limit, work waits for a statement to end.
    pub most: usize,
    /// A statement with a processor of its own is expected to end within this time.
    pub patience: Duration,
}

impl Rules {
    /// Whether waiting work needs a further thread.
    fn wants_thread(self, threads: usize, blocked: usize, stalled: Duration) -> bool {
        let sharing = u32::try_from(threads / self.usual.max(1)).unwrap_or(u32::MAX);
        let is_overdue = stalled >= self.patience * sharing.clamp(1, SLOWDOWN_MAX);
        threads < self.most && (threads.saturating_sub(blocked) < self.usual || is_overdue)
    }
}

#[derive(Default)]
struct Shared {
    threads: AtomicUsize,
    blocked: AtomicUsize,
    finished: AtomicU64,
}

impl ThreadGroup {
    pub(super) fn new(rules: Rules, report: Report) -> Self {
        let (work, receiver) = unbounded();
        Self {
            // A 32-bit process may see more processors than it has address space for stacks.
            rules: Rules { usual: rules.usual.min(rules.most), ..rules },
            work,
            shared: Arc::default(),
            receiver,
            report,
            submitted: 0,
            check: None,
            refused: false,
        }
    }

    pub(super) fn submit(&mut self, work: Queued, now: Time) {
        self.submitted += 1;
        // This value holds a receiver itself, so the channel cannot be closed.
        if self.work.send(work).is_err() {
            log::error!("the SQL threads have ended");
        }
        if self.threads() < self.rules.usual.min(self.running()) {
            self.grow();
        }
        if self.check.is_none() {
            let finished = self.shared.finished.load(Ordering::Acquire);
            let backlog = Backlog { at: now, submitted: self.submitted };
            self.check = Some(Check { at: now.after(CHECK_INTERVAL), finished, stalled_since: now, backlog });
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.check.map(|check| check.at)
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        let Some(check) = self.check.filter(|check| now >= check.at) else { return };
        let finished = self.shared.finished.load(Ordering::Acquire);
        let mut stalled_since = if finished == check.finished { check.stalled_since } else { now };
        let blocked = self.shared.blocked.load(Ordering::Relaxed);
        let threads = self.threads();
        let has_begun = finished + threads as u64 >= check.backlog.submitted;
        let backlog = if has_begun { Backlog { at: now, submitted: self.submitted } } else { check.backlog };
        let is_late = now.since(backlog.at) >= WAIT_MAX && threads < self.rules.most;
        if self.has_waiting()
            && (is_late || self.rules.wants_thread(threads, blocked, now.since(stalled_since)))
        {
            self.grow();
            stalled_since = now;
        }
        self.check = self.has_waiting().then(|| Check {
            at: now.after(CHECK_INTERVAL),
            finished,
            stalled_since,
            backlog,
        });
    }

    pub(super) fn patience(&self) -> Duration {
        self.rules.patience
    }

    fn has_waiting(&self) -> bool {
        self.running() > self.threads()
    }

    pub(super) fn threads(&self) -> usize {
        self.shared.threads.load(Ordering::Acquire)
    }

    fn running(&self) -> usize {
        let finished = self.shared.finished.load(Ordering::Acquire);
        usize::try_from(self.submitted.saturating_sub(finished)).unwrap_or(usize::MAX)
    }

    pub(super) fn grow(&mut self) {
        let added = self.add_thread();
        if let Err(error) = &added
            && !self.refused
        {
            log::warn!("no further SQL thread: {error}");
        }
        self.refused = added.is_err();
    }

    pub(super) fn add_thread(&self) -> std::io::Result<()> {
        let receiver = self.receiver.clone();
        let report = Arc::clone(&self.report);
        let shared = Arc::clone(&self.shared);
        let rules = self.rules;
        shared.threads.fetch_add(1, Ordering::AcqRel);
        let result = threads::start_for_sql(rules.name, move || {
            OWN_GROUP.with(|group| drop(group.set(Arc::clone(&shared))));
            serve(&receiver, &*report, &shared, rules.kept);
        });
        if result.is_err() {
            self.shared.threads.fetch_sub(1, Ordering::AcqRel);
        }
        result.map(drop)
    }
}

fn serve(work: &Receiver<Queued>, report: &dyn Fn(SqlDone), shared: &Shared, kept: usize) {
    loop {
        match work.recv_timeout(IDLE) {
            Ok((work, writes)) => {
                yielding::yield_to(writes);
                let done = execute(work);
                yielding::yield_to(None);
                shared.finished.fetch_add(1, Ordering::AcqRel);
                report(done);
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let leave = shared
                    .threads
                    .fetch_update(Ordering::AcqRel, Ordering::Acquire, |threads| {
                        (threads > kept).then(|| threads - 1)
                    })
                    .is_ok();
                if leave && work.is_empty() {
                    return;
                }
                if leave {
                    // Work has just arrived, and its submitter may have counted this thread, so keep running.
                    shared.threads.fetch_add(1, Ordering::AcqRel);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::SQL_THREADS_MAX;
    use crate::engine::ConnectionId;
    use crate::pages::Database;
    use crate::runtime::sql::SqlConn;

    #[test]
    fn busy_threads_get_company_only_when_they_block_or_overrun() {
        let ms = Duration::from_millis;
        let rules = Rules { name: "", usual: 2, kept: 0, most: 200, patience: ms(16) };
        for (threads, blocked, stalled_ms, grows) in [
            (1, 0, 0, true),
            (2, 0, 15, false),
            (2, 0, 16, true),
            (2, 1, 0, true),
            (9, 7, 0, false),
            (4, 0, 31, false),
            (100, 0, 64, true),
            (200, 200, 1000, false),
        ] {
            assert_eq!(
                rules.wants_thread(threads, blocked, ms(stalled_ms)),
                grows,
                "{threads} {blocked} {stalled_ms}"
            );
        }
    }

    #[test]
    fn no_work_waits_for_all_the_long_statements_before_it() {
        let patience = Duration::from_millis(256);
        let rules = Rules { name: "dqlite-read", usual: 1, kept: 0, most: 8, patience };
        let mut group = ThreadGroup::new(rules, Arc::new(|_| {}));
        // As if this many endless statements had been submitted.
        group.submitted = 9;
        let backlog = Backlog { at: Time(0), submitted: 1 };
        group.check = Some(Check { at: Time(0), finished: 0, stalled_since: Time(0), backlog });
        for (until, threads) in [(patience / 2, 1), (WAIT_MAX * 2, rules.most)] {
            while let Some(now) = group.poll_timeout().filter(|at| *at < Time(0).after(until)) {
                group.handle_timeout(now);
            }
            assert_eq!(group.threads(), threads);
        }
    }

    #[test]
    fn a_thread_is_blocked_only_during_its_wait() {
        let shared = OWN_GROUP.with(|group| Arc::clone(group.get_or_init(Arc::default)));
        let blocked = || shared.blocked.load(Ordering::Relaxed);
        assert_eq!((while_blocked(blocked), blocked()), (1, 0));
    }

    #[test]
    fn more_processors_than_the_limit_give_no_more_threads() {
        let rules = Rules {
            name: "dqlite-read",
            usual: 2 * SQL_THREADS_MAX,
            kept: 1,
            most: SQL_THREADS_MAX,
            patience: CHECK_INTERVAL,
        };
        let mut group = ThreadGroup::new(rules, Arc::new(|_| {}));
        // As if the largest number of threads were busy.
        group.shared.threads.store(SQL_THREADS_MAX, Ordering::Release);
        group.submitted = SQL_THREADS_MAX as u64;
        let sql = Box::new(SqlConn::open(&Database::new(b"test", 4096, 3_040_001), 1).unwrap());
        group.submit((SqlWork::Close { conn: ConnectionId(1), sql }, None), Time(0));
        assert_eq!(group.threads(), SQL_THREADS_MAX);
    }
}
