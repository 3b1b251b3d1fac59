//! Three machines whose processes start in any order and end at any step. Each has the same peers, except for scripts,
//! which have no options. `decide` and `Survey` are the real ones; disks, the network and Raft are models.

mod lives;

use std::time::Duration;

use dqlite_wire::Server;

use super::*;
use crate::server::peers::decision::{Answer, Step as Round, Survey};
use crate::server::replacement::{Leader, Replacement};

const ADDRESSES: [&str; 3] = ["a:1", "b:1", "c:1"];

/// Faults that the simulation must find. Each hides a fact from the decision.
#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// A founder is taken for a node that ran alone, as in release 7.
    FounderGivesWay,
    /// The same, but only its consequences are looked for.
    FounderGivesWayUnseen,
    /// Only an empty directory gets the marker.
    OnlyEmptyNodesAreMarked,
    /// Only the stored options name the peers that may have begun to join, as in release 9.
    MarkerListsNoPeers,
    /// The unfinished cluster of a script is taken for that of the peers.
    AnyFoundingIsFinished,
}

#[derive(Default)]
struct Disk {
    node: Option<Node>,
    options: Option<Settings>,
    has_marker: bool,
    expected_peers: Vec<String>,
    has_stray_log: bool,
}

struct Node {
    id: u64,
    address: String,
    /// The cluster that it is a member of, or has begun to join.
    cluster: usize,
}

#[derive(Default)]
struct Cluster {
    /// The IDs, and the machines with their addresses.
    members: Vec<(u64, usize)>,
    has_table: bool,
    had_table: bool,
}

enum Phase {
    Deciding(Box<Facts>),
    /// It has written the marker.
    GivingWay,
    /// With the answers of its current round.
    Waiting(Survey, Vec<Answer>),
    /// It has stored its options. Then comes the log, then the identity.
    Founding,
    /// It has stored its options, and is to join this cluster.
    Joining(usize),
    /// The library runs, and looks for a leader that adds it.
    Knocking,
    Serving,
}

struct Process {
    given: Settings,
    phase: Phase,
}

#[derive(Default)]
struct Machine {
    disk: Disk,
    process: Option<Process>,
    /// Why its last process was refused, or why this one waits.
    report: Option<Result<Wait, Refusal>>,
}

struct World {
    machines: [Machine; 3],
    clusters: Vec<Cluster>,
    bug: Option<Bug>,
    random: u64,
    /// Also the clock: each new ID takes a second.
    last_id: u64,
    has_scripts: bool,
    has_lost_disk: bool,
    replacements: [Replacement; 3],
}

impl World {
    fn random(&mut self, below: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 40).unwrap() % below
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn view(&self, at: usize) -> Option<NodeView> {
        let node = self.machines[at].disk.node.as_ref()?;
        let members = &self.clusters[node.cluster].members;
        let members: Vec<_> = members.iter().map(|(id, at)| (*id, ADDRESSES[*at])).collect();
        let mut own = view(ADDRESSES[at], node.cluster as u64, node.id, &members);
        if !self.is_member(at) {
            own.view.identity = None;
            own.view.members.clear();
        }
        Some(own)
    }

    fn is_member(&self, at: usize) -> bool {
        self.machines[at]
            .disk
            .node
            .as_ref()
            .is_some_and(|it| self.clusters[it.cluster].members.contains(&(it.id, at)))
    }

    /// The node, if it answers at the machine's address.
    fn reachable(&self, at: usize) -> Option<&Node> {
        let runs = match &self.machines[at].process.as_ref()?.phase {
            Phase::Deciding(facts) => facts.stage == Stage::Running,
            phase => matches!(phase, Phase::Knocking | Phase::Serving),
        };
        self.machines[at].disk.node.as_ref().filter(|node| runs && node.address == ADDRESSES[at])
    }

    /// The first member is the only voter until there are three.
    fn leader(&self, cluster: usize) -> Option<usize> {
        let members = &self.clusters[cluster].members;
        let voters = if members.len() < 3 { &members[..1] } else { members };
        let running: Vec<_> = (0..3)
            .filter(|at| self.reachable(*at).is_some_and(|it| voters.contains(&(it.id, *at))))
            .collect();
        (running.len() > voters.len() / 2).then(|| running[0])
    }

    fn cluster_with_leader(&self) -> Option<usize> {
        (0..3).filter_map(|at| Some(self.reachable(at)?.cluster)).find(|it| self.leader(*it).is_some())
    }

    fn answer(&self, at: usize) -> Answer {
        match (self.reachable(at), &self.machines[at].process) {
            (Some(node), _) => Answer::Node { leads: self.leader(node.cluster) == Some(at) },
            (None, Some(Process { phase: Phase::Waiting(survey, _), .. })) => {
                Answer::Empty(survey.own().clone())
            }
            (None, _) => Answer::Silent(format!("{} is down", ADDRESSES[at])),
        }
    }

