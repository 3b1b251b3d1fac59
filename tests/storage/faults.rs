//! Fault rules that random runs hardly ever test: each has a scenario of its own.

use std::cell::RefCell;
use std::time::Duration;

use dqlite::base::{Entry, EntryKind, Index, NodeId, PageNo, Payload, Role, Term, Time, VersionSeq};
use dqlite::codec::command::Command;
use dqlite::codec::membership::{Configuration, Server, SnapshotMeta};
use dqlite::consensus::{self, Consensus};
use dqlite::disk::SimulatedDisk;
use dqlite::disk::simulated::{Fault, Survival};
use dqlite::engine::proposer::Proposer;
use dqlite::engine::{ConnectionId, Databases, Hold, Timeouts};
use dqlite::pages::{Changes, Database, Page, View, WriterId};
use dqlite::runtime::load::restored;
use dqlite::runtime::log_writer::{DiskDone, DiskWork, LogWriter};
use dqlite::storage::loader::{self, LoadOptions};
use dqlite::storage::snapshots::{Compression, receive_snapshot};
use dqlite::storage::writer::{DirectoryWriter, WriterConfig, WriterState};
use dqlite::storage::{FinishedSnapshot, SnapshotHeader};

fn entry(index: u64, bytes: usize) -> Entry {
    let payload = Payload::from_bytes(&vec![7; bytes * 8]);
    Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, payload }
}

fn append(ticket: u64, index: u64, bytes: usize) -> DiskWork {
    DiskWork::Persist { ticket, truncate_from: None, entries: vec![entry(index, bytes)], metadata: None }
}

fn vote(ticket: u64) -> DiskWork {
    let metadata = Some((Term(ticket), NodeId(1)));
    DiskWork::Persist { ticket, truncate_from: None, entries: Vec::new(), metadata }
}

fn retry(ticket: u64, index: u64, bytes: usize) -> DiskWork {
    let truncate_from = Some(Index(index));
    DiskWork::Persist { ticket, truncate_from, entries: vec![entry(index, bytes)], metadata: None }
}

/// The results of the log writer for `items` in one turn.
fn work(worker: &mut LogWriter<SimulatedDisk>, items: Vec<DiskWork>) -> Vec<String> {
    let told = RefCell::new(Vec::new());
    worker.work(items, &|done| {
        told.borrow_mut().push(match done {
            DiskDone::Persisted { ticket } => format!("{ticket} stored"),
            DiskDone::Failed { ticket, lacks: Some(_), .. } => format!("{ticket} no room"),
            DiskDone::Failed { ticket, text, .. } => format!("{ticket} failed: {text}"),
            other => format!("{other:?}"),
        });
    });
    told.into_inner()
}

fn disk_with_log() -> (SimulatedDisk, LogWriter<SimulatedDisk>) {
    let mut disk = SimulatedDisk::new(1);
    loader::prepare(&mut disk).unwrap();
    assert!(loader::bootstrap(&mut disk, NodeId(1), "127.0.0.1:9001").unwrap());
    let options = LoadOptions { auto_recovery: true, id: NodeId(1), wall_ns: 1 };
    let state = WriterState::from(&loader::load(&mut disk, &options).unwrap());
    let config = WriterConfig { segment_bytes: 24 << 10, prewrite: false, ..WriterConfig::default() };
    let mut worker = LogWriter::new(DirectoryWriter::new(disk.clone(), state, config));
    assert_eq!(work(&mut worker, vec![append(1, 2, 100)]), ["1 stored"]);
    (disk, worker)
}

