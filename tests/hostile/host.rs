//! A node in a process of its own, for requests that may kill it, or change state that the whole process
//! shares.

#![allow(unsafe_code, reason = "a program that uses SQLite beside the node")]

use std::ffi::{CStr, CString};
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use libsqlite3_sys as ffi;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tempfile::TempDir;

use crate::await_that;
use crate::support::client::Client;
use crate::support::node::TestNode;

/// The variable that makes this program the node's process; its value is the directory for files.
const PLACE: &str = "HOSTILE_SQL_PLACE";

static RUNNING: RwLock<()> = RwLock::new(());

/// For a test that takes all descriptors from this process: no [`Host`] exists while the result lives.
pub fn exclude_hosts() -> RwLockWriteGuard<'static, ()> {
    RUNNING.write().unwrap_or_else(PoisonError::into_inner)
}

/// A program with a node, which has chosen where its own SQLite puts temporary files.
pub struct Host {
    process: Child,
    place: TempDir,
    address: String,
    _running: RwLockReadGuard<'static, ()>,
}

impl Host {
    pub fn start() -> Self {
        let running = RUNNING.read().unwrap_or_else(PoisonError::into_inner);
        let place = TempDir::new().unwrap();
        for directory in ["data", "here", "elsewhere"] {
            std::fs::create_dir(place.path().join(directory)).unwrap();
        }
        let process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "host::the_process_of_a_node", "--nocapture"])
            .env(PLACE, place.path())
            .env("TMPDIR", place.path().join("data"))
            .current_dir(place.path().join("here"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let told = place.path().join("address");
        await_that("the node's process starts", || told.exists());
        let address = std::fs::read_to_string(told).unwrap();
        Self { process, place, address, _running: running }
    }

    pub fn client(&self, database: &str) -> Client {
        let client = Client::with_database(&self.address, database);
        client.set_patience(Duration::from_secs(60)).unwrap();
        client
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sets the limit of the process for descriptors.
    pub fn limit_descriptors(&self, count: u64) {
        let limit = Rlimit { current: Some(count), maximum: Some(count) };
        prlimit(Pid::from_raw(self.process.id().cast_signed()), Resource::Nofile, limit).unwrap();
    }

    /// A path outside of the data directory.
    pub fn elsewhere(&self, name: &str) -> String {
        self.place.path().join("elsewhere").join(name).to_str().unwrap().to_owned()
    }

    /// Checks that the process lives and serves others, and has written no file where it should not.
    #[track_caller]
    pub fn assert_unharmed(&mut self, by: &str) {
        assert_eq!(self.process.try_wait().unwrap(), None, "{by}: the process ended");
        let mut other = self.client("other");
        other.exec("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1)", &[]).assert_ok();
        for directory in ["here", "elsewhere"] {
            let found: Vec<_> = std::fs::read_dir(self.place.path().join(directory)).unwrap().collect();
            assert!(found.is_empty(), "{by}: {found:?}");
        }
    }

    /// Limits the process to so many bytes of memory more than it has now; `None` removes the limit.
    pub fn limit_memory(&self, more: Option<u64>) {
        let id = self.process.id();
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmSize:")).unwrap();
        let size = line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10;
        let current = more.map(|more| size + more);
        let pid = Pid::from_raw(id.cast_signed());
        prlimit(pid, Resource::As, Rlimit { current, maximum: None }).unwrap();
    }

    /// Ends the process, which checks that its own state is unchanged.
    pub fn end(mut self) {
        drop(self.process.stdin.take());
        let status = self.process.wait().unwrap();
        assert!(status.success(), "the program found something changed, see above: {status}");
    }
}

/// Not a test: the code of that process.
#[test]
fn the_process_of_a_node() {
    let Some(place) = std::env::var_os(PLACE) else { return };
    let place = Path::new(&place);
    let chosen = CString::new(place.join("data").to_str().unwrap()).unwrap();
    // SAFETY: the program's own variable, set before any other thread is there, to memory of SQLite's
    // allocator.
    unsafe { ffi::sqlite3_temp_directory = ffi::sqlite3_mprintf(c"%s".as_ptr(), chosen.as_ptr()) };
    let node = TestNode::start();
    std::fs::write(place.join("address.new"), node.address()).unwrap();
    std::fs::rename(place.join("address.new"), place.join("address")).unwrap();
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
    // SAFETY: no thread changes it now, or the test fails.
    let (directory, limits) = unsafe {
        let directory = ffi::sqlite3_temp_directory;
        assert!(!directory.is_null(), "the choice of a directory is gone");
        (CStr::from_ptr(directory), [ffi::sqlite3_soft_heap_limit64(-1), ffi::sqlite3_hard_heap_limit64(-1)])
    };
    assert_eq!((directory, limits), (chosen.as_c_str(), [0, 0]));
}
