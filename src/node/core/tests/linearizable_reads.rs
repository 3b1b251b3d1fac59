//! Linearizable reads: which replies a leader holds back until a second voter has answered a label.

use super::*;
use crate::base::VersionSeq;
use crate::codec::client::failure;
use crate::codec::client::pages::PagesRequest;
use crate::codec::peer::{AppendEntries, AppendResult};
use crate::engine::jobs::Stage;
use crate::node::clients::pages::PagesAccess;

impl World {
    /// A leader and a second voter, which has stored all entries.
    pub(super) fn with_two_voters() -> Self {
        Self::new().and_second_voter()
    }

    pub(super) fn and_second_voter(self) -> Self {
        let mut world = self;
        let server = |id, port| Server { id, address: format!("127.0.0.1:{port}"), role: Role::Voter };
        let servers = vec![server(NodeId(1), 9001), server(NodeId(2), 9002)];
        world.core.consensus.propose_change(&Configuration { servers }).unwrap();
        world.core.run_until_idle(world.now);
        world.collect();
        world.sync();
        world.stores_all();
        assert!(!world.core.consensus.is_only_voter());
        world.sent.clear();
        world
    }

    pub(super) fn confirm_reads(&mut self) {
        for label in self.labels() {
            self.peer_says(1, label, Index(0));
        }
    }

    fn peer_says(&mut self, term: u64, rejected: u64, last_index: Index) {
        let result = AppendResult { term: Term(term), rejected, last_index, features: Some(0) };
        let message = Message::AppendResult(result);
        self.core.consensus.handle_peer(NodeId(2), "127.0.0.1:9002", message, self.now);
        self.core.run_until_idle(self.now);
        self.collect();
    }

    /// The peer becomes leader of this term, and sends a message.
    fn leads(&mut self, term: u64) {
        let heartbeat = AppendEntries {
            term: Term(term),
            prev_index: Index(0),
            prev_term: Term(0),
            commit: Index(0),
            entries: Vec::new(),
            tag: None,
            summary: None,
        };
        let message = Message::AppendEntries(heartbeat);
        self.core.consensus.handle_peer(NodeId(2), "127.0.0.1:9002", message, self.now);
        self.core.run_until_idle(self.now);
        self.collect();
    }

    pub(super) fn stores_all(&mut self) {
        let last = self.core.consensus.last_index();
        self.peer_says(1, 0, last);
    }

    /// The labels that were sent since the last call.
    fn labels(&mut self) -> Vec<u64> {
        let label = |message| match message {
            Message::AppendEntries(it) if it.prev_index.0 >= 1 << 62 => Some(it.prev_index.0),
            _ => None,
        };
        std::mem::take(&mut self.sent).into_iter().filter_map(label).collect()
    }
}

fn read() -> Outcome {
    Outcome { reply: Some(result(0)), read_seq: Some(VersionSeq(0)), only_read: true, ..Outcome::default() }
}

const NOTHING: [&str; 0] = [];

#[test]
fn a_read_runs_at_once_and_is_answered_when_its_round_is_over() {
    let mut world = World::with_two_voters();
    world.open(A);
    world.open(B);
    world.exec(A, "SELECT 1");
    let [label] = world.labels()[..] else { panic!("one label to the one peer") };
    world.end_job(read());
    assert_eq!(world.answers(A), NOTHING);
    // B's read comes too late for this round.
    world.exec(B, "SELECT 1");
    assert_eq!(world.labels(), [] as [u64; 0]);
    world.peer_says(1, label, Index(0));
    assert_eq!(world.answers(A), ["result 0"]);
    let [next] = world.labels()[..] else { panic!("the next round") };
    world.end_job(read());
    world.peer_says(1, label, Index(0));
    assert_eq!(world.answers(B), NOTHING);
    world.peer_says(1, next, Index(0));
    assert_eq!(world.answers(B), ["result 0"]);
    // The round ends before the statement.
    world.exec(A, "SELECT 1");
    let [label] = world.labels()[..] else { panic!() };
    world.peer_says(1, label, Index(0));
    world.end_job(read());
    assert_eq!(world.answers(A), ["result 0"]);
}

