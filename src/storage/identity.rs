//! The files with the cluster identity. No release of the C library reads or deletes them.
//!
//! A recovery leaves its identity in a file of its own, which counts only together with the recovery's entry. So it
//! has happened or not after a crash, and deleting the entry undoes it.

use std::io;

use crate::base::{Entry, EntryKind, Index, crc};
use crate::codec::identity::{ClusterIdentity, Origin};
use crate::codec::membership::Configuration;
use crate::disk::Disk;
use crate::format::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER, temporary_name};

/// Limit for these files: more than the longest identity.
const FILE_BYTES_MAX: usize = 8 << 10;

/// What the loader has found in the directory.
#[derive(Clone, Copy, Debug)]
pub struct LoadedLog<'a> {
    pub entries: &'a [Entry],
    /// The newest configuration, and its index: 0 without a log.
    pub configuration: (&'a Configuration, Index),
}

/// The identity that the directory had when a node last ran there.
///
/// # Errors
/// When the disk fails.
pub fn read<D: Disk>(disk: &mut D) -> io::Result<Option<ClusterIdentity>> {
    let Some(text) = read_text(disk, CLUSTER_ID)? else { return Ok(None) };
    let identity = first_line(&text);
    if identity.is_none() {
        log::warn!("the file '{CLUSTER_ID}' is damaged: the node learns its cluster's identity again");
    }
    Ok(identity)
}

/// The identity with which a node starts, after this has made it the stored one.
///
/// # Errors
/// When a file cannot be read. One that cannot be changed is tried again at the next start: the disk may be full.
pub fn settle<D: Disk>(disk: &mut D, log: LoadedLog<'_>) -> io::Result<Option<ClusterIdentity>> {
    let report = |stored: io::Result<()>| stored.unwrap_or_else(|error| report_not_stored(&error));
    if let Some(text) = read_text(disk, CLUSTER_ID_AFTER_RECOVER)? {
        let Some(identity) = first_line(&text).filter(|_| is_in_log(&text, log)) else {
            report(disk.unlink(CLUSTER_ID_AFTER_RECOVER));
            return read(disk);
        };
        // Before a snapshot covers the entry: else a crash brings the old identity back.
        report(disk.rename(CLUSTER_ID_AFTER_RECOVER, CLUSTER_ID).and_then(|()| disk.sync_dir()));
        return Ok(Some(identity));
    }
    let mut identity = read(disk)?;
    // It is a spare's, or somebody has deleted the log in order to join another cluster.
    if let Some(identity) = identity.as_mut().filter(|it| it.is_binding() && log.configuration.1 == Index(0))
    {
        identity.origin = Origin::Assigned;
        report(write(disk, identity));
    }
    Ok(identity)
}

/// Logs that the identity is in memory only.
pub fn report_not_stored(error: &io::Error) {
    log::warn!("the cluster's identity was not stored: {error}");
}

/// Stores the identity durably.
///
/// # Errors
/// When the disk fails. The file is the old or the new one then.
pub fn write<D: Disk>(disk: &mut D, identity: &ClusterIdentity) -> io::Result<()> {
    let temporary = temporary_name(CLUSTER_ID);
    let mut file = disk.create(&temporary)?;
    let written = disk.write_at(&mut file, 0, format!("{}\n", identity.encode()).as_bytes());
    // Before the rename: else a crash can leave an empty file in place of the identity.
    let placed =
        written.and_then(|()| disk.sync(&mut file)).and_then(|()| disk.rename(&temporary, CLUSTER_ID));
    if placed.is_err() {
        // The disk has failed already; the first error says more.
        let _ = disk.unlink(&temporary);
    }
    // Else a crash leaves a restored node open to its old cluster.
    placed.and_then(|()| disk.sync_dir())
}

/// Deletes the identity of an earlier cluster, where a new one begins.
///
/// # Errors
/// When the disk fails.
pub fn forget<D: Disk>(disk: &mut D) -> io::Result<()> {
    let files = disk.list()?;
    let mut stale =
        files.iter().filter(|(name, _)| [CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER].contains(&name.as_str()));
    stale.try_for_each(|(name, _)| disk.unlink(name))
}

/// The content of the file that a recovery writes before its entry.
#[must_use]
pub fn after_recover(identity: &ClusterIdentity, configuration: &Configuration, index: Index) -> String {
    format!("{}\n{}\n", identity.encode(), entry_line(configuration, index))
}

fn entry_line(configuration: &Configuration, index: Index) -> String {
    format!("entry {index} {:08x}", crc::checksum(0, &configuration.encode()))
}

/// Whether the log has the entry that the file of a recovery names. Another library may have run here since.
fn is_in_log(text: &str, LoadedLog { entries, configuration: (newest, index) }: LoadedLog<'_>) -> bool {
    let is_named =
        |configuration: &Configuration, index| text.lines().nth(1) == Some(&entry_line(configuration, index));
    let mut changes = entries.iter().filter(|entry| entry.kind == EntryKind::Change);
    is_named(newest, index)
        || changes.any(|it| {
            Configuration::decode(&it.payload.contiguous()).is_ok_and(|found| is_named(&found, it.index))
        })
}

fn first_line(text: &str) -> Option<ClusterIdentity> {
    ClusterIdentity::decode(text.lines().next()?.as_bytes())
}

fn read_text<D: Disk>(disk: &mut D, name: &str) -> io::Result<Option<String>> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("read {name}: {error}"));
    let file = match disk.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(named)?,
    };
    let mut bytes = vec![0; FILE_BYTES_MAX];
    let len = disk.read_at(&file, 0, &mut bytes).map_err(named)?;
    bytes.truncate(len);
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests;
