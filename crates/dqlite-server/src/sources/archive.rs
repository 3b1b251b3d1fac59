//! An archive as the source of a command: how to open it, and which moment to take.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use dqlite_archive::replica::DatabaseFiles;
use dqlite_archive::{Archive, Moment, Place, Replay, Target, Timeline};

use crate::archive::{Location, optional};
use crate::messages::progress::Progress;

#[derive(Args, Clone)]
#[group(skip)]
pub struct Access {
    /// The file with the secret key of an encrypted archive, as age-keygen writes it
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The cluster to take, if the archive has several; dqlite-node history lists them
    #[arg(long, value_name = "ID", value_parser = parse_timeline)]
    timeline: Option<u64>,
}

impl Access {
    pub fn open(&self, location: impl AsRef<Path>) -> anyhow::Result<Archive> {
        let keys = self.identity.as_deref().map(optional::read_identities).transpose()?;
        Archive::open(Location::parse(location.as_ref())?.patient_store()?, keys, self.timeline)
    }

    /// The absolute path of the secret key's file, so that it works in a command from any directory.
    pub fn identity_path(&self) -> Option<String> {
        Some(std::path::absolute(self.identity.as_ref()?).ok()?.to_str()?.to_owned())
    }

    pub fn has_timeline(&self) -> bool {
        self.timeline.is_some()
    }

    /// Whether any of the options is given.
    pub fn is_given(&self) -> bool {
        self.identity.is_some() || self.timeline.is_some()
    }
}

/// The moment to restore; without any option, the newest.
#[derive(Args, Clone)]
#[group(id = "moment", multiple = false, requires = "from")]
pub struct Choice {
    /// Take the archive's state at this time: RFC 3339, "2026-01-31 14:02", 14:02 or "10 minutes ago"
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Option<Target>,
    /// Stop after this log entry instead of the last one
    #[arg(long, value_name = "POSITION")]
    position: Option<Place>,
    /// Stop before this log entry, such as a mistake that dqlite-node changes shows
    #[arg(long, value_name = "POSITION")]
    before: Option<Place>,
}

impl Choice {
    pub fn target(&self) -> Target {
        let given = self.at.or(self.position.map(Target::At));
        given.or(self.before.map(Target::Before)).unwrap_or(Target::Newest)
    }
}

/// Whether the location is an archive, rather than the directory of a node.
pub fn is_archive(location: &Path) -> bool {
    match Location::parse(location) {
        Ok(directory @ Location::Directory(_)) => {
            directory.store().and_then(|store| dqlite_archive::is_archive(store.as_ref())).unwrap_or(false)
        }
        _ => true,
    }
}

/// Parses a time into microseconds since 1970.
pub fn parse_time(text: &str) -> anyhow::Result<u64> {
    // Without the check, a misspelt zone would be UTC.
    if let Some(zone) = std::env::var_os("TZ").filter(|zone| !zone.is_empty()) {
        jiff::tz::TimeZone::try_system()
            .ok()
            .with_context(|| format!("TZ: expected a time zone, found {}", zone.display()))?;
    }
    dqlite_archive::time::parse(text, &jiff::ZonedDateTime::now())
}

/// An archive always lags behind the present, so `now` means its newest state.
fn parse_moment(text: &str) -> anyhow::Result<Target> {
    if text.trim().eq_ignore_ascii_case("now") {
        Ok(Target::Newest)
    } else {
        parse_time(text).map(Target::Time)
    }
}

pub fn parse_timeline(text: &str) -> anyhow::Result<u64> {
    u64::from_str_radix(text, 16).ok().context("expected 16 hexadecimal digits")
}

/// Writes one database or all into `directory`, as they were at the target.
pub fn replay(
    archive: &Archive,
    (target, database): (Target, Option<&[u8]>),
    directory: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<(DatabaseFiles, Moment)> {
    let (files, replay) = run_replay(archive, (target, database), directory, progress)?;
    Ok((files, finish_replay(archive, target, &replay, progress)?))
}

/// The first half of [`replay`].
pub(super) fn run_replay(
    archive: &Archive,
    (target, database): (Target, Option<&[u8]>),
    directory: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<(DatabaseFiles, Replay)> {
    let mut replay = archive.replay(target, database)?;
    let cannot_write = || format!("{}: cannot write there", directory.display());
    let mut files = DatabaseFiles::open(directory).with_context(cannot_write)?;
    progress.stage("replaying", Some(replay.progress().1));
    let mut shown = 0;
    while let Some(event) = replay.next_event(&files)? {
        files.apply(&event).with_context(cannot_write)?;
        let done = replay.progress().0;
        if done > shown {
            progress.add(done - std::mem::replace(&mut shown, done));
        }
    }
    files.verify()?;
    Ok((files, replay))
}

/// Returns the moment that a replay has reached. Fails if that may not be the state that was asked for.
pub(super) fn finish_replay(
    archive: &Archive,
    target: Target,
    replay: &Replay,
    progress: &dyn Progress,
) -> anyhow::Result<Moment> {
    let moment = replay.moment().context("the archive has no copy")?;
    check_timeline(archive, target, replay.timeline())?;
    let doubts = replay.doubts();
    ensure!(
        doubts.is_empty(),
        "{target} is uncertain, since {}. Give a position instead: --position {} has the commits that are dated up to that \
         time, and dqlite-node changes --from lists those after it",
        doubts.join("; and "),
        moment.position
    );
    replay
        .bypassed()
        .iter()
        .for_each(|damage| progress.note(format_args!("warning: {damage}; an older copy was used")));
    let count = archive.timelines().len();
    let id = replay.timeline();
    let others: Vec<String> =
        archive.alternatives(target, id).iter().map(|id| format!("{id:016x}")).collect();
    if !others.is_empty() {
        let reason = match target {
            Target::Newest if archive.ownership().claim_number() > 0 => "owns it",
            Target::Newest => "is the newest",
            Target::Time(_) | Target::At(_) | Target::Before(_) => "has commits around that time",
        };
        progress.note(format_args!(
            "warning: the archive has {count} clusters, and {id:016x} {reason}; --timeline takes another: {}",
            others.join(", ")
        ));
    }
    Ok(moment)
}

/// Fails if the target lies in the timeline `id` only by chance, and the user has probably meant another.
fn check_timeline(archive: &Archive, target: Target, id: u64) -> anyhow::Result<()> {
    let ownership = archive.ownership();
    let is_named = matches!(target, Target::At(Place::Position(_)) | Target::Before(Place::Position(_)));
    if is_named || archive.timelines().len() == 1 || ownership.owner() == Ok(Some(id)) {
        return Ok(());
    }
    ensure!(
        !ownership.is_unconfirmed(id),
        "only the cluster {id:016x} has {target}, but it began empty beside older data: choose with --timeline among those \
         that dqlite-node history lists"
    );
    let Target::Time(time_us) = target else { return Ok(()) };
    let start = |timeline: &Timeline| timeline.spans().first().map(|span| span.start().time_us);
    let own_start = archive.timelines().iter().find(|it| it.id() == id).and_then(start);
    // An idle cluster has no commits around the time, although it had the real data then.
    let successor = archive
        .timelines()
        .iter()
        .find(|it| start(it) > own_start && start(it) <= Some(time_us) && !ownership.is_unconfirmed(it.id()));
    successor.map_or(Ok(()), |other| {
        bail!(
            "{target} is uncertain, since the cluster {id:016x} has commits around that time, but {:016x} had begun to \
             use the archive: choose with --timeline",
            other.id()
        )
    })
}
