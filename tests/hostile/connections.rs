//! More connections than the node's process has descriptors.

use std::io::ErrorKind;
use std::time::Duration;

use dqlite::codec::client::Request;

use crate::host::Host;
use crate::support::client::{Answer, Client};
use crate::{Alone, await_that};

/// More idle connections than the limit of 256 allows. Each has been accepted when this returns.
fn crowd(host: &Host) -> Vec<Client> {
    let connect = |_| {
        let mut client = Client::connect(host.address()).unwrap();
        client.leader().assert_ok();
        client
    };
    (0..280).map(connect).collect()
}

#[test]
fn idle_connections_leave_the_log_its_descriptors_and_one_too_many_is_told_why() {
    let _alone = Alone::new();
    let host = Host::start();
    host.limit_descriptors(256);
    let mut early = host.client("test");
    early.exec("CREATE TABLE t(a)", &[]).assert_ok();
    let idle = crowd(&host);

    let (code, text) = Client::connect(host.address()).unwrap().open("test").failure();
    assert_eq!(code, 14);
    assert!(text.starts_with("too many connections: the process may have 256 file descriptors"), "{text}");
    // More than the prepared segments hold.
    for _ in 0..16 {
        early.exec("INSERT INTO t VALUES(zeroblob(2000000))", &[]).assert_ok();
    }

    drop(idle);
    await_that("clients are served again", || {
        let opened = Client::connect(host.address()).unwrap().call(&open());
        opened.is_ok_and(|answer| !matches!(answer, Answer::Failure { .. }))
    });
    host.end();
}

fn open() -> Request<'static> {
    Request::Open { filename: b"test", flags: 0, vfs: b"" }
}

#[test]
fn another_node_connects_beside_too_many_clients_and_is_not_replaced_by_them() {
    let _alone = Alone::new();
    let host = Host::start();
    host.limit_descriptors(256);
    let _idle = crowd(&host);
    let [mut peer, mut client] = [(); 2].map(|()| Client::connect(host.address()).unwrap());
    peer.request(&Request::Connect { id: dqlite::base::NodeId(2), address: b"@dqlite-test-peer" }).unwrap();
    client.cluster().assert_ok();

    let _later = crowd(&host);
    assert_eq!(client.read(&mut [0]).unwrap(), 0, "a newer connection has replaced it");
    // The node never writes to a peer's connection, and would have closed it before that of the client.
    peer.set_patience(Duration::from_millis(1)).unwrap();
    assert_eq!(peer.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    host.end();
}

#[test]
fn temporary_files_take_no_reserved_descriptor() {
    let _alone = Alone::new();
    let host = Host::start();
    host.limit_descriptors(256);
    let mut client = host.client("test");
    let _idle = crowd(&host);
    // More than temporary files may keep in memory.
    let sql = "CREATE TEMP TABLE large AS SELECT zeroblob(80000000)";
    assert_eq!(client.exec(sql, &[]).failure().0, 14);
    host.end();
}
