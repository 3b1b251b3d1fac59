//! Shows the cluster's health: its members, the leader, replication lag and free disk space.

use std::io;
use std::process::ExitCode;

use clap::Args;
use dqlite_formats::protocol::report::item;
use dqlite_server::health::{Member, State, Status, expiry, slow_disks, statements};
use serde_json::json;

use crate::archive::ArchiveState;
use crate::connect;
use crate::terminal::{print, print_lines, table, visible};

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let status = match options.cluster.cluster() {
        Ok(cluster) => Status::ask(&cluster, &options.cluster.for_health()),
        // For example, an expired certificate. Returning the error would exit with 1, which means degraded but serving.
        Err(error) => Status::unasked(&error),
    };
    if options.json {
        print_json(&status)?;
    } else {
        print_table(&status)?;
    }
    Ok(ExitCode::from(status.state as u8))
}

fn print_table(status: &Status) -> io::Result<()> {
    let head = ["ADDRESS", "ROLE", "STATE", "LAG", "VERSION", "SQLITE", "DATA", "FREE"].map(str::to_owned);
    let lines = status.members.iter().map(|member| member.cells(status.leader.as_deref()));
    let lines: Vec<_> = [head].into_iter().chain(lines).collect();
    let mut lines = expiry::with_column(lines, &status.members);
    let release =
        |member: &Member| member.get(item::RELEASE).map_or_else(|| "-".to_owned(), |it| it.to_string());
    let releases = ["RELEASE".to_owned()].into_iter().chain(status.members.iter().map(release));
    lines.iter_mut().zip(releases).for_each(|(line, cell)| line.push(cell));
    table::lines(&lines, 0).into_iter().try_for_each(print)?;
    print("")?;
    status.archives.iter().flat_map(|it| it.lines(status.archives.len() > 1)).try_for_each(print)?;
    statements::slow(&status.members).into_iter().try_for_each(print)?;
    slow_disks::lines(&status.members).into_iter().try_for_each(print)?;
    let problems: Vec<String> = status.problems.iter().map(visible).collect();
    match status.state {
        State::Healthy => print("healthy"),
        State::Degraded => print_lines(format_args!("degraded: {}", problems.join("\n          "))),
        State::Down if !status.was_asked => {
            print(format_args!("unknown: the cluster could not be asked: {}", problems.concat()))
        }
        State::Down => print_lines(format_args!("down: {}", problems.join("\n      "))),
    }
}

fn print_json(status: &Status) -> io::Result<()> {
    let state = match status.state {
        State::Healthy => "healthy",
        State::Degraded => "degraded",
        State::Down => "down",
    };
    let members: Vec<_> = status.members.iter().map(Member::json).collect();
    let archives: Vec<_> = status.archives.iter().map(ArchiveState::json).collect();
    let object = json!({ "archive": archives.first(), "archives": archives, "asked": status.was_asked, "state": state, "cluster": status.cluster, "leader": status.leader, "problems": status.problems, "slow_statements": statements::slow(&status.members), "slow_disks": slow_disks::lines(&status.members), "members": members });
    print_lines(format_args!("{object:#}"))
}
