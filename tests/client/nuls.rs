//! Texts with a NUL, which ends a text in the protocol: none is changed silently.

use dqlite::codec::client::request::{ADD, DUMP, EXEC, EXEC_SQL, OPEN, PREPARE, QUERY, QUERY_SQL};

use crate::serve;
use crate::support::client::{Answer, Client, Value};

/// A parameter: its type, and its bytes.
type Sent = (u8, Vec<u8>);

/// A text as go-dqlite sends it: all its bytes, a NUL and zeros.
fn padded(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.resize((text.len() + 1).next_multiple_of(8), 0);
    bytes
}

fn text(text: &str) -> Sent {
    (3, padded(text))
}

fn integer(value: u64) -> Sent {
    (1, value.to_le_bytes().to_vec())
}

/// Parameters as go-dqlite sends them, with old bytes of its buffer after the types.
fn tuple(params: &[Sent]) -> Vec<u8> {
    let mut bytes = Vec::from_iter(u8::try_from(params.len()).ok().filter(|count| *count > 0));
    bytes.extend(params.iter().map(|(code, _)| code));
    bytes.resize(bytes.len().next_multiple_of(8), b'x');
    bytes.extend(params.iter().flat_map(|(_, value)| value));
    bytes
}

fn call(client: &mut Client, kind: u8, fields: &[&[u8]]) -> Answer {
    let body = fields.concat();
    let words = u32::try_from(body.len() / 8).unwrap();
    client.send(&[&words.to_le_bytes()[..], &[kind, 0, 0, 0], &body].concat()).unwrap();
    client.answer().unwrap()
}

/// The answers to one statement in each of the four requests that have parameters.
fn run_in_all_ways(client: &mut Client, sql: &str, params: &[Sent]) -> Vec<Answer> {
    let stmt = [[0; 4], client.prepare(sql).to_le_bytes()].concat();
    let sql = [vec![0; 8], padded(sql)].concat();
    let ways = [(EXEC, &stmt), (QUERY, &stmt), (EXEC_SQL, &sql), (QUERY_SQL, &sql)];
    ways.into_iter().map(|(kind, head)| call(client, kind, &[head, &tuple(params)])).collect()
}

#[track_caller]
fn assert_refused(answer: Answer) {
    let (code, message) = answer.failure();
    assert!(code == 1 && message.contains("contains a NUL") && message.ends_with("as a blob"), "{message}");
}

#[test]
fn the_rest_of_a_text_is_never_dropped_or_taken_for_the_next_parameter() {
    let (_node, mut client) = serve();
    client.exec("CREATE TABLE t(a, b)", &[]).assert_ok();
    let insert = "INSERT INTO t VALUES(?, ?)";
    for length in 0..=16 {
        let name = format!("{}\0admin", "m".repeat(length));
        for other in [text("guest"), text(""), integer(7), integer(0), (5, vec![0; 8])] {
            for params in [[text(&name), other.clone()], [other.clone(), text(&name)]] {
                run_in_all_ways(&mut client, insert, &params).into_iter().for_each(assert_refused);
            }
        }
    }
    // The final NUL takes a word of its own here, which would become the next value.
    run_in_all_ways(&mut client, insert, &[text("mallory\0"), integer(7)])
        .into_iter()
        .for_each(assert_refused);
    assert_eq!(client.query("SELECT count(*) FROM t", &[]).integer(), 0);
}

#[test]
fn a_text_with_a_nul_is_stored_whole_if_it_is_bound_as_a_blob() {
    let (_node, mut client) = serve();
    client.exec("CREATE TABLE t(a, b)", &[]).assert_ok();
    let blob = (4, [&13_u64.to_le_bytes()[..], b"mallory\0adminxxx"].concat());
    for answer in
        run_in_all_ways(&mut client, "INSERT INTO t VALUES(CAST(? AS TEXT), ?)", &[blob, text("guest")])
    {
        answer.assert_ok();
    }
    let sql = "SELECT count(*) FROM t WHERE a = 'mallory' || char(0) || 'admin' AND b = 'guest'";
    assert_eq!(client.query(sql, &[]).integer(), 4);
}

#[test]
fn a_key_that_only_ends_in_a_nul_binds_without_it() {
    let (_node, mut client) = serve();
    for length in 0..=17 {
        let key = "m".repeat(length);
        let sent = text(&format!("{key}\0"));
        let mut select = |params: &[Sent]| {
            call(&mut client, QUERY_SQL, &[&[0; 8], &padded("SELECT ?, ?"), &tuple(params)])
        };
        let key = Value::Text(key);
        assert_eq!(select(&[text("a"), sent.clone()]).rows(), [[Value::Text("a".to_owned()), key.clone()]]);
        // Before another value it works too, wherever that value arrives unchanged.
        let next = u8::from(length % 8 != 7);
        assert_eq!(select(&[sent, integer(next.into())]).rows(), [[key, Value::Integer(next.into())]]);
    }
}

#[test]
fn a_statement_with_a_nul_does_not_run_in_part() {
    let (_node, mut client) = serve();
    client.exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)", &[]).assert_ok();
    for blanks in 0..8 {
        let sql =
            padded(&format!("DELETE FROM t{}\0 WHERE a = 2{}", " ".repeat(blanks), " AND 1".repeat(10)));
        assert_refused(call(&mut client, PREPARE, &[&[0; 8], &sql]));
        for kind in [EXEC_SQL, QUERY_SQL] {
            call(&mut client, kind, &[&[0; 8], &sql]).failure();
        }
        let sql = padded(&format!("DELETE FROM t WHERE a IS NOT ?{}\0", " ".repeat(blanks)));
        let answer = call(&mut client, EXEC_SQL, &[&[0; 8], &sql, &tuple(&[integer(1)])]);
        if blanks == 1 { assert_refused(answer) } else { drop(answer.assert_ok()) }
    }
    assert_eq!(client.query("SELECT count(*) FROM t", &[]).integer(), 1);
}

#[test]
fn a_name_with_a_nul_is_not_taken_for_another() {
    let (node, _) = serve();
    let mut client = Client::connect(node.address()).unwrap();
    for name in ["test\0other", "tenant1\0other"].map(padded) {
        assert_refused(call(&mut client, OPEN, &[&name, &[0; 8], &padded("volatile")]));
        assert_refused(call(&mut client, DUMP, &[&name]));
        assert_refused(call(&mut client, ADD, &[&2_u64.to_le_bytes(), &name]));
    }
    client.open("test").assert_ok();
}

#[test]
fn a_stored_text_with_a_nul_is_returned_whole_as_a_blob() {
    let (_node, mut client) = serve();
    client.exec("CREATE TABLE t(a TEXT, d DATE, b BOOLEAN)", &[]).assert_ok();
    let insert = "INSERT INTO t VALUES('a' || char(0) || 'b', '2020-01-02' || char(0), char(0)) RETURNING *";
    let whole = [[&b"a\0b"[..], b"2020-01-02\0", b"\0"].map(|bytes| Value::Blob(bytes.to_vec()))];
    assert_eq!(client.query(insert, &[]).rows(), whole);
    assert_eq!(client.query("SELECT * FROM t", &[]).rows(), whole);
}
