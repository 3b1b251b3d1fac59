//! Inspection: what a node would start with in a data directory. Repairs happen in memory, so nothing changes there.

mod scratch;

use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dqlite_formats::cluster::ClusterId;

use super::member::Member;
use crate::base::{Index, NodeId, PageNo, Role, SLOT_BYTES, Term, slot_offset};
use crate::codec::membership::Server;
use crate::disk::copy_on_write::Overlay;
use crate::disk::{DirectoryLock, Disk, LockError, RealDisk};
use crate::format::names::{LOCK, PAGES};
use crate::format::outvoted;
use crate::format::recovery::Listing;
use crate::pages::{Database, PageError, StoredPage, View};
use crate::runtime::os::clock;
use crate::runtime::snapshot::check;
use crate::runtime::snapshot::replay::replay;
use crate::storage::identity::{self, LoadedLog};
use crate::storage::loader::{self, LoadOptions, Loaded};
use crate::storage::{dropped, records};
use scratch::{Scratch, discarding_store};

/// Maximum number of damaged pages that are reported individually.
const DAMAGED_PAGES_MAX: usize = 20;

/// What a finding is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The end of the log.
    Log {
        term: Term,
        index: Index,
    },
    Database {
        name: String,
        bytes: u64,
    },
    Member(Member),
    /// The identity of the cluster.
    Cluster(ClusterId),
    /// The name of a recovery with which no node has started yet.
    Recovery,
    /// Lost entries that this recovery gives up.
    Loss,
    /// Damage that a start repairs, and what the repair loses.
    Repair,
    /// A page or a database that stays unreadable after a start.
    Damage,
    /// The reason why no node can start.
    Error,
}

impl Subject {
    /// Its name in the C API.
    pub fn name(&self) -> &'static CStr {
        match self {
            Self::Log { .. } => c"log",
            Self::Database { .. } => c"database",
            Self::Member(_) => c"member",
            Self::Cluster(_) => c"cluster",
            Self::Recovery => c"recovery",
            Self::Loss => c"loss",
            Self::Repair => c"repair",
            Self::Damage => c"damage",
            Self::Error => c"error",
        }
    }
}

/// Reports what is in the directory at `path`. Returns whether a node could start with it.
///
/// `id` is the node's ID. If it is 0 and the cluster has a single voter, the node is assumed to be that
/// voter.
pub fn inspect(path: &Path, id: NodeId, mut report: impl FnMut(Subject, String)) -> bool {
    let _temp_fallback = crate::vfs::TempFallback::new(path);
    look(path, id, &mut report).map_err(|text| report(Subject::Error, text)).is_ok()
}

/// The copies of dropped writes in the directory at `path`, each with what the operator should do about it.
pub fn dropped_writes(path: &Path) -> Vec<(PathBuf, String)> {
    let names = RealDisk::open(path).and_then(|mut disk| dropped::list(&mut disk)).unwrap_or_default();
    names.into_iter().map(|name| (path.join(&name), dropped::remedy(&path.join(name)))).collect()
}

/// The last index in the name of a closed segment or a snapshot, and whether there is an open segment. This takes no
/// lock, so a node may run in the directory.
///
/// # Errors
/// The directory cannot be listed.
pub fn listed_log_end(path: &Path) -> std::io::Result<(Index, bool)> {
    let listing = Listing::new(&RealDisk::open(path)?.list()?);
    let closed = listing.closed.iter().map(|(_, _, last)| *last);
    let last = closed.chain(listing.snapshots.iter().map(|files| files.name.index)).max();
    Ok((last.unwrap_or(Index(0)), !listing.open.is_empty()))
}

/// The members in the log of a stopped node, as a recovery would find them; so the log may be damaged.
///
/// # Errors
/// If not even a recovery could load the directory.
pub fn members(path: &Path) -> Result<Vec<Member>, String> {
    members_on(&RealDisk::open(path).map_err(|error| error.to_string())?)
}

fn look(path: &Path, id: NodeId, report: &mut impl FnMut(Subject, String)) -> Result<(), String> {
    let mut disk = RealDisk::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let files = disk.list().map_err(|error| format!("{}: {error}", path.display()))?;
    // Taking the lock would create the file. Without it no node uses the directory.
    let lock = files.iter().any(|(name, _)| name == LOCK).then(|| DirectoryLock::take(path));
    if let Some(Err(held @ LockError::Held { .. })) = &lock {
        return Err(format!("{held}: ask the running node for its status instead"));
    }
    let id = if id == NodeId(0) { only_voter(&disk).unwrap_or(id) } else { id };
    let (mut disk, mut loaded) = load(&disk, id, Scratch::default())?;
    let has_table = loaded.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_table);
    let (before, found) =
        loaded.snapshot.take().map_or((Index(0), Vec::new()), |it| (it.meta.index, it.databases));
    let slot = |page: &StoredPage| if let StoredPage::Evicted(address) = page { address.slot() } else { 0 };
    let last_slot = found.iter().flat_map(|database| &database.pages).map(slot).max().unwrap_or(0);
    let store = discarding_store();
    // Reserve the snapshot's slots, so that every page from the log gets a slot after `last_slot`.
    let _of_the_snapshot = store.reserve(1..=last_slot);
    let databases = found.into_iter().map(|found| check::database(&found)).collect::<Result<Vec<_>, _>>()?;
    databases.iter().for_each(|database| store.attach(database));
    let entries = (before.next(), loaded.last_index);
    let databases = replay(&mut disk, databases, entries, Some(&store), &AtomicBool::new(false))?;
    describe(&loaded, &databases, report);
    let configuration = (&loaded.configuration, loaded.configuration_index);
    let cluster = identity::settle(&mut disk, LoadedLog { entries: &loaded.entries, configuration });
    if let Some(cluster) = cluster.map_err(|error| format!("io: {error}"))? {
        report(Subject::Cluster(cluster.id), format!("{}, {}", cluster.id, cluster.origin.name()));
    }
    if has_table {
        check_pages(&mut disk, &databases, last_slot, report)?;
    }
    if let Some(record) = records::read_outvoted(&mut disk) {
        report(Subject::Damage, outvoted::describe(&record));
    }
    match records::settle_divergence(&mut disk, loaded.last_index).map_err(|error| format!("io: {error}"))? {
        Some(reason) => Err(format!("its history has diverged from the cluster's: {reason}")),
        None => Ok(()),
    }
}

