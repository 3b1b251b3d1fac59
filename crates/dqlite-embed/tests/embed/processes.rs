//! Tests that need another process. Each runs itself again, and takes the other part there.
#![expect(unsafe_code, reason = "the standard library cannot fork")]

use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, io, thread};

use dqlite::admin::ProcessMutex;
use dqlite_embed::Node;
use rusqlite::{Connection, ffi};
use tempfile::tempdir;

use crate::support::{LIMIT, address, insert, open, rows, start, wait_until};

const PLACE: &str = "DQLITE_TEST_EMBED_PLACE";

/// The test's folder, if this is the other process.
fn other_part() -> Option<PathBuf> {
    env::var_os(PLACE).map(PathBuf::from)
}

fn spawn(place: &Path) -> Child {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", thread::current().name().unwrap()]);
    command.env(PLACE, place).env("LIBDQLITE_TRACE", "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn assert_passes_silently(child: Child) {
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}

/// Returns when the first process closes the pipe, or ends.
fn wait_for_test() {
    io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

/// Runs `body` in a child.
fn fork(body: impl FnOnce()) -> libc::pid_t {
    // SAFETY: the process has one test, and the node has fork handlers.
    unsafe {
        match libc::fork() {
            0 => libc::_exit(catch_unwind(AssertUnwindSafe(body)).is_err().into()),
            child => child,
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_node_without_an_address_opens_no_port_and_leaves_the_process_alone() {
    use std::os::unix::fs::MetadataExt;

    let Some(place) = other_part() else { return assert_passes_silently(spawn(tempdir().unwrap().path())) };
    let read = |name: &str| fs::read_to_string(format!("/proc/thread-self/{name}")).unwrap_or_default();
    let settings = || {
        let is_of_signals =
            |line: &&str| ["SigCgt", "SigIgn", "SigBlk"].iter().any(|it| line.starts_with(it));
        read("status").lines().filter(is_of_signals).collect::<String>() + &read("limits")
    };
    let network_sockets = || {
        let tables = ["net/tcp", "net/tcp6", "net/udp", "net/udp6"].map(read).concat();
        let inodes: Vec<_> = tables.lines().filter_map(|line| line.split_whitespace().nth(9)).collect();
        let targets =
            fs::read_dir("/proc/self/fd").unwrap().filter_map(|it| it.unwrap().path().read_link().ok());
        targets.filter(|it| inodes.iter().any(|inode| *it == Path::new(&format!("socket:[{inode}]")))).count()
    };
    // The C library sets a handler of its own with the first thread.
    thread::spawn(|| ()).join().unwrap();
    let before = (settings(), network_sockets());
    let node = start(Node::builder(place.join("data")));
    let db = open(&node);
    insert(&db, 1);
    assert_eq!((settings(), network_sockets()), before);
    for name in ["data", "data/dqlite-embed", &format!("data/{}", dqlite_formats::cluster::names::ACCESS)] {
        assert_eq!(place.join(name).metadata().unwrap().mode() & 0o077, 0, "{name}");
    }
    let _public = start(Node::builder(place.join("public")).address(address()));
    wait_until(|| network_sockets() > before.1);
    assert!(crate::support::record_log(), "the logger is the program's choice");
}

#[test]
fn a_second_process_attaches_and_takes_over_when_the_first_stops() {
    if let Some(place) = other_part() {
        let node = start(Node::builder(place.join("data")));
        insert(&open(&node), 1);
        fs::write(place.join("started"), "").unwrap();
        wait_for_test();
        return assert_eq!(rows(&open(&node)), [1, 2]);
    }
    let place = tempdir().unwrap();
    let first = spawn(place.path());
    wait_until(|| place.path().join("started").exists());
    let node = start(Node::builder(place.path().join("data")));
    let db = open(&node);
    insert(&db, 2);
    assert!(node.is_attached());
    assert_passes_silently(first);
    insert(&db, 3);
    assert_eq!(rows(&db), [1, 2, 3]);
    wait_until(|| !node.is_attached());
}

#[test]
fn a_killed_process_is_replaced_although_its_forked_child_lives_on() {
    if let Some(place) = other_part() {
        let _node = start(Node::builder(place.join("data")).address(address()).option("metrics", address()));
        fs::write(place.join("started"), "").unwrap();
        wait_until(|| place.join("connected").exists());
        fork(|| {
            fs::write(place.join("forked"), "").unwrap();
            wait_for_test();
        });
        return wait_for_test();
    }
    let place = tempdir().unwrap();
    let mut first = spawn(place.path());
    let _keeps_the_child = first.stdin.take();
    wait_until(|| place.path().join("started").exists());
    let node = start(Node::builder(place.path().join("data")));
    let db = open(&node);
    let members = node.members().unwrap();
    insert(&db, 1);
    fs::write(place.path().join("connected"), "").unwrap();
    wait_until(|| place.path().join("forked").exists());
    first.kill().unwrap();
    first.wait().unwrap();
    wait_until(|| !node.is_attached());
    insert(&db, 2);
    assert_eq!((rows(&db), node.members().unwrap()), (vec![1, 2], members));
}

#[test]
fn in_a_forked_child_the_handle_is_only_a_client() {
    let Some(place) = other_part() else { return assert_passes_silently(spawn(tempdir().unwrap().path())) };
    let mut handle = Some(start(Node::builder(&place)));
    let child = fork(|| {
        let node = handle.take().unwrap();
        assert!(node.is_attached() && node.health().unwrap().is_ready);
        insert(&open(&node), 1);
        node.stop().unwrap();
        assert!(start(Node::builder(&place)).is_attached());
    });
    let node = handle.unwrap();
    let mut status = -1;
    // SAFETY: the pointer is valid.
    wait_until(|| unsafe { libc::waitpid(child, &raw mut status, libc::WNOHANG) } == child);
    assert_eq!(status, 0);
    insert(&open(&node), 2);
    assert_eq!(rows(&open(&node)), [1, 2]);
    assert!(!node.is_attached());
}

/// Forks while another thread is inside `with_lock`, which the child then calls too.
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn assert_child_gets(with_lock: impl Fn(&dyn Fn()) + Sync) {
    let (locked, is_locked) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(|| {
            with_lock(&|| {
                locked.send(()).unwrap();
                // A fork that comes later passes too.
                dqlite_wire::pause(Duration::from_millis(100));
            });
        });
        is_locked.recv().unwrap();
        let child = fork(|| {
            // SAFETY: it only ends a child that hangs.
            unsafe { libc::alarm(LIMIT.as_secs().try_into().unwrap()) };
            with_lock(&|| ());
            Connection::open_in_memory().unwrap().execute_batch("CREATE TABLE t AS SELECT random()").unwrap();
        });
        let mut status = -1;
        // SAFETY: the pointer is valid.
        assert_eq!((unsafe { libc::waitpid(child, &raw mut status, 0) }, status), (child, 0));
    });
}

#[test]
fn a_forked_child_gets_the_locks_that_other_threads_had() {
    static OF_LIBRARY: ProcessMutex<()> = ProcessMutex::new(());
    let Some(place) = other_part() else { return assert_passes_silently(spawn(tempdir().unwrap().path())) };
    let node = start(Node::builder(&place));
    for id in [
        ffi::SQLITE_MUTEX_STATIC_MEM,
        ffi::SQLITE_MUTEX_STATIC_MAIN,
        ffi::SQLITE_MUTEX_STATIC_PRNG,
        ffi::SQLITE_MUTEX_STATIC_VFS1,
    ] {
        // SAFETY: a static mutex, which the same thread leaves.
        assert_child_gets(|meanwhile| unsafe {
            let mutex = ffi::sqlite3_mutex_alloc(id);
            ffi::sqlite3_mutex_enter(mutex);
            meanwhile();
            ffi::sqlite3_mutex_leave(mutex);
        });
    }
    assert_child_gets(|meanwhile| {
        let _held = OF_LIBRARY.lock();
        meanwhile();
    });
    assert_child_gets(|meanwhile| {
        let _held = std::iter::repeat_with(dqlite_vfs_core::try_hold_for_fork).flatten().next();
        meanwhile();
    });
    assert_child_gets(|meanwhile| {
        let _held = dqlite_os::resolver::hold_for_fork();
        meanwhile();
    });
    insert(&open(&node), 1);
}
