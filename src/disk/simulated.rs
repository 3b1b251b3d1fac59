//! Simulated disk: a directory in memory that loses, tears and refuses writes on request.
//!
//! It separates what a program sees from what would survive a crash. Bytes and lengths become durable by
//! [`Disk::sync`], names by [`Disk::sync_dir`], nothing earlier and nothing else. [`SimulatedDisk::crash`] simulates a
//! power failure and decides, from the seed, which unsynced changes survive: any set of 512-byte sectors, truncations
//! and names, in any order. After a failed sync the same is decided at once. What is lost then stays lost whatever is
//! synced later, while reads still return it, as on real operating systems.

mod model;
mod shared;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use super::seam::{Disk, Folders};
use crate::base::lock;
use model::{Model, NameChange};

/// A fault of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It fails like a broken medium; a write or a sync may have been carried out in part.
    Broken,
    /// It fails because the disk is full; half of a write has been carried out.
    NoSpace,
    /// The power fails during it: it and all later ones fail until [`SimulatedDisk::crash`].
    PowerOff,
}

/// The unsynced changes that survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    Nothing,
    /// All changes survive, as when only the process is killed.
    Everything,
    /// Each sector, truncation and name change survives or not at random.
    Torn,
}

/// An open file of a [`SimulatedDisk`].
#[derive(Clone, Debug)]
pub struct FaultFile {
    inode: usize,
    boot: u64,
}

struct State {
    model: Model,
    boot: u64,
    operations: u64,
    read_bytes: u64,
    faults: Vec<(u64, Fault)>,
    off: bool,
    capacity: Option<u64>,
    /// A limit like `capacity`, which the free space does not show.
    quota: Option<u64>,
    ignored: Option<String>,
    classes: BTreeSet<String>,
    trace: Vec<String>,
    refuses_links: bool,
}

/// The directory. Clones share it, also between threads.
#[derive(Clone)]
pub struct SimulatedDisk {
    state: Arc<Mutex<State>>,
    /// The prefix of its files' names in the model. It is empty, except for a subdirectory.
    prefix: String,
}

impl SimulatedDisk {
    /// An empty directory; `seed` decides what survives.
    pub fn new(seed: u64) -> Self {
        let state = State {
            model: Model::new(seed),
            boot: 0,
            operations: 0,
            read_bytes: 0,
            faults: Vec::new(),
            off: false,
            capacity: None,
            quota: None,
            ignored: None,
            classes: BTreeSet::new(),
            trace: Vec::new(),
            refuses_links: false,
        };
        Self { state: Arc::new(Mutex::new(state)), prefix: String::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Injects `fault` into the `number`-th operation from now, counted from 0. Reads and listings do not count.
    pub fn fail_at(&self, number: u64, fault: Fault) {
        let mut state = self.state();
        let at = state.operations + number;
        state.faults.push((at, fault));
    }

    /// The number of operations, without reads and lists.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// The number of bytes read.
    pub fn read_bytes(&self) -> u64 {
        self.state().read_bytes
    }

    /// Sets the size of the disk: the files may have this many bytes in all.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// Like [`Self::set_capacity`], but the reported free space stays as it is.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.state().quota = bytes;
    }

    /// The size of all files together.
    pub fn used_bytes(&self) -> u64 {
        self.state().model.used_bytes()
    }

    /// Syncs of this class (see [`SimulatedDisk::sync_classes`]) report success and do nothing.
    pub fn ignore_syncs(&self, class: Option<&str>) {
        self.state().ignored = class.map(str::to_owned);
    }

    /// The classes of all syncs so far: what was synced, and what had happened to it since the last one.
    pub fn sync_classes(&self) -> BTreeSet<String> {
        self.state().classes.clone()
    }

    /// The operations since the last call, one line each; reads and lists are left out.
    pub fn take_trace(&self) -> Vec<String> {
        std::mem::take(&mut self.state().trace)
    }

    /// Simulates a power failure and a reboot: decides which unsynced changes survive, closes all files and removes all
    /// faults.
    pub fn crash(&self, survival: Survival) {
        let mut state = self.state();
        state.model.crash(survival);
        state.boot += 1;
        state.off = false;
        state.faults.clear();
        state.trace.clear();
    }

    /// A file as a program sees it, for tests.
    pub fn content(&self, name: &str) -> Option<Vec<u8>> {
        self.state().model.content(name)
    }

    /// Creates a durable file, for tests.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        self.state().model.put(name, bytes);
    }

    /// A second disk with the present content; they share nothing.
    pub fn fork(&self, seed: u64) -> Self {
        let copy = Self::new(seed);
        copy.state().model = self.state().model.fork(seed);
        copy
    }

