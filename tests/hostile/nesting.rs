//! SQL that SQLite would expand recursively, without any limit of its own.

use dqlite::codec::client::Param;

use crate::host::Host;
use crate::support::client::{Answer, Client};

fn links(count: usize, link: impl Fn(usize, usize) -> String) -> String {
    (1..=count).map(|at| link(at, at - 1)).collect()
}

/// Common table expressions, each of which reads the one before and adds `more` to its column.
fn expressions(count: usize, more: &str, first: &str) -> String {
    let chain = links(count, |at, before| format!(", c{at}(a) AS (SELECT a{more} FROM c{before})"));
    format!("WITH c0(a) AS ({first}){chain} SELECT a FROM c{count}")
}

fn generated_columns(count: usize, more: &str) -> String {
    format!("CREATE TABLE g(c0{})", links(count, |at, before| format!(", c{at} AS (c{before}{more})")))
}

#[track_caller]
fn assert_too_deep(answer: Answer, subject: &str) {
    let (code, text) = answer.failure();
    let expected = format!("{subject} is nested too deeply: a depth of at most 10000 expected");
    assert!(code == 18 && text.starts_with(&expected), "{code}: {text}");
}

#[test]
fn a_statement_that_is_nested_too_deeply_is_refused_in_words() {
    let mut host = Host::start();
    let mut client = host.client("test");
    let (sum, long) = ("+1".repeat(900), expressions(30_000, "", "SELECT 1"));
    assert_eq!(client.query(&expressions(300, "", "SELECT 1"), &[]).integer(), 1);
    assert_too_deep(client.query(&long, &[]), "the statement");
    client.exec("CREATE TABLE t(a)", &[]).ok();
    let short = expressions(2000, "", "SELECT 1");
    for sql in [
        expressions(100, &sum, "SELECT a FROM t"),
        generated_columns(100, &sum),
        format!("SELECT {}1{}", "* FROM (SELECT ".repeat(50_000), ")".repeat(50_000)),
        format!("SELECT 1 WHERE 0;; {short}"),
        format!("CREATE VIEW v AS {short}"),
        format!("CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; {short}; END"),
    ] {
        assert_too_deep(client.exec(&sql, &[]), "the statement");
    }
    host.assert_unharmed("chains");
    host.end();
}

#[test]
fn the_view_that_makes_a_chain_too_deep_is_not_created() {
    let host = Host::start();
    let sum = "+1".repeat(900);
    for (schema, last) in [("main", 11), ("temp", 11), ("other", 11), ("main", 6)] {
        let mut client = host.client(&format!("{schema}{last}"));
        client.exec(&format!("ATTACH '' AS other; CREATE TABLE {schema}.v0 AS SELECT 0 AS a"), &[]).ok();
        let view = |at: usize| format!("CREATE VIEW {schema}.v{at}(a) AS SELECT a{sum} FROM v{}", at - 1);
        for at in (1..=11).filter(|at| *at != last) {
            client.exec(&view(at), &[]).ok();
        }
        assert_too_deep(client.exec(&view(last), &[]), "view v11");
        let count = format!("SELECT count(*) FROM {schema}.sqlite_master WHERE type = 'view'");
        assert_eq!(client.query(&count, &[]).integer(), 10);
        assert_eq!(client.query("SELECT a FROM v1", &[]).integer(), 900);

        client.exec("BEGIN", &[]).ok();
        let (_, text) = client.exec(&view(last), &[]).failure();
        assert!(text.ends_with("the transaction was rolled back"), "{text}");
    }
    host.end();
}

#[test]
fn the_stack_holds_all_that_the_limit_allows_at_once() {
    let mut host = Host::start();
    let mut client = host.client("test");
    let sum = "+1".repeat(980);
    let views = |kind: &str, name: &str, first: &str| {
        let chain = links(10, |at, before| {
            format!("CREATE {kind} {name}{at}(a) AS SELECT a{sum} FROM {name}{before};")
        });
        format!("CREATE {kind} {name}0(a) AS {first}; {chain}")
    };
    for sql in [
        generated_columns(9, &sum),
        "INSERT INTO g VALUES(0)".to_owned(),
        views("VIEW", "v", "SELECT c9 FROM g"),
        views("TEMP VIEW", "w", "SELECT a FROM v10"),
    ] {
        client.exec(&sql, &[]).ok();
    }
    // Newer releases of SQLite refuse this themselves.
    let answer = client.query(&expressions(8, &sum, "SELECT a FROM w10"), &[]);
    assert!(matches!(&answer, Answer::Rows { .. } | Answer::Failure { code: 1, .. }), "{answer:?}");
    host.assert_unharmed("all limits");
    host.end();
}

