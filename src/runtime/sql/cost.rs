//! Cost model of statements, from past runs of the same text. It decides whether a statement begins on the loop thread or on an SQL
//! thread.
//!
//! A wrong estimate costs little. A statement that takes longer than expected loses the event loop to another thread, and one that
//! is quicker ends within its first slice. A read that turns out to write continues among the writes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lane::{Estimate, Side};
use crate::base::limits;
use crate::engine::ConnectionId;
use crate::engine::class::StatementClass;
use crate::engine::jobs::Progress;

/// Statements with a longer average go to an SQL thread.
pub const SHORT: Duration = Duration::from_micros(200);

/// Cheaper queries stay on the loop thread: passing one to another thread costs a large part of this time.
const SHARED_MIN: Duration = Duration::from_micros(25);

/// Short queries go to other threads only once this many statements wait for the loop thread.
const BACKLOG_MAX: usize = 8;

/// What earlier runs say about a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    pub estimate: Estimate,
    /// It takes less time than passing it to another thread, or has not run yet.
    pub is_short: bool,
    /// Its last result took more than one message. The C library waits for the network between those, which leaves
    /// the processors to writers; with smaller results it reads at full speed.
    pub is_large: bool,
}

impl Expected {
    /// For work that runs no statement.
    pub const TRIVIAL: Self = Self { estimate: Estimate::TRIVIAL, is_short: true, is_large: false };

    /// Whether another processor should run this short read, because `backlog` statements wait for the loop thread.
    pub fn overflows(self, backlog: usize) -> bool {
        backlog >= BACKLOG_MAX && self.estimate.side == Side::Reads && self.estimate.cost >= Some(SHARED_MIN)
    }
}

/// Duration of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Elapsed {
    /// Processor time: on a busy machine the clock would include other work. `None` when it was not measured
    /// and the clock shows that the run may have been long.
    pub cpu: Option<Duration>,
    /// Another thread took over the event loop meanwhile.
    pub taken_over: bool,
    /// A whole run might have taken longer.
    pub is_interrupted: bool,
}

/// Costs of the statements that ran before.
#[derive(Debug, Default)]
pub struct StatementCosts {
    running: BTreeMap<ConnectionId, Request>,
    known: BTreeMap<u64, Cost>,
}

/// The statement that a client runs.
#[derive(Clone, Copy, Debug)]
struct Request {
    text: StatementClass,
    rows_bytes: usize,
    /// The processor time of its last part.
    used: Duration,
    /// Its text or an earlier step shows that it needs the write lock, or ends a transaction.
    writes: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    average: Duration,
    /// Number of runs in a row in which the event loop was taken over.
    taken_over: u32,
    is_large: bool,
}

impl StatementCosts {
    /// The client is about to run a request.
    pub fn handle_request(&mut self, conn: ConnectionId, statement: Option<StatementClass>) {
        match statement {
            Some(text) => {
                let writes = text.writes || text.bounds;
                self.running.insert(conn, Request { text, rows_bytes: 0, used: Duration::ZERO, writes })
            }
            None => self.running.remove(&conn),
        };
    }

    /// The expected cost of the client's request, or of the rest of a paused one. One without a statement is short.
    pub fn expected(&self, conn: ConnectionId, holds_lock: bool) -> Expected {
        let Some(Request { text, writes, used, .. }) = self.running.get(&conn) else {
            return Expected::TRIVIAL;
        };
        let known = self.known.get(&text.fingerprint.exact());
        Expected {
            estimate: Estimate {
                side: if holds_lock || *writes { Side::Writes } else { Side::Reads },
                cost: known.map(|known| known.average),
                used: *used,
                text: text.fingerprint.exact(),
                shape: text.fingerprint.shape(),
            },
            is_short: !text.is_long
                && known.is_none_or(|known| known.average <= SHORT && known.taken_over < 2),
            is_large: known.is_some_and(|known| known.is_large),
        }
    }

    /// The client's request ended or paused.
    pub fn handle_ran(&mut self, conn: ConnectionId, spent: Elapsed, progress: &Progress) {
        let Some(request) = self.running.get_mut(&conn) else { return };
        request.writes |= matches!(progress, Progress::NeedsLock { .. });
        request.rows_bytes = request.rows_bytes.saturating_add(progress.rows_bytes());
        request.used = spent.cpu.unwrap_or_default();
        let key = request.text.fingerprint.exact();
        if !self.known.contains_key(&key) {
            if spent.is_interrupted && spent.cpu.is_none_or(|cpu| cpu <= SHORT) {
                return;
            }
            if self.known.len() >= limits::STATEMENT_COSTS_MAX {
                // Forget all costs. Long statements will be measured again.
                self.known.clear();
            }
        }
        let known = self.known.entry(key).or_default();
        if spent.is_interrupted {
            // Otherwise a storm of timeouts would make the longest statements look short.
            known.average = known.average.max(spent.cpu.unwrap_or_default());
            return;
        }
        known.is_large = request.rows_bytes > limits::ROWS_MESSAGE_BYTES;
        if let Some(cpu) = spent.cpu {
            known.average = if known.average.is_zero() { cpu } else { (known.average * 7 + cpu) / 8 };
            if spent.taken_over && cpu > SHORT {
                // One run is enough: it delayed other clients, whatever its average says.
                known.average = known.average.max(cpu);
            }
        }
        known.taken_over = if spent.taken_over { known.taken_over.saturating_add(1) } else { 0 };
    }

