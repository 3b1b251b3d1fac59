//! Where backups go and where restores read: sources stay as they are.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

use super::files::{content, create, open, served, text};
use super::names;
use crate::manage::{first, on, refused, sql, stderr, stdout};
use crate::support::{Node, address, run, skip};

const PROGRAM: &str = env!("CARGO_BIN_EXE_dqlite-node");

fn restore(data: &Path, source: &str) -> Output {
    run(&["restore", "--new", text(data), "--address", &address(), source])
}

/// A script of the shell, in which `$0` is the program.
fn shell(wrapper: &[&str], script: &str, directory: &Path) -> Output {
    let mut command = Command::new("env");
    command.args(wrapper).args(["sh", "-ec", script, PROGRAM]).current_dir(directory);
    command.stdin(Stdio::null()).output().unwrap()
}

fn state(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    names(directory).into_iter().map(|name| (name.clone(), fs::read(directory.join(name)).unwrap())).collect()
}

#[test]
fn sources_in_any_state_give_what_was_committed_and_stay_as_they_are() {
    let place = TempDir::new().unwrap();
    let at = |name: &str| place.path().join(name);
    let shelf = at("shelf ?#%");
    let rows = "CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(50000))";
    fs::create_dir(&shelf).unwrap();
    create(&at("expected"), rows);
    create(&shelf.join("closed"), &format!("PRAGMA journal_mode = WAL; {rows}"));
    let uncommitted = "PRAGMA cache_size = 1; BEGIN; UPDATE t SET a = randomblob(500000)";
    for (name, mode, endings) in [
        ("log", "WAL", &["", "-wal"][..]),
        ("crashed", "WAL", &["", "-wal", "-shm"]),
        ("hot", "DELETE", &["", "-journal"]),
    ] {
        let writer = open(&at(name));
        writer.execute_batch(&format!("PRAGMA journal_mode = {mode}; {rows}; {uncommitted}")).unwrap();
        for ending in endings {
            fs::copy(at(&format!("{name}{ending}")), shelf.join(format!("{name}{ending}"))).unwrap();
        }
    }
    let before = state(&shelf);
    let live = open(&at("live"));
    live.execute_batch(&format!("PRAGMA journal_mode = WAL; {rows}; {uncommitted}")).unwrap();
    let data = at("data");
    let source = format!("live={}", at("live").display());
    let output = run(&["restore", "--new", text(&data), "--address", &address(), text(&shelf), &source]);
    assert!(stdout(&output).starts_with("5 databases") && stderr(&output).is_empty(), "{output:?}");
    assert!(state(&shelf) == before, "{:?}", names(&shelf));
    let node = Node::start(&data, &[]);
    for name in ["closed", "log", "crashed", "hot", "live"] {
        assert!(served(&node, name, &at("scratch")) == content(&at("expected")), "{name}");
    }
}

#[test]
fn reserved_bytes_are_dropped() {
    let place = TempDir::new().unwrap();
    let [file, data, scratch] = ["file", "data", "scratch"].map(|name| place.path().join(name));
    create(&file, "PRAGMA user_version = 1");
    let mut empty = fs::read(&file).unwrap();
    empty[20] = 12;
    empty[105..107].copy_from_slice(&(4096_u16 - 12).to_be_bytes());
    fs::write(&file, empty).unwrap();
    create(&file, "CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(randomblob(20000)), (1)");
    stdout(&restore(&data, &format!("app={}", file.display())));
    assert!(served(&Node::start(&data, &[]), "app", &scratch) == content(&file));
    assert_eq!((fs::read(&file).unwrap()[20], fs::read(&scratch).unwrap()[20]), (12, 0));
}

#[test]
fn the_newest_backup_of_a_collection_is_restored() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let at = |name: &str| place.path().join(name);
    fs::create_dir_all(at("nightly/2020-01-02T030405Z")).unwrap();
    create(&at("nightly/2020-01-02T030405Z/app"), "CREATE TABLE older(a)");
    sql(&node, "CREATE TABLE newer(a)");
    stdout(&on(&node, "backup", &["--all", text(&at("nightly")), "--keep", "14"]));
    fs::create_dir(at("nightly/.unfinished")).unwrap();
    let output = restore(&at("data"), text(&at("nightly")));
    assert!(stderr(&output).contains(names(&at("nightly")).last().unwrap()), "{output:?}");
    sql(&Node::start(&at("data"), &[]), "SELECT * FROM newer");

    fs::create_dir(at("nightly/9020-01-02T030405Z")).unwrap();
    assert!(refused(&restore(&at("none"), text(&at("nightly")))).contains("is in the future"));
    create(&at("nightly/app"), "CREATE TABLE t(a)");
    assert!(refused(&restore(&at("none"), text(&at("nightly")))).contains("found both"));
}

#[test]
fn a_directory_that_exists_is_kept_and_half_a_backup_in_it_is_refused() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let volume = place.path().join("volume");
    sql(&node, "CREATE TABLE t(a)");
    for left in ["lost+found", ".unfinished/of-a-killed-run"] {
        fs::create_dir_all(volume.join(left)).unwrap();
    }
    let inode = fs::metadata(&volume).unwrap().ino();
    stdout(&on(&node, "backup", &["--all", text(&volume)]));
    assert_eq!(names(&volume), [".manifest", "app", "lost+found"]);
    assert_eq!(fs::metadata(&volume).unwrap().ino(), inode);
    assert!(refused(&on(&node, "backup", &["--all", text(&volume)])).contains("found one with files"));
    assert!(stdout(&restore(&place.path().join("data"), text(&volume))).starts_with("1 databases"));
    fs::create_dir(volume.join(".unfinished")).unwrap();
    assert!(
        refused(&restore(&place.path().join("none"), text(&volume))).contains("expected a complete backup")
    );
}

