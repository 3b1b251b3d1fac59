//! Connections on a private database in memory: tests that need no replication.

mod interrupts;
mod recursion;

use libsqlite3_sys as ffi;

use super::{Conn, ConnOptions, SqlError, Step, StmtId, Value, ValueRef, rules};
use crate::base::limits;
use crate::pages::{View, WriterId};
use crate::vfs::Control;

fn open() -> Conn {
    Conn::open_memory(&ConnOptions::default()).expect("a connection")
}

fn prepare(conn: &mut Conn, sql: &str) -> StmtId {
    conn.prepare(sql.as_bytes(), false).expect(sql).id.expect(sql)
}

/// All rows of one statement.
fn rows(conn: &mut Conn, sql: &str) -> Result<Vec<Vec<Value>>, SqlError> {
    let Some(id) = conn.prepare(sql.as_bytes(), true)?.id else { return Ok(Vec::new()) };
    let mut rows = Vec::new();
    loop {
        match conn.step(id) {
            Ok(Step::Row) => {
                let columns = 0..conn.column_count(id);
                rows.push(columns.map(|column| conn.column(id, column).unwrap().to_value()).collect());
            }
            Ok(Step::Done) => break,
            Err(error) => {
                conn.discard(id);
                return Err(error);
            }
        }
    }
    conn.finalize(id);
    Ok(rows)
}

fn one(conn: &mut Conn, sql: &str) -> Value {
    rows(conn, sql).expect(sql)[0][0].clone()
}

fn refusal(conn: &mut Conn, sql: &str) -> (i32, String) {
    let error = rows(conn, sql).expect_err(sql);
    (error.code, String::from_utf8(error.message).expect("text"))
}

#[test]
fn every_kind_of_value_comes_back_as_it_was_bound() {
    let mut conn = open();
    let id = prepare(&mut conn, "SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7");
    let values = [
        Value::Integer(i64::MIN),
        Value::Float(f64::INFINITY),
        Value::Text(b"a\0b\xff".to_vec()),
        Value::Text(Vec::new()),
        Value::Blob(vec![0, 1, 0xff]),
        Value::Blob(Vec::new()),
        Value::Null,
    ];
    assert_eq!(conn.stmt_param_count(id), values.len());
    for (index, value) in values.iter().enumerate() {
        conn.bind(id, index + 1, value.view()).expect("bind");
    }
    assert_eq!(conn.step(id), Ok(Step::Row));
    let found: Vec<_> = (0..values.len()).map(|column| conn.column(id, column).unwrap().to_value()).collect();
    assert_eq!(found, values);
    assert_eq!(conn.column(id, 7).unwrap(), ValueRef::Null, "a column that does not exist");
    assert_eq!(conn.step(id), Ok(Step::Done));
    conn.reset(id).expect("reset");
    conn.clear_bindings(id);
    assert_eq!(conn.step(id), Ok(Step::Row));
    assert_eq!(conn.column(id, 0).unwrap(), ValueRef::Null, "bindings are cleared");
}

#[test]
fn a_parameter_that_does_not_exist_is_refused() {
    let mut conn = open();
    let id = prepare(&mut conn, "SELECT ?1");
    assert_eq!(conn.bind(id, 2, ValueRef::Null).expect_err("no second parameter").code, 25);
}

#[test]
fn the_tail_begins_after_the_semicolon_and_an_empty_text_has_no_statement() {
    let mut conn = open();
    let prepared = conn.prepare(b"SELECT 1; SELECT 2", false).expect("prepare");
    assert_eq!(prepared.tail, 9);
    for empty in ["", " ", ";", " ;; -- comment", "/* comment */"] {
        assert_eq!(conn.prepare(empty.as_bytes(), true).expect(empty).id, None, "{empty}");
        assert!(conn.is_blank(empty.as_bytes()), "{empty}");
    }
    for full in ["SELECT 1", "; SELECT 1", "-- comment\nSELECT 1", "nonsense"] {
        assert!(!conn.is_blank(full.as_bytes()), "{full}");
    }
}

#[test]
fn errors_carry_the_extended_code_and_sqlites_text() {
    let mut conn = open();
    rows(&mut conn, "CREATE TABLE t(a PRIMARY KEY, b NOT NULL) WITHOUT ROWID").expect("create");
    rows(&mut conn, "INSERT INTO t VALUES(1, 1)").expect("insert");
    let again = (1555, "UNIQUE constraint failed: t.a".to_owned());
    assert_eq!(refusal(&mut conn, "INSERT INTO t VALUES(1, 1)"), again);
    assert_eq!(refusal(&mut conn, "INSERT INTO t VALUES(2, NULL)").0, 1299);
    assert_eq!(refusal(&mut conn, "SELECT nope"), (1, "no such column: nope".to_owned()));
}

