//! Tests of the core with real page stores and consensus; they simulate the log writer and the SQL threads.

mod activity;
mod admission;
mod bursts;
mod drain;
mod follower_reads;
mod frozen_members;
mod gathering;
mod inherited_log;
mod interrupts;
mod last_writes;
mod leftovers;
mod linearizable_reads;
mod log_lines;
mod malformed;
mod memory_budget;
mod peers;
mod programs;
mod roles;
mod stats;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::{Core, CoreConfig, RestoredNode};
use crate::base::{Entry, EntryKind, Index, NodeId, PageNo, Payload, Reader, Role, Term, Time};
use crate::codec::client::{
    Context, Format, FrameReader, OwnedParams, PROTOCOL_VERSION, Param, Request, Response, Schema, extension,
};
use crate::codec::membership::{Configuration, Server};
use crate::codec::peer::Message;
use crate::consensus;
use crate::engine::jobs::{LostTransaction, Outcome, Progress, SqlRequest};
use crate::engine::{ConnectionId, Timeouts};
use crate::node::CoreSettings;
use crate::node::clients::report::DirectorySpace;
use crate::node::effect::{Discarded, Effect, HandoverStep};
use crate::node::snapshots::policy::SnapshotPolicy;
use crate::pages::{Changes, CommitDenied, Database, Page, View, WriteLockError, WriterId};
use crate::session::{Reply, Sql};

mod contradictions;
mod large;
mod readers;
mod stuck;

const A: ConnectionId = ConnectionId(1);
const B: ConnectionId = ConnectionId(2);
const C: ConnectionId = ConnectionId(3);
const PAGE: u32 = 4096;

/// A node with a simulated log writer and simulated SQL threads.
struct World {
    core: Core,
    now: Time,
    /// Persist effects without a result yet.
    disk: VecDeque<u64>,
    /// SQL jobs without a result yet.
    jobs: VecDeque<(ConnectionId, Option<SqlRequest>)>,
    databases: BTreeMap<ConnectionId, Arc<Database>>,
    /// Result of opening a connection.
    opening: Result<(), (i32, Vec<u8>)>,
    interrupted: Vec<ConnectionId>,
    /// The indexes of the requested snapshots.
    snapshots: Vec<Index>,
    closed: Vec<ConnectionId>,
    peers: Vec<NodeId>,
    /// Messages to other servers.
    sent: Vec<Message>,
    stored: Vec<Entry>,
    /// DESCRIBE requests: the round and the servers.
    to_describe: Vec<(u64, Vec<NodeId>)>,
    handover: Vec<HandoverStep>,
    /// Values that the event loop would drop on another thread.
    garbage: Vec<Discarded>,
    /// The log writer was asked to measure the disk.
    measures: bool,
}

fn config(snapshots: SnapshotPolicy, wait: Duration) -> CoreConfig {
    CoreConfig {
        consensus: consensus::Config {
            id: NodeId(1),
            address: "127.0.0.1:9001".to_owned(),
            heartbeat: Duration::from_millis(500),
            election_timeout: Duration::from_millis(3000),
            reads: consensus::Reads::Lease,
            seed: 1,
        },
        settings: CoreSettings::default(),
        failure_domain: 7,
        snapshots,
        timeouts: Timeouts { wait, is_wait_set: false, idle: Some(Duration::from_secs(60)) },
        page_size: PAGE,
        sqlite_extensions: None,
        sqlite_version: 3_040_001,
    }
}

fn fresh() -> RestoredNode {
    let server = Server { id: NodeId(1), address: "127.0.0.1:9001".to_owned(), role: Role::Voter };
    let configuration = Configuration { servers: vec![server] };
    let entry = Entry {
        index: Index(1),
        term: Term(1),
        kind: EntryKind::Change,
        payload: Payload::from_bytes(&configuration.encode()),
    };
    RestoredNode {
        consensus: consensus::Restored {
            term: Term(1),
            first_index: Index(1),
            entries: vec![entry],
            configuration,
            configuration_index: Index(1),
            configuration_committed: true,
            bootstrapped_now: true,
            lacks: None,
            divergence: None,
            is_being_erased: false,
            ..consensus::Restored::default()
        },
        snapshot: (Index(0), Term(0)),
        databases: Vec::new(),
    }
}

impl World {
    fn new() -> Self {
        Self::with(SnapshotPolicy::Default, Duration::from_secs(10))
    }

