//! Scripts as people save them.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tempfile::TempDir;

use super::{Scene, quiet, refused, text, utf16};
use crate::support::{Node, address, wait_for};

#[test]
fn a_script_gives_the_same_however_it_was_saved() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(a)");
    let script = "CREATE TRIGGER g AFTER INSERT ON t BEGIN\n  SELECT 1;\nEND;\n.format json\n\
                  INSERT INTO t VALUES('é;\n.b') RETURNING a; DROP TRIGGER g -- no semicolon";
    let windows = script.replace('\n', "\r\n");
    for saved in [script.into(), format!("\u{feff}{windows}").into(), utf16(&windows)] {
        assert_eq!(quiet(&scene.script("app", saved)), "[{\"a\":\"é;\\n.b\"}]\n");
    }
    let latin = File::open(scene.write("latin", b"SELECT 'caf\xe9' AS a, 1 AS b")).unwrap();
    let mut command = scene.command("sql", &["--format", "csv", "--encoding", "windows-1252", "app"]);
    assert_eq!(quiet(&command.stdin(latin).output().unwrap()), "a,b\ncafé,1\n");
    assert_eq!(scene.csv("SELECT 1;\r\nSELECT hex('\r\n') AS a"), "1\n1\na\n0D0A\n", "an argument is exact");
}

#[test]
fn errors_name_the_file_the_line_and_the_cause() {
    let scene = Scene::new();
    scene.write("a b.sql", "SELECT 1;\n\nSELEC;");
    scene.write("loop.sql", ".read loop.sql");
    for (script, expected) in [
        (&b"SELECT 1; -- a\n/* b\n*/\n\nSELEC\n1;"[..], "line 5: near \"SELEC\""),
        (b"SELECT 1;\nSELECT\n'caf\xe9';", "line 3: expected UTF-8, found byte E9"),
        (b"\nPRAGMA main.journal_mode=WAL;", "line 2: leave out PRAGMA journal_mode"),
        (b"\n.read 'a b.sql'", "line 2: a b.sql: line 3: near \"SELEC\""),
        (b".read missing.sql", "line 1: missing.sql: No such file"),
        (b".read loop.sql", "at most 25 nested"),
        (b".separator x", "line 1: .separator: no such command"),
        (b".format xml", "line 1: .format: invalid value 'xml'"),
        (b"SQLite format 3\0", "line 1: expected text, found a NUL"),
    ] {
        let error = refused(&scene.script("app", script));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn input_that_ends_inside_a_comment_fails_and_its_last_statement_does_not_run() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(a); INSERT INTO t VALUES(1), (2)");
    for script in ["/* a\nDELETE FROM t;", "DELETE FROM t /* only one *\nWHERE a = 1;"] {
        scene.write("a.sql", script);
        for output in
            [scene.script("app", script), scene.print("csv", script), scene.print("csv", ".read a.sql")]
        {
            assert!(refused(&output).contains("expected */"), "{output:?}");
        }
    }
    refused(&scene.print("csv", "DELETE FROM t; /* an argument is checked first"));
    assert_eq!(scene.csv("DELETE FROM t /* only one */\nWHERE a = 1; SELECT a FROM t -- /*"), "a\n2\n");
}

#[test]
fn input_that_ends_inside_a_transaction_fails_and_leaves_nothing() {
    let scene = Scene::new();
    for script in ["BEGIN;\nCREATE TABLE t(a);\n", "SAVEPOINT a; CREATE TABLE t(a);\n.quit\nRELEASE a;"] {
        for output in [scene.script("app", script), scene.print("csv", script)] {
            assert!(refused(&output).contains("ends inside a transaction"));
        }
    }
    let cut_dump = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
    assert!(refused(&scene.script("app", cut_dump)).contains("ends inside a transaction"));
    assert_eq!(scene.csv(".tables"), "name,type\n");
}

#[test]
fn a_transaction_that_only_reads_needs_no_commit() {
    let scene = Scene::new();
    for script in [
        "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a); INSERT INTO t VALUES(7); COMMIT; BEGIN; SELECT a FROM t",
        "BEGIN IMMEDIATE; WITH r AS (SELECT a FROM t) SELECT * FROM r",
        "SAVEPOINT a; DELETE FROM t; ROLLBACK TO a; SELECT a FROM t",
    ] {
        assert_eq!(quiet(&scene.script("app", script)), "a\n7\n");
    }
}

/// How a dump begins, and another script with as many lines.
const STARTS: [&str; 2] = ["PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n", "-- A script\nBEGIN;\n"];

/// A script with the keys 1 to 1000 on lines 4 to 1003, in which `line` stands before key 500.
fn script_with(start: &str, line: &str) -> String {
    let row = |key| {
        format!("{}INSERT INTO t VALUES({key},unistr('\\u000a'));\n", if key == 500 { line } else { "" })
    };
    let rows: String = (1..=1000).map(row).collect();
    format!("{start}CREATE TABLE t(k INTEGER PRIMARY KEY, v);\n{rows}COMMIT;\n")
}

/// A node behind a relay, and the number of requests that have passed it.
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn counted_scene() -> (Scene, Arc<AtomicUsize>) {
    let own = address();
    let inside = address();
    let relay = TcpListener::bind(&own).unwrap();
    let place = TempDir::new().unwrap();
    let requests = Arc::new(AtomicUsize::new(0));
    let target = inside.clone();
    let counted = Arc::clone(&requests);
    thread::spawn(move || {
        for client in relay.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&target) else { continue };
            let mut from_server = server.try_clone().unwrap();
            let mut to_client = client.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut from_server, &mut to_client));
            let counted = Arc::clone(&counted);
            thread::spawn(move || count_requests(client, server, &counted));
        }
    });
    let node =
        Node::start(&place.path().join("data"), &["--address", &own, "--bind", &inside, "--new-cluster"]);
    (Scene { node, place }, requests)
}