#[test]
fn where_sqlite_does_not_tell_its_pragmas_any_may_be_one() {
    let known = [b"locking_mode".to_vec()];
    assert!(rules::is_known_pragma(b"LOCKING_MODE", &known));
    assert!(!rules::is_known_pragma(b"no_such_pragma", &known));
    assert!(rules::is_known_pragma(b"locking_mode", &[]));
}

#[test]
fn pragmas_that_decide_on_storage_and_locks_are_refused_as_in_c() {
    let mut conn = open();
    for name in ["journal_mode", "page_size", "wal_autocheckpoint", "synchronous"] {
        assert!(rows(&mut conn, &format!("PRAGMA {name}")).is_ok(), "{name} can be read");
        for set in [format!("PRAGMA {name}=1"), format!("pragma main.{}(1)", name.to_uppercase())] {
            assert_eq!(refusal(&mut conn, &set), (23, "not authorized".to_owned()), "{set}");
        }
    }
    for name in ["wal_checkpoint", "busy_timeout", "read_uncommitted", "locking_mode"] {
        for text in [format!("PRAGMA {name}"), format!("PRAGMA main.{name}=1"), format!("PRAGMA {name}(1)")] {
            assert_eq!(refusal(&mut conn, &text), (23, "not authorized".to_owned()), "{text}");
        }
    }
    for allowed in ["user_version=7", "foreign_keys=0", "cache_size=10", "query_only=0", "no_such_pragma=1"] {
        assert!(rows(&mut conn, &format!("PRAGMA {allowed}")).is_ok(), "{allowed}");
    }
}

#[test]
fn only_the_nameless_database_can_be_attached() {
    let mut conn = open();
    for name in ["'x'", "':memory:'", "'' || ''", "?", "NULL"] {
        let text = format!("ATTACH {name} AS other");
        assert_eq!(refusal(&mut conn, &text), (23, "not authorized".to_owned()), "{text}");
    }
    rows(&mut conn, "ATTACH '' AS other").expect("a temporary database");
    rows(&mut conn, "CREATE TABLE other.t(a)").expect("a table in it");
    rows(&mut conn, "DETACH other").expect("detach");
    rows(&mut conn, "VACUUM").expect("attaches the empty name itself");
    assert_eq!(refusal(&mut conn, "VACUUM INTO 'file'"), (23, "authorization denied".to_owned()));
}

#[test]
fn extensions_are_not_loaded() {
    let mut conn = open();
    assert_eq!(refusal(&mut conn, "SELECT load_extension('x')"), (1, "not authorized".to_owned()));
}

