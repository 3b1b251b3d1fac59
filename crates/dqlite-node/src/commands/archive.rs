//! `archive`: stores every commit of a running cluster, until a signal.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{ArgAction, Args};
use dqlite_archive::{Archiver, ArchiverOptions, RestoreOrigin, RunsIn, forget_archive};
use dqlite_formats::protocol::report::item;
use dqlite_formats::settings::Unit;
use dqlite_wire::Cluster;

use crate::archive::{
    CACHE_MIB, INTERVAL, KEEP_FOR, Location, parse_interval, parse_keep_for, parse_recipients, write_log,
};
use crate::connect;
use crate::terminal::print;
use crate::terminal::signal::{self, SIGINT, SIGTERM};

/// How long the last commits may take to be stored after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to search for the leader at shutdown, to learn the index of the last commit.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the command checks whether the archiver has failed.
const CHECK: Duration = Duration::from_millis(500);

const UNARCHIVED: &str = "the last commits may not be in the archive yet";

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// A directory, or s3://BUCKET/PREFIX with the usual AWS_* variables
    #[arg(long, value_name = "LOCATION", required_unless_present = "forget")]
    to: Option<PathBuf>,
    /// Only tell the nodes that the cluster is no longer archived, or not to the location of --to, so that status stops
    /// expecting it
    #[arg(long)]
    forget: bool,
    /// The time within which a commit is stored
    #[arg(long, value_name = "DURATION", default_value = INTERVAL, value_parser = parse_interval)]
    interval: Duration,
    /// How far back every moment stays restorable, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = KEEP_FOR, value_parser = parse_keep_for)]
    keep_for: Duration,
    /// Encrypt for these public keys, which age-keygen makes, or off
    #[arg(long, value_name = "KEY,...")]
    recipient: Vec<String>,
    /// Read what the newest state needs from time to time, and replace a corrupt object with a new base
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    read_back: bool,
    /// Disk space in TMPDIR for recent pages (MiB, or as in 1G). A change to one of them is stored as a difference
    #[arg(long, value_name = "SIZE", default_value_t = CACHE_MIB, value_parser = |text: &str| Unit::Mib.parse_within(text, 0..=4096_u64))]
    cache: u64,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let to = match &options.to {
        Some(to) if !options.forget => to,
        _ => return forget(options),
    };
    let location = Location::parse(to)?;
    let cluster = options.cluster.cluster()?;
    // A limited certificate would leave the other databases out of the archive. Even with a second archiver, they would
    // lack some of their commits.
    ensure!(
        !options.cluster.is_limited()?,
        "expected a certificate for all databases, found that of a client"
    );
    let recipients = (!options.recipient.is_empty()).then(|| options.recipient.join(","));
    let allows_plaintext = recipients.as_deref() == Some("off");
    let public_keys = if allows_plaintext { None } else { recipients.as_deref() };
    let archiving = ArchiverOptions {
        location: Location::name(to),
        reads_back: options.read_back,
        interval: options.interval,
        keep_for: options.keep_for,
        keys: parse_recipients(public_keys).context("--recipient")?,
        allows_plaintext,
        secret_keys: None,
        identity: None,
        lineage: options.cluster.directory().and_then(RestoreOrigin::of_directory),
        journal: None,
        cache_directory: std::env::temp_dir(),
        cache_bytes: options.cache << 20,
    };
    let store = location.store()?;
    location.prepare()?;
    let (report, stops) = std::sync::mpsc::channel();
    // Without a receiver the archiver is stopping already.
    signal::watch(&[SIGTERM, SIGINT], move |_| _ = report.send(()))?;
    let archiver = Archiver::start(store, cluster.clone(), archiving, RunsIn::Command, write_log)?;
    while stops.recv_timeout(CHECK).is_err() {
        archiver.wait(Duration::ZERO).transpose()?;
    }
    let index = applied_index(&cluster);
    archiver.finish(index.unwrap_or(0), STOP_TIMEOUT).context(UNARCHIVED)?;
    ensure!(
        index.is_some() || archiver.has_begun(),
        "{UNARCHIVED}: archiving had not begun, and no node answers: run the archiver again while the cluster runs"
    );
    Ok(ExitCode::SUCCESS)
}

/// The applied index of the leader, or else of a given server. `None` if the cluster has stopped, or those nodes run
/// the C library.
fn applied_index(cluster: &Cluster) -> Option<u64> {
    let ask = |mut node: dqlite_wire::Connection| node.node_report().ok()?.get(item::APPLIED_INDEX);
    let of_given = || cluster.servers().iter().find_map(|address| ask(cluster.connect(address).ok()?));
    cluster.leader(LEADER_TIMEOUT).ok().and_then(ask).or_else(of_given)
}

fn forget(options: &Options) -> anyhow::Result<ExitCode> {
    let location = options.to.as_ref().map(Location::name);
    let which = location.as_ref().map(|it| format!(" in {it}")).unwrap_or_default();
    let errors: Vec<String> =
        forget_archive(&options.cluster.cluster()?, location).iter().map(ToString::to_string).collect();
    ensure!(errors.is_empty(), "some nodes may still expect an archive: {}", errors.join("; "));
    print(format_args!("the nodes expect no archive{which}, until an archiver runs again"))?;
    Ok(ExitCode::SUCCESS)
}
