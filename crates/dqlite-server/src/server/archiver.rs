//! The archiver inside a server. All nodes run one: the leader's writes, and the others stand by.

mod withheld;

use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dqlite::admin::LastWrites;
use dqlite_archive::{Archiver, ArchiverOptions, RestoreOrigin, RunsIn, Store, forget_archive};
use dqlite_formats::settings::{
    ARCHIVE, ARCHIVE_INTERVAL, ARCHIVE_KEEP_FOR, ARCHIVE_READ_BACK, ARCHIVE_RECIPIENT, RESTORE_IDENTITY,
};
use dqlite_os::threads::Builder;
use dqlite_wire::Cluster;

use super::{Start, restore_source};
use crate::archive::{
    self, CACHE_MIB, INTERVAL, KEEP_FOR, Location, parse_interval, parse_keep_for, parse_recipients,
};
use crate::files;
use crate::messages::log;
use crate::settings::{Home, KEPT, LogEnd, Original, Settings};
use crate::sources::archive::is_archive;
use withheld::WithheldStore;

/// The value that clears a stored option.
const OFF: &str = "off";

/// The file in the data directory that tracks pending archive maintenance across restarts.
const JOURNAL: &str = "archive-upkeep";

/// The empty file in the data directory that exists from a start until a stop has found all commits in the archive.
const UNFINISHED: &str = "archive-unfinished";

/// An archiver whose options are checked.
#[derive(Clone)]
pub struct ArchivePlan {
    destination: Destination,
    store: Arc<dyn Store>,
    options: ArchiverOptions,
    /// The file with the secret keys for a restore.
    identity: Option<String>,
    /// No earlier stop has checked that the archive has the directory's commits.
    may_lag: bool,
}

/// Where the archiver writes, or why it must not.
#[derive(Clone)]
enum Destination {
    /// The archiver may create this location and write to it.
    Writable(String),
    /// The data directory is a copy, and its original had the same archive at the start.
    Withheld(Arc<WithheldStore>),
}

impl ArchivePlan {
    /// `None` without `--archive`. A directory is made absolute in `settings`, which are kept for later starts.
    pub fn new(settings: &mut Settings, data: &Path, start: &Start) -> anyhow::Result<Option<Self>> {
        let text = |setting| settings.options.text(setting).map(str::to_owned);
        let options = ArchiverOptions {
            location: text(&ARCHIVE).map(Location::name).unwrap_or_default(),
            reads_back: settings.options.is_on(&ARCHIVE_READ_BACK),
            interval: parse_interval(text(&ARCHIVE_INTERVAL).as_deref().unwrap_or(INTERVAL))
                .context("--archive-interval")?,
            keep_for: parse_keep_for(text(&ARCHIVE_KEEP_FOR).as_deref().unwrap_or(KEEP_FOR))
                .context("--archive-keep-for")?,
            keys: parse_recipients(text(&ARCHIVE_RECIPIENT).as_deref().filter(|it| *it != OFF))
                .context("--archive-recipient")?,
            allows_plaintext: text(&ARCHIVE_RECIPIENT).as_deref() == Some(OFF),
            secret_keys: None,
            identity: restore_source::identity_path(&settings.options),
            lineage: None,
            journal: Some(data.join(JOURNAL)),
            cache_directory: data.to_owned(),
            cache_bytes: CACHE_MIB << 20,
        };
        let identity = text(&RESTORE_IDENTITY);
        let Some(mut location) = text(&ARCHIVE).filter(|it| it != OFF) else { return Ok(None) };
        // A stored location is an absolute path, which `parse` accepts even if it was mistyped.
        if let (Start::Restart, Some(mistake)) = (start, Location::mistake(&location)) {
            bail!(
                "--archive: expected s3://BUCKET/PREFIX or an existing directory, found '{location}', which {mistake}: \
                 give another --archive, or --archive off"
            );
        }
        if let Location::Directory(path) = Location::parse(location.as_ref()).context("--archive")? {
            let path = std::path::absolute(path)?;
            let is_inside = path.starts_with(std::path::absolute(data)?)
                || files::resolve(&path)?.starts_with(files::resolve(data)?);
            ensure!(
                !is_inside,
                "--archive: expected a directory outside the data directory, found {location}, which would be lost with \
                 it: give another location, and move any existing archive there"
            );
            location = path.to_str().context("--archive: expected a path in UTF-8")?.to_owned();
            settings.options.set(&ARCHIVE, location.as_str());
        }
        let store = Location::parse(location.as_ref())?
            .store()
            .context("--archive, which `--archive off` takes back")?;
        Ok(Some(Self {
            destination: Destination::Writable(location),
            store,
            options,
            identity,
            may_lag: false,
        }))
    }

