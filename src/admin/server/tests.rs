use std::io::Write;
use std::os::unix::net::UnixStream;

use super::*;
use crate::codec::client::{Format, Response, ServerEntry};
use crate::runtime::cluster::client::Budget;
use crate::runtime::cluster::client::tests::{answering, recording};

const BUDGET: Duration = Duration::from_secs(30);

fn server(id: u64, address: &str) -> Response<'_> {
    Response::Server { id: NodeId(id), address: address.as_bytes() }
}

fn list(id: u64, address: &str) -> Response<'_> {
    let entry = ServerEntry { id: NodeId(id), address: address.as_bytes(), role: Role::Voter };
    Response::Servers { format: Format::Roles, servers: vec![entry] }
}

/// A connector that uses the next of `peers` with each call.
fn in_turn(peers: Vec<Connector>) -> Connector {
    let peers = std::sync::Mutex::new(peers.into_iter());
    Connector::new(move |address| {
        let peer = peers.lock().unwrap().next().ok_or(16)?;
        peer.connect(address).map_err(|_| 16)
    })
}

/// A connector to these peers by their addresses, each for one connection.
fn by_address(peers: Vec<(&'static str, Connector)>) -> Connector {
    let peers = std::sync::Mutex::new(peers);
    Connector::new(move |address| {
        let mut peers = peers.lock().unwrap();
        let at = peers.iter().position(|(name, _)| *name == address).ok_or(16)?;
        let (_, peer) = peers.remove(at);
        drop(peers);
        peer.connect(address).map_err(|_| 16)
    })
}

fn nobody() -> Connector {
    Connector::new(|_| Err(16))
}

fn addresses(names: &[&str]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.as_bytes().to_vec()).collect()
}

/// The list of servers after the first connection to the leader.
fn find(connector: Connector, names: &[&str]) -> Result<Vec<Member>, String> {
    let describe = DescribeClient::new(connector);
    let budget = Budget::new(BUDGET);
    let mut client = describe.find_leader(Known::Some(&addresses(names)), &budget)?;
    client.cluster(&budget).map_err(|error| error.to_string())
}

#[test]
fn any_server_that_answers_shows_the_way_to_the_leader() {
    let leader = answering(vec![server(3, "c"), list(3, "c")]);
    let peers = by_address(vec![("b", answering(vec![server(3, "c")])), ("c", leader)]);
    let found = Member { id: NodeId(3), address: b"c".to_vec(), role: Role::Voter };
    assert_eq!(find(peers, &["a", "b"]).unwrap(), [found]);
}

#[test]
fn a_server_without_a_vote_shows_the_way_by_its_list_of_voters() {
    let leader = answering(vec![server(3, "c"), list(3, "c")]);
    let peers = by_address(vec![("b", answering(vec![server(0, ""), list(3, "c")])), ("c", leader)]);
    assert_eq!(find(peers, &["b"]).unwrap().len(), 1);
}

#[test]
fn the_old_list_of_a_spare_leads_no_member_into_another_cluster() {
    let place = tempfile::tempdir().unwrap();
    let foreign = answering(vec![server(9, "x"), list(9, "x")]);
    let peers = by_address(vec![("b", answering(vec![server(0, ""), list(9, "x")])), ("x", foreign)]);
    let mut cluster = Cluster::new(place.path().to_owned(), DescribeClient::new(peers), None, vec![own()]);
    cluster.refresh().unwrap_err();
}

#[test]
fn a_leader_that_was_not_there_at_first_is_asked_once_it_is_named() {
    let names = || answering(vec![server(3, "c"); 1000]);
    let panicking = Connector::new(|_| panic!("planned"));
    for absent in [nobody(), panicking] {
        let leader = answering(vec![server(3, "c"), list(3, "c")]);
        let peers = by_address(vec![("a", names()), ("c", absent), ("c", leader)]);
        assert_eq!(find(peers, &["a", "c"]).unwrap().len(), 1);
    }
}

#[test]
fn while_there_is_no_leader_it_is_asked_again() {
    let peer = answering(vec![server(0, ""), list(1, "a"), server(0, ""), server(1, "a"), list(1, "a")]);
    assert_eq!(find(peer, &["a"]).unwrap().len(), 1);
}

#[test]
fn without_anybody_to_ask_or_an_answer_it_gives_up() {
    find(nobody(), &[]).unwrap_err();
    find(nobody(), &["a", "b"]).unwrap_err();
}

