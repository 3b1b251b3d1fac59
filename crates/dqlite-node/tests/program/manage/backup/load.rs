//! Loads into a running cluster.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use dqlite_wire::load::Load;
use dqlite_wire::{Cluster, Connection, Tcp, Value};
use tempfile::TempDir;

use super::files::{content, create, served, text};
use crate::manage::{first, on, refused, sql, stderr, stdout, three};
use crate::support::{Node, PATIENCE, program, run, wait_for};

/// A file of about 4 MB.
fn large(path: &Path, mark: &str) {
    create(path, &format!(
        "CREATE TABLE t(mark, filler); CREATE TABLE {mark}(a);
         WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) INSERT INTO t SELECT '{mark}', randomblob(4000) FROM n"
    ));
}

fn leader(nodes: &[Node]) -> Connection {
    let addresses: Vec<_> = nodes.iter().map(|node| node.address.clone()).collect();
    let cluster = Cluster::new(Arc::new(Tcp { to_secure: "" }), &addresses);
    wait_for("a leader", || {
        let mut leader = cluster.leader(PATIENCE).map_err(|error| error.to_string())?;
        let opened = leader.offers_load().and_then(|_| leader.open("app"));
        opened.map(|()| leader).map_err(|error| error.to_string())
    })
}

fn value(connection: &mut Connection, query: &str) -> Value {
    connection.query(query).unwrap().next_row().unwrap().unwrap().remove(0)
}

#[test]
fn a_file_replaces_one_database_under_its_clients() {
    let place = TempDir::new().unwrap();
    let node = [first(&place)];
    let file = place.path().join("new.db");
    create(
        &file,
        "PRAGMA page_size = 1024; PRAGMA user_version = 7; CREATE VIRTUAL TABLE f USING fts5(body);
         INSERT INTO f VALUES('new text'); CREATE TABLE t(b); INSERT INTO t VALUES(2)",
    );
    sql(&node[0], "CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE TABLE old AS SELECT zeroblob(1000000)");
    stdout(&on(&node[0], "sql", &["other", "CREATE TABLE kept(a)"]));
    let mut reader = leader(&node);
    let mut idle = leader(&node);
    reader.execute("BEGIN").unwrap();
    for client in [&mut reader, &mut idle] {
        assert_eq!(value(client, "SELECT * FROM t"), Value::Integer(1));
    }
    assert!(refused(&on(&node[0], "load", &["app", text(&file)])).contains("add --replace"));
    let output = on(&node[0], "load", &["--replace", "app", text(&file)]);
    assert!(stdout(&output).ends_with(" bytes loaded\n"));
    let warning = stderr(&output);
    assert!(warning.contains("restart all programs that cache") && warning.lines().count() == 1, "{warning}");
    assert_eq!(stderr(&on(&node[0], "load", &["new", text(&file)])), "");

    assert_eq!(value(&mut reader, "SELECT count(*) FROM old"), Value::Integer(1), "its transaction goes on");
    reader.execute("INSERT INTO t VALUES(3)").unwrap_err();
    assert_eq!(value(&mut idle, "SELECT * FROM t"), Value::Integer(2));
    assert_eq!(sql(&node[0], "SELECT body FROM f WHERE f MATCH 'new'"), "body\nnew text\n");
    assert!(served(&node[0], "app", &place.path().join("scratch")) == content(&file));
    idle.execute("INSERT INTO t(b) VALUES(3)").unwrap();
    stdout(&on(&node[0], "sql", &["other", "SELECT * FROM kept"]));

    let wide = place.path().join("wide.db");
    create(&wide, "PRAGMA encoding = 'UTF-16le'; CREATE TABLE t(a); INSERT INTO t VALUES('ä')");
    assert!(stderr(&on(&node[0], "load", &["--replace", "app", text(&wide)])).contains("must reconnect"));
    assert_eq!(sql(&node[0], "SELECT a FROM t"), "a\nä\n");
}

#[test]
fn what_cannot_be_loaded_is_refused_with_its_cause() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a); INSERT INTO t VALUES('old')");
    let [huge, damaged, cut, schema, letter] = ["huge", "damaged", "cut", "schema", "letter"].map(|name| {
        let path = place.path().join(name);
        create(&path, "CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(9000))");
        path
    });
    let opened = |path| File::options().write(true).open(path).unwrap();
    opened(&huge).set_len(9 << 40).unwrap();
    opened(&damaged).write_all_at(&[0xff; 100], 4096).unwrap();
    opened(&cut).set_len(8192).unwrap();
    create(&schema, "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE TABLE t('");
    fs::write(&letter, "Dear reader").unwrap();
    for (file, part) in [
        (&huge, "found 9437184 MiB: no database is larger"),
        (&damaged, "damaged: page 2"),
        (&cut, "the file is truncated"),
        (&schema, "cannot read the schema"),
        (&letter, "expected an SQLite database"),
    ] {
        let found = refused(&on(&node, "load", &["--replace", "app", text(file)]));
        assert!(found.contains(part) && found.contains(text(file)) && found.lines().count() == 1, "{found}");
    }
    assert_eq!(sql(&node, "SELECT a FROM t"), "a\nold\n");
}

