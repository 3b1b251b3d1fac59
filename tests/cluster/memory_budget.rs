//! Databases larger than the memory budget: pages are evicted to a file and read back. For clients and for other
//! nodes that makes no difference.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use dqlite::admin::inspect::{Subject, inspect};
use dqlite::base::{NodeId, Role};
use dqlite::disk::{Disk, RealDisk};
use dqlite::node::snapshots::policy::SnapshotPolicy;
use dqlite::pages::MemoryBudget;
use dqlite::runtime::NodeOptions;
use dqlite::runtime::settings::MemorySetting;
use dqlite::storage::page_file::table_snapshots;
use dqlite::storage::snapshots::complete_snapshots;

use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, declared, wait_for};
use crate::support::node::TestNode;

/// Each row fills a page: 8 MB.
const ROWS: i64 = 2000;

/// A budget whose snapshots stay the C library's, and one whose snapshots get page tables on the way.
const SMALL: MemorySetting = MemorySetting::Budget(MemoryBudget::new(1 << 20));
const LARGE: MemorySetting = MemorySetting::Budget(MemoryBudget { bytes: 1 << 20, table_above: 2 << 20 });

fn set(options: &mut NodeOptions, memory: MemorySetting) {
    options.settings.memory = memory;
    options.snapshots = SnapshotPolicy::Exact { threshold: 16, trailing: 4, dynamic: false };
}

fn fill(client: &mut Client) {
    client.exec("CREATE TABLE t(a INTEGER PRIMARY KEY, b, c)", &[]).assert_ok();
    client.exec("CREATE INDEX i ON t(b)", &[]).assert_ok();
    for first in (0..ROWS).step_by(100) {
        let rows = format!("WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM n LIMIT 100)");
        client
            .exec(&format!("{rows} INSERT INTO t SELECT i, i * 7 % 1009, zeroblob(3000) FROM n"), &[])
            .assert_ok();
        client.exec("UPDATE t SET c = randomblob(length(c)) WHERE a % 97 = 5", &[]).assert_ok();
    }
}

#[track_caller]
fn check(client: &mut Client) {
    assert_eq!(client.query("SELECT count(*) FROM t WHERE length(c) = 3000", &[]).integer(), ROWS);
    let found = client.query("SELECT sum(a) FROM t INDEXED BY i WHERE b = 1008", &[]).integer();
    assert_eq!(found, (0..ROWS).filter(|i| i * 7 % 1009 == 1008).sum::<i64>());
}

fn disk(node: &TestNode) -> RealDisk {
    RealDisk::open(node.directory()).unwrap()
}

fn has_tables(node: &TestNode) -> bool {
    !table_snapshots(&mut disk(node)).unwrap().is_empty()
}

/// Writes to another table until there is a snapshot that began after this call.
fn write_until_snapshot(node: &TestNode, client: &mut Client) {
    let newest = || complete_snapshots(&disk(node).list().unwrap()).pop();
    for _ in 0..2 {
        let before = newest();
        wait_for("a snapshot", || {
            client.exec("CREATE TABLE IF NOT EXISTS other(a); INSERT INTO other VALUES(1)", &[]).assert_ok();
            (newest() > before).then_some(())
        });
    }
}

#[test]
fn a_database_stays_whole_while_the_budget_is_set_lost_removed_and_set_again() {
    let mut node = TestNode::start_with(|options| set(options, SMALL));
    let mut client = Client::with_database(node.address(), "test");
    fill(&mut client);
    write_until_snapshot(&node, &mut client);
    let unset = MemorySetting::Unset;
    let unlimited = MemorySetting::Unlimited;
    for (memory, tables) in
        [(SMALL, false), (unset, false), (LARGE, true), (unset, true), (unlimited, false), (LARGE, true)]
    {
        node.change_options(|options| {
            (options.settings.memory, options.snapshots) = (memory, SnapshotPolicy::Default);
        });
        node.restart();
        check(&mut Client::with_database(node.address(), "test"));
        node.stop();
        assert_eq!(
            (has_tables(&node), node.directory().join("pages").exists()),
            (tables, tables),
            "{memory:?}"
        );
    }
}

