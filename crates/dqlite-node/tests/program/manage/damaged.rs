//! Schemas that clients write themselves: dumps of SQLite's shell, and databases that they damage.

use tempfile::TempDir;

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
    assert_eq!(stdout(&on(&node, "backup", &["--all", all.to_str().unwrap()])), "7 databases\n");
    let output =
        run(&["restore", "--new", data.to_str().unwrap(), "--address", &address(), all.to_str().unwrap()]);
    assert!(stdout(&output).starts_with("7 databases"));
    let warnings = stderr(&output);
    for (name, is_named) in [("syntax", false), ("beyond", true), ("shared", true), ("app", false)] {
        assert_eq!(warnings.contains(&format!("{name}: the database is damaged")), is_named, "{warnings}");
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

#[test]
fn the_backup_of_one_damaged_database_says_how_to_restore_it() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let [folder, data] = ["folder", "data"].map(|name| place.path().join(name));
    std::fs::create_dir(&folder).unwrap();
    let back_up = || on(&node, "backup", &["app", folder.join("app").to_str().unwrap()]);
    sql(&node, "CREATE TABLE t(a); CREATE TABLE u(a); INSERT INTO u VALUES(7)");
    assert_eq!(stderr(&back_up()), "");
    sql(&node, "PRAGMA writable_schema = ON; UPDATE sqlite_master SET rootpage = 3 WHERE name = 't'");
    let output = back_up();
    let warning = stderr(&output);
    assert!(output.status.success() && warning.contains("app: the database is damaged"), "{warning}");
    assert!(warning.contains("put it into a directory under the database's name"), "{warning}");
    let to = data.to_str().unwrap();
    let from = folder.to_str().unwrap();
    stdout(&run(&["restore", "--new", to, "--address", &address(), from]));
    assert_eq!(sql(&Node::start(&data, &[]), "SELECT a FROM u"), "a\n7\n");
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
