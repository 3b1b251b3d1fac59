//! Recovery: operations on the log of a stopped node.

use std::{fmt, io};

use super::failure::AdminError;
use super::member::{self, Member};
use super::{backup, identity};
use crate::base::{Index, Term};
use crate::codec::membership::{Configuration, Server};
use crate::disk::copy_on_write::Overlay;
use crate::disk::{DirectoryLock, Disk, LockError, RealDisk};
use crate::format::names::{CLUSTER_ID_AFTER_RECOVER, METADATA, closed_name, temporary_name};
use crate::runtime::NodeOptions;
use crate::runtime::os::clock;
use crate::storage::identity::{LoadedLog, after_recover};
use crate::storage::loader::{self, LoadOptions, Loaded};
use crate::storage::records::{self, RecoveryEntry};

/// Start of error texts, as in C.
const PREFIX: &str = "raft_recover(): ";

/// The last entry of a log; both numbers are 0 if the log is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastEntry {
    pub index: Index,
    pub term: Term,
}

/// A recovery that could not write its files.
#[derive(Debug)]
enum WriteError {
    /// The log does not have the entry.
    Unchanged(io::Error),
    /// The log has the entry, but a crash may lose it.
    NotDurable(io::Error),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        Self::Unchanged(error)
    }
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unchanged(error) => {
                write!(f, "{error}; the members are as they were: fix that and try again")
            }
            Self::NotDurable(error) => {
                write!(f, "{error}; the new members are set, but not durably: fix that and try again")
            }
        }
    }
}

/// Appends an entry that makes `members` the whole cluster.
///
/// The directory is locked meanwhile.
///
/// # Errors
/// `DQLITE_MISUSE` for an invalid list; `DQLITE_ERROR` if the directory is in use, or cannot be loaded or
/// written. Each has a message, even where C has none: an operator who recovers a cluster needs it.
pub fn recover(config: &NodeOptions, members: Vec<Member>) -> Result<(), AdminError> {
    let configuration = configuration(members)
        .map_err(|text| AdminError::misuse(format!("{PREFIX}{text}; nothing was changed")))?;
    let _lock = DirectoryLock::take(&config.directory).map_err(|error| {
        let advice = match error {
            LockError::Held { .. } => "stop the node that uses it first",
            LockError::Io { .. } => "the directory has to be writable",
        };
        AdminError::error(format!("{PREFIX}{error}; {advice}"))
    })?;
    let place = config.directory.display();
    let failed = |error: WriteError| AdminError::error(format!("{PREFIX}io: '{place}': {error}"));
    let mut disk = RealDisk::open(&config.directory).map_err(|error| failed(error.into()))?;
    let loaded = loader::load_to_recover(&mut disk, &options(config))
        .map_err(|error| AdminError::error(format!("{PREFIX}{error}")))?;
    loaded.notes.iter().for_each(|note| log::warn!("{note}"));
    log::info!("recover '{place}': last entry: index {}, term {}", loaded.last_index, loaded.last_term);
    change(&mut disk, &loaded, &configuration).map_err(failed)?;
    log::info!(
        "recover '{place}': from index {} on the cluster is {}; before, as of entry {}, it was {}; '{}' has \
         that, and how to undo this",
        loaded.last_index.next(),
        in_words(&configuration),
        loaded.configuration_index,
        in_words(&loaded.configuration),
        backup::NAME,
    );
    Ok(())
}

fn configuration(members: Vec<Member>) -> Result<Configuration, String> {
    member::check(&members)?;
    let server = |Member { id, address, role }| {
        let address =
            String::from_utf8(address).map_err(|_| format!("server {id}: expected an address in UTF-8"));
        address.map(|address| Server { id, address, role })
    };
    Ok(Configuration { servers: members.into_iter().map(server).collect::<Result<_, _>>()? })
}

