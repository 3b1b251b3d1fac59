//! Transactions that are overtaken between their first read and their first write.

use super::*;
use crate::base::Prng;
use crate::base::limits::REFRESH_CPU_MAX;
use crate::pages::ReadCheck;
use crate::runtime::sql::refresh::CPU_MAX;

const WRITE: &str = "INSERT INTO log VALUES(1)";

/// A transaction's connection, and another one that overtakes it.
struct Race {
    database: Arc<Database>,
    first: SqlConn,
    other: SqlConn,
}

impl Race {
    /// `t` has the rows 1 to 3 on one page; `u` and `log` are empty.
    fn new() -> Self {
        Self::on(database())
    }

    fn on(database: Arc<Database>) -> Self {
        CPU_MAX.set(std::time::Duration::MAX);
        let mut race = Self { first: open(&database, 1), other: open(&database, 2), database };
        race.overtake(
            "CREATE TABLE t(a INTEGER PRIMARY KEY, b); CREATE TABLE u(a); CREATE TABLE log(a);
             INSERT INTO t VALUES(1, 0), (2, 0), (3, 0)",
        );
        race
    }

    fn overtake(&mut self, sql: &str) {
        exec(&mut self.other, sql);
        self.database.commit_to(self.database.head_seq());
    }

    /// Whether the transaction may write. Otherwise it must be refused with code 517.
    fn writes(&mut self) -> bool {
        let outcome = run(&mut self.first, WRITE);
        match outcome.reply {
            Some(Reply::Result { .. }) => true,
            Some(Reply::Failure(failure)) if failure == failure::STALE_SNAPSHOT => false,
            other => panic!("{other:?}"),
        }
    }

    fn survives(&mut self, read: &str, change: &str) -> bool {
        exec(&mut self.first, "BEGIN");
        let mut progress = start(&mut self.first, query_sql(read, &[]));
        while let Progress::Batch { .. } = progress {
            progress = self.first.resume();
        }
        self.overtake(change);
        self.writes()
    }

    fn value(&mut self, sql: &str) -> Value {
        query(&mut self.first, sql)[0][0].1.clone()
    }
}

/// Makes the database larger, and changes no page of `t`.
const ELSEWHERE: &str = "INSERT INTO u VALUES(zeroblob(20000))";
const SAME_PAGE: &str = "UPDATE t SET b = 7 WHERE a = 3";

#[test]
fn only_a_real_conflict_is_refused() {
    for (read, change, expected) in [
        ("SELECT b FROM t WHERE a = 1", ELSEWHERE, true),
        ("SELECT b FROM t WHERE a = 1", SAME_PAGE, true),
        ("SELECT count(*) FROM t", SAME_PAGE, true),
        ("SELECT b FROM t, json_each('[1]') WHERE a = value", SAME_PAGE, true),
        ("SELECT b FROM t WHERE a = 3", SAME_PAGE, false),
        ("SELECT b FROM t WHERE a = 3", "UPDATE t SET b = 0.0", false),
        ("SELECT b FROM t WHERE a = 9", "INSERT INTO t VALUES(9, 0)", false),
        ("SELECT b FROM t WHERE a > 1", "INSERT INTO t VALUES(9, 0)", false),
        ("SELECT b FROM t WHERE a > 1", "DELETE FROM t WHERE a = 3", false),
        // These cannot give the same rows again, so their pages decide.
        ("SELECT random() FROM t", ELSEWHERE, true),
        ("SELECT random() FROM t", SAME_PAGE, false),
        ("SELECT zeroblob(300000) FROM t WHERE a = 1", ELSEWHERE, true),
        ("SELECT zeroblob(300000) FROM t WHERE a = 1", SAME_PAGE, false),
        ("SELECT abs(-9223372036854775807 - 1 + b) FROM t WHERE a = 3", ELSEWHERE, true),
        ("SELECT abs(-9223372036854775807 - 1 + b) FROM t WHERE a = 3", SAME_PAGE, false),
        // The header and the schema.
        ("PRAGMA user_version", ELSEWHERE, true),
        ("PRAGMA user_version", "PRAGMA user_version = 1", false),
        ("PRAGMA main.\"page_count\"", ELSEWHERE, false),
        ("SELECT * FROM pragma_page_count", ELSEWHERE, false),
        ("PRAGMA data_version", SAME_PAGE, false),
        ("SELECT b FROM t", "CREATE TABLE v(a)", false),
    ] {
        assert_eq!(Race::new().survives(read, change), expected, "{read}; {change}");
    }
}