    /// Finds out whether the node's last run has ended with a stop that looked after this archive.
    pub fn recall_last_run(&mut self, kept: &Settings) {
        let data = &self.options.cache_directory;
        let old = restore_source::archive(&kept.options);
        self.may_lag = old.is_none_or(|old| !Location::is_same(old, &self.options.location))
            || data.join(UNFINISHED).exists()
            || LogEnd::of(data).is_some_and(LogEnd::is_open);
    }

    /// Whether the archive may lack commits of earlier runs.
    pub fn may_lag(&self) -> bool {
        self.may_lag && !matches!(&self.destination, Destination::Withheld(store) if store.is_proven_copy())
    }

    /// Leaves the marker that tells later runs of a stop that has failed.
    pub fn mark_unfinished(&self) {
        // A node must start on a full disk. No sync is needed: the library syncs the directory when it closes the open
        // segments, which are the evidence until then.
        let mut file = fs::File::options();
        let _ =
            file.append(true).create(true).mode(0o600).open(self.options.cache_directory.join(UNFINISHED));
    }

    /// Keeps the node of a copied directory from writing to the archive of its original.
    pub fn leave_to(&mut self, original: Original, path: PathBuf, notes: &mut Vec<String>) {
        let data = &self.options.cache_directory;
        let store = Arc::new(WithheldStore::new(Arc::clone(&self.store), original, path, data));
        notes.push(format!("--archive: this node archives nothing, since {}", store.reason()));
        self.destination = Destination::Withheld(Arc::clone(&store));
        self.store = store;
    }

    /// Names the directory that had this archive, if this one is a copy of it and no longer finds it.
    pub fn note_takeover(&self, settings: &Settings, kept: &Settings, notes: &mut Vec<String>) {
        let Some(own) = &settings.home else { return };
        let location = &self.options.location;
        let recorded = kept.original.as_ref().map(|it| (&it.home, it.archive.as_deref()));
        // A copy that was copied back into its original has never had the archive.
        let is_back = recorded.is_some_and(|(home, _)| !home.differs_from(own));
        // Some sandboxes give a directory another inode at each start.
        let source = kept.home.as_ref().filter(|home| home.path() != own.path() && !is_back);
        let source = source.map(|home| (home, kept.options.text(&ARCHIVE)));
        let owner = recorded.into_iter().chain(source).find(|(home, archive)| {
            let is_found = settings.original.as_ref().is_some_and(|it| it.home == **home);
            home.differs_from(own) && !is_found && archive.is_some_and(|it| Location::is_same(it, location))
        });
        if let Some(path) = owner.and_then(|(home, _)| home.path()) {
            notes.push(format!(
                "--archive: this node takes over the archive {location} from its original {}, which it no longer finds",
                path.display()
            ));
        }
    }

    /// Starts the archiver. `own` is the cluster with this node as its only known server.
    pub fn start(&self, own: Cluster, id: u64) -> anyhow::Result<HostedArchiver> {
        // A store that is down must not keep the node from serving.
        if let Destination::Writable(location) = &self.destination
            && let Err(error) = Location::parse(location.as_ref())?.prepare()
        {
            log::warn(format_args!("--archive: {error:#}"));
        }
        // The start has warned of a file that cannot be read. A pipe would block.
        let identity = self.identity.as_deref().map(Path::new).filter(|path| path.is_file());
        let options = ArchiverOptions {
            secret_keys: identity.and_then(|path| archive::optional::read_identities(path).ok()),
            lineage: RestoreOrigin::of_directory(&self.options.cache_directory),
            ..self.options.clone()
        };
        let archiver =
            Archiver::start(Arc::clone(&self.store), own, options, RunsIn::Node(id), archive::write_log)?;
        let marker = self.options.cache_directory.join(UNFINISHED);
        Ok(HostedArchiver { archiver, destination: self.destination.clone(), may_lag: self.may_lag, marker })
    }
}