#[test]
fn a_backup_goes_to_a_mount_point_and_a_restore_reads_a_read_only_one() {
    let place = TempDir::new().unwrap();
    let namespace = ["unshare", "-rm"];
    let mount = "mount -t tmpfs none volume";
    fs::create_dir(place.path().join("volume")).unwrap();
    if !shell(&namespace, mount, place.path()).status.success() {
        return skip("backup to a mount point", "no mount namespace can be made");
    }
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a)");
    create(&place.path().join("wal"), "PRAGMA journal_mode = WAL; CREATE TABLE t(a)");
    let script = format!(
        "{mount}; \"$0\" backup --servers {} --all volume; cp wal volume; mount -o remount,bind,ro volume
         \"$0\" restore --new data --address a:1 volume",
        node.address
    );
    assert!(stdout(&shell(&namespace, &script, place.path())).starts_with("1 databases\n2 databases"));
}

#[test]
fn more_databases_are_restored_than_files_can_be_open() {
    let place = TempDir::new().unwrap();
    let one = place.path().join("one");
    let backup = place.path().join("backup");
    create(&one, "CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    fs::create_dir(&backup).unwrap();
    (0..300).for_each(|number| fs::hard_link(&one, backup.join(number.to_string())).unwrap());
    let script = format!("ulimit -n 64; \"$0\" restore --new data --address {} backup", address());
    assert!(stdout(&shell(&[], &script, place.path())).starts_with("300 databases"));
    let node = Node::start(&place.path().join("data"), &[]);
    assert_eq!(stdout(&on(&node, "sql", &["--format", "csv", "299", "SELECT a FROM t"])), "a\n1\n");
}

#[test]
fn nothing_of_a_schema_is_evaluated() {
    let place = TempDir::new().unwrap();
    let file = place.path().join("file");
    let data = place.path().join("data");
    // Each column doubles the work of the one before, and the index fails on the row.
    let columns: String = (1..60).map(|at| format!(", c{at} AS (c{0} + c{0}) NOT NULL", at - 1)).collect();
    create(&file, &format!(
        "PRAGMA page_size = 512; CREATE TABLE t(c0); CREATE INDEX i ON t(c0); INSERT INTO t VALUES(1); PRAGMA writable_schema = ON;
         UPDATE sqlite_schema SET sql = 'CREATE TABLE t(c0{columns})' WHERE name = 't';
         UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON t(zeroblob(c0 << 40))' WHERE name = 'i'"
    ));
    let output = restore(&data, &format!("app={}", file.display()));
    assert_eq!((output.status.code(), stderr(&output)), (Some(0), String::new()));
}

/// Runs a statement on a database whose name has seven bytes. The client library takes only names in UTF-8.
fn execute(node: &Node, name: &[u8; 7], sql: &str) {
    let message = |kind: u8, mut body: Vec<u8>| {
        body.resize((body.len() + 1).next_multiple_of(8), 0);
        [&u32::try_from(body.len() / 8).unwrap().to_le_bytes()[..], &[kind, 0, 0, 0], &body].concat()
    };
    let open = message(3, [&name[..], &[0; 9]].concat());
    let exec = message(8, [&[0; 8], sql.as_bytes()].concat());
    let mut stream = TcpStream::connect(&node.address).unwrap();
    let mut answers = [0; 40];
    stream.write_all(&[&1_u64.to_le_bytes()[..], &open, &exec].concat()).unwrap();
    stream.read_exact(&mut answers).unwrap();
    assert_eq!((answers[4], answers[20]), (4, 6), "{}", answers.escape_ascii());
}

#[test]
fn names_that_are_not_utf_8_come_back() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let backup = place.path().join("backup");
    let data = place.path().join("data");
    let databases = [(b"latin-\xe4", "a"), (b"latin-\xf6", "o")];
    databases.iter().for_each(|(name, table)| execute(&node, name, &format!("CREATE TABLE {table}(a)")));
    assert_eq!(stdout(&on(&node, "backup", &["--all", text(&backup)])), "2 databases\n");
    stdout(&restore(&data, text(&backup)));
    let node = Node::start(&data, &[]);
    // It leads by then.
    sql(&node, "SELECT 1");
    databases.iter().for_each(|(name, table)| execute(&node, name, &format!("DROP TABLE {table}")));
}

#[test]
fn progress_is_shown_on_a_terminal_and_nowhere_else() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a)");
    for (arguments, stage) in [
        (format!("backup --servers {} app file", node.address), "backing up ["),
        (format!("backup --servers {} --all all-$TRY", node.address), "backing up ["),
        (format!("load --servers {} new-$TRY file", node.address), "sending ["),
        ("restore --new data-$TRY --address a:1 app=file".to_owned(), "checking ["),
        ("check data-$TRY".to_owned(), "checking ("),
    ] {
        let piped = shell(&["TRY=1", "TERM=xterm"], &format!("\"$0\" {arguments}"), place.path());
        assert_eq!((piped.status.code(), stderr(&piped)), (Some(0), String::new()));
        let script = format!("script -qec \"'$0' {arguments}\" /dev/null");
        let shown = stdout(&shell(&["TRY=2", "TERM=xterm", "SHELL=/bin/sh"], &script, place.path()));
        assert!(shown.contains(stage), "{arguments}: {shown:?}");
    }
}
