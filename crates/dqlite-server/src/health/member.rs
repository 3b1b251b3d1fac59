//! The health of one member, from its own report and the leader's.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dqlite_formats::cluster::ClusterIdentity;
use dqlite_formats::protocol::OLDEST_PEER_RELEASE;
use dqlite_formats::protocol::activity::ActiveConnection;
use dqlite_formats::protocol::health::{Health, Problem, ProblemKind, size};
use dqlite_formats::protocol::report::{Item, ItemValue, Report, check, item};
use dqlite_wire::{Connection, Error, Role, Server};
use serde_json::{Value, json};

use super::{BRIEF_WAIT, statements};

/// How many entries a member may lag before that is a problem. This exceeds the number in flight under load.
const LAG_MAX: u64 = 10_000;

/// How long to wait for a node's checks, which exceeds the node's own timeouts, and the minimum polling interval.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_POLL: Duration = Duration::from_millis(5);

pub struct Member {
    pub server: Server,
    /// The member's report, which is empty for a node of the C library. The error says why there is no answer.
    pub answer: Result<Report, String>,
    /// The member's view of the cluster, if it answers.
    pub view: Option<View>,
    /// Set if a different node answers at this member's address, and describes the mismatch.
    pub foreign: Option<String>,
    /// Its clients that have a request or a transaction.
    pub connections: Vec<ActiveConnection>,
    /// Committed entries that it has not applied.
    lag: Option<u64>,
    /// The problems that the leader reports about this member.
    leader_findings: Vec<Problem>,
    /// Kept for further questions, since a dial through a node can take seconds.
    connection: Option<Connection>,
    /// Whether to accept a report before its checks have finished.
    is_brief: bool,
}

/// The information that every node provides, including those of the C library.
pub struct View {
    /// The id of the leader; only voters name one.
    pub leader: Option<u64>,
    pub servers: Vec<Server>,
}

impl Member {
    pub fn new(server: Server, answer: Result<Report, String>) -> Self {
        Self {
            server,
            answer,
            view: None,
            foreign: None,
            connections: Vec::new(),
            lag: None,
            leader_findings: Vec::new(),
            connection: None,
            is_brief: false,
        }
    }

    /// Asks the member over its connection, and has it check its disk.
    pub fn of(server: Server, connection: Result<Connection, Error>, is_brief: bool) -> Self {
        let ask = |mut connection: Connection| {
            let answer = checked_report(&mut connection, check::DISK, is_brief);
            if answer.is_err() {
                return Ok(Self::new(server.clone(), answer));
            }
            Ok(Self {
                connections: statements::ask(&mut connection)?,
                view: Some(View {
                    leader: connection.leader()?.map(|(id, _)| id),
                    servers: connection.servers()?,
                }),
                connection: Some(connection),
                is_brief,
                ..Self::new(server.clone(), answer)
            })
        };
        connection.and_then(ask).unwrap_or_else(|error| Self::new(server, Err(error.to_string())))
    }

    /// Asks the member to run these checks, and replaces its report with the new one.
    pub fn ask_again(&mut self, checks: u64) {
        if self.answer.is_ok()
            && let Some(connection) = &mut self.connection
        {
            self.answer = checked_report(connection, checks, self.is_brief);
        }
    }

    pub fn get<T: ItemValue>(&self, item: Item<T>) -> Option<T> {
        self.answer.as_ref().ok()?.get(item)
    }

    /// The identity of its cluster, if it has one.
    pub fn cluster(&self) -> Option<ClusterIdentity> {
        self.get(item::CLUSTER_RECORD)
    }

    /// Whether the member or the leader reports this kind of problem for it.
    pub fn has(&self, kind: ProblemKind) -> bool {
        self.health().has(kind) || self.leader_findings.iter().any(|problem| problem.kind() == kind)
    }

    /// Whether its vote can count.
    pub fn serves(&self) -> bool {
        self.answer.is_ok()
            && self.foreign.is_none()
            && !self.has(ProblemKind::Failed)
            && !self.has(ProblemKind::Diverged)
    }

    /// Takes the leader's findings, and sets the lag. A spare gets no entries, and cannot lag.
    pub fn compare(&mut self, leader: &Report) {
        let findings = leader.health().members.into_iter();
        self.leader_findings =
            findings.filter(|(id, _)| *id == self.server.id).map(|(_, problem)| problem).collect();
        if self.server.role == Role::Spare || self.foreign.is_some() {
            return;
        }
        let indexes = leader.get(item::COMMIT_INDEX).zip(self.get(item::APPLIED_INDEX));
        self.lag = indexes.map(|(all, has)| all.saturating_sub(has));
    }

