//! Deep schemas, also those that were written through `writable_schema`.

use std::sync::Arc;

use super::{Conn, ConnOptions, Control, Step, Value, ValueRef, WriterId, one, open, prepare, refusal, rows};
use crate::pages::{Database, View};

fn connect(database: &Arc<Database>, who: u64) -> Conn {
    let control = Control::new(Arc::clone(database), WriterId(who));
    control.set_view(View::Head);
    Conn::open(&control, &ConnOptions::default()).expect("a connection")
}

/// A database with the table `v0`, and a connection that has read its schema.
fn database() -> (Arc<Database>, Conn) {
    let database = Database::new(b"test", 4096, 3_040_001);
    database.set_writable(Ok(()));
    let mut conn = connect(&database, 1);
    rows(&mut conn, "CREATE TABLE v0 AS SELECT 7 AS a").expect("a table");
    (database, conn)
}

/// Adds the rows of this query to the schema table, for each `i` from 1 to `count`.
fn write_schema(database: &Arc<Database>, count: usize, query: &str) {
    let mut writer = connect(database, 2);
    let numbers = format!("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})");
    let insert = format!("{numbers} REPLACE INTO sqlite_master {query}");
    for sql in ["PRAGMA writable_schema = ON", &insert, "PRAGMA schema_version = 100"] {
        rows(&mut writer, sql).expect(sql);
    }
}

/// Stores the views `v1` to `v{count}`, each of which adds 1 to the one before.
fn write_views(database: &Arc<Database>, count: usize) {
    let view = "'CREATE VIEW v' || i || '(a) AS SELECT a + 1 FROM v' || (i - 1)";
    write_schema(
        database,
        count,
        &format!("SELECT 'view', 'v' || i, 'v' || i, 0, {view} FROM n ORDER BY -i"),
    );
}

#[test]
fn a_schema_that_outgrows_the_stack_during_a_call_is_read_whole() {
    for setting in ["OFF", "ON"] {
        let (database, mut stepping) = database();
        let mut compiling = connect(&database, 3);
        let mut listing = connect(&database, 4);
        for conn in [&mut stepping, &mut compiling, &mut listing] {
            rows(conn, &format!("PRAGMA writable_schema = {setting}")).expect("a setting");
        }
        let insert = prepare(&mut stepping, "INSERT INTO v0 VALUES(?)");
        stepping.bind(insert, 1, ValueRef::Integer(9)).expect("a parameter");
        let columns = "SELECT count(*) FROM pragma_table_info('v9')";
        assert_eq!(one(&mut listing, columns), Value::Integer(0));
        write_views(&database, 1500);

        assert_eq!(stepping.step(insert), Ok(Step::Done));
        assert_eq!(one(&mut compiling, "SELECT sum(a) FROM v9"), Value::Integer(16 + 18));
        assert_eq!(one(&mut listing, columns), Value::Integer(1));
        for conn in [&mut stepping, &mut compiling, &mut listing, &mut connect(&database, 5)] {
            assert_eq!(one(conn, "SELECT count(*) FROM v1"), Value::Integer(2));
        }
        assert_eq!(one(&mut compiling, "PRAGMA writable_schema"), Value::Integer((setting == "ON").into()));
    }
}

#[test]
fn a_schema_can_grow_and_be_renamed_within_one_transaction() {
    let (_database, mut conn) = database();
    let sum = "+1".repeat(500);
    rows(&mut conn, "BEGIN").expect("a transaction");
    for at in 0..40 {
        rows(&mut conn, &format!("CREATE VIEW w{at}(a) AS SELECT a{sum} FROM v0")).expect("a view");
        rows(&mut conn, "INSERT INTO v0 VALUES(1)").expect("a row");
    }
    for sql in ["ALTER TABLE v0 RENAME TO t", "COMMIT", "VACUUM"] {
        rows(&mut conn, sql).expect(sql);
    }
    assert_eq!(one(&mut conn, "SELECT sum(a) FROM w39"), Value::Integer(507 + 40 * 501));
}

