//! Nodes as processes of their own, on this machine.
#![allow(dead_code, reason = "each test program uses a part")]

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// How long a test waits for anything before it fails.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The program under test.
pub fn program() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dqlite-node"));
    command.env("LIBDQLITE_SERVER_REFRESH_MS", "100").stdin(Stdio::null());
    command
}

/// Reports a test that this machine cannot run, through `tools/skip`. Fails if CI does not accept the skip.
pub fn skip(what: &str, reason: &str) {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/skip");
    let status = Command::new(program).args([what, reason]).status().unwrap();
    assert!(status.success(), "skipped {what}: {reason}");
}

/// A free address that no other test is given while this process runs, even if nothing listens there.
///
/// The port is below the kernel's ephemeral range, so no outgoing connection takes it. An abstract socket
/// reserves it among test processes; the Python harness uses the same names.
pub fn address() -> String {
    const PORTS: Range<u32> = 12_000..30_000;
    static RESERVED: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());
    // A random start: a port that another process has just released may still be named in its nodes' retries.
    let skipped = usize::from(u16::try_from(RandomState::new().hash_one(()) % 18_000).unwrap());
    let free = PORTS.cycle().skip(skipped).take(PORTS.len()).find_map(|port| {
        let name = SocketAddr::from_abstract_name(format!("dqlite-test-port-{port}")).unwrap();
        let reservation = UnixListener::bind_addr(&name).ok()?;
        let address = format!("127.0.0.1:{port}");
        TcpListener::bind(&address).ok()?;
        RESERVED.lock().unwrap().push(reservation);
        Some(address)
    });
    free.expect("no free port")
}

pub fn run(arguments: &[&str]) -> Output {
    program().args(arguments).output().unwrap()
}

/// Waits until `check` holds; its error says what is missing.
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        match check() {
            Ok(found) => return found,
            Err(text) if Instant::now() > end => panic!("{what}: {text}"),
            Err(_) => std::thread::park_timeout(Duration::from_millis(20)),
        }
    }
}

/// A node that runs, killed at the end of the test.
pub struct Node {
    pub directory: PathBuf,
    pub address: String,
    process: Child,
    lines: Receiver<String>,
}

impl Node {
    /// Starts the program with these options beside --data, and waits until it serves.
    pub fn start(directory: &Path, options: &[&str]) -> Self {
        Self::start_as(program(), directory, options)
    }

    /// As [`Self::start`], with an environment for the program.
    pub fn start_as(program: Command, directory: &Path, options: &[&str]) -> Self {
        let mut node = Self::spawn(program, directory, options);
        let line = node.wait_for_line(" serves at ");
        node.address = line.rsplit(' ').next().unwrap().to_owned();
        node
    }

    /// As [`Self::start_as`], without waiting.
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    pub fn spawn(mut program: Command, directory: &Path, options: &[&str]) -> Self {
        let mut process =
            program.arg("--data").arg(directory).args(options).stderr(Stdio::piped()).spawn().unwrap();
        let (report, lines) = channel();
        let output = BufReader::new(process.stderr.take().unwrap());
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| report.send(line))
        });
        Self { directory: directory.to_owned(), address: String::new(), process, lines }
    }

    /// The next line with this text.
    pub fn wait_for_line(&self, part: &str) -> String {
        let mut before = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(PATIENCE) {
            if line.contains(part) {
                return line;
            }
            before.push(line);
        }
        panic!("'{part}' expected from {}, found {before:?}", self.directory.display());
    }

    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args(["-s", name, &self.process.id().to_string()]).status();
        assert!(sent.unwrap().success());
    }

    /// Waits for the end; returns the exit status.
    pub fn wait(&mut self) -> Option<i32> {
        let end = wait_for("the end of the program", || {
            self.process.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
        });
        end.code()
    }

    pub fn stop(mut self) {
        self.signal("TERM");
        assert_eq!(self.wait(), Some(0));
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the node's list of members has this many of each role.
    pub fn wait_for_roles(&self, voters: usize, standbys: usize) {
        wait_for("the roles", || {
            let list =
                fs::read_to_string(self.directory.join("node-store")).map_err(|error| error.to_string())?;
            let found = ["voter", "standby"].map(|role| list.lines().filter(|line| *line == role).count());
            if found == [voters, standbys] { Ok(()) } else { Err(list) }
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
