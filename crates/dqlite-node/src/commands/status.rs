//! Shows how the cluster is: its members, who leads, who lags, and whose disk is nearly full.

mod agreement;
mod archive;
mod expiry;
mod extensions;
mod member;
mod statements;
mod verification;

use std::io;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use dqlite_wire::{Cluster, FoundLeader, Role, Server};
use serde_json::json;

use crate::connect;
use crate::terminal::{print, print_lines, visible};
use archive::ArchiveState;
use member::Member;

/// Entries that a member may lack before that is a problem: more than are on their way under load.
const LAG_MAX: u64 = 10_000;

/// How long members may take to agree after a change, and the time between two looks.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const AGREEMENT_POLL: Duration = Duration::from_millis(100);

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

/// How the cluster is; the number is the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Healthy = 0,
    /// It serves, and something needs care.
    Degraded = 1,
    /// No leader or no majority was found, so nothing can be read or written.
    Down = 2,
}

struct Status {
    state: State,
    cluster: Option<String>,
    leader: Option<String>,
    members: Vec<Member>,
    archive: Option<ArchiveState>,
    problems: Vec<String>,
    /// All problems are differences between members.
    may_pass: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let status = match options.cluster.cluster() {
        Ok(cluster) => Status::ask(&cluster, options.cluster.patience()),
        // An expired certificate for example. As an error its exit status would say that the cluster serves.
        Err(error) => Status {
            state: State::Down,
            cluster: None,
            leader: None,
            members: Vec::new(),
            archive: None,
            problems: vec![format!("{error:#}")],
            may_pass: false,
        },
    };
    if options.json {
        status.print_json()?;
    } else {
        status.print()?;
    }
    Ok(ExitCode::from(status.state as u8))
}

impl Status {
    fn ask(cluster: &Cluster, patience: Duration) -> Self {
        let mut end = None;
        loop {
            let status = Self::ask_once(cluster, patience);
            if !status.may_pass
                || Instant::now() >= *end.get_or_insert_with(|| Instant::now() + AGREEMENT_TIMEOUT)
            {
                return status;
            }
            thread::park_timeout(AGREEMENT_POLL);
        }
    }

    fn ask_once(cluster: &Cluster, patience: Duration) -> Self {
        match cluster.find_leader(patience).and_then(|mut leader| Ok((leader.connection.servers()?, leader)))
        {
            Ok((servers, leader)) => Self::of(cluster, Some(leader), &servers),
            Err(error) => {
                // Any server that runs still knows the members.
                let known = cluster
                    .servers()
                    .iter()
                    .find_map(|address| cluster.connect(address).ok()?.servers().ok());
                let mut status = Self::of(cluster, None, &known.unwrap_or_default());
                status.problems.insert(0, format!("{:#}", connect::explain_search(error, patience)));
                status
            }
        }
    }

    /// Asks all members. The leader comes first: one that is asked later and has as many entries does not lag.
    fn of(cluster: &Cluster, leader: Option<FoundLeader>, servers: &[Server]) -> Self {
        let (leader, strangers) = leader.map_or((None, None), |it| (Some(it.connection), it.foreign));
        let address = leader.as_ref().map(|leader| leader.member_address().to_owned());
        let is_alias = leader.as_ref().is_some_and(|leader| leader.address() != leader.member_address());
        let is_leader = |server: &Server| Some(&server.address) == address.as_ref();
        let (first, others): (Vec<Server>, Vec<Server>) = servers.iter().cloned().partition(is_leader);
        let mut members = Vec::new();
        if let (Some(leader), Some(server)) = (leader, first.into_iter().next()) {
            members.push(Member::of(server, Ok(leader)));
        }
        let committed = members.first().and_then(|leader| leader.number("commit_index"));
        let catching_up = members.first().map(Member::catching_up).unwrap_or_default();
        let in_contact = members.first().map(Member::in_contact).unwrap_or_default();
        members.extend(thread::scope(|scope| {
            let ask = |server: Server| {
                scope.spawn(move || {
                    let connection = connect::member(cluster, servers, &server);
                    Member::of(server, connection)
                })
            };
            let asked: Vec<_> = others.into_iter().map(ask).collect();
            asked.into_iter().filter_map(|thread| thread.join().ok()).collect::<Vec<_>>()
        }));
        agreement::mark_foreign(&mut members);
        for member in &mut members {
            member.compare(committed);
            member.catches_up = catching_up.contains(&member.server.id);
        }
        let disagreements = if address.is_some() { agreement::disagreements(&members) } else { Vec::new() };
        let cluster_id = members.iter().find_map(Member::cluster).map(|cluster| cluster.id.to_string());
        members.sort_by(|a, b| (a.server.role, &a.server.address).cmp(&(b.server.role, &b.server.address)));
        let mut problems: Vec<String> = members.iter().flat_map(|member| member.problems(LAG_MAX)).collect();
        problems.extend(verification::problems(&members));
        problems.extend(statements::problems(&members));
        problems.extend(expiry::problems(&members));
        problems.extend(extensions::problems(&members, address.as_deref()));
        let archive = ArchiveState::of(&members, dqlite_wire::tls::now().try_into().unwrap_or(0));
        problems.extend(archive.as_ref().and_then(ArchiveState::problem));
        if members.iter().filter(|member| member.server.role == Role::Voter).count() == 2 {
            problems.push("two voters: the cluster stops if either fails; let another node join".to_owned());
        }
        // A given server that is no member may be what is left of an earlier cluster.
        problems.extend(
            strangers.filter(|_| members.iter().all(|it| it.foreign.is_none())).map(|it| it.to_string()),
        );
        let lost = address.as_ref().and_then(|leader| {
            let lost = agreement::lost_majority(&members, &[])?;
            // Where even the leader's own address is out of reach, as behind a forwarded port, only the leader can tell.
            let is_outside = is_alias && cluster.connect(leader).is_err();
            if is_outside { agreement::lost_majority(&members, &in_contact) } else { Some(lost) }
        });
        let is_down = address.is_none() || lost.is_some();
        let may_pass = !is_down && problems.is_empty() && !disagreements.is_empty();
        let problems: Vec<String> = lost.into_iter().chain(problems).chain(disagreements).collect();
        let state = match (is_down, problems.is_empty()) {
            (true, _) => State::Down,
            (false, false) => State::Degraded,
            (false, true) => State::Healthy,
        };
        Self { state, cluster: cluster_id, leader: address, members, archive, problems, may_pass }
    }

