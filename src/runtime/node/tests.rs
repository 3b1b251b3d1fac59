use std::path::Path;
use std::thread::yield_now;

use super::super::event_loop::parked::Tried;
use super::super::net::connector::Connector;
use super::super::snapshot::receive::{Arrived, IntakeJob, SnapshotReceiver};
use super::*;
use crate::base::{Entry, EntryKind, Index, Payload, Role, Term};
use crate::codec::membership::{Configuration, Server, SnapshotMeta};
use crate::codec::peer::{self, AppendEntries, InstallSnapshot, encode, encode_connect};
use crate::disk::Disk;
use crate::engine::ConnectionId;
use crate::format::snapshot::encode_payload_header;
use crate::storage::SnapshotHeader;
use crate::storage::snapshots::complete_snapshots;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Connections of the leader.
const A: ConnectionId = ConnectionId(1 << 40);
const B: ConnectionId = ConnectionId(2 << 40);
const C: ConnectionId = ConnectionId(3 << 40);

/// Starts a node without a cluster.
fn start(directory: &Path) -> RunningNode {
    let connector = Connector::new(|_| Err(16));
    let id = NodeId(3);
    let directory = directory.to_owned();
    let options = NodeOptions { id, address: "b".to_owned(), directory, connector, ..NodeOptions::default() };
    RunningNode::start(options, Listener::bind(b"@").unwrap()).unwrap()
}

/// Steps the event loop as soon as it is parked.
fn step<M>(node: &RunningNode, mut message: M, step: impl Fn(&mut EventLoop, M)) {
    loop {
        message = match node.handle.parked.try_step(message, &step) {
            Tried::Stepped => return,
            Tried::Missed(message) => message,
            Tried::Failed => panic!("a step panicked"),
        };
        yield_now();
    }
}

fn wait_until_applied(node: &RunningNode, index: Index) {
    let clock = Clock::start();
    let end = clock.now().after(TIMEOUT);
    while clock.now() < end {
        let Some(report) = node.report() else { continue };
        assert_eq!(report.stats.unavailable, None);
        if report.stats.applied == index {
            return;
        }
    }
    panic!("entry {index} was not applied");
}

fn connect(event_loop: &mut EventLoop, conn: ConnectionId) {
    let (word, connect) = encode_connect(NodeId(2), "a");
    let (core, now) = event_loop.core_and_time();
    core.handle_connected(conn);
    core.handle_bytes(conn, &[&word[..], &connect].concat(), now);
}

fn receive(event_loop: &mut EventLoop, conn: ConnectionId, message: &peer::Message) {
    let mut bytes = Vec::new();
    encode(message, &mut bytes).unwrap();
    let (core, now) = event_loop.core_and_time();
    core.handle_bytes(conn, &bytes, now);
}

fn configuration() -> Configuration {
    let server = |id, address: &str, role| Server { id: NodeId(id), address: address.to_owned(), role };
    Configuration { servers: vec![server(2, "a", Role::Voter), server(3, "b", Role::StandBy)] }
}

/// A committed entry of term 2.
fn append(index: u64, kind: EntryKind, payload: &[u8]) -> peer::Message {
    let term = Term(2);
    let prev_index = Index(index - 1);
    let index = Index(index);
    let prev_term = if prev_index == Index(0) { Term(0) } else { term };
    let entries = vec![Entry { index, term, kind, payload: Payload::from_bytes(payload) }];
    peer::Message::AppendEntries(AppendEntries {
        term,
        prev_index,
        prev_term,
        commit: index,
        entries,
        tag: None,
        summary: None,
    })
}

fn meta(index: u64) -> SnapshotMeta {
    let index = Index(index);
    let configuration_index = Index(1);
    SnapshotMeta { index, term: Term(2), configuration: configuration(), configuration_index }
}

fn install(term: u64, index: u64) -> peer::Message {
    let term = Term(term);
    let meta = meta(index);
    let head = InstallSnapshot { term, meta, configuration_bytes: Vec::new(), data_bytes: 100 };
    peer::Message::InstallSnapshot(head)
}

/// The files of a snapshot without databases.
fn arrived(directory: &Path, index: u64) -> Arrived {
    let disk = RealDisk::open(directory).unwrap();
    let bytes = encode_payload_header(0);
    let header = SnapshotHeader::new(meta(index), 1);
    let data_bytes = bytes.len() as u64;
    let job = IntakeJob {
        header,
        data_bytes,
        form: crate::node::effect::SnapshotForm::Pages,
        compression: crate::storage::snapshots::Compression::new(false),
        page_file: None,
        damage: Default::default(),
    };
    let (report, reported) = bounded(1);
    let done = move |result| report.send(result).unwrap();
    SnapshotReceiver::start(&Default::default(), disk, job, || {}, done).unwrap().push(bytes.to_vec());
    reported.recv_timeout(TIMEOUT).unwrap().unwrap()
}

#[test]
fn a_leaders_snapshot_is_installed_behind_the_entries_that_came_before_it() {
    let place = tempfile::tempdir().unwrap();
    let node = start(place.path());
    step(&node, arrived(place.path(), 50), |event_loop, arrived| {
        connect(event_loop, A);
        receive(event_loop, A, &append(1, EntryKind::Change, &configuration().encode()));
        connect(event_loop, B);
        receive(event_loop, B, &install(2, 50));
        event_loop.step(Message::IntakeReady);
        receive(event_loop, A, &append(2, EntryKind::Barrier, &[0; 8]));
        event_loop.step(Message::Arrived { attempt: 1, result: Ok(arrived) });
    });
    wait_until_applied(&node, Index(50));
    step(&node, (), |event_loop, ()| {
        receive(event_loop, A, &append(51, EntryKind::Barrier, &[0; 8]));
        event_loop.step(Message::IntakeReady);
    });
    wait_until_applied(&node, Index(51));
    assert_eq!(node.stop(), 0);
}

#[test]
fn a_snapshot_is_not_installed_in_place_of_the_one_that_a_later_leader_has_begun_to_send() {
    let place = tempfile::tempdir().unwrap();
    let node = start(place.path());
    step(&node, arrived(place.path(), 50), |event_loop, arrived| {
        connect(event_loop, B);
        receive(event_loop, B, &install(2, 50));
        event_loop.step(Message::IntakeReady);
        connect(event_loop, C);
        receive(event_loop, C, &install(3, 60));
        event_loop.step(Message::Arrived { attempt: 1, result: Ok(arrived) });
    });
    assert_eq!(node.stop(), 0);
    assert_eq!(complete_snapshots(&RealDisk::open(place.path()).unwrap().list().unwrap()), []);
}

#[test]
fn a_panic_in_any_thread_fails_the_node_visibly() {
    for in_loop in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let node = start(directory.path());
        assert_eq!(node.failure(), None);
        if in_loop {
            while node.handle.parked.try_step((), |_, ()| panic!("planned")) != Tried::Failed {
                yield_now();
            }
            // As `LoopHandle::deliver` does.
            node.handle.mailbox.wake();
        } else {
            let _panics = node.handle.fail_on_panics();
            let parent = || drop(threads::start("child", || panic!("planned")).unwrap().join());
            threads::start_for_sql("parent", parent).unwrap().join().unwrap();
        }
        assert_eq!(node.failure().as_deref(), Some("internal error, see the log"));
        assert_eq!(node.stop(), 1);
    }
}
