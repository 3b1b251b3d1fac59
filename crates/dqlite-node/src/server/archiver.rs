//! The archiver inside a server. All nodes run one: the leader's writes, and the others stand by.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use dqlite_archive::{Archiver, ArchiverOptions, Host, Store, forget_archive};
use dqlite_settings::{ARCHIVE, ARCHIVE_INTERVAL, ARCHIVE_KEEP_FOR, ARCHIVE_RECIPIENT};
use dqlite_wire::Cluster;

use super::Start;
use crate::archive::{
    self, CACHE_MIB, INTERVAL, KEEP_FOR, Location, parse_interval, parse_keep_for, parse_recipients,
};
use crate::settings::Settings;
use crate::terminal::log;

/// The value that takes a kept option back.
const OFF: &str = "off";

/// How long the archiver may delay the end of its node. Another node, or the next start, stores the rest.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// An archiver whose options are checked.
#[derive(Clone)]
pub struct ArchivePlan {
    location: String,
    store: Arc<dyn Store>,
    options: ArchiverOptions,
}

impl ArchivePlan {
    /// `None` without `--archive`. A directory is made absolute in `settings`, which are kept for later starts.
    pub fn new(
        settings: &mut Settings,
        data: &Path,
        start: &Start,
        notes: &mut Vec<String>,
    ) -> anyhow::Result<Option<Self>> {
        let text = |setting| settings.options.text(setting).map(str::to_owned);
        let options = ArchiverOptions {
            interval: parse_interval(text(&ARCHIVE_INTERVAL).as_deref().unwrap_or(INTERVAL))
                .context("--archive-interval")?,
            keep_for: parse_keep_for(text(&ARCHIVE_KEEP_FOR).as_deref().unwrap_or(KEEP_FOR))
                .context("--archive-keep-for")?,
            keys: parse_recipients(text(&ARCHIVE_RECIPIENT).as_deref().filter(|it| *it != OFF))
                .context("--archive-recipient")?,
            cache_directory: data.to_owned(),
            cache_bytes: CACHE_MIB << 20,
        };
        let Some(mut location) = text(&ARCHIVE).filter(|it| it != OFF) else { return Ok(None) };
        // Release 4 served with such a location, so it must not stop an upgrade.
        if let (Start::Again, Some(mistake)) = (start, Location::mistake(&location)) {
            notes.push(format!(
                "--archive: this node archives nothing, since '{location}' does not exist and {mistake}: give \
                 s3://BUCKET/PREFIX or an existing directory"
            ));
            return Ok(None);
        }
        if let Location::Directory(path) = Location::parse(location.as_ref()).context("--archive")? {
            let path = std::path::absolute(path)?;
            let is_inside = path.starts_with(std::path::absolute(data)?);
            ensure!(
                !is_inside,
                "--archive: a directory outside the data directory expected, found {location}"
            );
            location = path.to_str().context("--archive: a path in UTF-8 expected")?.to_owned();
            settings.options.set(&ARCHIVE, location.as_str());
        }
        let store = Location::parse(location.as_ref())?
            .store()
            .context("--archive, which `--archive off` takes back")?;
        Ok(Some(Self { location, store, options }))
    }

    /// Starts the archiver. `own` is the cluster with this node as its only known server.
    pub fn start(&self, own: Cluster, id: u64) -> anyhow::Result<HostedArchiver> {
        // A store that is down must not keep the node from serving.
        if let Err(error) = Location::parse(self.location.as_ref())?.prepare() {
            log::warn(format_args!("--archive: {error:#}"));
        }
        let archiver = Archiver::start(
            Arc::clone(&self.store),
            own,
            self.options.clone(),
            Host::Node(id),
            archive::write_log,
        )?;
        Ok(HostedArchiver { archiver })
    }
}

/// Whether this start takes a kept `--archive` back.
pub fn is_turned_off(settings: &Settings, kept: &Settings) -> bool {
    settings.options.text(&ARCHIVE) == Some(OFF) && kept.options.text(&ARCHIVE).is_some_and(|it| it != OFF)
}

/// Tells the members that no archive is expected. An archiver that still runs tells them otherwise within seconds.
pub fn forget(own: Cluster) -> std::io::Result<()> {
    let tell = move || {
        for error in forget_archive(&own) {
            log::info(format_args!("a member may still expect an archive: {error}"));
        }
    };
    std::thread::Builder::new().name("archive-forget".to_owned()).spawn(tell).map(drop)
}

pub struct HostedArchiver {
    archiver: Archiver,
}

impl HostedArchiver {
    /// Stores what has been committed so far.
    pub fn stop(self) {
        if let Err(error) = archive::stop(&self.archiver, STOP_TIMEOUT) {
            log::warn(format_args!("{error:#}"));
        }
    }
}
