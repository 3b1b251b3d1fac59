//! Features in combination, where a shortcut around SQLite would give wrong data.

use super::*;

fn commit(database: &Database, conn: &mut SqlConn, sql: &str) {
    exec(conn, sql);
    database.commit_to(database.head_seq());
}

fn numbers(count: usize) -> String {
    format!("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})")
}

fn query_kept(conn: &mut SqlConn, stmt: u32, params: &[Param<'_>]) -> Vec<Vec<Decoded>> {
    let outcome = done(start(conn, Sql::Query { stmt, params: OwnedParams::new(params) }));
    messages(&outcome).into_iter().flat_map(|(_, rows, _)| rows).collect()
}

#[test]
fn an_overtaken_insert_keeps_a_full_text_index_sound() {
    let (database, mut conn) = with_table();
    let mut other = open(&database, 2);
    exec(&mut other, "CREATE VIRTUAL TABLE f USING fts5(a)");
    commit(&database, &mut other, &"INSERT INTO f VALUES('apple');".repeat(14));
    assert_eq!(query(&mut conn, "SELECT count(*) FROM f('apple')"), [integer(14)]);
    exec(&mut conn, "BEGIN; CREATE TABLE IF NOT EXISTS t(a)");
    commit(&database, &mut other, &"INSERT INTO f VALUES('banana');".repeat(2));
    exec(&mut conn, "INSERT INTO f VALUES('cherry')");
    commit(&database, &mut conn, "COMMIT");
    exec(&mut other, "INSERT INTO f(f) VALUES('integrity-check')");
    assert_eq!(query(&mut other, "SELECT count(*) FROM f('apple OR banana OR cherry')"), [integer(17)]);
}

#[test]
fn a_statement_that_fails_after_a_change_of_the_schema_does_not_run_again() {
    let (database, mut conn) = with_table();
    let trigger = "CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT * FROM f(old.b); END";
    exec(&mut conn, "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO t VALUES(1, '(')");
    commit(&database, &mut conn, trigger);
    prepare(&mut conn, 0, "SELECT 1");
    commit(&database, &mut open(&database, 2), "CREATE TABLE unrelated(a)");
    exec(&mut conn, "BEGIN");
    assert_eq!(refused(&mut conn, "DELETE FROM t WHERE a = 1").0, 1);
}

#[test]
fn a_statement_that_fits_the_newest_schema_runs_although_the_last_one_seen_did_not_fit() {
    let (database, mut conn) = with_table();
    prepare(&mut conn, 0, "INSERT INTO t VALUES(1, 2)");
    commit(&database, &mut conn, "ALTER TABLE t ADD c; PRAGMA foreign_keys = 1");
    commit(&database, &mut open(&database, 2), "DROP TABLE t; CREATE TABLE t(a, b)");
    let outcome = done(start(&mut conn, Sql::Exec { stmt: 0, params: OwnedParams::default() }));
    assert_eq!(outcome.reply, Some(Reply::Result { last_insert_id: 1, rows_affected: 1 }));
}

#[test]
fn the_tables_of_a_rolled_back_transaction_are_forgotten_beside_a_large_view() {
    // With the stack of a test's thread, the schema would be read again for its depth.
    crate::runtime::os::threads::start_for_sql("test", roll_back_large_schema).unwrap().join().unwrap();
}

fn roll_back_large_schema() {
    let (database, mut conn) = with_table();
    let view = format!("CREATE VIEW v AS SELECT CASE a {} END FROM t", "WHEN 1 THEN 2 ".repeat(1100));
    exec(&mut conn, &format!("BEGIN; CREATE TABLE x(a); CREATE TABLE y(a); {view}"));
    refused(&mut conn, "INSERT INTO t VALUES('no number', 1)");
    exec(&mut conn, "ROLLBACK");
    let mut other = open(&database, 2);
    commit(&database, &mut other, &format!("CREATE TABLE y(a); CREATE TABLE x(a); {view}"));
    commit(&database, &mut conn, "INSERT INTO x VALUES(7)");
    assert_eq!(query(&mut other, "SELECT a FROM x"), [integer(7)]);
}

#[test]
fn a_transaction_on_a_virtual_table_goes_on_after_an_interrupted_query() {
    for module in ["fts5", "rtree"] {
        let (database, mut conn) = with_table();
        commit(&database, &mut conn, &format!("CREATE VIRTUAL TABLE v USING {module}(a, b, c)"));
        exec(&mut conn, "BEGIN; INSERT INTO v VALUES(NULL, 1, 2)");
        let progress = start(&mut conn, query_sql(&format!("{} SELECT i FROM n", numbers(100_000)), &[]));
        assert!(matches!(progress, Progress::Batch { .. }));
        conn.interrupter().interrupt();
        assert_eq!(failure_of(done(conn.resume())), failure::INTERRUPTED);
        let _cleared = conn.interrupter();
        commit(&database, &mut conn, "COMMIT");
        assert_eq!(query(&mut conn, "SELECT count(*) FROM v"), [integer(1)]);
    }
}

/// Runs a statement whose interrupt arrives just after its request has begun.
fn step_interrupted(conn: &mut SqlConn, sql: &str) -> Result<(), i32> {
    let id = conn.conn.prepare(sql.as_bytes(), true).unwrap().id.unwrap();
    conn.interrupter().interrupt();
    let outcome = conn.step(id);
    let _cleared = conn.interrupter();
    conn.end_run(id);
    conn.conn.finalize(id);
    outcome.map(drop).map_err(|error| error.code)
}

#[test]
fn a_commit_that_is_interrupted_while_it_writes_an_index_does_not_report_success() {
    let (database, mut conn) = with_table();
    commit(&database, &mut conn, "CREATE VIRTUAL TABLE f USING fts5(a)");
    let words: String = (0..4000).map(|number| format!("{number}{} ", "x".repeat(150))).collect();
    exec(&mut conn, &format!("BEGIN; INSERT INTO f VALUES('{words}')"));
    let outcome = step_interrupted(&mut conn, "COMMIT");
    database.commit_to(database.head_seq());
    let rows = query(&mut open(&database, 2), "SELECT count(*) FROM f");
    assert_eq!((outcome, rows), (Err(9), vec![integer(0)]));
}

#[test]
fn an_insert_that_is_reported_as_interrupted_leaves_no_row_in_its_transaction() {
    let (_database, mut conn) = with_table();
    for _ in 0..1000 {
        exec(&mut conn, "BEGIN");
        let outcome = step_interrupted(&mut conn, "INSERT INTO t VALUES(1, 1)");
        assert_eq!(count(&mut conn), i64::from(outcome.is_ok()));
        if conn.conn.in_transaction() {
            assert_eq!(step_interrupted(&mut conn, "ROLLBACK"), Ok(()));
        }
    }
}

#[test]
fn an_interrupt_stops_a_single_instruction_that_reads_a_whole_table() {
    let (database, mut conn) = with_table();
    commit(&database, &mut conn, &format!("INSERT INTO t {} SELECT i, zeroblob(3000) FROM n", numbers(2000)));
    for sql in ["SELECT count(*) FROM t", "PRAGMA quick_check"] {
        conn.control.begin_read_set();
        let id = conn.conn.prepare(sql.as_bytes(), false).unwrap().id.unwrap();
        conn.interrupter().interrupt();
        assert_eq!(conn.conn.step(id).map_err(|error| error.code), Err(9), "{sql}");
        assert!(conn.control.end_read_set().unwrap().complete().unwrap().len() < 1000, "{sql}");
        conn.conn.discard(id);
        let _cleared = conn.interrupter();
        assert_eq!(count(&mut conn), 2000);
    }
}

#[test]
fn a_repeated_explain_shows_the_schema_as_it_is() {
    let (database, mut conn) = with_table();
    let explain = "EXPLAIN QUERY PLAN SELECT a FROM t WHERE b = 1";
    commit(&database, &mut conn, "CREATE INDEX i ON t(b)");
    prepare(&mut conn, 0, explain);
    let before = query(&mut conn, explain);
    commit(&database, &mut conn, "DROP INDEX i");
    let after = query(&mut open(&database, 2), explain);
    assert_ne!(before, after);
    assert_eq!(query(&mut conn, explain), after);
    assert_eq!(query_kept(&mut conn, 0, &[]), after);
}

#[test]
fn triggers_may_use_virtual_tables_where_clients_write_pages() {
    let database = database();
    database.set_takes_pages(true);
    let mut conn = open(&database, 1);
    exec(&mut conn, "CREATE TABLE t(a); CREATE VIRTUAL TABLE f USING fts4(a)");
    exec(&mut conn, "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO f VALUES(new.a); END");
    commit(&database, &mut conn, "INSERT INTO t VALUES('word')");
    assert_eq!(query(&mut conn, "SELECT count(*) FROM f WHERE a MATCH 'word'"), [integer(1)]);
    assert_eq!(query(&mut conn, "PRAGMA cell_size_check"), [integer(1)]);
}

#[test]
fn a_cached_query_of_a_view_that_now_shows_the_header_conflicts_with_growth() {
    let (database, mut conn) = with_table();
    commit(&database, &mut conn, "CREATE VIEW v AS SELECT a FROM t");
    query(&mut conn, "SELECT * FROM v");
    commit(&database, &mut conn, "DROP VIEW v; CREATE VIEW v AS SELECT * FROM pragma_page_count");
    exec(&mut conn, "BEGIN");
    query(&mut conn, "SELECT * FROM v");
    commit(&database, &mut open(&database, 2), "INSERT INTO t VALUES(1, zeroblob(20000))");
    assert_eq!(refused(&mut conn, "INSERT INTO t VALUES(2, 2)").0, 517);
}

#[test]
fn a_connection_whose_rollback_fails_is_closed_and_frees_the_write_lock() {
    use crate::runtime::sql::work::{SqlDone, SqlWork, execute};

    let lost = LostTransaction { failure: failure::LOCKED, reported: false };
    for request in [
        SqlRequest::Client(exec_sql("ROLLBACK", &[])),
        SqlRequest::Rollback { lost, failed: false, cancels: false },
    ] {
        let (database, mut conn) = with_table();
        exec(&mut conn, "BEGIN; INSERT INTO t VALUES(1, 1)");
        assert_eq!(refused(&mut conn, "ROLLBACK TO missing").0, 1);
        assert_eq!(conn.failed_rollback(), None);
        // As if an extension had called `sqlite3_interrupt` while it keeps a statement running.
        let [_kept, aborted] = [(); 2].map(|()| {
            let id = conn.conn.prepare(b"SELECT a FROM t", false).unwrap().id.unwrap();
            conn.conn.step(id).unwrap();
            id
        });
        conn.conn.abort(aborted);
        let done =
            execute(SqlWork::Run { conn: crate::engine::ConnectionId(1), sql: Box::new(conn), request });
        assert!(matches!(done, SqlDone::Broken { .. }));
        assert_eq!((database.lock_holder(), database.head_seq()), (None, database.committed_seq()));
    }
}

#[test]
fn pages_that_are_erased_beyond_the_limit_are_restored_reused_and_committed_as_in_plain_sqlite() {
    let content =
        "SELECT count(*) || ' ' || total(length(b)) || ' ' || total(length(replace(hex(b), '0', ''))) FROM t";
    for (vacuum, script) in ["NONE", "FULL"].into_iter().flat_map(|vacuum| {
        [
            "DELETE FROM t",
            "BEGIN; DELETE FROM t; ROLLBACK",
            "BEGIN; SAVEPOINT s; DROP TABLE t; ROLLBACK TO s; DELETE FROM t WHERE rowid = 1; COMMIT",
            // The last overflow page of each new row is all zeros, and in use.
            "BEGIN; DELETE FROM t; INSERT INTO t SELECT zeroblob(9000) FROM json_each('[1,2,3,4,5,6,7,8]'); COMMIT",
        ]
        .map(|script| (vacuum, script))
    }) {
        let database = database();
        let plain = rusqlite::Connection::open_in_memory().unwrap();
        let mut conn = open(&database, 1);
        // As if SQLite were built with it: a client's PRAGMA would lift the limit.
        conn.conn.run_cached(b"PRAGMA secure_delete = ON").unwrap();
        let fill = format!(
            "PRAGMA cache_size = 10; PRAGMA auto_vacuum = {vacuum}; VACUUM;
             CREATE TABLE t AS {} SELECT printf('%.*c', 20000, 'Z') AS b FROM n",
            numbers(200)
        );
        commit(&database, &mut conn, &fill);
        database.limit_transactions(1 << 20, crate::base::NodeId(2));
        commit(&database, &mut conn, script);
        plain.execute_batch(&format!("{fill}; {script}")).unwrap();
        for (conn, sql) in [(&mut conn, content), (&mut open(&database, 2), content), (&mut open(&database, 3), "PRAGMA integrity_check")] {
            let expected: String = plain.query_row(sql, [], |row| row.get(0)).unwrap();
            assert_eq!(query(conn, sql)[0][0].1, Value::Text(expected.into()), "{vacuum}: {script}");
        }
    }
}

#[test]
fn after_a_failed_write_to_a_full_text_index_the_next_read_sees_later_commits() {
    let (database, mut conn) = with_table();
    let schema =
        "CREATE TABLE log(a); CREATE VIRTUAL TABLE f USING fts5(a); CREATE TRIGGER g AFTER INSERT ON t BEGIN
                  INSERT INTO f VALUES(new.b); INSERT INTO log SELECT value FROM json_each(new.b); END";
    commit(&database, &mut conn, schema);
    refused(&mut conn, "INSERT INTO t VALUES(1, 'bad')");
    commit(&database, &mut open(&database, 2), "INSERT INTO t VALUES(2, '3')");
    assert_eq!(count(&mut conn), 1);
}

#[test]
fn no_client_changes_like_for_other_databases() {
    let (_database, mut conn) = with_table();
    exec(&mut conn, "CREATE VIRTUAL TABLE r USING rtree(a, b, c); CREATE VIRTUAL TABLE f USING fts5(a)");
    exec(&mut conn, "BEGIN; INSERT INTO r VALUES(1, 1, 2); INSERT INTO f VALUES('x')");
    run(&mut conn, "PRAGMA case_sensitive_like = 1");
    exec(&mut conn, "ROLLBACK; PRAGMA case_sensitive_like = 1");
    assert_eq!(query(&mut conn, "SELECT 'a' LIKE 'A'"), [integer(0)]);
    let (database, mut other) = with_table();
    commit(&database, &mut other, "CREATE TABLE u(a TEXT UNIQUE); INSERT INTO u VALUES('apple')");
    assert_eq!(query(&mut other, "SELECT count(*) FROM u WHERE a LIKE 'Apple%'"), [integer(1)]);
}

#[test]
fn preparing_keeps_foreign_keys_deferred_for_the_next_transaction() {
    let (database, mut conn) = with_table();
    commit(&database, &mut conn, "CREATE TABLE child(a REFERENCES t)");
    exec(&mut conn, "PRAGMA defer_foreign_keys = 1");
    prepare(&mut conn, 0, "BEGIN");
    exec(&mut conn, "BEGIN; INSERT INTO child VALUES(7)");
    assert_eq!(refused(&mut conn, "COMMIT").0, 787);
}

#[test]
fn a_statement_compiles_although_a_virtual_table_is_the_first_to_see_a_new_schema() {
    let (database, mut other) = with_table();
    let schema = "CREATE VIRTUAL TABLE f5 USING fts5(s); CREATE VIRTUAL TABLE f4 USING fts4(s);
        CREATE TRIGGER g0 AFTER UPDATE ON t BEGIN INSERT INTO log VALUES(new.b); END;
        CREATE TRIGGER g1 AFTER UPDATE ON t BEGIN INSERT INTO f4 VALUES(new.b); DELETE FROM f5 WHERE rowid = new.a; END;
        INSERT INTO t VALUES(1, 1)";
    commit(&database, &mut other, schema);
    let mut conn = open(&database, 2);
    assert_eq!(query(&mut conn, "SELECT b FROM t"), [integer(1)]);
    commit(&database, &mut other, "CREATE TABLE log(b)");
    commit(&database, &mut conn, "UPDATE t SET b = 2 WHERE a = 1");
    assert_eq!(query(&mut conn, "SELECT b FROM log"), [integer(2)]);
}
