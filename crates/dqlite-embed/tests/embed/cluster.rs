//! Nodes with peers.

use std::net::TcpListener;
use std::time::Duration;
use std::{fs, thread};

use dqlite_embed::{Cancellation, ErrorKind, Node, Role};
use dqlite_wire::together;
use tempfile::tempdir;

use crate::support::{LIMIT, address, insert, logged, open, record_log, rows, start, wait_until};

#[test]
fn a_node_without_an_address_grows_into_a_cluster_that_outlives_it() {
    record_log();
    let place = tempdir().unwrap();
    let peers = [(); 3].map(|()| address());
    let path = |name: &str| place.path().join(name);
    // Unoptimised, the default curve P-384 is so slow that handshakes time out on a loaded machine.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let cert = rcgen::CertificateParams::new(["cluster".to_owned()]).unwrap().self_signed(&key).unwrap();
    fs::write(path("crt"), cert.pem()).unwrap();
    fs::write(path("key"), key.serialize_pem()).unwrap();
    let member = |own: &String| {
        start(Node::builder(path(own)).address(own).peers(&peers).tls(path("crt"), path("key")))
    };

    insert(&open(&start(Node::builder(path(&peers[2])))), 1);
    let mut nodes = together(&peers, member);
    wait_until(|| nodes[0].members().unwrap().iter().filter(|it| it.role == Role::Voter).count() == 3);
    wait_until(|| nodes[0].health().unwrap().is_healthy());
    assert_eq!(logged(&["is not used", &peers[2]]), [""; 0]);
    let db = open(&nodes[0]);
    insert(&db, 2);

    drop(nodes.pop());
    insert(&db, 3);
    wait_until(|| nodes[1].leader().unwrap().is_some_and(|leader| leader.address != peers[2]));
    wait_until(|| nodes[1].health().unwrap().problems.iter().any(|problem| problem.contains(&peers[2])));
    // The directory has kept the address, the peers and the certificate.
    assert_eq!(rows(&open(&start(Node::builder(path(&peers[2]))))), [1, 2, 3]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_start_that_waits_for_peers_can_be_ended_and_repeated() {
    record_log();
    let place = tempdir().unwrap();
    let peers = [(); 2].map(|()| address());
    let builder = |own: &String| Node::builder(place.path().join(own)).address(own).peers(&peers);
    let cancellation = Cancellation::new();
    let error = thread::scope(|scope| {
        let waiting = scope.spawn(|| builder(&peers[0]).cancellation(&cancellation).start());
        wait_until(|| !logged(&["waiting", &peers[1]]).is_empty());
        cancellation.cancel();
        waiting.join().unwrap().unwrap_err()
    });
    assert_eq!(error.kind(), ErrorKind::Cancelled);
    // A slow machine may not have asked the peer yet.
    wait_until(|| {
        let error = builder(&peers[0]).timeout(Duration::from_millis(500)).start().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
        error.to_string().contains(&peers[1])
    });
    wait_until(|| TcpListener::bind(&peers[0]).is_ok());

    let nodes = together(&peers, |own| start(builder(own)));
    insert(&open(&nodes[0]), 1);
    assert_eq!(rows(&open(&nodes[1])), [1]);
}

#[test]
fn a_removed_node_says_so_and_stays_out() {
    let places = [(); 2].map(|()| tempdir().unwrap());
    let first = address();
    let node =
        start(Node::builder(places[0].path()).address(&first).option("voters", 1).option("standbys", 0));
    let spare = start(Node::builder(places[1].path()).address(address()).option("join", &first));
    insert(&open(&spare), 1);
    let id = node.members().unwrap().into_iter().find(|it| it.role == Role::Spare).unwrap().id;
    let cluster = dqlite_server::connect::local::cluster(places[0].path()).unwrap();
    cluster.leader(LIMIT).unwrap().remove(id).unwrap();
    wait_until(|| spare.health().is_err_and(|error| error.kind() == ErrorKind::Removed));
    assert_eq!(spare.stop().unwrap_err().kind(), ErrorKind::Removed);
    assert_eq!(Node::builder(places[1].path()).start().unwrap_err().kind(), ErrorKind::Removed);
}
