//! Normal forms, the limits of the table, the trace of a connection, and the rate limit of the slow log.

use std::time::Duration;

use super::normal_form::{TEXT_BYTES_MAX, normalize};
use super::slow_log::LINES_MAX;
use super::table::STATEMENTS_MAX;
use super::{ActivityMonitor, ActivitySettings, CallKind, ConnectionTrace, SlowLog, StatementTable};
use crate::base::log_lines::lines_of;
use crate::base::{Prng, Time, limits};
use crate::codec::client::Failure;
use crate::codec::client::activity::{State, Totals};
use crate::engine::DatabaseId;
use crate::engine::class::StatementClass;
use crate::engine::jobs::Outcome;
use crate::session::Reply;

fn form(sql: impl AsRef<[u8]>) -> String {
    let mut out = String::new();
    normalize(sql.as_ref(), false, &mut out);
    out
}

#[test]
fn values_and_comments_go_and_lists_collapse() {
    for value in
        "7 -7 +.5 7. 1.5e-7 7E7 0x7F 0x7_F 7_000 'it''s' '' x'7f' TRUE null ? ?7 :a $a(b) @a".split(' ')
    {
        assert_eq!(
            form(format!("/* 7 */ UPDATE t1\n\tSET a = {value} ; -- 7")),
            "UPDATE t1 SET a = ?",
            "{value}"
        );
    }
    for (sql, expected) in [
        ("a-1 IS NOT NULL", "a-? IS NOT NULL"),
        ("a IN ( 1,2 , 3 )", "a IN (?, ...)"),
        ("VALUES (1, 'a'),(2, NULL), (-3, ?)", "VALUES (?, ...), ..."),
        ("f(1, a, 2), g(3)", "f(?, a, ?), g(?)"),
        ("a = 'it's secret'", "a = ? ..."),
        ("BEGIN; DELETE FROM t;", "BEGIN; DELETE FROM t"),
        ("[\x1b\n\u{9b}\u{202e}] \x07", r"[\u{1b}\n\u{9b}\u{202e}] \u{7}"),
    ] {
        assert_eq!(form(sql), expected);
    }
}

#[test]
fn the_fast_path_over_lists_changes_no_normal_form() {
    let common = ["1", " -2.5", "?", "?7", "NULL", "'a'", "')'"];
    let rare = [
        "a", "1e-3", "0x1f", "nullx", "'it''s'", "'it's'", "'\0'", "x'00'", "\"q\"", "1 ", "?1.", "(", ")",
        ";", "...", "",
    ];
    let mut random = Prng::for_test(2);
    let mut below = |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
    for round in 0..2000 {
        let mut items = Vec::new();
        for _ in 0..10 {
            let width = if below(8) == 0 { below(4) } else { round % 4 };
            let values: Vec<_> = (0..width.max(1))
                .map(|_| if below(12) == 0 { rare[below(rare.len())] } else { common[below(common.len())] })
                .collect();
            items.push(if width == 0 { values.concat() } else { format!("({})", values.join(",")) });
        }
        let sql = items.join(",");
        // The fast path stops at comments.
        assert_eq!(form(&sql), form(sql.replace(',', ",/**/")), "{sql:?}");
    }
}

#[test]
fn a_double_quoted_word_stays_only_where_it_cannot_be_a_string() {
    for sql in [
        r#"SELECT "t"."a" AS "b", "V" FROM "t" WHERE "V" IS DISTINCT FROM "V""#,
        r#"INSERT INTO "t" ("a", "b") VALUES ("V", "V")"#,
        r#"UPDATE "t" SET "a" = "V""#,
        r#"VACUUM main INTO "V""#,
        r#"VACUUM INTO lower("V")"#,
    ] {
        assert_eq!(form(sql), sql.replace("\"V\"", "\"?\""));
    }
}

