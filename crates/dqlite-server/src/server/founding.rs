//! The initial data of a new cluster: nothing, or with `--restore-if-empty` the newest state of its archive.
//!
//! Invariant: with that option a cluster begins empty only after the store has answered that it has nothing to restore.
//! After any failure the node waits, and tries again.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use dqlite::admin::{SettingValues, node_id};
use dqlite_archive::{Target, ownership};
use dqlite_formats::cluster::names::{NODE_STORE, SERVER_INFO};
use dqlite_formats::settings::RESTORE_IDENTITY;

use super::{Plan, Process, Start, restore_source};
use crate::archive::{Location, optional};
use crate::directory::restoration::Restoration;
use crate::directory::{self, Content};
use crate::messages::log;
use crate::messages::progress;
use crate::settings::KEPT;
use crate::sources::restore::{replay, replay_any, write_node};

/// The minimum and maximum backoff between attempts. It doubles, since each may download the whole archive.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));

/// The reason reported while the start waits for the restore.
pub const NOT_RESTORED: &str = "the archive is not restored yet: see the log";

/// Founds a cluster without peers, however long that takes.
pub fn found(plan: &Plan, values: &SettingValues, host: &dyn Process) -> anyhow::Result<Start> {
    let mut founding = Founding::new(plan);
    while !founding.is_ready() {
        host.pause(founding.prepare(plan, values), NOT_RESTORED)?;
    }
    founding.finish(plan)
}

/// Prepares the data of a new cluster. The data directory has no node before [`Self::finish`]. Dropping this deletes
/// what was restored.
pub struct Founding(State);

enum State {
    /// The time of the next attempt, and the pause after it.
    Unknown(Instant, Duration),
    Empty,
    Restored(Restoration),
}

impl Founding {
    pub fn new(plan: &Plan) -> Self {
        let restores = restore_source::option(&plan.settings.options).is_some();
        Self(if restores { State::Unknown(Instant::now(), PAUSES.0) } else { State::Empty })
    }

    pub fn is_ready(&self) -> bool {
        !matches!(self.0, State::Unknown(..))
    }

    /// Makes an attempt if one is due, and logs its outcome. Returns the time until the next call is needed.
    pub fn prepare(&mut self, plan: &Plan, values: &SettingValues) -> Duration {
        let State::Unknown(due, pause) = self.0 else { return Duration::ZERO };
        if Instant::now() >= due {
            self.0 = restore(plan, values).unwrap_or_else(|error| {
                if restore_source::is_foreign(&plan.settings.options) {
                    log::warn(format_args!("--restore-from will try again: {error:#}"));
                } else {
                    log::warn(format_args!("--restore-if-empty will try again: {error:#}"));
                }
                State::Unknown(Instant::now() + pause, PAUSES.1.min(pause * 2))
            });
        }
        due.saturating_duration_since(Instant::now())
    }

    pub fn finish(self, plan: &Plan) -> anyhow::Result<Start> {
        ensure!(self.is_ready(), "the archive has not been read");
        let State::Restored(restoration) = self.0 else { return Ok(Start::NewCluster) };
        restoration.finish()?;
        match Content::of(&plan.directory)? {
            Content::App { own, members } => Ok(Start::Adopt { id: own.id, members }),
            found => bail!("expected a restored node in {}, found {found:?}", plan.directory.display()),
        }
    }
}

fn restore(plan: &Plan, values: &SettingValues) -> anyhow::Result<State> {
    let options = &plan.settings.options;
    let mut last = "";
    for place in restore_source::places(options) {
        if let restored @ State::Restored(_) = restore_from(place, plan, values)? {
            return Ok(restored);
        }
        last = place;
    }
    // The location is probably mistyped.
    ensure!(!restore_source::is_foreign(options), "expected an archive with data, found none in {last}");
    log::info(format_args!("{last} has nothing to restore: the cluster begins empty"));
    Ok(State::Empty)
}

fn restore_from(place: &str, plan: &Plan, values: &SettingValues) -> anyhow::Result<State> {
    let options = &plan.settings.options;
    let location = Location::parse(place.as_ref())?;
    if let Location::Directory(path) = location {
        // A missing directory would be mistaken for an empty one.
        fs::read_dir(path)
            .with_context(|| format!("mount {place}, or create it if there is no archive yet"))?;
    }
    let keys = options.text(&RESTORE_IDENTITY).map(Path::new).map(optional::read_identities).transpose()?;
    discard_first_start(&plan.directory)?;
    let store = location.patient_store()?;
    let restoration = Restoration::begin(&plan.directory)?;
    let identity = restore_source::identity_path(options);
    let found = ownership::to_continue(&store, keys.as_ref(), identity.as_deref(), restoration.unfinished())?;
    let Some(archive) = found else {
        return Ok(State::Empty);
    };
    for id in archive.ownership().passed_over() {
        log::warn(format_args!(
            "the restore skips the later cluster {id:016x}, which is unconfirmed or has no records"
        ));
    }
    log::info(format_args!("restoring the cluster from {place}"));
    let node = (node_id::generate_now(plan.address.as_bytes()), plan.address.as_str());
    // The cluster's own archive may be empty because all databases were deleted. Another cluster's archive must have
    // some, since it was named for its data.
    let replay = if restore_source::own(options) == Some(place) { replay_any } else { replay };
    let restored = progress::during("restoring", |progress| {
        let prepare = |copies: &Path| replay((&archive, place.as_ref()), Target::Newest, copies, progress);
        write_node(restoration.unfinished(), node, values, progress, prepare)
    })?;
    log::warn(format_args!("restored {restored} from {place}"));
    Ok(State::Restored(restoration))
}

/// Deletes the leftovers of a first start that was killed before it had an identity or a log. Deletes nothing if any
/// other file is present.
fn discard_first_start(data: &Path) -> anyhow::Result<()> {
    // Delete the options last: without them the others would count as foreign files.
    let left = [SERVER_INFO, NODE_STORE, &format!("{KEPT}.tmp"), KEPT];
    let is_all = directory::names(data)?.iter().all(|name| left.iter().any(|known| name == known));
    if is_all && Content::of(data)? == Content::Nothing {
        for path in left.map(|name| data.join(name)).iter().filter(|path| path.exists()) {
            fs::remove_file(path).with_context(|| format!("cannot delete {}", path.display()))?;
        }
    }
    Ok(())
}
