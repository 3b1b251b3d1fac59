use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};

use super::*;
use crate::codec::client::OwnedParams;
use crate::engine::jobs::SqlRequest;
use crate::pages::Database;
use crate::runtime::sql::SqlConn;
use crate::runtime::sql::lane::Estimate;
use crate::session::Sql;
use crate::sqlite::Interrupter;

/// A pool with one place in each long lane, and the clients whose statements have ended.
fn pool(clock: Clock) -> (SqlPool, Receiver<u64>) {
    let (report, reported) = unbounded();
    let done = move |done| match done {
        SqlDone::Ran { conn, .. } => report.send(conn.0).unwrap(),
        _ => panic!("only statements were submitted"),
    };
    let size = PoolSize { kept: 1, long: NonZero::new(1) };
    (SqlPool::start(size, clock, done.clone(), done).unwrap(), reported)
}

/// Submits a read that runs until it is interrupted.
fn endless(pool: &mut SqlPool, who: u64, expected_ms: u64) -> Interrupter {
    let database = Database::new(b"test", 4096, 3_040_001);
    let sql = Box::new(SqlConn::open(&database, who).unwrap());
    let text = b"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    let request = SqlRequest::Client(Sql::QuerySql { sql: text.to_vec(), params: OwnedParams::default() });
    let interrupter = sql.interrupter();
    let estimate = Estimate { side: Side::Reads, cost: Some(Duration::from_millis(expected_ms)), shape: who };
    let expected = Expected { estimate, is_short: false, is_large: false };
    pool.submit(SqlWork::Run { conn: ConnectionId(who), sql, request }, expected, Time(0));
    interrupter
}

#[test]
fn the_event_loop_is_woken_only_while_work_waits_and_an_overdue_statement_makes_room() {
    let clock = Clock::start();
    let (mut pool, reported) = pool(clock);
    let first = endless(&mut pool, 1, 1);
    assert_eq!(pool.poll_timeout(), None, "it has a thread");
    let second = endless(&mut pool, 2, 1);
    assert!(pool.poll_timeout().is_some());
    while pool.poll_timeout().is_some() {
        pool.handle_timeout(clock.now());
        std::thread::yield_now();
    }
    for (who, interrupter) in [(2, second), (1, first)] {
        interrupter.interrupt();
        assert_eq!(reported.recv(), Ok(who));
    }
}

#[test]
fn long_reads_queue_while_shorter_and_interrupted_ones_overtake_them() {
    let (mut pool, reported) = pool(Clock::start());
    let long = Vec::from_iter((0..100).map(|who| endless(&mut pool, who, 100)));
    endless(&mut pool, 100, 1).interrupt();
    assert_eq!(reported.recv(), Ok(100));
    long[50].interrupt();
    pool.handle_interrupt(ConnectionId(50), Time(0));
    assert_eq!(reported.recv(), Ok(50));
    assert_eq!(pool.shared.lock().scheduler.threads(), 3, "two for reads, and one for writes");
    long.iter().for_each(Interrupter::interrupt);
    assert_eq!(reported.iter().take(99).count(), 99);
}

#[test]
fn a_dropped_pool_frees_its_waiting_work_once_the_running_statements_end() {
    let (mut pool, reported) = pool(Clock::start());
    let running = endless(&mut pool, 1, 100);
    endless(&mut pool, 2, 100);
    drop(pool);
    running.interrupt();
    assert_eq!(Vec::from_iter(reported), [1]);
}
