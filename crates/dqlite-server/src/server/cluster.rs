//! Requests that a node sends to its cluster as a client.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use dqlite_wire::{Cluster, Connection, Connector, Error, NodeView, Server, Socket, Stream, with_port};

use super::network::{Network, connect_tcp};
use super::{Plan, Process, replacement};
use crate::connect::catching_up;
use crate::messages::log;
use crate::refusal::Refusal;

/// How long a new node looks for the leader of the cluster that it is to join.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long another node may take to accept a connection before this one counts it as down. This is long enough to try
/// two IP addresses.
const REACH_TIMEOUT: Duration = Duration::from_millis(600);

/// How often a node that waits for its turn to join asks the leader.
const CATCH_UP_POLL: Duration = Duration::from_secs(1);

/// Checks, before anything is changed, that the node can join: the cluster has a leader, and the address is free.
pub fn check_join(plan: &Plan, host: &dyn Process) -> anyhow::Result<()> {
    let end = Instant::now() + LEADER_TIMEOUT;
    loop {
        // Always make one attempt after the deadline: an earlier one may have used up the time on a dead leader while a
        // new one was elected.
        let is_last = Instant::now() > end;
        match members(plan) {
            Ok(Some(members)) => {
                let is_taken = members.iter().any(|member| member.address == plan.address);
                if is_taken && !replacement::replace_silent_member(plan, host)? {
                    bail!(Refusal::AddressTaken { own: plan.address.clone() });
                }
                return Ok(());
            }
            Ok(None) if is_last => bail!(Refusal::NoLeader),
            Err(errors) if errors.is_empty() && is_last => {
                bail!(Refusal::OnlyItselfAnswers { servers: plan.settings.join.join(",") });
            }
            Err(errors)
                if !errors.is_empty() && (Instant::now() > end || !errors.iter().any(may_be_starting)) =>
            {
                let reasons: Vec<String> = errors.iter().map(Error::to_string).collect();
                bail!(Refusal::NobodyAnswers { reasons: reasons.join("; ") });
            }
            // Nodes are often started together.
            Ok(None) | Err(_) => dqlite_wire::pause(Duration::from_millis(100)),
        }
    }
}

/// A node listens on its address before its library does. Until then it resets connections, or closes them if it has TLS.
fn may_be_starting(error: &Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    let Error::Io { error, .. } = error else { return false };
    matches!(error.kind(), ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof)
}

/// Waits while another node is catching up, since no member is added meanwhile. Returns whether there was one.
pub fn wait_for_catch_up(plan: &Plan, host: &dyn Process) -> anyhow::Result<bool> {
    let cluster = plan.cluster_to_join();
    let busy = || {
        let mut leader = cluster.find_leader(LEADER_TIMEOUT).ok()?.connection;
        let ids = catching_up(&mut leader).ok()?;
        leader.servers().ok()?.into_iter().find(|it| ids.contains(&it.id) && it.address != plan.address)
    };
    let Some(other) = busy() else { return Ok(false) };
    log::info(format_args!("{} is getting the databases: this node joins after it", other.address));
    while busy().is_some() {
        host.pause(CATCH_UP_POLL, "another node is getting the databases")?;
    }
    Ok(true)
}

/// Whether the cluster has a member with this node's address; `None` if it does not answer.
pub fn knows(plan: &Plan) -> Option<bool> {
    let members = members(plan).ok().flatten()?;
    Some(members.iter().any(|member| member.address == plan.address))
}

/// The members as the leader lists them; `None` where no node knows a leader. An error has the reasons of all nodes.
fn members(plan: &Plan) -> Result<Option<Vec<Server>>, Vec<Error>> {
    Ok(plan.cluster_to_join().present_leader()?.and_then(|mut leader| leader.servers().ok()))
}

/// Connects through the [`Network`] of this process's node.
struct OwnNetworkConnector(Arc<Network>);

impl Connector for OwnNetworkConnector {
    fn connect(&self, address: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::from(self.0.connect(address)?);
        stream.set_nonblocking(false)?;
        Ok(Box::new(Socket::from(stream)))
    }
}

/// The cluster as this process's own node reaches it, beginning with that node.
pub fn through_own_network(network: &Arc<Network>, own: &str) -> Cluster {
    Cluster::new(Arc::new(OwnNetworkConnector(Arc::clone(network))), &[own.to_owned()])
}

/// What this process's own node knows of its cluster; `None` if it does not answer.
pub fn own_view(network: &Arc<Network>, own: &str) -> Option<NodeView> {
    let inward: Arc<dyn Connector> = Arc::new(OwnNetworkConnector(Arc::clone(network)));
    let mut connection = Connection::connect(&inward, own, Instant::now() + LEADER_TIMEOUT).ok()?;
    NodeView::ask(&mut connection).ok()?
}

/// Whether another member accepts connections: only then can one take over.
pub async fn others_answer(network: &Arc<Network>, own: &str) -> bool {
    let inward: Arc<dyn Connector> = Arc::new(OwnNetworkConnector(Arc::clone(network)));
    let own = own.to_owned();
    let known = tokio::task::spawn_blocking(move || {
        let connection = Connection::connect(&inward, &own, Instant::now() + REACH_TIMEOUT);
        connection.and_then(|mut it| it.servers()).map(|members| (own, members))
    });
    let Ok(Ok((own, members))) = known.await else { return false };
    let mut others = tokio::task::JoinSet::new();
    for member in members.into_iter().filter(|member| member.address != own) {
        others.spawn(tokio::time::timeout(REACH_TIMEOUT, connect_tcp(with_port(&member.address))));
    }
    while let Some(reached) = others.join_next().await {
        if matches!(reached, Ok(Ok(Ok(_)))) {
            return true;
        }
    }
    false
}
