//! The request FOLLOW and its client, against real servers.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dqlite_formats::protocol::follow::Record;
use dqlite_wire::follow::{
    CommitTime, CopyReason, FollowError, FollowEvent, FollowOptions, Follower, Position,
};
use dqlite_wire::tls::{Files, Identity, Secured};
use dqlite_wire::{Cluster, Connection, Tcp};
use tempfile::TempDir;

use crate::support::{Node, PATIENCE, address, program, run, wait_for};

type Databases = BTreeMap<Vec<u8>, Vec<u8>>;

/// Databases that a follower keeps in step.
struct Mirror {
    follower: Follower,
    databases: Databases,
    /// The changes since the last position.
    pending: Vec<FollowEvent>,
    copies: Vec<CopyReason>,
    entries: Vec<(Position, CommitTime)>,
}

impl Mirror {
    fn new(cluster: &Cluster, options: FollowOptions) -> Self {
        let follower = Follower::new(cluster.clone(), options);
        let databases = Databases::new();
        Self { follower, databases, pending: Vec::new(), copies: Vec::new(), entries: Vec::new() }
    }

    /// A mirror with a complete copy.
    fn of(cluster: &Cluster) -> Self {
        let mut mirror = Self::new(cluster, FollowOptions::default());
        mirror.until(|event| matches!(event, FollowEvent::CopyEnd { .. }));
        mirror
    }

    /// The same data with a new follower, as after a restart of the client.
    fn resumed(&self, cluster: &Cluster, copy_after_gap: bool) -> Self {
        let options = FollowOptions { after: self.follower.position(), copy_after_gap, ..Default::default() };
        Self { databases: self.databases.clone(), ..Self::new(cluster, options) }
    }

    fn next(&mut self) -> Result<FollowEvent, FollowError> {
        wait_for("an event", || match self.follower.next_event(Duration::from_secs(1)) {
            Ok(None) => Err("none".to_owned()),
            Err(error @ FollowError::Unavailable(_)) => Err(error.to_string()),
            other => Ok(other.map(Option::unwrap)),
        })
    }

    fn until(&mut self, mut is_last: impl FnMut(&FollowEvent) -> bool) {
        loop {
            let event = self.next().unwrap();
            let ends = is_last(&event);
            match event {
                FollowEvent::Heartbeat { .. } => {}
                FollowEvent::Abandoned => self.pending.clear(),
                FollowEvent::CopyEnd { .. } => self.commit(),
                FollowEvent::EntryEnd { position, time } => {
                    self.entries.push((position, time));
                    self.commit();
                }
                change => self.pending.push(change),
            }
            if ends {
                return;
            }
        }
    }

    fn commit(&mut self) {
        let mut current = Vec::new();
        for event in std::mem::take(&mut self.pending) {
            match event {
                FollowEvent::CopyBegin { reason, .. } => {
                    self.copies.push(reason);
                    self.databases.clear();
                }
                FollowEvent::Deleted { name } => drop(self.databases.remove(&name)),
                FollowEvent::Database { name, page_size, page_count } => {
                    let file = self.databases.entry(name.clone()).or_default();
                    page_count.inspect(|count| file.resize((count * page_size) as usize, 0));
                    current = name;
                }
                FollowEvent::Pages(pages) => {
                    let file = self.databases.get_mut(&current).unwrap();
                    for (number, image) in pages.iter() {
                        let end = number as usize * image.len();
                        file.resize(file.len().max(end), 0);
                        file[end - image.len()..end].copy_from_slice(image);
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Follows up to the present, which must have the same bytes as a new copy.
    #[track_caller]
    fn assert_in_step(&mut self, cluster: &Cluster) {
        let fresh = Self::of(cluster);
        let index = |mirror: &Self| mirror.follower.position().map_or(0, |position| position.index);
        while index(self) < index(&fresh) || !self.pending.is_empty() {
            self.until(|_| true);
        }
        assert!(self.databases == fresh.databases, "{:?}", self.databases.keys());
    }

    /// The result of a query on a database, which must be sound.
    fn integer(&self, name: &str, sql: &str) -> i64 {
        let place = TempDir::new().unwrap();
        std::fs::write(place.path().join("db"), &self.databases[name.as_bytes()]).unwrap();
        let db = rusqlite::Connection::open(place.path().join("db")).unwrap();
        assert_eq!(db.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0)).unwrap(), "ok");
        db.query_row(sql, [], |row| row.get(0)).unwrap()
    }
}

fn cluster_of(node: &Node) -> Cluster {
    Cluster::new(Arc::new(Tcp { to_secure: "" }), std::slice::from_ref(&node.address))
}

fn found(directory: &Path) -> (Node, Cluster) {
    let node = Node::start(directory, &["--address", &address(), "--new-cluster"]);
    let cluster = cluster_of(&node);
    (node, cluster)
}

fn open(cluster: &Cluster, name: &str) -> Connection {
    wait_for("the leader", || {
        let opened = cluster.leader(PATIENCE).and_then(|mut leader| leader.open(name).map(|()| leader));
        opened.map_err(|error| error.to_string())
    })
}

fn execute(cluster: &Cluster, name: &str, sql: &str) {
    open(cluster, name).execute(sql).unwrap();
}

fn insert(rows: u32, bytes: u32) -> String {
    format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows}) INSERT INTO t SELECT randomblob({bytes}) FROM n"
    )
}