    fn with(snapshots: SnapshotPolicy, wait: Duration) -> Self {
        let mut world = Self::asleep(snapshots, wait);
        world.sync();
        world
    }

    fn with_settings(change: impl FnOnce(&mut CoreSettings)) -> Self {
        let mut config = config(SnapshotPolicy::Default, Duration::from_secs(10));
        change(&mut config.settings);
        let mut world = Self::of(Core::new(config, fresh(), Time(0)).unwrap());
        world.sync();
        world
    }

    /// A node whose first persist effects have no result yet.
    fn asleep(snapshots: SnapshotPolicy, wait: Duration) -> Self {
        Self::of(Core::new(config(snapshots, wait), fresh(), Time(0)).unwrap())
    }

    /// Client A commits enough for a snapshot to free disk space.
    fn fill_log(&mut self) {
        for _ in 0..300 {
            self.exec(A, "UPDATE t SET a = 1");
            self.run_write(false);
            self.sync();
            self.answers(A);
        }
    }

    /// Answers all requests for disk space: so much is free.
    fn measure(&mut self, free: u64) {
        while std::mem::take(&mut self.measures) {
            let files = crate::base::FileUsage { free, segment: 8 << 20, ..Default::default() };
            self.core.handle_file_usage(files, self.now);
            self.collect();
        }
    }

    fn of(core: Core) -> Self {
        let mut world = Self {
            core,
            now: Time(0),
            disk: VecDeque::new(),
            jobs: VecDeque::new(),
            databases: BTreeMap::new(),
            opening: Ok(()),
            interrupted: Vec::new(),
            snapshots: Vec::new(),
            closed: Vec::new(),
            peers: Vec::new(),
            sent: Vec::new(),
            stored: Vec::new(),
            to_describe: Vec::new(),
            handover: Vec::new(),
            garbage: Vec::new(),
            measures: false,
        };
        world.collect();
        world
    }

    fn collect(&mut self) {
        while let Some(effect) = self.core.poll_effect() {
            match effect {
                Effect::Persist { ticket, entries, .. } => {
                    self.disk.push_back(ticket);
                    self.stored.extend(entries);
                }
                Effect::OpenSql { conn, database, .. } => {
                    self.databases.insert(conn, database);
                    self.core.handle_sql_opened(conn, self.opening.clone(), self.now);
                }
                Effect::RunSql { conn, request } => self.jobs.push_back((conn, Some(request))),
                Effect::ResumeSql { conn } => self.jobs.push_back((conn, None)),
                Effect::InterruptSql { conn } => self.interrupted.push(conn),
                Effect::CloseSql { conn } => {
                    if let Some(database) = self.databases.remove(&conn) {
                        database.release(WriterId(conn.0));
                    }
                    self.core.handle_sql_closed(conn, self.now);
                }
                Effect::Snapshot(job) => self.snapshots.push(job.meta.index),
                Effect::Describe { round, servers, .. } => {
                    self.to_describe.push((round, servers.iter().map(|server| server.id).collect()));
                }
                Effect::Verify { .. }
                | Effect::Digest { .. }
                | Effect::Repair(_)
                | Effect::StoreOutvoted(_) => unreachable!("no client verifies"),
                Effect::FreeSpace(_) => self.measures = true,
                Effect::Handover(step) => self.handover.push(step),
                Effect::Drop(garbage) => self.garbage.push(garbage),
                Effect::MeasureSpace { conn, .. } => {
                    let space = DirectorySpace { free: Some(5), used: Some(6), is_embedded: false };
                    self.core.handle_space(conn, space, self.core.health(None, self.now), self.now);
                }
                Effect::Close { conn } => {
                    self.closed.push(conn);
                    self.core.handle_gone(conn, self.now);
                }
                Effect::PeerConnected { id } => self.peers.push(id),
                Effect::ReadPages { conn, db, version, pages } => {
                    let read = |no: &PageNo| Some((*no, Page::clone(&*version.scan(*no).unwrap()?)));
                    let of = (db, version.seq());
                    let read = pages.iter().filter_map(read).collect();
                    self.core.handle_pages_read(conn, of, Ok(read), self.now);
                }
                Effect::ReadStaged(read) => self.core.handle_staged_read(read.run(), self.now),
                Effect::ReadLog { .. }
                | Effect::ReadEntries { .. }
                | Effect::TakeSnapshot(..)
                | Effect::SnapshotBytes { .. }
                | Effect::DropSnapshot
                | Effect::Identity(_)
                | Effect::EndMoves
                | Effect::KeepCopy { .. }
                | Effect::EraseLog
                | Effect::StoreLineage(_)
                | Effect::ExpectArchive(_)
                | Effect::SendSnapshot { .. } => panic!("nobody sends or needs a snapshot here"),
                Effect::Alert(text) => assert!(self.core.unavailable().is_some(), "{text}"),
                Effect::SendPeer { message, .. } => self.sent.push(message),
                Effect::AcceptOffer { .. }
                | Effect::Flush { .. }
                | Effect::ConnectPeer { .. }
                | Effect::ProbeLeader { .. } => {}
            }
        }
    }

