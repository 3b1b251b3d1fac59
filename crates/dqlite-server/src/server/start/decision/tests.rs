//! The decision as a table. `tests/system/bindings/start_outcomes.txt` has the messages of real starts.

use dqlite_formats::cluster::{ClusterId, ClusterView, Member, NodeId, Role};

use super::*;
use crate::server::start::facts::{Answers, Directory};
use crate::settings::{Home, Original};

mod simulation;

const SERVER: Caller = Caller::Server { new_cluster: false };
const FOUNDER: Caller = Caller::Server { new_cluster: true };
const PEERS: &str = "address = 'a:1'\npeers = 'a:1,b:1'";

/// The view of the node `id` in a cluster whose members have these IDs and addresses.
fn view(place: &str, cluster: u64, id: u64, members: &[(u64, &str)]) -> NodeView {
    let member = |(id, address): &(u64, &str)| Member {
        id: NodeId(*id),
        address: address.as_bytes().to_vec(),
        role: Role::Voter,
    };
    let identity = Some(ClusterIdentity::new(ClusterId(cluster), Origin::Founded));
    NodeView::new(
        place.to_owned(),
        ClusterView { id: NodeId(id), identity, members: members.iter().map(member).collect() },
    )
}

fn empty() -> Directory {
    Directory {
        path: "data".into(),
        home: None,
        original: None,
        content: Content::Nothing,
        view: None,
        stored_members: 0,
        may_move: false,
        has_options: false,
        expects_data: false,
        expected_peers: Vec::new(),
        has_log_without_identity: false,
        above: None,
    }
}

/// The directory of the node of this view.
fn with_node(own: NodeView, address: &str) -> Directory {
    Directory {
        content: Content::Node { id: own.view.id.0, address: address.to_owned() },
        stored_members: own.view.members.len(),
        may_move: own.view.members.len() == 1,
        view: Some(own),
        has_options: true,
        ..empty()
    }
}

fn alone(address: &str) -> Directory {
    with_node(view("data", 1, 7, &[(7, address)]), address)
}

fn member() -> Directory {
    with_node(view("data", 1, 7, &[(7, "a:1"), (8, "b:1")]), "a:1")
}

fn facts(caller: Caller, given: Settings, kept: Settings, directory: Directory) -> Facts {
    let merged = given.clone().or(kept.clone());
    Facts { caller, stage: Stage::Begun, given, kept, merged, directory, answers: Answers::default() }
}

/// A start with these options, as in a configuration file.
struct Case {
    facts: Facts,
    has_tables: bool,
    /// What the other nodes answer.
    others: Vec<NodeView>,
}

fn start(caller: Caller, given: &str, kept: &str, directory: Directory) -> Case {
    let parse = |text: &str| toml::from_str(text).unwrap();
    Case { facts: facts(caller, parse(given), parse(kept), directory), has_tables: true, others: Vec::new() }
}

impl Case {
    fn without_tables(self) -> Self {
        Self { has_tables: false, ..self }
    }

    fn beside(mut self, other: NodeView) -> Self {
        self.others.push(other);
        self
    }

    /// The names of all steps, and of a refusal.
    fn trace(mut self) -> String {
        let name = |text: String| text.split(|it: char| !it.is_alphabetic()).next().unwrap().to_owned();
        let mut trace = Vec::new();
        loop {
            let step = match decide(&self.facts) {
                Ok(step) => step,
                Err(refusal) => {
                    trace.push(format!("refuse {}", name(format!("{refusal:?}"))));
                    return trace.join(", ");
                }
            };
            trace.push(match &step {
                Step::Learn(question) => format!("ask {}", name(format!("{question:?}"))),
                Step::Listen { warnings } => format!("listen{}", " and warn".repeat(warnings.len())),
                Step::Enter { way, warnings } => format!("{way:?}{}", " and warn".repeat(warnings.len())),
                step => format!("{step:?}"),
            });
            let peers = choose(&self.facts).unwrap().settings.join;
            let Facts { answers, stage, directory, .. } = &mut self.facts;
            match step {
                Step::Learn(Question::IsUnused) => answers.is_unused = Some(!self.has_tables),
                Step::Learn(Question::HasDatabases) => answers.has_databases = Some(self.has_tables),
                Step::Learn(Question::Peers) => answers.peers = Some(self.others.clone()),
                Step::Learn(Question::Originals(_)) => answers.originals = Some(self.others.clone()),
                Step::Learn(Question::Servers { .. }) => answers.servers = Some(self.others.clone()),
                Step::ExpectData => directory.expects_data = true,
                Step::ExpectPeers => (directory.expects_data, directory.expected_peers) = (true, peers),
                Step::Listen { .. } => *stage = Stage::Listening,
                Step::Enter { way: Way::Restart, .. } => {
                    *stage = Stage::Running;
                    *answers = Answers::default();
                }
                Step::Enter { .. } | Step::GiveWay | Step::Wait(_) | Step::Serve => return trace.join(", "),
            }
        }
    }
}

