//! Runs the loads on a node of hiqlite, with a task for each client. It syncs every commit, and otherwise has its defaults.
//!
//! `hiqlite-host DIRECTORY ADDRESS PEER...`: an address is for Raft, and the next port for hiqlite's API.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};
use embedded_loads::{Client, Contender, Operation, VOTERS, serve};
use hiqlite::{LogSync, Node, NodeConfig};
use tokio::runtime::Runtime;

/// hiqlite requires one, although these nodes are alone in their network namespaces.
const SECRET: &str = "only-for-this-benchmark";

struct Host {
    node: hiqlite::Client,
    runtime: Runtime,
}

impl Contender for Host {
    fn leads(&self) -> Result<Option<bool>> {
        let metrics = self.runtime.block_on(self.node.metrics_db())?;
        let voters = metrics.membership_config.voter_ids().count();
        Ok(metrics.current_leader.filter(|_| voters == VOTERS).map(|leader| leader == metrics.id))
    }

    fn execute(&self, sql: String) -> Result<usize> {
        Ok(self.runtime.block_on(self.node.execute(sql, Vec::new()))?)
    }

    fn run(&self, clients: Vec<Client>) -> Result<Vec<Client>> {
        let spawn = |client| self.runtime.spawn(run_client(self.node.clone(), client));
        let tasks: Vec<_> = clients.into_iter().map(spawn).collect();
        tasks.into_iter().map(|task| self.runtime.block_on(task)?).collect()
    }
}

async fn run_client(node: hiqlite::Client, mut client: Client) -> Result<Client> {
    while let Some(key) = client.next_key() {
        client.handle_result(perform(&node, client.operation(), key).await?)?;
    }
    Ok(client)
}

async fn perform(node: &hiqlite::Client, operation: Operation, key: i64) -> Result<i64> {
    let sql = operation.sql();
    let parameters = vec![key.into()];
    let mut rows = match operation {
        Operation::Write | Operation::ProvisionalWrite => {
            return Ok(node.execute(sql, parameters).await?.try_into()?);
        }
        Operation::StaleRead => node.query_raw(sql, parameters).await?,
        // Its connections are in a pool of its own, so none is new.
        Operation::Read | Operation::Scan | Operation::ScanOnNewConnection => {
            node.query_consistent(sql, parameters).await?
        }
    };
    Ok(rows.first_mut().context("a row expected, found none")?.try_get("result")?)
}

fn member((id, address): (u64, &String)) -> Result<Node> {
    let raft: SocketAddr = address.parse()?;
    Ok(Node { id, addr_raft: address.clone(), addr_api: format!("{}:{}", raft.ip(), raft.port() + 1) })
}

fn main() -> Result<()> {
    let [_, directory, address, peers @ ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        bail!("usage: hiqlite-host DIRECTORY ADDRESS PEER...");
    };
    let nodes = (1..).zip(peers).map(member).collect::<Result<Vec<_>>>()?;
    let config = NodeConfig {
        node_id: nodes.iter().find(|it| it.addr_raft == *address).context("the address is no peer's")?.id,
        nodes,
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: directory.clone().into(),
        wal_sync: LogSync::Immediate,
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        ..NodeConfig::default()
    };
    let runtime = Runtime::new()?;
    serve(&Host { node: runtime.block_on(hiqlite::start_node(config))?, runtime })
}