    /// The name of one of this directory's files in the model.
    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Makes hard links fail, as on a file system without them.
    pub fn refuse_links(&self) {
        self.state().refuses_links = true;
    }
}

impl State {
    /// Counts one operation and returns its fault. `line` describes it in the trace.
    fn begin(&mut self, line: String) -> io::Result<Option<Fault>> {
        if self.off {
            return Err(power_is_off());
        }
        let number = self.operations;
        self.operations += 1;
        self.trace.push(line);
        let fault = self.faults.iter().find(|(at, _)| *at == number).map(|(_, fault)| *fault);
        if fault == Some(Fault::PowerOff) {
            self.off = true;
        }
        Ok(fault)
    }

    fn inode(&self, file: &FaultFile) -> io::Result<usize> {
        if self.off || file.boot != self.boot {
            return Err(power_is_off());
        }
        Ok(file.inode)
    }

    /// Changes directory entries atomically: if the medium is broken, nothing changes.
    fn change_names(&mut self, line: String, change: NameChange) -> io::Result<()> {
        match self.begin(line)? {
            None => self.model.change_names(change),
            Some(Fault::PowerOff) => {
                self.model.change_names(change);
                return Err(power_is_off());
            }
            Some(fault) => return Err(refusal(fault)),
        }
        Ok(())
    }

    /// Checks that there is disk space for this range of a file. The error is the offset at which the space runs out.
    fn check_space(&self, inode: usize, bytes: Range<u64>) -> Result<(), u64> {
        let now = self.model.len(inode);
        let grown = bytes.end.saturating_sub(now);
        let holes = self.model.hole_bytes(inode, bytes.clone());
        let limit = self.capacity.into_iter().chain(self.quota).min();
        let free = limit.map_or(u64::MAX, |all| all.saturating_sub(self.model.used_bytes()));
        let free = free.checked_sub(holes).ok_or(bytes.start)?;
        if grown > free { Err(now + free) } else { Ok(()) }
    }

    fn count_sync(&mut self, class: String) -> bool {
        let ignored = self.ignored.as_ref() == Some(&class);
        self.classes.insert(class);
        ignored
    }
}

fn power_is_off() -> io::Error {
    io::Error::other("the power is off")
}

fn refusal(fault: Fault) -> io::Error {
    match fault {
        Fault::Broken => io::Error::other("the medium is broken"),
        Fault::NoSpace => io::Error::from(io::ErrorKind::StorageFull),
        Fault::PowerOff => power_is_off(),
    }
}

fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{name}: no such file"))
}