/// Work behind a write that failed on a full disk belongs to a lost log. It must not be written even if there
/// is room for it, neither entries nor a vote behind them.
#[test]
fn nothing_is_written_behind_a_hole_before_consensus_has_cut_it_off() {
    let (disk, mut worker) = disk_with_log();
    disk.set_capacity(Some(disk.used_bytes()));
    assert_eq!(work(&mut worker, vec![append(2, 3, 6_000)]), ["2 no room"]);
    // There is room again, but these were sent before the failure was known.
    disk.set_capacity(None);
    let told = work(&mut worker, vec![append(3, 4, 100), vote(4)]);
    assert_eq!(told, ["3 no room", "4 no room"], "the node must try again, not end");
    assert_eq!(work(&mut worker, vec![append(5, 3, 100)]), ["5 no room"], "though it would fit the log");
    // Consensus restarts from the durable entries.
    let told = work(&mut worker, vec![retry(6, 3, 200), append(7, 4, 100)]);
    assert_eq!(told.last().map(String::as_str), Some("7 stored"), "it speaks for all before it");
    let options = LoadOptions { auto_recovery: true, id: NodeId(1), wall_ns: 1 };
    let loaded = loader::load(&mut disk.clone(), &options).unwrap();
    let lengths: Vec<_> = loaded.entries.iter().skip(1).map(|entry| entry.payload.len()).collect();
    assert_eq!(lengths, [800, 1600, 800]);
}

/// The same in one turn of the log writer, where appends share a write.
#[test]
fn a_full_disk_refuses_all_that_came_with_what_did_not_fit() {
    let (disk, mut worker) = disk_with_log();
    disk.set_capacity(Some(disk.used_bytes()));
    let told = work(&mut worker, vec![append(2, 3, 6_000), append(3, 4, 10), vote(4), append(5, 5, 10)]);
    assert_eq!(told, ["2 no room", "3 no room", "4 no room", "5 no room"]);
    disk.set_capacity(None);
    assert_eq!(work(&mut worker, vec![retry(6, 3, 10)]), ["6 stored"]);
}

/// A leader's truncation that was queued before the failure was known may begin behind the lost entries.
#[test]
fn a_truncation_behind_a_hole_does_not_close_it() {
    let (disk, mut worker) = disk_with_log();
    disk.set_capacity(Some(disk.used_bytes()));
    let told = work(&mut worker, vec![append(2, 3, 6_000), append(3, 4, 10), retry(4, 4, 10)]);
    assert_eq!(told, ["2 no room", "3 no room", "4 no room"]);
    disk.set_capacity(None);
    assert_eq!(work(&mut worker, vec![retry(5, 4, 10), retry(6, 3, 10)]), ["5 no room", "6 stored"]);
}

/// Otherwise entries that a leader has replaced would stay in front of its own.
#[test]
fn a_truncation_behind_one_that_found_no_room_is_refused() {
    let (disk, mut worker) = disk_with_log();
    assert_eq!(work(&mut worker, vec![append(2, 3, 10), append(3, 4, 10), append(4, 5, 10)]), ["4 stored"]);
    disk.set_capacity(Some(0));
    assert_eq!(work(&mut worker, vec![retry(5, 3, 10)]), ["5 no room"]);
    disk.set_capacity(None);
    assert_eq!(work(&mut worker, vec![retry(6, 5, 10), vote(7)]), ["6 no room", "7 no room"]);
    assert_eq!(work(&mut worker, vec![retry(8, 3, 10)]), ["8 stored"]);
}

/// The files of a leader's snapshot without databases, in term 2.
fn snapshot(disk: &SimulatedDisk, index: Index) -> FinishedSnapshot {
    let voter = |id| Server { id: NodeId(id), address: format!("127.0.0.1:900{id}"), role: Role::Voter };
    let configuration = Configuration { servers: vec![voter(1), voter(2)] };
    let meta = SnapshotMeta { index, term: Term(2), configuration, configuration_index: Index(1) };
    let data = [1_u64, 0].map(u64::to_le_bytes).concat();
    let header = SnapshotHeader::new(meta, 7);
    receive_snapshot(&mut disk.clone(), &header, data.as_slice(), 16, &Compression::new(true), Ok, Ok)
        .unwrap()
        .0
}

fn start(disk: &SimulatedDisk) -> Result<Consensus, String> {
    let options = LoadOptions { auto_recovery: true, id: NodeId(1), wall_ns: 1 };
    let loaded = loader::load(&mut disk.clone(), &options).map_err(|error| error.to_string())?;
    let config = consensus::Config {
        id: NodeId(1),
        address: String::new(),
        heartbeat: Duration::from_millis(500),
        election_timeout: Duration::from_secs(3),
        reads: consensus::Reads::Lease,
        seed: 1,
    };
    Consensus::new(config, restored(loaded, false)?.consensus, Time(0))
}

