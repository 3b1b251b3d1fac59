//! The safeguard against a DROP TABLE that changes rows of other tables.

use super::*;

const PARENT: &str =
    "CREATE TABLE p(a INTEGER PRIMARY KEY, b, UNIQUE(a, b)); INSERT INTO p VALUES(1, 2), (3, 4)";
const CHILD: &str = "CREATE TABLE c(x REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES(1)";

/// A connection with the safeguard, to a database in which these statements have run after [`PARENT`].
fn guarded(sql: &str) -> (Arc<Database>, SqlConn) {
    let database = database();
    let mut conn = open(&database, 1);
    conn.refuse_cascading_drops();
    exec(&mut conn, &format!("{PARENT}; {sql}"));
    database.commit_to(database.head_seq());
    (database, conn)
}

#[track_caller]
fn assert_refused(outcome: Outcome) {
    let (code, text) = told(failure_of(outcome));
    assert!(code == 787 && text.contains("run PRAGMA foreign_keys = OFF"), "{code}: {text}");
}

#[test]
fn a_drop_that_would_change_rows_of_another_table_is_refused_and_changes_nothing() {
    for (tables, drop) in [
        (CHILD, "DROP TABLE p"),
        (CHILD, "DROP TABLE IF EXISTS main.[P]"),
        (
            "CREATE TABLE c(x REFERENCES P on delete set null); INSERT INTO c VALUES(NULL), (1)",
            "DROP TABLE p",
        ),
        ("CREATE TABLE c(x REFERENCES p ON DELETE SET DEFAULT); INSERT INTO c VALUES(1)", "DROP TABLE p"),
        (
            r#"CREATE TABLE "c""."("x""", y, PRIMARY KEY("x"""), FOREIGN KEY("x""", y) REFERENCES p(a, b) ON DELETE CASCADE)
               WITHOUT ROWID; INSERT INTO "c""." VALUES(1, 2)"#,
            "DROP TABLE p",
        ),
        (
            "CREATE TEMP TABLE q(a PRIMARY KEY); CREATE TEMP TABLE c(x REFERENCES q ON DELETE CASCADE);
             INSERT INTO q VALUES(1); INSERT INTO c VALUES(1)",
            "DROP TABLE q",
        ),
    ] {
        let (database, mut conn) = guarded(tables);
        let before = (database.head_seq(), query(&mut conn, "SELECT total_changes()"));
        assert_refused(run(&mut conn, drop));
        assert_refused(done(start(&mut conn, query_sql(drop, &[]))));
        assert_eq!((database.head_seq(), query(&mut conn, "SELECT total_changes()")), before, "{tables}");
        exec(&mut open(&database, 2), "INSERT INTO p VALUES(5, 6)");
    }
}

#[test]
fn a_drop_that_changes_no_other_table_runs() {
    for sql in [
        "CREATE TABLE c(x REFERENCES p ON DELETE CASCADE); DROP TABLE p",
        "CREATE TABLE c(x, y, FOREIGN KEY(x, y) REFERENCES p(a, b) ON DELETE CASCADE); INSERT INTO c VALUES(1, NULL);
         DROP TABLE p",
        "CREATE TABLE s(a PRIMARY KEY, up REFERENCES S ON DELETE CASCADE); INSERT INTO s VALUES(1, 1); DROP TABLE s",
        &format!("{CHILD}; DROP TABLE c; DROP TABLE p"),
        &format!("{CHILD}; CREATE TABLE other(a); CREATE TEMP TABLE p(a); DROP TABLE other; DROP TABLE p"),
        &format!("{CHILD}; DELETE FROM p; DROP TABLE p"),
    ] {
        guarded(sql);
    }
    assert!(!query(&mut guarded(CHILD).1, "EXPLAIN DROP TABLE p").is_empty());
}

#[test]
fn setting_foreign_keys_ends_the_refusal_unless_sqlite_ignores_it() {
    for (value, left) in [("OFF", 1), ("ON", 0)] {
        let (_database, mut conn) = guarded(CHILD);
        query(&mut conn, "PRAGMA foreign_keys");
        assert_refused(run(&mut conn, &format!("BEGIN; PRAGMA foreign_keys = {value}; DROP TABLE p")));
        exec(&mut conn, &format!("COMMIT; PRAGMA foreign_keys = {value}; BEGIN; DROP TABLE p"));
        assert_eq!(query(&mut conn, "SELECT * FROM c").len(), left, "{value}");
    }
}

#[test]
fn the_check_sees_the_rows_of_the_writer_before_it() {
    for begin in ["", "BEGIN; "] {
        let (database, mut conn) = guarded("");
        let mut other = open(&database, 2);
        exec(&mut other, &format!("BEGIN; {CHILD}"));
        let waiting = start(&mut conn, exec_sql(&format!("{begin}DROP TABLE p"), &[]));
        assert!(!matches!(waiting, Progress::Done(_)), "{waiting:?}");
        exec(&mut other, "COMMIT");
        assert_refused(done(conn.resume()));
    }
}

#[test]
fn the_check_keeps_foreign_keys_deferred() {
    let (_database, mut conn) =
        guarded("CREATE TABLE c(x REFERENCES p ON DELETE RESTRICT); INSERT INTO c VALUES(1)");
    exec(&mut conn, "BEGIN; PRAGMA defer_foreign_keys = 1; DROP TABLE p; DROP TABLE c; COMMIT");
}

#[test]
fn without_the_safeguard_a_drop_cascades_as_in_c() {
    let (database, _conn) = guarded(CHILD);
    let mut conn = open(&database, 2);
    exec(&mut conn, "BEGIN; DROP TABLE p");
    assert!(query(&mut conn, "SELECT * FROM c").is_empty());
}
