//! Transactions side by side on one node whose disk and clock the test controls: which replies wait, and who gets the
//! write lock first.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite::base::{NodeId, Prng, Time, limits};
use dqlite::codec::client::{Cell, Context, FrameReader, Params, Request, Response, Schema};
use dqlite::consensus::{Reads, SeededBug};
use dqlite::disk::SimulatedDisk;
use dqlite::engine::ConnectionId;
use dqlite::node::CoreConfig;
use dqlite_seeds::Seeds;

use super::node::Node;

const READ: &str = "SELECT n FROM t";
const WRITE: &str = "UPDATE t SET n = n + 1";
/// The "answer" of a request that has none yet.
const WAITS: &str = "waits";
const MODES: [Reads; 2] = [Reads::Lease, Reads::Quorum];

struct Clients {
    node: Node,
    frames: BTreeMap<u64, FrameReader>,
}

impl Clients {
    /// Clients 1 to 4 have opened a database in which `n` is 0.
    fn new(reads: Reads) -> Self {
        Self::with_config(|config| config.consensus.reads = reads)
    }

    fn with_config(change: impl FnOnce(&mut CoreConfig)) -> Self {
        let change = |config: &mut CoreConfig| {
            config.timeouts.wait = limits::BUSY_TIMEOUT;
            change(config);
        };
        let node =
            Node::start_as(NodeId(1), Time(0), &SimulatedDisk::new(1), &mut Prng::new(1), change).unwrap();
        let mut clients = Self { node, frames: BTreeMap::new() };
        clients.sync();
        for who in 1..=4 {
            clients.node.connect(who);
            assert_eq!(clients.send(who, &Request::Open { filename: b"test", flags: 0, vfs: b"" }), "ok");
        }
        clients.commit(1, "CREATE TABLE t(n); INSERT INTO t VALUES(0)");
        clients
    }

    fn send(&mut self, who: u64, request: &Request<'_>) -> String {
        self.node.receive(ConnectionId(who), &request.encode().unwrap());
        self.answer(who)
    }

    fn run(&mut self, who: u64, sql: &str) -> String {
        let schema = Schema::V0;
        let db = 0;
        let params = Params::default();
        if let Some(sql) = sql.strip_prefix("PREPARE ") {
            return self.send(who, &Request::Prepare { schema, db: 0, sql: sql.as_bytes() });
        }
        match sql.lines().any(|line| line.starts_with("SELECT") || line.contains("RETURNING")) {
            true => self.send(who, &Request::QuerySql { schema, db, sql: sql.as_bytes(), params }),
            false => self.send(who, &Request::ExecSql { schema, db, sql: sql.as_bytes(), params }),
        }
    }

    /// Runs statements, and compares their answers.
    #[track_caller]
    fn expect(&mut self, who: u64, steps: &[(&str, &str)]) {
        for (sql, expected) in steps {
            assert_eq!(self.run(who, sql), *expected, "{sql}");
        }
    }

    #[track_caller]
    fn commit(&mut self, who: u64, sql: &str) {
        assert_eq!(self.run(who, sql), WAITS);
        self.sync();
        assert_eq!(self.answer(who), "ok");
    }

    fn answer(&mut self, who: u64) -> String {
        while self.node.has_jobs() {
            self.node.run_job(0);
        }
        let frames = self.frames.entry(who).or_insert_with(|| FrameReader::new(1 << 20));
        self.node.answer(ConnectionId(who), frames, usize::MAX);
        match frames.next_frame().unwrap().map(|frame| Response::decode(frame, Context::default()).unwrap()) {
            None => WAITS.to_owned(),
            Some(Response::Failure { code, .. }) => format!("error {code}"),
            Some(Response::Rows(rows)) => match rows.rows.first().map(|row| &row[0]) {
                None => "no rows".to_owned(),
                Some(Cell::Integer(value)) => value.to_string(),
                other => panic!("{other:?}"),
            },
            Some(_) => "ok".to_owned(),
        }
    }

    fn sync(&mut self) {
        while self.node.has_disk_work() {
            self.node.run_disk(usize::MAX);
            self.node.deliver();
            self.node.run_snapshot();
        }
    }

