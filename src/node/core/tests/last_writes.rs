//! A node that is about to stop takes no more writes, and knows its last ones.

use super::*;
use crate::node::LastWrites;

fn write(world: &mut World, conn: ConnectionId) -> Index {
    world.open(conn);
    world.exec(conn, "UPDATE t SET a = 1");
    world.run_write(false);
    world.core.consensus.last_index()
}

fn acknowledged(index: Index) -> LastWrites {
    let earlier = Some(Index(0));
    LastWrites {
        index,
        earlier,
        has_leader: true,
        newest_entry: index,
        has_acknowledged: true,
        is_final: true,
        is_durable: true,
    }
}

#[test]
fn a_write_in_the_log_is_still_acknowledged_and_a_later_one_never_enters_it() {
    let mut world = World::new();
    let index = write(&mut world, A);
    world.core.end_writes();
    assert!(!world.core.last_writes().is_final);
    write(&mut world, B);
    world.sync();
    world.pass(Duration::from_secs(1));
    assert_eq!(world.answers(A), ["result 1"]);
    assert!(world.answers(B).is_empty());
    assert_eq!(world.core.consensus.last_index(), index);
    assert_eq!(world.core.last_writes(), acknowledged(index));
}

#[test]
fn a_full_disk_still_has_the_writes_that_it_took() {
    let mut world = World::new();
    let index = write(&mut world, B);
    world.sync();
    write(&mut world, A);
    let ticket = world.disk.pop_front().unwrap();
    let lacks = crate::base::Resource::DiskSpace;
    world.core.handle_persist_failed(ticket, Some(lacks), "no space left", world.now);
    assert_eq!(world.core.last_writes(), acknowledged(index));
}