    /// Reports all persist effects as durable.
    fn sync(&mut self) {
        while let Some(ticket) = self.disk.pop_front() {
            self.core.handle_persisted(ticket, self.now);
            self.collect();
        }
    }

    fn connect(&mut self, conn: ConnectionId) {
        self.core.handle_connected(conn);
        self.core.handle_bytes(conn, &PROTOCOL_VERSION.to_le_bytes(), self.now);
    }

    fn send(&mut self, conn: ConnectionId, request: &Request<'_>) {
        self.core.handle_bytes(conn, &request.encode().unwrap(), self.now);
        self.collect();
    }

    fn open(&mut self, conn: ConnectionId) {
        self.connect(conn);
        self.send(conn, &Request::Open { filename: b"test", flags: 0, vfs: b"" });
        assert_eq!(self.answers(conn), ["db 0"]);
    }

    fn exec(&mut self, conn: ConnectionId, sql: &str) {
        let params = OwnedParams::new(&[] as &[Param<'_>]);
        self.send(
            conn,
            &Request::ExecSql { schema: Schema::V0, db: 0, sql: sql.as_bytes(), params: params.view() },
        );
    }

    /// Completes the next job, which must be a rollback. Returns the failure for what the client sends after
    /// it, if that had the write lock.
    fn roll_back(&mut self, conn: ConnectionId) -> Option<LostTransaction> {
        let in_transaction = self.databases[&conn].lock_holder() == Some(WriterId(conn.0));
        self.databases[&conn].release(WriterId(conn.0));
        self.end_rollback(conn, in_transaction)
    }

    fn end_rollback(&mut self, conn: ConnectionId, lost_transaction: bool) -> Option<LostTransaction> {
        let (who, request) = self.jobs.pop_front().expect("a job waits");
        let Some(SqlRequest::Rollback { lost, .. }) = request else { panic!("{request:?}") };
        assert_eq!(who, conn);
        self.core.handle_sql_ran(
            conn,
            Progress::Done(Outcome { lost_transaction, ..Outcome::default() }),
            self.now,
        );
        self.collect();
        lost_transaction.then_some(lost)
    }

    /// The connection refuses a statement that was meant for a lost transaction.
    fn refuse(&mut self, conn: ConnectionId, lost: &LostTransaction) {
        assert!(matches!(self.jobs.front(), Some((_, Some(SqlRequest::Client(_))))));
        let reply = Some(Reply::Failure(lost.failure.clone()));
        assert_eq!(self.end_job(Outcome { reply, lost_transaction: true, ..Outcome::default() }), conn);
    }

    /// The client's replies as text.
    fn answers(&mut self, conn: ConnectionId) -> Vec<String> {
        let mut reader = FrameReader::new(1 << 30);
        reader.feed(&self.take(conn, usize::MAX));
        let context = Context { legacy: false, format: Format::Roles };
        let mut answers = Vec::new();
        while let Some(frame) = reader.next_frame().unwrap() {
            answers.push(match Response::decode(frame, context).unwrap() {
                Response::Failure { code, text } => {
                    format!("failure {code} {}", String::from_utf8_lossy(text))
                }
                Response::Db { id } => format!("db {id}"),
                Response::Result { rows_affected, .. } => format!("result {rows_affected}"),
                Response::Empty => "empty".to_owned(),
                Response::Server { id, address } => {
                    format!("server {id} {}", String::from_utf8_lossy(address))
                }
                Response::Files(files) => {
                    files.iter().map(|file| format!("{} bytes ", file.bytes.len())).collect()
                }
                other => format!("{other:?}"),
            });
        }
        answers
    }

    /// The client reads at least so many bytes, if there are so many.
    fn take(&mut self, conn: ConnectionId, len: usize) -> Vec<u8> {
        let mut taken = Vec::new();
        while taken.len() < len {
            let part = self.core.output(conn).to_vec();
            if part.is_empty() {
                break;
            }
            self.core.handle_written(conn, part.len(), self.now);
            self.collect();
            taken.extend(part);
        }
        taken
    }

    /// A client that knows extensions requests all databases, in parts.
    fn dump_parts(&mut self, conn: ConnectionId) {
        self.connect(conn);
        self.send(conn, &Request::Client { id: extension::ASK });
        self.take(conn, usize::MAX);
        self.send(conn, &Request::DumpParts { filename: b"" });
    }

    /// Simulates an SQL thread: runs the oldest job as an UPDATE of one page.
    fn run_write(&mut self, keep_lock: bool) -> ConnectionId {
        let (conn, _) = self.jobs.pop_front().expect("a job waits");
        let database = Arc::clone(&self.databases[&conn]);
        let who = WriterId(conn.0);
        let pinned = database.pin(View::Head);
        let progress = match database.reserve(who, &pinned) {
            Ok(()) if keep_lock => {
                Progress::Done(Outcome { reply: Some(result(0)), holds_lock: true, ..Outcome::default() })
            }
            Ok(()) => {
                database.check_commit(who, u64::from(PAGE)).unwrap();
                let mut changes = Changes::new(Default::default(), pinned.n_pages());
                let mut page = pinned.held(PageNo(1)).unwrap().as_slice().to_vec();
                page[200] = page[200].wrapping_add(1);
                changes.insert(PageNo(1), Page::from_slice(&page));
                let version = database.publish(who, pinned, changes);
                database.release(who);
                let published = Some(version.seq());
                let reply = Some(result(1));
                Progress::Done(Outcome { reply, published, changed_from: published, ..Outcome::default() })
            }
            Err(WriteLockError::Busy) => Progress::NeedsLock { changed_from: None },
            Err(other) => panic!("{other:?}"),
        };
        self.core.handle_sql_ran(conn, progress, self.now);
        self.collect();
        conn
    }

    /// Ends the oldest job with this outcome.
    fn end_job(&mut self, outcome: Outcome) -> ConnectionId {
        let (conn, _) = self.jobs.pop_front().expect("a job waits");
        self.core.handle_sql_ran(conn, Progress::Done(outcome), self.now);
        self.collect();
        conn
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
        self.core.handle_time(self.now);
        self.collect();
        // A deadline that stays in the past would keep the event loop awake for ever.
        self.core.handle_time(self.now);
        self.collect();
        let next = self.core.poll_timeout();
        assert!(next.is_none_or(|next| next > self.now), "{next:?} is over at {:?}", self.now);
    }

    /// Drops old pages; returns how many there could be.
    fn dropped(&mut self) -> usize {
        self.garbage.drain(..).flat_map(|garbage| garbage.garbage).map(|garbage| garbage.pages()).sum()
    }

    fn commands(&self) -> usize {
        self.stored.iter().filter(|entry| entry.kind == EntryKind::Command).count()
    }
}

/// The databases in an answer to DUMP_PARTS, and the type of the message behind them. Each byte comes once.
fn databases(answer: &[u8]) -> (BTreeMap<Vec<u8>, Vec<u8>>, u8) {
    let mut reader = FrameReader::new(1 << 30);
    let mut found = BTreeMap::new();
    let mut sent = 0;
    reader.feed(answer);
    while let Some(frame) = reader.next_frame().unwrap() {
        if frame.header.kind != extension::DUMP_PARTS {
            assert_eq!(found.values().map(Vec::len).sum::<usize>(), sent);
            return (found, frame.header.kind);
        }
        let mut body = Reader::new(frame.body);
        let name = body.text("name").unwrap();
        let offset = body.u64("offset").unwrap();
        let file: &mut Vec<u8> = found.entry(name.to_vec()).or_default();
        let offset = usize::try_from(offset).unwrap();
        let end = offset + body.rest().len();
        file.resize(file.len().max(end), 0);
        file[offset..end].copy_from_slice(body.rest());
        sent += body.rest().len();
    }
    panic!("the answer has no end");
}

fn result(rows_affected: u64) -> Reply {
    Reply::Result { last_insert_id: 0, rows_affected }
}

#[test]
fn a_sole_voter_leads_once_its_first_write_is_durable_and_whoever_came_before_waits_for_that() {
    let mut world = World::asleep(SnapshotPolicy::Default, Duration::from_secs(10));
    world.connect(A);
    world.send(A, &Request::Leader);
    let early = world.answers(A);
    assert!(early == ["server 0 "] || early == ["server 1 127.0.0.1:9001"], "{early:?}");
    world.sync();
    world.open(A);
    world.send(A, &Request::Leader);
    assert_eq!(world.answers(A), ["server 1 127.0.0.1:9001"]);
}

#[test]
fn a_new_leader_gives_no_backup_before_it_has_applied_its_log() {
    let mut world = World::asleep(SnapshotPolicy::Default, Duration::from_secs(10));
    assert!(world.core.is_leading() && !world.core.replica.is_ready());
    world.dump_parts(A);
    assert_eq!(world.take(A, usize::MAX), []);
    world.sync();
    assert_ne!(world.take(A, usize::MAX), []);
}

#[test]
fn a_write_is_answered_when_its_entry_is_durable_and_not_before() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    assert_eq!(world.answers(A), [] as [&str; 0]);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
}

#[test]
fn a_name_that_was_only_opened_is_forgotten_with_its_last_client() {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    for (conn, is_known) in [(A, true), (B, false)] {
        world.core.handle_gone(conn, world.now);
        world.collect();
        assert_eq!(world.core.databases.find(b"test").is_some(), is_known);
    }
    world.open(C);
}

#[test]
fn a_name_that_could_not_be_opened_is_forgotten() {
    let mut world = World::new();
    world.opening = Err((7, b"out of memory".to_vec()));
    world.connect(A);
    world.send(A, &Request::Open { filename: b"test", flags: 0, vfs: b"" });
    assert_eq!(world.answers(A), ["failure 7 out of memory"]);
    assert!(world.core.databases.find(b"test").is_none());
}

#[test]
fn a_database_that_was_deleted_is_forgotten_by_every_server_when_nobody_has_it_open() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
    world.exec(A, "COMMIT");
    let database = Arc::clone(&world.databases[&A]);
    let who = WriterId(A.0);
    let pinned = database.pin(View::Head);
    database.reserve(who, &pinned).unwrap();
    let published = Some(database.publish_delete(who, pinned).seq());
    database.release(who);
    world.end_job(Outcome {
        reply: Some(result(0)),
        published,
        changed_from: published,
        ..Outcome::default()
    });
    world.sync();
    assert!(world.core.databases.find(b"test").is_some(), "it is open");
    world.core.handle_gone(A, world.now);
    world.collect();
    assert_eq!(world.core.databases.find(b"test"), None);

