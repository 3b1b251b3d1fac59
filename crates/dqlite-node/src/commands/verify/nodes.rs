//! The members that take part in a verification, and the tasks that each does by itself.

use std::time::Duration;

use anyhow::ensure;
use dqlite_formats::cluster::{ClusterIdentity, NodeId, Relation};
use dqlite_formats::protocol::health::Problem;
use dqlite_formats::protocol::report::{Report, item};
use dqlite_formats::protocol::verify::{Check, TaskState, VerifyRequest, VerifyResponse};
use dqlite_wire::{Cluster, Connection, Error, Role, Server, together};

use super::compare::history_conflict;
use super::outcome::Outcome;
use crate::connect;
use crate::terminal::progress::Progress;

/// The interval for polling a task's state.
pub const POLL: Duration = Duration::from_millis(25);

/// The longest polling interval, to which a long scrub backs off.
const SCRUB_POLL: Duration = Duration::from_millis(250);

/// A member's report, and the connection to it.
type Greeting = Result<(Report, Connection), Error>;

/// A member that supports verification.
pub struct Node {
    server: Server,
    /// `None` once it has broken.
    connection: Option<Connection>,
    last: VerifyResponse,
    /// Its conflict with the leader's history when the run began.
    conflict: Option<Problem>,
}

impl Node {
    pub fn address(&self) -> &str {
        &self.server.address
    }

    /// Its last answer. A broken connection is a task that has failed.
    pub fn last(&self) -> &VerifyResponse {
        &self.last
    }

    pub fn send(&mut self, request: &VerifyRequest) {
        match self.connection.as_mut().map(|connection| connection.verify(request)) {
            Some(Ok(response)) => self.last = response,
            Some(Err(error)) => {
                self.last.task = TaskState::Failed(reason(&self.server, &error.into()));
                self.connection = None;
            }
            None => {}
        }
    }

    /// Polls the task, unless it has ended. Returns whether it is still waiting or running.
    pub fn poll(&mut self) -> bool {
        let is_unfinished = |task: &TaskState| matches!(task, TaskState::Waiting | TaskState::Running { .. });
        if is_unfinished(&self.last.task) {
            self.send(&VerifyRequest::Poll);
        }
        is_unfinished(&self.last.task)
    }
}

pub struct Nodes {
    members: Vec<Server>,
    nodes: Vec<Node>,
    /// The cluster identity and ID of the first member that reports an identity. The leader is considered first.
    identity: Option<(ClusterIdentity, NodeId)>,
}

impl Nodes {
    /// Connects to the leader's members, and notes those that cannot take part.
    pub fn connect(cluster: &Cluster, patience: Duration, outcome: &mut Outcome) -> anyhow::Result<Self> {
        let mut leader = connect::leader(cluster, patience)?;
        let mut members = leader.servers()?;
        members.sort_by_key(|server| server.address != leader.member_address());
        let mut all = Self { members: members.clone(), nodes: Vec::new(), identity: None };
        let greetings = together(&members, |server| {
            let mut connection = connect::member(cluster, &members, server)?;
            Ok((connection.node_report()?, connection))
        });
        for (server, greeting) in members.into_iter().zip(greetings) {
            let address = Some(server.address.as_str());
            match all.admit(&server, greeting) {
                Ok(true) => {}
                Ok(false) => outcome.skip(address, "it runs the C library, which cannot verify"),
                Err(error) if server.role == Role::Spare => outcome.skip(address, reason(&server, &error)),
                Err(error) => outcome.fail(address, reason(&server, &error)),
            }
        }
        Ok(all)
    }

    /// Adds a member, unless it runs the C library. Returns whether it was added.
    fn admit(&mut self, server: &Server, greeting: Greeting) -> anyhow::Result<bool> {
        let (report, mut connection) = greeting?;
        let Some(id) = report.get(item::ID) else { return Ok(false) };
        ensure!(id == server.id, "expected node {}, found node {id}", server.id);
        if let Some(theirs) = report.get(item::CLUSTER_RECORD) {
            let (ours, first) = self.identity.get_or_insert_with(|| (theirs.clone(), NodeId(server.id)));
            let relation =
                ClusterIdentity::relation((Some(ours), *first), (Some(&theirs), NodeId(server.id)));
            ensure!(relation != Relation::Foreign, "it belongs to another cluster");
        }
        let last = connection.verify(&VerifyRequest::Poll)?;
        let conflict = history_conflict(&report);
        self.nodes.push(Node { server: server.clone(), connection: Some(connection), last, conflict });
        Ok(true)
    }

