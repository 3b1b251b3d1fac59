//! Lines for the log: few of them while nothing changes.

use super::*;
use crate::base::log_lines::lines_of;

#[test]
fn a_disk_that_stays_full_is_told_now_and_then() {
    let lines = lines_of(|| {
        let mut world = World::new();
        world.open(A);
        world.exec(A, "UPDATE t SET a = 1");
        world.run_write(false);
        for _ in 0..100 {
            while let Some(ticket) = world.disk.pop_front() {
                world.core.handle_persist_failed(
                    ticket,
                    Some(crate::base::Resource::DiskSpace),
                    "no space left",
                    world.now,
                );
                world.collect();
            }
            world.pass(Duration::from_secs(1));
        }
    });
    assert!((2..8).contains(&lines.len()), "{lines:?}");
}

#[test]
fn a_node_that_stops_has_no_warning_for_its_snapshots() {
    let policy = SnapshotPolicy::Exact { threshold: 1, trailing: 1, dynamic: false };
    let lines = lines_of(|| {
        let mut world = World::with(policy, Duration::from_secs(10));
        assert!(!world.snapshots.is_empty());
        world.core.end_snapshots();
        world.core.handle_snapshot(Err("the snapshot is not needed any more".to_owned().into()), world.now);

        let mut world = World::following(Role::Voter);
        world.begin_intake();
        world.core.end_snapshots();
        world.core.handle_gone(C, world.now);
    });
    assert!(lines.is_empty(), "{lines:?}");
}
