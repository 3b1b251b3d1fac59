//! A dqlite node inside a Rust program: SQLite, replicated with Raft, for rusqlite, sqlx and Diesel.
//!
//! [`Node::database`] returns a path that the program's SQLite binding opens like any file.
//!
//! ```
//! # let folder = tempfile::tempdir()?;
//! # std::env::set_current_dir(&folder)?;
//! let node = dqlite_embed::Node::builder("data").start()?;
//! let db = rusqlite::Connection::open(node.database("app")?)?;
//! db.execute_batch("CREATE TABLE notes (text); INSERT INTO notes VALUES ('hello')")?;
//! # assert_eq!(db.query_row("SELECT text FROM notes", [], |row| row.get::<_, String>(0))?, "hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This node opens no network port, and admits only its own user and root. The commands of `dqlite-node` reach it with
//! `--data data`.
//!
//! # A cluster
//!
//! Give each node its address, the same peers and a certificate. One of them may have run alone before, and keeps its
//! data; the others must have no tables. `dqlite-node --pages write` can be a member too.
//!
//! ```no_run
//! # use std::time::Duration;
//! let node = dqlite_embed::Node::builder("data")
//!     .address("10.0.0.1:9001")
//!     .peers(["10.0.0.1:9001", "10.0.0.2:9001", "10.0.0.3:9001"])
//!     .tls("node.crt", "node.key")
//!     .timeout(Duration::from_secs(60))
//!     .start()?;
//! node.wait_until_ready(Duration::from_secs(300))?;
//! # Ok::<(), dqlite_embed::Error>(())
//! ```
//!
//! # Failed transactions
//!
//! Connections follow a new leader by themselves. If a transaction still fails, [`Outcome`] says whether it can be run
//! again, or may have committed.
//!
//! ```
//! use dqlite_embed::Outcome;
//! use rusqlite::{Connection, Result, Transaction, TransactionBehavior::Immediate};
//!
//! fn write(db: &mut Connection, work: impl Fn(&Transaction) -> Result<()>) -> Result<()> {
//!     let mut retries = 0..5;
//!     loop {
//!         match db.transaction_with_behavior(Immediate).and_then(|tx| work(&tx).and_then(|()| tx.commit())) {
//!             Err(rusqlite::Error::SqliteFailure(error, _))
//!                 if Outcome::of(error.extended_code.into()) == Outcome::Retry && retries.next().is_some() => {}
//!             // After `Outcome::MayHaveCommitted`, look for the rows before writing them again.
//!             result => return result,
//!         }
//!     }
//! }
//! # let folder = tempfile::tempdir()?;
//! # let node = dqlite_embed::Node::builder(folder.path()).start()?;
//! # let mut db = Connection::open(node.database("app")?)?;
//! write(&mut db, |tx| tx.execute_batch("CREATE TABLE notes (text)"))?;
//! # write(&mut db, |tx| tx.execute_batch("CREATE TABLE notes (text)")).unwrap_err();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! **Run statements with `RETURNING` inside a transaction, or read all their rows.** A call that takes only the first row,
//! such as rusqlite's `query_row`, discards the result of the statement's own commit. A failure then shows only in the log,
//! and as an error of the connection's next statement.
//!
//! # Several processes
//!
//! A second start on a directory attaches to the node that runs there, and warns if its options differ. When that node
//! ends, even if it is a `dqlite-node`, an attached handle takes over with its own options, and open connections keep
//! working. The processes may be in different containers. One with [`Builder::attach_only`] never runs the node.
//!
//! ```
//! # use dqlite_embed::Node;
//! # let folder = tempfile::tempdir()?;
//! # let directory = folder.path();
//! let first = Node::builder(directory).start()?;
//! let second = Node::builder(directory).start()?;
//! assert!(second.is_attached());
//!
//! let db = rusqlite::Connection::open(second.database("app")?)?;
//! first.stop()?;
//! db.execute_batch("CREATE TABLE notes (text)")?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! In a forked child, an inherited handle is only a client: it neither stops the node nor takes over. As always with
//! SQLite, the child must open connections of its own. The node may be busy during the fork.
//!
//! # In the program's process
//!
//! - The crate sets no signal handler, allocator or limit, and never exits. Its messages go to the `log` crate.
//! - Its VFS becomes SQLite's default, and passes all other files on to the previous one.
//! - All calls block, and work inside and outside tokio. Use `spawn_blocking` where a task must not block.
//! - A node that fails is started again, after pauses of up to 10 seconds. Meanwhile [`Node::health`] returns the cause.
//! - A node whose directory is moved, deleted or replaced stops within seconds, and needs a new [`Builder::start`].
//!
//! # Features
//!
//! | Feature | Adds |
//! |---|---|
//! | `s3` | archives in S3 |
//! | `encryption` | encrypted archives |
//! | `bundled` | SQLite compiled into the program, as with the feature of rusqlite |

// The process belongs to the program.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod node;

use dqlite_server::error;
pub use dqlite_vfs_core::Outcome;
#[doc(inline)]
pub use error::{Error, ErrorKind};
pub use node::{Builder, Cancellation, DatabaseOptions, Health, Member, Node, Role};
