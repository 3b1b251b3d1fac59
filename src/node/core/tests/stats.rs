//! Statistics about clients.

use super::*;
use crate::codec::client::extension;
use crate::codec::peer::encode_connect;
use crate::node::stats::{MessageCounts, Snapshots};

#[test]
fn a_statement_counts_as_prepared_until_it_is_finalized() {
    let mut world = World::new();
    world.open(A);
    for count in 1..=3 {
        world.send(A, &Request::Prepare { schema: Schema::V0, db: 0, sql: b"SELECT 1" });
        let reply = Some(Reply::Prepared { params: 0, tail: 0 });
        world.end_job(Outcome { reply, prepared_writes: Some(false), ..Outcome::default() });
        assert_eq!(world.answers(A).len(), 1);
        assert_eq!(world.core.stats().prepared, count);
    }
    world.send(A, &Request::Finalize { db: 0, stmt: 1 });
    world.end_job(Outcome { reply: Some(Reply::Empty), ..Outcome::default() });
    assert_eq!(world.answers(A), ["empty"]);
    assert_eq!(world.core.stats().prepared, 2);
}

#[test]
fn what_a_writer_waited_in_vain_does_not_count_for_its_next_statement() {
    let mut world = World::with(SnapshotPolicy::Default, Duration::from_millis(300));
    world.open(A);
    world.open(B);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    world.answers(A);
    world.exec(B, "UPDATE t SET a = 1");
    world.pass(Duration::from_millis(300));
    assert_eq!(world.answers(B), ["failure 5 database is locked"]);
    world.pass(Duration::from_secs(40));
    // The statement does not look like a write. It starts, and then waits for the transaction.
    world.exec(B, "PRAGMA user_version = 2");
    assert_eq!(world.run_write(false), B);
    assert_eq!(world.jobs.len(), 0);
    world.pass(Duration::from_millis(100));
    world.exec(A, "COMMIT");
    world.run_write(false);
    assert_eq!(world.run_write(false), B);
    assert_eq!(world.core.stats().writers_waited.longest(), Duration::from_millis(100));
}

#[test]
fn messages_are_counted_for_members_however_many_others_claim_an_id() {
    let mut world = World::new();
    world.connect(A);
    let change = |world: &mut World, request: &Request<'_>| {
        world.send(A, request);
        world.sync();
        assert_eq!(world.answers(A), ["empty"]);
    };
    let connect = |world: &mut World, conn, id| {
        let (word, opening) = encode_connect(NodeId(id), "127.0.0.1:9002");
        world.core.handle_connected(conn);
        world.core.handle_bytes(conn, &[&word[..], &opening, &[1, 0]].concat(), world.now);
        world.core.handle_gone(conn, world.now);
        world.collect();
    };
    (1000..3000).for_each(|id| connect(&mut world, ConnectionId(id), id));
    change(&mut world, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    connect(&mut world, B, 2);
    let counts = MessageCounts { messages: 0, bytes: 2 };
    assert_eq!(world.core.stats().received, BTreeMap::from([(NodeId(2), counts)]));
    change(&mut world, &Request::Remove { id: NodeId(2) });
    assert_eq!(world.core.stats().received, BTreeMap::new());
}

#[test]
fn a_snapshot_that_a_leaders_one_has_overtaken_is_no_failure() {
    let mut world = World::following(Role::Voter);
    let wanted = |world: &mut World| {
        world.core.handle_snapshot_unsent(NodeId(3), true, "damaged", world.now);
        std::iter::from_fn(|| world.core.poll_effect()).any(|it| matches!(it, Effect::Snapshot { .. }))
    };
    assert!(wanted(&mut world));
    world.begin_intake();
    world.core.intake.handle_end(C);
    assert!(world.core.handle_intake_stored(world.now));
    world.core.handle_restored(Vec::new(), world.now);
    assert!(!wanted(&mut world), "the thread still writes the old one");
    world.core.handle_snapshot(Err("an index from 50 on expected, 2 found".to_owned().into()), world.now);
    assert_eq!(world.core.stats().snapshots, Snapshots { received: 1, ..Snapshots::default() });
    assert!(wanted(&mut world), "there is no pause, as after a failure");
}

#[test]
fn a_client_that_asks_gets_the_nodes_state() {
    let mut world = World::new();
    world.connect(B);
    world.send(B, &Request::Client { id: extension::ASK });
    world.answers(B);
    world.send(B, &Request::Report);
    let answer = String::from_utf8_lossy(world.core.output(B)).replace('\0', " ");
    for part in
        ["version", crate::codec::C_API_VERSION, "sqlite", "3.40.1", "voter", "applied_index", "free_bytes"]
    {
        assert!(answer.contains(part), "{part}: {answer}");
    }
}
