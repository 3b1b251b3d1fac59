//! The subcommands that look after a cluster, on nodes that the program itself runs.

use std::fs;
use std::io::Write;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::support::{Node, address, program, run, wait_for};
use dqlite_wire::{Cluster, Role, Tcp};
use serde_json::Value;
use tempfile::TempDir;

mod backup;
mod damaged;
mod export;
mod follow;
mod forwarded;

/// A subcommand on the cluster of `node`.
fn on(node: &Node, command: &str, arguments: &[&str]) -> Output {
    run(&[&[command, "--servers", &node.address], arguments].concat())
}

fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{}", stderr(output));
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

fn refused(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    stderr(output)
}

fn sql(node: &Node, statement: &str) -> String {
    stdout(&on(node, "sql", &["--format", "csv", "app", statement]))
}

fn first(place: &TempDir) -> Node {
    Node::start(&place.path().join("1"), &["--address", &address(), "--new-cluster"])
}

fn three(place: &TempDir) -> [Node; 3] {
    let first = first(place);
    let join = |name: &str| {
        Node::start(&place.path().join(name), &["--address", &address(), "--join", &first.address])
    };
    let second = join("2");
    let third = join("3");
    first.wait_for_roles(3, 0);
    [first, second, third]
}

#[test]
fn statements_run_and_rows_have_the_wanted_form() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let script = "CREATE TABLE t(a INTEGER, b TEXT, c BLOB, d DATETIME);\n-- one; two\nINSERT INTO t VALUES\n\
                  (1, 'x;\ny', x'00ff', NULL), (2, NULL, NULL, '2024-01-01');\n";
    let mut shell = program();
    let mut shell =
        shell.args(["sql", "--servers", &node.address, "app"]).stdin(Stdio::piped()).spawn().unwrap();
    shell.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    assert!(shell.wait().unwrap().success());

    let all = "SELECT * FROM t ORDER BY a";
    assert_eq!(sql(&node, all), "a,b,c,d\n1,\"x;\ny\",x'00FF',\n2,,,2024-01-01\n");
    let table = "a  b      c        d\n-  -----  -------  ----------\n1  x;\\ny  x'00FF'  NULL\n\
                 2  NULL   NULL     2024-01-01\n";
    assert_eq!(stdout(&on(&node, "sql", &["app", all])), table);
    let json =
        stdout(&on(&node, "sql", &["--format", "json", "app", &format!("{all}; SELECT 1.5 AS x WHERE 0")]));
    assert_eq!(
        json,
        "[{\"a\":1,\"b\":\"x;\\ny\",\"c\":\"x'00FF'\",\"d\":null},\n\
         {\"a\":2,\"b\":null,\"c\":null,\"d\":\"2024-01-01\"}]\n[]\n"
    );
    // More rows than one message has, in a transaction of several statements.
    let many = "BEGIN; WITH RECURSIVE n(i) AS (SELECT 3 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) \
                INSERT INTO t(a) SELECT i FROM n; COMMIT; SELECT a FROM t ORDER BY a";
    assert_eq!(sql(&node, many).lines().count(), 5001);

    assert_eq!(
        refused(&on(&node, "sql", &["app", "SELECT 1; SELEC"])),
        "dqlite-node: near \"SELEC\": syntax error\n"
    );
    let nobody = address();
    let text = refused(&run(&["sql", "--timeout", "1", "--servers", &nobody, "app", "SELECT 1"]));
    assert!(text.contains("no leader found in 1 s") && text.contains(&nobody), "{text}");
}

fn status(node: &Node) -> (Option<i32>, Value) {
    let output = on(node, "status", &["--json", "--timeout", "2"]);
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap())
}

