//! The options of a node that a program embeds: its defaults, and the comparison with a node that runs already.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use dqlite_formats::settings::{ARCHIVE, PAGES};

use super::{Options, Plan};
use crate::archive::Location;
use crate::directory::EMBED;
use crate::files;
use crate::messages::log;
use crate::settings::addresses::{NO_ADDRESS, canonical};
use crate::settings::{KEPT, Settings};

/// A marker file in [`EMBED`]: the directory must get its data from peers or an archive. If peers may have begun to join
/// its node instead, the file may list them, one on each line.
const EXPECTS_DATA: &str = "expects-data";

impl Options {
    /// Runs the checks that do not need the directory. The paths become absolute, since the node may start much later.
    pub fn embedded(settings: Settings, config: Option<&Path>) -> anyhow::Result<Self> {
        let settings = absolute(settings.checked()?)?;
        let config = config.map(std::path::absolute).transpose()?;
        let options = Self { new_cluster: false, config, settings, is_embedded: true };
        options.given()?.options.check()?;
        Ok(options)
    }

    /// Checks that the given TLS files exist. The value of `key` is never shown, since it may be the key itself.
    pub fn check_files(&self) -> anyhow::Result<()> {
        for (name, path) in self.given()?.tls.paths() {
            let Some(path) = path else { continue };
            let is_shown = name != "key" && !path.to_string_lossy().contains('\n');
            let file = if is_shown { path.to_string_lossy() } else { "the file of that name".into() };
            path.metadata().with_context(|| format!("--{name}: cannot read {file}"))?;
        }
        Ok(())
    }

    pub fn set_directory(&mut self, directory: PathBuf) {
        self.settings.data = Some(directory);
    }

    /// The names of the given options for which the node that runs in `directory` has other values.
    pub fn differences(&self, directory: &Path) -> anyhow::Result<Vec<String>> {
        let kept = Settings::read(&directory.join(KEPT), true)?;
        let mut wanted = absolute(self.given()?)?.or(kept.clone());
        // Another path to the same archive is no difference.
        if let Some(stored) = kept.options.text(&ARCHIVE) {
            wanted.relocate(&ARCHIVE, |place| Location::is_same(place, stored).then(|| stored.into()));
        }
        let nodes = |of: &Settings| -> BTreeSet<String> {
            of.join.iter().chain(&of.peers).chain(&kept.address).map(|it| canonical(it)).collect()
        };
        let located = [
            ("address", wanted.address != kept.address),
            ("bind", wanted.bind != kept.bind),
            ("peers", nodes(&wanted) != nodes(&kept)),
            ("tls", wanted.tls != kept.tls),
        ];
        // In the stored form, each value has one spelling.
        let stored = [wanted.options.stored_lines()?, kept.options.stored_lines()?];
        let [ours, theirs] = stored.each_ref().map(|text| text.lines().collect::<BTreeSet<_>>());
        let keys = ours
            .symmetric_difference(&theirs)
            .filter_map(|line| line.split_once(" = ")?.0.rsplit(' ').next());
        let names: BTreeSet<_> = located.iter().filter(|it| it.1).map(|it| it.0).chain(keys).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn given(&self) -> anyhow::Result<Settings> {
        Ok(self.settings.clone().or(self.read_config()?.unwrap_or_default()))
    }
}

/// The options that an embedded node has unless it is given others.
pub(super) fn defaults() -> Settings {
    let mut settings = Settings::default();
    settings.options.set(&PAGES, "write");
    settings
}

pub(super) fn marker(directory: &Path) -> PathBuf {
    directory.join(EMBED).join(EXPECTS_DATA)
}

pub(super) fn expect_data(directory: &Path) -> anyhow::Result<()> {
    expect_peers(directory, &[])
}

pub(super) fn expect_peers(directory: &Path, peers: &[String]) -> anyhow::Result<()> {
    files::replace(&marker(directory), peers.join("\n").as_bytes(), 0o600)
}

/// Empty if there is no marker, or it belongs to another user.
pub(super) fn expected_peers(directory: &Path) -> Vec<String> {
    fs::read_to_string(marker(directory)).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Options that are stored ahead of a restart, since other processes write as soon as the library runs. Dropping this
/// brings the earlier ones back.
pub(super) struct EarlyOptions(Option<(PathBuf, Vec<u8>)>);

impl EarlyOptions {
    /// Stores the options only for an embedded node, whose host knows that no other node runs in the directory.
    pub(super) fn store(plan: &Plan) -> Self {
        let path = plan.directory.join(KEPT);
        let before = fs::read(&path).ok();
        // A node must start on a full disk. Once it runs, it reports the failure and retries.
        let is_stored =
            plan.is_embedded && !plan.start.is_first() && plan.settings.keep(&plan.directory).is_ok();
        match before {
            Some(before) if is_stored => Self(Some((path, before))),
            _ => Self(None),
        }
    }

    pub(super) fn confirm(mut self) {
        self.0 = None;
    }
}

impl Drop for EarlyOptions {
    fn drop(&mut self) {
        if let Some((path, before)) = &self.0 {
            // Ignore a failure here: the error that aborted the start is more useful.
            let _ = files::replace(path, before, 0o600);
        }
    }
}

/// Warns if root creates a node in another user's directory. This is not an error, because root in a container often
/// gets a mounted directory of another user.
pub(super) fn warn_root(directory: &Path) -> anyhow::Result<()> {
    let place = directory.display();
    let owner = directory.metadata()?.uid();
    if owner != 0 && rustix::process::geteuid().is_root() {
        log::warn(format_args!("{place} belongs to user {owner}, who cannot open a node that root creates"));
    }
    Ok(())
}

fn absolute(mut settings: Settings) -> anyhow::Result<Settings> {
    settings.address = settings.address.map(|it| if it == "off" { NO_ADDRESS.to_owned() } else { it });
    settings.tls.make_absolute()?;
    if let Some(text) = settings.options.text(&ARCHIVE).filter(|it| *it != "off")
        && let Ok(Location::Directory(path)) = Location::parse(text.as_ref())
        && let Some(path) = std::path::absolute(path)?.to_str()
    {
        settings.relative_archive = Some(PathBuf::from(text)).filter(|it| it.is_relative());
        settings.options.set(&ARCHIVE, path);
    }
    Ok(settings)
}