/// Refuses a relative location that leads elsewhere than at the last start, only because the current directory differs.
/// The old archive would go stale unnoticed.
pub fn check_stays(settings: &Settings, kept: &Settings, data: &Path) -> anyhow::Result<()> {
    let locations = restore_source::archive(&settings.options).zip(restore_source::archive(&kept.options));
    let Some((new, old)) = locations.filter(|(new, old)| !Location::is_same(new, old)) else { return Ok(()) };
    let given = settings.relative_archive.as_deref().unwrap_or(new.as_ref());
    let is_relative = given.is_relative() && matches!(Location::parse(given), Ok(Location::Directory(_)));
    // The stored path is an earlier current directory, followed by the option.
    let option: PathBuf = given.components().filter(|it| *it != Component::CurDir).collect();
    let is_same_option = is_relative && Path::new(old).is_absolute() && Path::new(old).ends_with(option);
    // A project that was moved or copied as a whole takes its archive along.
    let then = kept.home.as_ref().and_then(Home::path);
    let has_data_moved = then.is_some_and(|then| data.canonicalize().is_ok_and(|now| now != then));
    let has_archive_moved = || !Path::new(old).exists() && is_archive(new.as_ref());
    ensure!(
        !is_same_option || has_data_moved || has_archive_moved(),
        "--archive: expected the last start's archive {old}, found {}, since '{}' counts from the current directory: give \
         the absolute path of the one that you mean",
        Location::name(new),
        given.display()
    );
    Ok(())
}

/// Resolves a relative `archive` in the configuration `file` against the folder of `path`, if the node in `data`
/// already archives there. The stored path is only compared: it may lead through the folder of an earlier deployment.
pub fn keep_in_place(file: &mut Settings, path: &Path, data: &Path) {
    // The start reports stored options that cannot be read.
    let kept = Settings::read(&data.join(KEPT), true).unwrap_or_default();
    let Some(stored) = kept.options.text(&ARCHIVE) else { return };
    let folder = files::parent(path);
    file.relocate(&ARCHIVE, |place| {
        Some(folder.join(place)).filter(|beside| Location::is_same(beside, stored))
    });
}

/// The kept `--archive`, if this start replaces it or turns it off.
pub fn ended_location(settings: &Settings, kept: &Settings) -> Option<String> {
    let name =
        |settings: &Settings| settings.options.text(&ARCHIVE).filter(|it| *it != OFF).map(Location::name);
    name(kept).filter(|old| settings.options.text(&ARCHIVE).is_some() && name(settings).as_ref() != Some(old))
}

/// Tells the members to stop expecting this archive. An archiver that still uses it registers it again within seconds.
pub fn forget(own: Cluster, location: String) -> std::io::Result<()> {
    let tell = move || {
        for error in forget_archive(&own, Some(location)) {
            log::info(format_args!("a member may still expect an archive: {error}"));
        }
    };
    Builder::named("archive-forget").spawn(tell).map(drop)
}

pub struct HostedArchiver {
    archiver: Archiver,
    destination: Destination,
    may_lag: bool,
    marker: PathBuf,
}

impl HostedArchiver {
    /// Whether the commits that the archive may lack are not known yet.
    pub fn awaits_replay(&self, last: LastWrites) -> bool {
        self.may_lag && last.earlier.is_none()
    }

    /// Succeeds once the archive has these writes. Even if the node does not answer, the archiver stores what it has
    /// received.
    pub fn finish(self, last: Option<LastWrites>, limit: Duration) -> anyhow::Result<()> {
        let index = last.map_or(0, |last| last.index.0);
        // Even a follower answers for the commits that it has acknowledged before a kill or a failed stop.
        let earlier = last.and_then(|last| last.earlier).filter(|_| self.may_lag);
        let index = earlier.map_or(index, |earlier| earlier.0.max(index));
        let is_replaying = last.is_some_and(|last| self.awaits_replay(last));
        if let Destination::Withheld(store) = &self.destination {
            // Finishing cannot succeed, so this only stops the archiver. The marker stays, for a later takeover.
            let _ = self.archiver.finish(index, Duration::ZERO);
            return store.check_stop(check_final(last)?);
        }
        // Without a leader the node has not applied the end of its log, so `index` is too low.
        let is_unknown = self.may_lag && self.archiver.has_had_no_leader();
        self.archiver.finish(index, limit)?;
        ensure!(!is_unknown, "archiving could not begin without a leader: start a majority of the voters");
        ensure!(!is_replaying, "the node has not applied its log yet: start it, and let it catch up");
        check_final(last)?;
        // A marker that stays only makes later stops more careful.
        let _ = fs::remove_file(self.marker);
        Ok(())
    }
}

fn check_final(last: Option<LastWrites>) -> anyhow::Result<LastWrites> {
    let last = last.context("the node does not answer")?;
    ensure!(last.is_final, "a commit is still in progress");
    Ok(last)
}
