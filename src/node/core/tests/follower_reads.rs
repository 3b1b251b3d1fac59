//! Follower reads: which clients get them, which data, and for how long.

use std::sync::Arc;

use super::*;
use crate::base::limits;
use crate::codec::client::request::OPEN_FOLLOWER_READS;
use crate::codec::command::encode_frames;
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::{AppendEntries, InstallSnapshot};

const NOT_LEADER: &str = "failure 10250 not leader";

fn configuration(own: Role) -> Configuration {
    let server = |id: u64, role| Server { id: NodeId(id), address: format!("127.0.0.1:{}", 9000 + id), role };
    Configuration { servers: vec![server(1, own), server(2, Role::Voter), server(3, Role::Voter)] }
}

/// An entry that writes `byte` into page 1 of the database "test".
pub(super) fn frames(index: u64, term: u64, byte: u8) -> Entry {
    let base = Database::new(b"test", PAGE, 3_040_001).pin(View::Committed);
    let mut page = base.held(PageNo(1)).unwrap().as_slice().to_vec();
    page[200] = byte;
    let payload = encode_frames(b"test", PAGE, vec![(PageNo(1), Arc::from(page))]);
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, payload }
}

impl World {
    /// A member of a cluster with leader 2 and the database "test", after 0.6 s and two messages of the
    /// leader.
    pub(super) fn following(own: Role) -> Self {
        let mut world = Self::cut_off(own);
        world.leader_says(2, (1, 1), vec![frames(2, 2, 1)], 2);
        world.pass(Duration::from_millis(600));
        world.leader_says(2, (2, 2), vec![], 2);
        world
    }

    /// A member of a cluster that has received no message yet.
    pub(super) fn cut_off(own: Role) -> Self {
        let configuration = configuration(own);
        let payload = Payload::from_bytes(&configuration.encode());
        let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Change, payload };
        let consensus = consensus::Restored {
            term: Term(1),
            first_index: Index(1),
            entries: vec![entry],
            configuration,
            configuration_index: Index(1),
            configuration_committed: true,
            ..consensus::Restored::default()
        };
        let restored = RestoredNode { consensus, snapshot: (Index(0), Term(0)), databases: Vec::new() };
        let config = config(SnapshotPolicy::Default, Duration::from_secs(10));
        Self::of(Core::new(config, restored, Time(0)).unwrap())
    }

    fn leader_says(&mut self, term: u64, prev: (u64, u64), entries: Vec<Entry>, commit: u64) {
        self.leader_says_from("127.0.0.1:9002", term, prev, entries, commit);
    }

    fn leader_says_from(
        &mut self,
        address: &str,
        term: u64,
        (prev, prev_term): (u64, u64),
        entries: Vec<Entry>,
        commit: u64,
    ) {
        let append = AppendEntries {
            term: Term(term),
            prev_index: Index(prev),
            prev_term: Term(prev_term),
            commit: Index(commit),
            entries,
            tag: None,
            summary: None,
        };
        self.core.consensus.handle_peer(NodeId(2), address, Message::AppendEntries(append), self.now);
        self.core.run_until_idle(self.now);
        self.collect();
        self.sync();
    }

    /// The leader removes itself and the other one behind the entry `last`, with its term.
    fn stay_alone(&mut self, last: (u64, u64)) {
        let servers = vec![Server { id: NodeId(1), address: "127.0.0.1:9001".to_owned(), role: Role::Voter }];
        let payload = Payload::from_bytes(&Configuration { servers }.encode());
        let index = Index(last.0 + 1);
        let term = Term(last.1);
        let change = Entry { index, term, kind: EntryKind::Change, payload };
        self.leader_says(last.1, last, vec![change], index.0);
    }

    fn wait_for_leadership(&mut self) {
        while !self.core.is_leading() {
            self.pass(Duration::from_millis(500));
        }
    }

    fn open_with(&mut self, conn: ConnectionId, name: &[u8], flags: u64) -> Vec<String> {
        if !self.core.clients.connections().contains(&conn) {
            self.connect(conn);
        }
        self.send(conn, &Request::Open { filename: name, flags, vfs: b"" });
        self.answers(conn)
    }

    fn open_anywhere(&mut self, conn: ConnectionId) {
        assert_eq!(self.open_with(conn, b"test", OPEN_FOLLOWER_READS), ["db 0"]);
    }

    /// The byte in the pages of the client's database.
    fn byte(&self, conn: ConnectionId) -> u8 {
        self.databases[&conn].pin(View::Committed).held(PageNo(1)).unwrap().as_slice()[200]
    }

    /// Runs the oldest job as a read.
    fn run_read(&mut self) {
        let conn = self.jobs.front().expect("a job waits").0;
        let seq = self.databases[&conn].committed_seq();
        self.end_job(Outcome { reply: Some(result(0)), read_seq: Some(seq), ..Outcome::default() });
    }

    /// The reply to a read.
    fn read(&mut self, conn: ConnectionId) -> String {
        self.exec(conn, "SELECT 1");
        if !self.jobs.is_empty() {
            self.run_read();
        }
        self.answers(conn).pop().unwrap()
    }
}

