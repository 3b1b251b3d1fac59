//! SQL that SQLite would expand recursively, without any limit of its own.

use crate::host::Host;
use crate::support::client::Answer;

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
