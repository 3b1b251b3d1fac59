//! `top`, the statements in `status`, and the slow log.

use std::process::Command;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use dqlite_wire::{Cluster, Connection, Error, Tcp};
use serde_json::Value;
use tempfile::TempDir;

use super::{Scene, quiet, text};
use crate::support::{Node, address, program, run, skip, wait_for};

pub const ENDLESS: &str =
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT count(*) FROM c";

impl Scene {
    /// A node with these variables, and a table `t`.
    pub fn with_table(variables: &[(&str, &str)]) -> Self {
        let place = TempDir::new().unwrap();
        let mut program = program();
        program.env("LIBDQLITE_BUSY_TIMEOUT_MS", "60000").envs(variables.iter().copied());
        let node =
            Node::start_as(program, &place.path().join("data"), &["--address", &address(), "--new-cluster"]);
        let scene = Self { node, place };
        scene.client("CREATE TABLE t(a)");
        scene
    }

    /// A connection that has run this text.
    pub fn client(&self, sql: &str) -> Connection {
        let mut client =
            Cluster::new(Arc::new(Tcp { to_secure: "" }), &[]).connect(&self.node.address).unwrap();
        client.open("app").unwrap();
        client.execute(sql).unwrap();
        client
    }

    pub fn top(&self) -> Value {
        serde_json::from_str(&quiet(&self.command("top", &["--json"]).output().unwrap())).unwrap()
    }

    /// Waits for a connection in this state.
    pub fn connection(&self, state: &str) -> Value {
        wait_for(state, || {
            let all = self.top()["connections"].take();
            all.as_array().unwrap().iter().find(|it| it["state"] == state).cloned().ok_or(all.to_string())
        })
    }

    fn totals<const N: usize>(&self, sql: &str, names: [&str; N]) -> [f64; N] {
        let all = self.top()["statements"].take();
        let found = all.as_array().unwrap().iter().find(|it| it["sql"] == sql);
        names.map(|name| found.unwrap_or_else(|| panic!("{sql} in {all:#}"))[name].as_f64().unwrap())
    }
}

#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
pub fn in_background(mut client: Connection, sql: &str) -> JoinHandle<(Result<(), Error>, Connection)> {
    let sql = sql.to_owned();
    thread::spawn(move || (client.execute(&sql).map(drop), client))
}

#[test]
fn statements_are_counted_by_their_normal_form_and_show_no_value() {
    let scene = Scene::with_table(&[]);
    let mut client = scene.client("BEGIN IMMEDIATE");
    client.execute("INSERT INTO t VALUES('secret'), ('secret'), (3) -- secret").unwrap();
    client.execute("COMMIT").unwrap();
    let prepared = client.prepare("SELECT a FROM t WHERE a <> 3 ORDER BY a").unwrap();
    drop(client.query_prepared(prepared).unwrap());
    drop(client.query("SELECT a FROM t WHERE a <> 'secret' ORDER BY a").unwrap());
    client.execute("INSERT INTO t VALUES('it's secret, isn't it')").unwrap_err();
    client.prepare("secret").unwrap_err();
    client.execute("CREATE TABLE [\x1b[2J](a)").unwrap();

    let read = scene.totals(
        "SELECT a FROM t WHERE a <> ? ORDER BY a",
        ["calls", "rows", "full_scan_steps", "sorts", "lock_held_seconds"],
    );
    assert_eq!(read, [2.0, 3.0, 4.0, 2.0, 0.0]);
    let [rows, pages, held] =
        scene.totals("INSERT INTO t VALUES(?), ...", ["rows", "pages_written", "lock_held_seconds"]);
    assert_eq!((rows, pages, held > 0.0), (3.0, 2.0, true));
    assert_eq!(scene.totals("(invalid SQL)", ["errors"]), [2.0]);
    let printed = quiet(&scene.command("top", &["--sort", "scan"]).output().unwrap());
    assert!(
        printed.lines().nth(5).unwrap().ends_with("ORDER BY a") && printed.contains("\\u{1b}[2J"),
        "{printed}"
    );
    assert!(!format!("{printed}{}", scene.top()).contains("secret"), "{printed}");
}

#[test]
fn status_and_the_log_name_a_holder_whose_victims_never_wait_long() {
    let scene =
        Scene::with_table(&[("LIBDQLITE_BUSY_TIMEOUT_MS", "20"), ("DQLITE_NODE_SLOW_STATEMENT", "1s")]);
    let mut holder = scene.client("BEGIN");
    holder.execute("INSERT INTO t VALUES('secret')").unwrap();
    drop(holder.query("SELECT 1").unwrap());
    scene.client("").execute("DELETE FROM t").unwrap_err();
    let [conflicts, waited] = scene.totals("DELETE FROM t", ["conflicts", "lock_wait_seconds"]);
    assert_eq!((conflicts, waited >= 0.02), (1.0, true));
    let id = scene.connection("idle")["id"].take();
    let line = scene.node.wait_for_line(&format!("connection {id} has held the write lock"));
    assert!(line.ends_with("database app: INSERT INTO t VALUES(?)"), "{line}");
    let said = wait_for("a degraded cluster", || {
        thread::park_timeout(std::time::Duration::from_millis(500));
        let status = scene.command("status", &[]).output().unwrap();
        if status.status.code() == Some(1) { Ok(text(&status.stdout)) } else { Err(text(&status.stdout)) }
    });
    assert!(said.contains(&format!("connection {id} (idle) has blocked writers of app")), "{said}");
    assert!(said.ends_with(": INSERT INTO t VALUES(?)\n"), "{said}");
    holder.execute("COMMIT").unwrap();
    scene.node.wait_for_line(&format!("connection {id} released the write lock"));
    assert!(quiet(&scene.command("status", &[]).output().unwrap()).ends_with("healthy\n"));
}

