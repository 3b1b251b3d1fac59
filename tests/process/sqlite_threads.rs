//! SQLite's threading mode, which is decided once per process. So each case runs in a process of its own,
//! which is this program again.

#![expect(unsafe_code, reason = "configures SQLite as host programs do")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, clippy::disallowed_methods)]

use std::ffi::{c_char, c_int, c_void};
use std::process::{Command, ExitCode};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::thread;

use dqlite::admin::{Node, NodeId, SettingValues};
use dqlite::codec::client::OwnedParams;
use dqlite::engine::jobs::{Progress, SqlRequest};
use dqlite::pages::{Database, View, WriterId};
use dqlite::runtime::sql::SqlConn;
use dqlite::session::Sql;
use dqlite::sqlite::threads::{self, Mode, Setting, ThreadsError};
use dqlite::sqlite::{Conn, ConnOptions, SqlError, Step, Value};
use dqlite::vfs::Control;
use libsqlite3_sys as ffi;

/// The variable with the name of the case to run.
const CASE: &str = "SQLITE_THREADS_CASE";

const CASES: &[(&str, fn())] = &[
    ("a host that does nothing", || decides(Setting::Auto, false, false)),
    ("a host that asks for multi-thread mode", || {
        assert_eq!(configure(ffi::SQLITE_CONFIG_MULTITHREAD), 0);
        decides(Setting::Auto, false, false);
    }),
    ("a host that asks for serialized mode", || {
        assert_eq!(configure(ffi::SQLITE_CONFIG_SERIALIZED), 0);
        decides(Setting::Keep, false, false);
    }),
    ("single-thread mode is undone before the first use", || {
        single_thread();
        decides(Setting::Auto, false, false);
    }),
    ("single-thread mode is kept when told so", || {
        single_thread();
        decides(Setting::Keep, true, true);
    }),
    ("single-thread mode cannot be undone after the first use", || {
        single_thread();
        use_sqlite();
        decides(Setting::Auto, true, true);
        // The first decision holds.
        decides(Setting::Free, true, true);
    }),
    ("a host that used SQLite before finds no misuse in its log", || {
        // SAFETY: the option takes a function and a pointer for it.
        let rc =
            unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_LOG, log as Log, ptr::null_mut::<c_void>()) };
        assert_eq!(rc, 0);
        use_sqlite();
        decides(Setting::Auto, false, false);
        assert_eq!(LOGGED.load(Ordering::Relaxed), 0);
        // The line would appear in this log.
        assert_eq!(configure(ffi::SQLITE_CONFIG_SERIALIZED), 21);
        assert_eq!(LOGGED.load(Ordering::Relaxed), 21);
    }),
    ("a static mutex made before does not hide single-thread mode", || {
        // SAFETY: a static mutex of SQLite's own.
        let mutex = unsafe { ffi::sqlite3_mutex_alloc(ffi::SQLITE_MUTEX_STATIC_PRNG) };
        assert!(!mutex.is_null());
        single_thread();
        decides(Setting::Keep, true, true);
    }),
    ("a start that found no memory does not decide for the next one", || {
        // SAFETY: takes a number, and no other thread is there yet.
        unsafe {
            ffi::sqlite3_hard_heap_limit64(1);
            assert_eq!(threads::initialise(Setting::Keep), Err(ThreadsError::Probe(ffi::SQLITE_NOMEM)));
            ffi::sqlite3_hard_heap_limit64(0);
        }
        decides(Setting::Keep, false, false);
    }),
    ("a node keeps the host's memory statistics", || assert!(counts_memory_after_node(None))),
    ("memory statistics can be turned off", || assert!(!counts_memory_after_node(Some("off")))),
    ("memory statistics stay once SQLite is in use", || {
        use_sqlite();
        assert!(counts_memory_after_node(Some("off")));
        assert!(!threads::disable_memory_statistics());
    }),
    ("the lock can be asked for", || decides(Setting::Lock, false, true)),
    ("the lock can be refused", || {
        single_thread();
        decides(Setting::Free, true, false);
    }),
    ("the library uses nothing of SQLite before it is asked to", || {
        assert_eq!(threads::mode(), None);
        drop(threads::enter());
        threads::yield_now();
        single_thread();
    }),
    ("writers get in while an endless statement runs", || {
        single_thread();
        decides(Setting::Keep, true, true);
        writers_get_in_while_an_endless_statement_runs();
    }),
    ("others get in while one instruction reads a whole table", || {
        single_thread();
        decides(Setting::Keep, true, true);
        others_get_in_while_one_instruction_reads_a_whole_table();
    }),
    ("a connection is lent while another thread is inside SQLite", || {
        decides(Setting::Lock, false, true);
        a_connection_is_lent_while_another_thread_is_inside_sqlite();
    }),
    ("random functions are ours in single-thread mode", || {
        single_thread();
        decides(Setting::Keep, true, true);
        random_functions_work();
    }),
    ("random functions are SQLite's own else", || {
        decides(Setting::Auto, false, false);
        random_functions_work();
    }),
    ("many connections on many threads keep their databases whole", || {
        single_thread();
        decides(Setting::Keep, true, true);
        many_connections();
    }),
    ("many connections with SQLite's own mutexes", || {
        decides(Setting::Auto, false, false);
        many_connections();
    }),
];

