//! Makes reads with large results yield the processor to commits.
//!
//! A commit is many short steps of several threads. On a processor that a read occupies, each step would wait
//! for the end of a time slice. So while clients write, such a read yields its processor at each call of the
//! progress handler.
//!
//! A busy thread of the program may get the processor instead, and keep it for a whole slice. Such losses
//! have a budget, so a read keeps most of its share.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::Time;
use crate::runtime::os::clock::Clock;

/// After a write, another one is expected for this long.
const WRITES_FOR: Duration = Duration::from_millis(10);

/// A thread that keeps the processor for longer is not a step of a commit.
const STEP_MAX: Duration = Duration::from_millis(1);

/// A read may lose at most `1 / LOSS_DIVISOR` of its time to such threads.
const LOSS_DIVISOR: u32 = 5;

/// The time over which those losses are averaged. Occasional losses come from other reads, too.
const LOSS_WINDOW: Duration = Duration::from_millis(50);

/// Tells the threads of long reads whether clients write.
#[derive(Debug)]
pub struct WriteActivity {
    clock: Clock,
    until: AtomicU64,
}

impl WriteActivity {
    /// All times passed to the result must come from `clock`.
    pub fn new(clock: Clock) -> Self {
        Self { clock, until: AtomicU64::new(0) }
    }

    /// A client writes.
    pub fn handle_write(&self, now: Time) {
        self.until.store(now.after(WRITES_FOR).0, Ordering::Relaxed);
    }

    fn is_active(&self, now: Time) -> bool {
        now.0 < self.until.load(Ordering::Relaxed)
    }
}

/// The time that a thread may still lose to busy threads.
#[derive(Debug)]
struct LossBudget {
    /// Its losses so far are within the budget from this time on.
    paid_at: Time,
}

impl LossBudget {
    const FULL: Self = Self { paid_at: Time(0) };

    fn allows(&self, now: Time) -> bool {
        self.paid_at < now.after(LOSS_WINDOW)
    }

    /// The thread yielded its processor at `began`, and has it back `now`.
    fn handle_yielded(&mut self, began: Time, now: Time) {
        // A longer delay means that the whole process was paused.
        let lost = now.since(began).min(LOSS_WINDOW);
        if lost > STEP_MAX {
            self.paid_at = self.paid_at.max(began).after(lost * LOSS_DIVISOR);
        }
    }
}

thread_local! {
    /// The writes to which this thread's statement yields.
    static WRITES: RefCell<Option<Arc<WriteActivity>>> = const { RefCell::new(None) };
    static BUDGET: RefCell<LossBudget> = const { RefCell::new(LossBudget::FULL) };
}

/// Sets the writes to which the next statements of this thread yield.
pub fn yield_to(writes: Option<Arc<WriteActivity>>) {
    WRITES.set(writes);
}

/// SQLite's progress callback.
pub fn handle_progress() {
    WRITES.with_borrow(|writes| {
        let Some(writes) = writes else { return };
        let began = writes.clock.now();
        BUDGET.with_borrow_mut(|budget| {
            if writes.is_active(began) && budget.allows(began) {
                std::thread::yield_now();
                budget.handle_yielded(began, writes.clock.now());
            }
        });
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Clock, LossBudget, Time, WRITES_FOR, WriteActivity};

    /// The number of offers in a simulated second and the time that they lose, if each one loses `lost`.
    fn offers(lost: Duration) -> (u32, Duration) {
        let mut budget = LossBudget::FULL;
        let mut now = Time(0);
        let mut count = 0;
        while now < Time(0).after(Duration::from_secs(1)) {
            now = now.after(Duration::from_micros(50));
            if budget.allows(now) {
                budget.handle_yielded(now, now.after(lost));
                now = now.after(lost);
                count += 1;
            }
        }
        (count, lost * count)
    }

    #[test]
    fn every_step_of_a_commit_gets_the_processor() {
        assert_eq!(offers(Duration::from_micros(50)).0, 10_000);
    }

    #[test]
    fn busy_threads_take_about_a_fifth_of_a_reads_time() {
        for slices in [2, 4, 20] {
            let (count, lost) = offers(Duration::from_millis(slices));
            assert!(count > 1 && lost <= Duration::from_millis(230), "{count} offers lose {lost:?}");
        }
    }

    #[test]
    fn a_pause_of_the_process_is_soon_forgotten() {
        let mut budget = LossBudget::FULL;
        let resumed = Time(0).after(Duration::from_secs(60));
        budget.handle_yielded(Time(0), resumed);
        assert!(budget.allows(resumed));
    }

    #[test]
    fn reads_stop_yielding_soon_after_the_last_write() {
        let writes = WriteActivity::new(Clock::start());
        assert!(!writes.is_active(Time(5)));
        writes.handle_write(Time(5));
        assert!(writes.is_active(Time(6)) && !writes.is_active(Time(5).after(WRITES_FOR)));
    }
}