impl Disk for SimulatedDisk {
    type File = FaultFile;

    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let state = self.state();
        if state.off { Err(power_is_off()) } else { Ok(state.model.list(&self.prefix, false)) }
    }

    fn create(&mut self, name: &str) -> io::Result<FaultFile> {
        let name = &self.path(name);
        let mut state = self.state();
        if !state.off && state.model.find(name).is_some() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{name}: exists")));
        }
        let inode = state.model.new_inode(name);
        let change = NameChange { gone: None, there: Some((name.to_owned(), inode)) };
        state.change_names(format!("create {name}"), change)?;
        Ok(FaultFile { inode, boot: state.boot })
    }

    fn open(&mut self, name: &str) -> io::Result<FaultFile> {
        let name = &self.path(name);
        let state = self.state();
        if state.off {
            return Err(power_is_off());
        }
        let inode = state.model.find(name).ok_or_else(|| not_found(name))?;
        Ok(FaultFile { inode, boot: state.boot })
    }

    fn read_at(&mut self, file: &FaultFile, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state();
        let inode = state.inode(file)?;
        let len = state.model.read(inode, offset, buf);
        state.read_bytes += len as u64;
        Ok(len)
    }

    fn drop_cached(&mut self, file: &FaultFile) {
        self.state().model.drop_cached(file.inode);
    }

    fn write_at(&mut self, file: &mut FaultFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.inode(file)?;
        let line = format!("write {} {offset}+{}", state.model.name(inode), bytes.len());
        let fault = state.begin(line)?;
        let (done, refused) = match (fault, state.check_space(inode, offset..offset + bytes.len() as u64)) {
            (None, Ok(())) => (bytes, None),
            (None, Err(end)) => {
                let fits = usize::try_from(end.saturating_sub(offset)).unwrap_or(0);
                (bytes.get(..fits).unwrap_or(bytes), Some(Fault::NoSpace))
            }
            (Some(Fault::PowerOff), _) => (bytes, Some(Fault::PowerOff)),
            (Some(fault), _) => (bytes.get(..bytes.len() / 2).unwrap_or(&[]), Some(fault)),
        };
        state.model.write(inode, offset, done);
        refused.map_or(Ok(()), |fault| Err(refusal(fault)))
    }

    fn set_len(&mut self, file: &mut FaultFile, len: u64) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.inode(file)?;
        let line = format!("set_len {} {len}", state.model.name(inode));
        let fault = state.begin(line)?;
        if matches!(fault, None | Some(Fault::PowerOff)) {
            state.model.set_len(inode, len);
        }
        fault.map_or(Ok(()), |fault| Err(refusal(fault)))
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        let state = self.state();
        Ok(state.capacity.map_or(u64::MAX, |all| all.saturating_sub(state.model.used_bytes())))
    }

    fn preallocate(&mut self, file: &mut FaultFile, len: u64) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.inode(file)?;
        let line = format!("preallocate {} {len}", state.model.name(inode));
        let mut fault = state.begin(line)?;
        // As ext4 does it: the space that was taken before the disk was full stays taken.
        let got = match (fault, state.check_space(inode, 0..len)) {
            (None | Some(Fault::PowerOff), Ok(())) => len,
            (None | Some(Fault::PowerOff), Err(end)) => {
                fault = fault.or(Some(Fault::NoSpace));
                end
            }
            (Some(Fault::NoSpace), _) => state.model.len(inode).midpoint(len),
            (Some(Fault::Broken), _) => 0,
        };
        if state.model.len(inode) < got {
            state.model.set_len(inode, got);
        }
        fault.map_or(Ok(()), |fault| Err(refusal(fault)))
    }

    fn sync(&mut self, file: &mut FaultFile) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.inode(file)?;
        let line = format!("sync {}", state.model.name(inode));
        let fault = state.begin(line)?;
        let class = state.model.sync_class(inode);
        let ignored = state.count_sync(class);
        match fault {
            None if ignored => {}
            None => state.model.sync(inode),
            Some(Fault::PowerOff) => return Err(power_is_off()),
            Some(fault) => {
                state.model.lose(inode);
                return Err(refusal(fault));
            }
        }
        Ok(())
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        let mut state = self.state();
        let fault = state.begin("sync_dir".to_owned())?;
        let class = state.model.sync_dir_class(&self.prefix);
        let ignored = state.count_sync(class);
        match fault {
            None if ignored => {}
            None => state.model.sync_dir(&self.prefix),
            Some(fault) => return Err(refusal(fault)),
        }
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let from = &self.path(from);
        let to = &self.path(to);
        let mut state = self.state();
        let found = state.model.find(from);
        if state.off {
            return Err(power_is_off());
        }
        let inode = found.ok_or_else(|| not_found(from))?;
        let change = NameChange { gone: Some((from.to_owned(), inode)), there: Some((to.to_owned(), inode)) };
        state.change_names(format!("rename {from} {to}"), change)
    }

    fn unlink(&mut self, name: &str) -> io::Result<()> {
        let name = &self.path(name);
        let mut state = self.state();
        let found = state.model.find(name);
        if state.off {
            return Err(power_is_off());
        }
        let inode = found.ok_or_else(|| not_found(name))?;
        let change = NameChange { gone: Some((name.to_owned(), inode)), there: None };
        state.change_names(format!("unlink {name}"), change)
    }
}

/// Each subdirectory is an inode with a name, and its files are named `INODE/NAME` in the model.
impl Folders for SimulatedDisk {
    fn folders(&mut self, is_wanted: fn(&str) -> bool) -> io::Result<Vec<String>> {
        let state = self.state();
        let names = state.model.list(&self.prefix, true).into_iter().map(|(name, _)| name);
        if state.off { Err(power_is_off()) } else { Ok(names.filter(|name| is_wanted(name)).collect()) }
    }

    fn create_folder(&mut self, name: &str) -> io::Result<()> {
        let folder = self.create(name)?;
        self.state().model.make_folder(folder.inode);
        Ok(())
    }

    fn open_folder(&mut self, name: &str) -> io::Result<Self> {
        let folder = self.open(name)?;
        Ok(Self { prefix: format!("{}/", folder.inode), ..self.clone() })
    }

    fn remove_folder(&mut self, name: &str) -> io::Result<()> {
        if !self.open_folder(name)?.list()?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.unlink(name)
    }

    fn link(&mut self, name: &str, folder: &mut Self) -> io::Result<()> {
        let mut state = self.state();
        if state.refuses_links {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let original = state.model.find(&self.path(name)).ok_or_else(|| not_found(name))?;
        let there = Some((folder.path(name), state.model.new_link(original)));
        state.change_names(format!("link {name}"), NameChange { gone: None, there })
    }
}