#[test]
fn values_that_look_alike_in_a_reply_are_told_apart() {
    for (kind, old, new) in [
        ("TEXT", "CAST(x'610062' AS TEXT)", "CAST(x'610063' AS TEXT)"),
        ("BOOLEAN", "0", "NULL"),
        ("DATETIME", "''", "NULL"),
    ] {
        for (row, expected) in [(1, false), (2, true)] {
            let mut race = Race::new();
            race.overtake(&format!(
                "CREATE TABLE v(a, b {kind}); INSERT INTO v VALUES(1, {old}), (2, {old})"
            ));
            let change = format!("UPDATE v SET b = {new} WHERE a = {row}");
            assert_eq!(race.survives("SELECT * FROM v WHERE a = 1", &change), expected, "{kind}: {change}");
        }
    }
}

#[test]
fn the_row_that_makes_an_exec_fail_counts_as_read() {
    for (change, expected) in [("DELETE FROM t WHERE a = 1", false), (SAME_PAGE, true)] {
        let mut race = Race::new();
        exec(&mut race.first, "BEGIN");
        assert_eq!(failure_of(run(&mut race.first, "SELECT b FROM t WHERE a = 1")), failure::ROWS_IN_EXEC);
        race.overtake(change);
        assert_eq!(race.writes(), expected, "{change}");
    }
}

#[test]
fn ddl_without_effect_holds_while_the_schema_is_the_same() {
    for check in [ReadCheck::On, ReadCheck::Off] {
        for (ddl, change, expected) in [
            ("CREATE TABLE IF NOT EXISTS t(a)", SAME_PAGE, true),
            ("CREATE INDEX IF NOT EXISTS i ON t(b)", ELSEWHERE, true),
            ("DROP TABLE IF EXISTS v", ELSEWHERE, true),
            ("DROP TRIGGER IF EXISTS g", ELSEWHERE, true),
            ("CREATE TABLE IF NOT EXISTS t(a)", "DROP TABLE t", false),
            ("DROP TABLE IF EXISTS v", "CREATE TABLE v(a)", false),
            ("CREATE TEMP TABLE IF NOT EXISTS x AS SELECT * FROM t", ELSEWHERE, false),
        ] {
            let database = database();
            database.set_read_check(check);
            let mut race = Race::on(database);
            race.overtake("CREATE INDEX i ON t(b)");
            assert_eq!(race.survives(ddl, change), expected, "{check:?}: {ddl}; {change}");
        }
    }
}

#[test]
fn pages_that_sqlite_has_cached_count_as_read() {
    let mut race = Race::new();
    query(&mut race.first, "PRAGMA mmap_size = 0");
    count(&mut race.first);
    assert!(!race.survives("SELECT b FROM t WHERE a = 3", SAME_PAGE));
    exec(&mut race.first, "ROLLBACK");
    assert!(race.survives("SELECT b FROM t WHERE a = 1", "UPDATE t SET b = 8 WHERE a = 3"));
}

#[test]
fn hot_pages_count_as_read_in_each_statement() {
    let join = |row: u8| {
        format!(
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000)
             SELECT sum((SELECT b FROM t WHERE a = {row} + i - i)) FROM n"
        )
    };
    for (change, expected) in
        [(SAME_PAGE, false), ("UPDATE t SET b = 7 WHERE a = 2", true), (ELSEWHERE, true)]
    {
        let mut race = Race::new();
        exec(&mut race.first, "BEGIN");
        race.value(&join(1));
        race.value(&join(3));
        race.overtake(change);
        assert_eq!(race.writes(), expected, "{change}");
        exec(&mut race.first, "ROLLBACK");
        assert_eq!(race.value(&join(3)), Value::Integer(if expected { 0 } else { 21_000 }));
    }
}

#[test]
fn a_full_text_query_is_checked_although_it_answers_from_memory() {
    for (word, expected) in [("wanted", false), ("other", true)] {
        let mut race = Race::new();
        race.overtake("CREATE VIRTUAL TABLE f USING fts5(text)");
        let search = "SELECT count(*) FROM f WHERE f MATCH 'wanted'";
        query(&mut race.first, search);
        assert_eq!(race.survives(search, &format!("INSERT INTO f VALUES('{word}')")), expected, "{word}");
    }
}

#[test]
fn each_read_is_checked_by_its_own_pages() {
    let mut race = Race::new();
    exec(&mut race.first, "BEGIN");
    for read in ["SELECT count(*), random() FROM u", "SELECT b FROM t WHERE a = 1", "SELECT random()"] {
        query(&mut race.first, read);
    }
    race.overtake(SAME_PAGE);
    assert!(race.writes());
}

#[test]
fn a_refreshed_transaction_is_on_the_newest_version_and_waits_for_it() {
    let mut race = Race::new();
    exec(&mut race.first, "BEGIN");
    prepare(&mut race.first, 0, "SELECT b FROM t WHERE a = ?");
    done(start(&mut race.first, Sql::Query { stmt: 0, params: OwnedParams::new(&[Param::Integer(1)]) }));
    done(start(&mut race.first, Sql::Finalize { stmt: 0 }));
    exec(&mut race.other, SAME_PAGE);
    let outcome = run(&mut race.first, "UPDATE t SET b = 1 WHERE a = 1");
    assert_eq!((outcome.refreshed, outcome.read_seq), (true, Some(race.database.head_seq())));
    assert_eq!(race.value("SELECT sum(b) FROM t"), Value::Integer(8));
}