    // The node learns of it from the log, and takes a snapshot then.
    let mut restored = fresh();
    restored.consensus.bootstrapped_now = false;
    restored.consensus.entries.append(&mut world.stored);
    let policy = SnapshotPolicy::Exact { threshold: 4, trailing: 4, dynamic: false };
    let mut other = World::of(Core::new(config(policy, Duration::from_secs(10)), restored, Time(0)).unwrap());
    other.sync();
    assert_eq!(other.snapshots.len(), 1);
    assert_eq!(other.core.databases.find(b"test"), None);
}

#[test]
fn writes_that_finish_while_the_disk_is_busy_share_one_entry() {
    let mut world = World::new();
    let conns: Vec<ConnectionId> = (1..=21).map(ConnectionId).collect();
    for &conn in &conns {
        world.open(conn);
        world.exec(conn, "UPDATE t SET a = 1");
    }
    for _ in &conns {
        world.run_write(false);
    }
    world.sync();
    for &conn in &conns {
        assert_eq!(world.answers(conn), ["result 1"], "{conn:?}");
    }
    // 16 entries may be in flight; the other transactions share one.
    assert_eq!(world.commands(), 17);
}

#[test]
fn autocommit_writers_wait_for_each_other_and_none_is_turned_away() {
    let mut world = World::with(SnapshotPolicy::Default, Duration::ZERO);
    for conn in [A, B, C] {
        world.open(conn);
        world.exec(conn, "INSERT INTO t VALUES(1)");
    }
    assert_eq!(world.jobs.len(), 1, "one runs, the others wait");
    assert_eq!([world.run_write(false), world.run_write(false), world.run_write(false)], [A, B, C]);
    world.sync();
    for conn in [A, B, C] {
        assert_eq!(world.answers(conn), ["result 1"]);
    }
}

