//! Writes the first node of a new cluster, for `restore` and for `--restore-if-empty`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use dqlite::admin::restore::DatabaseFile;
use dqlite::admin::{NodeId, SettingValues};
use dqlite_archive::{Archive, Moment, Target};

use super::archive;
use crate::directory::{keep_only_member, offline};
use crate::messages::progress::Progress;

/// Databases that are ready for a node, and their moment if they come from an archive.
pub type Prepared = (Vec<DatabaseFile>, Option<Moment>);

/// `prepare` gets a directory for its copies. Returns what was restored, in words.
pub fn write_node(
    target: &Path,
    (id, address): (NodeId, &str),
    values: &SettingValues,
    progress: &dyn Progress,
    prepare: impl FnOnce(&Path) -> anyhow::Result<Prepared>,
) -> anyhow::Result<String> {
    let mut node = offline::node(id, address, target, values)?;
    // On the disk that needs space for the databases anyway.
    let mode = Permissions::from_mode(0o700);
    let copies = tempfile::Builder::new().prefix(".copies.").permissions(mode).tempdir_in(target)?;
    let (databases, moment) = prepare(copies.path())?;
    progress.stage("writing the node's data", None);
    node.restore(&databases).map_err(offline::reason)?;
    copies.close()?;
    keep_only_member(target, id.0, address)?;
    let state = moment.map(|moment| format!(" as of {moment}")).unwrap_or_default();
    Ok(format!("{} databases{state}", databases.len()))
}

/// The databases are not checked: they are what the old cluster had.
pub fn replay(
    archive: &Archive,
    target: Target,
    copies: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<Prepared> {
    let (files, moment) = archive::replay(archive, (target, None), &copies.join("replay"), progress)?;
    let databases: Vec<_> =
        files.paths().map(|(name, path)| DatabaseFile { name: name.to_vec(), path }).collect();
    ensure!(!databases.is_empty(), "the cluster had no databases as of {moment}");
    Ok((databases, Some(moment)))
}