fn counts_memory_after_node(setting: Option<&str>) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let mut given = SettingValues::default();
    if let Some(value) = setting {
        given.set_text(&dqlite_formats::settings::SQLITE_MEMORY_STATISTICS, value);
    }
    let path = folder.path().as_os_str().as_encoded_bytes();
    let (_node, failure) = Node::create_with(NodeId(1), Some(b"1"), Some(path), &given);
    assert!(failure.is_none());
    // SAFETY: these take and return numbers; the process ends without the allocation.
    unsafe {
        let before = ffi::sqlite3_memory_used();
        assert!(!ffi::sqlite3_malloc(1000).is_null());
        ffi::sqlite3_memory_used() > before
    }
}

fn main() -> ExitCode {
    if let Ok(wanted) = std::env::var(CASE) {
        let (_, case) = CASES.iter().find(|(name, _)| *name == wanted).expect("a case of this name");
        case();
        return ExitCode::SUCCESS;
    }
    let program = std::env::current_exe().expect("this program's path");
    // Like Rust's test runner, it takes `--list`, and parts of names. Those come first, since options can have values.
    let filters: Vec<_> = std::env::args().skip(1).take_while(|it| !it.starts_with('-')).collect();
    let is_chosen = |name: &&str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    let chosen: Vec<_> = CASES.iter().map(|(name, _)| *name).filter(is_chosen).collect();
    if std::env::args().any(|it| it == "--list") {
        chosen.iter().for_each(|name| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let mut failed = 0;
    for name in &chosen {
        let output = Command::new(&program).env(CASE, name).output().expect("this program again");
        let verdict = if output.status.success() { "ok" } else { "FAILED" };
        println!("test {name} ... {verdict}");
        if !output.status.success() {
            failed += 1;
            println!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
        }
    }
    println!("{} cases, {failed} failed", chosen.len());
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

type Log = unsafe extern "C" fn(*mut c_void, c_int, *const c_char);

/// The code of the last line in SQLite's log.
static LOGGED: AtomicI32 = AtomicI32::new(0);

unsafe extern "C" fn log(_: *mut c_void, code: c_int, _: *const c_char) {
    LOGGED.store(code, Ordering::Relaxed);
}

fn configure(option: i32) -> i32 {
    // SAFETY: these options take no argument, and no other thread is there yet.
    unsafe { ffi::sqlite3_config(option) }
}

/// The first call of go-dqlite in a program; it dies when the result is not 0.
fn single_thread() {
    assert_eq!(configure(ffi::SQLITE_CONFIG_SINGLETHREAD), 0);
}

/// A program with a database of its own.
fn use_sqlite() {
    let mut db = ptr::null_mut();
    // SAFETY: a NUL-terminated name and a place for the handle, which is closed once.
    unsafe {
        assert_eq!(ffi::sqlite3_open(c":memory:".as_ptr(), &raw mut db), 0);
        assert_eq!(ffi::sqlite3_close(db), 0);
    }
}

fn decides(setting: Setting, single: bool, locked: bool) {
    assert_eq!(threads::initialise(setting), Ok(Mode { single, locked }));
    assert_eq!(threads::mode(), Some(Mode { single, locked }));
}

fn database() -> Arc<Database> {
    Database::new(b"test", 4096, 3_040_001)
}

fn open(database: &Arc<Database>, who: u64) -> Conn {
    let control = Control::new(Arc::clone(database), WriterId(who));
    control.set_view(View::Head);
    Conn::open(&control, &ConnOptions::default()).expect("a connection")
}

/// The first value of each row of one statement.
fn rows(conn: &mut Conn, sql: &str) -> Result<Vec<Value>, SqlError> {
    let id = conn.prepare(sql.as_bytes(), true)?.id.expect("a statement");
    let mut rows = Vec::new();
    let outcome = loop {
        match conn.step(id) {
            Ok(Step::Row) => rows.push(conn.column(id, 0).unwrap().to_value()),
            Ok(Step::Done) => break Ok(rows),
            Err(error) => break Err(error),
        }
    };
    conn.finalize(id);
    outcome
}

fn run(conn: &mut Conn, sql: &str) -> Vec<Value> {
    rows(conn, sql).expect(sql)
}

fn one(conn: &mut Conn, sql: &str) -> Value {
    run(conn, sql).remove(0)
}

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n, t AS a";

/// Without a handover the writer would wait for ever.
fn writers_get_in_while_an_endless_statement_runs() {
    let database = database();
    let mut reader = open(&database, 1);
    let mut writer = open(&database, 2);
    run(&mut writer, "CREATE TABLE t(a)");
    run(&mut writer, "INSERT INTO t VALUES(0)");
    let interrupter = reader.interrupter();
    let error = thread::scope(|scope| {
        scope.spawn(move || {
            for number in 0..200 {
                run(&mut writer, &format!("INSERT INTO t VALUES({number})"));
            }
            interrupter.interrupt();
        });
        rows(&mut reader, ENDLESS).expect_err("it is interrupted")
    });
    assert_eq!(error.code, 9);
    reader.clear_interrupt();
    assert_eq!(one(&mut reader, "SELECT count(*) FROM t"), Value::Integer(201));
}

/// `count(*)` is one instruction, which never reaches the progress handler.
fn others_get_in_while_one_instruction_reads_a_whole_table() {
    let database = database();
    let mut conn = open(&database, 1);
    run(&mut conn, "CREATE TABLE t(a)");
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000)";
    run(&mut conn, &format!("INSERT INTO t {numbers} SELECT hex(i) FROM n"));
    let running = AtomicBool::new(false);
    let over = AtomicBool::new(false);
    let inside = AtomicBool::new(false);
    let asking = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::SeqCst) {
                if running.load(Ordering::SeqCst) {
                    asking.store(true, Ordering::SeqCst);
                    let _held = threads::enter();
                    // The lock is ours, and the statement is not done yet.
                    inside.fetch_or(running.load(Ordering::SeqCst), Ordering::SeqCst);
                    asking.store(false, Ordering::SeqCst);
                }
                thread::yield_now();
            }
        });
        let id = conn.prepare(b"SELECT count(*) FROM t", false).expect("prepare").id.expect("a statement");
        // Too few statements for the progress handler to be called.
        for _ in 0..40 {
            let held = threads::enter();
            running.store(true, Ordering::SeqCst);
            // On a busy machine the other thread may not run for longer than all these statements take.
            while !asking.load(Ordering::SeqCst) {
                thread::yield_now();
            }
            conn.step(id).expect("step");
            running.store(false, Ordering::SeqCst);
            conn.reset(id).expect("reset");
            drop(held);
            if inside.load(Ordering::SeqCst) {
                break;
            }
        }
        over.store(true, Ordering::SeqCst);
    });
    assert!(inside.load(Ordering::SeqCst), "nobody got in between");
}