#[test]
fn a_writer_behind_a_transaction_is_told_busy_at_its_deadline() {
    let mut world = World::with(SnapshotPolicy::Default, Duration::from_millis(300));
    world.open(A);
    world.open(B);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    assert_eq!(world.answers(A), ["result 0"]);
    world.exec(B, "UPDATE t SET a = 1");
    assert_eq!(world.jobs.len(), 0);
    world.pass(Duration::from_millis(299));
    assert_eq!(world.answers(B), [] as [&str; 0]);
    world.pass(Duration::from_millis(1));
    assert_eq!(world.answers(B), ["failure 5 database is locked"]);
    world.exec(A, "COMMIT");
    world.run_write(false);
    world.exec(B, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(B), ["result 1"]);
}

#[test]
fn a_statement_that_was_not_known_to_write_is_run_again_when_its_turn_comes() {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    world.exec(A, "PRAGMA user_version = 1");
    world.exec(B, "PRAGMA user_version = 2");
    // A has the write lock already when B tries.
    let database = Arc::clone(&world.databases[&A]);
    database.reserve(WriterId(A.0), &database.pin(View::Head)).unwrap();
    let first = world.jobs.pop_front().unwrap();
    assert_eq!(world.run_write(false), B);
    assert_eq!(world.jobs.len(), 0, "B waits, and does not spin");
    database.release(WriterId(A.0));
    world.jobs.push_front(first);
    assert_eq!(world.run_write(false), A);
    assert_eq!(world.run_write(false), B);
    world.sync();
    assert_eq!((world.answers(A), world.answers(B)), (vec!["result 1".into()], vec!["result 1".into()]));
}