#[test]
fn a_transaction_takes_far_fewer_requests_than_it_has_writes() {
    let (scene, requests) = counted_scene();
    let change = |key| format!("UPDATE t SET v = 'a' WHERE k = {key}; DELETE FROM t WHERE k = {key} + 200;");
    let changes: String = (1..=200).map(change).collect();
    for start in STARTS {
        scene.csv(
            "CREATE TABLE IF NOT EXISTS log(id, rollback, \"on conflict rollback\"); DROP TABLE IF EXISTS t",
        );
        requests.store(0, Ordering::Relaxed);
        quiet(&scene.script("app", script_with(start, &changes)));
        assert!(requests.load(Ordering::Relaxed) < 100, "{requests:?}");
        assert_eq!(scene.csv("SELECT count(*) AS n, hex(v) AS v FROM t GROUP BY v"), "n,v\n600,0A\n200,61\n");
    }
}

#[test]
fn a_query_takes_one_request() {
    let (scene, requests) = counted_scene();
    requests.store(0, Ordering::Relaxed);
    assert_eq!(quiet(&scene.script("app", "SELECT 1 AS a;\n".repeat(100))), "a\n1\n".repeat(100));
    assert!(requests.load(Ordering::Relaxed) < 150, "{requests:?}");
}

#[test]
fn a_write_outside_a_transaction_takes_one_request_and_is_never_sent_again() {
    let (scene, requests) = counted_scene();
    scene.csv("CREATE TABLE t(a UNIQUE)");
    requests.store(0, Ordering::Relaxed);
    let inserts: String = (1..=100).map(|key| format!("INSERT INTO t VALUES({key});\n")).collect();
    let script = format!("{inserts}DELETE FROM t WHERE a = last_insert_rowid() RETURNING a;");
    assert_eq!(quiet(&scene.script("app", script)), "a\n100\n");
    assert!(requests.load(Ordering::Relaxed) < 200, "{requests:?}");
    let twice = "INSERT INTO t VALUES(0);\nINSERT INTO t VALUES(0);\nDELETE FROM t;";
    assert!(refused(&scene.script("app", twice)).contains("line 2: UNIQUE"));
    let error = refused(&scene.script("app", "DELETE FROM t WHERE a = 0;\nINSERT INTO t VALUES('cut');\n"));
    assert!(error.contains("line 2: check whether the statement was executed"), "{error}");
    assert_eq!(requests.load(Ordering::Relaxed) / CUT, 1);
    assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n99\n");
}

