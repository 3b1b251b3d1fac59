//! Repairs: carries out the loader's plan. Each step is durable before the next one. So a crash in between
//! leaves a directory for which the plan, or a harmless part of it, is the same.

use std::io;

use super::LoadError;
use super::read::{is_short_metadata, whole};
use crate::base::{Index, Part};
use crate::disk::{Disk, is_full, is_no_space};
use crate::format::FormatError;
use crate::format::metadata::Metadata;
use crate::format::names::{self, FileName};
use crate::format::recovery::{Listing, Log, LogPlan, RecoverySettings, RecoveryStep, SnapshotFiles};
use crate::format::segment::content_end;

/// Bytes that are rewritten at a time.
const REWRITE_BYTES: usize = 1 << 20;

/// Plans to quarantine both files of each damaged snapshot, the metadata first: data without metadata does not count as
/// a snapshot.
pub(super) fn put_snapshots_aside(
    damaged: &[(SnapshotFiles, FormatError)],
    settings: RecoverySettings,
    plan: &mut LogPlan,
) {
    // These names cannot collide with those of quarantined segments, even with the same timestamp.
    for (files, error) in damaged {
        for name in [names::meta_name(&files.data), files.data.clone()] {
            let to = names::corrupt_name(settings.aside_ns, &name);
            plan.steps.push(RecoveryStep::Rename { from: name, to });
        }
        let older = "the state was rebuilt from an older snapshot and the log";
        plan.notes.push(format!("{} quarantined: {error}; {older}", files.data));
    }
}

/// Carries out the steps, then deletes needless files. Returns notes about what a full disk prevented.
pub(super) fn carry_out<D: Disk>(
    disk: &mut D,
    listing: &Listing,
    files: &[(String, u64)],
    steps: &[RecoveryStep],
) -> Result<Vec<String>, LoadError> {
    let mut notes = Vec::new();
    let mut useless: Vec<&str> = Vec::new();
    for step in steps {
        match step {
            RecoveryStep::Copy { from, to } => {
                let bytes = whole(disk, from)?;
                keep(disk, to, &bytes).map_err(|error| LoadError::disk("write", to, &error))?;
                // Sync before the original is truncated. Otherwise a crash can lose the only copy.
                sync_dir(disk)?;
            }
            RecoveryStep::CopyTorn { from, to, used } => {
                notes.extend(copy_torn(disk, from, to, *used)?);
                // Sync before the original is truncated, as above.
                sync_dir(disk)?;
            }
            RecoveryStep::Cut { name, len, to } => {
                cut(disk, name, *len)?;
                rename(disk, name, to)?;
            }
            RecoveryStep::Rename { from, to } => rename(disk, from, to)?,
            RecoveryStep::Unlink { name } => useless.push(name),
        }
    }

    // Deletions come last, when everything that replaces these files is durable.
    let short = files.iter().filter(|(name, size)| is_short_metadata(name, *size)).map(|(name, _)| name);
    useless.extend(short.chain(&listing.temporary).chain(&listing.orphans).map(String::as_str));
    unlink(disk, &useless)?;
    // Sync even if nothing was changed: the loader has read names that an earlier process changed and did not sync, and
    // a crash can bring the old ones back.
    sync_dir(disk)?;
    Ok(notes)
}