    /// The problems that need attention, apart from [`Self::transient_problem`].
    pub fn problems(&self) -> Vec<String> {
        let address = &self.server.address;
        if let Some(foreign) = &self.foreign {
            return vec![format!("{address} {foreign}")];
        }
        let mut problems = Vec::new();
        if let Err(error) = &self.answer {
            problems.push(format!(
                "{address} does not answer: {}",
                error.trim_start_matches(&format!("{address}: "))
            ));
        }
        problems.extend(self.outdated_release());
        problems.extend(
            self.findings().iter().filter(|it| !is_transient(it)).map(|it| format!("{address} {it}")),
        );
        if let Some(lag) = self.lag.filter(|lag| *lag > LAG_MAX && !self.has(ProblemKind::CatchingUp)) {
            problems.push(format!("{address} is {lag} entries behind the leader"));
        }
        problems
    }

    /// The first problem of a kind that is normal just after a start or an election, unless a lasting problem explains
    /// it.
    pub fn transient_problem(&self) -> Option<String> {
        let problem = self.findings().into_iter().find(is_transient)?;
        if !self.problems().is_empty() {
            return None;
        }
        Some(format!("{} {problem}", self.server.address))
    }

    /// Reports a release that is too old for this cluster. A node of the C library reports no ID.
    fn outdated_release(&self) -> Option<String> {
        self.get(item::ID)?;
        let found = match self.get(item::RELEASE) {
            Some(release) if release >= OLDEST_PEER_RELEASE.into() => return None,
            Some(release) => format!("release {release}"),
            None => "one that reports no number".to_owned(),
        };
        Some(format!(
            "{} runs an unsupported release: expected release {OLDEST_PEER_RELEASE} or later, found {found}: upgrade \
             that node",
            self.server.address
        ))
    }

    fn health(&self) -> Health {
        self.answer.as_ref().map(Report::health).unwrap_or_default()
    }

    /// Its own findings and the leader's, as far as they matter in the role that the leader has given it.
    fn findings(&self) -> Vec<Problem> {
        let health = self.health();
        let mut all: Vec<_> = self
            .leader_findings
            .iter()
            .filter(|it| !health.has(it.kind()))
            .chain(&health.own)
            .cloned()
            .collect();
        all.retain(|problem| match problem.kind() {
            ProblemKind::AwaitsRole | ProblemKind::NoCommits => false,
            ProblemKind::CatchingUp => self.answer.is_ok(),
            kind => self.server.role != Role::Spare || !kind.concerns_replication(),
        });
        all.sort();
        all
    }

    /// The member's line of the table.
    pub fn cells(&self, leader: Option<&str>) -> [String; 8] {
        let state = match &self.answer {
            Err(_) => "unreachable",
            Ok(_) if self.foreign.is_some() => "foreign",
            Ok(_) if leader == Some(&self.server.address) => "leader",
            Ok(_) => "running",
        };
        let text = |item| self.get(item).unwrap_or_else(|| "-".to_owned());
        let size = |item| self.get(item).map_or_else(|| "-".to_owned(), size);
        let lag = self.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let address = self.server.address.clone();
        let role = self.server.role.name().to_owned();
        let version = text(item::VERSION);
        let sqlite = text(item::SQLITE);
        [
            address,
            role,
            state.to_owned(),
            lag,
            version,
            sqlite,
            size(item::DIRECTORY_BYTES),
            size(item::FREE_BYTES),
        ]
    }

    /// The member as JSON, including its full report.
    pub fn json(&self) -> Value {
        let texts = self.answer.iter().flat_map(Report::texts);
        let report: BTreeMap<_, _> = texts.map(|(name, text)| (name, json_value(name, text))).collect();
        json!({
            "id": self.server.id,
            "address": self.server.address,
            "role": self.server.role.name(),
            "error": self.answer.as_ref().err(),
            "lag": self.lag,
            "report": report,
        })
    }
}

/// Starts the checks, and returns the first report with their results.
fn checked_report(connection: &mut Connection, mut checks: u64, is_brief: bool) -> Result<Report, String> {
    let begun = Instant::now();
    while begun.elapsed() < CHECK_TIMEOUT {
        let report = connection.checked_report(std::mem::take(&mut checks)).map_err(|it| it.to_string())?;
        let health = report.health();
        if !health.is_checking
            || health.has(ProblemKind::DiskStalled)
            || (is_brief && begun.elapsed() >= BRIEF_WAIT)
        {
            return Ok(report);
        }
        dqlite_wire::pause(CHECK_POLL.max(begun.elapsed() / 16));
    }
    Err(format!("its health checks have not ended in {} s", CHECK_TIMEOUT.as_secs()))
}

