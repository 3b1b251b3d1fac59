//! SQL that SQLite would expand recursively, without any limit of its own.

use dqlite::codec::client::Param;

use crate::host::Host;
use crate::support::client::{Answer, Client};

fn links(count: usize, link: impl Fn(usize, usize) -> String) -> String {
    (1..=count).map(|at| link(at, at - 1)).collect()
}

/// Common table expressions on `t`, each of which reads the one before and adds `more` to its column.
fn expressions(count: usize, more: &str) -> String {
    let chain = links(count, |at, before| format!(", c{at}(a, b) AS (SELECT a{more}, b FROM c{before})"));
    format!("WITH c0(a, b) AS (SELECT a, b FROM t){chain} SELECT a FROM c{count}")
}

/// 900 operators with this column. SQLite compiles a chain of most others in quadratic time.
fn operators(column: &str) -> String {
    format!(" LIKE {column}").repeat(900)
}

/// Newer releases of SQLite refuse much of this themselves, each in its own words. The guard refuses subqueries that
/// begin too deep.
#[track_caller]
fn assert_survived(answer: &Answer) {
    assert!(!matches!(answer, Answer::Failure { code, .. } if ![1, 11, 18, 23].contains(code)), "{answer:?}");
}

/// More than a thread's stack holds: each of the [`operators`] takes at least 400 bytes.
const LINKS: usize = 26;

#[test]
fn statements_that_need_more_than_a_threads_stack_run() {
    let mut host = Host::start();
    let mut client = host.client("test");
    client.exec("CREATE TABLE t AS SELECT 1 AS a, 1 AS b", &[]).assert_ok();
    let long = expressions(LINKS, &operators("b"));
    let correlated =
        links(LINKS, |at, before| format!(", c{at}(a) AS (SELECT (SELECT * FROM e) FROM c{before} o)"));
    let copied = format!("e AS (SELECT o.a{})", operators("t.b"));
    assert_eq!(client.query(&expressions(990, ""), &[]).integer(), 1);
    let deeper = client.query(&expressions(1200, ""), &[]);
    // From 3.54 on, SQLite applies its limit of 1,000 for the depth of an expression to such a chain.
    if client.query("SELECT sqlite_version() >= '3.54'", &[]).integer() == 1 {
        assert_eq!(deeper.failure().0, 1);
    } else {
        assert_eq!(deeper.integer(), 1);
    }
    for sql in [
        format!(";; {long}"),
        format!("SELECT (WITH {copied}, c0 AS (SELECT a FROM t){correlated} SELECT a FROM c{LINKS}) FROM t"),
        format!("SELECT {}1{}", "(1, ".repeat(150_000), ")".repeat(150_000)),
        format!("SELECT {}1", "1 BETWEEN 1 AND NOT ".repeat(150_000)),
        format!("SELECT {}1", "1 LIKE NOT ".repeat(150_000)),
    ] {
        assert_survived(&client.query(&sql, &[]));
    }
    client.exec(&format!("CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; {long}; END"), &[]).assert_ok();
    assert_survived(&client.exec("INSERT INTO t VALUES(1, 1)", &[]));
    host.assert_unharmed("chains");
    host.end();
}

#[test]
fn a_chain_that_would_compile_for_minutes_is_refused() {
    let host = Host::start();
    let mut client = host.client("test");
    client.exec("CREATE TABLE t AS SELECT 1 AS a, 1 AS b", &[]).assert_ok();
    let chain = expressions(30_000, "");
    for sql in [format!("CREATE VIEW v AS {chain}"), chain] {
        let answer = format!("{:?}", client.exec(&sql, &[]));
        assert!(answer.contains("code: 18") && answer.contains("more than 20000 common table"), "{answer}");
    }
    host.end();
}

#[test]
fn short_statements_run_on_a_schema_that_needs_more_than_a_threads_stack() {
    let mut host = Host::start();
    let more = operators("b");
    let mut writer = host.client("views");
    writer.exec("CREATE TABLE v0 AS SELECT 1 AS a, 1 AS b", &[]).assert_ok();
    let view = |at, before| format!("CREATE VIEW v{at}(a, b) AS SELECT a{more}, b FROM v{before};");
    writer.exec(&links(LINKS, view), &[]).assert_ok();
    let mut client = host.client("views");
    assert_eq!(client.query("SELECT a FROM v1", &[]).integer(), 1);
    assert_survived(&client.query(&format!("SELECT a FROM v{LINKS}"), &[]));

    let columns = links(LINKS, |at, before| format!(", c{at} AS (c{before}{more})"));
    host.client("columns").exec(&format!("CREATE TABLE g(b, c0{columns})"), &[]).assert_ok();
    assert_survived(&host.client("columns").query(&format!("SELECT c{LINKS} FROM g"), &[]));
    host.assert_unharmed("schemas");
    host.end();
}

