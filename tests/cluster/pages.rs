//! Clients that run SQLite themselves, over pages of the leader, when that dies.

use std::time::Duration;

use dqlite::codec::client::pages::{Access, PageSet, PagesRequest};
use dqlite::codec::client::{FrameReader, Request};
use dqlite::node::clients::pages::PagesAccess;
use dqlite::node::snapshots::policy::SnapshotPolicy;

use crate::NAME;
use crate::support::client::Client;
use crate::support::cluster::{Cluster, wait_for};

/// Begins a transaction that reads.
fn begin(client: &mut Client) -> PageSet {
    let begin = PagesRequest::Begin {
        access: Access::Read,
        known: None,
        wait: Duration::ZERO,
        images_max: 0,
        releases: false,
        deltas: false,
        witness: None,
    };
    PageSet::decode(&ask(client, &begin).1).unwrap().0
}

/// Returns the type and the body of the answer.
fn ask(client: &mut Client, request: &PagesRequest) -> (u8, Vec<u8>) {
    client.request(&Request::Pages { body: &request.encode() }).unwrap();
    let mut frames = FrameReader::new(1 << 20);
    let mut chunk = [0; 4096];
    loop {
        if let Some(frame) = frames.next_frame().unwrap() {
            return (frame.header.kind, frame.body.to_vec());
        }
        let len = client.read(&mut chunk).unwrap();
        frames.feed(&chunk[..len]);
    }
}

#[test]
fn nodes_that_began_with_a_snapshot_know_that_a_database_is_the_same_on_the_next_leader() {
    let mut cluster = Cluster::with(3, |options| {
        options.snapshots = SnapshotPolicy::Exact { threshold: 8, trailing: 0, dynamic: false };
        options.settings.core.pages = PagesAccess::Write;
    });
    let (_, mut client) = cluster.leader_client(NAME);
    client.exec("CREATE TABLE t(a)", &[]).assert_ok();
    // Later entries change another database.
    let (_, mut other) = cluster.leader_client("other");
    other.exec("CREATE TABLE t(a)", &[]).assert_ok();
    for _ in 0..40 {
        other.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
    }
    cluster.equal_dumps("other");
    for number in 1..=3 {
        cluster.node(number).restart();
    }
    let (leader, mut client) = cluster.leader_client(NAME);
    let before = begin(&mut client);
    cluster.node(leader).stop();
    let after = wait_for("a reader of the next leader", || Some(begin(&mut cluster.leader_client(NAME).1)));
    assert!(before.entry > 0 && before.entry <= after.applied, "{before:?} {after:?}");
    assert!(after.entry > 0 && after.entry <= before.applied, "{before:?} {after:?}");
    assert!(before.applied <= after.applied, "{before:?} {after:?}");
    assert_eq!(before.digest, after.digest);
    // It goes on with the same log, so it knows that a commit on the last leader is lost.
    let outcome = PagesRequest::Outcome { id: [1; 16], entry: before.applied, leader: Some(before.leader) };
    let (kind, body) = ask(&mut cluster.leader_client(NAME).1, &outcome);
    assert_eq!((kind, &body[..8]), (0, &4_u64.to_le_bytes()[..]), "{}", body.escape_ascii());
}
