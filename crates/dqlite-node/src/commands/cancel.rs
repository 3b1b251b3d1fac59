//! Stops the statement of a client's connection, and rolls its transaction back.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, bail};
use clap::Args;
use dqlite_formats::protocol::activity::CancelOutcome;
use dqlite_wire::Connection;

use crate::connect;
use crate::terminal::print;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// The connection's ID, as top, status and the log show it
    #[arg(value_name = "ID")]
    id: u64,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let id = options.id;
    let cluster = options.cluster.cluster()?;
    let patience = options.cluster.patience();
    let mut leader = connect::leader(&cluster, patience)?;
    let servers = leader.servers()?;
    let address = leader.member_address().to_owned();
    // Followers serve reads too.
    let followers =
        servers.iter().filter(|it| it.address != address).map(|it| connect::member(&cluster, &servers, it));
    let mut unasked = Vec::new();
    for member in std::iter::once(Ok(leader)).chain(followers) {
        match member.and_then(|mut member| Ok((member.offers_activity()?, member))) {
            Ok((true, mut member)) => {
                if let Some(outcome) = cancel(&mut member, options)? {
                    print(format_args!("connection {id}: {}", describe(outcome)))?;
                    return Ok(ExitCode::SUCCESS);
                }
            }
            Ok((false, member)) => {
                unasked.push(format!("; {} runs the C library, which cannot cancel", member.address()));
            }
            Err(error) => unasked.push(format!("; not asked: {error}")),
        }
    }
    bail!("no connection has the ID {id}: dqlite-node top lists the current ones{}", unasked.concat())
}

fn cancel(member: &mut Connection, options: &Options) -> anyhow::Result<Option<CancelOutcome>> {
    let deadline = Instant::now().checked_add(options.cluster.patience()).context("--timeout is too long")?;
    member.cancel(options.id, deadline).map_err(|error| {
        let what = if error.is_in_doubt() {
            format!(
                "the cancellation of connection {} may still take effect: see dqlite-node top",
                options.id
            )
        } else {
            format!("cannot cancel connection {}", options.id)
        };
        anyhow::Error::from(error).context(what)
    })
}

fn describe(outcome: CancelOutcome) -> String {
    let facts = [
        (outcome.reached_commit, "too late for a commit, which was not undone"),
        (outcome.stopped, "statement stopped"),
        (outcome.rolled_back, "open transaction rolled back"),
        (outcome.closed, "its database is already closed"),
    ];
    let facts: Vec<_> = facts.into_iter().filter_map(|(holds, text)| holds.then_some(text)).collect();
    if facts.is_empty() { "no statement or transaction to cancel".to_owned() } else { facts.join("; ") }
}