#[test]
fn a_write_proves_itself_and_one_that_changed_nothing_is_proved_like_a_read() {
    let mut world = World::with_two_voters();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.labels(), [] as [u64; 0]);
    world.stores_all();
    assert_eq!(world.answers(A), ["result 1"]);
    world.exec(A, "UPDATE t SET a = 1 WHERE false");
    world.end_job(read());
    assert_eq!(world.answers(A), NOTHING);
    let [label] = world.labels()[..] else { panic!() };
    world.peer_says(1, label, Index(0));
    assert_eq!(world.answers(A), ["result 0"]);
}

#[test]
fn only_a_confirmed_leader_says_that_a_commit_is_lost() {
    let mut world = World::with_settings(|settings| settings.pages = PagesAccess::Write).and_second_voter();
    world.open(A);
    world.send(
        A,
        &Request::Pages { body: &PagesRequest::Outcome { id: [1; 16], entry: 9, leader: None }.encode() },
    );
    let lost = Reply::Failure(failure::LEADERSHIP_LOST);
    world.end_job(Outcome { reply: Some(lost), ..Outcome::default() });
    // Another node may lead by now, and have the commit.
    assert_eq!(world.answers(A), NOTHING);
    let [label] = world.labels()[..] else { panic!("one label") };
    world.peer_says(1, label, Index(0));
    assert_eq!(world.answers(A), ["failure 10506 leadership lost"]);
}

#[test]
fn only_a_confirmed_leader_begins_the_transaction_of_a_program() {
    use crate::codec::client::pages::Access;
    for access in [Access::Read, Access::Write { provisional: false }, Access::Write { provisional: true }] {
        let mut world =
            World::with_settings(|settings| settings.pages = PagesAccess::Write).and_second_voter();
        world.open(A);
        world.ask_to_begin(A, access);
        world.end_job(Outcome { reply: Some(Reply::Empty), ..Outcome::default() });
        assert_eq!(world.answers(A), NOTHING);
        world.confirm_reads();
        assert_eq!(world.answers(A), ["empty"]);
    }
}

#[test]
fn only_a_confirmed_leader_ends_the_write_of_a_client_that_had_nothing_to_change() {
    let mut world = World::with_settings(|settings| settings.pages = PagesAccess::Write).and_second_voter();
    world.open(A);
    world.send(A, &Request::Pages { body: &PagesRequest::End.encode() });
    world.end_job(Outcome { reply: Some(Reply::Empty), ..Outcome::default() });
    assert_eq!(world.answers(A), NOTHING);
    let [label] = world.labels()[..] else { panic!("one label") };
    world.peer_says(1, label, Index(0));
    assert_eq!(world.answers(A), ["empty"]);
}

/// The outcome of a statement after which its transaction has the write lock.
fn under_lock(reply: Reply, is_blind: bool) -> Outcome {
    Outcome { reply: Some(reply), is_blind, holds_lock: true, stage: Stage::Writing, ..Outcome::default() }
}

impl World {
    /// Client A begins a transaction with the write lock, which needs no confirmation.
    fn begin_immediate(&mut self) {
        self.exec(A, "BEGIN IMMEDIATE");
        let database = &self.databases[&A];
        database.reserve(WriterId(A.0), &database.pin(View::Head)).unwrap();
        self.end_job(under_lock(result(0), true));
        assert_eq!((self.answers(A), self.labels()), (vec!["result 0".to_owned()], vec![]));
    }

