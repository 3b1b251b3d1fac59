//! The files with the cluster identity. No release of the C library reads or deletes them.
//!
//! A recovery leaves its identity in a file of its own, with the name of its entry in the second line. The identity
//! counts only together with that entry. So the recovery is atomic across a crash, and deleting the entry undoes it. A
//! second recovery keeps the two lines of the first after its own.

use std::io;

use super::records::{self, RecoveryEntry};
use crate::base::{Entry, Index};
use crate::codec::identity::ClusterIdentity;
use crate::codec::membership::Configuration;
use crate::disk::Disk;
use crate::format::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER};

/// What the loader has found in the directory.
#[derive(Clone, Copy, Debug)]
pub struct LoadedLog<'a> {
    pub entries: &'a [Entry],
    /// The newest configuration, and its index: 0 without a log.
    pub configuration: (&'a Configuration, Index),
}

/// The identity that a recovery of this directory has made.
struct Recovered {
    identity: ClusterIdentity,
    entry: RecoveryEntry,
}

impl Recovered {
    /// The newest identity in the text whose entry is in the log. Another library may have run here since.
    fn find(
        text: &str,
        LoadedLog { entries, configuration: (newest, index) }: LoadedLog<'_>,
    ) -> Option<Self> {
        let lines: Vec<&str> = text.lines().collect();
        lines.as_chunks().0.iter().find_map(|[identity, name]| {
            let changes = entries.iter().filter_map(RecoveryEntry::of);
            let entry =
                changes.chain([RecoveryEntry::new(index, newest)]).find(|it| it.to_string() == *name)?;
            Some(Self { identity: ClusterIdentity::decode(identity.as_bytes())?, entry })
        })
    }

    fn read<D: Disk>(disk: &mut D, name: &str, log: LoadedLog<'_>) -> io::Result<Option<Self>> {
        Ok(records::read(disk, name)?.and_then(|text| Self::find(&text, log)))
    }

    fn lines(&self) -> String {
        format!("{}\n{}\n", self.identity.encode(), self.entry)
    }
}

/// The identity that the directory had when a node last ran there.
pub fn read<D: Disk>(disk: &mut D) -> io::Result<Option<ClusterIdentity>> {
    let Some(text) = records::read(disk, CLUSTER_ID)? else { return Ok(None) };
    let identity = text.lines().next().and_then(|line| ClusterIdentity::decode(line.as_bytes()));
    if identity.is_none() {
        log::warn!("the file '{CLUSTER_ID}' is damaged: the node learns its cluster's identity again");
    }
    Ok(identity)
}

/// Decides the identity with which the node starts, stores it, and returns it.
///
/// # Errors
/// When a file cannot be read. One that cannot be changed is tried again at the next start: the disk may be full.
pub fn settle<D: Disk>(disk: &mut D, log: LoadedLog<'_>) -> io::Result<Option<ClusterIdentity>> {
    let report = |stored: io::Result<()>| stored.unwrap_or_else(|error| report_not_stored(&error));
    if let Some(text) = records::read(disk, CLUSTER_ID_AFTER_RECOVER)? {
        let Some(recovered) = Recovered::find(&text, log) else {
            report(disk.unlink(CLUSTER_ID_AFTER_RECOVER));
            return read(disk);
        };
        let lines = recovered.lines();
        let is_first = if text.starts_with(&lines) {
            Ok(())
        } else {
            records::write(disk, CLUSTER_ID_AFTER_RECOVER, &lines)
        };
        let renamed = is_first.and_then(|()| disk.rename(CLUSTER_ID_AFTER_RECOVER, CLUSTER_ID));
        // Sync before a snapshot covers the entry. Otherwise a crash brings the old identity back.
        report(renamed.and_then(|()| disk.sync_dir()));
        return Ok(Some(recovered.identity));
    }
    let mut identity = read(disk)?;
    // An identity without a log belongs to a spare, or the operator has deleted the log in order to join another
    // cluster.
    if let Some(identity) =
        identity.as_mut().filter(|it| **it != it.unbound() && log.configuration.1 == Index(0))
    {
        *identity = identity.unbound();
        report(write(disk, identity));
    }
    Ok(identity)
}

/// The entry of the last recovery that ran on this directory, if no node of this library has started since.
pub(super) fn own_recovery<D: Disk>(disk: &mut D, log: LoadedLog<'_>) -> io::Result<Option<RecoveryEntry>> {
    Ok(Recovered::read(disk, CLUSTER_ID_AFTER_RECOVER, log)?.map(|recovered| recovered.entry))
}

/// Whether this recovery has made the directory's identity, and so ran on it or on the original of its copy.
pub(super) fn is_made_by<D: Disk>(
    disk: &mut D,
    entry: RecoveryEntry,
    log: LoadedLog<'_>,
) -> io::Result<bool> {
    for name in [CLUSTER_ID_AFTER_RECOVER, CLUSTER_ID] {
        if Recovered::read(disk, name, log)?.is_some_and(|recovered| recovered.entry == entry) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Replaces the identity by a provisional one, unless this recovery has made it. With its old identity, or with none,
/// the node would admit the nodes that the recovery has left out, whose logs count as newer.
pub(super) fn void_unless_of<D: Disk>(
    disk: &mut D,
    entry: RecoveryEntry,
    log: LoadedLog<'_>,
) -> io::Result<()> {
    if is_made_by(disk, entry, log)? {
        return Ok(());
    }
    let before = settle(disk, log)?;
    let members: Vec<_> = log.configuration.0.servers.iter().map(|server| server.id).collect();
    // A sole member without an identity makes a binding one as it starts.
    if before.is_none() && members.len() == 1 {
        return Ok(());
    }
    write(disk, &ClusterIdentity::provisional(before.as_ref(), &members, entry.provisional_id()))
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
    records::write(disk, CLUSTER_ID, &format!("{}\n", identity.encode()))
}

/// The content of the file that a recovery writes before it appends `entry` to the log.
pub fn after_recover<D: Disk>(
    disk: &mut D,
    identity: ClusterIdentity,
    entry: RecoveryEntry,
    log: LoadedLog<'_>,
) -> io::Result<String> {
    let earlier = Recovered::read(disk, CLUSTER_ID_AFTER_RECOVER, log)?;
    Ok([Recovered { identity, entry }].iter().chain(&earlier).map(Recovered::lines).collect())
}

#[cfg(test)]
mod tests;
