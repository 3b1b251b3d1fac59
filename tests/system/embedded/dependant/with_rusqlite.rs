//! The steps of docs/coding/rust.md in a program with its own allocator. Each run adds a note; `grow` does so on three nodes.

use std::thread;
use std::time::Duration;

use dqlite_embed::{Node, Role};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

// This does not compile if a dependency sets one too.
#[global_allocator]
static ALLOCATOR: std::alloc::System = std::alloc::System;

fn main() -> Result<()> {
    if std::env::args().nth(1).is_some() {
        return grow();
    }
    let node = dqlite_embed::Node::builder("data").start()?;
    let db = rusqlite::Connection::open(node.database("app")?)?;
    if !std::fs::exists("old.db")? {
        let old = "PRAGMA page_size=1024; PRAGMA journal_mode=WAL; CREATE TABLE notes AS SELECT 'old'";
        rusqlite::Connection::open("old.db")?.execute_batch(old)?;
        move_in(&node)?;
    }
    add_note(&db)
}

fn move_in(node: &Node) -> Result<()> {
    let old = rusqlite::Connection::open_with_flags("old.db", rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let mut new = rusqlite::Connection::open(node.database("app")?)?;
    rusqlite::backup::Backup::new(&old, &mut new)?.run_to_completion(1000, Duration::ZERO, None)?;
    Ok(())
}

fn add_note(db: &rusqlite::Connection) -> Result<()> {
    db.execute("INSERT INTO notes VALUES('new')", [])?;
    println!("{} notes", db.query_row("SELECT count(*) FROM notes", [], |row| row.get::<_, i64>(0))?);
    Ok(())
}

fn start(directory: &str, n: u8) -> Result<Node> {
    let node = Node::builder(directory)
        .address(format!("10.0.0.{n}:9001"))
        .peers(["10.0.0.1:9001", "10.0.0.2:9001", "10.0.0.3:9001"])
        .tls(format!("certs/{n}.crt"), format!("certs/{n}.key"))
        .start()?;
    Ok(node)
}

fn grow() -> Result<()> {
    let first = start("data", 1)?;
    let _second = start("data2", 2)?;
    let third = start("data3", 3)?;
    while first.members()?.iter().filter(|member| member.role == Role::Voter).count() < 3 {
        thread::sleep(Duration::from_millis(100));
    }
    first.stop()?;
    add_note(&rusqlite::Connection::open(third.database("app")?)?)
}