    /// Client 1 waits for the commit of a transaction that sets `n` to 1, adds the key 7 and drops a table.
    fn with_uncommitted_change(reads: Reads, is_disk_full: bool) -> Self {
        let mut clients = Self::new(reads);
        clients.commit(
            1,
            "CREATE TABLE keys(key PRIMARY KEY, pad); CREATE TABLE own(a); CREATE TABLE dropped(a)",
        );
        if is_disk_full {
            clients.node.disk.set_capacity(Some(clients.node.disk.used_bytes()));
        }
        let change = format!(
            "BEGIN; {WRITE}; INSERT INTO keys VALUES(7, randomblob(100000)); DROP TABLE dropped; END"
        );
        clients.expect(1, &[(&change, WAITS)]);
        clients
    }

    /// A transaction of client 1 is overtaken by a write of client 4, after which `n` is 1.
    fn with_refusal(reads: Reads) -> Self {
        let mut clients = Self::new(reads);
        clients.expect(1, &[("BEGIN", "ok"), (READ, "0")]);
        clients.commit(4, WRITE);
        clients.expect(1, &[(WRITE, "error 517"), ("ROLLBACK", "ok")]);
        clients
    }
}

/// Ways to take the write lock with blind replies.
const BEGINNINGS: [&[(&str, &str)]; 3] = [
    &[("BEGIN IMMEDIATE", "ok")],
    &[("BEGIN", "ok"), ("INSERT INTO own VALUES(1)", "ok")],
    &[("SAVEPOINT a; INSERT INTO own VALUES(1)", "ok")],
];

/// Requests whose answers tell of the change of `Clients::with_uncommitted_change`, and those answers.
const TELLING: [(&str, &str); 17] = [
    (READ, "1"),
    ("SELECT n FROM t WHERE n = 0", "no rows"),
    ("SELECT key, zeroblob(100000) FROM keys, (VALUES(1), (2))", "7"),
    ("SELECT * FROM dropped", "error 1"),
    ("PREPARE SELECT * FROM dropped", "error 1"),
    ("UPDATE t SET n = n + 1 RETURNING n", "2"),
    ("UPDATE keys SET key = 8 RETURNING key, zeroblob(100000)", "8"),
    ("INSERT INTO keys(key) VALUES(7)", "error 1555"),
    ("INSERT OR ROLLBACK INTO keys(key) VALUES(7)", "error 1555"),
    ("INSERT INTO own VALUES(2); INSERT INTO keys(key) VALUES(7)", "error 1555"),
    ("INSERT OR IGNORE INTO keys(key) VALUES(7)", "ok"),
    ("DELETE FROM t WHERE n = 0", "ok"),
    ("INSERT INTO own VALUES(2); DELETE FROM t WHERE n = 0", "ok"),
    ("DELETE FROM t WHERE n = 0; SAVEPOINT b", "ok"),
    // The count in these answers is that of the INSERT.
    ("INSERT INTO own VALUES(2); CREATE TABLE dropped(a)", "ok"),
    ("INSERT INTO own VALUES(2); SELECT n FROM t WHERE n = 0", "ok"),
    ("CREATE TEMP TABLE copy AS SELECT n FROM t", "ok"),
];

#[test]
fn rows_failures_and_unchanged_rows_wait_until_what_they_have_read_is_committed() {
    for (reads, beginning) in MODES.into_iter().flat_map(|reads| BEGINNINGS.map(|it| (reads, it))) {
        for (sql, answer) in TELLING {
            let mut clients = Clients::with_uncommitted_change(reads, false);
            clients.expect(2, beginning);
            clients.expect(2, &[(sql, WAITS)]);
            clients.sync();
            assert_eq!(clients.answer(2), answer, "{sql}");
        }
    }
}

#[test]
fn no_answer_tells_of_a_commit_that_is_lost() {
    for beginning in BEGINNINGS {
        for (sql, _) in TELLING {
            let mut clients = Clients::with_uncommitted_change(Reads::Lease, true);
            clients.expect(2, beginning);
            clients.expect(2, &[(sql, WAITS)]);
            clients.sync();
            assert_eq!([1, 2].map(|who| clients.answer(who)), ["error 13", "error 13"], "{sql}");
        }
    }
}

