//! Exports from the directories of stopped nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

use super::{first, on, sql, stderr, stdout};
use crate::support::{Node, address, program, skip};

fn export(directory: &Path, database: &str, file: &Path, more: &[&str]) -> Output {
    program().args(["export", "--from"]).arg(directory).arg(database).arg(file).args(more).output().unwrap()
}

/// Checks the exit status, and a part of the errors.
fn assert_says(output: &Output, part: &str) {
    assert!(output.status.code() == Some(1) && stderr(output).contains(part), "{part}: {output:?}");
}

fn position(output: &Output) -> u64 {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.split(" at position ").nth(1).unwrap().split([',', '\n']).next().unwrap().parse().unwrap()
}

/// The rows of `t` in a file that SQLite finds intact.
fn rows(file: &Path) -> i64 {
    let database = rusqlite::Connection::open(file).unwrap();
    let text = |sql| database.query_row(sql, [], |row| row.get::<_, String>(0)).unwrap();
    assert_eq!([text("PRAGMA integrity_check"), text("PRAGMA journal_mode")], ["ok", "delete"]);
    database.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).unwrap()
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Changes the first `text` in the first file of the directory that has it.
fn damage(directory: &Path, text: &[u8]) {
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        Some((path, bytes.windows(text.len()).position(|it| it == text)?))
    };
    let (path, at) = files(directory).into_iter().find_map(find).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"?", at as u64).unwrap();
}

#[test]
fn a_stopped_node_gives_each_state_of_its_log_and_stays_as_it_is() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let file = place.path().join("app.db");
    stdout(&on(&node, "sql", &["gone", "CREATE TABLE t(a)"]));
    stdout(&on(&node, "sql", &["gone", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"]));
    sql(&node, "CREATE TABLE t(a); CREATE TABLE big AS SELECT zeroblob(100000); DROP TABLE big; VACUUM");
    for value in ["first row", "second row", "third row"] {
        sql(&node, &format!("INSERT INTO t VALUES('{value}')"));
    }
    sql(&node, "DELETE FROM t");
    let directory = node.directory.clone();
    assert_says(&export(&directory, "app", &file, &[]), "is in use");
    node.stop();

    let before = files(&directory);
    let whole = export(&directory, "app", &file, &[]);
    let last = position(&whole);
    assert!(stdout(&whole).ends_with(&format!("app.db: 8192 bytes at position {last}\n")));
    assert_eq!(rows(&file), 0);
    let at = |position: u64| export(&directory, "app", &file, &["--position", &position.to_string()]);
    for (back, expected) in [(3, 1), (1, 3)] {
        stdout(&at(last - back));
        assert_eq!(rows(&file), expected);
    }
    assert_says(&at(last + 1), &format!("the log ends at {last}"));
    assert_says(
        &export(&directory, "gone", &file, &[]),
        &format!("no database 'gone' at position {last}; found 'app'"),
    );
    assert_says(
        &export(place.path(), "app", &directory.join("x"), &[]),
        "expected the data directory of a node",
    );
    assert_says(&export(&directory, "app", &directory.join("x"), &[]), "outside the data directory");
    assert_eq!(rows(&file), 3, "a failure keeps the older file");
    assert!(files(&directory) == before);

    damage(&directory, b"second row");
    let rescued = place.path().join("rescued.db");
    let damaged = export(&directory, "app", &rescued, &[]);
    assert_says(&damaged, &format!("the entries {} to {last} are missing", last - 2));
    assert_eq!((position(&damaged), rows(&rescued)), (last - 3, 1));
    assert_eq!(stderr(&at(last - 3)), "");
}

#[test]
fn an_export_from_damaged_data_replaces_no_file() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a); INSERT INTO t VALUES(1); INSERT INTO t VALUES('second row')");
    sql(&node, "CREATE TABLE u(a); PRAGMA writable_schema = ON; UPDATE sqlite_master SET rootpage = 2");
    let directory = node.directory.clone();
    node.stop();
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("app.db");
    let intact = (position(&export(&directory, "app", &place.path().join("x"), &[])) - 1).to_string();
    stdout(&export(&directory, "app", &file, &["--position", &intact]));
    let keeps_all = |damage: &str| {
        let before = files(folder.path());
        let output = export(&directory, "app", &file, &[]);
        assert_says(&output, damage);
        let (new, old): (BTreeMap<_, _>, _) =
            files(folder.path()).into_iter().partition(|(path, _)| !before.contains_key(path));
        assert!(old == before && new.len() == 1, "{output:?}");
        let kept = new.into_keys().next().unwrap();
        assert_says(&output, &format!("check {}, and rename it", kept.display()));
        assert!(output.stdout.starts_with(kept.to_str().unwrap().as_bytes()), "{output:?}");
        kept
    };
    keeps_all("the exported database is corrupt");
    damage(&directory, b"second row");
    for _ in 0..2 {
        assert_eq!(rows(&keeps_all("are missing")), 1);
    }
    assert_eq!(rows(&file), 2);
}

