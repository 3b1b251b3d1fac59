//! Backups that a disk or a transfer has damaged since they were made.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::files::text;
use super::names;
use crate::manage::{first, on, refused, sql, stderr, stdout};
use crate::support::{Node, address, run};

/// Changes a row, and leaves the structure of the file intact.
fn change_row(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.windows(4).position(|it| it == b"paid").unwrap();
    bytes[at] = b'm';
    fs::write(file, bytes).unwrap();
}

fn drop_last_line(file: &Path) {
    let whole = fs::read_to_string(file).unwrap();
    fs::write(file, whole.trim_end().rsplit_once('\n').unwrap().0).unwrap();
}

#[test]
fn a_backup_that_has_changed_is_restored_only_on_request() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    for name in ["app", "a/b"] {
        stdout(&on(&node, "sql", &[name, "CREATE TABLE t AS SELECT 'paid' AS a"]));
    }
    type Change = fn(&Path);
    let changes: [(&str, Change, &str); 3] = [
        ("a%2fb", change_row, "a%2fb has changed since the backup"),
        ("a%2fb", |file| fs::remove_file(file).unwrap(), "a%2fb: expected a database, found none"),
        (".manifest", drop_last_line, "expected a list of databases"),
    ];
    for (number, (file, change, expected)) in changes.into_iter().enumerate() {
        let [nightly, data] = ["nightly", "data"].map(|name| place.path().join(format!("{name}{number}")));
        stdout(&on(&node, "backup", &["--all", text(&nightly), "--keep", "1"]));
        change(&nightly.join(&names(&nightly)[0]).join(file));
        let own = address();
        let restore = ["restore", "--new", text(&data), "--address", &own, text(&nightly)];
        let refusal = refused(&run(&restore));
        assert!(refusal.contains(expected) && refusal.contains("--as-is") && !data.exists(), "{refusal}");

        let output = run(&[&restore[..], &["--as-is"]].concat());
        assert!(output.status.success() && stderr(&output).contains(expected), "{output:?}");
        assert_eq!(sql(&Node::start(&data, &[]), "SELECT a FROM t"), "a\npaid\n");
    }
}

#[test]
fn an_export_of_all_databases_has_a_manifest_too_and_a_directory_needs_none() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t AS SELECT 'paid' AS a");
    let [stored, exported, data] = ["1", "exported", "data"].map(|name| place.path().join(name));
    node.stop();
    stdout(&run(&["export", "--from", text(&stored), "--all", text(&exported)]));
    change_row(&exported.join("app"));
    let restore = ["restore", "--new", text(&data), "--address", "a:1", text(&exported)];
    assert!(refused(&run(&restore)).contains("has changed since the backup"));
    fs::remove_file(exported.join(".manifest")).unwrap();
    stdout(&run(&restore));
}