#[test]
fn piped_writes_run_before_more_input_comes() {
    let scene = Scene::new();
    let mut command = scene.command("sql", &["app"]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let inserts: String = (0..20).map(|key| format!("INSERT INTO t VALUES({});\n", key % 19)).collect();
    input.write_all(format!("BEGIN; CREATE TABLE t(a UNIQUE);\n{inserts}INSERT INTO").as_bytes()).unwrap();
    wait_for("the failure", || child.try_wait().unwrap().ok_or("it runs".to_owned()));
    assert!(refused(&child.wait_with_output().unwrap()).contains("line 21: UNIQUE"));
}

#[test]
fn a_query_that_ends_its_connection_is_not_sent_again() {
    let (scene, requests) = counted_scene();
    refused(&scene.script("app", "CREATE TABLE t(a);\nSELECT 'cut';\n"));
    assert_eq!(requests.load(Ordering::Relaxed) / CUT, 1);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a pause of the test")]
fn a_query_finds_the_new_leader_after_the_output_has_blocked() {
    let mut scene = Scene::new();
    let script = scene.write("script", "SELECT printf('%200000d', 1) AS a;\nSELECT 'last' AS a;\n");
    let mut command = scene.command("sql", &["--format", "csv", "app"]);
    let mut child = command.stdin(File::open(script).unwrap()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0; 100]).unwrap();
    // Longer than the shell trusts a connection.
    thread::sleep(std::time::Duration::from_millis(200));
    scene.node.stop();
    scene.node = Node::start(&scene.place.path().join("data"), &[]);
    assert!(quiet(&child.wait_with_output().unwrap()).ends_with("last\n"));
}

/// What a request with the text `'cut'` counts. The relay closes its connection, as a crash of the leader would.
const CUT: usize = 1000;

/// Forwards a client's requests until it closes the connection.
fn count_requests(mut client: TcpStream, mut server: TcpStream, count: &AtomicUsize) -> io::Result<()> {
    io::copy(&mut (&client).take(8), &mut server)?;
    let mut header = [0; 8];
    while client.read_exact(&mut header).is_ok() {
        count.fetch_add(1, Ordering::Relaxed);
        let mut body = vec![0; 8 * u32::from_le_bytes(*header.first_chunk().unwrap()) as usize];
        client.read_exact(&mut body)?;
        if header[4] != dqlite_formats::protocol::request::PREPARE && body.windows(5).any(|it| it == b"'cut'")
        {
            count.fetch_add(CUT, Ordering::Relaxed);
            client.shutdown(Shutdown::Both)?;
            break;
        }
        server.write_all(&[&header, &body[..]].concat())?;
    }
    server.shutdown(Shutdown::Both)
}

#[test]
fn batched_statements_keep_their_order_their_rows_and_their_lines() {
    for start in STARTS {
        let scene = Scene::new();
        for (line, expected) in [
            ("INSERT INTO t VALUES(499,0);\n", "line 503: UNIQUE constraint failed"),
            ("UPDATE t SET k = 1 WHERE k = 499;\n", "line 503: UNIQUE constraint failed"),
            ("DELETE FROM missing;\n", "line 503: no such table"),
            ("INSERT INTO t VALUES(;\n", "line 503: near"),
            ("INSERT INTO t VALUES(1,0);\n\0", "line 503: UNIQUE constraint failed"),
            ("INSERT OR ROLLBACK INTO t VALUES(499,0);\n", "line 503: UNIQUE constraint failed"),
        ] {
            let error = refused(&scene.script("app", script_with(start, line)));
            assert!(error.contains(expected), "{error}");
            assert_eq!(scene.csv(".tables"), "name,type\n");
        }
        let lines = "INSERT INTO t VALUES(-1,last_insert_rowid()); \
                     INSERT INTO t SELECT -2,v FROM t WHERE k=-1 RETURNING v; \
                     UPDATE t SET v = 0 WHERE k < 0; SELECT changes() AS n;";
        assert_eq!(quiet(&scene.script("app", script_with(start, lines))), "v\n499\nn\n2\n");
    }
}

#[test]
fn a_statement_that_spans_several_reads_keeps_its_place_and_its_line() {
    let scene = Scene::new();
    let long =
        |key| format!("INSERT INTO t SELECT {key}, max(k) FROM t WHERE v != '{}';\n", "x".repeat(3 << 20));
    let error = refused(&scene.script("app", script_with(STARTS[1], &long(499))));
    assert!(error.contains("line 503: UNIQUE constraint failed"), "{error}");
    quiet(&scene.script("app", script_with(STARTS[1], &long(0))));
    assert_eq!(scene.csv("SELECT v, (SELECT count(*) FROM t) AS n FROM t WHERE k = 0"), "v,n\n499,1001\n");
}

#[test]
fn an_error_names_its_line_and_its_remedy_whatever_the_schema_does_with_it() {
    let scene = Scene::new();
    let trigger = "CREATE TABLE t(a); CREATE TRIGGER g BEFORE INSERT ON t WHEN new.a = 20 BEGIN \
                   SELECT raise(rollback, 'not 20'); END;";
    let constraint = "CREATE TABLE t(a UNIQUE ON CONFLICT ROLLBACK); INSERT INTO t VALUES(20);";
    let key = "CREATE TABLE t(a UNIQUE, b AS (nullif(a = 20, 0) - 2) REFERENCES t(a));";
    let inserts: String = (2..40).map(|line| format!("INSERT INTO t VALUES({line});\n")).collect();
    for (schema, expected) in [(trigger, "not 20"), (constraint, "UNIQUE"), (key, "--no-foreign-keys")] {
        // The script creates the schema itself, and then finds it there.
        for own in [schema, ""] {
            let error =
                refused(&scene.script(expected.trim_matches('-'), format!("BEGIN; {own}\n{inserts}COMMIT;")));
            assert!(error.contains("line 20: ") && error.contains(expected), "{error}");
            quiet(&scene.script(expected.trim_matches('-'), own));
        }
    }
}

/// With work that grows with the square of the length, neither script would end while the test waits.
#[test]
fn long_lines_and_many_semicolons_take_linear_time() {
    let scene = Scene::new();
    // Empty statements need no round trip, which takes long on a busy machine.
    let one_line = "SELECT 1 AS a; ".repeat(20) + &"; ".repeat(100_000) + "/*" + &"x".repeat(4 << 20) + "*/";
    let semicolons = format!("SELECT length('{}') AS a;", ";\n".repeat(2 << 20));
    for (script, expected) in [(one_line, "a\n1\n".repeat(20)), (semicolons, "a\n4194304\n".to_owned())] {
        let printed = scene.write("printed", "");
        let mut command = scene.command("sql", &["--format", "csv", "app"]);
        command
            .stdin(File::open(scene.write("script", script)).unwrap())
            .stdout(File::create(&printed).unwrap());
        let mut child = command.spawn().unwrap();
        let status =
            wait_for("the end of the script", || child.try_wait().unwrap().ok_or("it runs".to_owned()));
        assert!(status.success() && fs::read_to_string(printed).unwrap() == expected);
    }
}

#[test]
fn an_endless_statement_is_refused_when_the_memory_ends() {
    let error = Scene::new().refusal_of_endless("tr '\\0' x </dev/zero", None);
    assert!(error.starts_with("dqlite-node: line 1: a statement of more than"), "{error}");
}

#[test]
fn the_schema_and_the_databases_are_listed() {
    let scene = Scene::new();
    let schema = "CREATE TABLE t(\n  a INTEGER PRIMARY KEY AUTOINCREMENT\n);\nCREATE TABLE sqliteish(a);\n\
                  CREATE INDEX i ON t(a);\nCREATE VIEW v AS SELECT 1 -- one\n;\n";
    quiet(&scene.script("app", schema));
    quiet(&scene.script("a,%2C", "CREATE TABLE t(a)"));
    assert_eq!(scene.csv(".schema"), schema);
    assert_eq!(scene.csv(".schema t").lines().last(), Some("CREATE INDEX i ON t(a);"));
    assert_eq!(scene.csv(".tables"), "name,type\nsqliteish,table\nt,table\nv,view\n");
    assert_eq!(scene.csv("CREATE TEMP TABLE s(a);\n.tables s%"), "name,type\ns,table\nsqliteish,table\n");
    assert_eq!(quiet(&scene.script("unwritten", ".tables\n.databases")), "name,type\nname\n\"a,%2C\"\napp\n");
}

#[test]
fn a_dump_that_needs_foreign_keys_off_names_the_option_that_loads_it() {
    let scene = Scene::new();
    let child = "CREATE TABLE [a b](id REFERENCES p(id)); INSERT INTO \"a b\" VALUES(1);";
    let parent = "CREATE TABLE p(id);";
    let index = "CREATE UNIQUE INDEX i ON p(id);";
    let row = "INSERT INTO p VALUES(1);";
    for (database, order) in [
        ("table", [child, parent, row, index]),
        ("index", [parent, row, child, index]),
        ("row", [parent, index, child, row]),
    ] {
        let dump = format!("BEGIN TRANSACTION;\n{}\nCOMMIT;\n", order.join("\n"));
        assert!(refused(&scene.script(database, dump)).contains("--no-foreign-keys"), "{database}");
        quiet(&scene.command("sql", &["--no-foreign-keys", database, ".read script"]).output().unwrap());
        for other in ["INSERT INTO missing VALUES(1)", "INSERT INTO [a b] VALUES(1, 2)", "DELETE FROM p"] {
            assert!(!refused(&scene.script(database, format!("BEGIN; {other};"))).contains("foreign"));
        }
    }
}

#[test]
fn a_check_of_a_database_that_does_not_exist_fails() {
    let scene = Scene::new();
    assert_eq!(quiet(&scene.script("a,%2C.bin", "CREATE TABLE t(a)")), "");
    quiet(&scene.script("bare", "PRAGMA user_version = 1"));
    for check in [
        "PRAGMA quick_check",
        "/* all */ pragma Integrity_Check(9);",
        "PRAGMA main.\"quick_check\"",
        "SELECT * FROM pragma_integrity_check()",
        "BEGIN; PRAGMA quick_check; COMMIT",
    ] {
        let output = quiet(&scene.script("a,%2C.bin", check));
        assert!(output.ends_with("\nok\n"), "{output}");
        assert_eq!(quiet(&scene.script("bare", check)), output);
        for name in ["app", "a", "BARE"] {
            let missing = scene.script(name, check);
            assert!(refused(&missing).contains(&format!("has no database {name};")), "{missing:?}");
            assert_eq!(text(&missing.stdout), "");
        }
    }
    for other in [
        "SELECT 'pragma_quick_check' AS quick_check",
        "PRAGMA page_count",
        "PRAGMA temp.quick_check",
        "BEGIN; CREATE TABLE t(a); PRAGMA quick_check; ROLLBACK",
    ] {
        quiet(&scene.script("app", other));
    }
    quiet(&scene.script("bare", "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"));
    assert!(refused(&scene.script("bare", "PRAGMA quick_check")).contains("has no database bare;"));
}

#[test]
fn a_dump_of_a_misspelt_name_fails_and_prints_nothing() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE users(a)");
    quiet(&scene.script("bare", "PRAGMA user_version = 1"));
    for (database, dump, error) in [
        ("ap", ".dump", "has no database ap;"),
        ("app", ".dump user", "has no table or view user;"),
        ("app", ".dump users order_lines", "has no table or view order_lines;"),
    ] {
        let output = scene.script(database, dump);
        assert!(refused(&output).contains(error) && output.stdout.is_empty(), "{output:?}");
    }
    assert!(scene.csv(".dump USERS log%").contains("CREATE TABLE users"));
    for (database, dump) in [("bare", ".dump"), ("new", "BEGIN; CREATE TABLE t(a);\n.dump\nROLLBACK")] {
        assert!(quiet(&scene.script(database, dump)).ends_with("COMMIT;\n"));
    }
}
