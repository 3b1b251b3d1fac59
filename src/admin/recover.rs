//! Recovery: operations on the log of a stopped node.

use std::io;

use super::failure::AdminError;
use super::member::{self, Member};
use super::{backup, identity};
use crate::base::{Entry, EntryKind, Index, Payload, Term};
use crate::codec::membership::{Configuration, Server};
use crate::disk::copy_on_write::Overlay;
use crate::disk::{DirectoryLock, Disk, LockError, RealDisk};
use crate::format::names::{CLUSTER_ID_AFTER_RECOVER, FileName, METADATA, closed_name, temporary_name};
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use crate::runtime::NodeOptions;
use crate::runtime::os::clock;
use crate::storage::identity::after_recover;
use crate::storage::loader::{self, LoadOptions, Loaded};

/// Start of error texts, as in C.
const PREFIX: &str = "raft_recover(): ";

/// The last entry of a log; both numbers are 0 if the log is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastEntry {
    pub index: Index,
    pub term: Term,
}

/// Appends an entry that makes `members` the whole cluster.
///
/// The directory is locked meanwhile.
///
/// # Errors
/// `DQLITE_MISUSE` for an invalid list; `DQLITE_ERROR` if the directory is in use, or cannot be loaded or
/// written. Each has a text, even where C has none: an operator who recovers a cluster needs it.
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
    let failed = |error: io::Error| {
        let place = config.directory.display();
        let advice = "the members are as they were: fix that and try again";
        AdminError::error(format!("{PREFIX}io: '{place}': {error}; {advice}"))
    };
    let mut disk = RealDisk::open(&config.directory).map_err(failed)?;
    let loaded = loader::load_to_recover(&mut disk, &options(config))
        .map_err(|error| AdminError::error(format!("{PREFIX}{error}")))?;
    loaded.notes.iter().for_each(|note| log::warn!("{note}"));
    let place = config.directory.display();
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
            String::from_utf8(address).map_err(|_| format!("server {id}: an address in UTF-8 expected"));
        address.map(|address| Server { id, address, role })
    };
    Ok(Configuration { servers: members.into_iter().map(server).collect::<Result<_, _>>()? })
}

fn in_words(configuration: &Configuration) -> String {
    let server = |it: &Server| format!("{} at '{}' ({:?})", it.id, it.address, it.role);
    configuration.servers.iter().map(server).collect::<Vec<_>>().join(", ")
}

/// Writes the backup file and the new identity, then appends the entry.
fn change<D: Disk>(disk: &mut D, loaded: &Loaded<()>, configuration: &Configuration) -> io::Result<()> {
    let next = loaded.last_index.next();
    let name = closed_name(next, next);
    let files = disk.list()?;
    let mut read = |wanted: &[&str]| -> io::Result<Vec<(String, Vec<u8>)>> {
        let found = files.iter().filter(|(name, _)| wanted.contains(&name.as_str()));
        found.map(|(name, _)| Ok((name.clone(), disk.read_all(name)?))).collect()
    };
    let (before, metadata) = (read(&[backup::NAME])?, read(&METADATA)?);
    let before = before.first().map(|(_, bytes)| bytes.as_slice());
    let content = backup::content(before, loaded, &metadata, &name);
    if before != Some(content.as_bytes()) {
        place(disk, backup::NAME, content.as_bytes())?;
    }
    let identity = after_recover(&identity::recovered(disk, configuration)?, configuration, next);
    write(disk, CLUSTER_ID_AFTER_RECOVER, identity.as_bytes())?;
    append(disk, next, &name, configuration)?;
    // Lost entries are no part of the log that begins here.
    let lacking = files.iter().filter(|(name, _)| matches!(FileName::parse(name), FileName::Lacking(..)));
    let mut lacking = lacking.map(|(name, _)| name).peekable();
    if lacking.peek().is_none() {
        return Ok(());
    }
    lacking.try_for_each(|name| disk.unlink(name))?;
    // Before success is reported: else a crash keeps this node from leading.
    disk.sync_dir()
}

