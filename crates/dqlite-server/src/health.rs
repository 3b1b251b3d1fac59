//! The health of a cluster, from the answers of all members. `dqlite-node status` and embedded nodes both report it.

mod agreement;
mod checks;
pub mod expiry;
mod member;
mod silent;
pub mod slow_disks;
pub mod statements;
mod survey;
mod unlisted;
mod witness;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use dqlite_wire::Cluster;

use crate::archive::ArchiveState;
use crate::connect;
pub use member::Member;
use survey::Survey;

/// How long members may take to agree and catch up after a change, and the interval between surveys.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(4);
const AGREEMENT_POLL: Duration = Duration::from_millis(200);

/// Limit for each wait of a brief survey.
const BRIEF_WAIT: Duration = Duration::from_millis(200);

/// How the caller reaches the cluster, and how long it can wait.
pub struct Options {
    /// How long to look for the leader.
    pub patience: Duration,
    /// The connection options to append to suggested commands, each preceded by a space.
    pub arguments: String,
    /// The data directory through which the cluster is reached.
    pub directory: Option<PathBuf>,
    /// For callers that poll: slow checks show in a later survey, and members that the leader finds silent are not dialled.
    pub is_brief: bool,
}

impl Options {
    fn limit(&self, usual: Duration) -> Duration {
        if self.is_brief { BRIEF_WAIT } else { usual }
    }
}

/// The overall health of the cluster; the number is the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Healthy = 0,
    /// The cluster serves requests, but something needs attention.
    Degraded = 1,
    /// No leader or no majority was found, or writes do not commit.
    Down = 2,
}

pub struct Status {
    pub state: State,
    pub cluster: Option<String>,
    pub leader: Option<String>,
    pub members: Vec<Member>,
    pub archives: Vec<ArchiveState>,
    pub problems: Vec<String>,
    /// All problems are of kinds that may clear up by themselves shortly.
    is_transient: bool,
    /// False if a path, a permission or a certificate kept the command from asking any node.
    pub was_asked: bool,
}

impl Status {
    pub fn ask(cluster: &Cluster, options: &Options) -> Self {
        let mut first_answer = None;
        loop {
            let status = Self::ask_once(cluster, options);
            // A health check never waits for the archive's store.
            if options.is_brief && status.archives.iter().any(|it| it.transient_problem().is_some()) {
                return status;
            }
            let limit = options.limit(AGREEMENT_TIMEOUT);
            if !status.is_transient || first_answer.get_or_insert_with(Instant::now).elapsed() >= limit {
                return status;
            }
            dqlite_wire::pause(AGREEMENT_POLL);
        }
    }

    pub fn unasked(error: &anyhow::Error) -> Self {
        Self {
            state: State::Down,
            cluster: None,
            leader: None,
            members: Vec::new(),
            archives: Vec::new(),
            problems: vec![format!("{error:#}")],
            is_transient: false,
            was_asked: false,
        }
    }

    fn ask_once(cluster: &Cluster, options: &Options) -> Self {
        let begun = Instant::now();
        let patience = options.patience;
        match cluster.find_leader(patience).and_then(|mut leader| Ok((leader.connection.servers()?, leader)))
        {
            Ok((servers, leader)) => {
                let mut survey = Survey::ask(cluster, options, Some(leader), &servers);
                // Check the links only if all else is healthy: a dial to a machine that is off can delay a node's other
                // dials.
                if survey.problems().is_empty() && survey.transient_problems().is_empty() {
                    survey.check_links();
                }
                let outage = if options.is_brief {
                    agreement::lost_majority(&survey.members, &[])
                } else {
                    witness::lost_majority(&mut survey.members, begun)
                };
                Self::of(survey, outage)
            }
            Err(error) if error.is_refusal_for_good() => Self::unasked(&error.into()),
            Err(error) => {
                // Any server that runs still knows the members.
                let known = cluster
                    .servers()
                    .iter()
                    .find_map(|address| cluster.connect(address).ok()?.servers().ok());
                let mut survey = Survey::ask(cluster, options, None, &known.unwrap_or_default());
                let hidden =
                    if options.is_brief { None } else { witness::hidden_leader(&mut survey.members, begun) };
                let Some(leader) = hidden else {
                    let outage = if slow_disks::delay_election(&survey.members) {
                        format!(
                            "no leader found in {} s, although more than half of the voters answer: slow disks delay an election",
                            patience.as_secs_f64()
                        )
                    } else {
                        format!("{:#}", connect::explain_search(error, patience))
                    };
                    return Self::of(survey, Some(outage));
                };
                let mut status = Self::of(survey, None);
                status.problems.insert(0, format!("{leader} leads, but cannot be reached from here"));
                Self { leader: Some(leader), ..status }
            }
        }
    }

    /// `outage` says why the cluster is down, if it is.
    fn of(survey: Survey, outage: Option<String>) -> Self {
        let outage = outage.or_else(|| survey.stalled_commits());
        let lasting = survey.problems();
        let transient = survey.transient_problems();
        let archives = survey.archives();
        let state = match (&outage, lasting.is_empty() && transient.is_empty()) {
            (Some(_), _) => State::Down,
            (None, false) => State::Degraded,
            (None, true) => State::Healthy,
        };
        let is_transient = state == State::Degraded && lasting.is_empty();
        let Survey { leader, mut members, .. } = survey;
        let cluster = members.iter().find_map(Member::cluster).map(|cluster| cluster.id.to_string());
        members.sort_by(|a, b| (a.server.role, &a.server.address).cmp(&(b.server.role, &b.server.address)));
        let problems = outage.into_iter().chain(lasting).chain(transient).collect();
        Self { state, cluster, leader, members, archives, problems, is_transient, was_asked: true }
    }
}