/// Replaces the stored statement of `name`, without telling any connection.
fn store(client: &mut Client, name: &str, sql: &str) {
    client.exec("PRAGMA writable_schema = ON", &[]).ok();
    let params = [Param::Text(sql.as_bytes()), Param::Text(name.as_bytes())];
    let schema = if name.starts_with("temp") { "temp" } else { "main" };
    client.exec(&format!("UPDATE {schema}.sqlite_master SET sql = ? WHERE name = ?"), &params).ok();
}

#[test]
fn statements_that_parse_the_stored_schema_again_check_it_first() {
    let mut host = Host::start();
    let (mut writer, mut client) = (host.client("test"), host.client("test"));
    client.exec("CREATE TABLE g(a, b); CREATE TABLE t(a, b); CREATE VIEW v AS SELECT 1", &[]).ok();
    let chain = expressions(30_000, "", "SELECT 1");
    let alterations = ["RENAME TO u", "RENAME a TO c", "DROP b"].map(|what| format!("ALTER TABLE t {what}"));
    store(&mut writer, "v", &format!("CREATE VIEW v AS {chain}"));
    for sql in &alterations {
        assert_too_deep(client.exec(sql, &[]), "the definition of v");
    }
    store(&mut writer, "v", "CREATE VIEW v AS SELECT 1");

    client.exec("CREATE TEMP VIEW temporary_view AS SELECT 1", &[]).ok();
    store(&mut client, "temporary_view", &format!("CREATE VIEW temporary_view AS {chain}"));
    assert_too_deep(client.exec(&alterations[0], &[]), "the definition of temporary_view");

    let mut client = host.client("test");
    client.exec("ALTER TABLE t ADD c; VACUUM; SELECT 1 FROM t", &[]).ok();
    store(&mut writer, "g", &format!("CREATE TABLE g AS {chain}"));
    assert_too_deep(client.exec("VACUUM", &[]), "the definition of g");
    store(&mut writer, "g", "CREATE TABLE g(a, b)");
    client.query("SELECT a FROM g", &[]).ok();
    store(&mut writer, "g", "INSERT INTO sqlite_master SELECT * FROM sqlite_master");
    assert_eq!(client.exec("VACUUM", &[]).failure(), (11, "malformed database schema (g)".to_owned()));
    host.assert_unharmed("stored statements");
    host.end();
}

#[test]
fn views_whose_rows_are_deleted_do_not_lengthen_a_chain() {
    let host = Host::start();
    let (mut writer, mut client) = (host.client("test"), host.client("test"));
    client.exec("CREATE TABLE v0 AS SELECT 0 AS a; PRAGMA writable_schema = ON", &[]).ok();
    let sum = "+1".repeat(900);
    for at in 1..=12 {
        client.exec(&format!("CREATE VIEW v{at}(a) AS SELECT a{sum} FROM v{}", at - 1), &[]).ok();
        if at == 6 {
            writer
                .exec("PRAGMA writable_schema = ON; DELETE FROM sqlite_master WHERE type = 'view'", &[])
                .ok();
        }
    }
    assert_eq!(client.query("SELECT a FROM v12", &[]).failure().1, "no such table: main.v6");
    assert_eq!(client.query("PRAGMA writable_schema", &[]).integer(), 1);
    host.end();
}

#[test]
fn a_database_whose_schema_is_too_deep_to_be_parsed_can_be_opened_and_deleted() {
    let host = Host::start();
    let mut writer = host.client("test");
    writer.exec("CREATE VIEW v AS SELECT 1", &[]).ok();
    let nested = format!("SELECT {}1{}", "* FROM (SELECT ".repeat(50_000), ")".repeat(50_000));
    store(&mut writer, "v", &format!("CREATE VIEW v AS {nested}"));
    let mut client = host.client("test");
    for before in ["PRAGMA writable_schema = OFF", "PRAGMA writable_schema = ON"] {
        client.exec(before, &[]).ok();
        assert_too_deep(client.query("SELECT * FROM v", &[]), "the definition of v");
    }
    client.exec("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT", &[]).ok();
    host.client("test").exec("CREATE VIEW v AS SELECT 1", &[]).ok();
    host.end();
}