#[test]
fn nodes_get_all_pages_from_each_other_whatever_their_budgets() {
    for memory in [[MemorySetting::Unset, SMALL, LARGE], [LARGE, LARGE, MemorySetting::Unset]] {
        let mut cluster =
            Cluster::apart(3, |options| set(options, memory[usize::try_from(options.id.0).unwrap() - 1]));
        let mut client = cluster.connect(1);
        client.open("test").assert_ok();
        fill(&mut client);
        write_until_snapshot(cluster.node(1), &mut client);
        for (id, number) in [(2, 2), (3, 3)] {
            assert_eq!(client.add(id, &declared(number)), Answer::Empty);
            assert_eq!(client.assign(id, Role::Voter), Answer::Empty);
            assert_eq!(has_tables(cluster.node(number)), memory[number - 1] == LARGE);
        }
        let mut client = cluster.leader_client("test").1;
        client.exec("DELETE FROM t WHERE a % 5 = 1", &[]).assert_ok();
        client.exec("UPDATE t SET b = b + 1", &[]).assert_ok();
        assert!(cluster.equal_dumps("test").len() > 6_000_000);
    }
}

const MARKED: &str = "SELECT count(*) FROM marked WHERE a = 'the page to damage'";

/// Fills the database, with a table of one page that nobody uses afterwards.
fn fill_with_marked(client: &mut Client) {
    client.exec("CREATE TABLE marked(a); INSERT INTO marked VALUES('the page to damage')", &[]).assert_ok();
    fill(client);
}

/// Flips a bit of that page in the page file.
fn damage_marked(node: &TestNode) {
    let bytes = disk(node).read_all("pages").unwrap();
    let file = disk(node).open("pages").unwrap();
    let slots = (1..).zip(bytes.chunks(4096)).filter(|(_, page)| page.ends_with(b"the page to damage"));
    assert!(slots.inspect(|(end, _)| file.write_all_at(b"d", end * 4096 - 1).unwrap()).count() > 0);
}

#[test]
fn a_flipped_bit_fails_its_statement_and_the_leader_hands_over() {
    let mut cluster = Cluster::with(3, |options| {
        set(options, LARGE);
        // Only the handover changes the leader.
        options.election_timeout = Duration::from_secs(5);
    });
    let (leader, mut client) = cluster.leader_client("test");
    fill_with_marked(&mut client);
    write_until_snapshot(cluster.node(leader), &mut client);
    // A snapshot for a lagging follower would find the damage before the statement.
    cluster.equal_dumps("test");
    damage_marked(cluster.node(leader));
    check(&mut client);
    // The handover may overtake the answer.
    assert!(matches!(cluster.leader_client("test").1.query(MARKED, &[]).code(), 266 | 10_250 | 10_506));
    wait_for("another leader", || (cluster.leader() != leader).then_some(()));
    assert_eq!(cluster.leader_client("test").1.query(MARKED, &[]).integer(), 1);
}

#[test]
fn an_inspection_finds_a_flipped_bit_in_the_page_file() {
    let mut node = TestNode::start_with(|options| set(options, LARGE));
    let mut client = Client::with_database(node.address(), "test");
    fill_with_marked(&mut client);
    write_until_snapshot(&node, &mut client);
    node.stop();
    damage_marked(&node);
    let mut damage = Vec::new();
    let note = |subject, text| damage.extend((subject == Subject::Damage).then_some(text));
    assert!(inspect(node.directory(), NodeId(1), note));
    assert!(
        damage.len() == 2 && damage[0].contains("page 2 of database 'test': expected checksum"),
        "{damage:?}"
    );
}

#[test]
fn an_only_node_repairs_the_page_that_a_statement_could_not_read() {
    let mut node = TestNode::start_with(|options| set(options, SMALL));
    let mut client = Client::with_database(node.address(), "test");
    fill_with_marked(&mut client);
    check(&mut client);
    // A snapshot would find the damage before the statement.
    node.change_options(|options| options.snapshots = SnapshotPolicy::Default);
    node.restart();
    let mut client = Client::with_database(node.address(), "test");
    check(&mut client);
    damage_marked(&node);
    let failure = Client::with_database(node.address(), "test").query(MARKED, &[]).failure();
    assert_eq!(failure, (266, "disk I/O error".to_owned()));
    let succeeds = |answer| (!matches!(answer, Answer::Failure { code: 266, .. })).then_some(answer);
    // The failure may overtake the quarantine, so a successful write would not prove the repair.
    assert_eq!(wait_for("the repair", || succeeds(client.query(MARKED, &[]))).integer(), 1);
    wait_for("a write", || succeeds(client.exec("CREATE TABLE other(a)", &[]))).assert_ok();
}

#[test]
fn small_databases_get_whole_snapshots_beside_a_damaged_page_and_a_restart_cures_it() {
    let mut node = TestNode::start_with(|options| set(options, SMALL));
    fill_with_marked(&mut Client::with_database(node.address(), "test"));
    damage_marked(&node);
    write_until_snapshot(&node, &mut Client::with_database(node.address(), "other"));
    node.restart();
    let mut client = Client::with_database(node.address(), "test");
    assert_eq!(client.query(MARKED, &[]).integer(), 1);
    check(&mut client);
}
