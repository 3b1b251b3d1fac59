//! Nodes that begin, join, end and come back, and what they say to bad options.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::support::{Node, address, program, run};
use tempfile::TempDir;

/// A new cluster of one node.
fn first(place: &Path) -> Node {
    Node::start(&place.join("1"), &["--new-cluster", "--address", &address()])
}

#[test]
fn three_nodes_become_voters_and_come_back_with_nothing_but_their_directories() {
    let place = TempDir::new().unwrap();
    let first = first(place.path());
    let join = |name: &str| {
        Node::start(&place.path().join(name), &["--join", &first.address, "--address", &address()])
    };
    let second = join("2");
    let third = join("3");
    for node in [&first, &second, &third] {
        node.wait_for_roles(3, 0);
    }
    let fourth = join("4");
    first.wait_for_roles(3, 1);
    let places =
        [&first, &second, &third, &fourth].map(|node| (node.directory.clone(), node.address.clone()));
    for node in [fourth, third, second, first] {
        node.stop();
    }
    let nodes = places.map(|(directory, address)| {
        let node = Node::start(&directory, &[]);
        assert_eq!(node.address, address);
        node
    });
    nodes[0].wait_for_roles(3, 1);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_node_joins_one_that_is_started_a_moment_after_it() {
    let place = TempDir::new().unwrap();
    let own = address();
    let check = TcpListener::bind(&own).unwrap();
    std::thread::scope(|scope| {
        let second =
            scope.spawn(|| Node::start(&place.path().join("2"), &["--join", &own, "--address", &address()]));
        // As a node that checks its address: a connection that is closed with unread bytes is reset.
        let (early, _) = check.accept().unwrap();
        early.peek(&mut [0]).unwrap();
        drop((check, early));
        let first = Node::start(&place.path().join("1"), &["--new-cluster", "--address", &own]);
        let _second = second.join().unwrap();
        first.wait_for_roles(2, 0);
    });
}

#[test]
fn a_node_joins_by_way_of_a_stand_by() {
    let place = TempDir::new().unwrap();
    let first = first(place.path());
    let join = |name: &str, member: &Node| {
        Node::start(&place.path().join(name), &["--join", &member.address, "--address", &address()])
    };
    let _voters = [join("2", &first), join("3", &first)];
    first.wait_for_roles(3, 0);
    let stand_by = join("4", &first);
    stand_by.wait_for_roles(3, 1);
    let _fifth = join("5", &stand_by);
    first.wait_for_roles(3, 2);
}

#[test]
fn a_node_serves_although_nobody_reads_what_it_says() {
    let place = TempDir::new().unwrap();
    let own = address();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut node = program();
    node.arg("--data").arg(place.path().join("1")).args(["--new-cluster", "--address", &own]).stderr(writer);
    let mut node = node.spawn().unwrap();
    let sql = run(&["sql", "--servers", &own, "app", "CREATE TABLE t(a)"]);
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(sql.status.success(), "{sql:?}");
}

#[test]
fn a_second_signal_ends_a_node_at_once() {
    let place = TempDir::new().unwrap();
    let mut node = first(place.path());
    // Both arrive before the first one has ended it, or the second one finds it gone.
    node.signal("TERM");
    node.signal("INT");
    assert!(matches!(node.wait(), Some(0 | 143)));
    let again = Node::start(&node.directory.clone(), &[]);
    again.wait_for_roles(1, 0);
}

/// Runs the program, which must fail with one sentence that has this part.
#[track_caller]
fn refused(part: &str, arguments: &[&str]) {
    let output = run(arguments);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{arguments:?}: {text}");
    assert!(text.starts_with("dqlite-node: ") && text.lines().count() == 1, "one line expected: {text}");
    assert!(text.contains(part), "'{part}' expected: {text}");
}

#[test]
fn a_first_start_that_cannot_succeed_says_why_and_leaves_nothing() {
    let place = TempDir::new().unwrap();
    let data = place.path().join("new");
    let path = data.to_str().unwrap();
    let own = address();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let other = first(place.path());
    for (part, options) in [
        ("give --join HOST:PORT to join a cluster, or --new-cluster to create one", vec!["--address", &own]),
        ("(--address HOST:PORT)", vec!["--new-cluster"]),
        ("0.0.0.0:9001: give that to --bind", vec!["--new-cluster", "--address", "0.0.0.0:9001"]),
        ("--cert and --key", vec!["--new-cluster", "--address", "192.0.2.1:9001"]),
        ("--cert requires --key", vec!["--new-cluster", "--address", &own, "--cert", "x"]),
        ("--join: expected the address of another node", vec!["--join", &own, "--address", &own]),
        ("127.0.0.1:1: Connection refused", vec!["--join", "127.0.0.1:1", "--address", &own]),
        ("expected the address of another node", vec!["--join", &other.address, "--address", &other.address]),
        ("cannot listen on", vec!["--new-cluster", "--address", &taken]),
    ] {
        let arguments = [vec!["--data", path], options].concat();
        refused(part, &arguments);
        assert!(!data.exists(), "{arguments:?} leaves nothing");
    }
}

#[test]
fn a_directory_that_is_not_the_nodes_is_refused() {
    let place = TempDir::new().unwrap();
    let node = first(place.path());
    let path = node.directory.to_str().unwrap();
    let elsewhere = address();
    let third = address();
    refused("is in use by process", &["--data", path, "--bind", &elsewhere]);
    refused("has a node already: start it without --new-cluster", &["--data", path, "--new-cluster"]);
    refused("to move it, remove it from the cluster", &["--data", path, "--address", &elsewhere]);
    let foreign = place.path().join("foreign");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("letter"), "").unwrap();
    let options = ["--new-cluster", "--address", &third];
    refused("use an empty directory", &[&["--data", foreign.to_str().unwrap()], &options[..]].concat());
    let closed = place.path().join("closed");
    fs::create_dir(&closed).unwrap();
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o500)).unwrap();
    refused("writ", &[&["--data", closed.to_str().unwrap()], &options[..]].concat());
    assert_eq!(fs::read_dir(&closed).unwrap().count(), 0);
}