/// Deletes what a running node deletes after a refused write: unused open segments, and what precedes the newest
/// snapshot. `checked` is that snapshot's index, if it has a valid checksum. Under a quota, Btrfs needs space even for a
/// truncation or a rename.
pub(super) fn free_space<D: Disk>(
    disk: &mut D,
    listing: &Listing,
    log: &Log,
    checked: Option<Index>,
) -> Result<(), LoadError> {
    let unused: Vec<&str> =
        log.open.iter().filter(|file| file.unused()).map(|file| file.name.as_str()).collect();
    unlink(disk, &unused)?;
    // Sync before anything is deleted that the snapshot replaces: an earlier process may not have synced its name.
    sync_dir(disk)?;
    let Some(index) = checked else { return Ok(()) };
    for older in listing.snapshots.iter().filter(|it| it.name.index < index) {
        delete(disk, &[&names::meta_name(&older.data), &older.data])?;
    }
    // The last closed segment determines the first index of the open ones.
    let earlier = listing.closed.split_last().map_or(&[][..], |(_, earlier)| earlier);
    // One at a time and oldest first, so that a crash leaves no gap.
    earlier.iter().take_while(|(_, _, last)| *last <= index).try_for_each(|(name, ..)| delete(disk, &[name]))
}

/// Makes the metadata durable as it was read: a process of C may have been killed between write and sync.
pub(super) fn sync_metadata<D: Disk>(disk: &mut D, files: &[(String, u64)]) -> Result<(), LoadError> {
    for (name, size) in files {
        if matches!(FileName::parse(name), FileName::Metadata(_)) && !is_short_metadata(name, *size) {
            let failed = |error| LoadError::disk("write", name, &error);
            let mut file = disk.open(name).map_err(failed)?;
            rewrite(disk, name, &mut file, *size).map_err(failed)?;
            // Sync before this node acts on the vote in it. Otherwise a crash forgets that.
            disk.sync(&mut file).map_err(failed)?;
        }
    }
    Ok(())
}

/// Deletes these files, durably.
pub(super) fn delete<D: Disk>(disk: &mut D, files: &[&str]) -> Result<(), LoadError> {
    if files.is_empty() {
        return Ok(());
    }
    unlink(disk, files)?;
    sync_dir(disk)
}

fn unlink<D: Disk>(disk: &mut D, files: &[&str]) -> Result<(), LoadError> {
    // A temporary file may have been replaced and renamed since the listing.
    files.iter().try_for_each(|name| {
        unlink_if_present(disk, name).map_err(|error| LoadError::disk("unlink", name, &error))
    })
}

fn unlink_if_present<D: Disk>(disk: &mut D, name: &str) -> io::Result<()> {
    match disk.unlink(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

pub(super) fn sync_dir<D: Disk>(disk: &mut D) -> Result<(), LoadError> {
    disk.sync_dir().map_err(|error| LoadError::disk("sync", "the directory", &error))
}

fn cut<D: Disk>(disk: &mut D, name: &str, len: u64) -> Result<(), LoadError> {
    let failed = |error| LoadError::disk("truncate", name, &error);
    let mut file = disk.open(name).map_err(failed)?;
    rewrite(disk, name, &mut file, len).map_err(|error| LoadError::disk("write", name, &error))?;
    disk.set_len(&mut file, len).map_err(failed)?;
    // Sync before the file is renamed to a closed segment, which must have its exact size. Bytes that an earlier
    // process wrote and did not sync become durable here too, before anything depends on them.
    disk.sync(&mut file).map_err(failed)
}

/// Writes the first `len` bytes of the file again, as they are.
///
/// After a failed sync, the operating system still returns the bytes that it failed to write, and treats them as clean.
/// If an earlier process stopped at such a failure, a sync alone would succeed without writing anything.
fn rewrite<D: Disk>(disk: &mut D, name: &str, file: &mut D::File, len: u64) -> io::Result<()> {
    let mut chunk = vec![0; REWRITE_BYTES];
    let mut at = 0;
    while at < len {
        let wanted = usize::try_from(len - at).unwrap_or(REWRITE_BYTES).min(REWRITE_BYTES);
        let found = disk.read_at(file, at, chunk.try_part_mut(..wanted)?)?;
        let Some(bytes) = chunk.get(..found).filter(|bytes| !bytes.is_empty()) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        match disk.write_at(file, at, bytes) {
            // Only a copy-on-write file system needs space for this.
            Err(error) if is_full(&error) => return check_stored(disk, name, file, &error),
            written => written?,
        }
        at += bytes.len() as u64;
    }
    Ok(())
}

/// Fails if the medium lacks bytes that the loader has read. The next start then finds the file as after a power cut.
fn check_stored<D: Disk>(disk: &mut D, name: &str, file: &D::File, full: &io::Error) -> io::Result<()> {
    let cached = disk.read_all(name)?;
    disk.drop_cached(file);
    if disk.read_all(name)? == cached {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{full}, and an earlier write has not reached the disk: start the node again"
    )))
}

