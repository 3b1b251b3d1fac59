//! Interrupts at awkward moments.

use super::*;
use crate::base::limits;
use crate::codec::client::failure;

const INTERRUPT: Request<'_> = Request::Interrupt { db: 0 };

fn exec_bytes(sql: &str) -> Vec<u8> {
    let params = OwnedParams::new(&[] as &[Param<'_>]);
    let request = Request::ExecSql { schema: Schema::V0, db: 0, sql: sql.as_bytes(), params: params.view() };
    request.encode().unwrap()
}

impl World {
    /// A has a transaction. A statement of B was paused for it, and is refused.
    fn with_refused() -> Self {
        let mut world = World::new();
        world.open(A);
        world.open(B);
        world.exec(A, "BEGIN IMMEDIATE");
        world.run_write(true);
        world.exec(B, "SELECT 1 WHERE 0; UPDATE t SET a = 1");
        world.run_write(false);
        world.pass(Duration::from_secs(10));
        assert_eq!(world.answers(B), ["failure 5 database is locked"]);
        world
    }

    /// The connection drops the request that it had paused, with the text and the parameters.
    fn drop_paused(&mut self, conn: ConnectionId) {
        let (who, request) = self.jobs.pop_front().expect("a job waits");
        assert!(who == conn && matches!(request, Some(SqlRequest::Abandon)), "{who:?}: {request:?}");
        self.core.handle_sql_ran(conn, Progress::Done(Outcome::default()), self.now);
        self.collect();
    }
}

#[test]
fn an_interrupt_that_arrived_with_its_statement_stops_it_after_a_while_if_it_still_runs() {
    let mut world = World::new();
    world.open(A);
    let both = [exec_bytes("SELECT 1"), INTERRUPT.encode().unwrap()].concat();
    for ends_by_itself in [true, false] {
        world.core.handle_bytes(A, &both, world.now);
        world.collect();
        world.pass(limits::EARLY_INTERRUPT_GRACE - Duration::from_nanos(1));
        assert_eq!(world.interrupted, []);
        if ends_by_itself {
            world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
            assert_eq!(world.answers(A), ["result 0", "empty"]);
        }
        world.pass(Duration::from_nanos(1));
        assert_eq!(world.interrupted, if ends_by_itself { vec![] } else { vec![A] });
    }
    world.end_job(Outcome { reply: Some(Reply::Failure(failure::INTERRUPTED)), ..Outcome::default() });
    assert_eq!(world.answers(A), ["failure 9 interrupted", "empty"]);
    assert_eq!(world.core.clients.early_interrupt_count(), 0);
}

#[test]
fn a_statement_has_its_own_time_until_the_interrupt_that_arrived_with_it_is_heard() {
    let mut world = World::new();
    world.open(A);
    let both = [exec_bytes("SELECT 1"), INTERRUPT.encode().unwrap()].concat();
    // Two statements in one go, each with its interrupt: the first ends just in time.
    world.core.handle_bytes(A, &both.repeat(2), world.now);
    world.collect();
    let moment = Duration::from_nanos(1);
    world.pass(limits::EARLY_INTERRUPT_GRACE - moment);
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert_eq!(world.answers(A), ["result 0", "empty"]);
    assert_eq!(world.jobs.len(), 1, "the second runs");
    world.pass(moment);
    assert_eq!(world.interrupted, []);
    world.pass(limits::EARLY_INTERRUPT_GRACE);
    assert_eq!(world.interrupted, [A]);
}

#[test]
fn an_interrupt_told_while_the_statement_gives_way_to_another_writer_is_not_forgotten() {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    assert_eq!(world.answers(A), ["result 0"]);
    // The statement does not look like a write, so it runs, and finds the write lock taken.
    world.exec(B, "SELECT 1 WHERE 0; UPDATE t SET a = 1");
    world.send(B, &INTERRUPT);
    assert_eq!(world.interrupted, [B]);
    world.run_write(false);
    assert_eq!(world.answers(B), ["failure 9 interrupted"]);
    world.drop_paused(B);
    assert_eq!(world.answers(B), ["empty"]);
    world.exec(A, "COMMIT");
    world.run_write(false);
    world.sync();
    assert_eq!((world.answers(A).len(), world.jobs.len()), (1, 0), "the withdrawn statement is not run");
}

#[test]
fn a_paused_statement_that_is_refused_leaves_nothing_in_its_connection() {
    let mut world = World::with_refused();
    world.drop_paused(B);
    world.exec(B, "SELECT 1");
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert_eq!(world.answers(B), ["result 0"]);
}

#[test]
fn what_a_client_sends_while_its_connection_is_cleaned_up_has_a_limit() {
    let mut world = World::with_refused();
    assert!(world.core.wants_bytes(B));
    world.exec(B, &format!("SELECT 1{}", " ".repeat(limits::CLIENT_PIPELINE_BYTES_MAX)));
    assert!(!world.core.wants_bytes(B));
    world.drop_paused(B);
    assert!(world.core.wants_bytes(B));
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert_eq!(world.answers(B), ["result 0"]);
}