fn now_us() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()).unwrap()
}

#[test]
fn entries_keep_a_copy_in_step_through_growth_vacuum_and_deletion() {
    let place = TempDir::new().unwrap();
    let (_node, cluster) = found(place.path());
    let mut from_nothing = Mirror::of(&cluster);
    execute(&cluster, "a", &format!("CREATE TABLE t(a); {}", insert(300, 2000)));
    let _only_opened = open(&cluster, "empty");
    let mut mirror = Mirror::of(&cluster);
    let only_b = FollowOptions { databases: vec![b"b".to_vec()], ..Default::default() };
    let mut chosen = Mirror::new(&cluster, only_b);
    chosen.until(|event| matches!(event, FollowEvent::CopyEnd { .. }));
    let before = now_us();
    for (name, sql) in [
        ("gone", "CREATE TABLE t(a)"),
        ("a", "DELETE FROM t WHERE rowid % 3 > 0"),
        ("a", "VACUUM"),
        ("gone", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"),
        ("b", "CREATE TABLE t(a)"),
    ] {
        execute(&cluster, name, sql);
    }
    for mirror in [&mut mirror, &mut from_nothing] {
        mirror.assert_in_step(&cluster);
        assert!(mirror.databases.keys().eq([b"a", b"b"]));
        assert_eq!(mirror.integer("a", "SELECT count(*) FROM t"), 100);
    }
    assert_eq!((mirror.entries.len(), &mirror.copies[..]), (5, &[CopyReason::NoPosition][..]));
    let after = now_us();
    for (position, time) in &mirror.entries {
        assert!(time.earliest_us <= time.latest_us && (before..=after).contains(&time.latest_us), "{time:?}");
        let parsed: Position = position.to_string().parse().unwrap();
        assert_eq!((parsed, parsed.check), (*position, position.check));
    }
    chosen.until(|event| matches!(event, FollowEvent::EntryEnd { .. }));
    assert!(chosen.databases.keys().eq([b"b"]));
}

#[test]
fn a_large_entry_is_read_from_disk_and_a_copy_of_evicted_pages_takes_in_commits() {
    let place = TempDir::new().unwrap();
    let mut with_budget = program();
    with_budget.env("LIBDQLITE_MEMORY_MIB", "16");
    let node = Node::start_as(with_budget, place.path(), &["--address", &address(), "--new-cluster"]);
    let cluster = cluster_of(&node);
    let mut db = open(&cluster, "a");
    db.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1)").unwrap();
    // It reads nothing meanwhile. The entry is larger than the log's cache, and causes a snapshot that would delete it.
    let mut stuck = Mirror::of(&cluster);
    let mut away = stuck.resumed(&cluster, false);
    db.execute(&insert(240, 100_000)).unwrap();
    let mut copy = Mirror::new(&cluster, FollowOptions::default());
    let mut row = 0;
    copy.until(|event| {
        if matches!(event, FollowEvent::Pages(pages) if pages.numbers.len() == 64) && row < 40 {
            row += 1;
            db.execute(&format!("UPDATE t SET a = {row} WHERE rowid = {}", 1 + row * 97 % 240)).unwrap();
        }
        matches!(event, FollowEvent::CopyEnd { .. })
    });
    copy.assert_in_step(&cluster);
    assert_eq!(copy.integer("a", "SELECT count(*) FROM t WHERE typeof(a) = 'integer'"), 41);
    for mirror in [&mut stuck, &mut away] {
        mirror.assert_in_step(&cluster);
        assert_eq!(mirror.entries.len(), 41);
    }
}