/// The event loop lends connections, and must not wait.
fn a_connection_is_lent_while_another_thread_is_inside_sqlite() {
    let mut conn = SqlConn::open(&database(), 1).expect("a connection");
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n";
    let query = Sql::QuerySql { sql: endless.into(), params: OwnedParams::new(&[]) };
    assert!(matches!(conn.start(SqlRequest::Client(query)), Progress::Batch { .. }));
    let waits = thread::scope(|scope| {
        let _held = threads::enter();
        let conn = &mut conn;
        let lent = scope.spawn(move || conn.interrupter());
        while !lent.is_finished() && threads::lock_progress().is_none() {
            thread::yield_now();
        }
        threads::lock_progress().is_some()
    });
    assert!(!waits);
}

fn random_functions_work() {
    let database = database();
    let mut conn = open(&database, 1);
    assert_eq!(one(&mut conn, "SELECT random() = random()"), Value::Integer(0));
    assert_eq!(one(&mut conn, "SELECT typeof(random())"), Value::Text(b"integer".to_vec()));
    for (asked, length) in [(-1, 1), (0, 1), (1, 1), (10, 10), (100_000, 100_000)] {
        let sql = format!("SELECT length(randomblob({asked}))");
        assert_eq!(one(&mut conn, &sql), Value::Integer(length), "{sql}");
    }
    assert_eq!(one(&mut conn, "SELECT randomblob(16) = randomblob(16)"), Value::Integer(0));
    assert_eq!(rows(&mut conn, "SELECT randomblob(1 << 40)").expect_err("too long").code, 18);
    run(&mut conn, "PRAGMA trusted_schema=0");
    run(&mut conn, "CREATE TABLE t(a DEFAULT (random()), b DEFAULT (hex(randomblob(4))))");
    run(&mut conn, "INSERT INTO t DEFAULT VALUES");
    run(&mut conn, "INSERT INTO t DEFAULT VALUES");
    assert_eq!(one(&mut conn, "SELECT count(DISTINCT a) + count(DISTINCT b) FROM t"), Value::Integer(4));
    assert_eq!(run(&mut conn, "SELECT a FROM t ORDER BY random()").len(), 2);
    let index = rows(&mut conn, "CREATE INDEX i ON t(random())").expect_err("not deterministic");
    assert_eq!(
        String::from_utf8_lossy(&index.message),
        "non-deterministic functions prohibited in index expressions"
    );
    run(&mut conn, "VACUUM");
}

/// Two nodes' worth of connections that write, read, sort, vacuum, open and close at the same time.
fn many_connections() {
    thread::scope(|scope| {
        for number in 0..4 {
            scope.spawn(move || {
                let database = database();
                let mut conn = open(&database, 1);
                run(&mut conn, "CREATE TABLE t(a INTEGER PRIMARY KEY, b)");
                for round in 0..40 {
                    run(
                        &mut conn,
                        &format!("INSERT INTO t(b) VALUES(hex({round})), (random()), (randomblob(99))"),
                    );
                    let mut other = open(&database, 2);
                    assert_eq!(run(&mut other, "SELECT b FROM t ORDER BY b").len(), 3 * (round + 1));
                    if round % 10 == number {
                        run(&mut conn, "VACUUM");
                    }
                }
                assert_eq!(one(&mut conn, "PRAGMA integrity_check"), Value::Text(b"ok".to_vec()));
            });
        }
    });
}