#[test]
fn the_address_of_a_member_is_refused_until_that_one_is_removed() {
    let place = TempDir::new().unwrap();
    let first = first(place.path());
    let second = Node::start(&place.path().join("2"), &["--join", &first.address, "--address", &address()]);
    first.wait_for_roles(2, 0);
    let taken = second.address.clone();
    // One of two voters: the first one alone would have no majority.
    second.signal("STOP");
    let data = place.path().join("again");
    let bind = address();
    let arguments =
        ["--data", data.to_str().unwrap(), "--join", &first.address, "--address", &taken, "--bind", &bind];
    refused("remove it first", &arguments);
    assert!(!data.exists());
    second.signal("CONT");
}

#[test]
fn options_come_from_a_file_and_are_kept() {
    let place = TempDir::new().unwrap();
    let config = place.path().join("node.toml");
    let data = place.path().join("data");
    let bind = address();
    let address = address();
    fs::write(&config, format!("data = {data:?}\naddress = '{address}'\nbind = '{bind}'\n")).unwrap();
    let output = run(&["--config", config.to_str().unwrap()]);
    assert!(!output.status.success(), "a file alone makes no cluster");
    let node = {
        let arguments = ["--config", config.to_str().unwrap(), "--new-cluster"];
        Node::start(&data, &arguments)
    };
    assert_eq!(node.address, address);
    std::net::TcpStream::connect(&bind).unwrap();
    std::net::TcpStream::connect(&address).unwrap_err();
    node.stop();
    let _again = Node::start(&data, &[]);
    std::net::TcpStream::connect(&bind).unwrap();
}

#[test]
fn metrics_that_were_on_can_be_switched_off() {
    let place = TempDir::new().unwrap();
    let metrics = address();
    let data = place.path().join("1");
    Node::start(&data, &["--new-cluster", "--address", &address(), "--metrics", &metrics]).stop();
    let on = Node::start(&data, &[]);
    TcpStream::connect(&metrics).unwrap();
    on.stop();
    let _off = Node::start(&data, &["--metrics", "off"]);
    TcpStream::connect(&metrics).unwrap_err();
}

#[test]
fn a_configuration_that_the_node_would_overwrite_is_refused() {
    let place = TempDir::new().unwrap();
    let node = first(place.path());
    let data = node.directory.clone();
    let config = node.directory.join("dqlite-node.toml");
    node.stop();
    let text = format!("data = {data:?}\n{}", fs::read_to_string(&config).unwrap());
    fs::write(&config, &text).unwrap();
    refused("keeps its options", &["--config", config.to_str().unwrap()]);
    assert_eq!(fs::read_to_string(&config).unwrap(), text);
}