#[test]
fn the_status_is_healthy_then_degraded_then_down() {
    let place = TempDir::new().unwrap();
    let [one, two, mut three] = three(&place);
    sql(&one, "CREATE TABLE t(a)");
    let (code, found) = status(&two);
    assert_eq!(
        (code, found["state"].as_str(), &found["problems"]),
        (Some(0), Some("healthy"), &Value::Array(vec![]))
    );
    assert_eq!(found["leader"], one.address.as_str());
    for member in found["members"].as_array().unwrap() {
        let report = &member["report"];
        assert_eq!((member["role"].as_str(), report["available"].as_u64()), (Some("voter"), Some(1)));
        assert!(report["free_bytes"].as_u64().unwrap() > 0 && report["version"].is_string(), "{member}");
    }
    let table = stdout(&on(&two, "status", &[]));
    assert!(
        table.starts_with("ADDRESS ") && table.ends_with("\nhealthy\n") && table.contains(" leader "),
        "{table}"
    );

    three.signal("KILL");
    three.wait();
    let (code, found) = status(&one);
    assert_eq!((code, found["state"].as_str()), (Some(1), Some("degraded")));
    assert!(
        found["problems"][0].as_str().unwrap().starts_with(&format!("{} does not answer", three.address))
    );

    two.signal("KILL");
    wait_for("the end of the cluster", || match status(&one) {
        (Some(2), found) if found["state"] == "down" && found["members"].as_array().unwrap().len() == 3 => {
            Ok(())
        }
        (_, found) => Err(found.to_string()),
    });
}

#[test]
fn the_first_nodes_configuration_leads_to_the_cluster_while_that_node_is_down() {
    let place = TempDir::new().unwrap();
    let [one, _two, _three] = three(&place);
    let config = place.path().join("node.toml");
    fs::write(&config, format!("data = {:?}\naddress = '{}'\n", one.directory, one.address)).unwrap();
    one.stop();
    let output = run(&["status", "--config", config.to_str().unwrap()]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && text.contains("\ndegraded: "), "{text}");
}

#[test]
fn a_reader_that_has_enough_changes_no_exit_status() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a)");
    let backup = place.path().join("backup");
    let servers = ["--servers", &node.address];
    let directory = node.directory.to_str().unwrap();
    for (arguments, status) in [
        ([&["status"], &servers[..]].concat(), 0),
        ([&["status", "--json"], &servers[..]].concat(), 0),
        ([&["backup", "--all", backup.to_str().unwrap()], &servers[..]].concat(), 0),
        ([&["sql", "app", "SELECT 1; INSERT INTO t VALUES(7)"], &servers[..]].concat(), 0),
        ([&["sql", "app", "SELECT 1"], &servers[..]].concat(), 0),
        (vec!["check", directory], 2),
        (vec!["completion", "bash"], 0),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = program().args(&arguments).stdout(writer).output().unwrap();
        assert_eq!((output.status.code(), stderr(&output)), (Some(status), String::new()), "{arguments:?}");
    }
    assert_eq!(sql(&node, "SELECT a FROM t"), "a\n7\n", "all statements ran");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_removal_is_refused_and_a_new_node_waits_while_another_one_catches_up() {
    let place = TempDir::new().unwrap();
    let [one, two, three] = three(&place);
    let slow = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = Cluster::new(Arc::new(Tcp { to_secure: "" }), std::slice::from_ref(&one.address));
    let leader = || cluster.leader(Duration::from_secs(60)).unwrap();
    let mut promoting = leader();
    let address = slow.local_addr().unwrap().to_string();
    promoting.add(7, &address).unwrap();
    std::thread::spawn(move || promoting.assign(7, Role::Voter));
    wait_for("the promotion", || {
        let mut leader = leader();
        let report = leader.has_extensions().and_then(|_| leader.report()).unwrap();
        report.contains(&("catching_up".into(), "7".into())).then_some(()).ok_or(format!("{report:?}"))
    });
    let options = ["--address", &crate::support::address(), "--join", &two.address];
    let next = Node::spawn(program(), &place.path().join("next"), &options);
    assert!(refused(&on(&one, "remove", &[&three.address])).contains(&format!("{address} is getting")));
    next.wait_for_line("this node joins after it");
    // The promotion ends with its leader.
    drop(slow);
    stdout(&on(&one, "transfer", &[]));
    next.wait_for_line(" serves at ");
}

