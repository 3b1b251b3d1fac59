//! What reaches a terminal, and the keys of the shell. `script` of util-linux provides the terminal.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::{Scene, quiet, refused, text};
use crate::support::{run, skip, wait_for};

const ENDLESS: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c)";

struct Shell {
    process: Child,
    screen: PathBuf,
    /// Bytes of the screen that were looked at.
    seen: usize,
}

impl Shell {
    fn start(scene: &Scene) -> Option<Self> {
        let screen = scene.write("screen", "");
        let mut command = Command::new("script");
        command.args(["-qefc", "exec \"$PROGRAM\" sql --servers \"$SERVER\" app", "/dev/null"]);
        command.envs([("PROGRAM", env!("CARGO_BIN_EXE_dqlite-node")), ("SERVER", &scene.node.address)]);
        command.envs([("TERM", "xterm"), ("SHELL", "/bin/sh")]).env("XDG_STATE_HOME", scene.place.path());
        let process = command.stdin(Stdio::piped()).stdout(File::create(&screen).unwrap()).spawn();
        let process =
            process.inspect_err(|error| skip("SQL shell in a terminal", &format!("script: {error}"))).ok()?;
        let mut shell = Self { process, screen, seen: 0 };
        shell.press("", "dqlite> ");
        Some(shell)
    }

    /// What is shown up to `end`.
    fn press(&mut self, keys: &str, end: &str) -> String {
        self.process.stdin.as_ref().unwrap().write_all(keys.as_bytes()).unwrap();
        let shown = wait_for(end, || {
            let shown = text(&fs::read(&self.screen).unwrap()[self.seen..]);
            shown.find(end).map(|at| shown[..at + end.len()].to_owned()).ok_or(shown)
        });
        self.seen += shown.len();
        shown
    }

    /// What is shown between the line and the next prompt.
    fn enter(&mut self, line: &str) -> String {
        self.press(&format!("{line}\r"), "\n");
        self.press("", "dqlite> ")
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn ctrl_c_stops_a_statement_and_the_session_goes_on() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(a)");
    let Some(mut shell) = Shell::start(&scene) else { return };
    shell.enter("CREATE TEMP TABLE kept AS SELECT 6 * 7 AS a;");
    for statement in ["SELECT count(*) FROM c", "SELECT x FROM c", "INSERT INTO t SELECT max(x) FROM c"] {
        shell.press(&format!("SELECT 4 * 1111; {ENDLESS} {statement};\r"), "4444");
        shell.press("\x03", "interrupted");
        shell.press("", "dqlite> ");
    }
    shell.press("SELECT 'dropped\r", "...> ");
    shell.press("\x03", "dqlite> ");
    assert!(shell.enter("SELECT a FROM kept;").contains("42"));
    assert_eq!(scene.csv("INSERT INTO t VALUES(1); SELECT a FROM t"), "a\n1\n", "the write lock is free");
    shell.enter("BEGIN;");
    shell.press("\x04", "the open transaction was rolled back");
    assert!(shell.process.wait().unwrap().success());
    let history = fs::read_to_string(scene.place.path().join("dqlite-node/history")).unwrap();
    assert!(history.contains("TABLE kept") && history.contains("BEGIN;"), "{history}");
}

#[test]
fn no_format_lets_control_characters_reach_a_terminal() {
    let scene = Scene::new();
    let red = "\x1b[31m\u{9b}31m\u{202e}";
    scene.csv(&format!("CREATE TABLE t(\n\"{red}\" NOT NULL); INSERT INTO t VALUES('{red}')"));
    assert_eq!(scene.csv("SELECT * FROM t"), format!("{red}\n{red}\n"), "a pipe gets them");
    let Some(mut shell) = Shell::start(&scene) else { return };
    assert!(shell.enter(".schema").contains("CREATE TABLE t(\r\n"));
    for format in ["table", "csv", "spreadsheet", "json"] {
        shell.enter(&format!(".format {format}"));
        for line in ["SELECT * FROM t;", ".schema", ".dump", "INSERT INTO t VALUES(NULL);"] {
            let shown = shell.enter(line);
            assert!(
                shown.contains("\\u{9b}31m\\u{202e}") && !shown.contains("\x1b[31m"),
                "{format}: {shown:?}"
            );
        }
    }
}

#[test]
fn names_in_errors_and_reports_stay_on_their_line() {
    let scene = Scene::new();
    let name = "x\x1b[31m\nmember\u{2028}    \u{202e}forged";
    let shown = "x\\u{1b}[31m\\nmember\\u{2028}    \\u{202e}forged";
    quiet(&scene.script(name, "CREATE TABLE t(a)"));
    let error = refused(&scene.print("csv", &format!("SELECT * FROM \"{name}\"")));
    assert_eq!(error, format!("dqlite-node: no such table: {shown}\n"));
    // A line feed would separate two servers.
    let status = text(&run(&["status", "--timeout", "1", "--servers", "127.0.0.1:\x1b[31m\x08x"]).stdout);
    assert!(status.contains("\\u{1b}[31m\\u{8}x") && !status.contains('\x1b'), "{status}");
    let directory = scene.node.directory.clone();
    scene.node.stop();
    let report = text(&run(&["check", directory.to_str().unwrap()]).stdout);
    assert!(report.contains(shown) && !report.contains('\x1b'), "{report}");
}

#[test]
fn the_shell_shows_how_much_a_large_transaction_has_changed() {
    let scene = Scene::new();
    let Some(mut shell) = Shell::start(&scene) else { return };
    shell.enter("BEGIN; CREATE TABLE t AS SELECT randomblob(70000000);");
    shell.press(&format!("{ENDLESS} SELECT count(*) FROM c;\r"), "app: a transaction has changed");
    shell.press("\x03", "interrupted");
    shell.press("", "dqlite> ");
    shell.press("\x04", "the open transaction was rolled back");
    assert!(shell.process.wait().unwrap().success());
}