#[test]
fn any_bytes_give_one_short_line() {
    assert_eq!(form(format!("SELECT '{}'", "secret ".repeat(9000))), "SELECT ? ...");
    let mut random = Prng::for_test(1);
    let bytes = b"'\"[](),,?1.ex-;/* \n\x1b\xc3\xa9\xff";
    for length in (0..2000).map(|round| if round % 100 == 0 { 20_000 } else { round % 40 }) {
        let sql: Vec<u8> = (0..length)
            .map(|_| bytes[usize::from(random.next_u64().to_le_bytes()[0]) % bytes.len()])
            .collect();
        let form = form(&sql);
        assert!(form.len() <= TEXT_BYTES_MAX + 4 && !form.contains(char::is_control), "{sql:?}");
    }
}

fn call(table: &mut StatementTable, db: u8, sql: &str, total_ns: u64, now: u64) {
    let name = [db; limits::DATABASE_NAME_BYTES_MAX];
    let sql = sql.as_bytes();
    let text = table.text_of(
        (DatabaseId(db.into()), || &name[..]),
        (sql, StatementClass::of_text(sql).fingerprint),
        false,
    );
    table.record(&text.unwrap(), &Totals { calls: 1, total_ns, ..Totals::default() }, Time(now));
}

#[test]
fn each_database_has_its_own_statistics() {
    let mut table = StatementTable::new(true);
    [1, 2, 1, 2].into_iter().for_each(|db| call(&mut table, db, "SELECT 1", 1, 0));
    assert!(table.list().iter().map(|it| it.totals.calls).eq([2, 2]));
}

#[test]
fn a_flood_of_texts_stays_within_4_mib_and_spares_costly_and_frequent_statements() {
    let texts = std::env::var("DQLITE_TEST_TEXTS").map_or(10_000, |count| count.parse().unwrap());
    let mut table = StatementTable::new(true);
    let long = "a".repeat(TEXT_BYTES_MAX);
    call(&mut table, 1, "costly", u64::MAX, 0);
    for number in 0..texts {
        // The last ones fill the table with the longest texts.
        let tail = if number + 2000 < texts { "" } else { &long };
        call(&mut table, 1, &format!("SELECT c{number}{tail}"), number, number);
        if number % 100 == 0 {
            call(&mut table, 1, "frequent", 0, number);
        }
        assert!(tail.is_empty() || table.bytes() < 4 << 20, "{}", table.bytes());
    }
    let list = table.list();
    let calls = |sql| list.iter().find(|it| it.sql == sql).unwrap().totals.calls;
    assert_eq!((calls("costly"), calls("frequent")), (1, texts.div_ceil(100)));
    assert!(list.len() <= STATEMENTS_MAX);
    assert_eq!(table.dropped() + list.len() as u64, texts + 2);
}

#[test]
fn many_slow_statements_are_counted_and_do_not_hide_a_holder() {
    let lines = lines_of(|| {
        let mut log = SlowLog::default();
        (0..100).for_each(|_| log.log_statement(1, format_args!("a"), None, Time(0)));
        log.log_holder(2, format_args!("b"), None, Time(0));
        log.log_statement(3, format_args!("c"), None, Time(0).after(Duration::from_secs(60)));
    });
    assert_eq!(
        lines[LINES_MAX as usize..],
        ["long transaction: connection 2 b", "slow statement: connection 3 c (90 earlier lines omitted)"]
    );
}

#[test]
fn a_table_that_is_off_gives_no_texts_and_takes_no_memory() {
    let mut table = StatementTable::new(false);
    let sql = b"SELECT 1".as_slice();
    let fingerprint = StatementClass::of_text(sql).fingerprint;
    assert!(table.text_of((DatabaseId(1), || b"test".as_slice()), (sql, fingerprint), false).is_none());
    assert!(table.label(b"test", "(pages)").is_none());
    assert_eq!(table.bytes(), 0);
}

/// One connection of a node that keeps statistics.
struct Traced {
    trace: ConnectionTrace,
    monitor: ActivityMonitor,
}

impl Traced {
    fn new() -> Self {
        let monitor = ActivityMonitor::new(ActivitySettings { has_statistics: true, slow: None });
        Self { trace: ConnectionTrace::new(1), monitor }
    }

    fn begin(&mut self, call: CallKind, sql: &str, now: u64) {
        let text = self.monitor.table.label(b"test", sql);
        self.trace.handle_request(call, text, &mut self.monitor.slow_log, Time(now));
    }