#[test]
fn servers_that_are_silent_or_know_no_leader_do_not_hide_one_that_does() {
    let (silent, _far) = UnixStream::pair().unwrap();
    let silent = std::os::fd::OwnedFd::from(silent);
    let silent = Connector::new(move |_| silent.try_clone().map_err(|_| 16));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let hanging = Connector::new(move |_| {
        // Ends when the test does.
        let _ = released.lock().unwrap().recv();
        Err(16)
    });
    let leader = answering(vec![server(4, "d"), list(4, "d")]);
    let unknowing = answering(vec![server(0, "")]);
    let peers = by_address(vec![("a", silent), ("b", hanging), ("c", unknowing), ("d", leader)]);
    find(peers, &["a", "b", "c", "d"]).unwrap();
    drop(release);
}

fn spare(id: u64, address: &'static str) -> ServerEntry<'static> {
    ServerEntry { id: NodeId(id), address: address.as_bytes(), role: Role::Spare }
}

fn joined() -> Response<'static> {
    let voter = ServerEntry { id: NodeId(1), address: b"a", role: Role::Voter };
    Response::Servers { format: Format::Roles, servers: vec![voter, spare(2, "b")] }
}

const BUSY: Response<'static> =
    Response::Failure { code: 5, text: b"a configuration change is already in progress" };

fn own() -> Member {
    Member { id: NodeId(2), address: b"b".to_vec(), role: Role::Voter }
}

#[test]
fn a_server_is_added_to_the_cluster_that_it_is_not_in() {
    let (leader, asked) = recording(vec![server(1, "a"), list(1, "a"), Response::Empty, joined()]);
    let (_, members) = join(
        &DescribeClient::new(leader),
        Known::Some(&addresses(&["a"])),
        Some(&own()),
        &Budget::new(BUDGET),
    )
    .unwrap();
    let roles: Vec<_> = members.iter().map(|member| (member.id.0, member.role)).collect();
    assert_eq!(roles, [(1, Role::Voter), (2, Role::Spare)]);
    assert_eq!(*asked.lock().unwrap(), [0, 16, 12, 16], "leader, cluster, add, cluster");
}

#[test]
fn a_server_that_is_in_the_cluster_is_not_added() {
    let (leader, asked) = recording(vec![server(1, "a"), joined()]);
    join(&DescribeClient::new(leader), Known::Some(&addresses(&["a"])), Some(&own()), &Budget::new(BUDGET))
        .unwrap();
    assert_eq!(*asked.lock().unwrap(), [0, 16]);
}

#[test]
fn servers_that_join_at_the_same_time_wait_for_each_other() {
    let busy = answering(vec![server(1, "a"), list(1, "a"), BUSY]);
    let (free, asked) = recording(vec![server(1, "a"), list(1, "a"), Response::Empty, joined()]);
    join(
        &DescribeClient::new(in_turn(vec![busy, free])),
        Known::Some(&addresses(&["a"])),
        Some(&own()),
        &Budget::new(BUDGET),
    )
    .unwrap();
    assert_eq!(asked.lock().unwrap().len(), 4);
}

#[test]
fn a_leader_that_dies_when_it_has_added_the_server_is_not_the_end() {
    let gone = answering(vec![server(1, "a"), list(1, "a")]);
    let (next, asked) = recording(vec![server(1, "a"), joined()]);
    join(
        &DescribeClient::new(in_turn(vec![gone, next])),
        Known::Some(&addresses(&["a"])),
        Some(&own()),
        &Budget::new(BUDGET),
    )
    .unwrap();
    assert_eq!(*asked.lock().unwrap(), [0, 16]);
}

/// Joins through the leader `a`, which leaves the request unanswered. `later` gets its socket, and makes the
/// connector for further dials.
fn join_unanswered(later: impl FnOnce(UnixStream) -> Connector) -> Result<Client, ServerError> {
    let (near, mut far) = UnixStream::pair().unwrap();
    far.write_all(&[server(1, "a").encode(), list(3, "c").encode()].concat()).unwrap();
    let near = std::sync::Mutex::new(Some(near));
    let later = later(far.try_clone().unwrap());
    let describe = DescribeClient::new(Connector::new(move |address| match near.lock().unwrap().take() {
        Some(near) => Ok(near.into()),
        None => later.connect(address).map_err(|_| 16),
    }));
    let budget = Budget::new(Duration::from_secs(3));
    join(&describe, Known::Some(&addresses(&["a"])), Some(&own()), &budget).map(|(leader, _)| leader)
}

#[test]
fn a_join_goes_on_with_the_successor_of_a_silent_leader() {
    let next = answering(vec![server(3, "c"), list(3, "c"), Response::Empty, joined()]);
    assert_eq!(join_unanswered(|_| next).unwrap().address(), "c");
}

