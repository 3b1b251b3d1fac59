//! Before a start: checks a directory, and creates the log of a new cluster.

use super::LoadError;
use super::repair::{delete, store_metadata, sync_dir, write_whole};
use super::vote;
use crate::base::ids::BOOTSTRAP_IDS;
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Role, Term};
use crate::codec::membership::{Configuration, Server};
use crate::disk::Disk;
use crate::format::metadata::Metadata;
use crate::format::names::{self, FileName};
use crate::format::recovery::Listing;
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use crate::storage::records;
use crate::storage::snapshots::FinishedSnapshot;

/// The index of a restored cluster's snapshot. At index 1 it would match the first entry of a new node with a bootstrap
/// id, which would then follow the log without getting the databases.
pub const RESTORED_AT: Index = Index(2);

/// Checks that a node can be created on the directory, and changes nothing.
///
/// # Errors
/// When a metadata file is damaged.
pub fn check<D: Disk>(disk: &mut D) -> Result<(), LoadError> {
    let files = list(disk)?;
    vote::read(disk, &files).map(drop)
}

/// [`check`], then deletes files that were never finished.
///
/// # Errors
/// When a metadata file is damaged: nothing is deleted then.
pub fn prepare<D: Disk>(disk: &mut D) -> Result<(), LoadError> {
    check(disk)?;
    let listing = Listing::new(&list(disk)?);
    let useless: Vec<&str> = listing.temporary.iter().map(String::as_str).collect();
    delete(disk, &useless)
}

/// Initialises the directory for a new cluster with this node alone, if its id is the bootstrap id and the directory is
/// empty. Returns whether it did.
///
/// The log is written before the metadata, so whatever a crash leaves loads as if the bootstrap had finished. The C
/// library stores the metadata first, so a directory with only metadata is completed too.
///
/// # Errors
/// When a metadata file is damaged, or the disk fails.
pub fn bootstrap<D: Disk>(disk: &mut D, id: NodeId, address: &str) -> Result<bool, LoadError> {
    if !BOOTSTRAP_IDS.contains(&id) {
        return Ok(false);
    }

    // A term or any trace of a log shows an earlier member. A bootstrap would make it the only voter of a
    // second, empty cluster.
    let files = list(disk)?;
    let first = Metadata { version: 1, term: Term(1), voted_for: NodeId(0) };
    let found = vote::read(disk, &files)?;
    let unfinished = found == Some(first);
    if found.is_some_and(|found| found.term != Term(0)) && !unfinished {
        return Ok(false);
    }
    if files.iter().any(|(name, size)| holds_a_log(name, *size)) {
        return Ok(false);
    }

    let configuration =
        Configuration { servers: vec![Server { id, address: address.to_owned(), role: Role::Voter }] };
    let entry = Entry {
        index: Index(1),
        term: Term(1),
        kind: EntryKind::Change,
        payload: Payload::from_bytes(&configuration.encode()),
    };
    let mut segment = SEGMENT_HEADER.to_vec();
    encode_batch(&[entry], Before::Durable, &mut segment);

    prepare(disk)?;
    records::forget_erasure(disk)?;
    write_whole(disk, &names::closed_name(Index(1), Index(1)), &segment)?;
    if !unfinished {
        let version = found.map_or(0, |found| found.version).saturating_add(1);
        store_metadata(disk, &Metadata { version, ..first })?;
    }
    Ok(true)
}

/// Returns whether the directory has neither a log nor a vote. If so, deletes what an interrupted restore has left:
/// temporary files, and one of the two files of its snapshot.
pub fn make_new<D: Disk>(disk: &mut D) -> Result<bool, LoadError> {
    let files = list(disk)?;
    let listing = Listing::new(&files);
    let is_of_restore = |name: &&String| match FileName::parse(name) {
        FileName::SnapshotData(it) | FileName::SnapshotMeta(it) => {
            it.term == Term(1) && it.index <= RESTORED_AT
        }
        _ => false,
    };
    let left: Vec<&str> =
        listing.orphans.iter().filter(is_of_restore).chain(&listing.temporary).map(String::as_str).collect();
    let is_metadata = |name: &str| matches!(FileName::parse(name), FileName::Metadata(_));
    let mut others = files.iter().filter(|(name, _)| !left.contains(&name.as_str()));
    if others.any(|(name, size)| is_metadata(name) || holds_a_log(name, *size)) {
        return Ok(false);
    }
    delete(disk, &left).map(|()| true)
}

/// Initialises a new directory for a cluster which begins with this snapshot.
///
/// # Errors
/// When the disk fails. The files are gone then.
pub fn begin_with<D: Disk>(disk: &mut D, snapshot: &FinishedSnapshot) -> Result<(), LoadError> {
    let first = Metadata { version: 1, term: snapshot.name.term, voted_for: NodeId(0) };
    let data = names::snapshot_name(snapshot.name);
    let meta = names::snapshot_meta_name(snapshot.name);
    let renames = [(&snapshot.temporary_data, &data), (&snapshot.temporary_meta, &meta)];
    let mut rename = |(from, to): &(&String, &String)| {
        disk.rename(from, to).map_err(|error| LoadError::disk("rename", from, &error))
    };
    let placed = renames.iter().try_for_each(&mut rename);
    // Sync before the metadata. Otherwise a crash can leave a node without its databases, where no restore can be
    // repeated.
    let placed = placed.and_then(|()| sync_dir(disk));
    placed.and_then(|()| store_metadata(disk, &first)).inspect_err(|_| {
        let files = renames.iter().flat_map(|(from, to)| [from.as_str(), to]);
        for name in files.chain([names::metadata_name(first.version)]) {
            // The disk has failed already; the first error is more informative.
            let _ = disk.unlink(name);
        }
    })
}

/// Whether a file may belong to an existing log, so that no new cluster may begin here.
fn holds_a_log(name: &str, size: u64) -> bool {
    match FileName::parse(name) {
        FileName::Closed(..)
        | FileName::Corrupt
        | FileName::Lacking(..)
        | FileName::SnapshotMeta(_)
        | FileName::SnapshotData(_) => true,
        FileName::Open(_) => size > 0,
        FileName::Metadata(_) | FileName::Temporary | FileName::Probe | FileName::Lock | FileName::Other => {
            false
        }
    }
}

fn list<D: Disk>(disk: &mut D) -> Result<Vec<(String, u64)>, LoadError> {
    disk.list().map_err(|error| LoadError::disk("list", "the directory", &error))
}