#[test]
fn a_client_that_goes_frees_the_slot_and_the_next_one_writes() {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    world.answers(A);
    world.exec(B, "UPDATE t SET a = 1");
    world.core.handle_gone(A, world.now);
    world.collect();
    assert_eq!(world.run_write(false), B);
    world.sync();
    assert_eq!(world.answers(B), ["result 1"]);
}

#[test]
fn a_client_that_goes_while_its_statement_runs_has_it_interrupted_and_its_connection_closed() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "SELECT 1");
    world.core.handle_gone(A, world.now);
    world.collect();
    assert_eq!(world.interrupted, [A]);
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert!(world.databases.is_empty());
    assert!(!world.core.wants_bytes(A));
}

#[test]
fn a_transaction_that_idles_while_others_wait_is_rolled_back_and_its_next_statement_says_so() {
    let mut world = World::with(SnapshotPolicy::Default, Duration::from_secs(120));
    world.open(A);
    world.open(B);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    world.answers(A);
    world.exec(B, "UPDATE t SET a = 1");
    world.pass(Duration::from_secs(61));
    let lost = world.roll_back(A).unwrap();
    assert!(!lost.reported);
    assert_eq!(world.run_write(false), B);
    world.exec(A, "INSERT INTO t VALUES(1)");
    world.refuse(A, &lost);
    let answers = world.answers(A);
    assert!(answers[0].starts_with("failure 5 database is locked: this connection's transaction idled"));
}

#[test]
fn a_full_disk_fails_the_writers_keeps_the_readers_and_heals() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    let ticket = world.disk.pop_front().unwrap();
    world.core.handle_persist_failed(
        ticket,
        Some(crate::base::Resource::DiskSpace),
        "no space left",
        world.now,
    );
    world.collect();
    assert_eq!(world.answers(A), ["failure 13 database or disk is full"]);
    world.end_job(Outcome::default());
    let database = Arc::clone(&world.databases[&A]);
    assert_eq!(database.head_seq(), database.committed_seq(), "the lost version is gone");
    world.exec(A, "SELECT 1");
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert_eq!(world.answers(A), ["result 0"], "reads go on");
    assert_eq!(
        database.reserve(WriterId(9), &database.pin(View::Head)),
        Err(WriteLockError::Denied(CommitDenied::Full))
    );
    world.sync();
    for _ in 0..20 {
        world.pass(Duration::from_secs(1));
        world.sync();
    }
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
}