#[test]
fn clients_are_sent_to_where_the_leader_says_that_it_is() {
    let mut world = World::following(Role::Voter);
    world.leader_says_from("moved:9002", 2, (2, 2), vec![], 2);
    world.connect(A);
    world.send(A, &Request::Leader);
    assert_eq!(world.answers(A), ["server 2 moved:9002"]);
}

#[test]
fn only_who_asked_for_it_is_served_by_a_node_that_does_not_lead() {
    let mut world = World::following(Role::Voter);
    // All flags but the right one: very old releases sent SQLite's, 6.
    for flags in [0, 6, !OPEN_FOLLOWER_READS] {
        assert_eq!(world.open_with(A, b"test", flags), [NOT_LEADER]);
        world.exec(A, "SELECT 1");
        assert_eq!(world.answers(A), [NOT_LEADER]);
    }
    for flags in [OPEN_FOLLOWER_READS, 7] {
        let conn = ConnectionId(10 + flags);
        assert_eq!(world.open_with(conn, b"test", flags), ["db 0"]);
        assert_eq!((world.read(conn).as_str(), world.byte(conn)), ("result 0", 1));
        assert_eq!(
            world.open_with(conn, b"test", flags),
            ["failure 5 a database for this connection is already open"]
        );
        assert_eq!(world.open_with(conn, b"test", 0), [NOT_LEADER]);
    }
    let members = |world: &mut World, conn| {
        world.send(conn, &Request::Remove { id: NodeId(3) });
        world.answers(conn)
    };
    assert_eq!(members(&mut world, ConnectionId(17)), [NOT_LEADER]);
    assert_eq!(world.jobs.len(), 0);
}

#[test]
fn a_database_that_no_leader_has_made_is_not_made_by_reading() {
    let mut world = World::following(Role::Voter);
    let answer = world.open_with(A, b"other", OPEN_FOLLOWER_READS);
    assert_eq!(answer, ["failure 10250 not leader, and this node has no database of this name"]);
    assert!(world.core.databases.find(b"other").is_none());
    assert!(world.open_with(A, b"", OPEN_FOLLOWER_READS)[0].starts_with("failure 14 "));
}

#[test]
fn what_looks_like_a_write_is_refused_at_once_and_waits_for_nobody() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    for sql in ["INSERT INTO t VALUES(1)", "BEGIN IMMEDIATE", "create temp table x(a)"] {
        world.exec(A, sql);
        assert_eq!(world.answers(A), [NOT_LEADER], "{sql}");
    }
    assert_eq!(world.jobs.len(), 0);
    assert_eq!(world.read(A), "result 0");
}