#[test]
fn a_name_that_is_too_long_is_refused_with_the_limit() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let file = place.path().join("file");
    let name = "n".repeat(505);
    create(&file, "CREATE TABLE t(a)");
    let data = place.path().join("data");
    let source = format!("{name}={}", file.display());
    for output in [
        on(&node, "sql", &[&name, "SELECT 1"]),
        on(&node, "load", &[&name, text(&file)]),
        on(&node, "backup", &[&name, text(&file)]),
        run(&["restore", "--new", text(&data), "--address", "a:1", &source]),
    ] {
        assert!(refused(&output).contains("at most 504 bytes"), "{}", stderr(&output));
    }
    stdout(&on(&node, "load", &[&name[1..], text(&file)]));
}

/// Has no bytes, and runs a function when it is read.
struct Then<F>(Option<F>);

impl<F: FnOnce()> Read for Then<F> {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        if let Some(then) = self.0.take() {
            then();
        }
        Ok(0)
    }
}

/// Starts a node again that was killed.
fn revive(node: &mut Node) {
    node.wait();
    *node = Node::start(&node.directory.clone(), &[]);
}

#[test]
fn the_database_is_old_or_new_when_the_leader_dies_and_the_next_one_says_which() {
    let place = TempDir::new().unwrap();
    let mut nodes = three(&place);
    let scratch = place.path().join("scratch");
    let [old, new] = ["old", "new"].map(|mark| place.path().join(mark));
    large(&old, "old");
    large(&new, "new");
    let bytes = fs::read(&new).unwrap();
    let load = Load { bytes: bytes.len() as u64, replace: true };
    let (head, tail) = bytes.split_at(bytes.len() - 8);
    for (id, is_sent) in [([1; 16], false), ([2; 16], true)] {
        stdout(&on(&nodes[0], "load", &["--timeout", "60", "--replace", "app", text(&old)]));
        let (connection, before) = wait_for("a leader that takes the file", || {
            let mut connection = leader(&nodes);
            connection.check_load(load).map(|before| (connection, before)).map_err(|error| error.to_string())
        });
        let at = nodes.iter().position(|node| node.address == connection.address()).unwrap();
        let others =
            |signal| (0..3).filter(|other| *other != at).for_each(|other| nodes[other].signal(signal));
        // It dies before it has the whole file, or with the entry in its log and on the way to the others.
        let strike = || if is_sent { others("STOP") } else { nodes[at].signal("KILL") };
        let error = connection.load(id, load, &mut head.chain(Then(Some(strike))).chain(tail)).unwrap_err();
        assert!(error.is_in_doubt() || error.is_not_leader(), "{error}");
        if is_sent {
            nodes[at].signal("KILL");
            others("CONT");
        }
        revive(&mut nodes[at]);
        let is_new = wait_for("the outcome", || {
            leader(&nodes)
                .commit_outcome(id, before.applied, Some(before.identity))
                .map_err(|error| error.to_string())
        });
        assert!(is_sent || !is_new);
        assert!(served(&nodes[0], "app", &scratch) == content(if is_new { &new } else { &old }), "{is_new}");
    }
}

#[test]
fn the_command_finishes_its_load_with_the_next_leader() {
    let place = TempDir::new().unwrap();
    let nodes = three(&place);
    let file = place.path().join("new");
    large(&file, "new");
    let mut watcher = leader(&nodes);
    let (dying, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.address == watcher.address());
    let mut last_index = || watcher.report().unwrap().into_iter().find(|(name, _)| name == "last_index");
    let before = last_index();
    let servers = nodes.each_ref().map(|node| node.address.as_str()).join(",");
    // Without --replace, it has to know whether the tables are its own.
    let arguments = ["load", "--servers", &servers, "--timeout", "60", "app", text(&file)];
    let load = program().args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for("the entry", || if last_index() == before { Err("none".to_owned()) } else { Ok(()) });
    dying[0].signal("KILL");
    stdout(&load.wait_with_output().unwrap());
    assert!(served(others[0], "app", &place.path().join("scratch")) == content(&file));
}