#[test]
fn a_lack_of_descriptors_is_named_to_refused_writers_and_leaves_other_failures_alone() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    let ticket = world.disk.pop_front().unwrap();
    let lacks = crate::base::Resource::FileDescriptors;
    world.core.handle_persist_failed(ticket, Some(lacks), "too many open files", world.now);
    world.collect();
    assert_eq!(world.answers(A), ["failure 13 the node's process has no free file descriptors"]);
    world.end_job(Outcome::default());
    assert_eq!(world.databases[&A].check_writable(), Err(CommitDenied::NoDescriptors));

    // SQLite has this failure for a full temporary file, too.
    world.exec(A, "SELECT a FROM t ORDER BY a");
    let reply = Some(Reply::Failure(crate::codec::client::failure::FULL));
    world.end_job(Outcome { reply, ..Outcome::default() });
    assert_eq!(world.answers(A), ["failure 13 database or disk is full"]);
}

#[test]
fn a_transaction_that_a_full_disk_has_ended_is_told_so_whatever_room_there_is_at_its_commit() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    world.connect(B);
    world.send(B, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    let ticket = world.disk.pop_front().unwrap();
    world.core.handle_persist_failed(
        ticket,
        Some(crate::base::Resource::DiskSpace),
        "no space left",
        world.now,
    );
    world.collect();
    let commit = |world: &World| world.databases[&A].check_commit(WriterId(A.0), u64::from(PAGE));
    assert_eq!(commit(&world), Err(CommitDenied::Full));
    for _ in 0..20 {
        world.sync();
        world.pass(Duration::from_secs(1));
    }
    assert_eq!(world.databases[&A].check_writable(), Ok(()));
    assert_eq!(commit(&world), Err(CommitDenied::Full));
}

#[test]
fn a_failed_sync_ends_the_nodes_part_and_nothing_is_acknowledged_after_it() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    let ticket = world.disk.pop_front().unwrap();
    world.core.handle_persist_failed(ticket, None, "input/output error", world.now);
    world.collect();
    assert_eq!(world.answers(A), ["failure 10506 leadership lost"]);
    world.exec(A, "UPDATE t SET a = 1");
    assert_eq!(world.answers(A), ["failure 10250 not leader"]);
    world.connect(B);
    world.send(B, &Request::Open { filename: b"test", flags: 0, vfs: b"" });
    assert_eq!(world.answers(B), ["failure 10250 not leader"]);
}

#[test]
fn a_dump_is_the_committed_image_with_an_empty_wal() {
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.connect(B);
    world.send(B, &Request::Dump { filename: b"test" });
    assert_eq!(world.answers(B), ["4096 bytes 0 bytes "]);
    world.send(B, &Request::Dump { filename: b"nothing" });
    assert_eq!(world.answers(B), ["failure 1002 database does not exists"]);
}

