use crossbeam_channel::{Receiver, unbounded};

use super::*;
use crate::codec::client::{OwnedParams, failure};
use crate::engine::jobs::{Progress, SqlRequest};
use crate::pages::Database;
use crate::runtime::sql::SqlConn;
use crate::session::{Reply, Sql};
use crate::sqlite::Interrupter;

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

/// A pool with one place at each later level, and the results of its statements.
struct Fixture {
    pool: SqlPool,
    reported: Receiver<SqlDone>,
    database: Arc<Database>,
    clock: Clock,
}

impl Fixture {
    fn new() -> Self {
        sqlite::set_slice_hook(slice::handle_progress);
        let (report, reported) = unbounded();
        let done = move |done| drop(report.send(done));
        let size = PoolSize { kept: 1, long: NonZero::new(1) };
        let clock = Clock::start();
        let pool = SqlPool::start(size, clock, done.clone(), done).unwrap();
        Self { pool, reported, database: Database::new(b"test", 4096, 3_040_001), clock }
    }

    fn open(&self, who: u64) -> Box<SqlConn> {
        Box::new(SqlConn::open(&self.database, who).unwrap())
    }

    fn submit(&mut self, who: u64, sql: Box<SqlConn>, text: &str) -> Interrupter {
        let interrupter = sql.interrupter();
        let estimate = Estimate { side: Side::Reads, cost: None, text: who, shape: who, ..Estimate::TRIVIAL };
        let expected = Expected { estimate, is_short: false, is_large: false };
        let work = SqlWork::Run { conn: ConnectionId(who), sql, request: query(text) };
        self.pool.submit(work, expected, self.clock.now());
        interrupter
    }

    fn start(&mut self, who: u64, text: &str) -> Interrupter {
        self.submit(who, self.open(who), text)
    }

    fn interrupt(&mut self, who: u64, interrupter: &Interrupter) {
        interrupter.interrupt();
        self.pool.handle_interrupt(ConnectionId(who), self.clock.now());
    }

    /// The next client whose statement ends, with its reply.
    fn next(&mut self) -> (u64, Reply) {
        loop {
            match self.reported.recv().unwrap() {
                SqlDone::Ran { conn, progress, .. } => return (conn.0, reply(progress)),
                SqlDone::Waiting => self.pool.handle_waiting(self.clock.now()),
                _ => panic!("only statements were submitted"),
            }
        }
    }

    /// Waits until every earlier statement has had its first slice.
    fn settle(&mut self) {
        self.start(u64::MAX, "SELECT 1");
        assert_eq!(self.next().0, u64::MAX);
        while !self.pool.shared.lock().scheduler.has_waiting() {
            std::thread::yield_now();
        }
    }

    fn threads(&self) -> usize {
        self.pool.shared.lock().scheduler.threads()
    }
}

fn query(text: &str) -> SqlRequest {
    SqlRequest::Client(Sql::QuerySql { sql: text.into(), params: OwnedParams::default() })
}

fn reply(progress: Progress) -> Reply {
    let Progress::Done(outcome) = progress else { panic!("the request has not ended") };
    outcome.reply.unwrap()
}

fn count_to(last: u32) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {last}) SELECT sum(i) FROM n"
    )
}

#[test]
fn the_event_loop_is_woken_only_while_work_waits() {
    let mut it = Fixture::new();
    let first = it.start(1, ENDLESS);
    assert_eq!(it.pool.poll_timeout(), None, "it has a thread");
    let second = it.start(2, ENDLESS);
    while it.pool.poll_timeout().is_none() {
        assert!(matches!(it.reported.recv().unwrap(), SqlDone::Waiting));
        it.pool.handle_waiting(it.clock.now());
    }
    for (who, interrupter) in [(2, second), (1, first)] {
        it.interrupt(who, &interrupter);
        assert_eq!(it.next(), (who, Reply::Failure(failure::INTERRUPTED)));
    }
    while it.pool.poll_timeout().is_some() {
        it.pool.handle_timeout(it.clock.now());
    }
}

#[test]
fn long_reads_queue_without_threads_while_short_and_interrupted_ones_overtake_them() {
    let mut it = Fixture::new();
    let long = Vec::from_iter((0..100).map(|who| it.start(who, ENDLESS)));
    it.settle();
    it.interrupt(50, &long[50]);
    assert_eq!(it.next().0, 50);
    assert!(it.threads() <= 24 + threads::processors(), "{} threads", it.threads());
    (0..).zip(&long).for_each(|(who, interrupter)| it.interrupt(who, interrupter));
    (0..99).for_each(|_| assert_eq!(it.next().1, Reply::Failure(failure::INTERRUPTED)));
}

#[test]
fn a_read_that_was_stopped_has_its_own_result_also_within_a_transaction() {
    let mut it = Fixture::new();
    let endless = Vec::from_iter((100..120).map(|who| it.start(who, ENDLESS)));
    it.settle();
    for who in 0..20 {
        let mut sql = it.open(u64::from(who));
        if who % 2 == 0 {
            sql.start(query("BEGIN"));
        }
        it.submit(who.into(), sql, &count_to(50_000 + who));
    }
    it.settle();
    (100..).zip(&endless).for_each(|(who, interrupter)| it.interrupt(who, interrupter));
    let replies = BTreeMap::from_iter((0..40).map(|_| it.next()));
    for who in 0..20 {
        assert_eq!(replies[&who.into()], reply(it.open(200).start(query(&count_to(50_000 + who)))));
    }
}

#[test]
fn a_dropped_pool_wakes_its_paused_statements_and_frees_its_waiting_work_once_those_end() {
    let mut it = Fixture::new();
    let long = Vec::from_iter((0..100).map(|who| it.start(who, ENDLESS)));
    it.settle();
    drop(it.pool);
    long.iter().for_each(Interrupter::interrupt);
    assert!(it.reported.iter().count() < 100);
}
