//! The speed of a backup: unlimited while nobody writes to the cluster, and otherwise low enough to spare the writers.
//!
//! A thread reads the leader's log indexes over a connection of its own, so that a slow answer never stalls the dump.
//! The limit holds unless the answers show that the log stands still. So it always holds with a leader of the C library,
//! which does not report its indexes.

use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};
use std::time::{Duration, Instant};

use dqlite_formats::protocol::report::{Report, item};
use dqlite_wire::Cluster;

/// The minimum duration of a step beside writers, which limits the rate to 32 MiB/s. A higher rate slows them by more
/// than 10%, and a lower one lets replaced pages pile up in the node's memory.
const STEP_TIME: Duration = Duration::from_millis(31);

/// The pause between two reports. A writer that begins during a backup competes with it for about this long.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long the thread looks for the leader.
const PATIENCE: Duration = Duration::from_secs(10);

/// The thread ends after the last clone is dropped.
#[derive(Clone)]
pub struct Pace(Arc<Shared>);

struct Shared {
    cluster: Cluster,
    /// The thread starts with the first step, so a small backup needs no second connection.
    started: Once,
    writers: Mutex<Writers>,
}

impl Pace {
    pub fn new(cluster: Cluster) -> Self {
        Self(Arc::new(Shared { cluster, started: Once::new(), writers: Mutex::default() }))
    }

    /// Waits until the step that began at this time may end.
    pub fn end_step(&self, began: Instant) {
        self.0.started.call_once(|| {
            let cluster = self.0.cluster.clone();
            let shared = Arc::downgrade(&self.0);
            // Without the thread, the limit stays.
            let _ = dqlite_os::threads::Builder::named("pace").spawn(move || watch(&cluster, &shared));
        });
        let pause = self.0.writers().pause(began, Instant::now());
        dqlite_wire::pause(pause);
    }
}

impl Shared {
    fn writers(&self) -> MutexGuard<'_, Writers> {
        self.writers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Passes the leader's reports on, until the backup or the connection ends.
fn watch(cluster: &Cluster, shared: &Weak<Shared>) -> Option<()> {
    let mut leader = cluster.leader(PATIENCE).ok()?;
    loop {
        let report = leader.node_report().ok()?;
        shared.upgrade()?.writers().handle_report(&report, Instant::now());
        dqlite_wire::pause(INTERVAL);
    }
}

/// What the reports have shown of the cluster's writers.
#[derive(Default)]
struct Writers {
    /// The commit index in the latest report.
    committed: Option<u64>,
    /// The time until which the cluster counts as idle, if no further report comes.
    idle_until: Option<Instant>,
}

impl Writers {
    fn handle_report(&mut self, report: &Report, now: Instant) {
        let before = std::mem::replace(&mut self.committed, report.get(item::COMMIT_INDEX));
        // The last index also shows a write that is stalled, perhaps by this backup.
        let is_idle = before.is_some() && before == report.get(item::LAST_INDEX);
        self.idle_until = is_idle.then(|| now + 2 * INTERVAL);
    }

    /// The pause after a step.
    fn pause(&self, began: Instant, now: Instant) -> Duration {
        if self.idle_until.is_some_and(|until| now < until) {
            return Duration::ZERO;
        }
        STEP_TIME.saturating_sub(now.duration_since(began))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use dqlite_formats::protocol::report::{Report, item};

    use super::{INTERVAL, Writers};

    /// Whether a step pauses after each of these reports, given as the commit index and the last index. `None` is a
    /// report that does not come.
    fn pauses(reports: &[Option<(u64, u64)>]) -> Vec<bool> {
        let mut writers = Writers::default();
        let mut now = Instant::now();
        let step = |indexes: &Option<(u64, u64)>| {
            now += INTERVAL;
            if let Some((committed, last)) = *indexes {
                let mut report = Report::default();
                report.add(item::COMMIT_INDEX, committed);
                report.add(item::LAST_INDEX, last);
                writers.handle_report(&report, now);
            }
            !writers.pause(now, now).is_zero()
        };
        reports.iter().map(step).collect()
    }

    #[test]
    fn a_backup_pauses_only_while_the_log_grows() {
        let reports = [5, 5, 5, 6, 9, 9].map(|index| Some((index, index)));
        assert_eq!(pauses(&reports), [true, false, false, true, true, false]);
    }

    #[test]
    fn a_stalled_write_is_no_idle_cluster() {
        assert_eq!(pauses(&[Some((5, 6)); 3]), [true; 3]);
    }

    #[test]
    fn the_limit_holds_without_recent_indexes() {
        assert_eq!(pauses(&[Some((5, 5)), Some((5, 5)), None, None]), [true, false, false, true]);
        let mut of_c = Writers::default();
        let now = Instant::now();
        for _ in 0..2 {
            of_c.handle_report(&Report::default(), now);
        }
        assert_ne!(of_c.pause(now, now), Duration::ZERO);
    }
}
