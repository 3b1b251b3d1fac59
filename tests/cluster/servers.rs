//! Managed servers: how they create, join, leave and find their cluster, and the files that they keep of it.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use dqlite::admin::ManagedServer;
use dqlite::admin::member::Member;
use dqlite::admin::server::RoleTargets;
use dqlite::base::{NodeId, Role};
use tempfile::TempDir;

use crate::support::client::{Answer, Client};
use crate::support::local::{connector, name, wait_for};

/// The id of every first server.
const FIRST: u64 = 0x2dc1_7185_8c31_55be;

/// A server, its directory and its address.
struct Managed {
    server: ManagedServer,
    directory: TempDir,
    address: String,
}

impl Managed {
    /// A server that was never started. Without `join` it makes a cluster.
    fn new(join: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        let address = name();
        let mut server = open(directory.path());
        server.set_address(address.as_bytes());
        server.set_auto_bootstrap(join.is_empty());
        server.add_auto_join(&join.iter().map(|address| address.as_bytes()).collect::<Vec<_>>());
        Self { server, directory, address }
    }

    /// One that will ask for a vote in a cluster with one voter.
    fn with_vote(join: &[&str]) -> Self {
        let mut managed = Self::new(join);
        managed.server.set_role_targets(RoleTargets { voters: 2, standbys: 0 });
        managed
    }

    fn started(join: &[&str]) -> Self {
        let mut managed = Self::new(join);
        managed.server.start().unwrap();
        managed
    }

    /// The same server in a new process, which has only the directory.
    fn reopen(&mut self) {
        self.server = open(self.directory.path());
    }

    fn id(&self) -> u64 {
        self.server.id().0
    }