fn is_transient(problem: &Problem) -> bool {
    problem.kind().concerns_replication() || matches!(problem.kind(), ProblemKind::Held | ProblemKind::CutOff)
}

fn json_value(name: &str, text: &str) -> Value {
    if [item::CATCHING_UP.name(), item::IN_CONTACT.name(), item::REPLICATING.name()].contains(&name) {
        return Vec::<u64>::from_text(text).into();
    }
    // Keep a cluster ID or a database name as text, even if it has only digits.
    if [item::CLUSTER.name(), item::DATABASES.name()].contains(&name) {
        return text.into();
    }
    u64::from_text(text).map_or_else(|| text.into(), Value::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(report: &[(&str, &str)], lag: u64) -> Member {
        let server = Server { id: 1, address: "a:1".to_owned(), role: Role::Voter };
        Member { lag: Some(lag), ..Member::new(server, Ok(report.iter().copied().collect())) }
    }

    #[test]
    fn a_spare_does_not_lag_since_it_gets_no_entries() {
        for (role, lag) in [(Role::Voter, Some(7)), (Role::StandBy, Some(7)), (Role::Spare, None)] {
            let mut member =
                Member { lag: None, ..member(&[("applied_index", "3"), ("problems", "behind")], 0) };
            member.server.role = role;
            member.compare(&Report::from_iter([("commit_index", "10")]));
            assert_eq!((member.lag, member.transient_problem().is_some()), (lag, lag.is_some()), "{role:?}");
        }
    }

    #[test]
    fn the_leader_judges_a_member_that_reports_nothing() {
        for (item, expected, serves) in [
            (
                ("member_problems", "1 lags\n2 silent"),
                "a:1 has not stored the leader's entries in time",
                true,
            ),
            (("member_problems", "1 silent"), "a:1 does not answer the leader", true),
            (("member_problems", "1 diverged entry 7 differs"), "nor votes: entry 7 differs", false),
        ] {
            let mut member = member(&[], 0);
            member.compare(&Report::from_iter([item]));
            let found: Vec<_> = member.problems().into_iter().chain(member.transient_problem()).collect();
            assert!(found.len() == 1 && found[0].ends_with(expected), "{found:?}");
            assert_eq!(member.serves(), serves);
        }
    }

    #[test]
    fn a_release_below_the_floor_is_named_with_the_remedy() {
        let floor = OLDEST_PEER_RELEASE;
        let problems = |release: u32| member(&[("id", "1"), ("release", &release.to_string())], 0).problems();
        let expected = |found: &str| {
            [format!(
                "a:1 runs an unsupported release: expected release {floor} or later, found {found}: upgrade that node"
            )]
        };
        assert_eq!(problems(floor - 1), expected(&format!("release {}", floor - 1)));
        assert_eq!(member(&[("id", "1")], 0).problems(), expected("one that reports no number"));
        assert_eq!([problems(floor), problems(floor + 100)].concat(), [""; 0]);
        assert_eq!(member(&[], 0).problems(), [""; 0], "a server of the C library tells nothing");
    }

    #[test]
    fn what_needs_care_is_named() {
        let fine = [("problems", "")];
        assert_eq!(member(&fine, LAG_MAX).problems(), [""; 0]);
        for (reported, lag, problem) in [
            (ProblemKind::Failed.into(), 0, "has given up"),
            (ProblemKind::LostEntries.with(60), 0, "has lost its log entries up to 60"),
            (Problem::of_disk_space(999, 1000).unwrap(), 0, "bytes free"),
            (
                Problem::of_disk_space(1_000_000_000, 9_000_000_000).unwrap(),
                0,
                "too little for the next snapshot",
            ),
            (ProblemKind::Damaged.with("app, page 3"), 0, "has a damaged database: app, page 3"),
            (ProblemKind::AwaitsRole.into(), LAG_MAX + 1, "behind"),
        ] {
            let found = member(&[("problems", &vec![reported].to_text())], lag).problems();
            assert!(found.len() == 1 && found[0].contains(problem), "{found:?}");
        }
        let mut joining = member(&fine, 0);
        joining.compare(&Report::from_iter([("member_problems", "1 catching_up")]));
        joining.lag = Some(LAG_MAX + 1);
        assert_eq!(joining.problems(), ["a:1 is getting the databases"]);
    }
}