/// Runs `export` with few descriptors. Returns how many bytes it has read, unless the kernel does not count them.
fn bytes_read(directory: &Path, arguments: &[&str]) -> Option<u64> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -n 32 && \"$@\" && { cat /proc/$$/io; true; }", "sh"]);
    shell.args([env!("CARGO_BIN_EXE_dqlite-node"), "export", "--from"]).arg(directory).args(arguments);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
}

#[test]
fn all_databases_are_exported_in_one_replay() {
    let place = TempDir::new().unwrap();
    let directory = restored(place.path(), 1, program);
    let node = Node::start(&directory, &[]);
    for change in ["CREATE TABLE t AS SELECT 1", "INSERT INTO t VALUES(2)"] {
        for number in 0..40 {
            stdout(&on(&node, "sql", &[&format!("tenant{number}"), change]));
        }
    }
    stdout(&on(&node, "sql", &["tenant0", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"]));
    stdout(&on(&node, "sql", &["opened", "SELECT 1"]));
    stdout(&on(&node, "sql", &["bare", "PRAGMA user_version = 7"]));
    node.stop();
    let [one, all] = ["one", "all"].map(|name| place.path().join(name));
    let for_one = bytes_read(&directory, &["app", one.to_str().unwrap()]);
    let for_all = bytes_read(&directory, &["--all", all.to_str().unwrap()]);
    let tenants = (1..40).map(|number| format!("tenant{number}"));
    let mut expected: Vec<_> = tenants.inspect(|name| assert_eq!(rows(&all.join(name)), 2)).collect();
    expected.extend([".manifest", "app", "bare", "other"].map(str::to_owned));
    assert!(files(&all).into_keys().eq(expected.iter().map(|it| all.join(it)).collect::<BTreeSet<_>>()));
    assert!(fs::read(all.join("app")).unwrap() == fs::read(one).unwrap());
    let Some((for_one, for_all)) = for_one.zip(for_all) else {
        return skip("the reads of an export", "the kernel does not count them");
    };
    assert!(for_all < 3 * for_one, "{for_all} bytes for all, and {for_one} for one");
}

#[test]
fn deleted_rows_are_exported_only_on_request_or_from_damage() {
    let place = TempDir::new().unwrap();
    let directory = place.path().join("node");
    let archive = place.path().join("archive");
    let options = ["--address", &address(), "--new-cluster", "--archive", archive.to_str().unwrap()];
    let node = Node::start(&directory, &options);
    // More pages than one trunk of the freelist holds.
    sql(
        &node,
        "PRAGMA secure_delete = OFF; CREATE TABLE t AS SELECT 'kept'; CREATE TABLE gone AS \
         WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1100) SELECT printf('secret%3000d', i) FROM n; \
         DROP TABLE gone",
    );
    stdout(&on(&node, "verify", &["--timeout", "60", "--from", archive.to_str().unwrap()]));
    sql(&node, "CREATE VIEW v AS SELECT 'the last commit'");
    node.stop();
    let file = place.path().join("app.db");
    let secrets = |file: &Path| {
        assert_eq!(rows(file), 1);
        String::from_utf8_lossy(&fs::read(file).unwrap()).matches("secret").count()
    };
    for source in [&directory, &archive] {
        stdout(&export(source, "app", &file, &[]));
        assert_eq!(secrets(&file), 0);
        stdout(&export(source, "app", &file, &["--keep-free-pages"]));
        assert!(secrets(&file) > 1000);
        let all = source.with_extension("all");
        stdout(&program().args(["export", "--from"]).arg(source).arg("--all").arg(&all).output().unwrap());
        assert_eq!(secrets(&all.join("app")), 0);
    }
    damage(&directory, b"the last commit");
    fs::remove_file(&file).unwrap();
    assert_says(&export(&directory, "app", &file, &[]), "missing");
    assert!(secrets(&file) > 1000);
}

/// A node that was restored from a database with so many rows of 1 MiB, and has a further table and database in its log.
fn restored(place: &Path, mib: u32, program: fn() -> Command) -> PathBuf {
    let source = place.join("source.db");
    let directory = place.join("node");
    let fill = format!(
        "CREATE TABLE t(a); INSERT INTO t VALUES('a row of the backup'); \
         WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {mib}) INSERT INTO t SELECT zeroblob(1 << 20) FROM n"
    );
    rusqlite::Connection::open(&source).unwrap().execute_batch(&fill).unwrap();
    let mut restore = program();
    restore.args(["restore", "--address", &address(), "--new"]).arg(&directory);
    stdout(&restore.arg(format!("app={}", source.display())).output().unwrap());
    let node = Node::start_as(program(), &directory, &[]);
    sql(&node, "CREATE TABLE u AS SELECT 'a row of the log'");
    stdout(&on(&node, "sql", &["other", "CREATE TABLE t AS SELECT 1"]));
    node.stop();
    directory
}

#[test]
fn a_database_is_exported_with_less_memory_than_its_size() {
    let place = TempDir::new().unwrap();
    let directory = restored(place.path(), 48, program);
    let file = place.path().join("app.db");
    let mut limited = Command::new("sh");
    limited.args([
        "-c",
        "ulimit -d 32768 && exec \"$@\"",
        "sh",
        env!("CARGO_BIN_EXE_dqlite-node"),
        "export",
        "--from",
    ]);
    stdout(&limited.arg(&directory).arg("app").arg(&file).output().unwrap());
    assert_eq!(rows(&file), 49);
}

#[test]
fn pages_come_from_the_page_file_and_a_damaged_one_is_named() {
    fn with_page_tables() -> Command {
        let mut program = program();
        program.env("LIBDQLITE_TEST_CACHE_PAGES", "16");
        program
    }
    let place = TempDir::new().unwrap();
    let directory = restored(place.path(), 1, with_page_tables);
    let file = place.path().join("app.db");
    stdout(&export(&directory, "app", &file, &[]));
    assert_eq!(rows(&file), 2);
    let pages = fs::File::options().write(true).open(directory.join("pages")).unwrap();
    pages.write_all_at(b"damage", 100 * 4096 + 2000).unwrap();
    assert_says(
        &export(&directory, "app", &file, &[]),
        "these pages are missing, and are zeros in the file: 10",
    );
    let all = place.path().join("all");
    let output =
        program().args(["export", "--from"]).arg(&directory).arg("--all").arg(&all).output().unwrap();
    assert_says(&output, "database 'app': these pages are missing");
    assert!(all.join("app").exists() && rows(&all.join("other")) == 1);
}

#[test]
fn the_only_snapshot_is_used_although_it_is_damaged() {
    let place = TempDir::new().unwrap();
    let directory = restored(place.path(), 1, program);
    let file = place.path().join("app.db");
    damage(&directory, b"of the backup");
    assert_says(&export(&directory, "app", &file, &[]), "its pages were used unchecked");
    assert_eq!(rows(&file), 2);
}
