//! Nodes on disks that are full, or fail.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Node, address, program, run, wait_for};
use tempfile::TempDir;

/// A disk that refuses what the first byte of a file says: see `tests/system/crash/shim.c`.
struct Disk {
    shim: PathBuf,
    fault: PathBuf,
}

impl Disk {
    fn new(place: &Path) -> Self {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/system/crash/shim.c");
        let disk = Self { shim: place.join("shim.so"), fault: place.join("fault") };
        compile(&source, &disk.shim);
        disk.refuse(b'-');
        disk
    }

    /// The node has the file mapped: it must stay the same one.
    fn refuse(&self, what: u8) {
        let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(&self.fault).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[what; 1], 0).unwrap();
        file.set_len(16).unwrap();
    }

    fn program(&self) -> Command {
        let mut program = program();
        program.env("LD_PRELOAD", &self.shim).env("FAULT_FILE", &self.fault);
        program
    }
}

/// In place of a disk that keeps a thread of the library for ever: the thread that stops the node never sees one end.
const STUCK: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <string.h>
#include <unistd.h>
int pthread_join(pthread_t thread, void **result)
{
    int (*join)(pthread_t, void **) = dlsym(RTLD_NEXT, "pthread_join");
    char name[16] = "";
    pthread_getname_np(pthread_self(), name, sizeof name);
    while (strcmp(name, "dqlite-end") == 0)
        pause();
    return join(thread, result);
}
"#;

/// Makes a library that a program loads before all others.
fn compile(source: &Path, library: &Path) {
    let mut compiler = Command::new("gcc");
    compiler.args(["-std=gnu2x", "-shared", "-fPIC", "-o"]).args([library, source]).arg("-ldl");
    assert!(compiler.status().unwrap().success());
}

#[test]
fn a_node_that_gave_up_and_cannot_even_stop_is_started_again() {
    let place = TempDir::new().unwrap();
    let disk = Disk::new(place.path());
    let [source, stuck] = ["stuck.c", "stuck.so"].map(|name| place.path().join(name));
    fs::write(&source, STUCK).unwrap();
    compile(&source, &stuck);
    let mut program = disk.program();
    program.env("LD_PRELOAD", format!("{} {}", disk.shim.display(), stuck.display()));
    let mut node =
        Node::start_as(program, &place.path().join("1"), &["--new-cluster", "--address", &address()]);
    disk.refuse(b's');
    // A write: its answer never comes, or is a failure.
    let sql = run(&["sql", "--timeout", "1", "--servers", &node.address, "app", "CREATE TABLE t(a)"]);
    assert!(!sql.status.success());
    node.wait_for_line("the node gave up");
    node.wait_for_line("did not stop in time");
    assert_eq!(node.wait(), Some(1));
}

#[test]
fn a_node_whose_disk_fails_ends_and_says_why() {
    let place = TempDir::new().unwrap();
    let disk = Disk::new(place.path());
    let options = ["--new-cluster", "--address", &address()];
    let mut node = Node::start_as(disk.program(), &place.path().join("1"), &options);
    disk.refuse(b's');
    // A new member is an entry of the log, which cannot be synced.
    let data = place.path().join("2");
    let joined = run(&["--data", data.to_str().unwrap(), "--join", &node.address, "--address", &address()]);
    assert!(!joined.status.success());
    let line = node.wait_for_line("the node gave up");
    assert!(line.contains("the log could not be written"), "{line}");
    assert_eq!(node.wait(), Some(1));
}

#[test]
fn a_removed_node_whose_disk_is_full_is_not_started_again_either() {
    let place = TempDir::new().unwrap();
    let disk = Disk::new(place.path());
    let first = Node::start(&place.path().join("1"), &["--new-cluster", "--address", &address()]);
    let options = ["--join", &first.address, "--address", &address()];
    let mut second = Node::start_as(disk.program(), &place.path().join("2"), &options);
    first.wait_for_roles(2, 0);
    disk.refuse(b'n');
    let removed = run(&["remove", "--servers", &first.address, &second.address]);
    assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
    second.wait_for_line("do not start the node again");
    assert_eq!(second.wait(), Some(3));
}

#[test]
fn a_node_comes_back_on_a_full_disk() {
    let place = TempDir::new().unwrap();
    let disk = Disk::new(place.path());
    let first = Node::start(&place.path().join("1"), &["--new-cluster", "--address", &address()]);
    let join = |name: &str, program| {
        Node::start_as(
            program,
            &place.path().join(name),
            &["--join", &first.address, "--address", &address()],
        )
    };
    let second = join("2", disk.program());
    let _third = join("3", program());
    first.wait_for_roles(3, 0);
    let directory = second.directory.clone();
    second.stop();
    // The list of members that it has written is an old one now.
    let _fourth = join("4", program());
    disk.refuse(b'n');
    let _again = Node::start_as(disk.program(), &directory, &[]);
}

#[test]
fn options_that_were_changed_on_a_full_disk_are_kept_when_there_is_room() {
    let place = TempDir::new().unwrap();
    let disk = Disk::new(place.path());
    let directory = place.path().join("1");
    let own = address();
    Node::start(&directory, &["--new-cluster", "--address", &own]).stop();
    disk.refuse(b'n');
    let node = Node::start_as(disk.program(), &directory, &["--pages", "read"]);
    let kept = || fs::read_to_string(directory.join("dqlite-node.toml")).unwrap().contains("pages");
    assert!(!kept());
    disk.refuse(b'-');
    wait_for("the options", || if kept() { Ok(()) } else { Err("the old ones".to_owned()) });
    node.stop();
}

#[test]
fn a_full_disk_gets_no_half_of_a_node() {
    let place = TempDir::new().unwrap();
    let disk = Disk::new(place.path());
    let data = place.path().join("1");
    let own = address();
    let database = place.path().join("app.db");
    let data_text = data.to_str().unwrap();
    rusqlite::Connection::open(&database).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
    let source = format!("app={}", database.display());
    disk.refuse(b'n');
    for arguments in [
        &["--new-cluster", "--address", &own, "--data", data_text][..],
        &["restore", "--new", data_text, "--address", &own, &source],
    ] {
        let output = disk.program().args(arguments).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.lines().count() == 1, "{text}");
        assert!(text.contains("space") || text.contains("disk is full"), "{text}");
        assert!(!data.exists());
    }
}