#[test]
fn the_only_voter_says_why_it_cannot_transfer_the_leadership() {
    let place = TempDir::new().unwrap();
    let node = Node::start(&place.path().join("1"), &["--new-cluster", "--address", &address()]);
    let told = refused(&on(&node, "transfer", &[]));
    assert!(
        told.ends_with("cannot transfer the leadership: Resource not found: there is no other voter\n"),
        "{told}"
    );
}

#[test]
fn leadership_moves_and_a_removed_node_is_gone() {
    let place = TempDir::new().unwrap();
    let [one, two, mut three] = three(&place);
    assert_eq!(stdout(&on(&one, "transfer", &[&three.address])), format!("{} leads\n", three.address));
    assert!(
        refused(&on(&one, "transfer", &["127.0.0.1:1"]))
            .contains(&format!("the cluster has {}", one.address))
    );
    // It leads, so another one has to take over first.
    let removed = format!("removed {}; 2 voters are left\n", three.address);
    assert_eq!(stdout(&on(&one, "remove", &[&three.address])), removed);
    three.wait();
    let (code, found) = status(&two);
    assert_eq!((code, found["members"].as_array().unwrap().len()), (Some(1), 2));
    assert!(found["problems"][0].as_str().unwrap().starts_with("two voters"), "{found}");
    stdout(&on(&one, "remove", &[&two.address]));
    assert!(refused(&on(&one, "remove", &[&one.address])).contains("is the only voter"));
}

#[test]
fn a_node_that_was_down_when_it_was_removed_does_not_come_back() {
    let place = TempDir::new().unwrap();
    let [one, two, three] = three(&place);
    let directory = three.directory.clone();
    let own = three.address.clone();
    three.stop();
    stdout(&on(&one, "remove", &[&own]));
    let mut again = Node::start(&directory, &[]);
    again.wait_for_line("was removed from its cluster");
    assert_eq!(again.wait(), Some(3));
    // As after a reboot: the service manager must not try again and again.
    let output = run(&["--data", directory.to_str().unwrap()]);
    assert!(
        output.status.code() == Some(3) && stderr(&output).contains("to join again, empty"),
        "{output:?}"
    );
    assert_eq!(status(&two).1["members"].as_array().unwrap().len(), 2);
}

#[test]
fn a_directory_is_checked_and_its_node_goes_on_alone() {
    let place = TempDir::new().unwrap();
    let [one, two, three] = three(&place);
    sql(&one, "CREATE TABLE t(a); INSERT INTO t VALUES(5)");
    let directory = one.directory.clone();
    let own = one.address.clone();
    let path = directory.to_str().unwrap();
    let check = || {
        let output = run(&["check", path]);
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let (status, found) = check();
    assert!(
        status == Some(2) && found.starts_with("error ") && found.contains("is in use by process"),
        "{found}"
    );
    assert!(refused(&run(&["recover", path])).contains("stop the node that uses it first"));
    for mut node in [three, two, one] {
        node.signal("KILL");
        node.wait();
    }
    let (status, found) = check();
    assert_eq!(
        (status.is_some_and(|status| status < 2), found.matches("\nmember ").count()),
        (true, 3),
        "{found}"
    );
    assert!(found.contains("\ndatabase  app, 8192 bytes\n"), "{found}");

    let text = stdout(&run(&["recover", path]));
    assert!(text.starts_with(&format!("{own} is the only member now")), "{text}");
    assert_eq!(check().1.matches("\nmember ").count(), 1);
    let alone = Node::start(&directory, &[]);
    assert_eq!(sql(&alone, "SELECT a FROM t"), "a\n5\n");
    let _other = Node::start(&place.path().join("4"), &["--address", &address(), "--join", &own]);
    alone.wait_for_roles(2, 0);

    let missing = run(&["check", place.path().join("missing").to_str().unwrap()]);
    assert_eq!(missing.status.code(), Some(2));
}
