//! Clients that damage their own database.

use dqlite::base::Role;
use dqlite::codec::client::Param;
use dqlite::node::snapshots::policy::SnapshotPolicy;

use crate::Alone;
use crate::host::Host;
use crate::support::client::Client;
use crate::support::cluster::{Cluster, declared, wait_for};

const SETUP: &str = "CREATE TABLE t(a, b); CREATE INDEX i ON t(a); CREATE TABLE u(a, b);
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40) INSERT INTO u SELECT i, zeroblob(i * 150) FROM n;
    INSERT INTO t VALUES(1, 2); CREATE VIRTUAL TABLE s USING fts5(a); INSERT INTO s VALUES('a');
    CREATE VIRTUAL TABLE r USING rtree(id, a, b); INSERT INTO r VALUES(1, 2, 3); PRAGMA writable_schema = ON";

/// Edits by the name of their database. Page 3 is the index, 4 the root of `u`, and 9 another page of `u`.
const EDITS: [(&str, &str); 10] = [
    ("syntax", "UPDATE sqlite_master SET sql = 'CREATE TABLE t(' WHERE name = 't'"),
    ("types", "UPDATE sqlite_master SET name = NULL, rootpage = 'x', sql = x'00ff'"),
    ("negative", "UPDATE sqlite_master SET rootpage = -5000000000 WHERE name = 't'"),
    ("beyond", "UPDATE sqlite_master SET rootpage = 9999 WHERE name = 't'"),
    ("schema", "UPDATE sqlite_master SET rootpage = 1 WHERE name = 't'"),
    ("index", "UPDATE sqlite_master SET rootpage = 3 WHERE name = 't'"),
    ("shared", "UPDATE sqlite_master SET rootpage = 4 WHERE name = 't'"),
    ("inner", "UPDATE sqlite_master SET rootpage = 9 WHERE name = 't'"),
    // Without a condition, SQLite 3.37 itself fails here with code 11.
    ("empty", "DELETE FROM sqlite_master WHERE name NOTNULL"),
    ("shadow", "UPDATE s_data SET block = zeroblob(100); UPDATE r_node SET data = x'ffff'; DROP TABLE s_idx"),
];

/// Statements that spread the damage, or fail.
const USES: [&str; 11] = [
    "PRAGMA writable_schema = RESET; PRAGMA writable_schema = ON",
    "SELECT * FROM t, u",
    "SELECT * FROM s('a')",
    "SELECT * FROM r WHERE a > 0",
    "INSERT INTO t SELECT a, zeroblob(3000) FROM u",
    "DELETE FROM u WHERE a % 2",
    "PRAGMA integrity_check",
    "DROP TABLE t",
    "INSERT INTO u VALUES(1, zeroblob(30000))",
    "CREATE TABLE later AS SELECT * FROM u",
    "VACUUM",
];

fn damage(client: &mut Client, edit: &str, uses: &[&str]) {
    client.exec(&format!("{SETUP}; {edit}"), &[]).assert_ok();
    for sql in uses {
        let _rows_or_a_failure =
            if sql.contains(';') { client.exec(sql, &[]) } else { client.query(sql, &[]) };
    }
}

#[test]
fn a_damaged_database_does_not_end_the_process_and_can_be_deleted() {
    let mut host = Host::start();
    for (name, edit) in EDITS {
        damage(&mut host.client(name), edit, &USES);
        host.assert_unharmed(name);
        host.client(name).exec("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT", &[]).assert_ok();
        host.client(name).exec("CREATE TABLE t(a)", &[]).assert_ok();
    }
    host.end();
}

#[test]
fn nodes_join_and_start_with_damaged_databases() {
    let alone = Alone::new();
    let mut cluster = Cluster::apart(2, |options| {
        options.snapshots = SnapshotPolicy::Exact { threshold: 4, trailing: 4, dynamic: false };
        options.compression = options.id.0 == 1;
    });
    let address = cluster.node(1).address().to_owned();
    let mut names = Vec::new();
    for (name, edit) in EDITS {
        for count in [0, USES.len() - 1] {
            let name = format!("{name}{count}");
            damage(&mut Client::with_database(&address, &name), edit, &USES[..count]);
            names.push(name);
        }
    }
    cluster.node(1).restart();
    let (_, mut leader) = cluster.leader_client("good");
    leader.exec("CREATE TABLE t(a)", &[]).assert_ok();
    // The restart has closed the first segment. Until a snapshot deletes it, a new node would get the log instead.
    let mut rows = 0;
    wait_for("the deletion of the first segment", || {
        leader.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
        rows += 1;
        let mut files = std::fs::read_dir(cluster.node(1).directory()).unwrap().flatten();
        files.all(|file| !file.file_name().to_string_lossy().starts_with("0000000000000001-")).then_some(())
    });
    leader.add(2, &declared(2)).assert_ok();
    leader.assign(2, Role::StandBy).assert_ok();
    wait_for("a snapshot", || (cluster.node(2).snapshots_sent_and_received().1 > 0).then_some(()));
    cluster.equal_dumps("good");
    cluster.node(2).restart();
    for name in names.iter().map(String::as_str).chain(["good"]) {
        cluster.equal_dumps(name);
    }
    assert_eq!(leader.query("SELECT count(*) FROM t", &[]).integer(), rows);
    alone.assert_no_panic();
}

#[test]
fn a_full_text_index_that_is_a_long_chain_does_not_overflow_the_stack() {
    let host = Host::start();
    let mut client = host.client("test");
    // Each node of the index is one level higher than the one that it points to. Both numbers are varints of 3 bytes.
    let node = |height: u32| -> Vec<u8> {
        let varint =
            |n: u32| [n & 127 | 128, n >> 7 & 127 | 128, n >> 14].map(|it| u8::try_from(it).unwrap());
        [varint(height), varint(height - 1)].concat()
    };
    let nodes: Vec<u8> = (1..=600_001).flat_map(node).collect();
    client.exec("CREATE VIRTUAL TABLE f USING fts4(a); INSERT INTO f VALUES('a'); BEGIN", &[]).assert_ok();
    let fill = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 600000) \
                INSERT INTO f_segments SELECT i, substr(?, 6 * i - 5, 6) FROM n";
    client.exec(fill, &[Param::Blob(&nodes)]).assert_ok();
    let root =
        "UPDATE f_segdir SET start_block = 1, leaves_end_block = 1, end_block = 600000, root = substr(?, -6)";
    client.exec(root, &[Param::Blob(&nodes)]).assert_ok();
    let (code, text) = client.query("SELECT * FROM f WHERE f MATCH 'a'", &[]).failure();
    // Newer releases of SQLite limit the height themselves, and report corruption.
    let is_corrupt = code & 0xff == 11 && rusqlite::version_number() > 3_046_001;
    assert!(text.contains("nested too deeply") || is_corrupt, "{text}");
    host.end();
}