    fn end(&mut self, outcome: &Outcome, now: u64) {
        self.trace.handle_outcome(outcome, &mut self.monitor, Time(now));
        let failure = outcome.reply.as_ref().and_then(Reply::failure_code);
        self.trace.handle_end(failure, &mut self.monitor, Time(now));
    }

    /// One counter of each statement, sorted by text.
    fn assert_counts(&self, counter: fn(&Totals) -> u64, expected: &[(&str, u64)]) {
        let list = self.monitor.table.list();
        let mut found: Vec<_> = list.iter().map(|it| (it.sql.as_str(), counter(&it.totals))).collect();
        found.sort_unstable();
        assert_eq!(found, expected);
    }

    /// The statement and the lock's statement, as an administrator sees them.
    fn shown(&self, state: State, holds_lock: bool) -> [String; 2] {
        let mut entry = self.trace.times(state, holds_lock, None, Time(100));
        self.trace.add_texts(&mut entry);
        [entry.sql, entry.lock_sql]
    }
}

fn success() -> Outcome {
    Outcome { reply: Some(Reply::Result { last_insert_id: 0, rows_affected: 0 }), ..Outcome::default() }
}

#[test]
fn a_rejected_statement_is_shown_only_if_it_has_run_before() {
    let mut traced = Traced::new();
    traced.begin(CallKind::Statement, "SELECT a FROM t", 0);
    traced.end(&success(), 1);
    let rejected = Outcome { reply: Some(Reply::Failure(Failure::new(1, "error"))), ..Outcome::default() };
    for sql in ["SELECT a FROM t", "SELECT my secret words"] {
        traced.begin(CallKind::Statement, sql, 2);
        traced.end(&rejected, 3);
    }
    traced.assert_counts(|it| it.errors, &[("(invalid SQL)", 1), ("SELECT a FROM t", 1)]);
}

#[test]
fn the_whole_lock_time_of_a_transaction_goes_to_its_first_statement() {
    let mut traced = Traced::new();
    for (call, sql, now) in [
        (CallKind::Boundary, "BEGIN", 10),
        (CallKind::Statement, "UPDATE", 20),
        (CallKind::Statement, "DELETE", 30),
    ] {
        traced.begin(call, sql, now);
        traced.end(&Outcome { holds_lock: true, ..success() }, now + 1);
    }
    assert_eq!(traced.shown(State::Idle, true), ["DELETE", "UPDATE"]);
    traced.begin(CallKind::Boundary, "COMMIT", 40);
    traced.end(&Outcome { released_lock: true, ..success() }, 50);
    traced.assert_counts(|it| it.lock_held_ns, &[("BEGIN", 0), ("COMMIT", 0), ("DELETE", 0), ("UPDATE", 40)]);
}

#[test]
fn the_lock_time_goes_on_while_a_writer_waits_for_its_client_to_read_rows() {
    let mut traced = Traced::new();
    traced.begin(CallKind::Statement, "DELETE", 10);
    traced.trace.handle_paused(true, &mut traced.monitor, Time(20));
    traced.trace.handle_resumed(&mut traced.monitor.slow_log, Time(45));
    traced.end(&Outcome { released_lock: true, ..success() }, 50);
    traced.assert_counts(|it| it.lock_held_ns, &[("DELETE", 40)]);
    traced.assert_counts(|it| it.total_ns, &[("DELETE", 15)]);
}

#[test]
fn a_query_whose_rows_are_abandoned_ends_without_a_reply() {
    let mut traced = Traced::new();
    traced.begin(CallKind::Statement, "SELECT", 10);
    traced.trace.handle_outcome(&Outcome::default(), &mut traced.monitor, Time(30));
    assert_eq!(traced.trace.request_since(), None);
    traced.assert_counts(|it| it.total_ns, &[("SELECT", 20)]);
}

#[test]
fn a_request_that_is_queued_or_watches_does_not_show_the_statement_before_it() {
    let mut traced = Traced::new();
    traced.begin(CallKind::Statement, "SELECT", 10);
    traced.end(&success(), 20);
    for (state, sql) in [(State::Idle, "SELECT"), (State::Queued, ""), (State::Watching, "")] {
        assert_eq!(traced.shown(state, false), [sql, ""], "{state:?}");
    }
}
