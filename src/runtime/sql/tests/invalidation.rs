//! A cached or prepared statement behaves like a new one.

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Form {
    Text,
    PreparedOnce,
    Kept,
}

const FORMS: [Form; 3] = [Form::Text, Form::PreparedOnce, Form::Kept];

/// The rows or the error text of a statement. A connection keeps only one.
fn send(conn: &mut SqlConn, form: Form, sql: &str) -> Result<Vec<Vec<Decoded>>, String> {
    let checked = |outcome: Outcome| match outcome.reply {
        Some(Reply::Failure(failure)) => Err(told(failure).1),
        _ => Ok(outcome),
    };
    if form != Form::Text && conn.kept.is_empty() {
        checked(prepare(conn, 0, sql))?;
    }
    let kept = Sql::Query { stmt: 0, params: OwnedParams::default() };
    let outcome = done(start(conn, if form == Form::Text { query_sql(sql, &[]) } else { kept }));
    if form == Form::PreparedOnce {
        done(start(conn, Sql::Finalize { stmt: 0 }));
    }
    Ok(messages(&checked(outcome)?).remove(0).1)
}

fn commit(database: &Database, conn: &mut SqlConn, sql: &str) {
    exec(conn, sql);
    database.commit_to(database.head_seq());
}

#[test]
fn foreign_keys_hold_after_a_transaction_that_deferred_them() {
    let schema = "CREATE TABLE c(id INTEGER PRIMARY KEY, up REFERENCES c ON DELETE RESTRICT); CREATE TABLE d(a REFERENCES t);
                  INSERT INTO c VALUES(1, NULL), (2, 1)";
    for sql in ["INSERT INTO d VALUES(9)", "DELETE FROM c WHERE id > 0"] {
        for (begin, end) in [
            ("BEGIN; PRAGMA defer_foreign_keys = 1", "ROLLBACK"),
            ("PRAGMA defer_foreign_keys = 1; BEGIN; SAVEPOINT s", "ROLLBACK TO s; COMMIT"),
            ("BEGIN; PRAGMA defer_foreign_keys = 1", "INSERT OR ROLLBACK INTO t VALUES(1, 1), (1, 1)"),
        ] {
            for form in FORMS {
                let (database, mut conn) = with_table();
                commit(&database, &mut conn, &format!("{schema}; {begin}"));
                assert_eq!(send(&mut conn, form, sql), Ok(vec![]));
                run(&mut conn, end);
                exec(&mut conn, "BEGIN IMMEDIATE");
                assert_eq!(
                    send(&mut conn, form, sql),
                    Err("FOREIGN KEY constraint failed".into()),
                    "{form:?} {end}"
                );
                assert_eq!(query(&mut conn, "SELECT count(*) FROM d"), [integer(0)], "{form:?} {end}");
            }
        }
    }
}

#[test]
fn a_name_means_what_it_is_now_defined_as() {
    let view = |n| format!("CREATE VIEW v AS WITH r(n) AS (VALUES({n}), (0)) SELECT n FROM r");
    let replace = format!("DROP VIEW v; {}", view(2));
    for (before, change, expected) in [
        (view(1), replace.as_str(), Ok(vec![integer(2)])),
        (view(1) + "; BEGIN", &replace, Ok(vec![integer(2)])),
        (view(1), "DROP VIEW v", Err("no such table: v".to_owned())),
        (
            "ATTACH '' AS x; CREATE TABLE x.v AS SELECT 1 n".into(),
            "CREATE TABLE v AS SELECT 2 n",
            Ok(vec![integer(2)]),
        ),
    ] {
        for (form, is_own) in FORMS.into_iter().flat_map(|form| [(form, true), (form, false)]) {
            let (database, mut conn) = with_table();
            commit(&database, &mut conn, &before);
            assert_eq!(send(&mut conn, form, "SELECT max(n) FROM v"), Ok(vec![integer(1)]));
            let mut other = open(&database, 2);
            commit(&database, if is_own { &mut conn } else { &mut other }, change);
            assert_eq!(send(&mut conn, form, "SELECT max(n) FROM v"), expected, "{form:?} {is_own} {change}");
        }
    }
}

#[test]
fn a_view_that_is_not_committed_does_not_answer() {
    let (database, mut conn) = with_table();
    exec(&mut open(&database, 2), "CREATE VIEW v AS VALUES(1), (2)");
    exec(&mut conn, "INSERT INTO t VALUES(1, 1)");
    assert_eq!(send(&mut conn, Form::Text, "SELECT * FROM v"), Err("no such table: v".into()));
}

#[test]
fn a_setting_that_was_only_prepared_applies_to_cached_statements() {
    let (database, mut conn) = with_table();
    commit(&database, &mut conn, "INSERT INTO t VALUES(1, 1), (2, 2)");
    assert_eq!(query(&mut conn, "SELECT a FROM t"), [1, 2].map(integer));
    prepare(&mut conn, 0, "PRAGMA reverse_unordered_selects = 1");
    assert_eq!(query(&mut conn, "SELECT a FROM t"), query(&mut conn, "SELECT a FROM t -- new"));
}

#[test]
fn ordinary_work_keeps_statements_compiled() {
    let (database, mut conn) = with_table();
    exec(&mut conn, "CREATE VIRTUAL TABLE f USING fts5(a)");
    commit(&database, &mut conn, "BEGIN; PRAGMA defer_foreign_keys = 1; COMMIT");
    prepare(&mut conn, 0, "SELECT a FROM t");
    exec(&mut conn, "BEGIN; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; INSERT INTO f VALUES(1); COMMIT");
    commit(&database, &mut open(&database, 2), "INSERT INTO t VALUES(1, zeroblob(9000))");
    for sql in ["PRAGMA user_version", "PRAGMA table_info(t)", "SELECT * FROM f, json_each('[]')"] {
        query(&mut conn, sql);
    }
    assert_eq!(conn.conn.is_outdated(conn.kept[&0]), Ok(false));
}

#[test]
fn statements_without_tables_do_not_wait_for_a_new_schema() {
    let (database, mut conn) = with_table();
    exec(&mut open(&database, 2), "CREATE TABLE u(a)");
    assert_eq!(run(&mut conn, "PRAGMA foreign_keys = 1; BEGIN; SELECT 1 WHERE 0; ROLLBACK").read_seq, None);
}