fn check<const N: usize>(table: [(Case, &str); N]) {
    for (row, (case, expected)) in table.into_iter().enumerate() {
        assert_eq!(case.trace(), expected, "row {row}");
    }
}

fn foreign() -> NodeView {
    view("b:1", 2, 9, &[(9, "b:1")])
}

#[test]
fn an_empty_directory_founds_or_joins_only_as_its_options_say() {
    let half_founded = || Directory { has_log_without_identity: true, ..empty() };
    let expecting = || Directory { expects_data: true, ..empty() };
    let joins = "address = 'a:1'\njoin = 'b:1,c:1'";
    check([
        (start(FOUNDER, "address = 'a:1'", "", empty()), "listen, ask Servers, Found"),
        (start(FOUNDER, "", "", empty()), "refuse NoAddress"),
        (start(FOUNDER, "address = '0.0.0.0:1'", "", empty()), "refuse InvalidAddress"),
        (start(FOUNDER, PEERS, "", empty()), "refuse NewClusterWithPeers"),
        (start(SERVER, "address = 'a:1'", "", empty()), "refuse NoNode"),
        (start(SERVER, "restore-if-empty = true", "", empty()), "refuse RestoreWithoutPeers"),
        (start(SERVER, joins, "", empty()).beside(foreign()), "listen, ask Servers, Join"),
        (
            start(SERVER, joins, "", empty()).beside(foreign()).beside(view("c:1", 3, 5, &[(5, "c:1")])),
            "listen, ask Servers, refuse JoinsSeveralClusters",
        ),
        (start(SERVER, "address = 'a:1'\njoin = 'A:1'", "", empty()), "refuse JoinsItself"),
        (start(SERVER, PEERS, "", empty()), "listen, AwaitPeers"),
        (start(SERVER, PEERS, "address = 'a:1'", half_founded()), "listen, FinishFounding"),
        (start(Caller::Embedded, PEERS, "", half_founded()), "ExpectData, listen, AwaitPeers"),
        (
            start(SERVER, &format!("{PEERS}\nrestore-from = 'x'"), "", half_founded()),
            "listen, refuse StrayLog",
        ),
        (start(SERVER, "address = 'b:1'\npeers = 'a:1,b:1'", "", half_founded()), "listen, AwaitPeers"),
        (start(SERVER, "address = 'c:1'\npeers = 'a:1,b:1'", "", empty()), "refuse NotAmongPeers"),
        (start(Caller::Embedded, "", "", empty()), "listen, ask Servers, Found"),
        (start(Caller::Embedded, PEERS, "", empty()), "ExpectData, listen, AwaitPeers"),
        (
            start(Caller::Embedded, "restore-from = 'x'", "", empty()),
            "ExpectData, listen, ask Servers, Found",
        ),
        (start(Caller::Embedded, "", "", expecting()), "refuse ExpectsData"),
        (start(Caller::Embedded, "bind = 'a:1'", "", empty()), "refuse PeersNeedAddress"),
    ]);
}

