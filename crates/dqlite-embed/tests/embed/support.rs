//! Addresses, rows, the log, and waiting for conditions.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use dqlite_embed::{Builder, Node, Outcome};
use rusqlite::Connection;

/// Only a failing test waits this long.
pub const LIMIT: Duration = Duration::from_secs(120);

#[track_caller]
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < LIMIT, "the condition never held:\n{}", logged(&[]).join("\n"));
        dqlite_wire::pause(Duration::from_millis(20));
    }
}

/// A free port, where the system allows it on a loopback address that no other test uses.
pub fn address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(2);
    let [.., high, low] = std::process::id().to_be_bytes();
    let own = Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed));
    let listener = TcpListener::bind((own, 0)).or_else(|_| TcpListener::bind("127.0.0.1:0"));
    listener.unwrap().local_addr().unwrap().to_string()
}

#[track_caller]
pub fn start(builder: Builder) -> Node {
    let node = builder.timeout(LIMIT).start().unwrap();
    node.wait_until_ready(LIMIT).unwrap();
    node
}

pub fn open(node: &Node) -> Connection {
    Connection::open(node.database("app").unwrap()).unwrap()
}

/// Retries as a program would.
#[track_caller]
pub fn insert(db: &Connection, row: i64) {
    wait_until(|| {
        let written =
            db.execute_batch(&format!("CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES ({row})"));
        written.inspect_err(|error| assert_eq!(outcome(error), Outcome::Retry, "{error}")).is_ok()
    });
}

pub fn outcome(error: &rusqlite::Error) -> Outcome {
    Outcome::of(error.sqlite_extended_error_code().unwrap())
}

pub fn rows(db: &Connection) -> Vec<i64> {
    let mut query = db.prepare("SELECT n FROM t ORDER BY n").unwrap();
    query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Recorder;

impl log::Log for Recorder {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        LINES.lock().unwrap().push(format!("{} {}", record.level(), record.args()));
    }

    fn flush(&self) {}
}

/// Returns whether the process had no logger yet.
pub fn record_log() -> bool {
    log::set_max_level(log::LevelFilter::Info);
    log::set_logger(&Recorder).is_ok()
}

/// The lines that have all these parts.
pub fn logged(parts: &[&str]) -> Vec<String> {
    LINES
        .lock()
        .unwrap()
        .iter()
        .filter(|line| parts.iter().all(|part| line.contains(part)))
        .cloned()
        .collect()
}
