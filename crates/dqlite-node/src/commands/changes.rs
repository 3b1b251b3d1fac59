//! The change feed: prints the rows that each commit changes, from a running cluster or from an archive.
//!
//! Both sources produce follow events, which update a local replica. `feed` compares the replica's states before and
//! after each entry. A position is printed only once it is in the replica's journal, so a later run can rewind to it.

mod archived;
mod backlog;
mod feed;
mod json;
mod live;
mod state;

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use dqlite_formats::settings::Unit;
use dqlite_wire::follow::Position;

use crate::sources::archive::{Access, parse_time};
use crate::terminal::print_error;
use crate::{connect, sqlite};

/// The exit status for a position that the feed cannot resume from.
const POSITION_LOST: u8 = 3;

#[derive(Args)]
#[group(skip)]
#[command(mut_arg("servers", |servers| servers.required_unless_present("from")))]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Read an archive instead of the cluster: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["servers", "config", "data"], requires = "start")]
    from: Option<String>,
    #[command(flatten)]
    access: Access,
    /// With --from: start after this time, such as "2026-01-31 14:02" or "10 minutes ago"
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "start", conflicts_with_all = ["servers", "config", "data"])]
    since: Option<u64>,
    /// With --from: stop at this time instead of the newest commit
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["servers", "config", "data"])]
    until: Option<u64>,
    #[command(flatten)]
    consumer: Consumer,
}

/// What is printed, and where the local copy is.
#[derive(Args, Clone)]
#[group(skip)]
struct Consumer {
    /// The directory for a local copy of the database, which --after needs. One for each consumer
    #[arg(long, value_name = "DIR", required_unless_present = "from")]
    state: Option<PathBuf>,
    /// Resume after the commit with this position; exit status 3 if that is no longer possible
    #[arg(long, value_name = "POSITION", group = "start")]
    after: Option<Position>,
    /// First print the schema and the existing rows, as one commit
    #[arg(long, conflicts_with = "after")]
    initial: bool,
    /// Start at the present although --state was used before, and so skip the commits since then
    #[arg(long, conflicts_with_all = ["after", "initial", "from"])]
    from_now: bool,
    /// Print only this table; may be repeated
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    /// Print one line for each commit, with counts instead of rows
    #[arg(long)]
    summary: bool,
    /// Print integers of 2^53 and beyond as {"integer":"DIGITS"}: JavaScript and jq would round them
    #[arg(long)]
    safe_integers: bool,
    /// How much of the newest changes the local copy keeps at least, to step back to --after (MiB, or as in 1G)
    #[arg(long, value_name = "SIZE", default_value_t = 256, value_parser = |text: &str| Unit::Mib.parse_within(text, 1..=u32::MAX))]
    journal: u32,
    /// The database to follow
    database: String,
}

/// Why the feed cannot continue from the consumer's position without skipping changes.
#[derive(Debug)]
struct PositionLost(String);

impl fmt::Display for PositionLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; start again with --initial, unless an archive has the position", self.0)
    }
}

impl std::error::Error for PositionLost {}

/// A failure to write to the standard output.
#[derive(Debug)]
struct OutputFailed(io::Error);

impl fmt::Display for OutputFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot write to the standard output: {}", self.0)
    }
}

impl std::error::Error for OutputFailed {}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    dqlite_wire::check_name(options.consumer.database.as_bytes())?;
    anyhow::ensure!(
        options.from.is_some() || !options.access.is_given(),
        "--identity and --timeline require --from"
    );
    let outcome = match &options.from {
        Some(location) => archived::print(options, location),
        None => sqlite::with_deep_stack(&|| live::print(&options.cluster, &options.consumer)),
    };
    let Err(error) = outcome else { return Ok(ExitCode::SUCCESS) };
    if error.is::<PositionLost>() {
        print_error(format_args!("dqlite-node: {error:#}"));
        return Ok(POSITION_LOST.into());
    }
    match error.downcast_ref() {
        Some(OutputFailed(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        _ => Err(error),
    }
}