    fn print(&self) -> io::Result<()> {
        let head =
            ["ADDRESS", "ROLE", "STATE", "LAG", "VERSION", "SQLITE", "DATA", "FREE"].map(str::to_owned);
        let lines = self.members.iter().map(|member| member.cells(self.leader.as_deref()));
        let lines: Vec<_> = [head].into_iter().chain(lines).collect();
        let mut lines = expiry::with_column(lines, &self.members);
        let release =
            |member: &Member| member.number("release").map_or_else(|| "-".to_owned(), |it| it.to_string());
        let releases = ["RELEASE".to_owned()].into_iter().chain(self.members.iter().map(release));
        lines.iter_mut().zip(releases).for_each(|(line, cell)| line.push(cell));
        for line in &lines {
            let cells = line.iter().enumerate().map(|(column, cell)| {
                let width =
                    lines.iter().filter_map(|line| line.get(column)).map(String::len).max().unwrap_or(0);
                format!("{cell:width$}")
            });
            print(cells.collect::<Vec<_>>().join("  ").trim_end())?;
        }
        print("")?;
        self.archive.iter().flat_map(ArchiveState::lines).try_for_each(print)?;
        statements::slow(&self.members).into_iter().try_for_each(print)?;
        let problems: Vec<String> = self.problems.iter().map(visible).collect();
        match self.state {
            State::Healthy => print("healthy"),
            State::Degraded => print_lines(format_args!("degraded: {}", problems.join("\n          "))),
            State::Down => print_lines(format_args!("down: {}", problems.join("\n      "))),
        }
    }

    fn print_json(&self) -> io::Result<()> {
        let state = match self.state {
            State::Healthy => "healthy",
            State::Degraded => "degraded",
            State::Down => "down",
        };
        let members: Vec<_> = self.members.iter().map(Member::json).collect();
        let archive = self.archive.as_ref().map(ArchiveState::json);
        let status = json!({ "archive": archive, "state": state, "cluster": self.cluster, "leader": self.leader, "problems": self.problems, "slow_statements": statements::slow(&self.members), "members": members });
        print_lines(format_args!("{status:#}"))
    }
}

#[cfg(test)]
mod tests {
    use dqlite_wire::{Role, Server};

    use super::LAG_MAX;
    use super::member::Member;

    fn member(report: &[(&str, &str)], lag: u64) -> Member {
        let server = Server { id: 1, address: "a:1".to_owned(), role: Role::Voter };
        let report = report.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Member {
            server,
            answer: Ok(report),
            view: None,
            foreign: None,
            lag: Some(lag),
            catches_up: false,
            connections: Vec::new(),
        }
    }

    #[test]
    fn a_spare_does_not_lag_since_it_gets_no_entries() {
        for (role, lag) in [(Role::Voter, Some(7)), (Role::StandBy, Some(7)), (Role::Spare, None)] {
            let mut member = member(&[("applied_index", "3")], 0);
            member.server.role = role;
            member.compare(Some(10));
            assert_eq!(member.lag, lag, "{role:?}");
        }
    }

    #[test]
    fn what_needs_care_is_named() {
        let fine = [
            ("available", "1"),
            ("database_bytes", "9000000000"),
            ("snapshot_bytes_max", "1000"),
            ("free_bytes", "1000000000"),
        ];
        assert_eq!(member(&fine, LAG_MAX).problems(LAG_MAX), [""; 0]);
        assert_eq!(member(&[], 0).problems(LAG_MAX), [""; 0], "a server of the C library tells nothing");
        for (name, value, lag, problem) in [
            ("available", "0", 0, "has given up"),
            ("lost_index", "60", 0, "has lost its log entries up to 60"),
            ("free_bytes", "999", 0, "bytes free"),
            ("snapshot_bytes_max", "9000000000", 0, "too little for the next snapshot"),
            ("x", "y", LAG_MAX + 1, "behind"),
        ] {
            let mut report = fine.to_vec();
            report.retain(|(known, _)| *known != name);
            report.push((name, value));
            let found = member(&report, lag).problems(LAG_MAX);
            assert!(found.len() == 1 && found[0].contains(problem), "{found:?}");
        }
        let joining = Member { catches_up: true, ..member(&fine, LAG_MAX + 1) };
        assert_eq!(joining.problems(LAG_MAX), ["a:1 is getting the databases"]);
    }
}
