//! `archive`: stores every commit of a running cluster, until a signal.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use dqlite_archive::{Archiver, ArchiverOptions, Host, forget_archive};
use dqlite_settings::Unit;
use tokio::signal::unix::{SignalKind, signal};

use crate::archive::{
    CACHE_MIB, INTERVAL, KEEP_FOR, Location, parse_interval, parse_keep_for, parse_recipients, stop,
    write_log,
};
use crate::connect;
use crate::terminal::print;

/// How long the last commits may take to be stored after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the command checks whether the archiver has failed.
const CHECK: Duration = Duration::from_millis(500);

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// A directory, or s3://BUCKET/PREFIX with the usual AWS_* variables
    #[arg(long, value_name = "LOCATION", required_unless_present = "forget")]
    to: Option<PathBuf>,
    /// Only tell the nodes that the cluster is no longer archived, so that status stops expecting it
    #[arg(long, conflicts_with = "to")]
    forget: bool,
    /// The time within which a commit is stored
    #[arg(long, value_name = "DURATION", default_value = INTERVAL, value_parser = parse_interval)]
    interval: Duration,
    /// How far back every moment stays restorable, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = KEEP_FOR, value_parser = parse_keep_for)]
    keep_for: Duration,
    /// Encrypt for these public keys, which age-keygen makes
    #[arg(long, value_name = "KEY,...")]
    recipient: Vec<String>,
    /// Disk space in TMPDIR for recent pages (MiB, or as in 1G). A change to one of them is stored as a difference
    #[arg(long, value_name = "SIZE", default_value_t = CACHE_MIB, value_parser = |text: &str| Unit::Mib.parse_within(text, 0..=4096_u64))]
    cache: u64,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let Some(to) = &options.to else { return forget(options) };
    let (location, cluster) = (Location::parse(to)?, options.cluster.cluster()?);
    // The other databases would be missing, and with a second archiver they would lack some of their commits.
    ensure!(
        !options.cluster.is_limited()?,
        "a certificate for all databases expected, found that of a client"
    );
    let recipients = (!options.recipient.is_empty()).then(|| options.recipient.join(","));
    let archiving = ArchiverOptions {
        interval: options.interval,
        keep_for: options.keep_for,
        keys: parse_recipients(recipients.as_deref()).context("--recipient")?,
        cache_directory: std::env::temp_dir(),
        cache_bytes: options.cache << 20,
    };
    let store = location.store()?;
    location.prepare()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let [mut terminate, mut interrupt] = {
        let _context = runtime.enter();
        [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]
    };
    let archiver = Archiver::start(store, cluster, archiving, Host::Command, write_log)?;
    // Only the wait is asynchronous: an S3 store has a runtime of its own, which must not end within another.
    runtime.block_on(async {
        loop {
            tokio::select! {
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
                () = tokio::time::sleep(CHECK) => archiver.wait(Duration::ZERO).transpose()?,
            };
        }
        anyhow::Ok(())
    })?;
    stop(&archiver, STOP_TIMEOUT)?;
    Ok(ExitCode::SUCCESS)
}

fn forget(options: &Options) -> anyhow::Result<ExitCode> {
    let errors: Vec<String> =
        forget_archive(&options.cluster.cluster()?).iter().map(ToString::to_string).collect();
    ensure!(errors.is_empty(), "some nodes may still expect an archive: {}", errors.join("; "));
    print("the nodes expect no archive, until an archiver runs again")?;
    Ok(ExitCode::SUCCESS)
}
