//! A node whose threads read and append to lists, and record what they were told. It stops when stdin ends.
//!
//! usage: `history_writer DIRECTORY ADDRESS PEERS HISTORY RUN THREADS`
//!
//! All processes append JSON lines to HISTORY, so their order is that of real time. RUN is a number unique to this process.
#![expect(clippy::unwrap_used, reason = "a failure ends the test")]

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::path::Path;
use std::thread;
use std::time::Duration;

use dqlite_embed::{Node, Outcome};
use rusqlite::{Connection, TransactionBehavior};

/// The most threads. The first two write too; the last one reads with `stale`.
const THREADS: i64 = 5;
const WRITERS: i64 = 2;
/// Keys move on as the history grows, which keeps the lists short.
const HISTORY_BYTES_PER_KEY: u64 = 8192;
/// Leaves processor time to other tests.
const PAUSE: Duration = Duration::from_millis(30);
const SCHEMA: &str =
    "CREATE TABLE IF NOT EXISTS items(key, value, padding); CREATE INDEX IF NOT EXISTS keys ON items(key)";
const APPEND: &str = "INSERT INTO items VALUES(?, ?, zeroblob(500))";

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
    let [directory, address, peers, history, run, threads] = arguments.try_into().unwrap();
    let run: i64 = run.parse().unwrap();
    log::set_logger(&Printer).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let node = Node::builder(directory).address(address).peers(peers.split(',')).start().unwrap();
    for thread in 0..THREADS.min(threads.parse().unwrap()) {
        // A commit is in doubt after one second without a leader, not fifteen.
        let options = if thread == THREADS - 1 { "connect=1s&stale=2s" } else { "connect=1s" };
        let (path, history) = (
            node.database_with("app", options).unwrap(),
            File::options().append(true).open(&history).unwrap(),
        );
        thread::spawn(move || work(&path, &history, run, thread));
    }
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
    node.stop().unwrap();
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
    for id in (run * THREADS + thread) * 1_000_000.. {
        let first_key = i64::try_from(history.metadata().unwrap().len() / HISTORY_BYTES_PER_KEY).unwrap();
        let (read, written) = (first_key + draw(id, "read", 3), first_key + draw(id, "write", 3));
        let (behavior, written) = match draw(id, "kind", 4) {
            _ if thread >= WRITERS => (Some(TransactionBehavior::Deferred), None),
            0 => (None, Some(written)),
            1 => (Some(TransactionBehavior::Immediate), Some(written)),
            2 => (Some(TransactionBehavior::Deferred), Some(written)),
            _ => (Some(TransactionBehavior::Deferred), None),
        };
        record(format!(
            r#""id": {id}, "appends": {:?}, "stale": {}"#,
            written.as_slice(),
            thread == THREADS - 1
        ));
        let result = match behavior {
            None => db.execute(APPEND, (written, id)).map(|_| String::new()),
            Some(behavior) => db.transaction_with_behavior(behavior).and_then(|tx| {
                let list = list(&tx, read)?;
                written.map(|key| tx.execute(APPEND, (key, id))).transpose()?;
                tx.commit().map(|()| format!("[{read}, {list:?}]"))
            }),
        };
        record(match result {
            Ok(lists) => format!(r#""id": {id}, "outcome": "Ok", "lists": [{lists}]"#),
            Err(error) => {
                let code = error.sqlite_error().unwrap().extended_code;
                let last: String = db.query_row("PRAGMA dqlite_last_code", [], |row| row.get(0)).unwrap();
                let (outcome, by_pragma) = (Outcome::of(code), Outcome::of(last.parse().unwrap()));
                format!(
                    r#""id": {id}, "outcome": "{outcome:?}", "by_pragma": "{by_pragma:?}", "code": {code}"#
                )
            }
        });
        if id % 8 == 0 && thread == 0 {
            let status: String = db.query_row("PRAGMA dqlite_status", [], |row| row.get(0)).unwrap();
            record(format!(r#""status": {status:?}"#));
        }
        // Writes in close succession take the lock early.
        if thread >= WRITERS || draw(id, "pause", 2) == 0 {
            thread::park_timeout(PAUSE);
        }
    }
}

fn list(db: &Connection, key: i64) -> rusqlite::Result<Vec<i64>> {
    db.prepare("SELECT value FROM items WHERE key = ? ORDER BY rowid")?
        .query_map([key], |row| row.get(0))?
        .collect()
}

/// A pseudo-random number below `count`.
fn draw(id: i64, purpose: &str, count: u64) -> i64 {
    let mut hasher = DefaultHasher::new();
    (id, purpose).hash(&mut hasher);
    i64::try_from(hasher.finish() % count).unwrap()
}
