//! Continuous backup: the command `archive`, and what it shares with the server's option.
//!
//! `hosted` is the archiver inside a server, `report` tells the nodes how current the archive is, `source` has the options
//! of the commands that read an archive, and `history` is one of those.

pub mod history;
pub mod hosted;
mod optional;
mod report;
pub mod source;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, value_parser};
use dqlite_archive::store::Directory;
use dqlite_archive::{Archiver, ArchiverOptions, Encrypt, Notice, Store};
use jiff::{Span, SpanRelativeTo};
use tokio::signal::unix::{SignalKind, signal};

use self::report::{Audience, Reporter};
use crate::connect;
use crate::serve::log;

const INTERVAL: &str = "1s";
const KEEP_FOR: &str = "7d";
const CACHE_MIB: u64 = 256;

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
    #[arg(long, value_name = "LOCATION")]
    to: PathBuf,
    /// The time within which a commit is stored
    #[arg(long, value_name = "DURATION", default_value = INTERVAL, value_parser = parse_interval)]
    interval: Duration,
    /// How far back every moment stays restorable, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = KEEP_FOR, value_parser = parse_keep_for)]
    keep_for: Duration,
    /// Encrypt for these public keys, which age-keygen makes
    #[arg(long, value_name = "KEY,...")]
    recipient: Vec<String>,
    /// Disk space in TMPDIR for recent pages. A change to one of them is stored as a difference
    #[arg(long, value_name = "MIB", default_value_t = CACHE_MIB, value_parser = value_parser!(u64).range(..=4096))]
    cache: u64,
}

/// Where an archive is.
enum Location<'a> {
    Directory(&'a Path),
    /// The bucket and the prefix.
    S3(&'a str),
}

impl<'a> Location<'a> {
    fn parse(text: &'a Path) -> anyhow::Result<Self> {
        match text.to_str().and_then(|text| text.split_once("://")) {
            Some(("s3", place)) => Ok(Self::S3(place)),
            None if !text.as_os_str().is_empty() => Ok(Self::Directory(text)),
            _ => bail!("a directory or s3://BUCKET/PREFIX expected, found '{}'", text.display()),
        }
    }

    /// The store, which is not touched yet.
    fn store(&self) -> anyhow::Result<Arc<dyn Store>> {
        match self {
            Self::Directory(path) => Ok(Arc::new(Directory::open(path))),
            Self::S3(place) => optional::open_s3(place),
        }
    }

    /// Creates a directory to write to.
    fn prepare(&self) -> anyhow::Result<()> {
        let Self::Directory(path) = self else { return Ok(()) };
        ensure!(
            !path.join("metadata1").exists(),
            "{}: a directory without a node's data expected",
            path.display()
        );
        Directory::prepare(path)
    }
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let (location, cluster) = (Location::parse(&options.to)?, options.cluster.cluster()?);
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
        fails_if_refused: true,
    };
    let store = location.store()?;
    location.prepare()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let [mut terminate, mut interrupt] = {
        let _context = runtime.enter();
        [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]
    };
    let archiver = Archiver::start(store, cluster.clone(), archiving, write_log)?;
    let reporter = Reporter::start(&archiver, cluster, Audience::Members)?;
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
    reporter.withdraw();
    Ok(ExitCode::SUCCESS)
}

fn stop(archiver: &Archiver, limit: Duration) -> anyhow::Result<()> {
    archiver.stop();
    let outcome = archiver.wait(limit).unwrap_or_else(|| Err(anyhow!("no answer in {} s", limit.as_secs())));
    outcome.context("the last commits may not be in the archive yet")
}

fn write_log(notice: Notice) {
    match notice {
        Notice::Info(text) => log::info(text),
        Notice::Warning(text) => log::warn(text),
    }
}

fn parse_recipients(list: Option<&str>) -> anyhow::Result<Option<Arc<dyn Encrypt>>> {
    list.map(optional::parse_recipients).transpose()
}

/// A number alone is seconds.
fn parse_interval(text: &str) -> anyhow::Result<Duration> {
    let duration =
        text.parse().ok().and_then(|it| Duration::try_from_secs_f64(it).ok()).or(parse_duration(text));
    let limits = Duration::from_millis(10)..=Duration::from_secs(3600);
    duration.filter(|it| limits.contains(it)).context("a duration from 10ms to 1h expected")
}

/// A number alone is refused: in the wrong unit it would delete backups.
fn parse_keep_for(text: &str) -> anyhow::Result<Duration> {
    let duration = parse_duration(text).filter(|it| it.as_secs() > 0);
    duration.context("a duration of at least 1s expected, with a unit up to weeks: 12h, 30d")
}

fn parse_duration(text: &str) -> Option<Duration> {
    text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{parse_interval, parse_keep_for};

    #[test]
    fn durations_have_units_and_limits() {
        let intervals = ["2", "0.5", "250ms", "1 minute", "0", "2h", "-1s", "nan"];
        let found = intervals.map(|text| parse_interval(text).map_or(0, |it| it.as_millis()));
        assert_eq!(found, [2000, 500, 250, 60_000, 0, 0, 0, 0]);
        let found = ["7d", "2 weeks", "90m", "7", "1 month", "0s", "1d ago"].map(parse_keep_for);
        assert_eq!(found.map(|it| it.map_or(0, |it| it.as_secs())), [604_800, 1_209_600, 5400, 0, 0, 0, 0]);
    }
}
