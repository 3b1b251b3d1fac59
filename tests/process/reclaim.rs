//! Memory of deleted data and closed connections is returned to the system.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "waits for a condition, up to a bound")]
#![allow(dead_code, reason = "shared helpers")]

#[path = "../support/mod.rs"]
mod support;

use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use dqlite::base::{Entry, EntryKind, Index, PageNo, Term, page_pool};
use dqlite::codec::command;
use dqlite::codec::peer::{AppendEntries, DeltaEncoder, PeerReader};
use dqlite::runtime::os::threads;
use support::client::Client;
use support::node::TestNode;

/// The resident memory of this process, without its code.
fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

#[track_caller]
fn wait_until_below(mib: u64) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while resident_mib() >= mib {
        assert!(Instant::now() < deadline, "{} MiB stay, less than {mib} expected", resident_mib());
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Every tenth connection stays open, so that no arena of the allocator is free at its end.
fn close_many_connections(node: &TestNode) {
    let before = resident_mib();
    let open = |_| {
        let mut client = Client::with_database(node.address(), "test");
        client.exec("SELECT * FROM small", &[]).assert_ok();
        client
    };
    let mut clients: Vec<Client> = (0..350).map(open).collect();
    let grown = resident_mib() - before;
    assert!(grown >= 10, "{grown} MiB for 350 connections");
    clients = clients.into_iter().skip(9).step_by(10).collect();
    wait_until_below(before + grown / 2);
    drop(clients);
}

/// Once glibc has seen a large block, it keeps the smaller ones of each thread in that thread's arena.
fn free_large_blocks_on_several_threads(grow: bool) {
    drop(std::hint::black_box(vec![1_u8; 3 << 20]));
    let before = resident_mib();
    let all_run = Barrier::new(5);
    std::thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                dqlite::platform::mark_background_thread();
                let mut block = std::hint::black_box(vec![1_u8; 2 << 20]);
                if grow {
                    // It has to move, since this one follows it.
                    let _next = std::hint::black_box(Vec::<u8>::with_capacity(512 << 10));
                    block.reserve_exact(4096);
                }
                all_run.wait();
                drop(block);
            });
        }
    });
    let kept = resident_mib().saturating_sub(before);
    assert!(kept <= 3, "{kept} of 10 MiB stay");
}

/// The calling thread's page faults for five blocks of 1 MiB, each freed before the next one.
fn faults_for_large_blocks() -> u64 {
    let faults = || {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit(')').next().unwrap().split_whitespace().nth(7).unwrap().parse::<u64>().unwrap()
    };
    let request = |_| drop(std::hint::black_box(vec![1_u8; 1 << 20]));
    // glibc may map the first block by itself, and the second one grows the arena.
    (0..2).for_each(request);
    let before = faults();
    (0..5).for_each(request);
    faults() - before
}

/// A request would wait for the page faults of a block that was returned to the system.
fn return_large_blocks_only_in_the_background() {
    let reuses = || assert!(faults_for_large_blocks() < 50);
    let returns = || assert!(faults_for_large_blocks() >= 50);
    threads::start("test", returns).unwrap().join().unwrap();
    threads::start_for_sql("test", reuses).unwrap().join().unwrap();
    threads::start_for_requests("test", reuses).unwrap().join().unwrap();
    // A thread of the host.
    reuses();
}

/// glibc also keeps small blocks in an arena after their thread has ended.
fn free_small_blocks_on_threads_that_end() {
    let before = resident_mib();
    let all_run = Arc::new(Barrier::new(7));
    let start = |_| {
        let all_run = Arc::clone(&all_run);
        threads::start("test", move || {
            let blocks = std::hint::black_box(vec![vec![1_u8; 8 << 10]; 160]);
            all_run.wait();
            drop(blocks);
        })
    };
    let started: Vec<_> = (0..7).map(start).collect();
    started.into_iter().for_each(|thread| thread.unwrap().join().unwrap());
    let kept = resident_mib().saturating_sub(before);
    assert!(kept <= 4, "{kept} of 8 MiB stay");
}

/// How many of the pool's next pages begin with this byte. Pooled pages keep their content, and new ones have zeros.
fn pooled_with(byte: u8, among: usize) -> usize {
    let pages: Vec<_> = (0..among).map(|_| page_pool::filled_by::<()>(|_| Ok(())).unwrap()).collect();
    pages.iter().filter(|page| page[0] == byte).count()
}

fn close_a_link_that_remembers_pages() {
    let pages = (1..=40).map(|number| (PageNo(number), Arc::from([9; 4096].as_slice()))).collect();
    let (term, payload) = (Term(1), command::encode_frames(b"test", 4096, pages));
    let entries = vec![Entry { index: Index(2), term, kind: EntryKind::Command, payload }];
    let (prev_index, commit) = (Index(1), Index(1));
    let append =
        AppendEntries { term, prev_index, prev_term: term, commit, entries, tag: None, summary: None };
    let (mut sender, mut receiver) = (DeltaEncoder::default(), PeerReader::with_deltas());
    receiver.push(&sender.encode(&append).unwrap());
    assert!(receiver.next_incoming().unwrap().is_some());
    drop(append);
    drop((sender, receiver));
    assert_eq!(pooled_with(9, 200), 80, "both ends return their pages");
}

fn keep_pooled_pages_during(work: impl FnOnce()) {
    for _ in 0..1000 {
        page_pool::give_back(&mut Arc::from([7; 4096].as_slice()));
    }
    work();
    let kept = pooled_with(7, 1000);
    assert!(kept >= 900, "{kept} of 1000 pages stay in the pool");
}

/// Only one test in this process: the memory of another one would count too.
#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn closed_connections_and_an_emptied_database_leave_little_memory_behind() {
    const MIB: u64 = 128;
    free_large_blocks_on_several_threads(false);
    free_large_blocks_on_several_threads(true);
    free_small_blocks_on_threads_that_end();
    return_large_blocks_only_in_the_background();
    let node = TestNode::start();
    let mut client = Client::with_database(node.address(), "test");
    client.exec("CREATE TABLE small(a)", &[]).assert_ok();
    client.exec("CREATE TABLE large(a)", &[]).assert_ok();
    close_a_link_that_remembers_pages();
    keep_pooled_pages_during(|| close_many_connections(&node));
    for _ in 0..MIB / 8 {
        for (table, rows) in [("small", 512), ("large", 1536)] {
            let rows =
                format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})");
            client
                .exec(&format!("{rows} INSERT INTO {table} SELECT randomblob(3600) FROM n"), &[])
                .assert_ok();
        }
    }
    let full = resident_mib();
    assert!(full >= MIB, "{full} MiB for a database of {MIB}");
    for statement in
        ["UPDATE small SET a = randomblob(3600)", "DROP TABLE large", "VACUUM", "DELETE FROM small", "VACUUM"]
    {
        client.exec(statement, &[]).assert_ok();
    }
    // The database has two pages now. The log's cache and the free page buffers stay in memory, with up to 48 MiB.
    wait_until_below(56);
    // The program may go on without the node.
    assert!(dqlite::base::memory::has_reserve());
    drop((client, node));
    assert!(!dqlite::base::memory::has_reserve());
}
