//! Leases and quick failover on real sockets.

use std::time::{Duration, Instant};

use dqlite::base::Role;
use dqlite::base::limits::PROMISE_MAX;
use dqlite::consensus::Reads;
use dqlite::runtime::NodeOptions;

use crate::NAME;
use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, declared, integers, wait_for};
use crate::support::links::Links;

/// No election timeout ends during a test.
fn patient(options: &mut NodeOptions) {
    (options.heartbeat, options.election_timeout) = (Duration::from_millis(500), Duration::from_secs(3600));
}

fn client_with_rows(cluster: &Cluster) -> Client {
    let (_, mut client) = cluster.leader_client(NAME);
    client.exec("CREATE TABLE t(n); INSERT INTO t VALUES(1)", &[]).assert_ok();
    client
}

#[test]
fn reads_use_the_lease_only_where_the_leader_has_that_setting() {
    for (in_quorum_mode, by_lease) in [(&[][..], true), (&[3], true), (&[2, 3], true), (&[1], false)] {
        let mut cluster = Cluster::with(3, |options| {
            patient(options);
            if in_quorum_mode.contains(&options.id.0) {
                options.settings.reads = Reads::Quorum;
            }
        });
        let mut client = client_with_rows(&cluster);
        let before = cluster.node(1).stats();
        wait_for("100 reads", || {
            assert_eq!(integers(&mut client, "SELECT n FROM t"), [1]);
            let stats = cluster.node(1).stats();
            let local = stats.reads_at_once - before.reads_at_once;
            let remote = stats.reads_by_quorum - before.reads_by_quorum;
            assert!(by_lease || local == 0, "{in_quorum_mode:?}");
            (if by_lease { local } else { remote } >= 100).then_some(())
        });
    }
}

#[test]
fn a_transaction_is_confirmed_once() {
    let mut cluster = Cluster::with(3, |options| {
        patient(options);
        options.settings.reads = Reads::Quorum;
    });
    let mut client = client_with_rows(&cluster);
    let many =
        "WITH RECURSIVE k(i) AS (SELECT n FROM t UNION ALL SELECT i + 1 FROM k LIMIT 20000) SELECT i FROM k";
    let before = cluster.node(1).stats().reads_by_quorum;
    for (done, first) in (1..).zip(["SELECT n FROM t", many, "SELECT n FROM t"]) {
        client.exec("BEGIN", &[]).assert_ok();
        for sql in [first, "SELECT count(*) FROM t", many] {
            let stmt = client.prepare(sql);
            client.query_prepared(stmt, &[]).rows();
        }
        client.exec("COMMIT", &[]).assert_ok();
        assert_eq!(cluster.node(1).stats().reads_by_quorum, before + done);
    }
}

#[test]
fn a_leader_that_stops_is_replaced_without_an_election_timeout_even_if_it_comes_back_at_once() {
    let mut cluster = Cluster::with(3, patient);
    client_with_rows(&cluster);
    for comes_back_at_once in [false, true] {
        let leader = cluster.leader();
        cluster.equal_dumps(NAME);
        match comes_back_at_once {
            true => cluster.node(leader).restart(),
            false => cluster.node(leader).stop(),
        }
        cluster.leader_client(NAME).1.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
        if !comes_back_at_once {
            cluster.node(leader).start_again();
        }
    }
}

#[test]
fn neither_broken_connections_nor_a_follower_that_is_refused_depose_a_leader() {
    let links = Links::default();
    let mut cluster = Cluster::with(3, |options| {
        patient(options);
        options.connector = links.around(&options.address, options.connector.clone());
    });
    let mut client = client_with_rows(&cluster);
    // Only a voter probes its leader, and node 3 is one once its disk has the configuration.
    wait_for("the vote of node 3", || (cluster.node(3).stats().role == Some(Role::Voter)).then_some(()));
    let term = cluster.node(1).stats().term;
    links.close(None);
    let heard =
        |cluster: &mut Cluster, from| cluster.node(1).stats().received[&dqlite::base::NodeId(from)].messages;
    let before = heard(&mut cluster, 3);
    wait_for("four heartbeats", || (heard(&mut cluster, 3) >= before + 4).then_some(()));

    links.close(Some((&declared(1), &declared(3))));
    wait_for("node 3 gives its leader up", || cluster.node(3).stats().leader.is_none().then_some(()));
    let answers = |cluster: &mut Cluster| {
        cluster.node(3).stats().received.get(&dqlite::base::NodeId(2)).map_or(0, |it| it.messages)
    };
    wait_for("two answers to pre-votes", || (answers(&mut cluster) >= 2).then_some(()));
    client.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
    assert_eq!([1, 2, 3].map(|number| cluster.node(number).stats().term), [term; 3]);
}

#[test]
fn leadership_goes_to_a_node_that_has_just_started_and_among_five_promised_voters() {
    let mut cluster = Cluster::with(5, patient);
    client_with_rows(&cluster);
    cluster.node(2).restart();
    cluster.equal_dumps(NAME);
    assert_eq!(cluster.connect(1).transfer(2), Answer::Empty);
    assert_eq!(cluster.leader(), 2);
}

/// The next process on its directory may be the C library, which votes at once.
#[test]
fn a_follower_that_cannot_reach_its_leader_stops_only_when_its_promise_is_over() {
    let links = Links::default();
    let mut cluster = Cluster::with(2, |options| {
        patient(options);
        options.connector = links.around(&options.address, options.connector.clone());
    });
    let mut client = client_with_rows(&cluster);
    let before_the_promise = Instant::now();
    client.exec("INSERT INTO t VALUES(2)", &[]).assert_ok();
    links.cut(&declared(1));
    cluster.node(2).stop();
    assert!(before_the_promise.elapsed() >= PROMISE_MAX);
}
