//! When roles change, and when they do not.

use std::fs;

use super::cluster::Cluster;
use crate::support::{address, run};

/// No test waits so long.
const LONG_GRACE: [&str; 2] = ["--role-grace", "3600"];

#[test]
fn a_voter_that_nobody_can_replace_keeps_its_vote_and_restores_the_majority() {
    let mut cluster = Cluster::of("vvv", &["--role-grace", "0"]);
    cluster.write(1);
    cluster.stop(2);
    cluster.wait_for_absence(2);
    // It would have been demoted in the round that noticed it.
    cluster.write(1);
    assert_eq!(cluster.roles(), "vvv");

    let refused = run(&["remove", "--servers", &cluster.addresses[0], &cluster.addresses[1]]);
    let text = String::from_utf8(refused.stderr).unwrap();
    assert!(
        text.ends_with(&format!("no majority: first start or remove {}\n", cluster.addresses[2])),
        "{text}"
    );

    cluster.kill(1);
    cluster.start(2);
    cluster.write(1);
}

#[test]
fn reboots_change_no_role_though_others_could_take_it() {
    let mut cluster = Cluster::of("vvvsp", &[&LONG_GRACE[..], &["--standbys", "1"]].concat());
    for (at, ends) in [(0, Cluster::stop as fn(&mut Cluster, usize)), (2, Cluster::kill), (3, Cluster::stop)]
    {
        ends(&mut cluster, at);
        cluster.wait_for_absence(at);
        cluster.write(1);
        assert_eq!(cluster.roles(), "vvvsp", "node {at} is down");
        cluster.start(at);
        cluster.wait_until_ready(at);
    }
    assert_eq!(cluster.roles(), "vvvsp");
}

#[test]
fn a_voter_whose_stop_would_cost_the_majority_hands_its_vote_over() {
    let mut cluster = Cluster::of("vvvs", &LONG_GRACE);
    cluster.stop(2);
    cluster.stop(1);
    cluster.write(1);
    assert_eq!(cluster.roles(), "vpvv");
}

#[test]
fn a_voter_that_stays_down_is_replaced_and_is_ready_as_a_spare_when_it_returns() {
    let mut cluster = Cluster::of("vvvp", &["--role-grace", "1", "--standbys", "0"]);
    cluster.kill(2);
    cluster.wait_for_roles("vvpv");
    cluster.start(2);
    cluster.wait_until_ready(2);
}

#[test]
fn five_voters_survive_two_deaths_and_nodes_that_join_need_no_option() {
    let mut cluster = Cluster::of("v", &["--voters", "5"]);
    (1..5).for_each(|_| cluster.add(&address(), &[]));
    cluster.wait_for_roles("vvvvv");
    (0..5).for_each(|at| cluster.wait_until_ready(at));
    cluster.kill(0);
    cluster.kill(1);
    cluster.write(1);
    cluster.wait_for_absence(0);
    cluster.write(1);
    assert_eq!(cluster.roles(), "vvvvv");
}

#[test]
fn a_cluster_of_go_dqlite_keeps_its_five_voters() {
    let mut cluster = Cluster::of("vvvvv", &["--voters", "5"]);
    (0..5).for_each(|at| cluster.wait_until_ready(at));
    let servers = cluster.on_leader(dqlite_wire::Connection::servers);
    let yaml = |at: usize, (first, rest): (&str, &str)| {
        let server = servers.iter().find(|server| server.address == cluster.addresses[at]).unwrap();
        format!("{first}ID: {}\n{rest}Address: {}\n{rest}Role: 0\n", server.id, server.address)
    };
    let own: Vec<String> = (0..5).map(|at| yaml(at, ("", ""))).collect();
    let all: String = (0..5).map(|at| yaml(at, ("- ", "  "))).collect();
    for (at, own) in own.iter().enumerate() {
        cluster.kill(at);
        let directory = cluster.directory(at);
        for file in fs::read_dir(&directory).unwrap().map(Result::unwrap) {
            let name = file.file_name().into_string().unwrap();
            if ["server-info", "node-store", "dqlite-node"].iter().any(|start| name.starts_with(start)) {
                fs::remove_file(file.path()).unwrap();
            }
        }
        fs::write(directory.join("info.yaml"), own).unwrap();
        fs::write(directory.join("cluster.yaml"), &all).unwrap();
    }
    // The second start finds the number in the directory.
    for _ in 0..2 {
        (0..5).for_each(|at| cluster.kill(at));
        cluster.start_all();
        let report = cluster.on_leader(|leader| leader.has_extensions().and_then(|_| leader.report()));
        assert!(report.contains(&("target_voters".into(), "5".into())), "{report:?}");
        assert_eq!(cluster.roles(), "vvvvv");
    }
}

#[test]
fn votes_spread_over_failure_domains_so_that_the_loss_of_one_is_survived() {
    let mut cluster = Cluster::of("vv", &["--failure-domain", "east"]);
    cluster.add(&address(), &["--failure-domain", "west"]);
    cluster.wait_for_roles("vvv");
    cluster.add(&address(), &["--failure-domain", "7"]);
    cluster.wait_for_roles(if cluster.leader() == 1 { "svvv" } else { "vsvv" });
    cluster.write(1);
    cluster.kill(0);
    cluster.kill(1);
    cluster.write(1);
}

#[test]
fn leadership_does_not_go_to_a_voter_that_is_down() {
    let mut cluster = Cluster::of("vvvvv", &["--voters", "5"]);
    (0..5).for_each(|at| cluster.wait_until_ready(at));
    // Among equal logs the leader would choose the first member.
    let (servers, leader) = (cluster.on_leader(dqlite_wire::Connection::servers), cluster.leader());
    let first = servers.iter().find(|server| server.address != cluster.addresses[leader]).unwrap();
    let down = cluster.addresses.iter().position(|address| *address == first.address).unwrap();
    cluster.kill(down);
    // Each attempt is repeated until it succeeds. One with the dead voter never does.
    cluster.on_leader(|leader| leader.transfer(0));
    assert_ne!(cluster.leader(), down);
}

#[test]
fn a_node_that_never_votes_gives_up_its_vote_and_replaces_no_voter() {
    let (mut cluster, never) = (Cluster::default(), ["--never-vote", "--role-grace", "0"]);
    cluster.add(&address(), &never);
    cluster.write(1);
    cluster.add(&address(), &never[1..]);
    cluster.wait_for_roles("sv");
    cluster.add(&address(), &never);
    cluster.wait_for_roles("svs");
    // Not by way of a vote.
    cluster.node(1).wait_for_line(&format!("at {} is a stand-by now, was a spare", cluster.addresses[2]));
    cluster.wait_until_ready(2);
    // The option is kept, and a node asks for a missing vote at each start.
    cluster.stop(2);
    cluster.start(2);
    cluster.add(&address(), &never[1..]);
    cluster.wait_for_roles("svsv");
    cluster.write(1);
}