#[test]
fn the_statement_that_takes_the_write_lock_waits_too() {
    for (sql, answer) in [
        ("INSERT INTO keys(key) VALUES(7)", "error 1555"),
        ("DELETE FROM t WHERE n = 0", "ok"),
        ("UPDATE keys SET key = 8 RETURNING key, zeroblob(100000)", "8"),
    ] {
        let mut clients = Clients::with_uncommitted_change(Reads::Lease, false);
        clients.expect(2, &[("BEGIN", "ok"), (sql, WAITS)]);
        clients.sync();
        assert_eq!(clients.answer(2), answer, "{sql}");
    }
}

#[test]
fn blind_writes_are_answered_at_once_and_their_end_waits() {
    for (reads, beginning) in MODES.into_iter().flat_map(|reads| BEGINNINGS.map(|it| (reads, it))) {
        for end in ["COMMIT", "ROLLBACK", "ROLLBACK; BEGIN IMMEDIATE"] {
            let mut clients = Clients::with_uncommitted_change(reads, false);
            clients.expect(2, beginning);
            for sql in ["SAVEPOINT b", WRITE, "ROLLBACK TO b; RELEASE b", "PREPARE UPDATE t SET n = n"] {
                clients.expect(2, &[(sql, "ok")]);
            }
            let exec = Request::Exec { schema: Schema::V0, db: 0, stmt: 0, params: Params::default() };
            assert_eq!(clients.send(2, &exec), "ok");
            assert_eq!(clients.send(2, &Request::Finalize { db: 0, stmt: 0 }), "ok");
            clients.expect(2, &[(end, WAITS)]);
            clients.sync();
            assert_eq!([1, 2].map(|who| clients.answer(who)), ["ok", "ok"], "{end}");
        }
    }
}

#[test]
fn a_transaction_does_not_idle_while_its_reply_waits() {
    const IDLE: Duration = Duration::from_millis(500);
    let mut clients = Clients::with_config(|config| config.timeouts.idle = Some(IDLE));
    clients.expect(1, &[(WRITE, WAITS)]);
    clients.expect(2, &[("BEGIN IMMEDIATE", "ok"), (READ, WAITS)]);
    clients.expect(3, &[(WRITE, WAITS)]);
    clients.node.pass(IDLE * 9 / 10);
    clients.sync();
    assert_eq!(clients.answer(2), "1");
    clients.node.pass(IDLE * 9 / 10);
    clients.expect(2, &[(READ, "1")]);
    clients.node.pass(IDLE);
    clients.expect(2, &[(READ, "error 5")]);
}

#[test]
fn a_commit_is_not_acknowledged_early_because_a_transaction_follows_it() {
    let mut clients = Clients::new(Reads::Lease);
    clients.commit(1, "UPDATE t SET n = 5; BEGIN IMMEDIATE");
}

#[test]
fn the_end_of_a_transaction_fails_if_what_it_read_is_lost() {
    for (end, sent_before) in [("COMMIT", true), ("ROLLBACK", true), ("COMMIT", false), ("ROLLBACK", false)] {
        let mut clients = Clients::new(Reads::Lease);
        clients.node.disk.set_capacity(Some(clients.node.disk.used_bytes()));
        clients.expect(1, &[("UPDATE t SET n = 1; CREATE TABLE large AS SELECT randomblob(100000)", WAITS)]);
        clients.expect(2, &[("BEGIN IMMEDIATE", "ok"), ("UPDATE t SET n = n WHERE n = 1", "ok")]);
        if sent_before {
            clients.expect(2, &[(end, WAITS)]);
        }
        clients.sync();
        let answer = if sent_before { clients.answer(2) } else { clients.run(2, end) };
        assert_eq!([clients.answer(1), answer], ["error 13", "error 13"], "{end}");
        clients.expect(2, &[("BEGIN", "ok"), ("SELECT count(*) FROM large", "error 1")]);
    }
}