#[test]
fn a_join_outlasts_a_search_that_finds_no_leader() {
    let next = answering(vec![server(3, "c"), list(3, "c"), Response::Empty, joined()]);
    let electing = answering(vec![server(0, "")]);
    assert_eq!(join_unanswered(|_| in_turn(vec![electing, next])).unwrap().address(), "c");
}

#[test]
fn a_join_asks_the_voters_if_the_only_given_server_dies() {
    let dying = answering(vec![server(1, "a"), list(3, "c")]);
    let next = answering(vec![server(3, "c"), list(3, "c"), Response::Empty, joined()]);
    let describe = DescribeClient::new(by_address(vec![("a", dying), ("c", next)]));
    let found = join(&describe, Known::Some(&addresses(&["a"])), Some(&own()), &Budget::new(BUDGET));
    assert_eq!(found.unwrap().0.address(), "c");
}

#[test]
fn a_server_that_a_silent_leader_has_added_is_not_added_again() {
    let next = answering(vec![server(3, "c"), joined(), joined()]);
    assert_eq!(join_unanswered(|_| next).unwrap().address(), "c");
}

#[test]
fn a_join_outlasts_a_slow_commit_of_a_leader_that_still_leads() {
    let leader = join_unanswered(|first| {
        let commits = Connector::new(move |address| {
            (&first).write_all(&[Response::Empty.encode(), joined().encode()].concat()).unwrap();
            answering(vec![server(1, "a")]).connect(address).map_err(|_| 16)
        });
        by_address(vec![("c", answering(vec![server(1, "a")])), ("a", commits)])
    });
    assert_eq!(leader.unwrap().address(), "a");
}

#[test]
fn a_refusal_to_add_it_is_told() {
    let refusal = Response::Failure { code: 1, text: b"server address already in use" };
    let leader = answering(vec![server(1, "a"), list(1, "a"), refusal]);
    let refused = join(
        &DescribeClient::new(leader),
        Known::Some(&addresses(&["a"])),
        Some(&own()),
        &Budget::new(BUDGET),
    )
    .map(drop);
    let text = "joining the cluster: failure 1 'server address already in use'".to_owned();
    assert_eq!(refused.unwrap_err(), ServerError { kind: ServerErrorKind::NotAdded, text });
}

#[test]
fn a_server_that_comes_back_starts_without_its_cluster_and_a_new_one_does_not() {
    let place = tempfile::tempdir().unwrap();
    let mut returning = ManagedServer::new(place.path().as_os_str().as_bytes());
    let describe = DescribeClient::new(nobody());
    returning.add_auto_join(&[b"a"]);
    let info = ServerInfo { address: "b".to_owned(), id: NodeId(2) };
    let found = returning.find_cluster(&describe, &info, false, true, vec![own()]).unwrap();
    assert_eq!((found.0.is_none(), found.1), (true, vec![own()]));
    assert!(returning.find_cluster(&describe, &info, false, false, vec![]).is_err(), "it never joined");
    assert!(returning.find_cluster(&describe, &info, true, false, vec![]).is_err());
}

#[test]
fn a_first_server_that_was_killed_before_it_wrote_its_list_comes_back_with_others_to_join() {
    let place = tempfile::tempdir().unwrap();
    let mut first = ManagedServer::new(place.path().as_os_str().as_bytes());
    first.add_auto_join(&[b"a"]);
    let info = ServerInfo { address: "b".to_owned(), id: BOOTSTRAP_IDS[1] };
    let itself = answering(vec![server(info.id.0, "b"), list(info.id.0, "b")]);
    let describe = DescribeClient::new(by_address(vec![("b", itself)]));
    let (_, members) = first.find_cluster(&describe, &info, false, false, vec![]).unwrap();
    assert_eq!(members, [Member { id: info.id, address: b"b".to_vec(), role: Role::Voter }]);
}

fn cluster(directory: &std::path::Path, connector: Connector) -> Cluster {
    let members = vec![Member { id: NodeId(9), address: b"a".to_vec(), role: Role::Spare }];
    Cluster::new(directory.to_owned(), DescribeClient::new(connector), None, members)
}

#[test]
fn the_refresh_keeps_the_list_on_disk() {
    let place = tempfile::tempdir().unwrap();
    let peer = answering(vec![server(1, "a"), list(1, "a"), server(1, "a"), list(2, "a")]);
    let mut cluster = cluster(place.path(), peer);
    cluster.refresh().unwrap();
    let store = || read_or_create(place.path(), NODE_STORE).unwrap();
    assert_eq!(store(), "v1\na\n1\nvoter\n");
    cluster.refresh().unwrap();
    assert_eq!(store(), "v1\na\n2\nvoter\n", "asked again on the same connection");
    // The peer is down: the list stays unchanged.
    cluster.refresh().unwrap_err();
    cluster.refresh().unwrap_err();
    assert_eq!(store(), "v1\na\n2\nvoter\n");
}

