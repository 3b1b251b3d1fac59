//! Writes the first node of a new cluster, for `restore` and for `--restore-if-empty`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use dqlite::admin::restore::DatabaseFile;
use dqlite::admin::{NodeId, SettingValues};
use dqlite_archive::{Archive, Moment, RestoreOrigin, Target};
use dqlite_formats::cluster::ClusterIdentity;
use dqlite_formats::cluster::names::CLUSTER_ID;

use super::archive;
use crate::archive::Location;
use crate::directory::{keep_only_member, offline};
use crate::messages::progress::Progress;

/// Databases that are ready for a node, and their source if that is an archive.
pub type Prepared = (Vec<DatabaseFile>, Option<Replayed>);

/// The state of an archive that was restored.
pub struct Replayed {
    location: String,
    timeline: u64,
    moment: Moment,
    /// The user chose neither a timeline nor a moment.
    is_plain: bool,
}

impl Replayed {
    /// Tells the archiver of the restored node which commits it has.
    fn write_lineage(&self, directory: &Path) -> anyhow::Result<()> {
        let identity = ClusterIdentity::of_file(&std::fs::read_to_string(directory.join(CLUSTER_ID))?);
        let lineage = RestoreOrigin {
            cluster: identity.context("the restored cluster has no identity")?.id.0,
            source: self.timeline,
            position: self.moment.position,
            location: self.location.clone(),
        };
        crate::files::replace(&directory.join(RestoreOrigin::FILE), lineage.to_string().as_bytes(), 0o600)
    }
}

/// Writes a node with the databases that `prepare` returns, which gets a temporary directory for them. Returns a
/// description of what was restored.
pub fn write_node(
    target: &Path,
    (id, address): (NodeId, &str),
    values: &SettingValues,
    progress: &dyn Progress,
    prepare: impl FnOnce(&Path) -> anyhow::Result<Prepared>,
) -> anyhow::Result<String> {
    let mut node = offline::node(id, address, target, values)?;
    // Keep the temporary copies on the disk that needs space for the databases anyway.
    let mode = Permissions::from_mode(0o700);
    let copies = tempfile::Builder::new().prefix(".copies.").permissions(mode).tempdir_in(target)?;
    let (databases, replayed) = prepare(copies.path())?;
    progress.stage("writing the node's data", None);
    node.restore(&databases).map_err(offline::reason)?;
    copies.close()?;
    if let Some(replayed) = &replayed
        && replayed.is_plain
    {
        replayed.write_lineage(target)?;
    }
    keep_only_member(target, id.0, address)?;
    let state = replayed.map(|it| format!(" as of {}", it.moment)).unwrap_or_default();
    Ok(format!("{} databases{state}", databases.len()))
}

/// Refuses a state without databases, since its location or moment is probably wrong.
pub fn replay(
    source: (&Archive, &Path),
    target: Target,
    copies: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<Prepared> {
    let (databases, replayed) = replay_any(source, target, copies, progress)?;
    if let Some(Replayed { moment, .. }) = &replayed {
        ensure!(!databases.is_empty(), "the cluster had no databases as of {moment}");
    }
    Ok((databases, replayed))
}

/// The databases are not checked: they are what the old cluster had, and may be none.
pub fn replay_any(
    (archive, location): (&Archive, &Path),
    target: Target,
    copies: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<Prepared> {
    let (mut files, mut replay) =
        archive::run_replay(archive, (target, None), &copies.join("replay"), progress)?;
    let mut moment = archive::finish_replay(archive, target, &replay, progress)?;
    if target == Target::Newest
        && let Some(newer) = archive.catch_up(&replay)?
    {
        replay = newer;
        while let Some(event) = replay.next_event(&files)? {
            files.apply(&event).with_context(|| format!("{}: cannot write there", copies.display()))?;
        }
        files.verify()?;
        moment = replay.moment().context("the archive has no copy")?;
    }
    let location = Location::name(location);
    let timeline = replay.timeline();
    let is_plain = archive.is_plain(target);
    let databases: Vec<_> =
        files.paths().map(|(name, path)| DatabaseFile { name: name.to_vec(), path }).collect();
    Ok((databases, Some(Replayed { location, timeline, moment, is_plain })))
}
