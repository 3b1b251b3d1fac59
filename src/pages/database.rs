//! One database and its users: SQL threads pin, reserve and publish; the core commits, discards and applies.

mod evict;
mod first_page;
mod publish;
mod staging;
mod watch;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use super::chain::{Chain, Finished, advanced};
use super::pins::{Pin, Pinned, Pins};
use super::tree::Tree;
use super::{
    ApplyError, CommitDenied, CommitOutcome, Garbage, Group, PAGE_NO_MAX, Page, PageError, PageStore,
    ReadCheck, StagedPages, StoredPage, Version, View, WriteLockError, WriterId, page1, pending_page,
};
use crate::base::limits::{SPECULATIVE_BYTES_MAX, SPECULATIVE_TRANSACTIONS_MAX, STAGED_ABOVE_BYTES};
use crate::base::{BrokenInvariant, CommitId, Index, PageNo, VersionSeq, lock};
pub use first_page::FirstPageUse;
pub use watch::{CommittedVersion, ReplacedVersions};

/// Limit for changes that are applied while the mutex is held, which may reuse the nodes of an unpinned
/// version. Larger ones are prepared before, so that no other thread waits for them.
const IN_PLACE_PAGES_MAX: usize = 128;

/// One database, shared as `Arc<Database>`.
pub struct Database {
    name: Box<[u8]>,
    page_size: u32,
    chain: Mutex<Chain>,
    pins: Pins,
    /// A copy of the committed version's number, which changes under the chain's mutex.
    committed_seq: AtomicU64,
    watches: Mutex<Vec<Weak<ReplacedVersions>>>,
    instance: AtomicU64,
    schema_epoch: AtomicU64,
    takes_pages: AtomicBool,
    read_check: OnceLock<ReadCheck>,
    staged_above: AtomicU64,
    newest_staged: Mutex<Weak<StagedPages>>,
    /// The store for pages that exceed the memory budget.
    store: OnceLock<Arc<PageStore>>,
}

impl Database {
    /// A new database with only the base page, as each node makes it when it first sees the name.
    ///
    /// # Panics
    /// If `page_size` is not one of SQLite's: a power of two from 512 to 65536.
    pub fn new(name: &[u8], page_size: u32, sqlite_version: u32) -> Arc<Self> {
        let valid = page_size.is_power_of_two() && (512..=65536).contains(&page_size);
        assert!(valid, "expected a power of two from 512 to 65536 as page size, found {page_size}");
        let mut tree = Tree::new();
        tree.set(PageNo(1), page1::base(page_size, sqlite_version));
        Self::with(
            name,
            Version {
                seq: VersionSeq(0),
                n_pages: 1,
                page_size,
                counter: 1,
                changes: false,
                tree,
                access: None,
            },
        )
    }

    /// A database of the pages of a snapshot. Missing pages are all zeros. Where some were imported into a page
    /// store, the database must be attached to it before it is read.
    ///
    /// # Errors
    /// When a page has an impossible size or number, or page 1 is not in memory.
    pub fn from_snapshot<P: Into<StoredPage>>(
        name: &[u8],
        page_size: u32,
        pages: impl IntoIterator<Item = (PageNo, P)>,
        n_pages: u32,
    ) -> Result<Arc<Self>, ApplyError> {
        let mut tree = Tree::new();
        for (no, page) in pages {
            let page = page.into();
            if let StoredPage::Held(page) = &page {
                check_size(page_size, page.as_slice())?;
            }
            if no.0 == 0 || no.0 > n_pages.min(PAGE_NO_MAX) {
                return Err(ApplyError::PageNumber { found: no.0 });
            }
            if no != pending_page(page_size) {
                tree.set_stored(no, page);
            }
        }
        let first = tree.held(PageNo(1)).ok_or(ApplyError::Missing { page: 1 })?;
        let counter = u64::from(page1::counter(first.as_slice()));
        Ok(Self::with(
            name,
            Version { seq: VersionSeq(0), n_pages, page_size, counter, changes: false, tree, access: None },
        ))
    }

