//! A member whose disk has lost entries that it had acknowledged.

use std::fs;

use dqlite::format::segment::decode;

use crate::NAME;
use crate::support::client::Answer;
use crate::support::cluster::{Cluster, wait_for};

#[test]
fn a_member_with_a_damaged_log_gets_everything_again_from_the_others() {
    let mut cluster = Cluster::of(3);
    let (_, mut client) = cluster.leader_client(NAME);
    client.exec("CREATE TABLE t(n)", &[]).assert_ok();
    for n in 0..30 {
        client.exec(&format!("INSERT INTO t VALUES({n})"), &[]).assert_ok();
    }
    cluster.equal_dumps(NAME);
    let other = (1..=3).find(|number| *number != cluster.leader()).unwrap();
    let node = cluster.node(other);
    node.stop();
    let files = || fs::read_dir(node.directory()).unwrap().map(|item| item.unwrap().path());
    let newest =
        files().filter(|path| path.file_name().unwrap().as_encoded_bytes()[0].is_ascii_digit()).max();
    let newest = newest.unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&newest, bytes).unwrap();

    let lacks = |directory: &std::path::Path| {
        let mut names = fs::read_dir(directory).unwrap().map(|item| item.unwrap().file_name());
        names.any(|name| name.as_encoded_bytes().starts_with(b"lacking-"))
    };
    node.start_again();
    assert!(lacks(node.directory()));
    client.exec("INSERT INTO t VALUES(30)", &[]).assert_ok();
    wait_for("all rows", || {
        let mut follower = cluster.connect(other);
        follower.open_anywhere(NAME);
        (follower.dump(NAME) == client.dump(NAME)).then_some(())
    });
    cluster.node(other).restart();
    assert!(!lacks(cluster.node(other).directory()));
}

#[test]
fn the_first_node_does_not_lead_alone_when_it_has_lost_the_entries_that_added_the_others() {
    // The first entry, which names this node alone, and the one after it.
    for damaged in 0..2 {
        let mut cluster = Cluster::of(3);
        let (_, mut client) = cluster.leader_client(NAME);
        client.exec("CREATE TABLE t(n)", &[]).assert_ok();
        client.exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
        let dump = cluster.equal_dumps(NAME);
        (1..=3).for_each(|number| cluster.node(number).stop());
        let files = fs::read_dir(cluster.node(1).directory()).unwrap().map(|item| item.unwrap().path());
        let mut segments: Vec<_> =
            files.filter(|path| path.file_name().unwrap().as_encoded_bytes()[0].is_ascii_digit()).collect();
        segments.sort();
        let mut bytes = fs::read(&segments[damaged]).unwrap();
        let count = usize::try_from(decode(&bytes).batches[0].offset).unwrap() + 12;
        bytes[count] ^= 1;
        fs::write(&segments[damaged], bytes).unwrap();

        cluster.node(1).start_again();
        cluster.node(1).restart();
        assert!(matches!(cluster.connect(1).open(NAME), Answer::Failure { .. }), "it leads");
        (2..=3).for_each(|number| cluster.node(number).start_again());
        assert!(cluster.equal_dumps(NAME) == dump);
    }
}
