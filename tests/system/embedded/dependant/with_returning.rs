//! A node that takes the first row of `INSERT ... RETURNING` outside transactions, beside a rival writer.
//!
//! usage: `with_returning query_row|fetch_one|get_result DIRECTORY ADDRESS PEERS FIRST_ID`
//!
//! Each call pauses between its row and its commit, so that most kills interrupt one.

use std::path::Path;
use std::thread;
use std::time::Duration;

use diesel::prelude::*;
use diesel::sql_types::BigInt;
use dqlite_embed::Node;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, Connection as _};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const INSERT: &str = "INSERT INTO notes(id) VALUES(?) RETURNING id";

diesel::table! { notes { id -> BigInt } }

struct SlowId(i64);

impl Queryable<BigInt, diesel::sqlite::Sqlite> for SlowId {
    type Row = i64;

    fn build(id: i64) -> Result<Self> {
        Ok(after_pause(Self(id)))
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [call, directory, address, peers, first_id] = arguments.try_into().unwrap();
    let node = Node::builder(directory).address(address).peers(peers.split(',')).start()?;
    node.wait_until_ready(Duration::from_secs(60))?;
    let path = node.database("app")?;
    let rival = rusqlite::Connection::open(&path)?;
    thread::spawn(move || {
        loop {
            if let Err(error) = after_pause(rival.execute("INSERT INTO rivals VALUES(1)", [])) {
                println!("the rival failed: {error}");
            }
        }
    });
    let insert: &mut dyn FnMut(i64) -> Result<i64> = match call.as_str() {
        "query_row" => &mut with_rusqlite(&path)?,
        "fetch_one" => &mut with_sqlx(&path)?,
        "get_result" => &mut with_diesel(&path)?,
        _ => return Err(format!("a call expected, found {call}").into()),
    };
    for id in first_id.parse()?.. {
        match insert(after_pause(id)) {
            Ok(id) => println!("acknowledged {id}"),
            Err(error) => println!("failed: {error}"),
        }
    }
    Ok(())
}

fn with_rusqlite(path: &Path) -> Result<impl FnMut(i64) -> Result<i64>> {
    let db = rusqlite::Connection::open(path)?;
    Ok(move |id: i64| Ok(db.query_row(INSERT, [id], |row| after_pause(row.get(0)))?))
}

fn with_sqlx(path: &Path) -> Result<impl FnMut(i64) -> Result<i64>> {
    let runtime = tokio::runtime::Runtime::new()?;
    let mut db = runtime.block_on(SqliteConnectOptions::new().filename(path).connect())?;
    runtime.block_on(db.lock_handle())?.set_commit_hook(|| after_pause(true));
    Ok(move |id: i64| {
        let id = runtime.block_on(sqlx::query_scalar(INSERT).bind(id).fetch_one(&mut db))?;
        // sqlx's thread may commit after the call has returned. A kill before that would lose the row on a file too.
        runtime.block_on(db.ping())?;
        Ok(id)
    })
}

fn with_diesel(path: &Path) -> Result<impl FnMut(i64) -> Result<i64>> {
    let mut db = SqliteConnection::establish(&path.to_string_lossy())?;
    Ok(move |id: i64| {
        let insert = diesel::insert_into(notes::table).values(notes::id.eq(id)).returning(notes::id);
        Ok(insert.get_result::<SlowId>(&mut db)?.0)
    })
}

fn after_pause<T>(value: T) -> T {
    thread::sleep(Duration::from_millis(30));
    value
}