#[test]
fn a_copy_of_a_named_database_has_no_erased_rows_and_has_free_pages_that_are_used_meanwhile() {
    for budget in ["0", "16"] {
        let place = TempDir::new().unwrap();
        let mut command = program();
        command.env("LIBDQLITE_MEMORY_MIB", budget);
        let node = Node::start_as(command, place.path(), &["--address", &address(), "--new-cluster"]);
        let cluster = cluster_of(&node);
        let mut db = open(&cluster, "a");
        let fill = insert(240, 0).replace("randomblob(0)", "printf('%.*c', 100000, 'E')");
        db.execute(&format!("CREATE TABLE t(a); {fill}; DROP TABLE t; CREATE TABLE t(a)")).unwrap();
        let erased = |mirror: &Mirror| {
            mirror.databases[&b"a"[..]].chunks(4096).filter(|page| page.ends_with(&[b'E'; 16])).count()
        };
        let named = FollowOptions { databases: vec![b"a".to_vec()], ..Default::default() };
        let mut copy = Mirror::new(&cluster, named);
        let mut rows = 0;
        copy.until(|event| {
            if matches!(event, FollowEvent::Pages(_)) && rows < 10 {
                rows += 1;
                db.execute("INSERT INTO t VALUES(printf('%.*c', 100000, 'K'))").unwrap();
            }
            matches!(event, FollowEvent::CopyEnd { .. })
        });
        let exact = Mirror::of(&cluster);
        while copy.follower.position() != exact.follower.position() {
            copy.until(|_| true);
        }
        assert_eq!(copy.integer("a", "SELECT sum(a = printf('%.*c', 100000, 'K')) FROM t"), 10);
        // Without `secure_delete`, commits bring the rest of the trunk page that they change.
        assert!(erased(&copy) <= 2 && erased(&exact) > 1000, "{} and {}", erased(&copy), erased(&exact));
    }
}

#[test]
fn a_follower_goes_on_at_another_member_when_its_server_dies() {
    let place = TempDir::new().unwrap();
    let (first, only_first) = found(&place.path().join("1"));
    let join =
        |name| Node::start(&place.path().join(name), &["--address", &address(), "--join", &first.address]);
    let others = ["2", "3"].map(join);
    first.wait_for_roles(3, 0);
    execute(&only_first, "a", "CREATE TABLE t(a)");
    let mut mirror = Mirror::of(&only_first);
    drop(first);
    let cluster =
        Cluster::new(Arc::new(Tcp { to_secure: "" }), &others.each_ref().map(|node| node.address.clone()));
    (0..2).for_each(|_| execute(&cluster, "a", "INSERT INTO t VALUES(1)"));
    mirror.assert_in_step(&cluster);
    assert_eq!((mirror.entries.len(), mirror.copies.len()), (2, 1));
}

