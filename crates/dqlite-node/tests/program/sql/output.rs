//! Values that differ in the database differ in the output, or there is an error or a warning.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Scene, quiet, refused, text, warned};
use crate::support::{Node, PATIENCE};

#[test]
fn null_differs_from_an_empty_text() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(d DATETIME, b BOOLEAN); INSERT INTO t VALUES('', 0), (NULL, NULL)");
    assert_eq!(scene.csv("SELECT * FROM t"), "d,b\n\"\",0\n,\n");
    assert_eq!(quiet(&scene.print("json", "SELECT d FROM t")), "[{\"d\":\"\"},\n{\"d\":null}]\n");
    let alone = scene.print("csv", "SELECT d FROM t");
    assert_eq!(warned(&alone, "row 2, column d: NULL as the only field"), "d\n\"\"\n\"\"\n");
}

#[test]
fn what_json_cannot_hold_fails_and_the_advice_shows_it() {
    let scene = Scene::new();
    for (sql, printed, error) in [
        ("SELECT -9e999 AS a", "{\"a\":null}", "row 1, column a: JSON has no -inf"),
        ("SELECT CAST(x'61e9' AS TEXT) AS a", "{\"a\":\"a\u{fffd}\"}", "\\xe9 is not UTF-8"),
        ("SELECT 1 AS a, 2 AS a", "{\"a\":1,\"a\":2}", "several columns are named a"),
    ] {
        let output = scene.print("json", &format!("{sql}; SELECT 'not reached'"));
        assert!(refused(&output).contains(error), "{output:?}");
        assert_eq!(text(&output.stdout), format!("[{printed}]\n"));
    }
    let advised = scene.print("json", "SELECT hex(CAST(x'61e9' AS TEXT)) AS a, 2 AS b");
    assert_eq!(quiet(&advised), "[{\"a\":\"61E9\",\"b\":2}]\n");
    let like_blob = scene.print("json", "SELECT 'x''00''' AS a");
    assert_eq!(warned(&like_blob, "shows like a blob"), "[{\"a\":\"x'00'\"}]\n");
    let sql = "SELECT 9e999 AS a, CAST(x'e9' AS TEXT) AS a";
    assert_eq!(scene.print("csv", sql).stdout, b"a,a\ninf,\xe9\n");
    assert_eq!(quiet(&scene.print("table", sql)), "a    a\n---  ----\ninf  \\xe9\n");
}

#[test]
fn a_write_whose_rows_cannot_be_shown_says_that_it_has_run() {
    let scene = Scene::new();
    let output = scene.print("json", "CREATE TABLE t(a); INSERT INTO t VALUES(9e999), (1) RETURNING a");
    assert!(refused(&output).contains("the statement has run, but its output is incomplete"));
    assert_eq!(scene.csv("SELECT a FROM t"), "a\ninf\n1\n");
}

#[test]
fn no_text_becomes_a_formula_in_a_spreadsheet() {
    let scene = Scene::new();
    let sql = "SELECT '=1' AS '@a', '+1' b, '-1' c, -1 d, ' =1,' e, '''=1' f, 'a;=1' g, 'a-b' h, -9e999 i";
    let expected = "'@a,b,c,d,e,f,g,h,i\n'=1,'+1,'-1,-1,\"' =1,\",''=1,\"a;=1\",a-b,'-inf\n";
    assert_eq!(quiet(&scene.print("spreadsheet", sql)), expected);
    assert_eq!(scene.csv("SELECT '=1' AS a"), "a\n=1\n");
}

#[test]
fn a_text_that_is_cut_at_a_nul_fails_with_one_message() {
    let scene = Scene::new();
    scene.csv(
        "CREATE TABLE t(n, a, d DATE); INSERT INTO t VALUES(1, 'whole', x'00'), \
         (2, 'a' || char(0) || 'b', char(0)), (3, char(0), NULL)",
    );
    for format in ["table", "csv", "spreadsheet", "json"] {
        let output = scene.print(format, "SELECT * FROM t");
        assert!(refused(&output).contains("row 2, column a: a text shows only up to its first NUL"));
        assert_eq!(text(&output.stderr).lines().count(), 1);
        quiet(&scene.print(format, "SELECT * FROM t WHERE n = 1"));
    }
    let output = scene.print("csv", "SELECT d, a FROM t WHERE n = 2");
    assert!(refused(&output).contains("row 1, column d: "));
    assert_eq!(text(&output.stdout), "d,a\n\"\",a\n");
    assert_eq!(scene.csv("SELECT hex(a) AS a FROM t WHERE n = 2"), "a\n610062\n");
}

/// The types of the first row that a client without open flags gets, two in a byte.
fn types_for_plain_client(address: &str, sql: &str) -> u8 {
    let message = |kind: u8, text: &str| {
        let mut body = [&[0; 8], text.as_bytes(), &[0]].concat();
        body.resize(body.len().next_multiple_of(8), 0);
        [&[u8::try_from(body.len() / 8).unwrap(), 0, 0, 0, kind, 0, 0, 0], &body[..]].concat()
    };
    let open = [&[3, 0, 0, 0, 3, 0, 0, 0][..], b"app\0\0\0\0\0", &[0; 16]].concat();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(&[&1_u64.to_le_bytes()[..], &open, &message(9, sql)].concat()).unwrap();
    // The answer to open; then the header, the count and the two names of the rows.
    let mut answers = [0; 16 + 32 + 1];
    stream.read_exact(&mut answers).unwrap();
    answers[48]
}

#[test]
fn all_clients_get_null_as_null_until_the_option_is_turned_off() {
    let mut scene = Scene::new();
    scene.csv("CREATE TABLE t(d DATE, b BOOLEAN); INSERT INTO t VALUES(NULL, NULL)");
    let null = 0x55;
    let as_in_c = 0xba;
    assert_eq!(types_for_plain_client(&scene.node.address, "SELECT * FROM t"), null);
    for (options, expected) in
        [(&["--exact-nulls=false"][..], as_in_c), (&[], as_in_c), (&["--exact-nulls"], null)]
    {
        scene.node.stop();
        scene.node = Node::start(&scene.place.path().join("data"), options);
        assert_eq!(types_for_plain_client(&scene.node.address, "SELECT * FROM t"), expected, "{options:?}");
    }
}