#[test]
fn a_node_restarts_and_only_a_sole_member_moves() {
    let original = || view("a:1", 1, 7, &[(7, "a:1")]);
    let joins = "address = 'c:1'\njoin = 'a:1'";
    check([
        (start(SERVER, PEERS, "", member()), "listen, Restart, Serve"),
        (start(Caller::Embedded, PEERS, "", member()), "listen, Restart, Serve"),
        (start(FOUNDER, "", "", member()), "refuse HasNode"),
        (start(SERVER, "address = 'c:1'", "", member()), "refuse OtherAddress"),
        (start(Caller::Embedded, "address = 'off'", "", member()), "refuse MemberNeedsAddress"),
        (
            start(SERVER, "join = 'b:1'", "", member()).beside(foreign()),
            "listen, ask Servers, refuse JoinsOtherCluster",
        ),
        (
            start(SERVER, "", "join = 'b:1'", member()).beside(foreign()),
            "listen, ask Servers, Restart and warn, Serve",
        ),
        (start(SERVER, "address = 'c:1'", "", alone("a:1")), "listen, ask Servers, Restart, Serve"),
        (
            start(SERVER, joins, "", alone("a:1")),
            "ask Originals, listen and warn, ask Servers, Restart, Serve",
        ),
        (start(SERVER, joins, "", alone("a:1")).beside(original()), "ask Originals, refuse OriginalRuns"),
        (
            start(SERVER, "address = 'c:1'", "join = 'a:1'", alone("a:1")).beside(original()),
            "listen and warn, ask Servers, Restart, Serve",
        ),
    ]);
}

#[test]
fn an_embedded_node_that_ran_alone_gives_way_or_asks_its_peers_before_and_after_it_listens() {
    let lone = |caller| start(caller, PEERS, "", alone(NO_ADDRESS));
    let founder = Directory { expects_data: true, ..alone("a:1") };
    let refused = |peer: &str| {
        let directory =
            Directory { expects_data: true, expected_peers: vec![peer.to_owned()], ..alone("a:1") };
        start(Caller::Embedded, PEERS, "", directory).without_tables()
    };
    check([
        (refused("b:1"), "ask Peers, listen, Restart, ask Peers, Serve"),
        (refused("c:1"), "ask IsUnused, GiveWay"),
        (lone(Caller::Embedded).without_tables(), "ask IsUnused, GiveWay"),
        (
            lone(Caller::Embedded),
            "ask IsUnused, ask Peers, ask Originals, listen, ExpectPeers, Restart, ask Peers, Serve",
        ),
        (lone(Caller::Embedded).beside(foreign()), "ask IsUnused, ask Peers, refuse CannotMerge"),
        (lone(SERVER).without_tables(), "ask Originals, listen, Restart, Serve"),
        (
            start(Caller::Embedded, PEERS, "join = 'b:1'", founder).without_tables(),
            "ask Peers, listen, Restart, ask Peers, Serve",
        ),
        (lone(Caller::Attaching).without_tables(), "ask HasDatabases, Wait(RunsWithoutPeers)"),
        (lone(Caller::Attaching), "ask HasDatabases, ask Peers, Serve"),
        (start(Caller::Attaching, PEERS, "", member()), "Serve"),
    ]);
}

#[test]
fn a_copy_leaves_the_archive_to_an_original_that_has_the_same() {
    let owner = |directory, has_same_archive| {
        let address = Some("a:1".to_owned());
        let record = Original {
            home: Home::of(".".as_ref()).unwrap(),
            archive: None,
            address,
            copied_at: None,
            is_successor: false,
            is_declared: false,
        };
        let original =
            Some(FoundOriginal { record, path: "site".into(), has_same_archive, is_elsewhere: false });
        let case = start(Caller::Embedded, "archive = '/backups'", "", Directory { original, ..directory });
        let choice = choose(&case.facts).unwrap();
        (choice.archive_owner, choice.settings.original.is_some())
    };
    assert_eq!(owner(alone(NO_ADDRESS), true), (Some("site".into()), true));
    assert_eq!(owner(alone(NO_ADDRESS), false), (None, true));
    assert_eq!(owner(alone("a:1"), true), (Some("site".into()), true));
    assert_eq!(owner(member(), true), (None, true));
    let renumbered = with_node(view("data", 1, 7, &[(7, "a:2"), (8, "b:2")]), "a:2");
    assert_eq!(owner(renumbered, true), (Some("site".into()), true));
    assert_eq!(owner(empty(), true), (None, false));
}
