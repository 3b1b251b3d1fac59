//! Schema changes: what a client sees right after one, its own or another's, from statements that were run or
//! prepared before.

use dqlite::codec::client::{Request, Schema};

use crate::support::client::{Answer, Client};
use crate::{connect, serve};

/// Columns and number of rows, or the text of the failure.
fn found(answer: Answer) -> String {
    match answer {
        Answer::Rows { columns, rows, .. } => {
            assert!(rows.iter().all(|row| row.len() == columns.len()), "{columns:?}: {rows:?}");
            format!("{}: {}", columns.join(" "), rows.len())
        }
        other => other.failure().1,
    }
}

/// Changes, a query, and its expected result after them.
const STEPS: [(&str, &str, &str); 12] = [
    ("ALTER TABLE t ADD COLUMN b DEFAULT 2", "SELECT * FROM t", "a b: 1"),
    ("ALTER TABLE t RENAME COLUMN a TO z", "SELECT * FROM t", "z b: 1"),
    ("ALTER TABLE t DROP COLUMN b", "SELECT * FROM t WHERE 0", "z: 0"),
    ("DROP TABLE t; CREATE TABLE t(x, y, q); INSERT INTO t VALUES(1, 2, 3)", "SELECT * FROM t", "x y q: 1"),
    ("CREATE VIEW v AS SELECT x FROM t", "SELECT * FROM v", "x: 1"),
    ("DROP VIEW v; CREATE VIEW v AS SELECT y, x FROM t", "SELECT * FROM v", "y x: 1"),
    ("BEGIN; ALTER TABLE t ADD COLUMN w DEFAULT 4; ROLLBACK", "SELECT * FROM t", "x y q: 1"),
    ("ALTER TABLE t ADD COLUMN r", "UPDATE t SET x = 1 RETURNING *", "x y q r: 1"),
    ("ALTER TABLE t ADD COLUMN s", "INSERT INTO t DEFAULT VALUES RETURNING *", "x y q r s: 1"),
    ("DELETE FROM t; ALTER TABLE t ADD COLUMN u", "SELECT * FROM t", "x y q r s u: 0"),
    ("ALTER TABLE t RENAME TO gone", "SELECT * FROM t", "no such table: t"),
    ("DROP VIEW v; DROP TABLE gone", "SELECT * FROM gone", "no such table: gone"),
];

#[test]
fn right_after_a_change_of_the_schema_everybody_sees_the_columns_as_they_are() {
    let (node, mut client) = serve();
    let mut other = connect(&node);
    let mut changer = connect(&node);
    for own in [true, false] {
        for prepared in [false, true] {
            client.exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)", &[]).assert_ok();
            for (change, sql, expected) in STEPS {
                // The connection has cached the statement; a write must not leave a trace.
                let asks: &mut Client = if own { &mut client } else { &mut other };
                asks.exec("BEGIN", &[]).assert_ok();
                asks.query(sql, &[]);
                asks.exec("ROLLBACK", &[]).assert_ok();
                let kept =
                    match asks.call(&Request::Prepare { schema: Schema::V0, db: 0, sql: sql.as_bytes() }) {
                        Ok(Answer::Stmt { id, .. }) if prepared => Some(id),
                        _ => None,
                    };
                if own { &mut client } else { &mut changer }.exec(change, &[]).assert_ok();
                let asks = if own { &mut client } else { &mut other };
                let answer = match kept {
                    Some(id) => asks.query_prepared(id, &[]),
                    None => asks.query(sql, &[]),
                };
                assert_eq!(found(answer), expected, "own {own}, prepared {prepared}: {change}: {sql}");
            }
        }
    }
}

#[test]
fn a_statement_whose_table_is_gone_cannot_be_prepared() {
    let (node, mut client) = serve();
    let mut other = connect(&node);
    for sql in ["SELECT * FROM t", "INSERT INTO t VALUES(1)"] {
        client.exec("CREATE TABLE t(a)", &[]).assert_ok();
        for asks in [&mut client, &mut other] {
            let stmt = asks.prepare(sql);
            asks.finalize(stmt).assert_ok();
        }
        client.exec("DROP TABLE t", &[]).assert_ok();
        for asks in [&mut client, &mut other] {
            let answer =
                asks.call(&Request::Prepare { schema: Schema::V0, db: 0, sql: sql.as_bytes() }).unwrap();
            assert_eq!(answer.failure(), (1, "no such table: t".to_owned()), "{sql}");
        }
    }
}

#[test]
fn preparing_in_a_transaction_does_not_fix_what_it_reads() {
    let (node, mut client) = serve();
    let mut other = connect(&node);
    client.exec("CREATE TABLE t(a); BEGIN", &[]).assert_ok();
    let insert = client.prepare("INSERT INTO t VALUES(1)");
    other.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
    client.exec_prepared(insert, &[]).assert_ok();
    client.exec("COMMIT", &[]).assert_ok();
    assert_eq!(other.query("SELECT count(*) FROM t", &[]).integer(), 2);
}

#[test]
fn a_new_statement_fits_the_schema_that_another_client_has_just_changed() {
    let (node, mut client) = serve();
    let mut other = connect(&node);
    client.exec("CREATE TABLE t(a)", &[]).assert_ok();
    other.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
    client.exec("ALTER TABLE t ADD COLUMN b", &[]).assert_ok();
    other.exec("INSERT INTO t VALUES(1, 2)", &[]).assert_ok();
    client.exec("ALTER TABLE t ADD COLUMN c", &[]).assert_ok();
    other.exec("BEGIN; INSERT INTO t VALUES(1, 2, 3); COMMIT", &[]).assert_ok();
    client.exec("ALTER TABLE t ADD COLUMN d", &[]).assert_ok();
    let insert = other.prepare("INSERT INTO t VALUES(1, 2, 3, 4)");
    other.exec_prepared(insert, &[]).assert_ok();
    client.exec("ALTER TABLE t ADD COLUMN e", &[]).assert_ok();
    assert_eq!(other.query("INSERT INTO t VALUES(1, 2, 3, 4, 5) RETURNING e", &[]).integer(), 5);
}