    fn gather(&self, at: usize, given: &Settings) -> Phase {
        let disk = &self.machines[at].disk;
        let mut directory = match (&disk.node, self.view(at)) {
            (Some(node), Some(own)) => with_node(own, &node.address),
            _ => Directory { has_options: disk.options.is_some(), ..empty() },
        };
        directory.expects_data = disk.has_marker;
        directory.expected_peers.clone_from(&disk.expected_peers);
        directory.has_log_without_identity = disk.has_stray_log;
        let mut facts =
            facts(Caller::Embedded, given.clone(), disk.options.clone().unwrap_or_default(), directory);
        match self.bug {
            Some(Bug::FounderGivesWay | Bug::FounderGivesWayUnseen) if disk.node.is_some() => {
                facts.kept.join.clear();
                facts.directory.expected_peers.clear();
            }
            Some(Bug::MarkerListsNoPeers) => facts.directory.expected_peers.clear(),
            Some(Bug::AnyFoundingIsFinished) if disk.has_stray_log => {
                facts.kept.address.clone_from(&given.address)
            }
            _ => {}
        }
        Phase::Deciding(Box::new(facts))
    }

    fn launch(&mut self, at: usize, has_options: bool) {
        self.has_scripts |= !has_options;
        self.replacements[at].reset_silence();
        let mut given = Settings::default();
        if has_options {
            given.address = Some(ADDRESSES[at].to_owned());
            given.peers = ADDRESSES.map(String::from).to_vec();
        }
        let phase = self.gather(at, &given);
        self.machines[at].process = Some(Process { given, phase });
    }

    /// One step of the machine's process.
    fn advance(&mut self, at: usize) -> Result<(), String> {
        let answers = [0, 1, 2].map(|peer| self.answer(peer));
        let Some(Process { given, phase }) = self.machines[at].process.take() else { return Ok(()) };
        self.machines[at].report = None;
        let next = match phase {
            Phase::Deciding(facts) => self.decide(at, facts),
            Phase::GivingWay => {
                self.delete_node(at)?;
                Ok(self.gather(at, &given))
            }
            Phase::Waiting(survey, mut round) if round.len() < 3 => {
                round.push(answers[round.len()].clone());
                Ok(Phase::Waiting(survey, round))
            }
            Phase::Waiting(survey, round) => self.end_round(at, &given, survey, &round),
            Phase::Founding => Ok(self.found(at)),
            Phase::Joining(cluster) => {
                let node = Node { id: self.new_id(), address: ADDRESSES[at].to_owned(), cluster };
                self.machines[at].disk.node = Some(node);
                Ok(Phase::Knocking)
            }
            Phase::Knocking => Ok(self.knock(at)),
            Phase::Serving => Ok(Phase::Serving),
        };
        match next {
            Ok(phase) => self.machines[at].process = Some(Process { given, phase }),
            Err(refusal) => self.machines[at].report = Some(Err(refusal)),
        }
        Ok(())
    }

    fn decide(&mut self, at: usize, mut facts: Box<Facts>) -> Result<Phase, Refusal> {
        let others = (0..3).filter(|peer| *peer != at && self.reachable(*peer).is_some());
        let others = Some(others.filter_map(|peer| self.view(peer)).collect());
        let has_table =
            self.machines[at].disk.node.as_ref().is_some_and(|it| self.clusters[it.cluster].has_table);
        let disk = &mut self.machines[at].disk;
        let step = decide(&facts).inspect_err(|_| {
            if facts.stage == Stage::Running {
                disk.options = Some(facts.kept.clone());
            }
        })?;
        match step {
            Step::Learn(Question::IsUnused) => facts.answers.is_unused = Some(!has_table),
            Step::Learn(Question::Peers) => facts.answers.peers = others,
            Step::Learn(Question::Originals(_)) => facts.answers.originals = others,
            Step::Learn(Question::Servers { .. }) => facts.answers.servers = others,
            Step::ExpectData => {
                disk.has_marker = true;
                facts.directory.expects_data = true;
            }
            Step::ExpectPeers => {
                let peers = choose(&facts)?.settings.join;
                if self.bug != Some(Bug::OnlyEmptyNodesAreMarked) {
                    (disk.has_marker, disk.expected_peers) = (true, peers.clone());
                }
                (facts.directory.expects_data, facts.directory.expected_peers) = (true, peers);
            }
            Step::GiveWay => {
                (disk.has_marker, disk.expected_peers) = (true, Vec::new());
                return Ok(Phase::GivingWay);
            }
            Step::Listen { .. } => facts.stage = Stage::Listening,
            Step::Enter { way, .. } => return self.enter(at, facts, way),
            Step::Serve => return Ok(Phase::Knocking),
            step @ (Step::Learn(Question::HasDatabases) | Step::Wait(_)) => {
                panic!("{step:?} is for attaching")
            }
        }
        Ok(Phase::Deciding(facts))
    }

