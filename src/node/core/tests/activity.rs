//! CANCEL at awkward moments, and the times of statements and locks.

use super::*;
use crate::base::log_lines::lines_of;
use crate::codec::client::activity::{Activity, CancelOutcome, WITH_STATEMENTS};
use crate::engine::activity::ActivitySettings;
use crate::node::stats::LockAges;

const SECOND: Duration = Duration::from_secs(1);

impl World {
    /// A has the write lock, B is another client, and C an administrator.
    fn with_administrator() -> Self {
        let mut world = Self::with_settings(|settings| {
            settings.activity = ActivitySettings { has_statistics: true, slow: Some(5 * SECOND) }
        });
        world.open(A);
        world.open(B);
        world.connect(C);
        world.send(C, &Request::Client { id: extension::ASK });
        world.take(C, usize::MAX);
        world.exec(A, "BEGIN IMMEDIATE");
        world.run_write(true);
        world.answers(A);
        world
    }

    fn cancel(&mut self, conn: ConnectionId) {
        self.send(C, &Request::Cancel { id: self.core.config.public_id(conn) });
    }
}

#[test]
fn a_commit_that_has_begun_succeeds_and_is_not_reported_as_rolled_back() {
    for has_run in [false, true] {
        let mut world = World::with_administrator();
        world.exec(A, "COMMIT");
        if has_run {
            world.run_write(false);
            world.cancel(A);
        } else {
            world.cancel(A);
            world.run_write(false);
        }
        assert!(world.interrupted.is_empty() && world.answers(C).is_empty());
        world.sync();
        assert_eq!(world.answers(A), ["result 1"]);
        assert_eq!(
            world.take(C, usize::MAX),
            CancelOutcome { reached_commit: true, ..CancelOutcome::default() }.encode()
        );
    }
}

#[test]
fn a_statement_that_outruns_its_interrupt_is_rolled_back_before_a_pipelined_commit() {
    let mut world = World::with_administrator();
    world.exec(A, "DELETE FROM t");
    world.exec(A, "COMMIT");
    world.cancel(A);
    world.run_write(true);
    assert_eq!(world.answers(A), ["result 0"]);
    assert!(!world.roll_back(A).unwrap().reported);
    assert_eq!(
        world.take(C, usize::MAX),
        CancelOutcome { rolled_back: true, ..CancelOutcome::default() }.encode()
    );
}

#[test]
fn either_side_may_leave_during_a_cancellation() {
    let mut world = World::with_administrator();
    world.exec(A, "DELETE FROM t");
    world.cancel(A);
    world.core.handle_gone(A, world.now);
    world.run_write(true);
    assert_eq!(
        world.take(C, usize::MAX),
        CancelOutcome { closed: true, ..CancelOutcome::default() }.encode()
    );

    let mut world = World::with_administrator();
    world.cancel(A);
    world.core.handle_gone(C, world.now);
    assert!(world.roll_back(A).is_some());
}

#[test]
fn a_blocked_writer_shows_in_the_ages_the_log_and_the_statistics() {
    let mut world = World::with_administrator();
    let lines = lines_of(|| {
        world.pass(SECOND);
        world.exec(B, "UPDATE t SET a = 7");
        (0..12).for_each(|_| world.pass(SECOND));
        assert_eq!(world.core.lock_ages(world.now), LockAges { held: 13 * SECOND, waited: 12 * SECOND });
        world.cancel(A);
        world.roll_back(A);
        assert_eq!(world.core.lock_ages(world.now), LockAges::default());
        assert_eq!(world.answers(B), ["failure 5 database is locked"]);
        world.exec(B, "SELECT 7");
        (0..12).for_each(|_| world.pass(SECOND));
    });
    let expected = [
        "has held the write lock for 5.0 s",
        "took 10.0 s (10.0 s waiting for the write lock)",
        "released the write lock after 13.0 s",
        "has run for 5.0 s",
    ];
    assert!(
        lines.len() == 4 && lines.iter().zip(expected).all(|(line, part)| line.contains(part)),
        "{lines:?}"
    );
    world.take(C, usize::MAX);
    world.send(C, &Request::Activity { flags: WITH_STATEMENTS });
    let activity = Activity::decode(&world.take(C, usize::MAX)[8..]).unwrap();
    let of = |sql| activity.statements.iter().find(|it| it.sql == sql).unwrap().totals;
    assert_eq!(of("BEGIN IMMEDIATE").lock_held_ns, 13_000_000_000);
    assert_eq!(of("UPDATE t SET a = ?").lock_wait_ns, 10_000_000_000);
    assert_eq!(activity.connections[0].age_ns, 12_000_000_000);
}
