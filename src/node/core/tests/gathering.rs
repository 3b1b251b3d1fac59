//! Commits of programs that queue for the write lock share entries.

use super::*;
use crate::codec::client::pages::{Access, PagesRequest};
use crate::engine::proposer::DELAY_MAX;
use crate::node::clients::pages::PagesAccess;

const AUTOCOMMIT: Access = Access::Write { provisional: true };

/// So many programs have asked for the write lock, and the first one has it.
fn world_with_programs(count: u64, access: Access, deltas: bool) -> World {
    let mut world = World::with_settings(|settings| settings.pages = PagesAccess::Write);
    for conn in (1..=count).map(ConnectionId) {
        world.open(conn);
        let wait = Duration::from_secs(60);
        let begin = PagesRequest::Begin {
            access,
            known: None,
            wait,
            images_max: 0,
            releases: true,
            deltas,
            witness: None,
        };
        world.send(conn, &Request::Pages { body: &begin.encode() });
    }
    world.run_write(true);
    world
}

fn send_commit(world: &mut World, conn: ConnectionId) {
    let commit = PagesRequest::Commit {
        id: [0; 16],
        n_pages: 1,
        pages: Vec::new(),
        images: Vec::new(),
        keeps_lock: false,
    };
    world.take(conn, usize::MAX);
    world.send(conn, &Request::Pages { body: &commit.encode() });
    world.run_write(false);
}

/// The holder of the lock commits, and the next program gets it.
fn commit(world: &mut World, number: u64) {
    send_commit(world, ConnectionId(number));
    if !world.jobs.is_empty() {
        world.run_write(true);
    }
}

#[test]
fn commits_wait_while_as_many_programs_queue_and_are_acknowledged_only_after_their_sync() {
    let mut world = world_with_programs(8, AUTOCOMMIT, true);
    let entries = (1..=8).map(|number| {
        commit(&mut world, number);
        world.commands()
    });
    assert_eq!(entries.collect::<Vec<_>>(), [0, 0, 0, 1, 1, 2, 3, 4]);
    assert!((1..=8).all(|number| world.answers(ConnectionId(number)).is_empty()));
    world.sync();
    assert!((1..=8).all(|number| world.answers(ConnectionId(number)) == ["result 1"]));
}

#[test]
fn a_commit_does_not_wait_long_for_a_slow_program() {
    let mut world = world_with_programs(8, AUTOCOMMIT, true);
    commit(&mut world, 1);
    world.pass(DELAY_MAX / 2);
    commit(&mut world, 2);
    assert_eq!(world.commands(), 0);
    assert_eq!(world.core.poll_timeout(), Some(world.now.after(DELAY_MAX / 2)));
    world.pass(DELAY_MAX / 2);
    assert_eq!(world.commands(), 1);
    commit(&mut world, 3);
    assert_eq!(world.commands(), 1, "the next one has its own delay");
}

#[test]
fn a_commit_waits_neither_without_a_queue_nor_for_an_explicit_transaction_or_an_earlier_release() {
    let explicit = Access::Write { provisional: false };
    for (count, access, deltas) in
        [(1, AUTOCOMMIT, true), (2, AUTOCOMMIT, true), (8, explicit, true), (8, AUTOCOMMIT, false)]
    {
        let mut world = world_with_programs(count, access, deltas);
        commit(&mut world, 1);
        assert_eq!(world.commands(), 1, "{count} of {access:?}");
    }
}

#[test]
fn a_commit_does_not_wait_for_a_program_that_waits_for_it() {
    let mut world = world_with_programs(8, AUTOCOMMIT, true);
    send_commit(&mut world, A);
    assert_eq!(world.commands(), 0);
    // As after a change of the schema.
    let read_seq = Some(world.databases[&A].head_seq());
    world.end_job(Outcome { reply: Some(Reply::Empty), holds_lock: true, read_seq, ..Outcome::default() });
    assert_eq!(world.commands(), 1);
}
