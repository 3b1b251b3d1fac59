//! Refusals of the request FOLLOW. The tests of `dqlite-node` check its streams, with the client of `dqlite-wire`.

use dqlite::codec::client::follow::{Record, Subscription, TOO_OLD, TYPE};
use dqlite::codec::client::{Position, Request, extension};
use dqlite::node::snapshots::policy::SnapshotPolicy;

use crate::connect;
use crate::support::client::Client;
use crate::support::cluster::wait_for;
use crate::support::node::TestNode;

/// The type and the body of the next message.
fn message(client: &mut Client) -> (u8, Vec<u8>) {
    let mut read = |length: usize| {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            let count = client.read(&mut bytes[filled..]).unwrap();
            assert!(count > 0, "the node has closed the connection");
            filled += count;
        }
        bytes
    };
    let header = read(8);
    (header[4], read(u32::from_le_bytes(header[..4].try_into().unwrap()) as usize * 8))
}

fn subscribe(node: &TestNode, request: &Subscription) -> Client {
    let mut client = Client::connect(node.address()).unwrap();
    client.request(&Request::Client { id: extension::ASK }).unwrap();
    message(&mut client);
    client.send(&request.encode()).unwrap();
    client
}

/// The failure's code, unless the first message is a record.
fn refusal(node: &TestNode, request: &Subscription) -> Option<u64> {
    let (kind, body) = message(&mut subscribe(node, request));
    (kind != TYPE).then(|| u64::from_le_bytes(body[..8].try_into().unwrap()))
}

fn present(node: &TestNode) -> Position {
    let mut client = subscribe(node, &Subscription::default());
    loop {
        if let Record::CopyEnd { position, .. } = Record::decode(&message(&mut client).1).unwrap() {
            return position;
        }
    }
}

#[test]
fn a_client_that_does_not_read_loses_its_entries_and_is_told_of_the_gap() {
    let policy = SnapshotPolicy::Exact { threshold: 16, trailing: 16, dynamic: false };
    let node = TestNode::start_with(|options| options.snapshots = policy);
    let mut writer = connect(&node);
    writer.exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)", &[]).assert_ok();
    let old = Subscription { after: Some(present(&node)), ..Subscription::default() };
    assert_eq!(refusal(&node, &old), None);
    let mut stuck = subscribe(&node, &old);
    // More than the sockets hold.
    writer.exec("INSERT INTO t VALUES(zeroblob(14000000))", &[]).assert_ok();
    wait_for("a compacted log", || {
        for _ in 0..20 {
            writer.exec("UPDATE t SET a = a + 1 WHERE rowid = 1", &[]).assert_ok();
        }
        refusal(&node, &old)
    });
    assert_eq!(refusal(&node, &old), Some(TOO_OLD));
    let (_, failure) =
        std::iter::repeat_with(|| message(&mut stuck)).find(|(kind, _)| *kind != TYPE).unwrap();
    assert_eq!(failure[..8], TOO_OLD.to_le_bytes());
}

#[test]
fn a_position_outlasts_large_commits_snapshots_and_restarts() {
    let mut node = TestNode::start();
    connect(&node).exec("CREATE TABLE t(a)", &[]).assert_ok();
    let old = Subscription { after: Some(present(&node)), ..Subscription::default() };
    let cause_snapshot = |node: &TestNode| {
        let sql = "INSERT INTO t VALUES(zeroblob(18000000)); DELETE FROM t; VACUUM";
        let before = node.stats().snapshots.taken;
        connect(node).exec(sql, &[]).assert_ok();
        wait_for("a snapshot", || (node.stats().snapshots.taken > before).then_some(()));
    };
    for _ in 0..2 {
        cause_snapshot(&node);
        assert_eq!(refusal(&node, &old), None);
        node.restart();
    }
    let mut client = subscribe(&node, &old);
    while !matches!(Record::decode(&message(&mut client).1).unwrap(), Record::EntryEnd { .. }) {}
    drop(client);
    node.change_options(|options| options.settings.core.keep_log.bytes = 0);
    node.restart();
    cause_snapshot(&node);
    assert_eq!(refusal(&node, &old), Some(TOO_OLD));
}

#[test]
fn requests_beyond_the_limits_are_refused() {
    let node = TestNode::start();
    for request in [
        Subscription { pace_ms: 1001, ..Subscription::default() },
        Subscription { databases: vec![b"a".to_vec(); 257], ..Subscription::default() },
        Subscription { databases: vec![vec![b'a'; 505]], ..Subscription::default() },
    ] {
        assert_eq!(refusal(&node, &request), Some(1005));
    }
    let accepted = |_| {
        let mut client = subscribe(&node, &Subscription::default());
        assert_eq!(message(&mut client).0, TYPE);
        client
    };
    let mut followers: Vec<Client> = (0..128).map(accepted).collect();
    assert_eq!(refusal(&node, &Subscription::default()), Some(5));
    followers.pop();
    wait_for("a free place", || refusal(&node, &Subscription::default()).is_none().then_some(()));
}

#[test]
fn feeds_leave_places_for_archivers() {
    let node = TestNode::start();
    let feed = Subscription { databases: vec![b"a".to_vec()], ..Subscription::default() };
    let mut clients = Vec::new();
    for (request, places) in [(feed, 128), (Subscription::default(), 8)] {
        for _ in 0..places {
            clients.push(subscribe(&node, &request));
            assert_eq!(message(clients.last_mut().unwrap()).0, TYPE);
        }
        assert_eq!(refusal(&node, &request), Some(5));
    }
}
