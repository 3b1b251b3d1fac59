//! Shows what a node's clients run now, and which statements have cost the most.

#[cfg(feature = "screen")]
mod screen;
mod tables;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use dqlite_formats::protocol::activity::{
    ActiveConnection, Activity, LargeTransaction, StatementTotals, WITH_STATEMENTS,
};
use dqlite_wire::{Cluster, Connection};
use serde_json::{Value, json};

use crate::connect;
use crate::terminal::{print, print_lines};
use tables::Column;

/// The default number of statements in a printed table.
const PRINTED: usize = 20;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Show this node instead of the leader, as for follower reads or a former leader's statistics
    #[arg(long, value_name = "HOST:PORT")]
    node: Option<String>,
    /// The column by which statements are sorted
    #[arg(long, value_name = "COLUMN", default_value = "total")]
    sort: Column,
    /// Print once, with this many statements; by default a printed table has 20, and --json has all
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Print once, even on a terminal
    #[arg(long)]
    once: bool,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

/// One node's activity at one moment.
struct Sample {
    node: String,
    activity: Activity,
}

/// Takes samples from the chosen node, or from whichever leads.
struct Sampler {
    cluster: Cluster,
    patience: Duration,
    node: Option<String>,
    connection: Option<Connection>,
}

impl Sampler {
    fn sample(&mut self) -> anyhow::Result<Sample> {
        let is_wanted = |mut it: Connection| {
            (self.node.is_some() || it.leader().ok()??.1 == it.member_address()).then_some(it)
        };
        let mut connection = self.connection.take().and_then(is_wanted).map_or_else(|| self.connect(), Ok)?;
        let node = connection.member_address().to_owned();
        let activity = connection
            .activity(WITH_STATEMENTS)
            .with_context(|| format!("cannot list the statements of {node}"))?;
        self.connection = Some(connection);
        Ok(Sample { node, activity })
    }

    fn connect(&self) -> anyhow::Result<Connection> {
        let mut connection = match &self.node {
            Some(address) => self.cluster.connect(address)?,
            None => connect::leader(&self.cluster, self.patience)?,
        };
        ensure!(
            connection.offers_activity()?,
            "{} runs the C library, which does not report statements: upgrade that node",
            connection.address()
        );
        Ok(connection)
    }
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let cluster = options.cluster.cluster()?;
    let patience = options.cluster.patience();
    let mut sampler = Sampler { cluster, patience, node: options.node.clone(), connection: None };
    let mut sample = sampler.sample()?;
    if !options.once && !options.json && options.limit.is_none() {
        #[cfg(feature = "screen")]
        if screen::is_available() {
            return screen::run(sampler, sample, options.sort).map(|()| ExitCode::SUCCESS);
        }
    }
    let summary = tables::summary(&sample, options.sort);
    options.sort.sort(&mut sample.activity.statements);
    sample.activity.statements.truncate(options.limit.unwrap_or(if options.json {
        usize::MAX
    } else {
        PRINTED
    }));
    if options.json {
        print_lines(format_args!("{:#}", sample_json(&sample)))?;
    } else {
        let Activity { connections, statements, .. } = &sample.activity;
        let parts =
            [vec![summary], tables::connections(connections), tables::statements(statements, &Column::ALL)];
        parts.join(&String::new()).into_iter().try_for_each(print)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn sample_json(Sample { node, activity }: &Sample) -> Value {
    json!({
        "node": node,
        "statistics": activity.has_statistics,
        "connections": activity.connections.iter().map(connection_json).collect::<Value>(),
        "connections_omitted": activity.connections_omitted,
        "statements": activity.statements.iter().map(statement_json).collect::<Value>(),
        "statements_dropped": activity.statements_dropped,
        "large_transactions": activity.large.iter().map(large_json).collect::<Value>(),
    })
}

fn large_json(LargeTransaction { database, changed, stored }: &LargeTransaction) -> Value {
    json!({ "database": String::from_utf8_lossy(database), "changed_bytes": changed, "stored_bytes": stored })
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

fn connection_json(it: &ActiveConnection) -> Value {
    json!({
        "id": it.id,
        "database": String::from_utf8_lossy(&it.database),
        "state": it.state.name(),
        "age_seconds": seconds(it.age_ns),
        "transaction_seconds": it.transaction_ns.map(seconds),
        "holds_lock": it.lock_ns.is_some(),
        "lock_seconds": it.lock_ns.map(seconds),
        "blocking_seconds": it.blocking_ns.map(seconds),
        "sql": (!it.sql.is_empty()).then_some(&it.sql),
        "lock_sql": (!it.lock_sql.is_empty()).then_some(&it.lock_sql),
        "process": (!it.process.is_empty()).then_some(&it.process),
    })
}

fn statement_json(StatementTotals { database, sql, totals }: &StatementTotals) -> Value {
    json!({
        "database": String::from_utf8_lossy(database),
        "sql": sql,
        "calls": totals.calls,
        "total_seconds": seconds(totals.total_ns),
        "mean_seconds": seconds(Column::Mean.value(totals)),
        "max_seconds": seconds(totals.max_ns),
        "rows": totals.rows,
        "lock_wait_seconds": seconds(totals.lock_wait_ns),
        "lock_held_seconds": seconds(totals.lock_held_ns),
        "conflicts": totals.conflicts,
        "errors": totals.errors,
        "pages_written": totals.pages_written,
        "full_scan_steps": totals.full_scan_steps,
        "sorts": totals.sorts,
        "auto_index_rows": totals.auto_index_rows,
    })
}
