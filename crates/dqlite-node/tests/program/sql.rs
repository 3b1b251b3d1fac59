//! `dqlite-node sql` on a node that the program itself runs.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::support::{Node, address, program};
use tempfile::TempDir;

mod cancel;
mod dump;
mod import;
mod notation;
mod output;
mod round_trip;
mod scripts;
mod terminal;
mod top;

/// A node, and a working directory for the commands.
struct Scene {
    node: Node,
    place: TempDir,
}

impl Scene {
    fn new() -> Self {
        let place = TempDir::new().unwrap();
        let node = Node::start(&place.path().join("data"), &["--address", &address(), "--new-cluster"]);
        Self { node, place }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.place.path().join(name);
        fs::write(&path, content).unwrap();
        path
    }

    fn command(&self, subcommand: &str, arguments: &[&str]) -> Command {
        let mut command = program();
        command.args([subcommand, "--servers", &self.node.address]).args(arguments).current_dir(&self.place);
        command
    }

    /// Runs statements on the database `app`.
    fn print(&self, format: &str, sql: &str) -> Output {
        self.command("sql", &["--format", format, "app", sql]).output().unwrap()
    }

    fn csv(&self, sql: &str) -> String {
        quiet(&self.print("csv", sql))
    }

    fn script(&self, database: &str, script: impl AsRef<[u8]>) -> Output {
        let script = File::open(self.write("script", script)).unwrap();
        self.command("sql", &["--format", "csv", database]).stdin(script).output().unwrap()
    }

    /// The error for an endless input that the shell command `source` writes, with little memory.
    fn refusal_of_endless(&self, source: &str, sql: Option<&str>) -> String {
        let line = format!("{source} | {{ ulimit -d 12000; exec \"$@\"; }}");
        let program = [env!("CARGO_BIN_EXE_dqlite-node"), "sql", "--servers", &self.node.address, "app"];
        refused(&Command::new("sh").args(["-c", &line, "sh"]).args(program).args(sql).output().unwrap())
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The output of a success without warnings.
#[track_caller]
fn quiet(output: &Output) -> String {
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    text(&output.stdout)
}

/// The output of a success with this warning.
#[track_caller]
fn warned(output: &Output, warning: &str) -> String {
    assert!(output.status.success() && text(&output.stderr).contains(warning), "{output:?}");
    text(&output.stdout)
}

#[track_caller]
fn refused(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    text(&output.stderr)
}

fn utf16(text: &str) -> Vec<u8> {
    "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}