    fn file(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    /// Waits until the refreshed list is this.
    fn wait_for_store(&self, expected: &str) {
        wait_for("the list of servers", || {
            let found = self.file("node-store");
            if found == expected { Ok(()) } else { Err(format!("{found}, not {expected}")) }
        });
    }
}

fn open(directory: &Path) -> ManagedServer {
    let mut server = ManagedServer::new(directory.as_os_str().as_bytes());
    server.set_connector(Some(connector()));
    let mut settings = dqlite::admin::SettingValues::default();
    settings.set_number(&dqlite_formats::settings::SERVER_REFRESH_MS, 50);
    server.set_settings(settings);
    server
}

/// The text of a list of servers.
fn store(servers: &[(&Managed, &str)]) -> String {
    let lines =
        servers.iter().map(|(managed, role)| format!("{}\n{}\n{role}\n", managed.address, managed.id()));
    format!("v1\n{}", lines.collect::<String>())
}

/// The servers as the node at `address` lists them.
fn listed(address: &str) -> Vec<u64> {
    match Client::connect(address).unwrap().cluster() {
        Answer::Servers(servers) => servers.into_iter().map(|(id, ..)| id).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn servers_join_as_spares_and_everybody_hears_of_everybody() {
    let first = Managed::started(&[]);
    assert_eq!(first.id(), FIRST);
    assert_eq!(first.file("server-info"), format!("v1\n{}\n{FIRST}\n", first.address));
    assert_eq!(first.file("node-store"), store(&[(&first, "voter")]));

    let second = Managed::started(&[&first.address]);
    let third = Managed::started(&[&first.address, &second.address]);
    assert_eq!(second.file("server-info"), format!("v1\n{}\n{}\n", second.address, second.id()));
    let all =
        |servers: [&Managed; 2]| store(&[(&first, "voter"), (servers[0], "spare"), (servers[1], "spare")]);
    // The order is that of the ids, or that of joining.
    let expected = if listed(&first.address)[1] == second.id() {
        all([&second, &third])
    } else {
        all([&third, &second])
    };
    assert_eq!(third.file("node-store"), expected, "as the cluster was when it joined");
    for managed in [&first, &second] {
        managed.wait_for_store(&expected);
    }
}

#[test]
fn a_server_comes_back_with_nothing_but_its_directory() {
    let mut first = Managed::started(&[]);
    let mut second = Managed::started(&[&first.address]);
    let id = second.id();
    second.server.stop().unwrap();
    assert!(second.server.stop().is_err(), "it is stopped already");
    // With the same handle, and with a new one with other settings.
    second.server.start().unwrap();
    second.reopen();
    second.server.set_address(b"@elsewhere");
    second.server.set_auto_bootstrap(true);
    second.server.start().unwrap();
    assert_eq!(second.id(), id);
    first.reopen();
    first.server.start().unwrap();
    assert_eq!(first.id(), FIRST);
    assert_eq!(listed(&first.address).len(), 2, "nobody joined twice");
}

#[test]
fn a_server_that_joined_and_whose_files_a_power_cut_emptied_is_who_it_was() {
    let mut first = Managed::started(&[]);
    let mut second = Managed::started(&[&first.address]);
    let id = second.id();
    second.server.stop().unwrap();
    for name in ["server-info", "node-store"] {
        std::fs::write(second.directory.path().join(name), "").unwrap();
    }
    second.reopen();
    second.server.set_address(second.address.as_bytes());
    second.server.add_auto_join(&[first.address.as_bytes()]);
    // The other machine takes longer to come back.
    first.server.stop().unwrap();
    second.server.start().unwrap_err();
    first.server.start().unwrap();
    second.server.start().unwrap();
    assert_eq!(second.id(), id);
    assert_eq!(listed(&first.address).len(), 2, "nobody joined twice");
}

#[test]
fn servers_join_by_way_of_one_that_does_not_lead() {
    let first = Managed::started(&[]);
    let second = Managed::started(&[&first.address]);
    // A spare knows no leader, and there is no other node to ask.
    let mut stranger = Managed::new(&[&second.address]);
    assert!(stranger.server.start().is_err());
    let mut third = Managed::new(&["@nobody", &second.address, &first.address]);
    third.server.start().unwrap();
    assert_eq!(listed(&first.address).len(), 3);
    // With the address of another server it joins in the end, under the id that it took then.
    let id = stranger.id();
    stranger.reopen();
    stranger.server.add_auto_join(&[first.address.as_bytes()]);
    stranger.server.start().unwrap();
    assert_eq!(stranger.id(), id);
    assert!(listed(&first.address).contains(&id));
}

#[test]
fn many_servers_join_at_the_same_time() {
    let first = Managed::started(&[]);
    let joiners: Vec<Managed> = std::thread::scope(|scope| {
        let join = || scope.spawn(|| Managed::started(&[&first.address]));
        let threads: Vec<_> = (0..6).map(|_| join()).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let mut expected: Vec<u64> = joiners.iter().map(Managed::id).chain([FIRST]).collect();
    let mut found = listed(&first.address);
    expected.sort_unstable();
    found.sort_unstable();
    assert_eq!(found, expected);
}

#[test]
fn an_address_that_a_member_has_is_refused_in_words() {
    let first = Managed::started(&[]);
    let mut second = Managed::started(&[&first.address]);
    second.server.stop().unwrap();
    // Its directory is lost.
    let place = TempDir::new().unwrap();
    let mut again = open(place.path());
    again.set_address(second.address.as_bytes());
    again.add_auto_join(&[first.address.as_bytes()]);
    assert_eq!(
        again.start().unwrap_err().text,
        "joining the cluster: failure 1 'server address already in use'"
    );
}

#[test]
fn the_first_server_makes_no_second_cluster_after_it_has_lost_its_directory() {
    let [mut first, second, third] = three_voters();
    wait_for("a spare", || {
        let leader = leader(&[&first, &second, &third])?;
        let mut client = Client::connect(&leader.address).map_err(|error| error.to_string())?;
        match client.assign(FIRST, Role::Spare) {
            Answer::Empty => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    first.server.stop().unwrap();
    wait_for("another leader", || leader(&[&second, &third]));
    // As a start leaves it that could not listen.
    let place = TempDir::new().unwrap();
    std::fs::write(place.path().join("server-info"), "").unwrap();
    let mut again = open(place.path());
    again.set_address(first.address.as_bytes());
    again.add_auto_join(&[second.address.as_bytes(), third.address.as_bytes()]);
    assert_eq!(
        again.start().unwrap_err().text,
        "joining the cluster: failure 1 'server address already in use'"
    );
}

/// Requests from the leader that it makes the server a voter.
fn promote(managed: &Managed, servers: &[&Managed]) {
    wait_for("a new voter", || {
        let mut client = Client::connect(&leader(servers)?.address).map_err(|error| error.to_string())?;
        match client.assign(managed.id(), Role::Voter) {
            Answer::Empty => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// The server that reports itself as leader.
fn leader<'a>(servers: &[&'a Managed]) -> Result<&'a Managed, String> {
    let leads = |managed: &Managed| {
        let client = Client::connect(&managed.address);
        client.is_ok_and(
            |mut client| matches!(client.leader(), Answer::Server { id, .. } if id == managed.id()),
        )
    };
    servers.iter().find(|managed| leads(managed)).copied().ok_or_else(|| "no leader".to_owned())
}

fn three_voters() -> [Managed; 3] {
    let first = Managed::started(&[]);
    let second = Managed::started(&[&first.address]);
    promote(&second, &[&first]);
    let third = Managed::started(&[&first.address]);
    promote(&third, &[&first, &second]);
    for managed in [&first, &second, &third] {
        wait_for("three voters", || {
            let found = managed.file("node-store");
            if found.matches("voter\n").count() == 3 { Ok(()) } else { Err(found) }
        });
    }
    [first, second, third]
}

#[test]
fn servers_that_were_all_stopped_come_back_one_after_another() {
    let mut servers = three_voters();
    for managed in &mut servers {
        managed.server.stop().unwrap();
        managed.reopen();
    }
    // Alone, the first one cannot find a leader; it starts all the same.
    for managed in servers.iter_mut().rev() {
        managed.server.start().unwrap();
    }
    let all: Vec<&Managed> = servers.iter().collect();
    let led = wait_for("a leader", || leader(&all));
    let mut client = Client::with_database(&led.address, "test");
    client.exec("CREATE TABLE t(n)", &[]).assert_ok();
}

#[test]
fn a_leader_hands_over_before_it_stops_and_comes_back_to_the_new_one() {
    let mut servers = three_voters();
    let all: Vec<&Managed> = servers.iter().collect();
    let id = wait_for("a leader", || leader(&all)).id();
    let at = servers.iter().position(|managed| managed.id() == id).unwrap();
    // No other node can take its vote, but leadership has moved.
    servers[at].server.handover().unwrap_err();
    let all: Vec<&Managed> = servers.iter().collect();
    assert_ne!(wait_for("another leader", || leader(&all)).id(), id);
    servers[at].server.stop().unwrap();
    servers[at].reopen();
    servers[at].server.start().unwrap();
    assert_eq!(servers[at].id(), id);
}

const TARGETS: RoleTargets = RoleTargets { voters: 3, standbys: 3 };

#[test]
fn servers_with_role_targets_get_their_roles_without_a_client() {
    let mut first = Managed::new(&[]);
    first.server.set_role_targets(TARGETS);
    first.server.start().unwrap();
    let join = || {
        let mut managed = Managed::new(&[&first.address]);
        managed.server.set_role_targets(TARGETS);
        managed.server.start().unwrap();
        managed
    };
    let others = [join(), join(), join()];
    wait_for("three voters and a stand-by", || {
        let found = others[0].file("node-store");
        let roles = ["voter\n", "standby\n"].map(|role| found.matches(role).count());
        if roles == [3, 1] { Ok(()) } else { Err(found) }
    });
}

#[test]
fn a_server_asks_for_a_role_where_the_leader_does_not_manage_roles() {
    let first = Managed::started(&[]);
    let mut second = Managed::with_vote(&[&first.address]);
    second.server.start().unwrap();
    let voters = store(&[(&first, "voter"), (&second, "voter")]);
    first.wait_for_store(&voters);
}

#[test]
fn a_server_asks_for_a_role_when_it_joins_with_its_second_start() {
    let first = Managed::started(&[]);
    let mut second = Managed::with_vote(&["@nobody"]);
    second.server.start().unwrap_err();
    second.server.add_auto_join(&[first.address.as_bytes()]);
    second.server.start().unwrap();
    first.wait_for_store(&store(&[(&first, "voter"), (&second, "voter")]));
}

#[test]
fn a_server_with_role_targets_does_not_undo_its_removal() {
    let first = Managed::started(&[]);
    let mut second = Managed::new(&[&first.address]);
    second.server.set_role_targets(RoleTargets { voters: 1, standbys: 1 });
    second.server.start().unwrap();
    first.wait_for_store(&store(&[(&first, "voter"), (&second, "standby")]));
    second.server.stop().unwrap();
    assert!(matches!(Client::connect(&first.address).unwrap().remove(second.id()), Answer::Empty));
    // The second time its own list lacks it, too.
    for _ in 0..2 {
        second.server.start().unwrap();
        wait_for_removal(&second);
        second.server.stop().unwrap();
    }
    assert_eq!(listed(&first.address), [FIRST]);
}

fn wait_for_removal(managed: &Managed) {
    wait_for("the removal", || match managed.server.check() {
        Err(error) if error.kind == dqlite::admin::server::ServerErrorKind::Removed => Ok(()),
        found => Err(format!("{found:?}")),
    });
}

#[test]
fn a_server_that_was_removed_says_so() {
    let first = Managed::started(&[]);
    let second = Managed::started(&[&first.address]);
    second.server.check().unwrap();
    assert!(matches!(Client::connect(&first.address).unwrap().remove(second.id()), Answer::Empty));
    wait_for_removal(&second);
    first.server.check().unwrap();
}

fn member(managed: &Managed, id: u64, role: Role) -> Member {
    Member { id: NodeId(id), address: managed.address.clone().into_bytes(), role }
}

#[test]
fn a_node_of_another_program_goes_on_as_a_server() {
    let mut first = Managed::started(&[]);
    let second = Managed::started(&[&first.address]);
    Client::with_database(&first.address, "test").exec("CREATE TABLE t(n)", &[]).assert_ok();
    first.server.stop().unwrap();
    for name in ["server-info", "node-store"] {
        std::fs::remove_file(first.directory.path().join(name)).unwrap();
    }
    first.reopen();
    let members = vec![member(&first, FIRST, Role::Voter), member(&second, second.id(), Role::Spare)];
    first.server.take_over(NodeId(9), members.clone()).unwrap_err();
    first.server.take_over(NodeId(FIRST), members).unwrap();
    first.server.start().unwrap();
    assert_eq!((first.id(), listed(&first.address).len()), (FIRST, 2));
    Client::with_database(&first.address, "test").exec("INSERT INTO t VALUES(1)", &[]).assert_ok();
}

#[test]
fn a_node_of_another_program_starts_after_a_start_that_wrote_only_the_first_file() {
    let first = Managed::started(&[]);
    let mut second = Managed::started(&[&first.address]);
    let id = second.id();
    second.server.stop().unwrap();
    std::fs::write(second.directory.path().join("node-store"), "").unwrap();
    second.reopen();
    let members = vec![member(&first, FIRST, Role::Voter), member(&second, id, Role::Spare)];
    second.server.take_over(NodeId(id), members).unwrap();
    second.server.start().unwrap();
    assert_eq!(second.file("node-store"), store(&[(&first, "voter"), (&second, "spare")]));
}

#[test]
fn a_node_that_was_taken_over_long_ago_does_not_undo_its_removal() {
    let first = Managed::started(&[]);
    let mut second = Managed::started(&[&first.address]);
    let members = vec![member(&first, FIRST, Role::Voter), member(&second, second.id(), Role::Spare)];
    second.server.stop().unwrap();
    assert!(matches!(Client::connect(&first.address).unwrap().remove(second.id()), Answer::Empty));
    // A program may say with each start where its node came from.
    let id = second.id();
    second.reopen();
    second.server.set_role_targets(RoleTargets { voters: 1, standbys: 1 });
    second.server.take_over(NodeId(id), members).unwrap();
    second.server.start().unwrap();
    wait_for_removal(&second);
    assert_eq!(listed(&first.address), [FIRST]);
}
