//! Long statements and the event loop: it goes on without them, and its histogram shows that.
//!
//! `DQLITE_TEST_LATENCY_SECONDS` sets how long the statement runs (1); the results are printed
//! (`--nocapture`). The test only checks that no client waited for the statement. How long a turn takes on a
//! busy machine is not judged.

use std::thread;
use std::time::{Duration, Instant};

use dqlite::codec::client::{OwnedParams, Request, Schema};

use crate::support::client::{Answer, Client};
use crate::support::node::TestNode;

/// Runs until it is interrupted.
const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

/// Runs long single instructions of SQLite's virtual machine, during which it does not check for interrupts.
const DEAF: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                    SELECT sum(length(hex(randomblob(20000000)))) FROM n";

fn seconds() -> Duration {
    let seconds = std::env::var("DQLITE_TEST_LATENCY_SECONDS").ok().map_or(1.0, |text| text.parse().unwrap());
    Duration::from_secs_f64(seconds)
}

/// Runs the statement for so long on one connection while another writes. Returns the number of writes, and
/// the slowest.
fn write_beside(node: &TestNode, statement: &str, time: Duration) -> (u64, Duration) {
    let mut reader = Client::with_database(node.address(), "test");
    let mut writer = Client::with_database(node.address(), "test");
    reader.begin_query(statement);
    let mut ended = reader.second_handle();
    thread::scope(|scope| {
        let answer = scope.spawn(|| {
            loop {
                match reader.answer() {
                    Ok(Answer::Empty) => return,
                    Ok(_) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                    Err(error) => panic!("{error}"),
                }
            }
        });
        let begun = Instant::now();
        let mut count = 0;
        let mut slowest = Duration::ZERO;
        // The statement never ends: a write that waited for it would time out.
        while begun.elapsed() < time || count <= 10 {
            let asked = Instant::now();
            writer.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
            slowest = slowest.max(asked.elapsed());
            count += 1;
        }
        std::io::Write::write_all(&mut ended, &Request::Interrupt { db: 0 }.encode().unwrap()).unwrap();
        answer.join().unwrap();
        (count, slowest)
    })
}

#[test]
fn nobody_waits_for_a_long_statement_and_the_loop_does_not_either() {
    let node = TestNode::start();
    let mut client = Client::with_database(node.address(), "test");
    client.exec("CREATE TABLE t(a)", &[]).assert_ok();
    let time = seconds();
    for (name, statement) in [("counting", ENDLESS), ("in one function", DEAF)] {
        let (count, slowest) = write_beside(&node, statement, time);
        let turns = node.loop_latency();
        println!("{name} for {time:?}: {count} writes, the slowest took {slowest:?}; {turns}");
        assert!(turns.longest() < time || !dqlite_seeds::judges_speed(), "{name}: {turns}");
    }
}

/// Short statements that arrive all at once, from one client: each makes the next one ready. On a very busy
/// machine they count as long and run on other threads; hence several tries.
#[test]
fn the_loop_looks_at_its_sockets_again_in_the_middle_of_many_short_statements() {
    let node = TestNode::start();
    let mut client = Client::with_database(node.address(), "test");
    let params = OwnedParams::default();
    let mut turns_of_try = |number: i64| {
        let stmt = client.prepare(&format!("SELECT {number}"));
        for _ in 0..20 {
            assert_eq!(client.query_prepared(stmt, &[]).integer(), number);
        }
        let request = Request::Query { schema: Schema::V0, db: 0, stmt, params: params.view() };
        let before = node.loop_latency().count();
        client.send(&request.encode().unwrap().repeat(1280)).unwrap();
        for _ in 0..1280 {
            assert_eq!(client.answer().unwrap().integer(), number);
        }
        node.loop_latency().count() - before
    };
    let turns: Vec<u64> = (1..=10).map(&mut turns_of_try).collect();
    // 64 statements in a turn; the last turn may not have been counted yet.
    assert!(turns.iter().any(|turns| *turns >= 19), "turns for 1280 statements each: {turns:?}");
}

/// A client that takes a dump as fast as it is sent has a turn of its own for each chunk, also where the next
/// chunk is there at once. The number of turns depends on how fast the client is; without the limit a few are
/// enough.
#[test]
fn a_dump_leaves_the_others_their_turns() {
    const MIB: u64 = 64;
    let node = TestNode::start();
    let mut client = Client::with_database(node.address(), "test");
    client.exec("CREATE TABLE t(x)", &[]).assert_ok();
    let fill = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {MIB}) \
         INSERT INTO t SELECT randomblob(1 << 20) FROM n"
    );
    client.exec(&fill, &[]).assert_ok();
    let before = node.loop_latency().count();
    client.request(&Request::Dump { filename: b"test" }).unwrap();
    let mut taken = 0;
    let mut buffer = vec![0; 4 << 20];
    while taken < MIB << 20 {
        match client.read(&mut buffer).unwrap() {
            0 => panic!("the node closed the connection after {taken} bytes"),
            count => taken += count as u64,
        }
    }
    let turns = node.loop_latency().count() - before;
    // 256 KiB in a turn; the last one may not have been counted yet.
    assert!(turns >= MIB * 4 - 2, "{turns} turns for {MIB} MiB");
}