#[test]
fn nothing_runs_behind_the_end_of_a_transaction_that_has_read_lost_rows() {
    let mut clients = Clients::new(Reads::Lease);
    clients.node.disk.set_capacity(Some(clients.node.disk.used_bytes()));
    clients.expect(1, &[("CREATE TABLE large AS SELECT randomblob(100000)", WAITS)]);
    clients.expect(2, &[("BEGIN IMMEDIATE", "ok")]);
    clients.sync();
    clients.node.disk.set_capacity(None);
    clients.node.pass(limits::DISK_SPACE_RETRY);
    clients.sync();
    clients.expect(2, &[("ROLLBACK; UPDATE t SET n = 7", "error 13")]);
    clients.commit(3, WRITE);
    clients.expect(3, &[(READ, "1")]);
}

#[test]
fn a_transaction_that_only_reads_waits_neither_for_replication_nor_for_the_lock() {
    let mut clients = Clients::with_refusal(Reads::Lease);
    clients.expect(3, &[(WRITE, WAITS)]);
    clients.expect(4, &[("BEGIN IMMEDIATE", "ok")]);
    // The connection of client 1 was just refused, and a pool has passed it on.
    for who in [1, 2] {
        clients.expect(who, &[("BEGIN", "ok"), ("SELECT max(n) FROM t", "1"), (READ, "1"), ("COMMIT", "ok")]);
    }
    clients.expect(2, &[("-- Update candidates\nSELECT n FROM t", "1")]);
}

#[test]
fn transactions_on_other_rows_share_a_round_of_replication() {
    let mut clients = Clients::new(Reads::Lease);
    clients.commit(1, "INSERT INTO t VALUES(0), (0), (0)");
    for who in 1..=4 {
        clients.expect(who, &[("BEGIN", "ok"), (&format!("{READ} WHERE rowid = {who}"), "0")]);
    }
    for who in 1..=4 {
        clients.expect(who, &[(&format!("{WRITE} WHERE rowid = {who}"), "ok"), ("COMMIT", WAITS)]);
    }
    clients.sync();
    assert_eq!([1, 2, 3, 4].map(|who| clients.answer(who)), ["ok"; 4]);
    clients.expect(1, &[("SELECT sum(n) FROM t", "4")]);
}

#[test]
fn a_refreshed_transaction_that_changes_nothing_ends_when_its_new_version_is_committed() {
    let mut clients = Clients::new(Reads::Lease);
    clients.expect(1, &[("BEGIN", "ok"), ("SELECT count(*) FROM t", "1")]);
    clients.expect(2, &[(WRITE, WAITS)]);
    clients.expect(1, &[("UPDATE t SET n = n WHERE n = 1", "ok"), ("COMMIT", WAITS)]);
    clients.sync();
    assert_eq!(clients.answer(1), "ok");
}

#[test]
fn the_retry_of_a_refused_transaction_is_not_overtaken_on_any_connection() {
    for (reads, who) in [(Reads::Lease, 1), (Reads::Lease, 2), (Reads::Quorum, 2)] {
        let mut clients = Clients::with_refusal(reads);
        clients.expect(who, &[("BEGIN", "ok"), (READ, "1")]);
        clients.expect(4, &[(WRITE, WAITS)]);
        clients.sync();
        assert_eq!(clients.answer(4), WAITS);
        clients.expect(who, &[("UPDATE t SET n = 10", "ok")]);
        clients.commit(who, "COMMIT");
        assert_eq!(clients.answer(4), "ok");
        clients.expect(3, &[(READ, "11")]);
    }
}

#[test]
fn a_retry_sees_committed_data_only_and_keeps_its_place_however_long_that_takes() {
    let mut clients = Clients::with_refusal(Reads::Lease);
    clients.expect(3, &[(WRITE, WAITS)]);
    clients.expect(1, &[("BEGIN", "ok"), (READ, WAITS)]);
    clients.expect(4, &[(WRITE, WAITS)]);
    clients.node.pass(Duration::from_secs(3));
    clients.sync();
    assert_eq!(clients.answer(1), "2");
    clients.expect(1, &[(WRITE, "ok")]);
}

#[test]
fn a_program_that_holds_the_lock_on_one_connection_still_reads_on_another() {
    let mut clients = Clients::with_refusal(Reads::Lease);
    clients.expect(2, &[("BEGIN IMMEDIATE", "ok"), (WRITE, "ok")]);
    clients.expect(1, &[("BEGIN", "ok"), (READ, WAITS)]);
    clients.node.pass(limits::RESERVATION_IDLE_MAX);
    assert_eq!(clients.answer(1), "1");
    clients.expect(1, &[("COMMIT", "ok"), ("BEGIN", "ok"), (READ, "1")]);
}