    fn enter(&mut self, at: usize, mut facts: Box<Facts>, way: Way) -> Result<Phase, Refusal> {
        let choice = choose(&facts)?;
        let options = Some(Settings { peers: Vec::new(), ..choice.settings.clone() });
        let phase = match way {
            Way::AwaitPeers => {
                let survey = Survey::new(&choice.address, &choice.settings.peers, self.new_id().to_string());
                return Ok(Phase::Waiting(survey, Vec::new()));
            }
            Way::Found | Way::FinishFounding => Phase::Founding,
            Way::Join => {
                let cluster = self.cluster_with_leader().ok_or(Refusal::NoLeader)?;
                if self.clusters[cluster].members.iter().any(|it| it.1 == at) {
                    return Err(Refusal::AddressTaken { own: choice.address });
                }
                Phase::Joining(cluster)
            }
            Way::Restart => {
                self.machines[at].disk.node.as_mut().unwrap().address = choice.address;
                facts.stage = Stage::Running;
                facts.answers = Answers::default();
                Phase::Deciding(facts)
            }
        };
        self.machines[at].disk.options = options;
        Ok(phase)
    }

    fn end_round(
        &mut self,
        at: usize,
        given: &Settings,
        mut survey: Survey,
        round: &[Answer],
    ) -> Result<Phase, Refusal> {
        let next = match (survey.handle_answers(round), self.cluster_with_leader()) {
            (Round::Found, _) => Ok(Phase::Founding),
            (Round::AskLeader(_), Some(cluster)) => {
                self.free_address(at, cluster).map(|()| Phase::Joining(cluster))
            }
            (Round::AskLeader(_), None) => Err(Wait::NoLeader(String::new())),
            (Round::Wait(wait), _) => Err(wait),
        };
        let phase = match next {
            Ok(Phase::Joining(_)) if self.machines[at].disk.has_stray_log => {
                return Err(Refusal::StrayLog {
                    directory: "data".to_owned(),
                    file: FIRST_SEGMENT.to_owned(),
                });
            }
            Ok(phase) => phase,
            Err(wait) => {
                // The remedy that `run_steadily` follows. The other waits end by themselves, or with a second cluster.
                let asks_for_start = matches!(wait, Wait::MissingPeers(_) | Wait::NoLeader(_));
                assert_eq!(wait.to_string().contains(". Start "), asks_for_start, "{wait}");
                self.machines[at].report = Some(Ok(wait));
                return Ok(Phase::Waiting(survey, Vec::new()));
            }
        };
        let join = ADDRESSES.iter().filter(|it| **it != ADDRESSES[at]).map(|it| (*it).to_owned()).collect();
        self.machines[at].disk.options = Some(Settings { join, peers: Vec::new(), ..given.clone() });
        Ok(phase)
    }

    fn free_address(&mut self, at: usize, cluster: usize) -> Result<(), Wait> {
        let server = |(id, at): &(u64, usize)| Server {
            id: *id,
            address: ADDRESSES[*at].to_owned(),
            role: dqlite_wire::Role::Voter,
        };
        let leader = Leader {
            address: ADDRESSES[self.leader(cluster).unwrap()].to_owned(),
            term: None,
            members: self.clusters[cluster].members.iter().map(server).collect(),
            in_contact: Some((0..3).filter_map(|at| Some(self.reachable(at)?.id)).collect()),
        };
        let now = Duration::from_secs(self.new_id());
        let lost = self.replacements[at].handle_leader(&leader, now)?;
        self.clusters[cluster].members.retain(|(id, _)| Some(*id) != lost);
        Ok(())
    }

    fn found(&mut self, at: usize) -> Phase {
        let id = self.new_id();
        let disk = &mut self.machines[at].disk;
        disk.has_stray_log = !disk.has_stray_log;
        if disk.has_stray_log {
            return Phase::Founding;
        }
        let address = disk.options.as_ref().unwrap().address.clone().unwrap();
        disk.node = Some(Node { id, address, cluster: self.clusters.len() });
        self.clusters.push(Cluster { members: vec![(id, at)], ..Cluster::default() });
        Phase::Serving
    }

    fn knock(&mut self, at: usize) -> Phase {
        if self.is_member(at) {
            return Phase::Serving;
        }
        let Some(cluster) = self.cluster_with_leader() else { return Phase::Knocking };
        let node = self.machines[at].disk.node.as_mut().unwrap();
        node.cluster = cluster;
        self.clusters[cluster].members.push((node.id, at));
        Phase::Serving
    }

    fn delete_node(&mut self, at: usize) -> Result<(), String> {
        let cluster = self.machines[at].disk.node.take().unwrap().cluster;
        if self.clusters[cluster].has_table {
            return Err("a start has deleted a table".to_owned());
        }
        let joins = |it: &Machine| {
            it.disk.node.as_ref().is_some_and(|it| it.cluster == cluster)
                || matches!(it.process, Some(Process { phase: Phase::Joining(joined), .. }) if joined == cluster)
        };
        if self.machines.iter().any(joins) && self.bug != Some(Bug::FounderGivesWayUnseen) {
            return Err("a start has deleted a cluster that another machine has begun to join".to_owned());
        }
        Ok(())
    }
}
