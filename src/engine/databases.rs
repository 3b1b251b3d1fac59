//! Databases of a node: for each the page store, the queue of writers, and the replies that wait for a
//! commit.
//!
//! Invariant: a reply that reports a write, or a read of an uncommitted version, is sent only when that
//! version is committed, unless the core sends it as blind. Databases are kept in the order in which
//! this node learned of them, which is their order in snapshots.

mod state;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::scheduler::{ConnectionId, QueueEffect, Timeouts};
use crate::base::limits::STAGED_ABOVE_BYTES;
use crate::base::{BrokenInvariant, Index, NodeId, Prng, Time, VersionSeq};
use crate::pages::{CommitDenied, Database, Garbage, PageStore, ReadCheck, Version};
pub use state::DatabaseState;

/// Number of a database in the node's list. It is never used again for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DatabaseId(pub u64);

/// The size of all committed databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    pub bytes: u64,
    pub databases: u64,
}

/// State of a version that a reply depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Committed: the reply may be sent.
    Committed,
    /// Not committed yet: the reply waits.
    Held,
    /// Discarded: the reply must not be sent.
    Discarded,
}

/// All databases of the node.
#[derive(Debug)]
pub struct Databases {
    /// The states are boxed, since half of the slots in a B-tree's nodes are unused.
    list: BTreeMap<DatabaseId, Box<DatabaseState>>,
    next: u64,
    by_name: BTreeMap<Vec<u8>, DatabaseId>,
    timeouts: Timeouts,
    page_size: u32,
    sqlite_version: u32,
    writable: Result<(), CommitDenied>,
    /// The limit for the bytes of a transaction, and the member that is its reason.
    transaction_max: (u64, NodeId),
    staged_above: u64,
    /// Databases whose queues may have effects. This set and the next four avoid scanning all databases.
    touched: DatabaseSet,
    /// Databases whose queues have a timeout.
    timed: DatabaseSet,
    /// Databases that may have transactions to propose.
    unproposed: DatabaseSet,
    /// Databases with newly committed versions: replies that waited for them may be sent.
    newly_committed: DatabaseSet,
    /// Databases whose queues are paused.
    paused: DatabaseSet,
    /// Whether writers are paused because a snapshot needs the remaining disk space.
    holds_writers: bool,
    /// The sum of the committed sizes.
    bytes: u64,
    /// Old pages that are slow to drop.
    garbage: Vec<Garbage>,
    /// Gives each database its instance number.
    instances: Prng,
    takes_pages: bool,
    read_check: ReadCheck,
    /// Stores the pages that do not fit in the memory budget.
    store: Option<Arc<PageStore>>,
    /// A newly added database may not know the commit IDs of entries up to this index. It is the index of the
    /// snapshot that this node started from or installed, or the last entry of a database that was deleted
    /// since.
    unknown_to: Index,
}

impl Databases {
    /// Creates an empty list. Later databases get pages of `page_size` bytes, and refuse writes until
    /// [`Self::set_writable`] allows them.
    pub fn new(timeouts: Timeouts, page_size: u32, sqlite_version: u32) -> Self {
        Self {
            list: BTreeMap::new(),
            next: 0,
            by_name: BTreeMap::new(),
            timeouts,
            page_size,
            sqlite_version,
            writable: Err(CommitDenied::NotLeader),
            transaction_max: (u64::MAX, NodeId(0)),
            staged_above: STAGED_ABOVE_BYTES,
            touched: DatabaseSet::default(),
            timed: DatabaseSet::default(),
            unproposed: DatabaseSet::default(),
            newly_committed: DatabaseSet::default(),
            paused: DatabaseSet::default(),
            holds_writers: false,
            bytes: 0,
            garbage: Vec::new(),
            instances: Prng::new(0),
            takes_pages: false,
            // Without a busy timeout a program has asked for the C library's behaviour.
            read_check: if timeouts.wait.is_zero() { ReadCheck::Off } else { ReadCheck::On },
            store: None,
            unknown_to: Index(0),
        }
    }

