//! Continuous backup: what the commands and the server share. `report` tells the nodes how current the archive is.

pub mod optional;
pub mod report;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use dqlite_archive::store::Directory;
use dqlite_archive::{Archiver, Encrypt, Notice, Store};
use jiff::{Span, SpanRelativeTo};

use crate::terminal::log;

pub const INTERVAL: &str = "1s";
pub const KEEP_FOR: &str = "7d";
pub const CACHE_MIB: u64 = 256;

/// Where an archive is.
pub enum Location<'a> {
    Directory(&'a Path),
    /// The bucket and the prefix.
    S3(&'a str),
}

impl<'a> Location<'a> {
    pub fn parse(text: &'a Path) -> anyhow::Result<Self> {
        match text.to_str().and_then(|text| text.split_once("://")) {
            Some(("s3", place)) => Ok(Self::S3(place)),
            None if !text.as_os_str().is_empty() => Ok(Self::Directory(text)),
            _ => bail!("a directory or s3://BUCKET/PREFIX expected, found '{}'", text.display()),
        }
    }

    /// The store, which is not touched yet.
    pub fn store(&self) -> anyhow::Result<Arc<dyn Store>> {
        match self {
            Self::Directory(path) => Ok(Arc::new(Directory::open(path))),
            Self::S3(place) => optional::open_s3(place),
        }
    }

    /// Creates a directory to write to.
    pub fn prepare(&self) -> anyhow::Result<()> {
        let Self::Directory(path) = self else { return Ok(()) };
        ensure!(
            !path.join("metadata1").exists(),
            "{}: a directory without a node's data expected",
            path.display()
        );
        Directory::prepare(path)
    }
}

pub fn stop(archiver: &Archiver, limit: Duration) -> anyhow::Result<()> {
    archiver.stop();
    let outcome = archiver.wait(limit).unwrap_or_else(|| Err(anyhow!("no answer in {} s", limit.as_secs())));
    outcome.context("the last commits may not be in the archive yet")
}

pub fn write_log(notice: Notice) {
    match notice {
        Notice::Info(text) => log::info(text),
        Notice::Warning(text) => log::warn(text),
    }
}

pub fn parse_recipients(list: Option<&str>) -> anyhow::Result<Option<Arc<dyn Encrypt>>> {
    list.map(optional::parse_recipients).transpose()
}

/// A number alone is seconds.
pub fn parse_interval(text: &str) -> anyhow::Result<Duration> {
    let duration =
        text.parse().ok().and_then(|it| Duration::try_from_secs_f64(it).ok()).or(parse_duration(text));
    let limits = Duration::from_millis(10)..=Duration::from_secs(3600);
    duration.filter(|it| limits.contains(it)).context("a duration from 10ms to 1h expected")
}

/// A number alone is refused: in the wrong unit it would delete backups.
pub fn parse_keep_for(text: &str) -> anyhow::Result<Duration> {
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