/// Loads the directory as a start does. Returns it with its repairs.
fn load(
    below: &RealDisk,
    id: NodeId,
    pages: Scratch,
) -> Result<(Overlay<RealDisk>, Loaded<StoredPage>), String> {
    let mut disk = Overlay::new(below.clone());
    let loaded =
        loader::load_with(&mut disk, &options(id), &|image| pages.add(image), &|found| pages.check(found));
    if pages.missed_pages() {
        drop((disk, loaded));
        return load(below, id, Scratch::with_file()?);
    }
    pages.finish()?;
    Ok((disk, loaded.map_err(|error| error.to_string())?))
}

fn options(id: NodeId) -> LoadOptions {
    LoadOptions { auto_recovery: true, id, wall_ns: clock::wall_ns() }
}

fn members_on(disk: &RealDisk) -> Result<Vec<Member>, String> {
    let loaded = loader::load_to_recover(&mut Overlay::new(disk.clone()), &options(NodeId(0)));
    Ok(loaded.map_err(|error| error.to_string())?.configuration.servers.iter().map(member).collect())
}

fn member(server: &Server) -> Member {
    Member { id: server.id, address: server.address.clone().into(), role: server.role }
}

fn only_voter(disk: &RealDisk) -> Option<NodeId> {
    let mut voters = members_on(disk).ok()?.into_iter().filter(|member| member.role == Role::Voter);
    let first = voters.next()?;
    if voters.next().is_none() { Some(first.id) } else { None }
}

/// Verifies all pages that the databases have in the page file, up to `last_slot`. A start does not read
/// them.
fn check_pages<D: Disk>(
    disk: &mut D,
    databases: &[Arc<Database>],
    last_slot: u32,
    report: &mut impl FnMut(Subject, String),
) -> Result<(), String> {
    let file = disk.open(PAGES).map_err(|error| format!("open {PAGES}: {error}"))?;
    let mut image = [0; SLOT_BYTES];
    let mut damaged = 0;
    for database in databases {
        let version = database.pin(View::Committed);
        let evicted = (1..=version.n_pages()).map(PageNo).filter_map(|no| Some((no, version.address(no)?)));
        let mut evicted: Vec<_> = evicted.filter(|(_, address)| address.slot() <= last_slot).collect();
        evicted.sort_unstable_by_key(|(_, address)| address.slot());
        for (no, address) in evicted {
            let read = disk.read_at(&file, slot_offset(address.slot()), &mut image);
            let Err(why) = read.map_err(|error| error.to_string()).and_then(|_| address.verify(&image))
            else {
                continue;
            };
            damaged += 1;
            if damaged <= DAMAGED_PAGES_MAX {
                report(Subject::Damage, PageError::of(database.name(), no, address, &why).0);
            }
        }
    }
    if damaged > 0 {
        let advice =
            "replace this node if the others have a leader; else keep its files and restore a backup";
        report(Subject::Damage, format!("pages that cannot be read: {damaged}; {advice}"));
    }
    Ok(())
}

fn describe(
    loaded: &Loaded<StoredPage>,
    databases: &[Arc<Database>],
    report: &mut impl FnMut(Subject, String),
) {
    let term = loaded.last_term;
    let index = loaded.last_index;
    report(Subject::Log { term, index }, format!("up to entry {index} of term {term}"));
    for database in databases {
        let name = String::from_utf8_lossy(database.name());
        let bytes = database.pin(View::Committed).bytes();
        report(Subject::Database { name: name.to_string(), bytes }, format!("{name}, {bytes} bytes"));
    }
    for server in &loaded.configuration.servers {
        let text = format!("{}, {}, with the id {}", server.address, server.role.name(), server.id);
        report(Subject::Member(member(server)), text);
    }
    if let Some(entry) = loaded.recovery {
        report(Subject::Recovery, entry.to_string());
    }
    if let Some(index) = loaded.given_up {
        report(Subject::Loss, format!("the log was damaged: its last entries, up to {index}, are given up"));
    }
    for note in &loaded.notes {
        report(Subject::Repair, note.clone());
    }
    if let Some((_, index)) = loaded.lacks {
        let text = format!("the entries up to {index} are lost here: another node has to send them");
        report(Subject::Repair, text);
    }
}
