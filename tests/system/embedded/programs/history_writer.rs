//! A node whose threads read and append to lists, and record what they were told. It stops when stdin ends.
//!
//! usage: `history_writer DIRECTORY ADDRESS PEERS HISTORY RUN THREADS IS_PROVISIONAL READS IS_FORKED`
//!
//! All processes append JSON lines to HISTORY, so their order is that of real time. RUN is a number unique to this process.
//! With IS_FORKED the threads run in a forked worker, which goes on while its parent is frozen or dead. With `each` in its
//! place, every thread has a worker of its own.
#![expect(clippy::unwrap_used, reason = "a failure ends the test")]
#![expect(clippy::disallowed_methods, reason = "a program has threads of its own")]

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use dqlite_embed::{Node, Outcome};
use rusqlite::TransactionBehavior::{self, Deferred, Immediate};
use rusqlite::{Connection, ffi};

/// The most threads. The first two write too; the last one reads with `stale`.
const THREADS: i64 = 5;
const WRITERS: i64 = 2;
/// Keys move on as the history grows, which keeps the lists short.
const HISTORY_BYTES_PER_KEY: u64 = 8192;
/// Leaves processor time to other tests.
const PAUSE: Duration = Duration::from_millis(30);
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS items(key NOT NULL, value, padding, UNIQUE(key, value))";
const APPEND: &str = "INSERT INTO items VALUES(?, ?, zeroblob(500))";
/// Always fails: at the first row if that exists, and otherwise at the second.
const PROBE: &str = "INSERT INTO items VALUES(?, ?, ''), (NULL, NULL, '')";

/// A transaction. Without a behaviour, it is a single statement.
#[derive(Clone, Copy)]
enum Kind {
    Read,
    Append,
    AppendReturning,
    Commit(TransactionBehavior),
    RollBack(TransactionBehavior),
    Probe(Option<TransactionBehavior>),
}

impl Kind {
    fn of(id: i64) -> Self {
        let behavior = if draw(id, "behavior", 2) == 0 { Immediate } else { Deferred };
        match draw(id, "kind", 11) {
            0 => Self::Append,
            1 => Self::AppendReturning,
            2..=5 => Self::Commit(behavior),
            6 => Self::RollBack(behavior),
            7 => Self::Probe(Some(behavior)),
            8 => Self::Probe(None),
            _ => Self::Read,
        }
    }
}

struct Printer;

impl log::Log for Printer {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        println!("{}", record.args());
    }

    fn flush(&self) {}
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [directory, address, peers, history, run, threads, is_provisional, reads, is_forked] =
        arguments.try_into().unwrap();
    let run: i64 = run.parse().unwrap();
    log::set_logger(&Printer).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let node = Node::builder(directory)
        .address(address)
        .peers(peers.split(','))
        .option("reads", reads)
        .start()
        .unwrap();
    let mut all = 0..THREADS.min(threads.parse().unwrap());
    let own: Vec<i64> = match is_forked.as_str() {
        "each" => all.find(|_| is_child_after_fork()).into_iter().collect(),
        "true" if !is_child_after_fork() => Vec::new(),
        _ => all.collect(),
    };
    for thread in own {
        // A commit is in doubt after one second without a leader, not fifteen.
        let options = if thread == THREADS - 1 { "connect=1s&stale=2s" } else { "connect=1s" };
        let path = node.database_with("app", &format!("{options}&provisional={is_provisional}")).unwrap();
        let history = File::options().read(true).append(true).open(&history).unwrap();
        thread::spawn(move || work(&path, &history, run, thread));
    }
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
    node.stop().unwrap();
}

#[expect(unsafe_code, reason = "the standard library cannot fork")]
fn is_child_after_fork() -> bool {
    // The child prints too, so no other thread may have the lock.
    let _output = io::stdout().lock();
    // SAFETY: the only other threads are the node's, which has fork handlers.
    let child = unsafe { libc::fork() };
    assert!(child >= 0);
    child == 0
}

