//! A web service with replicated counters: `POST /NAME` adds one, `GET /NAME` reads. Any process answers any request.
//!
//! docs/coding/rust.md shows how to run three of them.

mod http;

use std::error::Error;
use std::net::TcpListener;
use std::thread;

use dqlite_embed::{Node, Outcome};
use rusqlite::{Connection, Transaction, TransactionBehavior};

const WORKERS: usize = 4;
const ATTEMPTS: u32 = 5;

#[allow(clippy::disallowed_methods, reason = "a program has threads of its own")]
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, directory, http_address, address, peers] = arguments.as_slice() else {
        return Err("usage: web DIRECTORY HTTP_ADDRESS NODE_ADDRESS PEER,PEER,PEER".into());
    };
    let node = Node::builder(directory).address(address).peers(peers.split(',')).start()?;
    let path = node.database("web")?;
    transact(&mut Connection::open(&path)?, TransactionBehavior::Immediate, |tx| {
        tx.execute_batch("CREATE TABLE IF NOT EXISTS counters(name TEXT PRIMARY KEY, value INTEGER NOT NULL)")
    })?;

    let connections = (0..WORKERS).map(|_| Connection::open(&path)).collect::<Result<Vec<_>, _>>()?;
    let listener = &TcpListener::bind(http_address)?;
    println!("listening on http://{http_address}");
    thread::scope(|scope| {
        for mut db in connections {
            scope.spawn(move || http::serve(listener, |method, name| respond(&mut db, method, name)));
        }
    });
    Ok(())
}

fn respond(db: &mut Connection, method: &str, name: &str) -> (&'static str, String) {
    let (behavior, sql) = match method {
        "GET" => (TransactionBehavior::Deferred, "SELECT ifnull(max(value), 0) FROM counters WHERE name = ?"),
        "POST" => (
            TransactionBehavior::Immediate,
            "INSERT INTO counters VALUES(?, 1) ON CONFLICT(name) DO UPDATE SET value = value + 1 RETURNING value",
        ),
        _ => return ("501 Not Implemented", "expected GET or POST".to_owned()),
    };
    match transact(db, behavior, |tx| tx.query_row(sql, [name], |row| row.get::<_, i64>(0))) {
        Ok(value) => ("200 OK", value.to_string()),
        Err(error) => match outcome(&error) {
            Outcome::Retry => ("503 Service Unavailable", "nothing was changed: try again".to_owned()),
            Outcome::MayHaveCommitted => ("504 Gateway Timeout", "the counter may have changed".to_owned()),
            _ => ("500 Internal Server Error", error.to_string()),
        },
    }
}

/// Runs a transaction, and repeats it only if it is known not to have committed.
fn transact<T>(
    db: &mut Connection,
    behavior: TransactionBehavior,
    body: impl Fn(&Transaction) -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    let mut attempt = 1;
    loop {
        let result = db.transaction_with_behavior(behavior).and_then(|tx| {
            let value = body(&tx)?;
            tx.commit().map(|()| value)
        });
        match result {
            // No pause is needed: each attempt waits for a leader and for the write lock.
            Err(error) if outcome(&error) == Outcome::Retry && attempt < ATTEMPTS => attempt += 1,
            result => return result,
        }
    }
}

fn outcome(error: &rusqlite::Error) -> Outcome {
    error.sqlite_error().map_or(Outcome::Failed, |error| Outcome::of(error.extended_code.into()))
}
