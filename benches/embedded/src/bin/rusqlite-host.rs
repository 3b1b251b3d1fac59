//! Runs the loads through rusqlite, with a thread and a connection for each client.
//!
//! `rusqlite-host DIRECTORY ADDRESS PEER...` embeds a node. With only a directory, it uses a plain file in WAL mode.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use dqlite_embed::{Node, Role};
use embedded_loads::{Client, Contender, Operation, VOTERS, serve};
use rusqlite::Connection;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Host {
    /// Connections stay open from one turn of a load to the next, as hiqlite's do.
    pool: RefCell<Vec<(Operation, Connection)>>,
    /// The node and its address.
    node: Option<(Node, String)>,
    path: PathBuf,
}

impl Host {
    fn on_file(directory: &Path) -> Result<Self> {
        let path = directory.join("load.db");
        Connection::open(&path)?.pragma_update(None, "journal_mode", "WAL")?;
        Ok(Self { pool: RefCell::default(), node: None, path })
    }

    fn on_node(directory: &Path, address: &str, peers: &[String]) -> Result<Self> {
        let node = Node::builder(directory).address(address).peers(peers).timeout(TIMEOUT).start()?;
        node.wait_until_ready(TIMEOUT)?;
        let path = node.database("load")?;
        Ok(Self { pool: RefCell::default(), node: Some((node, address.to_owned())), path })
    }
}

impl Contender for Host {
    fn leads(&self) -> Result<Option<bool>> {
        let Some((node, address)) = &self.node else { return Ok(Some(true)) };
        let voters = node.members()?.iter().filter(|member| member.role == Role::Voter).count();
        Ok(node.leader()?.filter(|_| voters == VOTERS).map(|leader| leader.address == *address))
    }

    fn execute(&self, sql: String) -> Result<usize> {
        Ok(connect(&self.path)?.execute(&sql, [])?)
    }

    fn run(&self, mut clients: Vec<Client>) -> Result<Vec<Client>> {
        let operation = clients.first().context("at least one client expected")?.operation();
        let path = &match (&self.node, operation) {
            (Some((node, _)), Operation::StaleRead) => node.database_with("load", "stale=1000")?,
            (Some((node, _)), Operation::ProvisionalWrite) => node.database_with("load", "provisional")?,
            _ => self.path.clone(),
        };
        let mut pool = self.pool.borrow_mut();
        pool.retain(|(opened_for, _)| *opened_for == operation);
        pool.truncate(clients.len());
        while pool.len() < clients.len() {
            pool.push((operation, connect(path)?));
        }
        thread::scope(|scope| {
            let pairs = clients.iter_mut().zip(pool.iter_mut());
            let threads: Vec<_> = pairs
                .map(|(client, (_, kept))| scope.spawn(move || run_client(client, kept, path)))
                .collect();
            threads.into_iter().try_for_each(|it| it.join().map_err(|_| anyhow!("a client panicked"))?)
        })?;
        Ok(clients)
    }
}

/// SQLite's default is `synchronous=FULL`, so the plain file syncs each commit too.
fn connect(path: &Path) -> Result<Connection> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(TIMEOUT)?;
    Ok(connection)
}

fn run_client(client: &mut Client, connection: &Connection, path: &Path) -> Result<()> {
    let sql = client.operation().sql();
    let mut statement = connection.prepare_cached(sql)?;
    while let Some(key) = client.next_key() {
        client.handle_result(match client.operation() {
            Operation::Write | Operation::ProvisionalWrite => statement.execute([key])?.try_into()?,
            Operation::ScanOnNewConnection => connect(path)?.query_row(sql, [key], |row| row.get(0))?,
            Operation::Read | Operation::StaleRead | Operation::Scan => {
                statement.query_row([key], |row| row.get(0))?
            }
        })?;
    }
    Ok(())
}

fn main() -> Result<()> {
    serve(&match &std::env::args().collect::<Vec<_>>()[..] {
        [_, directory] => Host::on_file(directory.as_ref())?,
        [_, directory, address, peers @ ..] => Host::on_node(directory.as_ref(), address, peers)?,
        _ => bail!("usage: rusqlite-host DIRECTORY [ADDRESS PEER...]"),
    })
}