fn rename<D: Disk>(disk: &mut D, from: &str, to: &str) -> Result<(), LoadError> {
    if from == to {
        return Ok(());
    }
    disk.rename(from, to).map_err(|error| LoadError::disk("rename", from, &error))?;
    // Sync before the next rename. Otherwise a crash can keep a later segment's name and forget an earlier one's.
    sync_dir(disk)
}

/// Copies a segment whose last write is torn. On a full disk only the bytes after `used` are kept, in the space of the
/// segment's unused end; the result says so.
fn copy_torn<D: Disk>(disk: &mut D, from: &str, to: &str, used: u64) -> Result<Option<String>, LoadError> {
    let failed = |error| LoadError::disk("write", to, &error);
    let bytes = whole(disk, from)?;
    match keep(disk, to, &bytes) {
        Err(error) if is_no_space(&error) => {}
        kept => return kept.map(|()| None).map_err(failed),
    }
    let end = content_end(&bytes);
    let torn = usize::try_from(used).ok().and_then(|used| bytes.get(used..end)).unwrap_or_default();
    let shortened = disk.open(from).and_then(|mut file| disk.set_len(&mut file, used.max(end as u64)));
    // On a copy-on-write file system, there may have been no space to delete the partial copy.
    let deleted = shortened.and_then(|()| unlink_if_present(disk, to));
    let kept = match deleted.and_then(|()| keep(disk, to, torn)) {
        Ok(()) => "only",
        Err(error) if is_no_space(&error) => "none of",
        Err(error) => return Err(failed(error)),
    };
    Ok(Some(format!("the disk is full: {to} has {kept} the {} bytes of the torn write", torn.len())))
}

/// Writes the copy of a file, and makes its content durable, not its name.
fn keep<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    // The zeros at its end are a hole in the copy: there may be no space for megabytes of them.
    let (content, _) = bytes.split_at(content_end(bytes));
    write_new(disk, name, content, bytes.len() as u64).inspect_err(|_| {
        // Delete the partial copy, or each start that fails here would leave one. A failed deletion does no other harm.
        let _ = disk.unlink(name);
    })
}

/// Writes a file that was not there, with zeros up to `len`, and makes its content durable, not its name.
fn write_new<D: Disk>(disk: &mut D, name: &str, bytes: &[u8], len: u64) -> io::Result<()> {
    let mut file = disk.create(name)?;
    disk.write_at(&mut file, 0, bytes)?;
    if len > bytes.len() as u64 {
        disk.set_len(&mut file, len)?;
    }
    disk.sync(&mut file)
}

/// Writes a file under a temporary name first; durable with its name when this returns.
pub(super) fn write_whole<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> Result<(), LoadError> {
    let temporary = names::temporary_name(name);
    // Sync before the rename. Otherwise a crash can leave the final name with old or no bytes.
    write_new(disk, &temporary, bytes, bytes.len() as u64)
        .map_err(|error| LoadError::disk("write", &temporary, &error))?;
    rename(disk, &temporary, name)
}

/// Stores metadata in the file whose turn it is. Unlike the C library, this never overwrites in place: a write that
/// fails halfway would leave a new version with an old vote.
pub(super) fn store_metadata<D: Disk>(disk: &mut D, metadata: &Metadata) -> Result<(), LoadError> {
    write_whole(disk, names::metadata_name(metadata.version), &metadata.encode())
}