    /// Runs a statement of client A that ends with `progress`. Returns whether its reply has waited for a read index.
    fn needs_confirmation(&mut self, sql: &str, progress: Progress) -> bool {
        self.exec(A, sql);
        self.jobs.pop_front().expect("a job waits");
        self.core.handle_sql_ran(A, progress, self.now);
        self.collect();
        let waits = self.take(A, usize::MAX).is_empty();
        self.confirm_reads();
        assert_eq!(self.take(A, usize::MAX).is_empty(), !waits, "{sql}");
        waits
    }
}

#[test]
fn under_the_write_lock_the_first_reply_that_tells_anything_is_confirmed() {
    let telling: [fn() -> Progress; 3] = [
        || Progress::Done(under_lock(result(0), false)),
        || Progress::Done(under_lock(Reply::Failure(failure::EXEC_FAILED), false)),
        || Progress::Batch { messages: vec![0; 8], read_seq: None },
    ];
    for progress in telling {
        let mut world = World::with_two_voters();
        world.open(A);
        // Neither the confirmation of an earlier transaction counts, nor one from before the lock.
        for reads_first in [false, false, true] {
            if reads_first {
                let pinned = Outcome { stage: Stage::Reading, ..read() };
                assert!(world.needs_confirmation("SELECT 1", Progress::Done(pinned)));
            }
            world.begin_immediate();
            let blind = || Progress::Done(under_lock(result(1), true));
            assert!(!world.needs_confirmation("INSERT INTO t VALUES(1)", blind()));
            for is_first in [true, false] {
                assert_eq!(world.needs_confirmation("SELECT 1", progress()), is_first);
                if !world.jobs.is_empty() {
                    world.end_job(under_lock(result(0), false));
                    assert_eq!(world.answers(A), ["result 0"]);
                }
                assert!(!world.needs_confirmation("INSERT INTO t VALUES(1)", blind()));
            }
            world.databases[&A].release(WriterId(A.0));
            assert!(
                world.needs_confirmation(
                    "ROLLBACK",
                    Progress::Done(Outcome { released_lock: true, ..read() })
                )
            );
        }
    }
}

#[test]
fn a_replaced_leader_returns_nothing_under_the_write_lock() {
    let mut world = World::with_two_voters();
    world.open(A);
    world.begin_immediate();
    world.exec(A, "SELECT 1");
    world.end_job(under_lock(result(0), false));
    assert_eq!(world.answers(A), NOTHING);
    world.leads(2);
    assert_eq!(world.answers(A), ["failure 10250 not leader"]);
}

#[test]
fn a_transaction_that_changed_nothing_is_proved_when_it_ends_however_it_does() {
    let mut world = World::with_two_voters();
    world.open(A);
    for end in ["COMMIT", "end", "ROLLBACK", "RELEASE s", "COMMIT; BEGIN"] {
        world.exec(A, "BEGIN IMMEDIATE");
        world.run_write(true);
        assert_eq!(world.answers(A), ["result 0"]);
        world.exec(A, end);
        world.databases[&A].release(WriterId(A.0));
        world.end_job(read());
        assert_eq!(world.answers(A), NOTHING, "{end}");
        let [label] = world.labels()[..] else { panic!("{end}: a label") };
        world.peer_says(1, label, Index(0));
        assert_eq!(world.answers(A), ["result 0"], "{end}");
    }
    // Its reads were confirmed one by one.
    for sql in ["BEGIN", "COMMIT"] {
        world.exec(A, sql);
        world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
        assert_eq!((world.answers(A), world.labels()), (vec!["result 0".to_owned()], vec![]), "{sql}");
    }
}

