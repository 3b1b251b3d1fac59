//! Restores and recoveries for programs that embed the library, and have files and node IDs of their own.

use std::fs;
use std::path::Path;
use std::process::Output;

use tempfile::TempDir;

use super::files::{create, text};
use super::names;
use crate::manage::{refused, sql, stderr, stdout, three};
use crate::support::{Node, address, run};

/// Restores the backup `backup` in `place`, which has one row.
fn restore(place: &TempDir, target: &Path, options: &[&str]) -> Output {
    let backup = place.path().join("backup");
    if fs::create_dir(&backup).is_ok() {
        create(&backup.join("app"), "CREATE TABLE t(a); INSERT INTO t VALUES(7)");
    }
    run(&[&["restore", "--new", text(target), text(&backup)], options].concat())
}

fn members(directory: &Path) -> Vec<String> {
    let found = stdout(&run(&["check", text(directory)]));
    found.lines().filter_map(|line| Some(line.strip_prefix("member")?.trim().to_owned())).collect()
}

#[test]
fn a_restored_node_has_the_given_id() {
    let place = TempDir::new().unwrap();
    for id in ["1", "18446744073709551615"] {
        let data = place.path().join(id);
        assert_eq!(stderr(&restore(&place, &data, &["--address", "1", "--id", id])), "");
        assert_eq!(members(&data), [format!("1, voter, with the id {id}")]);
    }
    let data = place.path().join("data");
    assert_eq!(restore(&place, &data, &["--address", "1", "--id", "0"]).status.code(), Some(2));
    let forgotten = restore(&place, &data, &["--address", "1"]);
    assert!(refused(&forgotten).contains("--id 1") && !data.exists());
}

#[test]
fn a_restore_keeps_the_files_of_the_host_whether_it_fails_or_not() {
    let place = TempDir::new().unwrap();
    let data = place.path().join("data");
    let own = ["cluster.crt", "cluster.key", "failure-domain"];
    fs::create_dir(&data).unwrap();
    own.iter().for_each(|name| fs::write(data.join(name), name).unwrap());
    refused(&restore(&place, &data, &["--address", "a:1", &format!("b={}/cluster.crt", data.display())]));
    assert_eq!(names(&data), own);
    stdout(&restore(&place, &data, &["--address", &address()]));
    assert_eq!(sql(&Node::start(&data, &[]), "SELECT a FROM t"), "a\n7\n");
    assert_eq!(own.map(|name| fs::read_to_string(data.join(name)).unwrap()), own);
}

#[test]
fn a_restore_refuses_each_file_of_a_node_a_parent_directory_and_its_own_source() {
    let place = TempDir::new().unwrap();
    let [old, data, backup] = ["old", "data", "backup"].map(|name| place.path().join(name));
    stdout(&restore(&place, &old, &["--address", &address(), "--memory", "16"]));
    stdout(&run(&["recover", text(&old)]));
    let mut files = names(&old);
    Node::start(&old, &[]).stop();
    files.extend(names(&old).into_iter().chain(["join", "open-1", "pages"].map(String::from)));
    fs::create_dir(&data).unwrap();
    let refusal = |target: &Path| refused(&restore(&place, target, &["--address", "a:1"]));
    for name in files {
        fs::write(data.join(&name), "").unwrap();
        assert!(refusal(&data).contains(&format!("files of a node ({name})")), "{name}");
        fs::remove_file(data.join(name)).unwrap();
    }
    assert!(refusal(place.path()).contains("found the parent of one"));
    assert!(refusal(&backup).contains("found the backup"));
    assert_eq!(names(&backup), ["app"]);
}

#[test]
fn a_directory_that_does_not_name_its_node_is_recovered_with_the_id() {
    let place = TempDir::new().unwrap();
    let [node, second, third] = three(&place);
    sql(&node, "CREATE TABLE t(a); INSERT INTO t VALUES(7)");
    let data = node.directory.clone();
    let address = node.address.clone();
    drop((node, second, third));
    let info = fs::read_to_string(data.join("server-info")).unwrap();
    let id = info.lines().last().unwrap();
    let recover = |options: &[&str]| run(&[&["recover", text(&data)], options].concat());
    assert!(refused(&recover(&["--id", "5"])).contains("server-info, found 5"));
    for name in ["server-info", "node-store", "dqlite-node.toml"] {
        fs::remove_file(data.join(name)).unwrap();
    }

    let before = names(&data);
    assert!(refused(&recover(&[])).contains(&format!("--id {id} for {address}")));
    assert!(refused(&recover(&["--id", "5"])).contains("no member with the ID 5"));
    assert!(refused(&run(&["recover", text(place.path())])).ends_with("/1 instead\n"));
    assert_eq!(names(&data), before);
    stdout(&recover(&["--id", id]));
    assert_eq!(members(&data), [format!("{address}, voter, with the id {id}")]);
    assert!(!data.join("info.yaml").exists());

    // The only member needs no ID, and a program that lists its members gets both of its files back.
    fs::write(data.join("cluster.yaml"), "").unwrap();
    stdout(&recover(&[]));
    assert_eq!(sql(&Node::start(&data, &[]), "SELECT a FROM t"), "a\n7\n");
}