#[test]
fn a_node_that_hears_nothing_from_a_leader_answers_for_two_election_timeouts() {
    let mut world = World::following(Role::StandBy);
    world.open_anywhere(A);
    world.open_anywhere(B);
    world.pass(Duration::from_millis(5999));
    assert_eq!(world.read(A), "result 0");
    // The request was in time, but its reply is too late.
    world.exec(A, "SELECT 1");
    world.exec(B, "SELECT 1");
    world.pass(Duration::from_millis(2));
    let refused = "failure 10250 not leader, and data here may be 6001 ms old: at most 6000 ms are allowed";
    world.run_read();
    assert_eq!(world.answers(A), [refused]);
    let (conn, _) = world.jobs.pop_front().unwrap();
    world.core.handle_sql_ran(
        conn,
        Progress::Batch { messages: b"rows".to_vec(), read_seq: None },
        world.now,
    );
    world.collect();
    assert_eq!(world.answers(B), [refused]);
    for conn in [A, B] {
        world.end_rollback(conn, false);
    }
    assert_eq!(world.read(A), refused);
    assert_eq!(world.open_with(C, b"test", OPEN_FOLLOWER_READS), [refused]);
    assert_eq!(world.jobs.len(), 0);
    // The first message after a silence may be old; the connections are still open.
    world.leader_says(2, (2, 2), vec![], 2);
    assert_eq!(world.read(A), refused);
    world.pass(Duration::from_millis(500));
    world.leader_says(2, (2, 2), vec![], 2);
    assert_eq!([world.read(A), world.read(B)], ["result 0", "result 0"]);
}

/// Its client takes the transaction for none, and would read the version of the first read for ever.
#[test]
fn a_begin_that_is_refused_when_it_returns_leaves_no_transaction_open() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    world.exec(A, "BEGIN");
    world.pass(Duration::from_millis(6001));
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert!(world.answers(A)[0].starts_with("failure 10250 not leader, and data here may be 6001 ms old"));
    world.end_rollback(A, false);
    world.leader_says(2, (2, 2), vec![], 2);
    world.pass(Duration::from_millis(500));
    world.leader_says(2, (2, 2), vec![], 2);
    assert_eq!(world.read(A), "result 0");
}

#[test]
fn a_node_that_lags_does_not_count_as_fresh_however_often_it_hears_of_its_leader() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    for _ in 0..12 {
        world.pass(Duration::from_millis(500));
        world.leader_says(2, (2, 2), vec![], 9);
    }
    assert_eq!(world.read(A), "result 0");
    world.pass(Duration::from_millis(500));
    world.leader_says(2, (2, 2), vec![], 9);
    assert!(world.read(A).starts_with("failure 10250 not leader, and data here may be 6500 ms old"));
    let missing = (3..=9).map(|index| frames(index, 2, u8::try_from(index).unwrap())).collect();
    world.leader_says(2, (2, 2), missing, 9);
    assert_eq!((world.read(A).as_str(), world.byte(A)), ("result 0", 9));
}

#[test]
fn readers_stay_when_another_node_leads_and_are_served_like_all_others_when_this_one_does() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    world.exec(A, "SELECT 1");
    world.leader_says(3, (2, 2), vec![frames(3, 3, 3)], 3);
    world.run_read();
    assert_eq!(world.answers(A), ["result 0"]);
    assert_eq!((world.read(A).as_str(), world.byte(A)), ("result 0", 3));
    // With the only vote it leads at once; the running read has seen what was committed before.
    world.exec(A, "SELECT 1");
    world.stay_alone((3, 3));
    for _ in 0..20 {
        world.pass(Duration::from_millis(500));
        world.sync();
    }
    assert!(world.core.is_leading());
    world.run_read();
    assert_eq!(world.answers(A), ["result 0"]);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
}

#[test]
fn a_request_that_is_interrupted_before_its_new_leader_serves_anybody_is_never_run() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    world.stay_alone((2, 2));
    world.wait_for_leadership();
    world.exec(A, "UPDATE t SET a = 1");
    world.send(A, &Request::Interrupt { db: 0 });
    assert_eq!(world.answers(A), ["failure 9 interrupted", "empty"]);
    world.sync();
    assert_eq!(world.jobs.len(), 0);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
}