#[test]
fn after_a_conflict_the_transaction_keeps_its_version_and_its_savepoints() {
    let mut race = Race::new();
    exec(&mut race.first, "SAVEPOINT outer; SAVEPOINT inner");
    let sum = "SELECT sum(b) FROM t";
    let old = race.database.head_seq();
    race.value(sum);
    exec(&mut race.other, SAME_PAGE);
    let outcome = run(&mut race.first, WRITE);
    assert_eq!((outcome.read_seq, outcome.holds_lock, outcome.refreshed), (Some(old), false, false));
    assert!(!race.writes());
    assert_eq!(race.value(sum), Value::Integer(0));
    exec(&mut race.first, "ROLLBACK TO inner; RELEASE outer");
    assert!(!race.first.conn.in_transaction());
}

#[test]
fn savepoints_deferred_keys_and_counts_of_changes_survive() {
    let mut race = Race::new();
    race.overtake("CREATE TABLE child(a REFERENCES t)");
    exec(&mut race.first, "INSERT INTO u VALUES(1), (2)");
    race.database.commit_to(race.database.head_seq());
    exec(
        &mut race.first,
        "SAVEPOINT a; SAVEPOINT gone; RELEASE gone; SAVEPOINT b; PRAGMA defer_foreign_keys = 1",
    );
    race.value("SELECT b + changes() FROM t WHERE a = 1");
    race.overtake(SAME_PAGE);
    exec(
        &mut race.first,
        "INSERT INTO child VALUES(100 * changes() + 10 * last_insert_rowid() + total_changes())",
    );
    assert_eq!(race.value("SELECT a FROM child"), Value::Integer(222));
    assert_eq!(refused(&mut race.first, "RELEASE gone").1, "no such savepoint: gone");
    exec(&mut race.first, "ROLLBACK TO b; INSERT INTO child VALUES(1)");
    assert!(run(&mut race.first, "RELEASE a").published.is_some());
}

#[test]
fn a_read_that_was_rolled_back_to_a_savepoint_still_counts() {
    let mut race = Race::new();
    exec(&mut race.first, "BEGIN; SAVEPOINT s");
    race.value("SELECT sum(b) FROM t");
    exec(&mut race.first, "ROLLBACK TO s");
    race.overtake(SAME_PAGE);
    assert!(!race.writes());
}

#[test]
fn writes_of_all_kinds_refresh() {
    for write in ["PRAGMA user_version = 3", "CREATE INDEX i ON u(a)", "ANALYZE", "DELETE FROM u"] {
        let mut race = Race::new();
        exec(&mut race.first, "BEGIN; SELECT 1 FROM t WHERE a = 9");
        race.overtake(SAME_PAGE);
        assert!(run(&mut race.first, write).holds_lock, "{write}");
    }
}

#[test]
fn temporary_tables_keep_their_rows() {
    for (within, expected) in [("", true), ("INSERT INTO x SELECT b FROM t WHERE a = 3", false)] {
        let mut race = Race::new();
        exec(&mut race.first, &format!("CREATE TEMP TABLE x(a); INSERT INTO x VALUES(1); BEGIN; {within}"));
        let read = "SELECT count(*) FROM x, t WHERE t.a = 1";
        let before = race.value(read);
        race.overtake(SAME_PAGE);
        assert_eq!((race.writes(), race.value(read)), (expected, before));
    }
}

#[test]
fn of_an_abandoned_query_only_the_rows_that_were_sent_count() {
    for (changed, expected) in [(1, false), (2500, true)] {
        let mut race = Race::new();
        race.overtake(
            "WITH RECURSIVE n(i) AS (SELECT 4 UNION ALL SELECT i + 1 FROM n LIMIT 2500) INSERT INTO t SELECT i, 0 FROM n",
        );
        exec(&mut race.first, "BEGIN");
        let progress = start(&mut race.first, query_sql("SELECT b, zeroblob(200) FROM t", &[]));
        assert!(matches!(progress, Progress::Batch { .. }), "{progress:?}");
        done(race.first.start(SqlRequest::Abandon));
        // The first page changes in both cases.
        race.overtake(&format!(
            "UPDATE t SET b = 5 WHERE a = 2; UPDATE t SET b = 0; UPDATE t SET b = 1 WHERE a = {changed}"
        ));
        assert_eq!(race.writes(), expected);
    }
}

