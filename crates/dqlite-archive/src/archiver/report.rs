//! Reports to all members how current the archive is: for their metrics, for `status`, and for archivers that stand
//! by. Each report includes the deadline for the next, so a dead archiver is noticed too.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dqlite_formats::protocol::archived::{ArchiveHealth, Archived};
use dqlite_formats::protocol::report::{Report, item};
use dqlite_formats::protocol::verify::Check;
use dqlite_os::threads::Builder;
use dqlite_wire::{Cluster, Connection, Error, Role, Server};

use super::context::{Context, LastVerification};
use crate::decisions::POLL;
use crate::decisions::health::is_own_node;

/// The time between two reports, unless the state changes.
const INTERVAL: Duration = Duration::from_secs(2);

/// The time between two dials to a member that is out of contact with the leader. Each may delay the local node's
/// own dials.
const ABSENT_INTERVAL: Duration = Duration::from_secs(60);

/// Limit for the members that get reports: more than any cluster has, but fewer than a response could list.
const MEMBERS_MAX: usize = 64;

/// A member's response to a report. It is empty if the member belongs to another cluster.
#[derive(Default)]
struct Answer {
    members: Vec<Server>,
    applied_index: Option<u64>,
    verification: LastVerification,
    leader: Option<String>,
    /// If this member leads others: the addresses of the voters and stand-bys that are out of contact with it.
    absent: Option<BTreeSet<String>>,
}

/// The connection to one member, which is kept between reports.
enum Link {
    Open(Box<Connection>),
    Busy(JoinHandle<Result<(Connection, Answer), Error>>),
    /// The last report failed at this time.
    Failed(Instant),
}

impl Link {
    /// If the report in progress has finished, adds its response to `answers`. Returns the link's new state.
    fn collect(self, answers: &mut Vec<Answer>) -> Self {
        match self {
            Self::Busy(call) if call.is_finished() => {
                let Ok(Ok((connection, answer))) = call.join() else { return Self::Failed(Instant::now()) };
                answers.push(answer);
                Self::Open(Box::new(connection))
            }
            Self::Open(_) | Self::Busy(_) | Self::Failed(_) => self,
        }
    }
}

/// Sends reports until the archiver is stopped. Each member gets its own thread, since any of them may be slow.
pub fn run(context: &Context, cluster: &Cluster) {
    introduce(context, cluster);
    let given = cluster.servers();
    let mut verification = LastVerification::default();
    let mut members = BTreeSet::new();
    let mut absent = BTreeSet::new();
    let mut links = BTreeMap::<String, Link>::new();
    let mut told = None;
    let mut reported_at = Duration::ZERO;
    let mut applied_index = None;
    // The union of the member lists received since the last report. One list is not enough: a spare's is outdated
    // or empty.
    let mut listed = BTreeSet::new();

    while !context.is_finishing() {
        let mut answers = Vec::new();
        links = links.into_iter().map(|(address, link)| (address, link.collect(&mut answers))).collect();
        for answer in answers {
            applied_index = applied_index.max(answer.applied_index);
            verification = verification.max(answer.verification);
            absent = answer.absent.unwrap_or(absent);
            absent.retain(|address| Some(address) != answer.leader.as_ref());
            listed.extend(answer.members.into_iter().map(|server| (server.role, server.address)));
        }
        context.note_verification(verification);
        if !listed.is_empty() {
            members = listed.iter().take(MEMBERS_MAX).map(|(_, address)| address.clone()).collect();
        }

        if let Some((times, health)) = context.report() {
            let news = Some((
                health.seconds_left == 0,
                health.upload == 0,
                health.since_index,
                health.branch,
                members.is_empty(),
            ));
            if news != told || context.world.now() >= reported_at + INTERVAL {
                // Date the index by the request, not by the answer. The cluster may have committed more in
                // between, and the lag would look too small.
                if let Some(index) = applied_index.take() {
                    context.health(|it| it.handle_committed(index, reported_at));
                }
                told = news;
                reported_at = context.world.now();
                listed = BTreeSet::new();

                links.retain(|address, _| members.contains(address) || given.contains(address));
                // Without a working connection we would never learn that a member is back, so try them all.
                if links.values().all(|link| matches!(link, Link::Failed(_))) {
                    absent.clear();
                }
                let history =
                    context.health(|it| it.history()).or_else(|| history_in(&context.world.report()?));
                for address in given.iter().chain(&members) {
                    let start = |kept| start((cluster, history), address, kept, (times, health.clone()));
                    let link = match links.remove(address) {
                        Some(Link::Failed(at))
                            if absent.contains(address) && at.elapsed() < ABSENT_INTERVAL =>
                        {
                            Link::Failed(at)
                        }
                        Some(busy @ Link::Busy(_)) => busy,
                        Some(Link::Open(connection)) => start(Some(*connection)),
                        Some(Link::Failed(_)) | None => start(None),
                    };
                    links.insert(address.clone(), link);
                }
            }
        }
        context.pause(POLL);
    }
}