/// The client would send the request again, and have it done twice.
#[test]
fn a_write_that_ends_in_the_next_leadership_of_its_node_is_not_said_to_be_refused() {
    let mut world = World::following(Role::Voter);
    world.stay_alone((2, 2));
    world.wait_for_leadership();
    world.sync();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    let last = world.core.consensus.last_index();
    let term = world.core.consensus.term();
    world.leader_says(9, (last.0, term.0), vec![], last.0);
    assert!(!world.core.is_leading());
    world.wait_for_leadership();
    world.sync();
    let commands = world.commands();
    world.run_write(false);
    world.sync();
    assert_eq!(world.commands(), commands + 1);
    assert_eq!(world.answers(A), ["failure 10506 leadership lost"]);
}

#[test]
fn a_leader_that_is_replaced_closes_what_was_opened_on_it_and_opens_it_anew_for_readers() {
    let mut world = World::new();
    world.open_anywhere(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
    // There is now another server that may lead.
    let mut configuration = configuration(Role::Voter);
    configuration.servers.pop();
    world.core.consensus.propose_change(&configuration).unwrap();
    world.core.run_until_idle(world.now);
    world.collect();
    world.sync();
    world.open_anywhere(B);
    world.exec(B, "SELECT 1");
    let last = world.core.consensus.last_index();
    let term = world.core.consensus.term();
    world.leader_says(9, (last.0, term.0), vec![], last.0);
    assert!(!world.core.is_leading());
    world.run_read();
    assert_eq!(world.answers(B), [NOT_LEADER]);
    for conn in [A, B] {
        assert_eq!(world.read(conn), NOT_LEADER);
        let refused = &world.open_with(conn, b"test", OPEN_FOLLOWER_READS)[0];
        assert!(
            refused.starts_with("failure 10250 not leader, and this node has not caught up"),
            "{refused}"
        );
    }
    // Until an entry of the new leader's own term is applied.
    for (ms, entries) in [(0, vec![frames(last.0 + 1, 9, 9)]), (500, vec![])] {
        world.pass(Duration::from_millis(ms));
        let prev = if entries.is_empty() { (last.0 + 1, 9) } else { (last.0, term.0) };
        world.leader_says(9, prev, entries, last.0 + 1);
    }
    for conn in [A, B] {
        world.open_anywhere(conn);
        assert_eq!((world.read(conn).as_str(), world.byte(conn)), ("result 0", 9));
    }
}

#[test]
fn spares_and_nodes_that_have_heard_nothing_serve_nobody() {
    let mut world = World::following(Role::Spare);
    let refused = "failure 10250 not leader, and this node is a spare, or not a member: it receives no data";
    assert_eq!(world.open_with(A, b"test", OPEN_FOLLOWER_READS), [refused]);
    let mut world = World::cut_off(Role::Voter);
    let refused = "failure 10250 not leader, and this node has not caught up with a leader since it started";
    assert_eq!(world.open_with(A, b"test", OPEN_FOLLOWER_READS), [refused]);
}

impl World {
    /// The header of a snapshot at 50 arrives from server 2, the leader of term 2, on connection C.
    pub(super) fn begin_intake(&mut self) {
        let configuration = configuration(Role::Voter);
        let head = InstallSnapshot {
            term: Term(2),
            configuration_bytes: configuration.encode(),
            meta: SnapshotMeta {
                index: Index(50),
                term: Term(2),
                configuration,
                configuration_index: Index(1),
            },
            data_bytes: 100,
        };
        self.core.handle_snapshot_head(C, (NodeId(2), "127.0.0.1:9002"), head, self.now);
        let taken = self.core.poll_effect();
        assert!(matches!(taken, Some(Effect::TakeSnapshot(..))), "{taken:?}");
    }

    fn drops_snapshot(&mut self) -> bool {
        std::iter::from_fn(|| self.core.poll_effect()).any(|it| matches!(it, Effect::DropSnapshot))
    }
}

#[test]
fn a_snapshot_whose_leader_died_on_the_way_ends_with_the_term_or_when_nothing_comes() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    world.begin_intake();
    assert_eq!(world.read(A), "result 0", "what is here is young enough");
    let append = AppendEntries {
        term: Term(3),
        prev_index: Index(0),
        prev_term: Term(0),
        commit: Index(0),
        entries: Vec::new(),
        tag: None,
        summary: None,
    };
    world.core.consensus.handle_peer(NodeId(3), "127.0.0.1:9003", Message::AppendEntries(append), world.now);
    world.core.run_until_idle(world.now);
    assert!(world.drops_snapshot());

    let mut world = World::following(Role::Voter);
    world.begin_intake();
    // There is no timeout while the bytes wait for the disk.
    world.core.pause_intake(true, world.now);
    world.now = world.now.after(2 * limits::SNAPSHOT_TIMEOUT);
    world.core.handle_time(world.now);
    assert!(!world.drops_snapshot());
    world.core.pause_intake(false, world.now);
    assert_eq!(world.core.intake.poll_timeout(), Some(world.now.after(limits::SNAPSHOT_TIMEOUT)));
    world.now = world.now.after(limits::SNAPSHOT_TIMEOUT);
    world.core.handle_time(world.now);
    assert!(world.drops_snapshot());
}