#[test]
fn a_position_from_before_a_disk_image_was_put_back_or_from_another_cluster_is_refused() {
    let place = TempDir::new().unwrap();
    let data = place.path().join("data");
    let image = place.path().join("image");
    let (node, cluster) = found(&data);
    execute(&cluster, "a", "CREATE TABLE t(a)");
    node.stop();
    assert!(Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
    let node = Node::start(&data, &[]);
    execute(&cluster, "a", "INSERT INTO t VALUES('lost')");
    let mirror = Mirror::of(&cluster);
    node.stop();

    let is_refused = |cluster: &Cluster, reason: &str| match mirror.resumed(cluster, false).next() {
        Err(FollowError::OtherHistory(text)) => assert!(text.contains(reason), "{text}"),
        other => panic!("{other:?}"),
    };
    let _node = Node::start(&image, &[]);
    is_refused(&cluster, "the log ends at");
    execute(&cluster, "a", "INSERT INTO t VALUES('kept')");
    assert_eq!(
        Mirror::of(&cluster).follower.position(),
        mirror.follower.position(),
        "the same term and index"
    );
    is_refused(&cluster, "differs");
    let mut copied = mirror.resumed(&cluster, true);
    copied.until(|event| matches!(event, FollowEvent::CopyEnd { .. }));
    assert_eq!(copied.copies, [CopyReason::OtherHistory]);
    assert_eq!(copied.integer("a", "SELECT a = 'kept' FROM t"), 1);

    let (_other, foreign) = found(&place.path().join("other"));
    is_refused(&foreign, "this cluster is");
}

#[test]
fn a_limited_certificate_follows_only_its_databases() {
    let place = TempDir::new().unwrap();
    let certs = place.path().join("certs");
    for options in [&["127.0.0.1"][..], &["--client", "reader", "--database", "a", "--read-only"]] {
        assert!(
            run(&[&["certificate", "--dir", certs.to_str().unwrap()], options].concat()).status.success()
        );
    }
    let file = |name: &str| certs.join(name).to_str().unwrap().to_owned();
    let options =
        ["--cert", &file("1.crt"), "--key", &file("1.key"), "--address", &address(), "--new-cluster"];
    let node = Node::start(&place.path().join("data"), &options);
    let [owner, reader] = ["1", "reader"].map(|name| {
        let cert = certs.join(format!("{name}.crt"));
        let key = certs.join(format!("{name}.key"));
        let identity = Identity::load(Files { ca: cert.clone(), cert, key }, |_| {}).unwrap();
        Cluster::new(Arc::new(Secured(Arc::new(identity))), std::slice::from_ref(&node.address))
    });
    let write = |sql| ["secret", "a"].into_iter().for_each(|name| execute(&owner, name, sql));
    write("CREATE TABLE t(a)");
    let mut mirror = Mirror::of(&reader);
    write("INSERT INTO t VALUES(7)");
    mirror.until(|event| matches!(event, FollowEvent::EntryEnd { .. }));
    assert!(mirror.databases.keys().eq([b"a"]));
    assert_eq!(mirror.integer("a", "SELECT a FROM t"), 7);
    let options = FollowOptions { databases: vec![b"secret".to_vec()], ..Default::default() };
    assert!(matches!(Mirror::new(&reader, options).next(), Err(FollowError::Refused(_))));
}

#[test]
fn no_prefix_of_a_position_is_a_position() {
    let text = Position { check: 0xab, ..Position::new(u64::MAX, 3, 1207) }.to_string();
    assert_eq!(text, "ffffffffffffffff-3-1207-000000ab");
    assert!((0..text.len()).all(|length| text[..length].parse::<Position>().is_err()));
    assert!(format!("{text}-1").parse::<Position>().is_err());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn an_entry_that_is_cut_or_malformed_is_abandoned_and_moves_no_position() {
    let position = Position::new(1, 1, 5);
    let time = CommitTime::default();
    let database = Record::Database { name: b"a", page_size: 512, page_count: Some(2) };
    let end = |position| Record::EntryEnd { position, time };
    let good_end = end(Position::new(1, 1, 6));
    for rest in [
        &[][..],
        &[Record::Pages { numbers: &[[3, 0, 0, 0]], images: &[0; 512] }, good_end],
        &[Record::Pages { numbers: &[[1, 0, 0, 0]], images: &[0; 1024] }, good_end],
        &[Record::Pages { numbers: &[[2, 0, 0, 0], [1, 0, 0, 0]], images: &[0; 1024] }, good_end],
        &[database, good_end],
        &[end(position)],
        &[end(Position::new(2, 1, 6))],
    ] {
        // No leader, no members, a welcome with extensions; then the records.
        let words: [u64; 8] = [2 | 1 << 32, 0, 0, 1 | 3 << 32, 0, 2 | 2 << 32, 0, 1];
        let mut bytes = words.map(u64::to_le_bytes).concat();
        [&[database], rest].concat().iter().for_each(|record| record.encode(&mut bytes));
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let cluster =
            Cluster::new(Arc::new(Tcp { to_secure: "" }), &[server.local_addr().unwrap().to_string()]);
        std::thread::spawn(move || {
            let (mut socket, _) = server.accept()?;
            socket.write_all(&bytes)?;
            socket.shutdown(std::net::Shutdown::Write)?;
            socket.read_to_end(&mut Vec::new())
        });
        let mut mirror = Mirror::new(&cluster, FollowOptions { after: Some(position), ..Default::default() });
        assert!(matches!(mirror.next(), Ok(FollowEvent::Database { .. })));
        assert_eq!(mirror.next().unwrap(), FollowEvent::Abandoned, "{rest:?}");
        assert_eq!(mirror.follower.position(), Some(position));
    }
}
