//! Cost model of statements. It decides where a statement runs: short ones on the loop thread, long reads on
//! threads of their own. Past runs of the same text give the cost.
//!
//! The result is only an estimate. A statement that takes longer than expected loses the event loop to
//! another thread. A long read that turns out to write is restarted on a normal thread.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::limits;
use crate::engine::ConnectionId;
use crate::engine::class::StatementClass;

/// Statements with a longer average go to an SQL thread.
pub const SHORT: Duration = Duration::from_micros(200);

/// This many clients may try a new query on the loop thread at once. If it is long, each of them takes a thread.
const TRIALS_MAX: u32 = 2;

/// Cheaper queries stay on the loop thread: passing one to another thread costs a large part of this time.
const SHARED_MIN: Duration = Duration::from_micros(25);

/// Short queries go to other threads only once this many statements wait for the loop thread.
const BACKLOG_MAX: usize = 8;

/// Expected cost of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementKind {
    /// Shorter than passing it to another thread.
    Short,
    /// Long or unknown; other clients may wait for its end.
    Long,
    /// Long, and writes nothing.
    LongRead(LongRead),
}

/// What earlier runs say about a long read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongRead {
    /// Its last result took more than one message. The C library waits for the network between those, which leaves
    /// the processors to writers; with smaller results it reads at full speed.
    pub is_large: bool,
    /// Its average processor time. `None`: no run has ended yet.
    pub cost: Option<Duration>,
}

/// Duration of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Elapsed {
    /// Processor time: on a busy machine the clock would include other work. `None` when it was not measured
    /// and the clock shows that the run may have been long.
    pub cpu: Option<Duration>,
    /// Another thread took over the event loop meanwhile.
    pub taken_over: bool,
}

/// Costs of the statements that ran before.
#[derive(Debug, Default)]
pub struct StatementCosts {
    /// Running statement of each client, and the bytes of its rows so far.
    running: BTreeMap<ConnectionId, (StatementClass, usize)>,
    known: BTreeMap<u64, Cost>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    average: Duration,
    /// Number of runs in a row in which the event loop was taken over.
    taken_over: u32,
    is_large: bool,
    /// Number of runs that have begun; `None` once the first has ended.
    trials: Option<u32>,
}

impl Cost {
    fn kind(self, text: StatementClass) -> StatementKind {
        let is_crowded = text.is_query && self.trials > Some(TRIALS_MAX);
        if !text.is_long && self.average <= SHORT && self.taken_over < 2 && !is_crowded {
            StatementKind::Short
        } else if text.is_query {
            StatementKind::LongRead(LongRead {
                is_large: self.is_large,
                cost: self.trials.is_none().then_some(self.average),
            })
        } else {
            StatementKind::Long
        }
    }
}

impl StatementCosts {
    /// Expected cost of a request that the client is about to run. One without a `statement` is short.
    pub fn kind(&mut self, conn: ConnectionId, statement: Option<StatementClass>) -> StatementKind {
        match statement {
            Some(text) => self.running.insert(conn, (text, 0)),
            None => self.running.remove(&conn),
        };
        statement.map_or(StatementKind::Short, |text| {
            let known = self.entry(text);
            known.trials = known.trials.map(|trials| trials.saturating_add(1));
            known.kind(text)
        })
    }

    fn entry(&mut self, text: StatementClass) -> &mut Cost {
        let key = text.fingerprint.exact();
        if self.known.len() >= limits::STATEMENT_COSTS_MAX && !self.known.contains_key(&key) {
            // Forget all costs. Long statements will be measured again.
            self.known.clear();
        }
        self.known.entry(key).or_insert(Cost { trials: Some(0), ..Cost::default() })
    }

    /// Expected cost of the rest of a paused request.
    pub fn kind_of_rest(&self, conn: ConnectionId) -> StatementKind {
        let Some((text, _)) = self.running.get(&conn) else { return StatementKind::Short };
        self.known.get(&text.fingerprint.exact()).copied().unwrap_or_default().kind(*text)
    }

    /// The client's short query, if another processor should run it because `backlog` statements wait for the loop thread.
    pub fn overflow(&self, conn: ConnectionId, backlog: usize) -> Option<LongRead> {
        if backlog < BACKLOG_MAX {
            return None;
        }
        let (text, _) = self.running.get(&conn).filter(|(text, _)| text.is_query)?;
        let cost = self.known.get(&text.fingerprint.exact())?.average;
        (cost >= SHARED_MIN).then_some(LongRead { is_large: false, cost: Some(cost) })
    }