    /// All members, whether they take part or not.
    pub fn members(&self) -> &[Server] {
        &self.members
    }

    /// The cluster's name in an archive.
    pub fn timeline(&self) -> u64 {
        self.identity.as_ref().map_or(0, |(identity, _)| identity.id.0)
    }

    /// The nodes whose history is not the leader's.
    pub fn conflicts(&self) -> impl Iterator<Item = (&str, &Problem)> {
        self.nodes.iter().filter_map(|node| Some((node.address(), node.conflict.as_ref()?)))
    }

    /// The voters and stand-bys that still answer.
    pub fn replicas(&mut self) -> Vec<&mut Node> {
        self.connected().filter(|node| node.server.role != Role::Spare).collect()
    }

    fn connected(&mut self) -> impl Iterator<Item = &mut Node> {
        self.nodes.iter_mut().filter(|node| node.connection.is_some())
    }

    /// Has all nodes read their storage back. The progress is that of the slowest.
    pub fn scrub(&mut self, outcome: &mut Outcome, progress: &Progress) {
        progress.stage("reading back", None);
        together(self.connected(), |node| node.send(&VerifyRequest::Scrub));
        let mut length = None;
        let mut shown = 0;
        let mut pause = POLL;
        while together(self.connected(), Node::poll).contains(&true) {
            let running = self.nodes.iter().filter_map(|node| match node.last.task {
                TaskState::Running { done, total: total @ 1.. } => Some((total.saturating_sub(done), total)),
                _ => None,
            });
            if let Some((left, total)) = running.max() {
                let length = *length.get_or_insert(total);
                let done = length.saturating_sub(left).max(shown);
                progress.expect(length);
                progress.add(done - std::mem::replace(&mut shown, done));
            }
            dqlite_wire::pause(pause);
            pause = SCRUB_POLL.min(pause * 2);
        }
        for node in &self.nodes {
            let address = Some(node.address());
            if let TaskState::Scrubbed { findings, unchecked } = &node.last.task {
                outcome.add(Check::Storage, address, findings.clone());
                unchecked.iter().for_each(|reason| outcome.skip(address, reason));
            } else {
                outcome.fail(address, format!("its storage was not read back: {}", failure(node)));
            }
        }
    }

    /// Stores the findings of a check on the nodes for which it has run.
    pub fn record(&mut self, check: Check, outcome: &mut Outcome) {
        let records =
            self.connected().filter_map(|node| Some((outcome.lines_for(check, node.address())?, node)));
        store(check, records.collect(), outcome);
    }

    /// Removes the findings of a check from all nodes.
    pub fn clear(&mut self, check: Check, outcome: &mut Outcome) {
        store(check, self.connected().map(|node| (Vec::new(), node)).collect(), outcome);
    }

    /// Reports earlier findings that keep `status` degraded because this run did not repeat their checks.
    pub fn note_earlier_findings(&mut self, outcome: &mut Outcome) {
        let ask = |node: &mut Node| {
            node.connection.as_mut().and_then(|it| it.node_report().ok()).unwrap_or_default()
        };
        for (report, node) in together(self.connected(), |node| (ask(node), node)) {
            for check in Check::ALL {
                let is_kept = report.get(item::findings(check)).is_some();
                if is_kept && outcome.lines_for(check, node.address()).is_none() {
                    let reason = format!(
                        "an earlier finding about the {} remains: see dqlite-node status",
                        check.name()
                    );
                    outcome.skip(Some(node.address()), reason);
                }
            }
        }
    }
}

fn store(check: Check, records: Vec<(Vec<String>, &mut Node)>, outcome: &mut Outcome) {
    let nodes = together(records, |(findings, node)| {
        let outvoted = if check == Check::Replicas { outcome.outvoted(node.address()) } else { None };
        node.send(&VerifyRequest::record(check, findings.into_iter(), outvoted));
        while node.poll() {
            dqlite_wire::pause(POLL / 5);
        }
        node
    });
    for node in nodes.iter().filter(|node| node.last.task != TaskState::Idle) {
        let reason = format!("the result for the {} was not stored: {}", check.name(), failure(node));
        outcome.fail(Some(node.address()), reason);
    }
}

/// Why a task has ended without its result.
pub fn failure(node: &Node) -> &str {
    if let TaskState::Failed(text) = &node.last.task {
        text
    } else {
        "it answered with the result of another task"
    }
}

/// The error without the address.
fn reason(server: &Server, error: &anyhow::Error) -> String {
    format!("{error:#}").trim_start_matches(&format!("{}: ", server.address)).to_owned()
}
