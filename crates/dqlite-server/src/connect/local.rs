//! `--data`: connections that the node in a directory makes for the command.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dqlite::admin::LocalNode;
use dqlite_os::dial::Dialed;
use dqlite_wire::{Cluster, Connector, Socket, Stream, prepare_client};

use super::containers::{SOCKET_FILE_TIMEOUT, request_socket_file};

const POLL: Duration = Duration::from_millis(100);

/// How long the node may take to admit the command.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

/// A Go host dials one address at a time, and takes 5 s for a silent one. This extra time lets a dial queue behind two
/// such attempts.
const QUEUE_TIME: Duration = Duration::from_secs(7);

pub struct ThroughNode(pub LocalNode);

impl Connector for ThroughNode {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.dial(address, timeout)?.or_timeout()
    }

    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        self.0.dial(address, timeout)?.and_then(|socket| {
            // The descriptor may be a Unix socket. Reads and writes work the same, but `local_addr` fails for it.
            let socket = TcpStream::from(socket);
            super::sockets::record(&socket);
            if socket.local_addr().is_ok() {
                prepare_client(&socket)?;
            }
            Ok(Box::new(Socket::from(socket)) as Box<dyn Stream>)
        })
    }

    fn queue_time(&self) -> Duration {
        QUEUE_TIME
    }
}

/// An embedded node in another container opens its socket file only on request.
fn find(directory: &Path) -> io::Result<LocalNode> {
    let mut found = LocalNode::find(directory, ADMISSION_TIMEOUT);
    if found.is_ok() {
        return found;
    }
    // Even without a request, try once more: the node may just have answered another caller's request.
    let limit = if request_socket_file(directory) { SOCKET_FILE_TIMEOUT } else { Duration::ZERO };
    let begun = Instant::now();
    while found.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::TimedOut) {
        found = LocalNode::find(directory, ADMISSION_TIMEOUT);
        if found.is_ok() || begun.elapsed() >= limit {
            break;
        }
        dqlite_wire::pause(POLL);
    }
    found
}

/// The cluster of the node that runs in `directory`.
pub fn cluster(directory: &Path) -> anyhow::Result<Cluster> {
    let node = find(directory).map_err(|error| anyhow::anyhow!("--data: {error}"))?;
    let own = node.address().to_owned();
    let stored = node.stored_members();
    let connector: Arc<dyn Connector> = Arc::new(ThroughNode(node));
    let mut servers = vec![own.clone()];
    let mut connection = Cluster::new(Arc::clone(&connector), &servers).connect(&own)?;
    // It may be a spare, whose own list of members is old or empty.
    if connection.leader()?.is_none() {
        servers.extend(stored.into_iter().filter(|address| *address != own));
        ensure!(
            servers.len() > 1 || !connection.servers()?.is_empty(),
            "the node in {} knows no members, since it is a spare or has not joined yet: run the command on a voter or \
             a stand-by",
            directory.display()
        );
    }
    Ok(Cluster::new(connector, &servers))
}
