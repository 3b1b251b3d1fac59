//! Schemas that clients write themselves: dumps of SQLite's shell, and databases that they damage.

use std::fs;

use tempfile::TempDir;

use super::backup::names;
use super::{first, on, refused, sql, stderr, stdout};
use crate::support::{Node, address, run};

#[test]
fn damaged_databases_are_backed_up_and_restored_beside_the_others() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a); INSERT INTO t VALUES(7)");
    let columns = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200) SELECT group_concat(\
                   ', c' || i || ' AS (c' || (i - 1) || replace(hex(zeroblob(900)), '00', '+1') || ')', '') FROM n";
    let nested = format!("sql = 'CREATE TABLE t(c0' || ({columns}) || ' NOT NULL)'");
    let edits = [
        ("syntax", "sql = 'CREATE TABLE t('"),
        ("beyond", "rootpage = 99"),
        ("shared", "rootpage = 3"),
        ("constraint", "sql = 'CREATE TABLE t(a CHECK(a < 0))'"),
        ("nested", &nested),
        ("tokenizer", "sql = 'CREATE TABLE t(a CHECK(fts3_tokenizer(''unknown'')))'"),
    ];
    for (name, edit) in edits {
        let script = format!(
            "CREATE TABLE t(a); CREATE TABLE u(a); INSERT INTO t VALUES(1); PRAGMA writable_schema = ON; \
             UPDATE sqlite_master SET {edit} WHERE name = 't'"
        );
        stdout(&on(&node, "sql", &[name, &script]));
    }
    let [one, all, data] = ["one", "all", "data"].map(|name| place.path().join(name));
    stdout(&on(&node, "backup", &["syntax", one.to_str().unwrap()]));
    let failure = refused(&on(&node, "backup", &["--all", all.to_str().unwrap()]));
    let own = address();
    let restore = ["restore", "--new", data.to_str().unwrap(), "--address", &own, all.to_str().unwrap()];
    assert!(refused(&run(&restore)).contains("--as-is") && !data.exists());
    let output = run(&[&restore[..], &["--as-is"]].concat());
    assert!(stdout(&output).starts_with("7 databases"));
    let warnings = stderr(&output);
    for (name, is_named) in [("syntax", false), ("beyond", true), ("shared", true), ("app", false)] {
        for text in [&failure, &warnings] {
            assert_eq!(text.contains(&format!("{name}: the database is damaged")), is_named, "{text}");
        }
    }
    assert!(warnings.contains("cannot read the schema: malformed database schema (t)"), "{warnings}");
    let single = place.path().join("single");
    let source = format!("app={}", one.display());
    stdout(&run(&["restore", "--new", single.to_str().unwrap(), "--address", "a:1", &source]));
    assert!(
        !warnings.contains("tokenizer") && !warnings.contains("constraint"),
        "a CHECK has run: {warnings}"
    );
    let restored = Node::start(&data, &[]);
    assert_eq!(sql(&restored, "SELECT a FROM t"), "a\n7\n");
    let repair =
        "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = 'CREATE TABLE t(a)' WHERE name = 't'";
    stdout(&on(&restored, "sql", &["syntax", repair]));
    assert_eq!(stdout(&on(&restored, "sql", &["--format", "csv", "syntax", "SELECT a FROM t"])), "a\n1\n");
}

const TABLES: &str = "CREATE TABLE t(a); CREATE TABLE u(a); INSERT INTO u VALUES(7)";
const DAMAGE: &str = "PRAGMA writable_schema = ON; UPDATE sqlite_master SET rootpage = 3 WHERE name = 't'";

#[test]
fn the_backup_of_one_damaged_database_replaces_no_other_and_says_how_to_go_on() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let [folder, data] = ["folder", "data"].map(|name| place.path().join(name));
    fs::create_dir(&folder).unwrap();
    let file = folder.join("app");
    let back_up = || on(&node, "backup", &["app", file.to_str().unwrap()]);
    sql(&node, TABLES);
    assert_eq!(stderr(&back_up()), "");
    let intact = fs::read(&file).unwrap();
    sql(&node, DAMAGE);
    let failure = refused(&back_up());
    assert!(fs::read(&file).unwrap() == intact);
    let [_, kept] = &names(&folder)[..] else { panic!("two files expected: {failure}") };
    for part in ["app: the database is damaged", kept, "--as-is", "load --replace"] {
        assert!(failure.contains(part), "{failure}");
    }

    let source = format!("app={}", folder.join(kept).display());
    stdout(&run(&["restore", "--new", data.to_str().unwrap(), "--address", &address(), "--as-is", &source]));
    assert_eq!(sql(&Node::start(&data, &[]), "SELECT a FROM u"), "a\n7\n");
    stdout(&on(&node, "load", &["--replace", "app", file.to_str().unwrap()]));
    stdout(&back_up());
}

#[test]
fn a_damaged_backup_makes_no_other_expire_and_is_not_passed_over_silently() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let [nightly, data] = ["nightly", "data"].map(|name| place.path().join(name));
    let back_up = || on(&node, "backup", &["--all", nightly.to_str().unwrap(), "--keep", "1"]);
    sql(&node, TABLES);
    stdout(&back_up());
    let intact = nightly.join("2020-01-02T030405Z");
    fs::rename(nightly.join(&names(&nightly)[0]), &intact).unwrap();
    sql(&node, DAMAGE);
    let failure = refused(&back_up());
    let [_, damaged] = &names(&nightly)[..] else { panic!("two backups expected: {failure}") };
    assert!(intact.exists() && damaged.ends_with(".damaged") && failure.contains(damaged), "{failure}");

    let restore = ["restore", "--new", data.to_str().unwrap(), "--address", "a:1"];
    let refusal = refused(&run(&[&restore[..], &[nightly.to_str().unwrap()]].concat()));
    assert!(refusal.contains("the last intact one, 2020-01-02T030405Z"), "{refusal}");
    stdout(&run(&[&restore[..], &[intact.to_str().unwrap()]].concat()));

    stdout(&on(&node, "load", &["--replace", "app", intact.join("app").to_str().unwrap()]));
    stdout(&back_up());
    assert!(!intact.exists() && nightly.join(damaged).exists());
}

#[test]
fn defensive_mode_is_kept_until_a_start_turns_it_off() {
    let place = TempDir::new().unwrap();
    let data = place.path().join("data");
    Node::start(&data, &["--address", &address(), "--new-cluster", "--defensive"]).stop();
    let edit =
        "CREATE TABLE IF NOT EXISTS t(a); PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = sql";
    let node = Node::start(&data, &[]);
    assert!(refused(&on(&node, "sql", &["app", edit])).contains("may not be modified"));
    node.stop();
    sql(&Node::start(&data, &["--defensive=false"]), edit);
}