/// Writes the entry as a closed segment. Its term is 1 whatever the log's is, as in C.
fn append<D: Disk>(disk: &mut D, index: Index, name: &str, configuration: &Configuration) -> io::Result<()> {
    let payload = Payload::from_bytes(&configuration.encode());
    let entry = Entry { term: Term(1), index, kind: EntryKind::Change, payload };
    let mut bytes = SEGMENT_HEADER.to_vec();
    encode_batch(&[entry], Before::Durable, &mut bytes);
    write(disk, name, &bytes)
}

/// Writes a file; it is durable with its name when this returns.
fn write<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    place(disk, name, bytes)?;
    // Before the entry: else a crash can keep the new members and lose the old ones, or the new identity. And before
    // success is reported: the directory is copied to other machines next.
    disk.sync_dir().map_err(|error| named(name, &error))
}

/// Writes a file; its name is not durable yet.
fn place<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    write_and_rename(disk, name, bytes).map_err(|error| named(name, &error))
}

fn named(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("write {name}: {error}"))
}

fn write_and_rename<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_name(name);
    let mut file = disk.create(&temporary)?;
    disk.write_at(&mut file, 0, bytes)?;
    // Before the rename: else a crash can leave an empty or torn segment at the end of the log, or an empty
    // backup file or identity.
    disk.sync(&mut file)?;
    disk.rename(&temporary, name)
}

/// Loads the log and returns its last entry.
///
/// Loading repairs what a start would, except the metadata. While another node has the lock, that happens in
/// memory only.
///
/// # Errors
/// `DQLITE_ERROR` if the log cannot be loaded. With a text, unlike in C.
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
mod tests {
    use super::*;
    use crate::base::{NodeId, Role};
    use crate::disk::SimulatedDisk;
    use crate::disk::simulated::{Fault, Survival};
    use crate::storage::identity::{LoadedLog, settle};

    fn servers(ids: &[u64]) -> Configuration {
        let server = |&id: &u64| Server { id: NodeId(id), address: id.to_string(), role: Role::Voter };
        Configuration { servers: ids.iter().map(server).collect() }
    }

    fn load(disk: &mut SimulatedDisk) -> Result<Loaded<()>, String> {
        let options = LoadOptions { auto_recovery: false, id: NodeId(1), wall_ns: 7 };
        loader::load_offline(disk, &options).map_err(|error| error.to_string())
    }

    fn recover(disk: &mut SimulatedDisk) -> Result<(), String> {
        let loaded = load(disk)?;
        change(disk, &loaded, &servers(&[1])).map_err(|error| error.to_string())
    }

    /// The directory of a killed node, from a cluster of three: two entries, the second in an open segment.
    fn killed() -> SimulatedDisk {
        let disk = SimulatedDisk::new(1);
        for (name, index) in [("0000000000000001-0000000000000001", 1), ("open-1", 2)] {
            let payload = Payload::from_bytes(&servers(&[1, 2, 3]).encode());
            let entry = Entry { index: Index(index), term: Term(4), kind: EntryKind::Change, payload };
            let mut bytes = SEGMENT_HEADER.to_vec();
            encode_batch(&[entry], Before::Durable, &mut bytes);
            if index == 2 {
                bytes.resize(4096, 0);
            }
            disk.put(name, &bytes);
        }
        disk
    }