#[test]
fn without_statistics_connections_are_listed_without_texts() {
    let scene = Scene::with_table(&[("LIBDQLITE_STATEMENT_STATISTICS", "0")]);
    let _holder = scene.client("BEGIN IMMEDIATE");
    let top = scene.top();
    let holder = scene.connection("idle");
    assert!(top["statistics"] == false && top["statements"][0].is_null(), "{top}");
    assert!(holder["holds_lock"] == true && holder["sql"].is_null(), "{holder}");
}

#[test]
fn a_limited_certificate_sees_and_cancels_nothing_and_still_gets_the_status() {
    let place = TempDir::new().unwrap();
    let path = |name: &str| place.path().join(name).to_str().unwrap().to_owned();
    for options in [&["127.0.0.1"][..], &["--client", "web", "--database", "app"]] {
        let made = run(&[&["certificate", "--dir", &path("")], options].concat());
        assert!(made.status.success(), "{made:?}");
    }
    let tls = |name: &str| [format!("--cert={}.crt", path(name)), format!("--key={}.key", path(name))];
    let mut server = program();
    server.args(tls("1"));
    let node =
        Node::start_as(server, &place.path().join("data"), &["--address", &address(), "--new-cluster"]);
    let ask = |name, words: &[&str]| {
        program().args(words).args(["--servers", &node.address]).args(tls(name)).output().unwrap()
    };
    quiet(&ask("1", &["top"]));
    quiet(&ask("web", &["status"]));
    for words in [&["top"][..], &["cancel", "1"]] {
        let refused = ask("web", words);
        assert!(!refused.status.success() && text(&refused.stderr).contains("not authorized"), "{refused:?}");
    }
}

/// A tmux server of the test's own.
struct Tmux(TempDir);

impl Tmux {
    fn run(&self, words: &[&str]) -> std::io::Result<String> {
        let output = Command::new("tmux")
            .args(["-f", "/dev/null", "-S"])
            .arg(self.0.path().join("socket"))
            .args(words)
            .env("SHELL", "/bin/sh")
            .output()?;
        Ok(text(&output.stdout) + &text(&output.stderr))
    }

    /// Presses the keys, and waits for a screen that has these texts in this order.
    fn press(&self, keys: &[&str], expected: &[&str]) {
        self.run(&[&["send-keys", ""], keys].concat()).unwrap();
        wait_for(&expected.join(", "), || {
            let screen = self.run(&["capture-pane", "-p"]).unwrap();
            expected
                .iter()
                .try_fold(screen.as_str(), |rest, part| Some(rest.split_once(part)?.1))
                .map(drop)
                .ok_or(screen)
        });
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        drop(self.run(&["kill-server"]));
    }
}

#[test]
#[cfg_attr(not(feature = "screen"), ignore = "top prints once")]
fn the_screen_refreshes_sorts_survives_its_node_and_restores_the_terminal() {
    let mut scene = Scene::with_table(&[]);
    let tmux = Tmux(TempDir::new().unwrap());
    let script = format!(
        "before=$(stty -g); '{}' top --timeout 1 --servers {} && [ $(stty -g) = $before ] && echo restored; sleep 60",
        env!("CARGO_BIN_EXE_dqlite-node"),
        scene.node.address
    );
    if let Err(error) = tmux.run(&["new-session", "-d", "-x", "140", "-y", "40", &script]) {
        return skip("top in a terminal", &format!("tmux: {error}"));
    }
    tmux.press(&[], &["by total", "CONFLICTS", "CREATE TABLE t(a)"]);
    let mut client = scene.client("INSERT INTO t VALUES(1), (2), (3)");
    (0..2).for_each(|_| drop(client.query("SELECT 7").unwrap()));
    client.execute("BEGIN IMMEDIATE").unwrap();
    tmux.press(&["c"], &["by calls", "idle", "BEGIN IMMEDIATE", "SELECT ?", "INSERT"]);
    tmux.press(&["r", "Down"], &["by rows", "INSERT", "SELECT ?", "rows=3"]);
    tmux.press(&["Space", "Right"], &["PAUSED", "by wait"]);
    tmux.run(&["resize-window", "-x", "80", "-y", "24"]).unwrap();
    tmux.press(&["Space", "t"], &["MEAN  DATABASE", "q quit"]);
    let names: Vec<_> = (0..150).map(|number| format!("a AS c{number}")).collect();
    drop(client.query(&format!("SELECT {} FROM t AS the_end", names.join(", "))).unwrap());
    tmux.run(&["resize-window", "-x", "80", "-y", "16"]).unwrap();
    tmux.press(&["Up"], &["idle", "SELECT a AS c0"]);
    tmux.press(&["Enter"], &["SELECT a AS c0", "lines 1-13 of"]);
    tmux.press(&["PageDown", "PageDown"], &["c149", "the_end"]);
    tmux.press(&["PageUp"], &["SELECT a AS c0", "lines 1-13 of"]);
    tmux.press(&["Enter"], &["MEAN  DATABASE"]);
    scene.node.signal("STOP");
    tmux.press(&[], &["out of date by"]);
    scene.node.signal("CONT");
    tmux.press(&[], &["by total\n\n"]);
    scene.node.signal("KILL");
    scene.node.wait();
    tmux.press(&[], &["out of date"]);
    let _node = Node::start(&scene.node.directory, &[]);
    tmux.press(&[], &["active connections: 0"]);
    tmux.press(&["q"], &["restored"]);
}