#[test]
fn an_interrupted_read_counts_with_its_rows_so_far() {
    for (change, expected) in [("UPDATE t SET b = 1 WHERE a = 1", false), (SAME_PAGE, true)] {
        let mut race = Race::new();
        exec(&mut race.first, "BEGIN");
        let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
                       SELECT b, zeroblob(200) FROM n CROSS JOIN t WHERE a = 1";
        assert!(matches!(start(&mut race.first, query_sql(endless, &[])), Progress::Batch { .. }));
        race.first.interrupter().interrupt();
        assert_eq!(failure_of(done(race.first.resume())).code, 9);
        let _cleared = race.first.interrupter();
        race.overtake(change);
        assert_eq!(race.writes(), expected);
    }
}

#[test]
fn a_second_run_that_takes_long_is_stopped() {
    let mut race = Race::new();
    let counts = "WITH RECURSIVE n(i) AS (SELECT b FROM t WHERE a = 3 UNION ALL SELECT i FROM n WHERE i > 0)
                  SELECT count(*) FROM n";
    assert!(!race.survives(counts, SAME_PAGE));
    assert_eq!(race.value(counts), Value::Integer(1));
}

#[test]
fn a_second_run_of_few_but_slow_instructions_is_stopped() {
    // The result is the same after the change, which makes each row cost milliseconds.
    let slow = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000)
                SELECT count(hex(zeroblob(b * 200000 + i))) FROM n CROSS JOIN t WHERE a = 3";
    let mut race = Race::new();
    CPU_MAX.set(REFRESH_CPU_MAX);
    assert!(!race.survives(slow, SAME_PAGE));
}

#[test]
fn a_setting_that_changes_results_keeps_earlier_reads_from_running_again() {
    let mut race = Race::new();
    exec(&mut race.first, "BEGIN");
    race.value("SELECT a FROM t WHERE a < 2 LIMIT 1");
    exec(&mut race.first, "PRAGMA reverse_unordered_selects = 1");
    race.overtake("INSERT INTO t VALUES(0, 0)");
    assert!(!race.writes());
}

#[test]
fn too_many_reads_are_forgotten() {
    let mut race = Race::new();
    exec(&mut race.first, &format!("BEGIN; {}", "SELECT 1 FROM t WHERE a = 9;".repeat(5000)));
    race.overtake(ELSEWHERE);
    assert!(!race.writes());
}

#[test]
fn without_a_busy_timeout_each_overtaken_reader_is_refused() {
    let database = database();
    database.set_read_check(ReadCheck::Off);
    assert!(!Race::on(database).survives("SELECT b FROM t", ELSEWHERE));
}

/// A transaction may write exactly if a new one would have read the same.
#[test]
fn random_reads_hold_exactly_if_their_rows_are_unchanged() {
    let mut race = Race::new();
    let mut prng = Prng::for_test(7);
    let mut outcomes = [0; 2];
    race.overtake("CREATE INDEX by_b ON t(b); ALTER TABLE t ADD pad");
    let is_enough = |outcomes: [i32; 2]| outcomes.iter().all(|count| *count > 40);
    for round in 0..1000 {
        if round >= 400 && is_enough(outcomes) {
            break;
        }
        let mut statement = |forms: &[&str]| {
            let form = forms[usize::try_from(prng.below(forms.len() as u64)).unwrap()];
            let pad = format!("zeroblob({})", prng.below(3) * prng.below(3000));
            form.replace("$a", &prng.below(120).to_string())
                .replace("$b", &prng.below(30).to_string())
                .replace("$pad", &pad)
        };
        let reads = [(); 2].map(|()| {
            statement(&[
                "SELECT b, pad FROM t WHERE a = $a",
                "SELECT a FROM t WHERE b = $b",
                "SELECT a, b FROM t WHERE a > $a LIMIT 5",
                "SELECT max(b) FROM t WHERE a < $a",
            ])
        });
        exec(&mut race.first, "BEGIN");
        let before = reads.each_ref().map(|read| query(&mut race.first, read));
        for _ in 0..3 {
            race.overtake(&statement(&[
                "REPLACE INTO t VALUES($a, $b, $pad), ($a + 1, $b, $pad)",
                "UPDATE t SET pad = $pad WHERE b = $b",
                "DELETE FROM t WHERE a = $a",
            ]));
        }
        let holds = reads.each_ref().map(|read| query(&mut race.other, read)) == before;
        assert_eq!(race.writes(), holds, "round {round}: {reads:?}");
        assert_eq!(reads.each_ref().map(|read| query(&mut race.first, read)), before, "round {round}");
        exec(&mut race.first, "COMMIT");
        race.database.commit_to(race.database.head_seq());
        outcomes[usize::from(holds)] += 1;
    }
    assert!(is_enough(outcomes), "{outcomes:?}");
    assert_eq!(race.value("PRAGMA integrity_check"), Value::Text(b"ok".to_vec()));
}