    /// Simulates a power failure at each operation of a recovery of `begun`, whose log ends at `last`. Syncs
    /// of the class `ignored` have no effect. Returns the first error.
    fn sweep(begun: &SimulatedDisk, last: u64, ignored: Option<&str>) -> Result<(), String> {
        for number in 0.. {
            let mut done = false;
            for seed in 0..16 {
                let mut disk = begun.fork(seed);
                disk.ignore_syncs(ignored);
                disk.fail_at(number, Fault::PowerOff);
                done = recover(&mut disk).is_ok();
                let left = done.then(|| disk.fork(seed));
                disk.crash(if seed == 0 { Survival::Nothing } else { Survival::Torn });
                let lengths = |mut disk: SimulatedDisk| disk.list().unwrap();
                if left.is_some_and(|left| lengths(left) != lengths(disk.fork(seed))) {
                    return Err("what a recovery left is not durable".to_owned());
                }
                let loaded = load(&mut disk.fork(seed))?;
                let members = if last == 2 { servers(&[1, 2, 3]) } else { servers(&[1]) };
                let old = !done && loaded.last_index == Index(last) && loaded.configuration == members;
                let new = loaded.last_index == Index(last + 1) && loaded.configuration == servers(&[1]);
                if !old && !new {
                    return Err(format!("a log up to {} after operation {number}", loaded.last_index));
                }
                check_backup(&disk, loaded.last_index, number)?;
                let configuration = (&loaded.configuration, loaded.configuration_index);
                let log = LoadedLog { entries: &loaded.entries, configuration };
                if new && settle(&mut disk.fork(seed), log).unwrap().is_none() {
                    return Err(format!("new members without an identity after operation {number}"));
                }
                // The operator repeats an interrupted recovery.
                recover(&mut disk)?;
                let again = load(&mut disk)?.last_index;
                check_backup(&disk, again, number)?;
            }
            if done {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks that the backup has the three members of entry 2 and the way back, if there are new members.
    fn check_backup(disk: &SimulatedDisk, last: Index, number: u64) -> Result<(), String> {
        let text = disk.content(backup::NAME).map(|bytes| String::from_utf8(bytes).unwrap());
        let Some(text) = text.filter(|text| !text.is_empty() || last > Index(2)) else {
            let fine = last == Index(2) && disk.content(backup::NAME).is_none();
            return if fine { Ok(()) } else { Err(format!("no backup after operation {number}")) };
        };
        let added = (3..=last.0)
            .all(|at| text.contains(&format!("# added: {}\n", closed_name(Index(at), Index(at)))));
        let whole =
            text.contains("# last entry: index 2, term 4\n") && text.ends_with("  ID: 3\n  Role: 0\n");
        if whole && added { Ok(()) } else { Err(format!("after operation {number} it is kept that\n{text}")) }
    }

    #[test]
    fn an_interrupted_recovery_has_happened_or_not_and_every_sync_of_it_is_needed() {
        sweep(&killed(), 2, None).unwrap();
        let mut disk = killed();
        recover(&mut disk).unwrap();
        let classes = disk.sync_classes();
        let needless: Vec<_> =
            classes.iter().filter(|class| sweep(&killed(), 2, Some(class)).is_ok()).collect();
        // The last sync of a load that had nothing to write, and one that the sync after the backup's rename
        // repeats.
        assert_eq!(needless, ["sync_dir: nothing", "sync_dir: rename open-# #-#"]);
        assert!(classes.len() >= 6, "{classes:?}");
    }

    #[test]
    fn a_second_recovery_that_is_interrupted_keeps_what_was_before_the_first() {
        let mut disk = killed();
        recover(&mut disk).unwrap();
        sweep(&disk, 3, None).unwrap();
    }

    #[test]
    fn a_recovery_is_undone_by_deleting_what_it_added() {
        let mut disk = killed();
        recover(&mut disk).unwrap();
        recover(&mut disk).unwrap();
        let text = String::from_utf8(disk.content(backup::NAME).unwrap()).unwrap();
        for name in text.lines().filter_map(|line| line.strip_prefix("# added: ")) {
            disk.unlink(name).unwrap();
        }
        let loaded = load(&mut disk).unwrap();
        assert_eq!((loaded.last_index, loaded.last_term), (Index(2), Term(4)));
        assert_eq!(loaded.configuration, servers(&[1, 2, 3]));
    }
}
