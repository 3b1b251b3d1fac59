//! Hostile SQL.

use dqlite::codec::client::Param;

use crate::host::Host;
use crate::support::client::{Answer, Value};

fn repeated(part: &str, count: usize) -> String {
    format!("replace(hex(zeroblob({count})), '00', '{part}')")
}

fn nested(open: &str, core: &str, close: &str, count: usize) -> String {
    format!("SELECT {}{core}{}", open.repeat(count), close.repeat(count))
}

/// Statements for each number from 1 to `count`, in one text.
fn chain(first: &str, count: usize, link: impl Fn(usize) -> String) -> String {
    let links: Vec<String> = (1..=count).map(link).collect();
    format!("BEGIN; {first}; {}; COMMIT", links.join("; "))
}

/// SQLite's recursions, each as deep as allowed or nearly so: the setup, and the statement.
fn recursions() -> Vec<(&'static str, String, String)> {
    let pattern = |operator: &str, wildcard: &str| {
        format!("SELECT {} {operator} {}", repeated("a", 24_900), repeated(wildcard, 24_900))
    };
    let json = format!("SELECT json({} || {})", repeated("[", 990), repeated("]", 990));
    let views = chain("CREATE VIEW v0 AS SELECT 1 AS a", 100, |at| {
        format!("CREATE VIEW v{at} AS SELECT count(a) AS a FROM v{}", at - 1)
    });
    let triggers = chain("CREATE TABLE t0(a)", 300, |at| {
        let before = at - 1;
        format!(
            "CREATE TABLE t{at}(a); \
             CREATE TRIGGER g{at} AFTER INSERT ON t{before} BEGIN INSERT INTO t{at} VALUES(new.a); END"
        )
    });
    let keys = chain("CREATE TABLE f0(a INTEGER PRIMARY KEY)", 300, |at| {
        format!("CREATE TABLE f{at}(a INTEGER PRIMARY KEY REFERENCES f{} ON DELETE CASCADE)", at - 1)
    });
    let search = |kind: &str| {
        let table = format!("CREATE VIRTUAL TABLE s USING {kind}(a); INSERT INTO s VALUES('a')");
        (
            table,
            format!(
                "SELECT * FROM s WHERE s MATCH {} || 'a' || {}",
                repeated("(", 5000),
                repeated(")", 5000)
            ),
        )
    };
    let (fts4, in_fts4) = search("fts4");
    let (fts5, in_fts5) = search("fts5");
    let plain = |sql: String| (String::new(), sql);
    [
        ("LIKE", plain(pattern("LIKE", "%a"))),
        ("GLOB", plain(pattern("GLOB", "*a"))),
        ("a generated column", {
            let table = "CREATE TABLE t(a, b, c AS (a LIKE b)); CREATE INDEX i ON t(c)".to_owned();
            let text = repeated("a", 24_900);
            let wildcards = repeated("%a", 24_900);
            (table, format!("INSERT INTO t VALUES({text}, {wildcards})"))
        }),
        ("parentheses", plain(nested("(1+", "1", ")", 990))),
        ("functions", plain(nested("abs(", "1", ")", 990))),
        ("subqueries", plain(nested("* FROM (SELECT ", "1", ")", 900))),
        ("sums", plain(format!("SELECT {}1", "1+".repeat(990)))),
        ("compounds", plain(vec!["SELECT 1"; 499].join(" UNION "))),
        ("JSON", plain(json)),
        ("views", (views, "SELECT a FROM v100".to_owned())),
        ("triggers", (triggers, "INSERT INTO t0 VALUES(1)".to_owned())),
        ("foreign keys", (keys, "INSERT INTO f0 VALUES(1); DELETE FROM f0".to_owned())),
        ("fts4", (fts4, in_fts4)),
        ("fts5", (fts5, in_fts5)),
    ]
    .map(|(name, (before, sql))| (name, before, sql))
    .into()
}

#[test]
fn nothing_that_sqlite_does_recursively_ends_the_process() {
    let mut host = Host::start();
    for (name, before, sql) in recursions() {
        let mut client = host.client(name);
        client.exec(&before, &[]).assert_ok();
        // Rows, a result or a refusal.
        client.begin_exec(&sql);
        let answer = client.answer();
        assert!(answer.is_ok(), "{name}: {answer:?}");
        host.assert_unharmed(name);
    }
    host.end();
}