/// Registers the archiver's location and branch with its own node, if that node is the leader. A short run may end
/// before the first regular report.
pub fn introduce(context: &Context, cluster: &Cluster) {
    let state = context.health(|it| it.state(context.world.now(), context.world.wall()));
    let Some((times, health)) = state else { return };
    if !context.leads() {
        return;
    }
    let known = context.world.report().unwrap_or_default().archives();
    let name = ArchiveHealth::clean(&health.location);
    if !known.iter().any(|it| it.location == name && (health.branch.is_none() || it.branch == health.branch))
    {
        for address in cluster.servers() {
            // A failure is harmless: any later report has the same effect.
            let _ = cluster.connect(address).and_then(|mut node| node.tell_archived(times, Some(&health)));
        }
    }
}

/// Begins a report, on a new connection unless the `kept` one works.
fn start(
    (cluster, history): (&Cluster, Option<u64>),
    address: &str,
    kept: Option<Connection>,
    (times, health): (Archived, ArchiveHealth),
) -> Link {
    let cluster = cluster.clone();
    let address = address.to_owned();
    let call = Builder::default().spawn(move || {
        let begun = Instant::now();
        match kept.map(|connection| send_report(connection, history, times, Some(&health))) {
            // Reconnect only after a quick failure, as from a member that has restarted. One that timed out is not
            // worth a dial.
            Some(told) if told.is_ok() || begun.elapsed() >= INTERVAL => told,
            _ => send_report(cluster.connect(&address)?, history, times, Some(&health)),
        }
    });
    call.map_or_else(|_| Link::Failed(Instant::now()), Link::Busy)
}

/// Asks all members to stop expecting reports for this location, or for any location if it is `None`. Returns an
/// error for each member that could not be informed.
pub fn forget_archive(cluster: &Cluster, location: Option<String>) -> Vec<Error> {
    let report =
        cluster.servers().iter().find_map(|address| cluster.connect(address).ok()?.node_report().ok());
    let history = report.as_ref().and_then(history_in);
    let only = location.map(|location| ArchiveHealth { location, ..ArchiveHealth::default() });
    let mut waiting = cluster.servers().to_vec();
    let mut told = BTreeSet::new();
    let mut errors = Vec::new();
    while !waiting.is_empty() {
        let mut round = std::mem::take(&mut waiting);
        round.retain(|address| told.len() < MEMBERS_MAX && told.insert(address.clone()));
        for outcome in dqlite_wire::together(round, |address| {
            send_report(cluster.connect(&address)?, history, Archived::default(), only.as_ref())
        }) {
            match outcome {
                Ok((_, answer)) => waiting.extend(answer.members.into_iter().map(|server| server.address)),
                Err(error) => errors.push(error),
            }
        }
    }
    errors
}

fn history_in(report: &Report) -> Option<u64> {
    report.get(item::CLUSTER_RECORD).map(|identity| identity.id.0)
}

/// Sends a report to a node, if the node belongs to the cluster `history`.
fn send_report(
    mut connection: Connection,
    history: Option<u64>,
    times: Archived,
    health: Option<&ArchiveHealth>,
) -> Result<(Connection, Answer), Error> {
    let report = connection.node_report()?;
    if !is_own_node(history, report.get(item::CLUSTER_RECORD).as_ref()) {
        return Ok((connection, Answer::default()));
    }
    let members = connection.servers()?;
    let leader = connection.leader()?.map(|(_, address)| address);
    connection.tell_archived(times, health)?;

    let applied_index = report.get(item::APPLIED_INDEX);
    let heard = report.get(item::IN_CONTACT).unwrap_or_default();
    let verification = LastVerification {
        time: report.get(item::VERIFY_TIME).unwrap_or(0),
        has_findings: report.get(item::findings(Check::Archive)).is_some(),
    };
    let absent = members.iter().filter(|it| it.role != Role::Spare && !heard.contains(&it.id));
    // A follower lists only itself.
    let absent = (heard.len() > 1).then(|| absent.map(|it| it.address.clone()).collect());
    Ok((connection, Answer { members, applied_index, verification, leader, absent }))
}