/// A leader has other entries at the indexes from 5 on. The disk had no room to truncate the old ones, and
/// then the leader sends a snapshot. The power fails at an operation of its installation; returns whether it
/// was over by then.
fn install_until(operation: u64, index: Index, survival: Survival) -> bool {
    let (disk, mut worker) = disk_with_log();
    assert_eq!(work(&mut worker, (3..=12).map(|at| append(at, at, 10)).collect()), ["12 stored"]);
    disk.set_capacity(Some(0));
    assert_eq!(work(&mut worker, vec![retry(13, 5, 10)]), ["13 no room"]);
    disk.set_capacity(None);
    let snapshot = snapshot(&disk, index);
    disk.fail_at(operation, Fault::PowerOff);
    let over = work(&mut worker, vec![DiskWork::Restore { snapshot }]) == ["Restored"];
    disk.crash(survival);
    let place = format!("snapshot at {index}, cut at {operation}, {survival:?}");
    let consensus = start(&disk).unwrap_or_else(|text| panic!("{place}: {text}"));
    match consensus.snapshot() {
        Some(_) => assert_eq!(consensus.last_index(), index, "{place}"),
        None => assert!(!over && consensus.last_index() >= Index(4), "{place}"),
    }
    over
}

#[test]
fn a_node_starts_after_a_crash_while_a_snapshot_replaces_entries_that_a_full_disk_kept() {
    for index in [5, 9, 12].map(Index) {
        for survival in [Survival::Nothing, Survival::Everything, Survival::Torn] {
            let over = (0..).find(|operation| install_until(*operation, index, survival));
            assert!(over > Some(5), "{over:?}");
        }
    }
}

/// Commits a transaction that writes these pages beside page 1.
fn write_pages(database: &Database, numbers: std::ops::RangeInclusive<u32>) -> VersionSeq {
    let pinned = database.pin(View::Head);
    let mut first = pinned.held(PageNo(1)).unwrap().as_slice().to_vec();
    first[200] = first[200].wrapping_add(1);
    let mut changes = Changes::new(Default::default(), pinned.n_pages().max(*numbers.end()));
    changes.insert(PageNo(1), Page::from_slice(&first));
    numbers.for_each(|no| changes.insert(PageNo(no), Page::zeroed(4096)));
    database.reserve(WriterId(1), &pinned).unwrap();
    let seq = database.publish(WriterId(1), pinned, changes).seq();
    database.release(WriterId(1));
    seq
}

/// Transactions that wait for the disk go together, but not all of them in one entry, however many they are.
#[test]
fn a_group_of_many_transactions_has_an_end() {
    let patience = Timeouts { wait: std::time::Duration::ZERO, is_wait_set: false, idle: None };
    let mut databases = Databases::new(patience, 4096, 3_040_001);
    let slot = databases.open(b"test");
    databases.set_writable(Ok(()));
    let database = std::sync::Arc::clone(&databases.get(slot).unwrap().database);
    for no in 2..=600 {
        let seq = write_pages(&database, no..=no);
        assert_eq!(databases.hold(slot, seq, ConnectionId(1)), Hold::Held);
    }
    let mut proposer = Proposer::default();
    let mut sizes = Vec::new();
    let mut index = 2;
    while let Some(proposal) = proposer.next(&mut databases, |_| false, Time(0)).unwrap() {
        let bytes = proposal.payload.contiguous();
        let Command::Frames(frames) = Command::decode(&bytes).unwrap() else { panic!("pages expected") };
        sizes.push(frames.pages.len());
        proposer.handle_proposed(&proposal, Index(index), Term(1), Time(0));
        index += 1;
    }
    // Each holds page 1; the third is the last that may be in flight.
    assert_eq!(sizes, [256, 256, 90]);
}

/// Finished transactions that are not durable are limited in bytes too: then no transaction adds to them.
#[test]
fn a_database_with_much_that_is_not_durable_takes_no_more() {
    let database = Database::new(b"test", 4096, 3_040_001);
    write_pages(&database, 2..=8_000);
    assert!(!database.is_overloaded());
    let last = write_pages(&database, 2..=8_500);
    assert!(database.is_overloaded(), "16,500 pages of 4 KiB");
    database.commit_to(last);
    assert!(!database.is_overloaded());
}