#[test]
fn a_wrong_guess_holds_up_a_writer_only_briefly_and_fails_nobody() {
    for ends in [true, false] {
        let mut clients = Clients::with_refusal(Reads::Lease);
        clients.expect(1, &[("BEGIN", "ok"), (READ, "1")]);
        clients.expect(2, &[("BEGIN IMMEDIATE", WAITS)]);
        match ends {
            true => clients.expect(1, &[("COMMIT", "ok")]),
            false => clients.node.pass(limits::RESERVATION_IDLE_MAX),
        }
        assert_eq!(clients.answer(2), "ok");
        clients.expect(1, &[(READ, "1")]);
    }
}

#[test]
fn a_client_that_leaves_gives_up_its_reservation() {
    let mut clients = Clients::with_refusal(Reads::Lease);
    clients.expect(1, &[("BEGIN", "ok"), (READ, "1")]);
    clients.expect(2, &[("BEGIN IMMEDIATE", WAITS)]);
    clients.node.core.handle_gone(ConnectionId(1), clients.node.now);
    clients.node.collect();
    assert_eq!(clients.answer(2), "ok");
}

/// The last request of a client that reads one row and then writes one.
#[derive(Clone, Copy)]
enum Sent {
    End,
    Begin,
    Read { row: usize },
    Write { read: (usize, usize), written: (usize, usize) },
}

/// Interleaves such transactions with syncs and timeouts. Each value is written once, so a write must succeed exactly if
/// its transaction has read the row's newest value. Returns the numbers of refreshes and reservations.
fn interleave(seed: u64) -> Result<(u64, u64), String> {
    let mut prng = Prng::new(seed);
    let mut below = |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap();
    let mut clients = Clients::new(MODES[below(2)]);
    clients.commit(1, "INSERT INTO t VALUES(0), (0), (0), (0), (0)");
    let mut newest = [0; 6];
    let rows = 1 + below(6);
    let mut states = [(); 4].map(|()| (Sent::End, "ok".to_owned()));
    for step in 1..300 {
        match below(20) {
            0..3 => clients.sync(),
            3 => clients.node.pass(Duration::from_millis(50)),
            _ => {}
        }
        let who = 1 + below(4) as u64;
        let (sent, answer) = &mut states[usize::try_from(who).unwrap() - 1];
        if answer == WAITS {
            *answer = clients.answer(who);
            continue;
        }
        let row = below(rows);
        let (next, sql) = match (*sent, answer.as_str()) {
            (Sent::End, "ok") => (Sent::Begin, "BEGIN".to_owned()),
            (Sent::Begin, "ok") => (Sent::Read { row }, format!("{READ} WHERE rowid = 1 + {row}")),
            (Sent::Read { row: read }, value) => (
                Sent::Write { read: (read, value.parse().unwrap()), written: (row, step) },
                format!("UPDATE t SET n = {step} WHERE rowid = 1 + {row}"),
            ),
            (Sent::Write { read, written }, "ok") if newest[read.0] == read.1 => {
                newest[written.0] = written.1;
                (Sent::End, "COMMIT".to_owned())
            }
            (Sent::Write { read, .. }, "error 517") if newest[read.0] != read.1 => {
                (Sent::End, "ROLLBACK".to_owned())
            }
            (_, answer) => return Err(format!("seed {seed}, step {step}, client {who}: {answer}")),
        };
        *sent = next;
        *answer = clients.run(who, &sql);
    }
    let stats = clients.node.core.stats();
    Ok((stats.refreshed, stats.reservations))
}

#[test]
fn interleaved_transactions_are_refused_exactly_if_their_read_has_changed() {
    let counts = Seeds::named("NODE", 40).try_run(interleave);
    let (refreshed, reserved) = counts.iter().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    assert!(counts.len() < 40 || refreshed.min(reserved) > 100, "{refreshed} refreshed, {reserved} reserved");
    SeededBug::seed(Some(SeededBug::UncheckedReads));
    assert!((0..5).any(|seed| interleave(seed).is_err()));
}