#[test]
fn a_list_that_found_no_room_is_written_when_there_is_some() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("later");
    let peer = answering(vec![server(1, "a"), list(1, "a"), server(1, "a"), list(1, "a")]);
    let mut cluster = cluster(&directory, peer);
    cluster.refresh().unwrap();
    fs::create_dir(&directory).unwrap();
    cluster.refresh().unwrap();
    assert_eq!(read_or_create(&directory, NODE_STORE).unwrap(), "v1\na\n1\nvoter\n");
}

#[test]
fn the_refresh_follows_the_leader() {
    let place = tempfile::tempdir().unwrap();
    let old = answering(vec![server(1, "a"), list(1, "a"), server(2, "b")]);
    let new = answering(vec![server(2, "a"), list(2, "a")]);
    let mut cluster = cluster(place.path(), in_turn(vec![old, new]));
    cluster.refresh().unwrap();
    cluster.refresh().unwrap();
    assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), "v1\na\n2\nvoter\n");
}

#[test]
fn the_refresh_asks_the_other_members_only_if_no_voter_leads_to_the_leader() {
    for (leader, most_asked) in [("2", 3), ("30", 30)] {
        let place = tempfile::tempdir().unwrap();
        let (dial, dialled) = std::sync::mpsc::channel();
        let connector = Connector::concurrent(move |address| {
            // The search may have ended.
            let _ = dial.send(address.parse::<u64>().unwrap());
            if address == leader {
                answering(vec![server(9, leader), list(9, leader)]).connect(address).map_err(|_| 16)
            } else {
                Err(16)
            }
        });
        let role = |id| if id <= 3 { Role::Voter } else { Role::Spare };
        let member =
            |id: u64| Member { id: NodeId(id), address: id.to_string().into_bytes(), role: role(id) };
        let members = (1..=30).map(member).collect();
        let mut cluster =
            Cluster::new(place.path().to_owned(), DescribeClient::new(connector), None, members);
        cluster.refresh().unwrap();
        assert!(dialled.try_iter().all(|id| id <= most_asked));
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), format!("v1\n{leader}\n9\nvoter\n"));
    }
}

#[test]
fn the_refresh_ends_although_a_server_is_silent() {
    let place = tempfile::tempdir().unwrap();
    let (connected, connections) = std::sync::mpsc::channel();
    let connector = Connector::new(move |_| {
        let (near, far) = UnixStream::pair().map_err(|_| 1)?;
        connected.send(far).map_err(|_| 1)?;
        Ok(near.into())
    });
    let refresh =
        Refresh::start(cluster(place.path(), connector), NodeId(9), Duration::from_millis(1), None).unwrap();
    let _far = connections.recv_timeout(BUDGET).unwrap();
    refresh.stop();
}

#[test]
fn a_spare_asks_a_leader_that_manages_roles_only_for_a_vote() {
    let member = |id, role| Member { id: NodeId(id), address: b"a".to_vec(), role };
    let members = [member(1, Role::Voter), member(2, Role::Spare)];
    for (voters, is_managed, wanted) in
        [(3, true, Some(Role::Voter)), (1, false, Some(Role::StandBy)), (1, true, None)]
    {
        let targets = RoleTargets { voters, standbys: 3 };
        assert_eq!(super::cluster::wanted_role(&members, NodeId(2), targets, is_managed), wanted);
    }
}

#[test]
fn a_role_that_was_refused_is_asked_for_again() {
    let place = tempfile::tempdir().unwrap();
    let round =
        |assigned| [server(1, "a"), joined(), Response::Welcome { heartbeat_timeout_ms: 0 }, assigned];
    let answers = [round(BUSY), round(Response::Empty)].concat();
    let (leader, asked) = recording(answers);
    let (ended, end) = std::sync::mpsc::channel();
    let after_it = Connector::new(move |_| {
        let _ = ended.send(());
        Err(16)
    });
    let describe = DescribeClient::new(in_turn(vec![leader, after_it]));
    let (client, members) =
        join(&describe, Known::Some(&addresses(&["a"])), Some(&own()), &Budget::new(BUDGET)).unwrap();
    let cluster = Cluster::new(place.path().to_owned(), describe, Some(client), members);
    let targets = Some(RoleTargets { voters: 2, standbys: 0 });
    let refresh = Refresh::start(cluster, NodeId(2), Duration::from_millis(1), targets).unwrap();
    end.recv_timeout(BUDGET).unwrap();
    refresh.stop();
    assert_eq!(*asked.lock().unwrap(), [0, 16, 1, 13, 0, 16, 1, 13], "leader, cluster, client, assign");
}