    /// The client's request ended or paused, with this many more bytes of rows.
    pub fn handle_ran(&mut self, conn: ConnectionId, spent: Elapsed, rows_bytes: usize) {
        let Some((text, sent)) = self.running.get_mut(&conn) else { return };
        *sent = sent.saturating_add(rows_bytes);
        let text = *text;
        let is_large = *sent > limits::ROWS_MESSAGE_BYTES;
        let known = self.entry(text);
        known.is_large = is_large;
        known.trials = None;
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
    use std::time::Duration;

    use super::{Elapsed, LongRead, SHORT, StatementCosts, StatementKind};
    use crate::base::limits;
    use crate::engine::ConnectionId;
    use crate::engine::class::StatementClass;

    const A: ConnectionId = ConnectionId(1);

    fn read(micros: u64, is_large: bool) -> StatementKind {
        StatementKind::LongRead(LongRead { is_large, cost: Some(Duration::from_micros(micros)) })
    }

    fn text(sql: &str) -> Option<StatementClass> {
        Some(StatementClass::of_text(sql.as_bytes()))
    }

    fn spent(micros: u64, taken_over: bool) -> Elapsed {
        Elapsed { cpu: Some(Duration::from_micros(micros)), taken_over }
    }

    #[test]
    fn the_text_alone_tells_that_some_are_long() {
        let mut costs = StatementCosts::default();
        for sql in ["VACUUM", " create index i ON t(a)", "drop table t", &"SELECT 1;".repeat(9)] {
            assert_ne!(costs.kind(A, text(sql)), StatementKind::Short, "{sql}");
        }
        for sql in ["INSERT INTO t VALUES(1)", "SELECT 1; SELECT 2", "BEGIN", ""] {
            assert_eq!(costs.kind(A, text(sql)), StatementKind::Short, "{sql}");
        }
    }

    #[test]
    fn a_statement_that_was_long_is_long_for_other_clients_too_until_it_is_short_again() {
        let mut costs = StatementCosts::default();
        let query = text("SELECT slow(?)");
        assert_eq!(costs.kind(A, query), StatementKind::Short);
        costs.handle_ran(A, spent(5_000, true), 0);
        assert_eq!(costs.kind_of_rest(A), read(5_000, false));
        let other = ConnectionId(2);
        assert_eq!(costs.kind(other, query), read(5_000, false));
        let mut runs = 0;
        while costs.kind(other, query) != StatementKind::Short {
            costs.handle_ran(other, spent(10, false), 0);
            runs += 1;
            assert!(runs < 100);
        }
        assert!(runs > 8);
    }

    #[test]
    fn one_that_waits_rather_than_works_is_long_when_overtaken_twice() {
        let mut costs = StatementCosts::default();
        for expected in [StatementKind::Short, StatementKind::Short, read(20, false)] {
            assert_eq!(costs.kind(A, text("SELECT waits()")), expected);
            costs.handle_ran(A, spent(20, true), 0);
        }
        costs.handle_ran(A, spent(20, false), 0);
        assert_eq!(costs.kind(A, text("SELECT waits()")), StatementKind::Short);
        costs.handle_ran(A, Elapsed { cpu: None, taken_over: false }, 0);
        assert_eq!(
            costs.kind(A, text("SELECT waits()")),
            StatementKind::Short,
            "nobody knows how long it was"
        );
        assert!(SHORT > Duration::from_micros(20));
    }

    #[test]
    fn a_read_is_large_if_all_parts_of_its_last_result_exceed_one_message() {
        let mut costs = StatementCosts::default();
        let list = text("SELECT * FROM t");
        for (parts, is_large) in [([limits::ROWS_BATCH_BYTES, 10], true), ([0, 10], false)] {
            costs.kind(A, list);
            parts.into_iter().for_each(|bytes| costs.handle_ran(A, spent(5_000, false), bytes));
            assert_eq!(costs.kind(A, list), read(5_000, is_large));
        }
    }

    #[test]
    fn only_two_clients_try_a_new_query_on_the_loop_thread() {
        let mut costs = StatementCosts::default();
        let query = text("SELECT new()");
        let queued = StatementKind::LongRead(LongRead { is_large: false, cost: None });
        let kinds = [1, 2, 3].map(|conn| costs.kind(ConnectionId(conn), query));
        assert_eq!(kinds, [StatementKind::Short, StatementKind::Short, queued]);
        costs.handle_ran(A, spent(10, false), 0);
        assert!((4..100).all(|conn| costs.kind(ConnectionId(conn), query) == StatementKind::Short));
    }

    #[test]
    fn a_backlog_passes_on_queries_that_cost_more_than_passing_them() {
        for (sql, micros, backlog, overflows) in [
            ("SELECT 1", 50, 8, true),
            ("SELECT 1", 50, 7, false),
            ("SELECT 1", 5, 500, false),
            ("DELETE FROM t", 50, 500, false),
        ] {
            let mut costs = StatementCosts::default();
            costs.kind(A, text(sql));
            costs.handle_ran(A, spent(micros, false), 0);
            assert_eq!(costs.kind(A, text(sql)), StatementKind::Short);
            assert_eq!(costs.overflow(A, backlog).is_some(), overflows, "{sql} {micros} {backlog}");
        }
    }

    #[test]
    fn what_is_known_is_bounded() {
        let mut costs = StatementCosts::default();
        for number in 0..limits::STATEMENT_COSTS_MAX + 10 {
            costs.kind(A, text(&format!("SELECT {number}")));
            costs.handle_ran(A, spent(1, false), 0);
            assert!(costs.known.len() <= limits::STATEMENT_COSTS_MAX);
        }
        costs.forget(A);
        assert!(costs.running.is_empty());
    }
}