    /// Sets the seed of the databases' instance numbers. It must differ for each run of the node.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        Self { instances: Prng::new(seed), ..self }
    }

    /// Enables a seeded bug if `skips` is set: a transaction that another writer has overtaken continues even
    /// if what it read has changed.
    #[must_use]
    pub fn skipping_read_checks(self, skips: bool) -> Self {
        Self { read_check: if skips { ReadCheck::Skipped } else { self.read_check }, ..self }
    }

    /// Sets the bytes of pages above which a write set is staged.
    #[must_use]
    pub fn staging_above(self, staged_above: u64) -> Self {
        Self { staged_above, ..self }
    }

    /// Adds a database from a snapshot.
    pub fn insert(&mut self, database: Arc<Database>) -> DatabaseId {
        database.set_instance(self.instances.next_u64());
        database.set_takes_pages(self.takes_pages);
        database.set_read_check(self.read_check);
        database.allow_idling();
        database.note_snapshot(self.unknown_to);
        database.set_writable(self.writable);
        database.limit_transactions(self.transaction_max.0, self.transaction_max.1);
        database.set_staged_above(self.staged_above);
        if let Some(store) = &self.store {
            store.attach(&database);
        }
        let db = DatabaseId(self.next);
        self.next += 1;
        self.by_name.insert(database.name().to_vec(), db);
        self.list.insert(db, Box::new(DatabaseState::new(database, self.timeouts)));
        self.note_size(db);
        db
    }

    /// Replaces all databases by those of a leader's snapshot. Connections stay open. They finish their
    /// transaction on the old data, and see the new data from the next one on. A database that is not in
    /// `fresh` becomes empty, as if it had just been opened.
    ///
    /// Returns old versions, which may be large: drop them on another thread.
    pub fn restore(&mut self, fresh: Vec<Arc<Database>>) -> Vec<Arc<Version>> {
        let mut old = Vec::new();
        let mut missing: BTreeMap<Vec<u8>, DatabaseId> = self.by_name.clone();
        for database in fresh {
            match missing.remove(database.name()) {
                Some(db) => old.extend(self.restore_one(db, database)),
                None => {
                    self.insert(database);
                }
            }
        }
        for (name, db) in missing {
            old.extend(self.restore_one(db, Database::new(&name, self.page_size, self.sqlite_version)));
        }
        old
    }

    fn restore_one(&mut self, db: DatabaseId, fresh: Arc<Database>) -> Vec<Arc<Version>> {
        let writable = self.writable;
        let (bytes_max, member) = self.transaction_max;
        let store = self.store.clone();
        let Some(state) = self.get_mut(db) else { return Vec::new() };
        let old = match state.database.restore_from(&fresh) {
            Ok(old) => old,
            Err(error) => {
                // Not possible with databases that this library writes: connections keep the old data, and
                // can only read.
                log::warn!("database '{}': {error}", String::from_utf8_lossy(fresh.name()));
                state.database.set_writable(Err(CommitDenied::NotLeader));
                fresh.set_writable(writable);
                fresh.limit_transactions(bytes_max, member);
                // A new instance number, since its versions are unrelated to those of the old database.
                fresh.set_instance(state.database.instance().wrapping_add(1));
                fresh.set_takes_pages(state.database.takes_pages());
                fresh.set_read_check(state.database.read_check());
                if let Some(store) = store {
                    store.attach(&fresh);
                }
                state.database = fresh;
                Vec::new()
            }
        };
        self.note_size(db);
        old
    }

    /// Returns the database with this name; creates an empty one if there is none.
    pub fn open(&mut self, name: &[u8]) -> DatabaseId {
        match self.find(name) {
            Some(db) => db,
            None => self.insert(Database::new(name, self.page_size, self.sqlite_version)),
        }
    }

    /// The database with this name, if the node has it.
    pub fn find(&self, name: &[u8]) -> Option<DatabaseId> {
        self.by_name.get(name).copied()
    }

    /// Removes a database that is empty and not open: clients may use any number of names.
    pub fn forget_empty(&mut self, db: DatabaseId) {
        if let Some(state) = self.list.remove(&db) {
            self.by_name.remove(state.database.name());
            self.bytes -= state.counted_bytes;
            // Its clients may still ask for the outcome of a commit, once they have opened the name again.
            let last = state.database.entry_of(state.database.committed_seq());
            self.unknown_to = self.unknown_to.max(last);
        }
        for set in [
            &mut self.touched,
            &mut self.timed,
            &mut self.unproposed,
            &mut self.newly_committed,
            &mut self.paused,
        ] {
            set.remove(&db);
        }
    }

    /// The state of the database at `db`.
    pub fn get(&self, db: DatabaseId) -> Option<&DatabaseState> {
        self.list.get(&db).map(Box::as_ref)
    }

    /// The state of the database at `db`.
    pub fn get_mut(&mut self, db: DatabaseId) -> Option<&mut DatabaseState> {
        let state = self.list.get_mut(&db)?;
        self.touched.insert(db);
        Some(state)
    }

    /// All databases, in the order in which the node learned of them.
    pub fn iter(&self) -> impl Iterator<Item = (DatabaseId, &DatabaseState)> {
        self.list.iter().map(|(db, state)| (*db, &**state))
    }

    /// The size of all committed databases.
    pub fn size(&self) -> DataSize {
        DataSize { bytes: self.bytes, databases: self.list.len() as u64 }
    }

    /// Updates the total size after the database's committed version has changed.
    pub(crate) fn note_size(&mut self, db: DatabaseId) {
        if let Some(state) = self.list.get_mut(&db) {
            let bytes = state.committed_bytes();
            self.bytes = self.bytes - std::mem::replace(&mut state.counted_bytes, bytes) + bytes;
        }
    }

    /// Allows or refuses writes on all databases, including later ones.
    pub fn set_writable(&mut self, writable: Result<(), CommitDenied>) {
        self.writable = writable;
        self.list.values().for_each(|state| state.database.set_writable(writable));
    }

    /// Records that all databases are at least as new as the snapshot at this entry.
    pub fn note_snapshot(&mut self, entry: Index) {
        self.unknown_to = entry;
        self.list.values().for_each(|state| state.database.note_snapshot(entry));
    }

    /// Lets the store evict pages of all databases, and of later ones.
    pub fn set_page_store(&mut self, store: Arc<PageStore>) {
        self.list.values().for_each(|state| store.attach(&state.database));
        self.store = Some(store);
    }

    /// The store, if there is a memory budget.
    pub fn page_store(&self) -> Option<&Arc<PageStore>> {
        self.store.as_ref()
    }

    /// Stops granting the database's write lock while writers must wait, and resumes afterwards.
    pub fn pause_or_resume(&mut self, db: DatabaseId) {
        let is_held = self.holds_writers;
        if let Some(state) = self.get_mut(db) {
            state.pause_or_resume(is_held);
        }
    }

    /// Resumes each paused queue whose reason to pause has gone.
    pub fn resume_writers(&mut self) {
        std::mem::take(&mut self.paused).0.into_iter().for_each(|db| self.pause_or_resume(db));
    }

    /// Sets whether writers and spills wait.
    pub fn hold_writers(&mut self, holds: bool) {
        if std::mem::replace(&mut self.holds_writers, holds) != holds {
            if let Some(store) = &self.store {
                store.pause_spills(holds);
            }
            self.list.values_mut().for_each(|state| state.pause_or_resume(holds));
            self.touched.0 = self.list.keys().copied().collect();
        }
    }

    /// Sets whether clients may write pages, for all databases and later ones.
    pub fn set_takes_pages(&mut self, takes: bool) {
        self.takes_pages = takes;
        self.list.values().for_each(|state| state.database.set_takes_pages(takes));
    }

    /// Sets the size limit for transactions on all databases, including later ones.
    pub fn limit_transactions(&mut self, bytes: u64, member: NodeId) {
        if std::mem::replace(&mut self.transaction_max, (bytes, member)) != (bytes, member) {
            self.list.values().for_each(|state| state.database.limit_transactions(bytes, member));
        }
    }

    /// Holds the reply of `conn` until version `seq` of the database is committed.
    pub fn hold(&mut self, db: DatabaseId, seq: VersionSeq, conn: ConnectionId) -> Hold {
        let Some(state) = self.list.get_mut(&db) else { return Hold::Discarded };
        if state.database.was_discarded(seq) {
            return Hold::Discarded;
        }
        if seq <= state.database.committed_seq() {
            return Hold::Committed;
        }
        state.held.push_back((seq, conn));
        // Another connection, whose request still runs, may have made this version.
        self.unproposed.insert(db);
        Hold::Held
    }

    /// A request on the database ended or paused, or one of its entries was committed: there may be
    /// transactions to propose.
    pub fn note_ran(&mut self, db: DatabaseId) {
        self.unproposed.insert(db);
    }

    /// A database that may have transactions to propose.
    pub(super) fn unproposed(&self) -> Option<DatabaseId> {
        self.unproposed.first()
    }

    /// The database has no transactions to propose now.
    pub(super) fn note_proposed(&mut self, db: DatabaseId) {
        self.unproposed.remove(&db);
    }

    /// Marks the database's versions up to `seq` as committed. For versions that need no log entry, once the
    /// entry before them is committed.
    pub(super) fn commit_to(&mut self, db: DatabaseId, seq: VersionSeq) -> Result<(), BrokenInvariant> {
        self.commit(db, |database| database.commit(None, seq))
    }

    /// Marks the versions up to `seq`, which this log entry holds, as committed.
    pub(super) fn commit_entry(
        &mut self,
        db: DatabaseId,
        entry: Index,
        seq: VersionSeq,
    ) -> Result<(), BrokenInvariant> {
        self.commit(db, |database| database.commit(Some(entry), seq))
    }

    fn commit(
        &mut self,
        db: DatabaseId,
        commit: impl FnOnce(&Database) -> Result<Garbage, BrokenInvariant>,
    ) -> Result<(), BrokenInvariant> {
        if let Some(state) = self.list.get(&db) {
            let garbage = commit(&state.database)?;
            self.note_size(db);
            self.newly_committed.insert(db);
            self.note_garbage(garbage);
        }
        Ok(())
    }

    /// Takes old pages that may not be needed any more; small amounts are dropped at once.
    pub fn note_garbage(&mut self, garbage: Garbage) {
        if garbage.is_large() {
            self.garbage.push(garbage);
        }
    }

    pub fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Returns the old pages that are slow to drop, for another thread.
    pub fn take_garbage(&mut self) -> Vec<Garbage> {
        std::mem::take(&mut self.garbage)
    }

    /// Takes the next database with newly committed versions. Returns the connections whose held replies may
    /// now be sent, in order.
    pub fn poll_released(&mut self) -> Option<Vec<ConnectionId>> {
        let db = self.newly_committed.pop_first()?;
        Some(self.release(db))
    }

    fn release(&mut self, db: DatabaseId) -> Vec<ConnectionId> {
        let Some(state) = self.get_mut(db) else { return Vec::new() };
        let committed = state.database.committed_seq();
        let mut released = Vec::new();
        state.held.retain(|&(seq, conn)| {
            let ready = seq <= committed;
            if ready {
                released.push(conn);
            }
            !ready
        });
        self.pause_or_resume(db);
        released
    }

    /// Checks that a reply which depends on version `seq` may be sent. This asks the page store, and not the list of
    /// held replies, whose mistakes it is to find.
    ///
    /// # Errors
    /// The version is not committed.
    pub fn check_committed(&self, db: DatabaseId, seq: VersionSeq) -> Result<(), BrokenInvariant> {
        let found = match self.get(db).map(|state| &state.database) {
            None => "no database".to_owned(),
            Some(database) if database.was_discarded(seq) => "it discarded".to_owned(),
            Some(database) if seq <= database.committed_seq() => return Ok(()),
            Some(database) => format!("only version {}", database.committed_seq()),
        };
        let invariant = "a reply waits until its version is committed";
        Err(BrokenInvariant::new(invariant, format_args!("version {seq} committed"), found))
    }

    /// The waiting reply of this connection is no longer needed.
    pub fn drop_held(&mut self, db: DatabaseId, conn: ConnectionId) {
        if let Some(state) = self.list.get_mut(&db) {
            state.held.retain(|&(_, held)| held != conn);
        }
    }

    /// Returns the connections whose replies wait for a commit. They wait no longer.
    pub fn take_held(&mut self) -> Vec<ConnectionId> {
        self.list.values_mut().flat_map(|state| state.held.drain(..)).map(|(_, conn)| conn).collect()
    }

    /// Removes the connection from the queue, with its write lock and its waiting reply.
    pub fn forget(&mut self, db: DatabaseId, conn: ConnectionId, now: Time) {
        if let Some(state) = self.get_mut(db) {
            state.held.retain(|&(_, held)| held != conn);
            state.held.shrink_to_fit();
            state.queue.handle_gone(conn);
            state.queue.shrink();
            state.forecasts.handle_gone(conn, now);
        }
    }

    /// Discards all uncommitted versions. Returns the connections whose waiting replies failed with them, in
    /// order.
    pub fn discard_speculative(&mut self) -> Vec<ConnectionId> {
        let mut failed = Vec::new();
        self.touched.0 = self.list.keys().copied().collect();
        self.unproposed.clear();
        for state in self.list.values_mut() {
            let garbage = state.database.discard_speculative();
            if garbage.is_large() {
                self.garbage.push(garbage);
            }
            state.pause_or_resume(self.holds_writers);
            failed.extend(state.held.drain(..).map(|(_, conn)| conn));
        }
        failed
    }

    /// Whether [`Self::poll_effect`] has a queue to check.
    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// The next effect of the queues. If it is a grant, the page store has already been told to admit that
    /// writer.
    pub fn poll_effect(&mut self) -> Option<(DatabaseId, QueueEffect)> {
        while let Some(db) = self.touched.first() {
            let Some(state) = self.list.get_mut(&db) else { break };
            let effect = state.queue.poll_effect();
            state.sync_grant();
            if let Some(effect) = effect {
                return Some((db, effect));
            }
            self.touched.pop_first();
            if state.queue.is_paused() {
                self.paused.insert(db);
            } else {
                self.paused.remove(&db);
            }
            match state.queue.poll_timeout() {
                Some(_) => self.timed.insert(db),
                None => self.timed.remove(&db),
            }
        }
        None
    }

    /// The earliest timeout of the queues, once [`Self::poll_effect`] has returned `None`.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.timed.0.iter().filter_map(|db| self.get(*db)?.queue.poll_timeout()).min()
    }

    /// Transactions that idle with the write lock while others wait, and since when.
    pub fn idle_holders(&self) -> impl Iterator<Item = (DatabaseId, ConnectionId, Time)> {
        self.timed
            .0
            .iter()
            .filter_map(|db| self.get(*db)?.queue.idle_holder().map(|(conn, at)| (*db, conn, at)))
    }

    /// Handles the timeouts of all queues.
    pub fn handle_timeout(&mut self, now: Time) {
        for db in &self.timed.0 {
            if let Some(state) = self.list.get_mut(db)
                && state.queue.poll_timeout().is_some_and(|due| due <= now)
            {
                state.queue.handle_timeout(now);
                self.touched.insert(*db);
            }
        }
    }
}

/// A sorted set of databases. It rarely has more than one element: a tree would allocate memory each time.
#[derive(Debug, Default)]
struct DatabaseSet(VecDeque<DatabaseId>);

impl DatabaseSet {
    fn insert(&mut self, db: DatabaseId) {
        if let Err(at) = self.0.binary_search(&db) {
            self.0.insert(at, db);
        }
    }

    fn remove(&mut self, db: &DatabaseId) {
        if let Ok(at) = self.0.binary_search(db) {
            self.0.remove(at);
        }
    }

    fn first(&self) -> Option<DatabaseId> {
        self.0.front().copied()
    }

    fn pop_first(&mut self) -> Option<DatabaseId> {
        self.0.pop_front()
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests;