#[test]
fn nothing_is_read_while_a_snapshot_is_installed_and_everything_is_opened_anew_then() {
    let mut world = World::following(Role::Voter);
    world.open_anywhere(A);
    world.open_anywhere(B);
    world.exec(B, "SELECT 1");
    world.jobs.clear();
    world.begin_intake();
    assert_eq!(world.read(A), "result 0", "what is here is young enough");
    world.core.intake.handle_end(C);
    assert!(world.core.handle_intake_stored(world.now));
    let refused = "failure 10250 not leader, and a snapshot is being installed here";
    assert_eq!(world.read(A), refused);
    let database = Database::new(b"test", 1024, 3_040_001);
    database.apply(&[(PageNo(2), &[1; 1024])]).unwrap();
    world.core.handle_restored(vec![database], world.now);
    world.collect();
    assert_eq!(world.read(A), NOT_LEADER);
    world.core.handle_sql_ran(
        B,
        Progress::Done(Outcome { reply: Some(result(0)), ..Outcome::default() }),
        world.now,
    );
    world.collect();
    assert_eq!(world.answers(B), [NOT_LEADER]);
    world.leader_says(2, (50, 2), vec![], 50);
    world.open_anywhere(A);
    assert_eq!(world.databases[&A].page_size(), 1024);
    assert_eq!(world.read(A), "result 0");
}

#[test]
fn a_database_that_a_leaders_snapshot_does_not_have_is_forgotten() {
    let mut world = World::following(Role::Voter);
    world.begin_intake();
    world.core.intake.handle_end(C);
    assert!(world.core.handle_intake_stored(world.now));
    let other = Database::new(b"other", PAGE, 3_040_001);
    other.apply(&[(PageNo(2), &[1; PAGE as usize])]).unwrap();
    world.core.handle_restored(vec![other], world.now);
    world.collect();
    assert_eq!(world.core.databases.find(b"test"), None);
    assert!(world.core.databases.find(b"other").is_some());
}

#[test]
fn a_statement_whose_preparation_is_refused_does_not_count_as_prepared() {
    let mut world = World::following(Role::StandBy);
    world.open_anywhere(A);
    world.pass(Duration::from_millis(5999));
    world.send(A, &Request::Prepare { schema: Schema::V0, db: 0, sql: b"SELECT 1" });
    world.pass(Duration::from_millis(2));
    let reply = Some(Reply::Prepared { params: 0, tail: 0 });
    world.end_job(Outcome { reply, prepared_writes: Some(false), ..Outcome::default() });
    assert!(world.answers(A)[0].starts_with(NOT_LEADER), "too old by now");
    assert_eq!(world.core.stats().prepared, 0);
}

#[test]
fn a_node_reports_how_much_of_a_snapshot_it_has_received() {
    let mut world = World::following(Role::Voter);
    world.begin_intake();
    world.core.intake.handle_bytes(C, vec![0; 40], &mut world.core.outbox, world.now);
    let problems: Vec<_> = world.core.health(None, world.now).own.iter().map(ToString::to_string).collect();
    assert!(problems.contains(&"is getting the databases: 40 bytes of 100 bytes".to_owned()), "{problems:?}");
}