#[test]
fn the_time_of_a_promotion_does_not_include_the_sleep_of_an_idle_node() {
    let mut world = World::new();
    world.connect(A);
    world.send(A, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    world.sync();
    world.answers(A);
    world.now = world.now.after(Duration::from_secs(600));
    world.send(A, &Request::Assign { id: NodeId(2), role: Role::Voter });
    world.pass(Duration::from_secs(1));
    assert_eq!(world.answers(A), [""; 0]);
}

#[test]
fn adding_a_spare_is_answered_when_it_is_durable() {
    let mut world = World::new();
    world.connect(A);
    world.send(A, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    assert_eq!(world.answers(A), [] as [&str; 0]);
    world.sync();
    assert_eq!(world.answers(A), ["empty"]);
    world.send(A, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9003" });
    assert_eq!(world.answers(A), ["failure 1 server ID already in use"]);
}

#[test]
fn a_change_of_members_waits_for_the_one_before_it_as_writers_do() {
    let add = |id| Request::Add { id: NodeId(id), address: b"127.0.0.1:9009" };
    let pending = "failure 5 a configuration change is already in progress";
    let mut world = World::new();
    for (id, conn) in (2..).zip([A, B, C]) {
        world.connect(conn);
        let address = format!("127.0.0.1:900{id}");
        world.send(conn, &Request::Add { id: NodeId(id), address: address.as_bytes() });
        assert_eq!(world.answers(conn), [] as [&str; 0]);
    }
    world.sync();
    for conn in [A, B, C] {
        assert_eq!(world.answers(conn), ["empty"]);
    }
    let ids: Vec<u64> = world.core.consensus.configuration().servers.iter().map(|it| it.id.0).collect();
    assert_eq!(ids, [1, 2, 3, 4], "in the order in which they asked");

    // The wait has a limit, and there is none without another change.
    world.send(A, &Request::Remove { id: NodeId(4) });
    world.send(B, &add(5));
    world.pass(Duration::from_millis(9999));
    assert_eq!(world.answers(B), [] as [&str; 0]);
    world.pass(Duration::from_millis(1));
    assert_eq!(world.answers(B), [pending]);
    let mut world = World::with(SnapshotPolicy::Default, Duration::ZERO);
    for conn in [A, B] {
        world.connect(conn);
        world.send(conn, &add(2));
    }
    assert_eq!(world.answers(B), [pending]);
}

#[test]
fn names_that_would_kill_c_nodes_are_refused() {
    let mut world = World::new();
    world.connect(A);
    world.send(A, &Request::Open { filename: b"x-wal", flags: 0, vfs: b"" });
    assert_eq!(world.answers(A), ["failure 14 unable to open database file: name x-wal is not allowed"]);
}

#[test]
fn snapshots_follow_the_numbers_that_the_program_gave() {
    let policy = SnapshotPolicy::Exact { threshold: 8, trailing: 16, dynamic: false };
    let mut world = World::with(policy, Duration::from_secs(10));
    world.open(A);
    for _ in 0..20 {
        world.exec(A, "UPDATE t SET a = 1");
        world.run_write(false);
        world.sync();
        world.answers(A);
        if !world.snapshots.is_empty() {
            break;
        }
    }
    assert_eq!((world.snapshots.as_slice(), world.core.choose_trailing()), ([Index(8)].as_slice(), 16));
    world.core.handle_snapshot(Ok(()), world.now);
}

#[test]
fn no_snapshot_begins_in_a_node_that_stops() {
    for was_due in [false, true] {
        let policy = SnapshotPolicy::Exact { threshold: 1, trailing: 1, dynamic: false };
        let mut world = World::with(policy, Duration::from_secs(10));
        world.open(A);
        world.exec(A, "UPDATE t SET a = 1");
        world.run_write(false);
        if was_due {
            world.sync();
        }
        world.snapshots.clear();
        world.core.handle_snapshot(Ok(()), world.now);
        world.core.end_snapshots();
        world.collect();
        world.sync();
        assert_eq!(world.snapshots, [], "its thread would keep the directory locked");
    }
}

#[test]
fn a_snapshot_that_cannot_be_read_is_made_again_and_not_again_and_again() {
    let mut world = World::new();
    let unread = |world: &mut World| {
        world.core.handle_snapshot_unsent(NodeId(2), true, "damaged", world.now);
        world.collect();
        std::mem::take(&mut world.snapshots).len()
    };
    world.core.handle_snapshot_unsent(NodeId(2), false, "gone", world.now);
    world.collect();
    assert!(world.snapshots.is_empty(), "the peer's fault");
    assert_eq!(unread(&mut world), 1);
    assert_eq!(unread(&mut world), 0, "it is being made");
    world.core.handle_snapshot(Err("planned".to_owned().into()), world.now);
    assert_eq!(unread(&mut world), 0, "it has just failed");
    world.now = world.now.after(consensus::snapshot_pause(1));
    assert_eq!(unread(&mut world), 1);
    world.core.handle_snapshot(Ok(()), world.now);
    assert_eq!(unread(&mut world), 1, "of the same entry");
}

#[test]
fn a_prepared_writer_queues_like_a_text() {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    world.send(A, &Request::Prepare { schema: Schema::V0, db: 0, sql: b"INSERT INTO t VALUES(1)" });
    let (conn, request) = world.jobs.pop_front().unwrap();
    assert!(matches!(request, Some(SqlRequest::Client(Sql::Prepare { stmt: 0, .. }))));
    let outcome = Outcome {
        reply: Some(Reply::Prepared { params: 0, tail: 0 }),
        prepared_writes: Some(true),
        ..Outcome::default()
    };
    world.core.handle_sql_ran(conn, Progress::Done(outcome), world.now);
    world.collect();
    world.answers(A);
    world.exec(B, "BEGIN IMMEDIATE");
    world.run_write(true);
    let params = OwnedParams::new(&[] as &[Param<'_>]);
    world.send(A, &Request::Exec { schema: Schema::V0, db: 0, stmt: 0, params: params.view() });
    assert_eq!(world.jobs.len(), 0, "it waits for the transaction without running first");
}
