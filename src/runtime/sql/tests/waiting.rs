//! Waiting for the write lock does not change what a statement does.

use super::*;

/// Runs a text that must wait for a transaction with this `change`, and succeed.
fn exec_behind(database: &Arc<Database>, conn: &mut SqlConn, change: &str, sql: &str) {
    database.commit_to(database.head_seq());
    let mut holder = open(database, 2);
    exec(&mut holder, &format!("BEGIN IMMEDIATE; {change}"));
    assert!(matches!(start(conn, exec_sql(sql, &[])), Progress::NeedsLock { .. }), "{sql}");
    exec(&mut holder, "COMMIT");
    let reply = done(conn.resume()).reply;
    assert!(matches!(reply, Some(Reply::Result { .. })), "{sql}: {reply:?}");
    database.commit_to(database.head_seq());
}

#[test]
fn the_count_of_changes_survives_a_wait() {
    for sql in [
        "INSERT INTO u VALUES(changes())",
        "BEGIN; INSERT INTO u VALUES(changes())",
        "BEGIN; SELECT 1 FROM u; INSERT INTO u VALUES(changes())",
        "BEGIN IMMEDIATE; INSERT INTO u VALUES(changes())",
        "CREATE TABLE v AS SELECT changes(); INSERT INTO u SELECT * FROM v",
        "CREATE TEMP TABLE x(a); CREATE TEMP TRIGGER g INSERT ON x BEGIN INSERT INTO u VALUES(new.a); END;
         INSERT INTO x VALUES(changes())",
    ] {
        let (database, mut conn) = with_table();
        exec(&mut conn, "CREATE TABLE u(a); INSERT INTO t VALUES(1, 1), (2, 2)");
        exec_behind(&database, &mut conn, "DELETE FROM t", sql);
        assert_eq!(query(&mut conn, "SELECT a FROM u"), [integer(2)], "{sql}");
    }
}

#[test]
fn deferred_foreign_keys_survive_a_wait() {
    for sql in ["BEGIN IMMEDIATE; DELETE FROM c WHERE id = 1; DELETE FROM c; COMMIT", "DELETE FROM c"] {
        for change in ["", "CREATE TABLE u(a)"] {
            let (database, mut conn) = with_table();
            exec(&mut conn, "CREATE TABLE c(id INTEGER PRIMARY KEY, up REFERENCES c ON DELETE RESTRICT)");
            exec(&mut conn, "INSERT INTO c VALUES(1, NULL), (2, 1)");
            exec_behind(&database, &mut conn, change, &format!("PRAGMA defer_foreign_keys = 1; {sql}"));
            assert_eq!(query(&mut conn, "PRAGMA defer_foreign_keys"), [integer(0)], "{sql}");
        }
    }
}

#[test]
fn statements_that_only_look_like_writes_do_not_wait() {
    let (database, mut holder) = with_table();
    exec(&mut holder, "CREATE VIRTUAL TABLE r USING rtree(a, b, c); BEGIN IMMEDIATE");
    database.commit_to(database.head_seq());
    let mut conn = open(&database, 2);
    exec(&mut conn, "CREATE TABLE IF NOT EXISTS t(a); CREATE TEMP TABLE x(a); INSERT INTO x SELECT a FROM r");
    assert_eq!(refused(&mut conn, "PRAGMA query_only = 1; DELETE FROM t").0, 8);
}

#[test]
fn the_first_use_of_a_virtual_table_may_wait_behind_a_change_of_the_schema() {
    let (database, mut conn) = with_table();
    exec(&mut open(&database, 3), "CREATE VIRTUAL TABLE r USING rtree(a, b, c)");
    exec_behind(&database, &mut conn, "DROP TABLE t", "BEGIN; INSERT INTO r VALUES(1, 1, 2); COMMIT");
    assert_eq!(query(&mut conn, "SELECT count(*) FROM r"), [integer(1)]);
}
