//! Deletes a node that is its cluster's only member and has no tables, so that its directory can join another cluster.
//!
//! Its files move into a folder, the identity first, and that folder is then deleted. So a crash leaves either the
//! whole node, or no identity and the folder.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use dqlite::admin::directory::is_node_file;
use dqlite::admin::export::Export;
use dqlite_formats::btree::header;
use dqlite_formats::cluster::names::{ACCESS, SERVER_INFO};

use super::offline::{Subject, inspect};
use super::{APP, Content, EMBED, LOCK, make, names};
use crate::files;

/// A database of more bytes than the largest page has had a table.
const PAGE_BYTES_MAX: u64 = 65536;

/// Whether the stopped node is proven to be alone, undamaged, and without a schema in any database.
pub fn is_unused(directory: &Path, id: u64) -> bool {
    let (starts, found) = inspect(directory, id);
    starts
        && found.iter().all(|(subject, _)| match subject {
            Subject::Log { .. } | Subject::Cluster(_) => true,
            Subject::Member(member) => member.id.0 == id,
            Subject::Database { name, bytes } => {
                *bytes <= PAGE_BYTES_MAX && is_blank(directory, name) == Some(true)
            }
            _ => false,
        })
}

/// Whether the database is a single page without a schema, as when only a PRAGMA has written its header.
fn is_blank(directory: &Path, name: &str) -> Option<bool> {
    let place = tempfile::tempdir_in(directory.join(EMBED)).ok()?;
    let target = &place.path().join("export");
    let export = Export { directory, database: name.as_bytes(), position: None, target };
    if !export.run(|_, _| {}) {
        return None;
    }
    let file = fs::read(target).ok()?;
    Some(file.len() == header::page_size(&file)? as usize && !header::has_schema(&file))
}

/// Deletes the node. Its options and all other files stay.
pub fn discard(directory: &Path) -> anyhow::Result<()> {
    let lock = File::options().append(true).create(true).open(directory.join(LOCK))?;
    lock.try_lock().with_context(|| format!("{} is in use", directory.display()))?;
    let folder = folder(directory);
    make(&folder)?;
    let move_all = |names: &[&str]| {
        names.iter().try_for_each(|name| match fs::rename(directory.join(name), folder.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            moved => moved,
        })?;
        // Without this sync, a power cut can leave an identity without its log, or a log without the folder.
        files::sync_names(directory)
    };
    move_all(&[APP[0], SERVER_INFO])?;
    let rest = names(directory)?;
    let rest =
        rest.iter().filter_map(|name| name.to_str()).filter(|name| is_node_file(name) && *name != LOCK);
    move_all(&rest.chain([APP[1], ACCESS, LOCK]).collect::<Vec<_>>())?;
    // NFS cannot delete a folder with an open file.
    drop(lock);
    Ok(files::remove(&folder)?)
}

/// Completes a [`discard`] that was interrupted after the identity had moved.
pub fn finish_discard(directory: &Path) -> anyhow::Result<()> {
    if !folder(directory).exists() {
        return Ok(());
    }
    match Content::of(directory)? {
        Content::Nothing => discard(directory),
        Content::Node { .. } | Content::App { .. } => Ok(files::remove(&folder(directory))?),
    }
}

fn folder(directory: &Path) -> PathBuf {
    directory.join(EMBED).join("discarded")
}