#[test]
fn whoever_is_told_that_this_node_does_not_lead_finds_nothing_of_the_request() {
    let mut world = World::with_two_voters();
    let [running, finished, reading, queued] = [4, 5, 6, 7].map(ConnectionId);
    for conn in [A, B, running, finished, reading, queued] {
        world.open(conn);
    }
    // One transaction is in the log when the transfer begins. The others come later, and wait for its end.
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.connect(C);
    world.send(C, &Request::Transfer { id: NodeId(2) });
    for conn in [B, finished] {
        world.exec(conn, "UPDATE t SET a = 2");
        world.run_write(false);
    }
    world.exec(reading, "SELECT 1");
    world.end_job(read());
    world.exec(running, "INSERT INTO t VALUES(1); INSERT INTO t VALUES(2)");
    world.exec(queued, "UPDATE t SET a = 3");
    let logged = world.databases[&A].committed_seq().next();

    world.peer_says(2, 0, Index(0));
    world.leads(2);
    let answers = [A, B, finished, reading, queued].map(|conn| world.answers(conn).remove(0));
    let not_leader = "failure 10250 not leader";
    assert_eq!(answers, ["failure 10506 leadership lost", not_leader, not_leader, not_leader, not_leader]);
    // The reply to a running statement is sent after its end: by then the same leadership has been lost once
    // more.
    assert_eq!(world.answers(running), NOTHING);
    world.end_job(Outcome { changed_from: Some(logged), ..read() });
    assert_eq!(world.answers(running), ["failure 10506 leadership lost"]);
    assert_eq!(world.answers(C), ["empty"]);
}

#[test]
fn a_transfer_is_answered_where_this_node_breaks_meanwhile() {
    let mut world = World::with_two_voters();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.connect(B);
    world.send(B, &Request::Transfer { id: NodeId(2) });
    let ticket = world.disk.pop_front().unwrap();
    world.core.handle_persist_failed(ticket, None, "input/output error", world.now);
    world.collect();
    assert_eq!(world.answers(B), ["empty"], "it leads no more");
}

#[test]
fn a_leader_that_others_have_left_behind_never_answers_a_read() {
    let mut world = World::with_two_voters();
    world.open(A);
    world.exec(A, "SELECT 1");
    world.end_job(read());
    world.pass(Duration::from_millis(2500));
    assert_eq!(world.answers(A), NOTHING);
    // The node receives a message of the new leader.
    world.peer_says(9, 0, Index(0));
    assert_eq!(world.answers(A), ["failure 10250 not leader"]);
    assert!(world.core.clients.awaits_no_read_index(), "they end with the leadership");
}

#[test]
fn only_a_confirmed_leader_answers_with_anything_that_depends_on_data() {
    let requests: [fn(&mut World); 3] = [
        |world| world.dump_parts(B),
        |world| {
            world.connect(B);
            world.send(B, &Request::Client { id: extension::ASK });
            world.take(B, usize::MAX);
            world.send(B, &Request::DumpParts { filename: b"missing" });
        },
        |world| {
            world.open(B);
            world.send(B, &Request::Prepare { schema: Schema::V0, db: 0, sql: b"SELECT a FROM missing" });
            let reply = Some(Reply::Failure(crate::codec::client::Failure::new(1, "no such table: missing")));
            world.end_job(Outcome { reply, ..read() });
        },
    ];
    for (request, is_replaced) in requests.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = World::with_two_voters();
        request(&mut world);
        assert_eq!(world.answers(B), NOTHING);
        let label = world.labels()[0];
        let last = world.core.consensus.last_index();
        if is_replaced {
            world.leads(2);
        } else {
            world.peer_says(1, label, last);
        }
        let answers = world.answers(B);
        assert_eq!(
            (answers.len(), answers[0] == "failure 10250 not leader"),
            (1, is_replaced),
            "{answers:?}"
        );
    }
}

#[test]
fn a_backup_gets_nothing_from_a_node_that_has_stepped_down_since_it_named_itself() {
    for has_asked in [true, false] {
        let mut world = World::with_two_voters();
        world.connect(B);
        world.send(B, &Request::Client { id: extension::ASK });
        if has_asked {
            world.send(B, &Request::Leader);
        }
        world.take(B, usize::MAX);
        world.leads(2);
        world.send(B, &Request::DumpParts { filename: b"" });
        assert_eq!(world.answers(B), [if has_asked { "failure 10250 not leader" } else { "empty" }]);
    }
}
