//! SQL that writes the schema table or shadow tables, and the defensive mode that refuses it.

use crate::support::client::{Answer, Value};
use crate::support::node::TestNode;
use crate::{NAME, connect, open_dump, serve};

#[test]
fn a_full_text_index_may_have_a_content_table_with_the_name_of_a_shadow_table() {
    let (_node, mut client) = serve();
    let script = "CREATE TABLE doc_content(id INTEGER PRIMARY KEY, body);
        CREATE VIRTUAL TABLE doc USING fts5(body, content='doc_content', content_rowid='id');
        INSERT INTO doc_content VALUES(5, 'red fox'); INSERT INTO doc(doc) VALUES('rebuild');
        CREATE VIRTUAL TABLE later USING fts5(body, content='later_content'); CREATE TABLE later_content(body)";
    client.exec(script, &[]).assert_ok();
    assert_eq!(client.query("SELECT rowid FROM doc('fox')", &[]).integer(), 5);
}

#[test]
fn sqlites_recipe_drops_a_constraint_for_all_connections() {
    let (node, mut client) = serve();
    let mut other = connect(&node);
    client.exec("CREATE TABLE t(a CHECK(a < 5))", &[]).assert_ok();
    assert_eq!(other.exec("INSERT INTO t VALUES(9)", &[]).code(), 275);
    let recipe =
        "BEGIN; PRAGMA writable_schema=ON; UPDATE sqlite_master SET sql='CREATE TABLE t(a)' WHERE name='t';
        PRAGMA schema_version=2; PRAGMA writable_schema=OFF; COMMIT";
    client.exec(recipe, &[]).assert_ok();
    for conn in [&mut other, &mut client] {
        conn.exec("INSERT INTO t VALUES(9)", &[]).assert_ok();
    }
    open_dump(&mut client, NAME);
}

#[test]
fn the_shells_dump_of_a_virtual_table_is_loaded() {
    let (node, mut client) = serve();
    let dump = "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; PRAGMA writable_schema=ON;
        INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)
            VALUES('table','f','f',0,'CREATE VIRTUAL TABLE f USING fts4(a)');
        CREATE TABLE IF NOT EXISTS 'f_content'(docid INTEGER PRIMARY KEY, 'c0a');
        INSERT INTO f_content VALUES(1,'red fox');
        CREATE TABLE IF NOT EXISTS 'f_segments'(blockid INTEGER PRIMARY KEY, block BLOB);
        CREATE TABLE IF NOT EXISTS 'f_segdir'(level INTEGER,idx INTEGER,start_block INTEGER,
            leaves_end_block INTEGER,end_block INTEGER,root BLOB,PRIMARY KEY(level, idx));
        INSERT INTO f_segdir VALUES(0,0,0,0,'0 18',X'0003666f7803010300000372656403010200');
        PRAGMA writable_schema=OFF; COMMIT";
    client.exec(dump, &[]).assert_ok();
    assert_eq!(connect(&node).query("SELECT docid FROM f WHERE f MATCH 'fox'", &[]).integer(), 1);
}

#[test]
fn a_malformed_schema_is_named_and_a_new_connection_can_repair_it() {
    let (node, mut client) = serve();
    let edit = |sql: &str| format!("PRAGMA writable_schema=ON; UPDATE sqlite_master SET sql='{sql}'");
    client.exec(&format!("CREATE TABLE t AS SELECT 7 AS a; {}", edit("CREATE TABLE t(")), &[]).assert_ok();
    let mut new = connect(&node);
    let (code, text) = new.query("SELECT a FROM t", &[]).failure();
    assert!(code == 11 && text.starts_with("malformed database schema (t)"), "{text}");
    new.prepare("PRAGMA writable_schema=ON");
    new.exec(&format!("{}; PRAGMA writable_schema=RESET", edit("CREATE TABLE t(a)")), &[]).assert_ok();
    assert_eq!(new.query("SELECT a FROM t", &[]).integer(), 7);
    assert_eq!(new.query("PRAGMA foreign_keys", &[]).integer(), 1);
}

#[test]
fn defensive_mode_refuses_what_could_damage_a_database() {
    let node = TestNode::start_with(|options| options.settings.defensive = true);
    let mut client = connect(&node);
    let setup = "CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE VIRTUAL TABLE s USING fts5(a); \
                 CREATE VIRTUAL TABLE r USING rtree(id, a, b); INSERT INTO s VALUES('a'); \
                 INSERT INTO r VALUES(1, 2, 3); PRAGMA writable_schema = 1";
    client.exec(setup, &[]).assert_ok();
    for sql in [
        "UPDATE sqlite_master SET rootpage = 1 WHERE name = 't'",
        "DELETE FROM sqlite_schema",
        "PRAGMA schema_version = 1",
        "INSERT INTO sqlite_dbpage(pgno, data) VALUES(2, zeroblob(4096))",
        "UPDATE s_data SET block = zeroblob(100)",
        "UPDATE r_node SET data = zeroblob(1000)",
        "DROP TABLE s_data",
    ] {
        let answer = client.exec(sql, &[]);
        assert!(matches!(answer, Answer::Failure { .. }), "{sql}: {answer:?}");
    }
    client.exec("VACUUM; INSERT INTO s(s) VALUES('rebuild')", &[]).assert_ok();
    assert_eq!(client.query("PRAGMA integrity_check", &[]).rows(), [[Value::Text("ok".to_owned())]]);
}
