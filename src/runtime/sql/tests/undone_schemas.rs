//! A schema change that was undone, in whatever way, leaves nothing on its connection.

use super::*;

/// Statements with which SQLite forgets that its transaction has changed a schema.
const RELOADS: [&str; 3] = ["", "ALTER TABLE t RENAME a TO b", "PRAGMA writable_schema = RESET"];

/// How a change begins, how it is undone, and how its transaction ends.
const ROLLBACKS: [(&str, &str, &str); 6] = [
    ("BEGIN", "ROLLBACK", ""),
    ("BEGIN", "INSERT OR ROLLBACK INTO t(a, b) VALUES(7, 7), (7, 7)", ""),
    ("BEGIN; SAVEPOINT s", "ROLLBACK TO s", "COMMIT"),
    ("BEGIN; SAVEPOINT s", "ROLLBACK TO s", "ROLLBACK"),
    ("SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"),
    ("BEGIN; CREATE TABLE kept(a); SAVEPOINT s; SAVEPOINT inner", "RELEASE inner; ROLLBACK TO s", "END"),
];

/// Makes the change and undoes it, in each way. `check` gets the statement that ends the transaction.
fn for_each_rollback(change: &str, check: impl Fn(&Arc<Database>, &mut SqlConn, &str)) {
    for reload in RELOADS {
        for (begin, undo, end) in ROLLBACKS {
            let (database, mut conn) = with_table();
            exec(&mut conn, &format!("{begin}; {change}"));
            run(&mut conn, reload);
            assert_eq!(count(&mut conn), 0);
            run(&mut conn, undo);
            check(&database, &mut conn, end);
        }
    }
}

/// Another connection commits changes, which reuse the cookies and root pages of the lost ones.
fn create_others(database: &Arc<Database>, count: usize) {
    for number in 0..count {
        exec(&mut open(database, 2), &format!("CREATE TABLE other{number}(y)"));
    }
    database.commit_to(database.head_seq());
}

#[test]
fn a_lost_table_is_not_taken_for_its_successor() {
    for_each_rollback("CREATE TABLE lost(x)", |database, conn, end| {
        exec(conn, end);
        create_others(database, 1);
        assert_eq!(refused(conn, "INSERT INTO lost VALUES(5)").1, "no such table: lost");
    });
}

#[test]
fn a_lost_index_is_not_written() {
    for_each_rollback("CREATE INDEX lost ON t(b)", |database, conn, end| {
        exec(conn, end);
        create_others(database, 1);
        assert_eq!(exec(conn, "INSERT INTO t VALUES(1, 1)"), (1, 1));
    });
}

#[test]
fn a_lost_view_is_gone_at_once() {
    for change in ["CREATE VIEW lost AS SELECT 1", "CREATE TEMP VIEW lost AS SELECT 1"] {
        for_each_rollback(change, |_, conn, _| {
            assert_eq!(refused(conn, "SELECT * FROM lost").1, "no such table: lost");
        });
    }
}

#[test]
fn a_lost_temporary_trigger_does_not_fire() {
    let change = "CREATE TEMP TRIGGER lost BEFORE INSERT ON t WHEN new.a = 1 BEGIN SELECT raise(IGNORE); END";
    for_each_rollback(change, |_, conn, _| assert_eq!(exec(conn, "INSERT INTO t VALUES(1, 1)"), (1, 1)));
}

#[test]
fn a_lost_edit_of_the_schema_table_is_forgotten() {
    let change = "PRAGMA writable_schema = ON; \
        UPDATE sqlite_master SET sql = 'CREATE TABLE t(a INTEGER PRIMARY KEY, b, lost)' WHERE name = 't'; \
        PRAGMA writable_schema = RESET";
    for_each_rollback(change, |_, conn, end| {
        exec(conn, end);
        assert_eq!(refused(conn, "UPDATE t SET lost = 1").1, "no such column: lost");
    });
}

#[test]
fn a_statement_that_fails_after_its_change_leaves_none_in_a_committed_transaction() {
    // Older releases of SQLite accept the first, so a new connection says what is right.
    for (change, probe) in [
        ("ALTER TABLE t ADD lost DEFAULT 0 CHECK(lost > 0)", "UPDATE t SET lost = -1"),
        ("CREATE VIRTUAL TABLE lost USING rtree(a)", "INSERT INTO lost VALUES(1)"),
        ("CREATE UNIQUE INDEX lost ON t(b)", "DELETE FROM t INDEXED BY lost WHERE b = 1"),
    ] {
        for others in 0..3 {
            let (database, mut conn) = with_table();
            exec(&mut conn, "BEGIN; INSERT INTO t VALUES(1, 1), (2, 1)");
            run(&mut conn, change);
            exec(&mut conn, "COMMIT");
            create_others(&database, others);
            assert_eq!(refused(&mut conn, probe), refused(&mut open(&database, 3), probe), "{change}");
        }
    }
}
