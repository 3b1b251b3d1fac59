//! What a node tells its operator and its service manager.

use std::fs::{self, File};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;

use dqlite_protocol::RELEASE;
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::support::{Node, PATIENCE, address, program, run, wait_for};

#[test]
fn the_default_log_has_elections_members_and_a_missing_leader() {
    let mut cluster = Cluster::of("vvv", &[]);
    let third = cluster.addresses[2].clone();
    cluster.node(0).wait_for_line(&format!("at {third} is a voter now, was a spare"));
    assert!(run(&["transfer", "--servers", &third, &third]).status.success());
    cluster.node(0).wait_for_line(&format!("at {third} leads 3 voters"));
    cluster.kill(1);
    cluster.kill(2);
    assert!(cluster.node(0).wait_for_line("no leader is known for").contains("Z WARN "));
}

/// The log of a new node from its start to its stop, which goes to a file. `prepare` gets that file's identity.
fn log_of(options: &[&str], prepare: impl FnOnce(&mut Command, String)) -> String {
    let place = TempDir::new().unwrap();
    let (path, mut command) = (place.path().join("log"), program());
    let file = File::create(&path).unwrap();
    let stream = file.metadata().map(|it| format!("{}:{}", it.dev(), it.ino())).unwrap();
    command.env_remove("LIBDQLITE_TRACE").stderr(file).arg("--data").arg(place.path().join("data"));
    prepare(command.args(["--new-cluster", "--address", &address()]).args(options), stream);
    let mut node = command.spawn().unwrap();
    let log = || fs::read_to_string(&path).unwrap();
    wait_for("the start", || {
        (log().contains(" serves at ") || node.try_wait().unwrap().is_some()).then_some(()).ok_or_else(log)
    });
    if node.try_wait().unwrap().is_none() {
        assert!(Command::new("kill").arg(node.id().to_string()).status().unwrap().success());
    }
    node.wait().unwrap();
    log()
}

#[test]
fn the_option_or_else_the_variable_chooses_the_level() {
    let traced = |command: &mut Command, _| _ = command.env("LIBDQLITE_TRACE", "1");
    // The variable alone does not mean that journald reads the stream.
    let usual = log_of(&[], |command, _| _ = command.env("JOURNAL_STREAM", "1:1"));
    for part in ["Z INFO  this node leads term 1\n", "\ndqlite-node: the node has stopped\n"] {
        assert!(usual.contains(part) && !usual.contains("DEBUG"), "{usual}");
    }
    let quiet = log_of(&["--log-level", "error"], traced);
    assert!(quiet.starts_with("dqlite-node: node ") && quiet.lines().count() == 1, "{quiet}");
    assert!(log_of(&["--log-level", "debug"], |_, _| {}).contains("Z DEBUG "));
    assert!(log_of(&[], traced).contains("\nLIBDQLITE["));
}

#[test]
fn the_release_is_in_the_first_line_the_version_the_status_and_the_metrics() {
    let (log, release) = (log_of(&[], |_, _| {}), format!(" release {RELEASE}"));
    assert!(log.lines().next().unwrap().ends_with(&release), "{log}");
    for source in ["libdqlite", "dqlite-node:"] {
        assert_eq!(log.matches(&format!("{source}{release}\n")).count(), 1, "{log}");
    }
    let printed = |arguments: &[&str]| String::from_utf8(run(arguments).stdout).unwrap();
    let version = "1.18.7";
    assert_eq!(printed(&["-V"]), format!("dqlite-node {version}{release}\n"));
    assert_eq!(printed(&["--version"]), format!("dqlite-node {version} (libdqlite {version}){release}\n"));
    let cluster = Cluster::of("v", &[]);
    assert_eq!(cluster.metric(0, "dqlite_release"), u64::from(RELEASE));
    let table = printed(&["status", "--servers", &cluster.addresses[0]]);
    let last_column: Vec<&str> = table.lines().take(2).filter_map(|line| line.rsplit(' ').next()).collect();
    assert_eq!(last_column, ["RELEASE", &RELEASE.to_string()], "{table}");
    let json = printed(&["status", "--json", "--servers", &cluster.addresses[0]]);
    assert!(json.contains(&format!("\"release\": {RELEASE},")), "{json}");
}

#[test]
fn lines_for_journald_begin_with_their_priority() {
    let journal = |command: &mut Command, stream| _ = command.env("JOURNAL_STREAM", stream);
    let log = log_of(&[], journal);
    assert!(log.lines().all(|line| line.starts_with('<')), "{log}");
    assert!(log.contains("<6>this node leads term 1\n") && log.contains("<5>dqlite-node: node "), "{log}");
    let refused = "<3>dqlite-node: --voters: an odd number from 1 to 99 expected, found 2\n";
    assert_eq!(log_of(&["--voters", "2"], journal), refused);
}

#[test]
fn the_service_manager_is_notified_on_a_path_and_on_an_abstract_socket() {
    let place = TempDir::new().unwrap();
    let path = place.path().join("notify").to_str().unwrap().to_owned();
    let sockets = [
        (SocketAddr::from_pathname(&path), path.clone()),
        (SocketAddr::from_abstract_name(&path), format!("@{path}")),
    ];
    for (socket, name) in sockets.into_iter().take(if cfg!(feature = "portable") { 1 } else { 2 }) {
        let (manager, data) = (UnixDatagram::bind_addr(&socket.unwrap()).unwrap(), TempDir::new().unwrap());
        manager.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut command = program();
        command.env("NOTIFY_SOCKET", name);
        Node::start_as(command, data.path(), &["--new-cluster", "--address", &address()]).stop();
        for state in ["READY=1\n", "STOPPING=1\n"] {
            let mut buffer = [0; 64];
            let count = manager.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..count], state.as_bytes());
        }
    }
}