fn work(path: &Path, history: &File, run: i64, thread: i64) {
    let mut db = loop {
        match Connection::open(path).and_then(|db| db.execute_batch(SCHEMA).map(|()| db)) {
            Ok(db) => break db,
            Err(error) => println!("cannot open yet: {error}"),
        }
        thread::park_timeout(PAUSE);
    };
    let mut file = history;
    // One write for each line. A kill may cut it short, so it begins with the line break.
    let mut record =
        |fields: String| file.write_all(format!("\n{{\"run\": {run}, {fields}}}").as_bytes()).unwrap();
    for id in (run * THREADS + thread) * 1_000_000..=i64::MAX {
        let first_key = i64::try_from(history.metadata().unwrap().len() / HISTORY_BYTES_PER_KEY).unwrap();
        let read = first_key + draw(id, "read", 3);
        let written = first_key + draw(id, "write", 3);
        let kind = if thread < WRITERS { Kind::of(id) } else { Kind::Read };
        let appends = if matches!(kind, Kind::Read | Kind::Probe(_)) { vec![] } else { vec![written] };
        record(format!(r#""id": {id}, "appends": {appends:?}, "stale": {}"#, thread == THREADS - 1));
        let mut fact = String::new();
        let result = match kind {
            Kind::Probe(behavior) => {
                probe(&mut db, behavior, last_append(history).unwrap_or_default(), &mut fact)
            }
            Kind::Append => db.execute(APPEND, (written, id)).map(drop),
            Kind::AppendReturning => append_returning(&db, (written, id)),
            // While writers contend, their explicit transactions all begin at the leader. A single query never does.
            Kind::Read if draw(id, "single", 2) == 0 => list(&db, read).map(|found| fact = found),
            Kind::Read => db.transaction().and_then(|tx| {
                fact = list(&tx, read)?;
                tx.commit()
            }),
            Kind::Commit(behavior) | Kind::RollBack(behavior) => {
                db.transaction_with_behavior(behavior).and_then(|tx| {
                    fact = list(&tx, read)?;
                    tx.execute(APPEND, (written, id))?;
                    if matches!(kind, Kind::Commit(_)) { tx.commit() } else { tx.rollback() }
                })
            }
        };
        let rolls_back = matches!(kind, Kind::RollBack(_) | Kind::Probe(_));
        let outcome = match result {
            Ok(()) => format!(r#""outcome": "{}""#, if rolls_back { "RolledBack" } else { "Ok" }),
            Err(error) => describe(&db, &error),
        };
        record(format!(r#""id": {id}, {outcome}, "reads": [{fact}]"#));
        if id % 8 == 0 && thread == 0 {
            let status: String = db.query_row("PRAGMA dqlite_status", [], |row| row.get(0)).unwrap();
            record(format!(r#""status": {status:?}"#));
        }
        // Writes in close succession take the lock early.
        if thread >= WRITERS || (!rolls_back && draw(id, "pause", 2) == 0) {
            thread::park_timeout(PAUSE);
        }
    }
}

/// Learns from an error whether a row exists, and puts that into `fact`.
fn probe(
    db: &mut Connection,
    behavior: Option<TransactionBehavior>,
    (key, value): (i64, i64),
    fact: &mut String,
) -> rusqlite::Result<()> {
    let error = match behavior {
        None => db.execute(PROBE, (key, value)).unwrap_err(),
        Some(behavior) => db.transaction_with_behavior(behavior)?.execute(PROBE, (key, value)).unwrap_err(),
    };
    let found = match error.sqlite_extended_error_code().unwrap() {
        ffi::SQLITE_CONSTRAINT_UNIQUE => "present",
        ffi::SQLITE_CONSTRAINT_NOTNULL => "absent",
        _ => return Err(error),
    };
    *fact = format!(r#"["{found}", {key}, {value}]"#);
    Ok(())
}

/// The key and value that any process has last begun to append. That commit is likely to be under way.
fn last_append(history: &File) -> Option<(i64, i64)> {
    let mut tail = [0; 2048];
    let start = history.metadata().unwrap().len().checked_sub(tail.len().try_into().unwrap())?;
    history.read_exact_at(&mut tail, start).unwrap();
    String::from_utf8_lossy(&tail).lines().rev().find_map(|line| {
        let (value, rest) = line.split_once(r#""id": "#)?.1.split_once(r#", "appends": ["#)?;
        Some((rest.split_once(']')?.0.parse().ok()?, value.parse().ok()?))
    })
}

fn append_returning(db: &Connection, row: (i64, i64)) -> rusqlite::Result<()> {
    db.prepare(&format!("{APPEND} RETURNING value"))?.query_map(row, |_| Ok(()))?.collect()
}

/// Reads a list, and returns it as a fact for the checker.
fn list(db: &Connection, key: i64) -> rusqlite::Result<String> {
    let mut query = db.prepare("SELECT value FROM items WHERE key = ? ORDER BY rowid")?;
    let values: Vec<i64> = query.query_map([key], |row| row.get(0))?.collect::<Result<_, _>>()?;
    Ok(format!(r#"["list", {key}, {values:?}]"#))
}

fn describe(db: &Connection, error: &rusqlite::Error) -> String {
    let code = error.sqlite_extended_error_code().unwrap();
    let last: String = db.query_row("PRAGMA dqlite_last_code", [], |row| row.get(0)).unwrap();
    let outcome = Outcome::of(code);
    let by_pragma = Outcome::of(last.parse().unwrap());
    format!(r#""outcome": "{outcome:?}", "by_pragma": "{by_pragma:?}", "code": {code}"#)
}

/// A pseudo-random number below `count`.
fn draw(id: i64, purpose: &str, count: u64) -> i64 {
    let mut hasher = DefaultHasher::new();
    (id, purpose).hash(&mut hasher);
    i64::try_from(hasher.finish() % count).unwrap()
}
