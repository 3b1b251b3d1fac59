//! An OPEN that replaces the connection's database.

use dqlite::codec::client::failure::{ALREADY_OPEN, NO_DATABASE, NO_STATEMENT};
use dqlite::codec::client::request::OPEN_SWITCH;
use dqlite::codec::client::{Request, extension};

use crate::support::client::{Answer, Client};
use crate::support::node::TestNode;
use crate::{NAME, connect, serve, without_timeouts};

fn negotiate(client: &mut Client) {
    client.call(&Request::Client { id: extension::ASK }).unwrap().assert_ok();
}

fn switch(client: &mut Client, name: &str) -> Answer {
    client.call(&Request::Open { filename: name.as_bytes(), flags: OPEN_SWITCH, vfs: b"" }).unwrap()
}

#[test]
fn a_switch_rolls_back_frees_the_lock_and_forgets_statements() {
    let node = TestNode::start_with(without_timeouts);
    let mut client = connect(&node);
    negotiate(&mut client);
    client.exec("CREATE TABLE t(n); BEGIN; INSERT INTO t VALUES(1)", &[]).assert_ok();
    let insert = client.prepare("INSERT INTO t VALUES(2)");

    switch(&mut client, "other").assert_ok();
    client.exec("CREATE TABLE t AS SELECT 4 AS n", &[]).assert_ok();
    assert_eq!(client.exec_prepared(insert, &[]).code(), NO_STATEMENT.code);
    connect(&node).exec("INSERT INTO t VALUES(8)", &[]).assert_ok();
    for (name, sum) in [(NAME, 8), (NAME, 8), ("other", 4)] {
        switch(&mut client, name).assert_ok();
        assert_eq!(client.query("SELECT sum(n) FROM t", &[]).integer(), sum);
    }
}

#[test]
fn a_second_open_needs_both_the_negotiation_and_the_flag() {
    let (_node, mut client) = serve();
    client.exec("CREATE TABLE t AS SELECT 1 AS n", &[]).assert_ok();
    assert_eq!(switch(&mut client, "other").code(), ALREADY_OPEN.code);
    negotiate(&mut client);
    assert_eq!(client.open("other").code(), ALREADY_OPEN.code);
    assert_eq!(client.query("SELECT n FROM t", &[]).integer(), 1);
}

#[test]
fn a_database_can_be_opened_after_a_failed_switch() {
    let (_node, mut client) = serve();
    negotiate(&mut client);
    switch(&mut client, "").failure();
    assert_eq!(client.query("SELECT 1", &[]).code(), NO_DATABASE.code);
    client.open(NAME).assert_ok();
    assert_eq!(client.query("SELECT 1", &[]).integer(), 1);
}