#[test]
fn without_address_space_for_its_stack_a_statement_is_refused_but_long_values_need_none() {
    let mut host = Host::start();
    let mut client = host.client("test");
    client.exec("CREATE TABLE t(a, b)", &[]).assert_ok();
    host.limit_memory(Some(200 << 20));
    let (code, text) = client.query(&format!("SELECT {}1", "~".repeat(1 << 20)), &[]).failure();
    assert!(code == 7 && text.contains("1032 MiB of address space for the stack"), "{code}: {text}");
    client.exec(&format!("INSERT INTO t VALUES(1, '{}')", "(".repeat(1 << 20)), &[]).assert_ok();
    assert_eq!(client.query(&expressions(500, ""), &[]).integer(), 1);
    client.exec("ALTER TABLE t RENAME b TO c; VACUUM", &[]).assert_ok();
    host.limit_memory(None);
    host.assert_unharmed("a limit");
    host.end();
}

/// Replaces the stored statement of `name`, without telling any connection.
fn store(client: &mut Client, name: &str, sql: &str) {
    client.exec("PRAGMA writable_schema = ON", &[]).assert_ok();
    let params = [Param::Text(sql.as_bytes()), Param::Text(name.as_bytes())];
    client.exec("UPDATE sqlite_master SET sql = ? WHERE name = ?", &params).assert_ok();
}

#[test]
fn stored_statements_that_changed_unnoticed_can_be_parsed_again() {
    let mut host = Host::start();
    let chain = expressions(LINKS, &operators("b"));
    let mut writer = host.client("test");
    let mut client = host.client("test");
    client.exec("CREATE TABLE g(a); CREATE TABLE t(a, b); CREATE VIEW v AS SELECT 1", &[]).assert_ok();
    store(&mut writer, "g", &format!("CREATE TABLE g AS {chain}"));
    assert_survived(&client.exec("VACUUM", &[]));
    store(&mut writer, "g", "CREATE TABLE g(a)");
    store(&mut writer, "v", &format!("CREATE VIEW v AS {chain}"));
    assert_survived(&client.exec("ALTER TABLE t RENAME b TO c", &[]));
    host.assert_unharmed("stored statements");
    host.end();
}

#[test]
fn views_whose_rows_are_deleted_still_count() {
    let mut host = Host::start();
    let mut writer = host.client("test");
    let mut client = host.client("test");
    client.exec("CREATE TABLE v0(a, b); PRAGMA writable_schema = ON", &[]).assert_ok();
    let more = operators("b");
    for at in 1..=LINKS {
        client
            .exec(&format!("CREATE VIEW v{at}(a, b) AS SELECT a{more}, b FROM v{}", at - 1), &[])
            .assert_ok();
        writer
            .exec("PRAGMA writable_schema = ON; DELETE FROM sqlite_master WHERE type = 'view'", &[])
            .assert_ok();
    }
    assert_survived(&client.query(&format!("SELECT a FROM v{LINKS}"), &[]));
    host.assert_unharmed("deleted views");
    host.end();
}

#[test]
fn a_database_with_a_deeply_nested_definition_can_be_opened_closed_and_deleted() {
    let mut host = Host::start();
    let mut writer = host.client("test");
    writer.exec("CREATE VIEW v AS SELECT 1", &[]).assert_ok();
    let nested = format!("SELECT {}1{}", "(1, ".repeat(150_000), ")".repeat(150_000));
    store(&mut writer, "v", &format!("CREATE VIEW v AS {nested}"));
    assert_survived(&host.client("test").query("SELECT * FROM v", &[]));
    host.client("test").exec("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT", &[]).assert_ok();
    host.client("test").exec("CREATE VIEW v AS SELECT 1", &[]).assert_ok();
    host.assert_unharmed("a definition");
    host.end();
}
