//! Shows how the cluster is: its members, who leads, who lags, and whose disk is nearly full.

mod agreement;
mod expiry;
mod extensions;
mod member;
mod statements;
mod survey;
mod unlisted;
mod verification;
mod witness;

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use dqlite_protocol::report::item;
use dqlite_wire::Cluster;
use serde_json::json;

use crate::archive::ArchiveState;
use crate::connect;
use crate::terminal::{print, print_lines, visible};
use member::Member;
use survey::Survey;

/// How long members may take to agree and catch up after a change, and the time between two looks.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(4);
const AGREEMENT_POLL: Duration = Duration::from_millis(200);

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
    archives: Vec<ArchiveState>,
    problems: Vec<String>,
    /// All problems may be gone in a moment.
    may_pass: bool,
    /// False if a path, a permission or a certificate kept the command from asking any node.
    was_asked: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let status = match options.cluster.cluster() {
        Ok(cluster) => Status::ask(&cluster, &options.cluster),
        // An expired certificate for example. As an error its exit status would say that the cluster serves.
        Err(error) => Status::unasked(&error),
    };
    if options.json {
        status.print_json()?;
    } else {
        status.print()?;
    }
    Ok(ExitCode::from(status.state as u8))
}

impl Status {
    fn ask(cluster: &Cluster, options: &connect::Options) -> Self {
        let mut end = None;
        loop {
            let status = Self::ask_once(cluster, options);
            if !status.may_pass
                || Instant::now() >= *end.get_or_insert_with(|| Instant::now() + AGREEMENT_TIMEOUT)
            {
                return status;
            }
            dqlite_wire::pause(AGREEMENT_POLL);
        }
    }

    fn unasked(error: &anyhow::Error) -> Self {
        Self {
            state: State::Down,
            cluster: None,
            leader: None,
            members: Vec::new(),
            archives: Vec::new(),
            problems: vec![format!("{error:#}")],
            may_pass: false,
            was_asked: false,
        }
    }

    fn ask_once(cluster: &Cluster, options: &connect::Options) -> Self {
        let (begun, patience) = (Instant::now(), options.patience());
        match cluster.find_leader(patience).and_then(|mut leader| Ok((leader.connection.servers()?, leader)))
        {
            Ok((servers, leader)) => {
                let mut survey = Survey::ask(cluster, options, Some(leader), &servers);
                // Only then: a dial to a machine that is off can delay a node's other dials.
                if survey.problems().is_empty() && survey.passing_problems().is_empty() {
                    survey.check_links();
                }
                let outage = witness::lost_majority(&mut survey.members, begun);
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
                let Some(leader) = witness::hidden_leader(&mut survey.members, begun) else {
                    return Self::of(survey, Some(format!("{:#}", connect::explain_search(error, patience))));
                };
                let mut status = Self::of(survey, None);
                status.problems.insert(0, format!("{leader} leads, but cannot be reached from here"));
                Self { leader: Some(leader), ..status }
            }
        }
    }

    /// `outage` says why the cluster is down, if it is.
    fn of(survey: Survey, outage: Option<String>) -> Self {
        let (lasting, passing, archives) = (survey.problems(), survey.passing_problems(), survey.archives());
        let state = match (&outage, lasting.is_empty() && passing.is_empty()) {
            (Some(_), _) => State::Down,
            (None, false) => State::Degraded,
            (None, true) => State::Healthy,
        };
        let may_pass = state == State::Degraded && lasting.is_empty();
        let Survey { leader, mut members, .. } = survey;
        let cluster = members.iter().find_map(Member::cluster).map(|cluster| cluster.id.to_string());
        members.sort_by(|a, b| (a.server.role, &a.server.address).cmp(&(b.server.role, &b.server.address)));
        let problems = outage.into_iter().chain(lasting).chain(passing).collect();
        Self { state, cluster, leader, members, archives, problems, may_pass, was_asked: true }
    }

    fn print(&self) -> io::Result<()> {
        let head =
            ["ADDRESS", "ROLE", "STATE", "LAG", "VERSION", "SQLITE", "DATA", "FREE"].map(str::to_owned);
        let lines = self.members.iter().map(|member| member.cells(self.leader.as_deref()));
        let lines: Vec<_> = [head].into_iter().chain(lines).collect();
        let mut lines = expiry::with_column(lines, &self.members);
        let release =
            |member: &Member| member.get(item::RELEASE).map_or_else(|| "-".to_owned(), |it| it.to_string());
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
        self.archives.iter().flat_map(|it| it.lines(self.archives.len() > 1)).try_for_each(print)?;
        statements::slow(&self.members).into_iter().try_for_each(print)?;
        let problems: Vec<String> = self.problems.iter().map(visible).collect();
        match self.state {
            State::Healthy => print("healthy"),
            State::Degraded => print_lines(format_args!("degraded: {}", problems.join("\n          "))),
            State::Down if !self.was_asked => {
                print(format_args!("unknown: the cluster could not be asked: {}", problems.concat()))
            }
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
        let archives: Vec<_> = self.archives.iter().map(ArchiveState::json).collect();
        let status = json!({ "archive": archives.first(), "archives": archives, "asked": self.was_asked, "state": state, "cluster": self.cluster, "leader": self.leader, "problems": self.problems, "slow_statements": statements::slow(&self.members), "members": members });
        print_lines(format_args!("{status:#}"))
    }
}