    /// The client's connection is closed.
    pub fn forget(&mut self, conn: ConnectionId) {
        self.running.remove(&conn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ConnectionId = ConnectionId(1);

    fn begin(costs: &mut StatementCosts, conn: ConnectionId, sql: &str) -> Expected {
        costs.handle_request(conn, Some(StatementClass::of_text(sql.as_bytes())));
        costs.expected(conn, false)
    }

    fn spent(micros: u64, taken_over: bool) -> Elapsed {
        Elapsed { cpu: Some(Duration::from_micros(micros)), taken_over, is_interrupted: false }
    }

    fn rows(bytes: usize) -> Progress {
        Progress::Batch { messages: vec![0; bytes], read_seq: None }
    }

    /// Runs the statement, and returns what is expected of its next run.
    fn run(costs: &mut StatementCosts, sql: &str, spent: Elapsed) -> Expected {
        begin(costs, A, sql);
        costs.handle_ran(A, spent, &rows(0));
        begin(costs, ConnectionId(2), sql)
    }

    #[test]
    fn the_text_alone_tells_that_some_are_long() {
        let mut costs = StatementCosts::default();
        for sql in ["VACUUM", " create index i ON t(a)", "drop table t", &"SELECT 1;".repeat(9)] {
            assert!(!begin(&mut costs, A, sql).is_short, "{sql}");
        }
        for sql in ["INSERT INTO t VALUES(1)", "SELECT 1; SELECT 2", "BEGIN", ""] {
            assert!(begin(&mut costs, A, sql).is_short, "{sql}");
        }
    }

    #[test]
    fn a_statement_that_was_long_is_long_for_other_clients_too_until_it_is_short_again() {
        let mut costs = StatementCosts::default();
        let first = begin(&mut costs, A, "SELECT slow(?)");
        assert_eq!((first.is_short, first.estimate.cost), (true, None));
        let next = run(&mut costs, "SELECT slow(?)", spent(5_000, true));
        assert_eq!((next.is_short, next.estimate.cost), (false, Some(Duration::from_millis(5))));
        let rest = Estimate { used: Duration::from_millis(5), ..next.estimate };
        assert_eq!((costs.expected(A, false).estimate, next.estimate.used), (rest, Duration::ZERO));
        let runs = (1..100).find(|_| run(&mut costs, "SELECT slow(?)", spent(10, false)).is_short);
        assert!(runs > Some(8));
    }

    #[test]
    fn one_that_waits_rather_than_works_is_long_when_overtaken_twice() {
        let mut costs = StatementCosts::default();
        let runs = [spent(20, true), spent(20, true), spent(20, false), Elapsed::default()];
        assert_eq!(runs.map(|it| run(&mut costs, "SELECT waits()", it).is_short), [true, false, true, true]);
    }

    #[test]
    fn an_interrupted_run_can_only_raise_the_cost() {
        let mut costs = StatementCosts::default();
        let interrupted = |micros| Elapsed { is_interrupted: true, ..spent(micros, false) };
        let runs = [interrupted(1), interrupted(5_000), interrupted(1), interrupted(9_000)];
        let millis =
            runs.map(|it| run(&mut costs, "SELECT slow()", it).estimate.cost.map(|it| it.as_millis()));
        assert_eq!(millis, [None, Some(5), Some(5), Some(9)]);
    }

    #[test]
    fn a_read_is_large_if_all_parts_of_its_last_result_exceed_one_message() {
        let mut costs = StatementCosts::default();
        for (parts, is_large) in [([limits::ROWS_BATCH_BYTES, 10], true), ([0, 10], false)] {
            begin(&mut costs, A, "SELECT * FROM t");
            parts.into_iter().for_each(|bytes| costs.handle_ran(A, spent(5_000, false), &rows(bytes)));
            assert_eq!(begin(&mut costs, A, "SELECT * FROM t").is_large, is_large);
        }
    }

    #[test]
    fn whatever_has_or_needs_the_write_lock_is_among_the_writes() {
        let mut costs = StatementCosts::default();
        for sql in ["DELETE FROM t", "COMMIT", "BEGIN; SELECT 1", "VACUUM"] {
            assert_eq!(begin(&mut costs, A, sql).estimate.side, Side::Writes, "{sql}");
        }
        for sql in ["SELECT 1", "PRAGMA integrity_check", "SELECT 1; DELETE FROM t"] {
            assert_eq!(begin(&mut costs, A, sql).estimate.side, Side::Reads, "{sql}");
            assert_eq!(costs.expected(A, true).estimate.side, Side::Writes, "{sql}");
        }
        costs.handle_ran(A, spent(1, false), &Progress::NeedsLock { changed_from: None });
        assert_eq!(costs.expected(A, false).estimate.side, Side::Writes);
    }

    #[test]
    fn a_backlog_passes_on_queries_that_cost_more_than_passing_them() {
        for (sql, micros, backlog, overflows) in [
            ("SELECT 1", 50, 8, true),
            ("SELECT 1", 50, 7, false),
            ("SELECT 1", 5, 500, false),
            ("DELETE FROM t", 50, 500, false),
        ] {
            let expected = run(&mut StatementCosts::default(), sql, spent(micros, false));
            assert!(expected.is_short);
            assert_eq!(expected.overflows(backlog), overflows, "{sql} {micros} {backlog}");
        }
    }

    #[test]
    fn what_is_known_is_bounded() {
        let mut costs = StatementCosts::default();
        for number in 0..limits::STATEMENT_COSTS_MAX + 10 {
            begin(&mut costs, A, &format!("SELECT {number}"));
            costs.handle_ran(A, spent(1, false), &rows(0));
            assert!(costs.known.len() <= limits::STATEMENT_COSTS_MAX);
        }
        costs.forget(A);
        assert!(costs.running.is_empty());
    }
}
