//! Nodes with `--peers`, and options from the environment and from files that people have edited.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::support::{Node, address, program, run, wait_for};
use tempfile::TempDir;

/// Three machines with the same list. The first one is the founder.
struct Peers {
    place: TempDir,
    addresses: [String; 3],
}

impl Peers {
    fn new() -> Self {
        let mut addresses = [(); 3].map(|()| address());
        addresses.sort();
        Self { place: TempDir::new().unwrap(), addresses }
    }

    fn directory(&self, at: usize) -> PathBuf {
        self.place.path().join(at.to_string())
    }

    fn spawn(&self, at: usize) -> Node {
        let mut list = self.addresses.clone();
        list.rotate_left(at);
        Node::spawn(
            program(),
            &self.directory(at),
            &["--address", &self.addresses[at], "--peers", &list.join(", ")],
        )
    }

    fn sql(&self, text: &str) -> String {
        let servers = self.addresses.join(" , ");
        let output = run(&["sql", "--servers", &servers, "--timeout", "60", "--format", "csv", "app", text]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until all three vote and answer. Returns their ids.
    fn wait_until_whole(&self) -> Vec<u64> {
        wait_for("a healthy cluster of three", || {
            let output = run(&["status", "--json", "--timeout", "1", "--servers", &self.addresses.join(",")]);
            let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            let voters = status["members"].as_array().unwrap().iter().filter(|it| it["role"] == "voter");
            let ids: Vec<_> = voters.map(|voter| voter["id"].as_u64().unwrap()).collect();
            if output.status.success() && ids.len() == 3 { Ok(ids) } else { Err(status.to_string()) }
        })
    }
}

#[test]
fn a_founder_that_lost_its_disk_waits_for_a_majority_and_replaces_itself() {
    let peers = Peers::new();
    let nodes = [2, 0, 1].map(|at| peers.spawn(at));
    let before = peers.wait_until_whole();
    peers.sql("CREATE TABLE t(a); INSERT INTO t VALUES('kept')");
    let kept = fs::read_to_string(peers.directory(1).join("dqlite-node.toml")).unwrap();
    assert!(!kept.contains("peers ="), "earlier releases refuse the key: {kept}");
    drop(nodes);
    fs::remove_dir_all(peers.directory(0)).unwrap();
    let founder = peers.spawn(0);
    founder.wait_for_line("founding one needs all");
    let _second = peers.spawn(1);
    founder.wait_for_line("needs a majority");
    assert!(!peers.directory(0).exists());
    let _third = peers.spawn(2);
    founder.wait_for_line(&format!("replaces node {}", before[0]));
    let after = peers.wait_until_whole();
    assert!(after[0] != before[0] && after[1..] == before[1..], "{before:?} {after:?}");
    assert_eq!(peers.sql("SELECT a FROM t"), "a\nkept\n");
}

#[test]
fn nodes_that_crash_at_random_moments_of_their_first_start_make_one_cluster() {
    let peers = Peers::new();
    let random = RandomState::new();
    let mut nodes = [0, 1, 2].map(|at| Some(peers.spawn(at)));
    for step in 0..20 {
        let number = random.hash_one(step);
        let at = usize::try_from(number % 3).unwrap();
        let pause = Duration::from_millis(number / 3 % 250);
        println!("node {at} is killed after {pause:?}");
        std::thread::park_timeout(pause);
        nodes[at] = None;
        nodes[at] = Some(peers.spawn(at));
    }
    peers.wait_until_whole();
}

#[test]
fn peers_wait_while_their_lists_differ_and_end_at_a_signal() {
    let peers = Peers::new();
    let options = ["--address", &peers.addresses[1], "--peers", &peers.addresses[..2].join(",")];
    let first = peers.spawn(0);
    let other = Node::spawn(program(), &peers.directory(1), &options);
    first.wait_for_line("has other peers");
    other.wait_for_line("has other peers");
    let status = run(&["status", "--servers", &peers.addresses[0], "--timeout", "1"]);
    assert_eq!(status.status.code(), Some(2));
    other.stop();
    assert_eq!(fs::read_dir(peers.place.path()).unwrap().count(), 0);
    let _others = [1, 2].map(|at| peers.spawn(at));
    peers.wait_until_whole();
}

#[test]
fn a_member_that_answers_is_not_replaced() {
    let peers = Peers::new();
    let _nodes = [0, 1, 2].map(|at| peers.spawn(at));
    let before = peers.wait_until_whole();
    let options =
        ["--address", &peers.addresses[2], "--bind", &address(), "--peers", &peers.addresses.join(",")];
    let twin = Node::spawn(program(), &peers.directory(3), &options);
    twin.wait_for_line("another process answers");
    assert_eq!(peers.wait_until_whole(), before);
}

#[test]
fn a_founding_and_a_join_that_were_both_interrupted_go_on() {
    let peers = Peers::new();
    Node::start(&peers.directory(0), &["--new-cluster", "--address", &peers.addresses[0]]).stop();
    // A founder leads before it fills these.
    for name in ["server-info", "node-store"] {
        fs::write(peers.directory(0).join(name), "").unwrap();
    }
    // What a node has written when it asks to be added.
    fs::create_dir(peers.directory(1)).unwrap();
    fs::write(peers.directory(1).join("server-info"), format!("v1\n{}\n7\n", peers.addresses[1])).unwrap();
    let second = peers.spawn(1);
    let _third = peers.spawn(2);
    second.wait_for_line("trying again");
    let _first = peers.spawn(0);
    assert_eq!(peers.wait_until_whole()[1], 7);
}

/// Runs the program, which must fail. Returns what it says.
fn refusal(program: &mut Command) -> String {
    let output = program.output().unwrap();
    assert!(matches!(output.status.code(), Some(1 | 2)), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_restore_into_the_volume_of_a_container_does_not_end_in_an_empty_cluster() {
    let place = TempDir::new().unwrap();
    let own = address();
    let volume = place.path().join("volume");
    let source = place.path().join("app.db");
    rusqlite::Connection::open(&source).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
    let restore = |target: &Path, data: &Path| {
        let mut program = program();
        program.env("DQLITE_NODE_DATA", data).args(["restore", "--address", &own, "--new"]).arg(target);
        program.arg(format!("app={}", source.display()));
        program
    };
    let said = refusal(&mut restore(&volume, &volume.join("node")));
    assert!(said.contains("DQLITE_NODE_DATA is ") && !volume.exists(), "{said}");
    let elsewhere = restore(&volume, &place.path().join("other")).output().unwrap();
    assert!(
        elsewhere.status.success()
            && String::from_utf8_lossy(&elsewhere.stderr).contains("warning: DQLITE_NODE_DATA")
    );

    let start = |address: &str| {
        refusal(program().args(["--address", address, "--peers", address, "--data"]).arg(volume.join("node")))
    };
    assert!(start(&address()).contains("volume has the node "), "whatever address the restore was given");
    Node::start(&volume, &[]).stop();
    assert!(start(&own).contains("volume has the node "));
    // Any other node may keep its directory there.
    let other = address();
    Node::start(&volume.join("node"), &["--address", &other, "--peers", &other]).stop();
}

#[test]
fn a_list_that_could_found_a_second_cluster_or_none_is_refused() {
    let place = TempDir::new().unwrap();
    let own = address();
    for (peers, more, part) in [
        ("127.0.0.1:1".to_owned(), None, "with this one's"),
        (format!("{own},$(POD):1"), None, "--peers: expected HOST:PORT"),
        (own.clone(), Some("--new-cluster"), "expected --new-cluster or --peers"),
    ] {
        let config = place.path().join("node.toml");
        fs::write(&config, format!("data = {:?}\npeers = '{peers}'", place.path().join("data"))).unwrap();
        let said = refusal(program().args(["--address", &own, "--config"]).arg(config).args(more));
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn a_misspelt_variable_stops_the_start_until_it_is_corrected() {
    let place = TempDir::new().unwrap();
    let data = place.path().join("data");
    let options = ["--address", &address(), "--new-cluster"];
    let with = |name: &str| {
        let mut node = program();
        node.env(name, "write");
        node
    };
    let mut refused = Node::spawn(with("DQLITE_NODE_PAGE"), &data, &options);
    refused.wait_for_line("found DQLITE_NODE_PAGE: correct the name");
    assert_eq!(refused.wait(), Some(2));
    assert!(!data.exists());
    assert!(with("DQLITE_NODE_PAGE").arg("--help").output().unwrap().status.success());
    Node::start_as(with("DQLITE_NODE_PAGES"), &data, &options).stop();
}

#[test]
fn options_come_from_the_environment_and_end_when_their_source_drops_them() {
    let place = TempDir::new().unwrap();
    let own = address();
    let metrics = address();
    let data = place.path().join("data");
    let config = place.path().join("node.toml");
    let spawn = |text: &str, metrics: &str| {
        fs::write(&config, format!("\u{feff}peers = '{own}'\r\n{text}")).unwrap();
        let mut node = program();
        node.env("DQLITE_NODE_ADDRESS", &own).env("DQLITE_NODE_CONFIG", &config);
        node.env("DQLITE_NODE_METRICS", metrics);
        Node::spawn(node, &data, &[])
    };
    let node = spawn("pages = 'write'", &metrics);
    node.wait_for_line("serves at");
    std::net::TcpStream::connect(&metrics).unwrap();
    node.stop();
    let node = spawn("# pages = 'write'", "");
    node.wait_for_line("metrics is no longer in the environment");
    node.wait_for_line("pages is no longer in the configuration file");
    node.wait_for_line("serves at");
    std::net::TcpStream::connect(&metrics).unwrap_err();
    assert!(!fs::read_to_string(data.join("dqlite-node.toml")).unwrap().contains("pages"));
    let status = program().arg("status").env("DQLITE_SERVERS", &own).output().unwrap();
    assert!(status.status.success(), "{status:?}");
    // These are set for dqlite-run, and another cluster.
    let others = [("DQLITE_CERT", "a.crt"), ("DQLITE_KEY", "a.key"), ("DQLITE_CA", "ca.crt")];
    let status = program().args(["status", "--servers", &own]).envs(others).output().unwrap();
    assert!(status.status.success(), "{status:?}");
}

#[test]
fn huge_and_explosive_files_are_refused_by_name_in_little_memory() {
    let place = TempDir::new().unwrap();
    let refused = |file: &Path, arguments: &[&str]| {
        let mut capped = Command::new("sh");
        capped.args(["-c", "ulimit -v 400000; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_dqlite-node")]);
        let said = refusal(capped.args(arguments).current_dir(place.path()));
        assert!(said.contains(file.to_str().unwrap()) && said.contains("expected "), "{said}");
    };
    let huge = |name: &Path| fs::File::create(place.path().join(name)).unwrap().set_len(2 << 30).unwrap();
    let large = Path::new("large");
    huge(large);
    refused(large, &["--config", "large"]);
    refused(large, &["sql", "--servers", &address(), "--cert", "large", "--key", "large", "app", "SELECT 1"]);
    let directory = place.path().join("data");
    let fill = |info: &str| {
        drop(fs::remove_dir_all(&directory));
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("info.yaml"), info).unwrap();
        fs::write(directory.join("cluster.yaml"), "[]").unwrap();
        fs::write(directory.join("node-store"), "v1\n").unwrap();
    };
    for name in ["info.yaml", "cluster.yaml", "server-info", "removed", "dqlite-node.toml"] {
        fill(&format!("ID: 1\nAddress: {}\nRole: 0", address()));
        let file = Path::new("data").join(name);
        huge(&file);
        refused(&file, &["--data", "data"]);
    }
    let alias = |level: usize| format!("a{level}: &a{level} [{}]\n", format!("*a{},", level - 1).repeat(9));
    for info in [format!("a0: &a0 [x]\n{}", (1..12).map(alias).collect::<String>()), "- ".repeat(100_000)] {
        fill(&info);
        refused(Path::new("data/info.yaml"), &["--data", "data"]);
    }
}