fn in_words(configuration: &Configuration) -> String {
    let server = |it: &Server| format!("{} at '{}' ({:?})", it.id, it.address, it.role);
    configuration.servers.iter().map(server).collect::<Vec<_>>().join(", ")
}

/// Writes the backup file and the new identity, then appends the entry as a closed segment. The next start
/// invalidates the directory's other records.
fn change<D: Disk>(
    disk: &mut D,
    loaded: &Loaded<()>,
    configuration: &Configuration,
) -> Result<(), WriteError> {
    let next = loaded.last_index.next();
    let name = closed_name(next, next);
    let files = disk.list()?;
    let mut read = |wanted: &[&str]| -> io::Result<Vec<(String, Vec<u8>)>> {
        let found = files.iter().filter(|(name, _)| wanted.contains(&name.as_str()));
        found.map(|(name, _)| Ok((name.clone(), disk.read_all(name)?))).collect()
    };
    let before = read(&[backup::NAME])?;
    let metadata = read(&METADATA)?;
    let before = before.first().map(|(_, bytes)| bytes.as_slice());
    let content = backup::content(before, loaded, &metadata, &name);
    if before != Some(content.as_bytes()) {
        place(disk, backup::NAME, content.as_bytes())?;
    }
    let identity = identity::recovered(disk, configuration)?;
    let newest = (&loaded.configuration, loaded.configuration_index);
    let log = LoadedLog { entries: &loaded.entries, configuration: newest };
    let entry = RecoveryEntry::new(next, configuration);
    let identity = after_recover(disk, identity, entry, log)?;
    records::expect_recovery(disk, entry)?;
    place(disk, CLUSTER_ID_AFTER_RECOVER, identity.as_bytes())?;
    // Sync before writing the entry. Otherwise a crash could keep the new members but lose the backup of the
    // old ones, or the new identity.
    disk.sync_dir().map_err(|error| named(CLUSTER_ID_AFTER_RECOVER, &error))?;
    place(disk, &name, &RecoveryEntry::segment(next, configuration, loaded.highest_term()))?;
    // Sync before reporting success: the directory is copied to other machines next.
    disk.sync_dir().map_err(|error| WriteError::NotDurable(named(&name, &error)))
}

/// Writes a file; its name is not durable yet.
fn place<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    crate::disk::place(disk, &temporary_name(name), name, bytes).map_err(|error| named(name, &error))
}

fn named(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("write {name}: {error}"))
}

/// Loads the log and returns its last entry.
///
/// Loading repairs what a start would, except the metadata. While another node has the lock, that happens in
/// memory only.
///
/// # Errors
/// `DQLITE_ERROR` if the log cannot be loaded. Unlike in C, the error has a message.
pub fn describe_last_entry(config: &NodeOptions) -> Result<LastEntry, AdminError> {
    let failed = |text: String| AdminError::error(format!("dqlite_node_describe_last_entry(): {text}"));
    let lock = DirectoryLock::take(&config.directory);
    let mut disk = RealDisk::open(&config.directory).map_err(|error| failed(error.to_string()))?;
    let loaded = match lock {
        Ok(_lock) => load(&mut disk, config),
        Err(LockError::Held { .. }) => load(&mut Overlay::new(disk), config),
        Err(error @ LockError::Io { .. }) => return Err(failed(error.to_string())),
    };
    let loaded = loaded.map_err(failed)?;
    Ok(LastEntry { index: loaded.last_index, term: loaded.last_term })
}

fn options(config: &NodeOptions) -> LoadOptions {
    LoadOptions { auto_recovery: config.auto_recovery, id: config.id, wall_ns: clock::wall_ns() }
}

fn load<D: Disk>(disk: &mut D, config: &NodeOptions) -> Result<Loaded<()>, String> {
    let loaded = loader::load_offline(disk, &options(config)).map_err(|error| error.to_string())?;
    loaded.notes.iter().for_each(|note| log::warn!("{note}"));
    Ok(loaded)
}

#[cfg(test)]
mod tests;
