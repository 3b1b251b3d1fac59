//! Nodes that a client reaches at other addresses than their own, and lists that name several clusters.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dqlite_wire::follow::{FollowError, FollowOptions, Follower};
use dqlite_wire::{Cluster, Connector, Stream, Tcp};
use tempfile::TempDir;

use crate::support::{Node, PATIENCE, address, run, wait_for};

const BALANCER: &str = "balancer:1";

/// A network in which only a load balancer answers, with each of its nodes in turn. Other packets are dropped.
struct Balanced {
    nodes: Vec<String>,
    dials: AtomicUsize,
}

impl Connector for Balanced {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        if address != BALANCER {
            std::thread::park_timeout(timeout);
            return Err(io::ErrorKind::TimedOut.into());
        }
        let turn = self.dials.fetch_add(1, Ordering::Relaxed) % self.nodes.len();
        Tcp { to_secure: "" }.connect(&self.nodes[turn], timeout)
    }
}

#[test]
fn commands_use_a_leader_whose_own_address_is_out_of_reach() {
    let place = TempDir::new().unwrap();
    let own = address();
    let given = address();
    let _node = Node::start(place.path(), &["--address", &own, "--bind", &given, "--new-cluster"]);
    for (command, expected) in [
        (&["sql", "app", "SELECT 6 * 7"][..], "42"),
        (&["status"], "healthy"),
        (&["transfer", &own], "is already the leader"),
    ] {
        let output = run(&[command, &["--servers", &given]].concat());
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
}

#[test]
fn a_load_balancer_is_dialled_until_the_leader_answers() {
    let place = TempDir::new().unwrap();
    let first = Node::start(&place.path().join("1"), &["--address", &address(), "--new-cluster"]);
    let [second, third] = ["2", "3"].map(|name| {
        Node::start(&place.path().join(name), &["--address", &address(), "--join", &first.address])
    });
    first.wait_for_roles(3, 0);
    let nodes = [&first, &second, &third].map(|node| node.address.clone());
    for turn in 0..nodes.len() {
        let network = Balanced { nodes: nodes.to_vec(), dials: turn.into() };
        let mut leader = Cluster::new(Arc::new(network), &[BALANCER.to_owned()]).leader(PATIENCE).unwrap();
        assert!(nodes.iter().any(|node| node == leader.member_address()));
        leader.open("app").unwrap();
        leader.execute(&format!("CREATE TABLE t{turn}(a)")).unwrap();
    }
}

/// The address of a TCP load balancer that ends after one connection to each of these targets.
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn balance(targets: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let relay = |from: &TcpStream, to: &TcpStream| {
        let mut from = from.try_clone().unwrap();
        let mut to = to.try_clone().unwrap();
        let copy = move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both));
        std::thread::Builder::new().spawn(copy).unwrap();
    };
    let serve = move || {
        for target in targets {
            let client = listener.accept().unwrap().0;
            let node = TcpStream::connect(target).unwrap();
            relay(&client, &node);
            relay(&node, &client);
        }
    };
    std::thread::Builder::new().spawn(serve).unwrap();
    address
}

#[test]
fn status_dials_a_load_balancer_until_each_member_answers() {
    let place = TempDir::new().unwrap();
    let hidden = address();
    let first = Node::start(&place.path().join("1"), &["--address", &address(), "--new-cluster"]);
    let [_second, third] = ["2", "3"].map(|name| {
        Node::start(&place.path().join(name), &["--address", &address(), "--join", &first.address])
    });
    first.wait_for_roles(3, 0);
    let own = third.address.clone();
    drop(third);
    let _third = Node::start(&place.path().join("3"), &["--address", &own, "--bind", &hidden]);
    wait_for("a status with all members", || {
        let balancer = balance([vec![first.address.clone(); 5], vec![hidden.clone(); 100]].concat());
        let output = run(&["status", "--servers", &format!("{},{balancer}", first.address)]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains(&own) && !text.contains("unreachable") { Ok(()) } else { Err(text) }
    });
}

#[test]
fn neither_the_search_nor_a_follower_chooses_between_two_clusters() {
    let place = TempDir::new().unwrap();
    let nodes = ["1", "2"]
        .map(|name| Node::start(&place.path().join(name), &["--address", &address(), "--new-cluster"]));
    let cluster =
        || Cluster::new(Arc::new(Tcp { to_secure: "" }), &nodes.each_ref().map(|it| it.address.clone()));
    // The check does not wait long for the second server.
    let refusal = wait_for("a refused search", || cluster().leader(PATIENCE).err().ok_or_else(String::new));
    assert!(refusal.to_string().contains("belongs to another cluster"), "{refusal}");
    wait_for("a refused follower", || {
        match Follower::new(cluster(), FollowOptions::default()).next_event(PATIENCE) {
            Err(FollowError::Unavailable(reasons)) if reasons[0].contains("belongs to another cluster") => {
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    });
}