#[test]
fn a_new_connection_is_set_up_for_the_engine() {
    let mut conn = open();
    assert_eq!(one(&mut conn, "PRAGMA foreign_keys"), Value::Integer(1));
    assert_eq!(one(&mut conn, "PRAGMA synchronous"), Value::Integer(0));
    assert_eq!(one(&mut conn, "PRAGMA cache_size"), Value::Integer(-2000));
    assert_eq!(one(&mut conn, "PRAGMA journal_mode"), Value::Text(b"memory".to_vec()));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn an_interrupt_stops_an_endless_statement_and_the_connection_goes_on() {
    let mut conn = open();
    let interrupter = conn.interrupter();
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    let error = std::thread::scope(|scope| {
        scope.spawn(move || interrupter.interrupt());
        rows(&mut conn, endless).expect_err("it never ends by itself")
    });
    assert_eq!((error.code, error.message.as_slice()), (9, b"interrupted".as_slice()));
    assert!(conn.is_interrupted());
    conn.clear_interrupt();
    assert_eq!(one(&mut conn, "SELECT 1"), Value::Integer(1));
}

#[test]
fn an_interrupter_may_outlive_its_connection() {
    let interrupter = open().interrupter();
    interrupter.interrupt();
}

#[test]
fn a_text_prepared_again_uses_the_cached_statement_while_it_is_free() {
    let mut conn = open();
    let text = b"SELECT ?1; SELECT 2";
    let own = "SELECT ?1;".len();
    let first = conn.prepare(text, true).expect("prepare");
    conn.bind(first.id.unwrap(), 1, ValueRef::Integer(7)).expect("bind");
    assert_eq!(conn.cached_statements(), (0, 0));
    let second = conn.prepare(text, true).expect("prepare");
    assert_ne!(first.id, second.id, "one that is in use is not shared");
    conn.finalize(first.id.unwrap());
    conn.finalize(second.id.unwrap());
    let (count, bytes) = conn.cached_statements();
    assert_eq!(count, 2);
    let third = conn.prepare(text, true).expect("prepare");
    assert_eq!((third.tail, conn.cached_statements().0), (own, 1));
    assert!((500..bytes).contains(&conn.cached_statements().1), "the compiled form counts");
    assert_eq!(conn.step(third.id.unwrap()), Ok(Step::Row));
    assert_eq!(conn.column(third.id.unwrap(), 0).unwrap(), ValueRef::Null, "bindings do not survive");
    conn.discard(third.id.unwrap());
    assert_eq!(conn.cached_statements().0, 1, "a statement that is discarded is not kept");
}

#[test]
fn a_cached_statement_is_the_first_of_a_text_only_if_its_end_is_the_same() {
    let mut conn = open();
    let mut first = |text: &str| {
        let prepared = conn.prepare(text.as_bytes(), true).expect("prepare");
        let id = prepared.id.unwrap();
        assert_eq!(conn.step(id), Ok(Step::Row));
        let Ok(ValueRef::Integer(value)) = conn.column(id, 0) else { panic!("{text}") };
        conn.finalize(id);
        (value, prepared.tail)
    };
    assert_eq!(first("SELECT 1; SELECT 2"), (1, 9));
    assert_eq!(first("SELECT 1; SELECT 3\0"), (1, 9));
    assert_eq!(first("SELECT 1"), (1, 8));
    assert_eq!(first("SELECT 1 + 1"), (2, 12));
    // The last byte is no end of a statement here.
    assert_eq!(first("SELECT 1 --;"), (1, 12));
    assert_eq!(first("SELECT 1 --;\n + 2"), (3, 17));
}

#[test]
fn the_statement_cache_is_bounded_in_number_and_in_bytes() {
    let mut conn = open();
    for number in 0..limits::STATEMENT_CACHE_COUNT_MAX + 10 {
        one(&mut conn, &format!("SELECT {number}"));
    }
    assert_eq!(conn.cached_statements().0, limits::STATEMENT_CACHE_COUNT_MAX);
    let padding = " ".repeat(limits::STATEMENT_CACHE_BYTES_MAX / 8);
    for number in 0..10 {
        one(&mut conn, &format!("SELECT {number}{padding}"));
        assert!(conn.cached_statements().1 <= limits::STATEMENT_CACHE_BYTES_MAX);
    }
    let huge = format!("SELECT 1{}", " ".repeat(limits::STATEMENT_CACHE_BYTES_MAX));
    let before = conn.cached_statements();
    one(&mut conn, &huge);
    assert_eq!(conn.cached_statements(), before, "a huge text does not push the others out");
}

#[test]
fn short_texts_with_large_programs_count_by_their_memory() {
    let mut conn = open();
    for length in 900..932 {
        one(&mut conn, &format!("SELECT 1 IN (?{})", ",?".repeat(length)));
    }
    assert!((1..8).contains(&conn.cached_statements().0), "{:?}", conn.cached_statements());
}

#[test]
fn an_unchanged_integer_does_not_make_sqlite_compile_again() {
    let mut conn = open();
    for sql in [
        "CREATE TABLE t(a, b)",
        "CREATE INDEX i ON t(b) WHERE a = 5",
        "INSERT INTO t VALUES(5, 'x'), (6, 'x')",
    ] {
        rows(&mut conn, sql).expect(sql);
    }
    // Whether the partial index fits depends on the value.
    let id = prepare(&mut conn, "SELECT total(a) FROM t WHERE a = ? AND b = 'x'");
    let runs = [Some(5), Some(5), Some(6), None, Some(6)].map(|value| {
        if let Some(value) = value {
            conn.bind(id, 1, ValueRef::Integer(value)).unwrap();
        }
        conn.step(id).unwrap();
        let Ok(ValueRef::Float(total)) = conn.column(id, 0) else { panic!("no number") };
        conn.reset(id).unwrap();
        conn.clear_bindings(id);
        (total, conn.statements.get(id).unwrap().status(ffi::SQLITE_STMTSTATUS_REPREPARE, true))
    });
    assert_eq!(runs, [(5.0, 1), (5.0, 0), (6.0, 1), (0.0, 1), (6.0, 1)]);
}

#[test]
fn state_after_statements_is_the_connections() {
    let mut conn = open();
    rows(&mut conn, "CREATE TABLE t(a)").expect("create");
    rows(&mut conn, "INSERT INTO t VALUES(1), (2), (3)").expect("insert");
    assert_eq!((conn.last_insert_rowid(), conn.changes(), conn.total_changes()), (3, 3, 3));
    assert!(!conn.in_transaction());
    rows(&mut conn, "BEGIN").expect("begin");
    assert!(conn.in_transaction());
    assert_eq!((conn.last_insert_rowid(), conn.changes()), (3, 3), "stale values are kept");
    rows(&mut conn, "ROLLBACK").expect("rollback");
    assert!(!conn.in_transaction());
}

#[test]
fn statements_tell_what_they_are() {
    let mut conn = open();
    rows(&mut conn, "CREATE TABLE t(a DATETIME, b)").expect("create");
    let select = prepare(&mut conn, "SELECT a, b AS name, a + 1 FROM t");
    assert!(conn.readonly(select) && !conn.is_explain(select) && !conn.is_running(select));
    assert_eq!(conn.column_count(select), 3);
    assert_eq!(conn.column_name(select, 1).unwrap(), b"name");
    assert_eq!(conn.column_decltype(select, 0).unwrap(), Some(b"DATETIME".to_vec()));
    assert_eq!(conn.column_decltype(select, 1).unwrap(), None);
    assert_eq!(conn.column_decltype(select, 2).unwrap(), None);
    let insert = prepare(&mut conn, "INSERT INTO t VALUES(1, 2)");
    assert!(!conn.readonly(insert));
    assert_eq!(conn.column_count(insert), 0);
    let explain = prepare(&mut conn, "EXPLAIN INSERT INTO t VALUES(1, 2)");
    assert!(conn.is_explain(explain));
    conn.finalize(select);
    assert_eq!(conn.column_count(select), 0, "a finalized statement is nothing");
    assert_eq!(conn.step(select).expect_err("no statement").code, 21);
}

/// Bytes that SQLite's cache of the connection has.
#[expect(unsafe_code, reason = "asks SQLite")]
fn cached_bytes(conn: &Conn) -> i32 {
    let mut now = 0;
    let mut highest = 0;
    // SAFETY: the connection is open, and both places are there.
    let code = unsafe {
        ffi::sqlite3_db_status(conn.db.as_ptr(), ffi::SQLITE_DBSTATUS_CACHE_USED, &mut now, &mut highest, 0)
    };
    assert_eq!(code, ffi::SQLITE_OK);
    now
}

#[test]
fn a_large_transaction_hands_its_pages_over_before_it_ends() {
    let database = crate::pages::Database::new(b"test", 4096, 3_040_000);
    let control = Control::new(database, WriterId(1));
    control.set_view(View::Head);
    let mut conn = Conn::open(&control, &ConnOptions::default()).expect("a connection");
    rows(&mut conn, "CREATE TABLE t(a, b)").expect("create");
    rows(&mut conn, "BEGIN").expect("begin");
    let fill = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) \
                INSERT INTO t SELECT i, zeroblob(4000) FROM n";
    rows(&mut conn, fill).expect("a thousand pages");
    let cached = cached_bytes(&conn);
    assert!(
        usize::try_from(cached).unwrap() < limits::WRITER_CACHE_BYTES * 11 / 10,
        "{cached} bytes of 4 MB are still in SQLite's cache"
    );
    rows(&mut conn, "COMMIT").expect("commit");
    assert_eq!(one(&mut conn, "SELECT count(*) FROM t WHERE length(b) = 4000"), Value::Integer(1000));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn triggers_that_fire_each_other_are_refused_before_the_stack_ends() {
    let mut conn = open();
    rows(&mut conn, "CREATE TABLE t0(a)").expect("a table");
    for at in 1..200 {
        rows(&mut conn, &format!("CREATE TABLE t{at}(a)")).expect("a table");
        let on = at - 1;
        let to = format!("INSERT INTO t{at} VALUES(new.a)");
        rows(&mut conn, &format!("CREATE TRIGGER g{at} AFTER INSERT ON t{on} BEGIN {to}; END"))
            .expect("a trigger");
    }
    // Each takes more than a KiB.
    let insert = |conn: &mut Conn, stack| {
        std::thread::scope(|scope| {
            let body = || {
                super::set_stack(stack);
                rows(conn, "INSERT INTO t0 VALUES(1)").map_err(|error| error.code)
            };
            scope.spawn(body).join().expect("no panic")
        })
    };
    assert_eq!(insert(&mut conn, 100 << 10), Err(23));
    assert_eq!(insert(&mut conn, 1 << 20), Ok(Vec::new()));
    assert_eq!(one(&mut conn, "SELECT a FROM t199"), Value::Integer(1));
}