    /// An independent database with the committed pages of this one. Its readers are unknown to the node.
    ///
    /// # Errors
    /// Page 1 cannot be read.
    pub fn private_copy(self: &Arc<Self>) -> Result<Arc<Self>, PageError> {
        let _in_memory = self.use_first_page()?;
        Ok(Self::with(&self.name, Version::clone(&self.pin(View::Committed))))
    }

    fn with(name: &[u8], first: Version) -> Arc<Self> {
        let page_size = first.page_size;
        Arc::new(Self {
            name: name.into(),
            page_size,
            committed_seq: AtomicU64::new(first.seq.0),
            watches: Mutex::default(),
            chain: Mutex::new(Chain::new(first)),
            pins: Pins::default(),
            instance: AtomicU64::new(0),
            schema_epoch: AtomicU64::new(0),
            takes_pages: AtomicBool::new(false),
            read_check: OnceLock::new(),
            staged_above: AtomicU64::new(STAGED_ABOVE_BYTES),
            newest_staged: Mutex::default(),
            store: OnceLock::new(),
        })
    }

    pub(super) fn chain(&self) -> MutexGuard<'_, Chain> {
        lock(&self.chain)
    }

    /// The name that clients open, byte for byte.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The size of each page.
    pub fn page_size(&self) -> u32 {
        self.page_size
    }

    /// A random number that distinguishes this database's versions from those of other databases and of other runs of
    /// the node.
    pub fn instance(&self) -> u64 {
        self.instance.load(Ordering::Relaxed)
    }

    /// Sets [`Self::instance`], before any client opens the database.
    pub fn set_instance(&self, instance: u64) {
        self.instance.store(instance, Ordering::Relaxed);
    }

    /// Grows when the schema cookie may go back, and then come to stand for another schema: versions were
    /// discarded, or the database was deleted. SQLite would not notice that.
    pub fn schema_epoch(&self) -> u64 {
        self.schema_epoch.load(Ordering::Acquire)
    }

    /// Whether clients may commit raw pages, which only SQLite could fully validate.
    pub fn takes_pages(&self) -> bool {
        self.takes_pages.load(Ordering::Relaxed)
    }

    /// Sets [`Self::takes_pages`], before any client opens the database.
    pub fn set_takes_pages(&self, takes: bool) {
        self.takes_pages.store(takes, Ordering::Relaxed);
    }

    /// The version to read now. It does not change while it is held.
    pub fn pin(&self, view: View) -> Arc<Version> {
        self.chain().pin(view)
    }

    /// Whether a thread panicked while it changed the versions, which may be half changed since.
    pub fn is_broken(&self) -> bool {
        self.chain.is_poisoned()
    }

    /// Takes the write lock for a connection that pinned `pinned`. Its holder may call this again.
    pub fn reserve(&self, who: WriterId, pinned: &Version) -> Result<(), WriteLockError> {
        if u16::try_from(pinned.page_size()).is_err() {
            return Err(WriteLockError::Denied(CommitDenied::PageSize));
        }
        let mut chain = self.chain();
        if self.store.get().is_some_and(|store| store.is_full()) && chain.check_writable().is_ok() {
            return Err(WriteLockError::Denied(CommitDenied::Full));
        }
        chain.reserve(who, pinned)
    }

    /// Whether the holder of the write lock may commit a transaction of this many page bytes: the last moment
    /// to refuse.
    pub fn check_commit(&self, who: WriterId, bytes: u64) -> Result<(), CommitDenied> {
        self.chain().check_commit(who, bytes)
    }

    /// The outcome of a client's commit. Once reported as lost, it stays lost. `entry` is the index of a log entry that
    /// precedes it, or 0.
    pub fn commit_outcome(&self, id: CommitId, entry: Index) -> CommitOutcome {
        self.chain().outcome(id, entry)
    }

    /// Whether this commit was reported as lost.
    pub fn is_lost(&self, id: CommitId) -> bool {
        self.chain().ids().is_lost(id)
    }

    /// The last log entry that may have changed the database, if version `seq` is the committed one; else 0.
    pub fn entry_of(&self, seq: VersionSeq) -> Index {
        self.chain().entry_of(seq)
    }

    /// Records that another leader's log entry, which changes the database, is about to be applied. `ids` are the
    /// commits in it.
    pub fn note_applied(&self, entry: Index, ids: impl IntoIterator<Item = CommitId>) {
        self.keep_for_watches();
        let mut chain = self.chain();
        chain.ids().note_entry(entry);
        chain.ids().note_committed(ids);
    }

    /// Records that the database was restored from a snapshot at this log entry.
    pub fn note_snapshot(&self, entry: Index) {
        self.chain().ids().note_snapshot(entry);
    }

    /// Releases the write lock; does nothing when `who` does not have it.
    pub fn release(&self, who: WriterId) {
        self.chain().release(who);
    }

    /// The holder of the write lock.
    pub fn lock_holder(&self) -> Option<WriterId> {
        self.chain().lock_holder()
    }

    /// Reserves the write lock for `who`: all other connections are refused as busy, even while the lock is free.
    /// `None` ends that.
    pub fn grant_only(&self, who: Option<WriterId>) {
        self.chain().grant_only(who);
    }

    /// Sets whether clients may write here, or the error that they get. A new database is writable.
    pub fn set_writable(&self, writable: Result<(), CommitDenied>) {
        self.chain().set_writable(writable);
    }

    /// Whether clients may write here now.
    pub fn check_writable(&self) -> Result<(), CommitDenied> {
        self.chain().check_writable()
    }

    /// The newest version's sequence number.
    pub fn head_seq(&self) -> VersionSeq {
        self.chain().head().seq
    }

    /// The committed version's sequence number. This takes no lock.
    pub fn committed_seq(&self) -> VersionSeq {
        VersionSeq(self.committed_seq.load(Ordering::SeqCst))
    }

    /// The pages that differ between two versions, ascending; `None` if any page may differ. Works for versions after
    /// the first call.
    pub fn changed_between(&self, from: VersionSeq, to: VersionSeq) -> Option<Vec<PageNo>> {
        self.chain().changed_between(from, to)
    }

    /// Whether this version was discarded, and so will never be committed. A reply that is held for it must
    /// not be sent then, even if the committed version is beyond it.
    pub fn was_discarded(&self, seq: VersionSeq) -> bool {
        self.chain().discard_cause(seq).is_some()
    }

    /// Whether this version may be in the log, committed or not, or will be. If not, it is lost permanently.
    pub fn may_be_logged(&self, seq: VersionSeq) -> bool {
        self.chain().may_be_logged(seq)
    }

    /// Merges finished transactions into the pages of one log entry: as many as fit the limits, at least one.
    /// A deletion stays alone. `None` when there is none that was not taken yet.
    pub fn take_group(&self, max_pages: usize, max_bytes: usize) -> Option<Group> {
        self.chain().take_group(max_pages, max_bytes)
    }

    /// Advances the committed version to `seq`. A version that is already committed changes nothing. Returns the garbage.
    ///
    /// `entry` is the committed log entry that holds these versions, unless they need none. It is recorded atomically.
    /// Otherwise a reader could see a version together with the wrong entry, and continue its transaction on another
    /// leader without noticing this entry's changes.
    ///
    /// # Errors
    /// The versions do not form a chain. Nothing has changed.
    ///
    /// # Panics
    /// If the version is neither committed nor speculative. An entry whose versions were discarded must be applied from
    /// its bytes.
    pub fn commit(&self, entry: Option<Index>, seq: VersionSeq) -> Result<Garbage, BrokenInvariant> {
        if entry.is_some() {
            self.keep_for_watches();
        }
        let (garbage, held) = self.change_committed(|chain| {
            chain.check_links(seq)?;
            if let Some(entry) = entry {
                chain.ids().note_entry(entry);
            }
            let before = chain.pages_held();
            Ok((chain.commit_to(seq), before - chain.pages_held()))
        })?;
        self.note_committed(held);
        Ok(garbage)
    }

    /// Like [`Self::commit`] without an entry.
    ///
    /// # Panics
    /// Also if the versions do not form a chain.
    #[cfg(any(test, feature = "test-doubles"))]
    pub fn commit_to(&self, seq: VersionSeq) -> Garbage {
        self.commit(None, seq).unwrap_or_else(|broken| panic!("{broken}"))
    }

    /// Gives the oldest uncommitted transaction a wrong base: another size, or else the committed version's number.
    #[cfg(test)]
    pub fn spoil_chain(&self, in_size: bool) {
        self.chain().spoil(in_size);
    }

    /// Drops every version beyond the committed one, and breaks the write lock of a running writer: its commit
    /// is refused for the reason that was set with [`Self::set_writable`]. Returns the garbage.
    pub fn discard_speculative(&self) -> Garbage {
        let garbage = self.chain().discard();
        self.schema_epoch.fetch_add(1, Ordering::Release);
        garbage
    }

    /// Applies one whole transaction from the log, and returns the garbage. Nothing changes on an error.
    ///
    /// # Errors
    /// When the pages cannot be a transaction of this database, or finished local transactions are in the
    /// way.
    pub fn apply_pages(&self, pages: Vec<(PageNo, Page)>) -> Result<Garbage, ApplyError> {
        self.apply_staged(None, pages)
    }

    /// Like [`Self::apply_pages`], for a transaction whose further pages are `staged`.
    pub fn apply_staged(
        &self,
        staged: Option<Arc<StagedPages>>,
        pages: Vec<(PageNo, Page)>,
    ) -> Result<Garbage, ApplyError> {
        for (no, image) in &pages {
            check_page(self.page_size, *no, image)?;
        }

        // Without page 1 the database must not shrink, since an entry has only the changed pages. A count of
        // 0 is valid only as in a deletion, where page 1 comes alone.
        let base = self.pin(View::Committed);
        let highest = || {
            let staged = staged.iter().flat_map(|staged| staged.numbers());
            pages.iter().map(|(no, _)| *no).chain(staged).max().ok_or(ApplyError::Empty)
        };
        let first = pages.iter().rfind(|(no, _)| *no == PageNo(1));
        let n_pages = match first.map(|(_, image)| page1::page_count(image.as_slice())) {
            None => highest()?.0.max(base.n_pages),
            Some(0) if pages.len() == 1 && staged.is_none() => 1,
            Some(found) if found == 0 || found > PAGE_NO_MAX => {
                return Err(ApplyError::PageCount { found, pages: pages.len() });
            }
            Some(count) => count,
        };
        // A leader that has forgotten the deleted database begins with the first cookie again.
        let restarts_schema =
            first.is_some_and(|(_, new)| page1::is_marker(new.as_slice()) || page1::is_marker(base.first()));

        let changes = Finished { pages, staged, n_pages, ..Finished::default() };
        let large = changes.pages.len() > IN_PLACE_PAGES_MAX || changes.staged.is_some();
        let built = large.then(|| advanced(&base, &changes));
        // The store has the only reference then, so a small change can reuse its nodes.
        drop(base);
        let mut garbage = self.change_committed(|chain| chain.apply(&changes, built))?;
        if restarts_schema {
            self.schema_epoch.fetch_add(1, Ordering::Release);
        }
        self.note_committed(changes.pages.len());
        if let Some(staged) = changes.staged {
            // A spill may have evicted staged pages that the version had already taken.
            self.note_held();
            garbage.note_staged(staged);
        }
        Ok(garbage)
    }

    /// Like [`Self::apply_pages`], but copies the images.
    #[cfg(test)]
    pub fn apply(&self, pages: &[(PageNo, &[u8])]) -> Result<Garbage, ApplyError> {
        self.apply_pages(pages.iter().map(|(no, image)| (*no, Page::from_slice(image))).collect())
    }

    /// Takes the committed state of `fresh` as its own next committed version. Open connections see it from
    /// their next transaction on. Speculative versions are discarded. Returns the garbage: it may be large,
    /// and should be dropped on another thread.
    ///
    /// # Errors
    /// When the page sizes differ.
    pub fn restore_from(&self, fresh: &Self) -> Result<Vec<Arc<Version>>, ApplyError> {
        if fresh.page_size != self.page_size {
            return Err(ApplyError::PageSize { expected: self.page_size, found: fresh.page_size as usize });
        }
        let state = fresh.pin(View::Committed);
        let old = self.change_committed(|chain| chain.restore(&state));
        self.note_held();
        Ok(old)
    }

    /// Advances the change counter as if this many more versions had existed.
    #[cfg(test)]
    pub fn age(&self, versions: u64) {
        self.chain().age(versions);
    }

    /// Bytes of finished transactions that are not committed yet.
    pub fn speculative_bytes(&self) -> usize {
        self.chain().speculative_bytes()
    }

    /// Whether new transactions should wait, because too much data is waiting to be committed or to be written to the
    /// page file.
    pub fn is_overloaded(&self) -> bool {
        if self.store.get().is_some_and(|store| store.is_behind()) {
            return true;
        }
        let chain = self.chain();
        chain.speculative_bytes() > SPECULATIVE_BYTES_MAX
            || chain.speculative_count() > SPECULATIVE_TRANSACTIONS_MAX
    }

    /// How many finished transactions are not committed yet.
    pub fn speculative_count(&self) -> usize {
        self.chain().speculative_count()
    }

    /// Registers a connection's pin. Unregister it with [`Self::unregister_pin`].
    pub fn register_pin(&self, who: WriterId) -> Pinned {
        self.pins.add(who)
    }

    /// Unregisters the pin of a connection that is closing.
    pub fn unregister_pin(&self, pinned: &Pinned) {
        self.pins.remove(pinned);
    }

    /// The pin of a client that runs SQLite itself, while a version is kept for it.
    pub fn kept_pin(&self, who: WriterId) -> Option<Arc<Pin>> {
        self.pins.keeping(who)
    }

    /// All connections that have pinned a version now, with the version and a number that changes with each new
    /// pin of the connection.
    pub fn pins(&self) -> Vec<(WriterId, VersionSeq, u64)> {
        self.pins.seqs()
    }

    /// The connections whose pins, together with all newer pins that `counts` accepts, keep more than `limit` bytes of
    /// replaced pages in memory. Each comes with its version and that number of bytes; counting stops shortly after the
    /// limit. The limit is capped at a quarter of the memory budget.
    pub fn pins_beyond(
        &self,
        limit: u64,
        counts: &dyn Fn(WriterId, VersionSeq) -> bool,
    ) -> Vec<(WriterId, VersionSeq, u64)> {
        let page_bytes = u64::from(self.page_size);
        let limit = self.store.get().map_or(limit, |store| limit.min(store.unspilled_bytes_max()));
        let pages = usize::try_from(limit / page_bytes.max(1)).unwrap_or(usize::MAX);
        let held = self.pins.held(&self.pin(View::Committed), pages, counts);
        let bytes = held.into_iter().map(|(who, seq, pages)| (who, seq, pages as u64 * page_bytes));
        bytes.filter(|(.., bytes)| *bytes > limit).collect()
    }

    /// What happens to a transaction if another one commits between its first read and its first write.
    pub fn read_check(&self) -> ReadCheck {
        self.read_check.get().copied().unwrap_or_default()
    }

    /// Sets [`Self::read_check`] once, before any client opens the database.
    pub fn set_read_check(&self, check: ReadCheck) {
        self.read_check.get_or_init(|| check);
    }

    /// The schema cookie of the version that [`Self::pin`] would return.
    pub fn schema_cookie(&self, view: View) -> u32 {
        let chain = self.chain();
        match view {
            View::Committed => chain.committed().schema_cookie(),
            View::Head => chain.head().schema_cookie(),
        }
    }

    /// Whether a connection that pinned `pinned` would get the write lock now.
    pub fn check_reserve(&self, who: WriterId, pinned: &Version) -> Result<(), WriteLockError> {
        self.chain().check_reserve(who, pinned)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Database({})", self.name.escape_ascii())
    }
}

fn check_page(page_size: u32, no: PageNo, image: &Page) -> Result<(), ApplyError> {
    check_size(page_size, image.as_slice())?;
    if no.0 == 0 || no.0 > PAGE_NO_MAX || no == pending_page(page_size) {
        return Err(ApplyError::PageNumber { found: no.0 });
    }
    Ok(())
}

fn check_size(page_size: u32, image: &[u8]) -> Result<(), ApplyError> {
    if image.len() == page_size as usize {
        Ok(())
    } else {
        Err(ApplyError::PageSize { expected: page_size, found: image.len() })
    }
}