#[test]
fn clients_can_neither_give_nor_learn_addresses_in_the_process() {
    let mut host = Host::start();
    let mut client = host.client("test");
    let name = Param::Text(b"mine");
    let address = Param::Blob(&[0x41; 8]);
    for (sql, params) in [
        ("SELECT fts3_tokenizer('simple')", &[][..]),
        ("SELECT hex(fts3_tokenizer(?))", &[Param::Text(b"simple")]),
        ("SELECT hex(Fts3_Tokenizer(?, ?))", &[name, address]),
        ("CREATE VIEW v AS SELECT fts3_tokenizer('simple') AS a; SELECT a FROM v", &[]),
    ] {
        let answer = client.exec(sql, params);
        assert!(matches!(answer, Answer::Failure { .. }), "{sql}: {answer:?}");
    }
    // The authorizer does not see a schema that SQLite reads, and a temporary one may call any function.
    let hidden = "CREATE TEMP TABLE t(a, b); PRAGMA writable_schema = ON; \
                  UPDATE sqlite_temp_master SET sql = 'CREATE TABLE t(a, b, CHECK(fts3_tokenizer(a, b) NOTNULL))'; \
                  PRAGMA writable_schema = RESET";
    client.exec(hidden, &[]).assert_ok();
    let (_, text) = client.exec("INSERT INTO t VALUES(?, ?)", &[name, address]).failure();
    assert_eq!(text, "not authorized to use function: fts3_tokenizer");
    assert!(matches!(
        client.exec("CREATE VIRTUAL TABLE v1 USING fts4(a, tokenize=mine)", &[]),
        Answer::Failure { .. }
    ));
    client.exec("CREATE VIRTUAL TABLE v2 USING fts4(a, tokenize=porter)", &[]).assert_ok();
    host.assert_unharmed("fts3_tokenizer");
    host.end();
}

#[test]
fn clients_cannot_change_what_the_whole_process_shares() {
    let mut host = Host::start();
    let mut client = host.client("test");
    for sql in [
        "PRAGMA hard_heap_limit = 1",
        "PRAGMA soft_heap_limit(1)",
        "PRAGMA temp_store_directory = ''",
        "PRAGMA temp_store_directory = '/'",
        "PRAGMA threads = 8; PRAGMA temp_store = 2",
    ] {
        client.exec(sql, &[]).assert_ok();
        host.assert_unharmed(sql);
    }
    assert_eq!(client.query("SELECT sqlite_log(1, 'said by a client')", &[]).rows(), [[Value::Null]]);
    assert_eq!(client.query("PRAGMA temp_store_directory", &[]).rows().len(), 1);
    for sql in ["PRAGMA soft_heap_limit = 9", "PRAGMA temp.hard_heap_limit = 9", "PRAGMA threads = 4"] {
        let prepared = client.prepare(sql);
        for answer in [
            client.query(sql, &[]),
            client.query_prepared(prepared, &[]),
            client.query_prepared(prepared, &[]),
        ] {
            assert_eq!(answer.integer(), 0, "{sql}");
        }
    }
    for (sql, value) in [("PRAGMA threads", 0), ("PRAGMA temp_store", 0), ("PRAGMA hard_heap_limit", 0)] {
        assert_eq!(client.query(sql, &[]).integer(), value, "{sql}");
    }
    host.end();
}

#[test]
fn clients_reach_no_file_and_not_the_header_of_their_own() {
    let mut host = Host::start();
    let mut client = host.client("test");
    client.exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)", &[]).assert_ok();
    let path = host.elsewhere("file");
    for sql in [
        format!("ATTACH '{path}' AS other"),
        format!("ATTACH 'file:{path}?vfs=unix' AS other"),
        format!("ATTACH '' || '{path}' AS other"),
        "ATTACH 'file' AS other".to_owned(),
        format!("VACUUM INTO '{path}'"),
        "VACUUM INTO 'file'".to_owned(),
        format!("SELECT load_extension('{path}')"),
        "PRAGMA journal_mode = OFF".to_owned(),
        "UPDATE sqlite_dbpage SET data = zeroblob(4096) WHERE pgno = 1".to_owned(),
    ] {
        let answer = client.exec(&sql, &[]);
        assert!(matches!(answer, Answer::Failure { .. }), "{sql}: {answer:?}");
        host.assert_unharmed(&sql);
    }
    client.exec("VACUUM", &[]).assert_ok();
    assert_eq!(client.query("PRAGMA integrity_check", &[]).rows(), [[Value::Text("ok".to_owned())]]);
    host.end();
}

#[test]
fn statements_without_end_or_measure_are_refused_or_stopped() {
    let mut host = Host::start();
    for sql in
        ["SELECT zeroblob(2000000000)", "SELECT printf('%2000000000d', 1)", "SELECT randomblob(2000000000)"]
    {
        let answer = host.client("test").query(sql, &[]);
        let nothing = matches!(&answer, Answer::Rows { rows, .. } if *rows == [[Value::Null]]);
        assert!(nothing || answer.code() == 18, "{sql}: {answer:?}");
        host.assert_unharmed(sql);
    }
    for sql in [
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n, n) SELECT count(*) FROM n",
    ] {
        let mut client = host.client("test");
        client.begin_query(sql);
        host.assert_unharmed(sql);
        let answer = client.interrupt();
        assert!(matches!(answer, Answer::Empty | Answer::Failure { .. }), "{sql}: {answer:?}");
    }
    host.end();
}