#[test]
fn dropped_views_and_values_in_statistics_do_not_add_to_the_bound() {
    let (database, mut conn) = database();
    let fill = "INSERT INTO v0 VALUES(replace(hex(zeroblob(11000)), '00', ':( '))";
    for sql in ["CREATE INDEX i ON v0(a)", fill, "ANALYZE"] {
        rows(&mut conn, sql).expect(sql);
    }
    let mut conn = connect(&database, 3);
    assert_eq!(one(&mut conn, "SELECT count(*) FROM v0"), Value::Integer(2));
    assert!(conn.guard.schema_levels() < 10);
    let sum = "+1".repeat(500);
    for at in 0..40 {
        rows(&mut conn, &format!("CREATE TEMP VIEW w{at} AS SELECT 1{sum}")).expect("a view");
        rows(&mut conn, &format!("DROP VIEW w{at}")).expect("no view");
    }
    let forgets = crate::sqlite::threads::library_version() >= 3_035_000;
    assert_eq!(conn.guard.schema_levels() < 4000, forgets);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn virtual_tables_that_read_each_other_are_stopped_though_nothing_is_compiled() {
    let mut conn = open();
    rows(&mut conn, "CREATE TABLE s0 AS SELECT 'x' AS a").expect("a table");
    for at in 1..=60 {
        rows(&mut conn, &format!("CREATE VIRTUAL TABLE s{at} USING fts4(a, content=s{})", at - 1))
            .expect("fts4");
    }
    let query = "SELECT a FROM s60 WHERE rowid = 1";
    assert_eq!(one(&mut conn, query), Value::Text(b"x".to_vec()));
    let (code, text) = std::thread::scope(|scope| {
        let body = || {
            crate::sqlite::set_stack(16 << 10);
            refusal(&mut conn, query)
        };
        scope.spawn(body).join().expect("no panic")
    });
    assert!(code == 23 && text.contains("nested too deeply"), "{text}");
    assert_eq!(one(&mut conn, query), Value::Text(b"x".to_vec()));
}

#[test]
#[expect(unsafe_code, reason = "calls SQLite")]
fn a_connection_that_begins_in_defensive_mode_opens_a_damaged_schema_and_stays_defensive() {
    use std::cell::Cell;
    use std::ffi::{c_char, c_int};

    use super::ffi;

    thread_local!(static IS_DEFENSIVE: Cell<c_int> = const { Cell::new(0) });
    /// What a careful host does, and Apple's SQLite. Other tests' threads keep the usual mode.
    extern "C" fn begin(
        db: *mut ffi::sqlite3,
        _: *mut *mut c_char,
        _: *const ffi::sqlite3_api_routines,
    ) -> c_int {
        let option = ffi::SQLITE_DBCONFIG_DEFENSIVE;
        let old = std::ptr::null_mut::<c_int>();
        // SAFETY: an open handle; the option takes an int and a pointer that may be null.
        unsafe { ffi::sqlite3_db_config(db, option, IS_DEFENSIVE.get(), old) }
    }
    let (database, _conn) = database();
    write_schema(&database, 1, "SELECT 'view', 'bad', 'bad', 0, 'CREATE VIEW bad AS' FROM n");
    {
        let _guard = crate::sqlite::threads::enter();
        // SAFETY: a function with the signature of an extension's entry point.
        assert_eq!(unsafe { ffi::sqlite3_auto_extension(Some(begin)) }, ffi::SQLITE_OK);
    }
    IS_DEFENSIVE.set(1);
    let repair = ["PRAGMA writable_schema = ON", "DELETE FROM sqlite_master WHERE name = 'bad'"];
    let mut defensive = connect(&database, 2);
    assert!(repair.iter().any(|sql| rows(&mut defensive, sql).is_err()));
    IS_DEFENSIVE.set(0);
    let mut new = connect(&database, 3);
    for sql in repair {
        rows(&mut new, sql).expect(sql);
    }
    assert_eq!(one(&mut connect(&database, 4), "SELECT a FROM v0"), Value::Integer(7));
}
