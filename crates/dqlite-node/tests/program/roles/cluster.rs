//! A cluster whose nodes are stopped and started by number.

use std::io::Write;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dqlite_wire::{Connection, Error, Tcp};
use tempfile::TempDir;

use crate::support::{Node, PATIENCE, address, program, wait_for};

#[derive(Default)]
pub struct Cluster {
    nodes: Vec<Option<Node>>,
    pub addresses: Vec<String>,
    metrics: Vec<String>,
    /// Dropped after the nodes.
    places: Vec<TempDir>,
}

impl Cluster {
    /// So many nodes with these options. Waits until they have `roles`.
    pub fn of(roles: &str, options: &[&str]) -> Self {
        let mut cluster = Self::default();
        for count in 1..=roles.len() {
            cluster.add(&address(), options);
            cluster.wait_for_roles(&roles[..count]);
        }
        cluster
    }

    /// Starts a new node; the first one founds the cluster.
    pub fn add(&mut self, own: &str, options: &[&str]) {
        let (metrics, others) = (address(), self.addresses.join(","));
        let how: &[&str] = if others.is_empty() { &["--new-cluster"] } else { &["--join", &others] };
        self.places.push(TempDir::new().unwrap());
        let options = [&["--address", own, "--metrics", &metrics], how, options].concat();
        self.nodes.push(Some(Node::start(&self.directory(self.nodes.len()), &options)));
        self.addresses.push(own.to_owned());
        self.metrics.push(metrics);
    }

    pub fn directory(&self, at: usize) -> PathBuf {
        self.places[at].path().join("data")
    }

    pub fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().unwrap()
    }

    pub fn start(&mut self, at: usize) {
        self.nodes[at] = Some(Node::start(&self.directory(at), &[]));
    }

    /// Starts all nodes together: each would wait a while for a leader.
    pub fn start_all(&mut self) {
        let spawn = |at| Some(Node::spawn(program(), &self.directory(at), &[]));
        self.nodes = (0..self.nodes.len()).map(spawn).collect();
        for node in self.nodes.iter().flatten() {
            node.wait_for_line(" serves at ");
        }
    }

    pub fn stop(&mut self, at: usize) {
        self.nodes[at].take().unwrap().stop();
    }

    pub fn kill(&mut self, at: usize) {
        self.nodes[at] = None;
    }

    /// Runs `work` on the leader, again if it fails.
    pub fn on_leader<T>(&self, work: impl Fn(&mut Connection) -> Result<T, Error>) -> T {
        let cluster = dqlite_wire::Cluster::new(Arc::new(Tcp { to_secure: "" }), &self.addresses);
        wait_for("the leader", || {
            let done = cluster.leader(Duration::from_secs(5)).and_then(|mut leader| work(&mut leader));
            done.map_err(|error| error.to_string())
        })
    }

    pub fn leader(&self) -> usize {
        let address = self.on_leader(|leader| Ok(leader.address().to_owned()));
        self.addresses.iter().position(|known| *known == address).unwrap()
    }

    /// Commits a row of this size.
    pub fn write(&self, bytes: usize) {
        let sql = format!("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(randomblob({bytes}))");
        self.on_leader(|leader| leader.open("app").and_then(|()| leader.execute(&sql)));
    }

    /// A letter for each node: `v` for a voter, `s` for a stand-by, `p` for a spare, `-` for no member.
    pub fn roles(&self) -> String {
        let servers = self.on_leader(Connection::servers);
        let letter = |address: &String| match servers.iter().find(|it| it.address == *address) {
            None => '-',
            Some(server) if server.role.name() == "spare" => 'p',
            Some(server) => server.role.name().chars().next().unwrap(),
        };
        self.addresses.iter().map(letter).collect()
    }

    pub fn wait_for_roles(&self, expected: &str) {
        wait_for(expected, || {
            Some(self.roles()).filter(|found| found == expected).ok_or_else(|| self.roles())
        });
    }

    /// The status and the body of the response to a request such as `GET /readyz`.
    pub fn http(&self, at: usize, request: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.metrics[at]).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("{request} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    /// Waits for a response with this status whose body ends with `end`.
    pub fn wait_for_http(&self, at: usize, request: &str, status: u16, end: &str) {
        wait_for(&format!("{request} of node {at}"), || match self.http(at, request) {
            (found, body) if found == status && body.ends_with(end) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    pub fn wait_until_ready(&self, at: usize) {
        self.wait_for_http(at, "GET /readyz", 200, "ready\n");
    }

    pub fn metric(&self, at: usize, name: &str) -> u64 {
        wait_for(name, || {
            let (_, page) = self.http(at, "GET /metrics");
            let line = page.lines().find(|line| line.starts_with(&format!("{name}{{"))).ok_or(&page)?;
            Ok(line.rsplit(' ').next().unwrap().parse().unwrap())
        })
    }

    /// Waits until the leader has noticed that this node is down.
    pub fn wait_for_absence(&self, at: usize) {
        self.node(self.leader()).wait_for_line(&format!("at {} does not answer", self.addresses[at]));
    }
}
