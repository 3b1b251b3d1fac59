//! Frozen members: whose write lock ends early, and whose does not.

use super::*;
use crate::codec::peer::{AppendResult, encode, encode_connect};

const STEP: Duration = Duration::from_millis(100);

fn peer(id: u64) -> ConnectionId {
    ConnectionId(100 + id)
}

impl World {
    /// The leader of voter 2 and of node 3, which are connected. A has the write lock.
    fn with_holder(third: Role) -> Self {
        let mut world = Self::with(SnapshotPolicy::Default, Duration::from_secs(120));
        let mut servers = world.core.consensus.configuration().servers.clone();
        for (id, role) in [(2, Role::Voter), (3, third)] {
            let address = format!("127.0.0.1:900{id}");
            let (word, connect) = encode_connect(NodeId(id), &address);
            servers.push(Server { id: NodeId(id), address, role });
            world.core.consensus.propose_change(&Configuration { servers: servers.clone() }).unwrap();
            world.core.handle_connected(peer(id));
            world.core.handle_bytes(peer(id), &[&word[..], &connect].concat(), world.now);
            world.collect();
            world.sync();
            world.stores_all();
        }
        [A, B, C].into_iter().for_each(|conn| world.open(conn));
        world.exec(A, "BEGIN IMMEDIATE");
        world.run_write(true);
        assert_eq!(world.answers(A), ["result 0"]);
        world
    }

    /// Lets time pass while these peers answer, until a job waits. Returns the milliseconds, if one does.
    fn wait_for_job(&mut self, seconds: u32, answering: &[u64]) -> Option<u32> {
        (1..=10 * seconds).map(|steps| 100 * steps).find(|_| {
            self.pass(STEP);
            let last_index = self.core.consensus.last_index();
            let result = AppendResult { term: Term(1), rejected: 0, last_index, features: Some(0) };
            let mut bytes = Vec::new();
            encode(&Message::AppendResult(result), &mut bytes).unwrap();
            answering.iter().for_each(|id| self.core.handle_bytes(peer(*id), &bytes, self.now));
            self.collect();
            !self.jobs.is_empty()
        })
    }
}

#[test]
fn clients_that_fall_silent_with_a_member_lose_the_write_lock_one_after_the_other() {
    for third in [Role::Voter, Role::StandBy] {
        let mut world = World::with_holder(third);
        world.exec(B, "BEGIN IMMEDIATE");
        world.exec(C, "UPDATE t SET a = 1");
        assert_eq!(world.wait_for_job(10, &[2]), Some(4000));
        assert_eq!(world.roll_back(A).unwrap().failure.code, 5);
        assert_eq!(world.run_write(true), B);
        assert_eq!(world.wait_for_job(10, &[2]), Some(500));
        world.roll_back(B).unwrap();
        assert_eq!(world.run_write(false), C);
    }
}

#[test]
fn other_holders_keep_the_idle_timeout() {
    let waits = |world: &mut World, answering: &[u64]| {
        world.exec(B, "UPDATE t SET a = 1");
        world.wait_for_job(70, answering)
    };
    assert_eq!(waits(&mut World::with_holder(Role::Voter), &[2, 3]), Some(60_000), "all answer");
    assert_eq!(waits(&mut World::with_holder(Role::Spare), &[2]), Some(60_000), "spares are always silent");

    let mut world = World::with_holder(Role::Voter);
    world.core.handle_gone(peer(3), world.now);
    assert_eq!(waits(&mut world, &[2]), Some(60_000), "its machine has closed the connection");

    let mut world = World::with_holder(Role::Voter);
    assert_eq!(world.wait_for_job(20, &[2]), None, "nobody waits");
    world.exec(A, "UPDATE t SET a = 2");
    world.run_write(true);
    assert_eq!(waits(&mut world, &[2]), Some(60_000), "the holder has outlived the member");

    let mut world = World::with_holder(Role::Voter);
    world.exec(B, "UPDATE t SET a = 1");
    world.pass(Duration::from_secs(10));
    assert!(world.jobs.is_empty(), "the leader itself was paused");

    let mut world = World::with_holder(Role::Voter);
    world.core.config.timeouts.idle = None;
    world.exec(B, "UPDATE t SET a = 1");
    assert_eq!(world.wait_for_job(20, &[2]), None, "the operator wants no rollbacks");
}

#[test]
fn a_holder_that_may_be_reading_rows_keeps_the_idle_timeout_until_its_next_request() {
    for (is_all_sent, asks_again, expected) in
        [(false, false, 60_000), (true, false, 60_000), (true, true, 4000)]
    {
        let mut world = World::with_holder(Role::Voter);
        let params = OwnedParams::new(&[] as &[Param<'_>]);
        world.send(
            A,
            &Request::QuerySql { schema: Schema::V0, db: 0, sql: b"SELECT * FROM t", params: params.view() },
        );
        let ran = |world: &mut World, progress| {
            assert_eq!(world.jobs.pop_front().unwrap().0, A);
            world.core.handle_sql_ran(A, progress, world.now);
            world.collect();
        };
        ran(&mut world, Progress::Batch { messages: vec![0; 8], read_seq: None });
        world.confirm_reads();
        if is_all_sent {
            world.take(A, usize::MAX);
            let reply = Some(Reply::Message(vec![0; 8]));
            ran(&mut world, Progress::Done(Outcome { reply, holds_lock: true, ..Outcome::default() }));
            world.take(A, usize::MAX);
        }
        if asks_again {
            world.exec(A, "UPDATE t SET a = 2");
            world.run_write(true);
        }
        world.exec(B, "UPDATE t SET a = 1");
        assert_eq!(world.wait_for_job(70, &[2]), Some(expected), "{is_all_sent} {asks_again}");
    }
}
