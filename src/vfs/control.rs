//! Control: state that a connection's owner and its main file share without SQLite.

use std::cell::RefCell;
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use super::VFS_NAME;
use super::main_file::Code;
use super::read_set::ReadSet;
use crate::base::{PageNo, VersionSeq, lock};
use crate::pages::{CommitDenied, Database, Pin, Pinned, Version, View, WriteLockError, WriterId};

const NONE: u64 = u64::MAX;
/// The file name for SQLite when it must not see the client's name, since it would give that a special
/// meaning.
const ALIAS: &CStr = c"database";
/// Longer names would not fit with `-journal` appended.
const NAME_BYTES_MAX: usize = 1000;

/// Shared by the owner of a connection and the connection's main file.
#[derive(Debug)]
pub struct Control {
    database: Arc<Database>,
    who: WriterId,
    committed_view: AtomicBool,
    holds_lock: AtomicBool,
    released_lock: AtomicBool,
    pinned: Pinned,
    read: AtomicU64,
    published: AtomicU64,
    changed: AtomicU64,
    only_read: AtomicBool,
    /// The open transaction deletes the database at its commit.
    deletes: AtomicBool,
    /// Fake the schema cookie on the next read, so SQLite reloads the schema.
    spoils_schema: AtomicBool,
    /// The schema cookie of all versions that were pinned since [`Self::track_schema`]; `NONE` if they differ.
    schema_cookie: AtomicU64,
    refusal: Mutex<Option<WriteLockError>>,
    /// The version that is pinned in place of the view's.
    only_version: Mutex<Option<Arc<Version>>>,
    /// Whether `read_set` is being filled: most statements need not take its mutex.
    records_reads: AtomicBool,
    read_set: Mutex<ReadSet>,
    read_epoch: AtomicU64,
    has_hot_pages: AtomicBool,
    /// Whether SQLite fetches pages in place.
    fetches: AtomicBool,
    /// The client has set `secure_delete` itself.
    erases_all: AtomicBool,
}

impl Control {
    /// Creates the control of one connection to `database`, which writes as `who`. Its view is
    /// [`View::Committed`] at first.
    pub fn new(database: Arc<Database>, who: WriterId) -> Arc<Self> {
        let pinned = database.register_pin(who);
        Arc::new(Self {
            database,
            who,
            committed_view: AtomicBool::new(true),
            holds_lock: AtomicBool::new(false),
            released_lock: AtomicBool::new(false),
            pinned,
            read: AtomicU64::new(NONE),
            published: AtomicU64::new(NONE),
            changed: AtomicU64::new(NONE),
            only_read: AtomicBool::new(false),
            deletes: AtomicBool::new(false),
            spoils_schema: AtomicBool::new(false),
            schema_cookie: AtomicU64::new(NONE),
            refusal: Mutex::new(None),
            only_version: Mutex::new(None),
            records_reads: AtomicBool::new(false),
            read_set: Mutex::default(),
            read_epoch: AtomicU64::new(0),
            has_hot_pages: AtomicBool::new(false),
            fetches: AtomicBool::new(false),
            erases_all: AtomicBool::new(false),
        })
    }

    /// The connection's database.
    pub fn database(&self) -> &Arc<Database> {
        &self.database
    }

    /// The connection's identity as a writer.
    pub fn who(&self) -> WriterId {
        self.who
    }

    /// Sets the version that the next transaction pins. A running transaction keeps its own.
    pub fn set_view(&self, view: View) {
        self.committed_view.store(view == View::Committed, Ordering::Release);
    }

    /// Until a call with `None`, transactions pin this version, whatever the view is.
    pub fn pin_only(&self, version: Option<Arc<Version>>) {
        *lock(&self.only_version) = version;
    }

    pub(super) fn only_version(&self) -> Option<Arc<Version>> {
        lock(&self.only_version).clone()
    }

    pub(super) fn view(&self) -> View {
        if self.committed_view.load(Ordering::Acquire) { View::Committed } else { View::Head }
    }

    /// The version that is pinned now.
    pub fn pinned_version(&self) -> Option<Arc<Version>> {
        self.pinned.pin().version()
    }

    /// Records the pages that are read from now on.
    pub fn begin_read_set(&self) {
        self.forget_visits();
        *lock(&self.read_set) = ReadSet::default();
        self.records_reads.store(true, Ordering::Release);
    }

    /// Takes the pages that were read since [`Self::begin_read_set`], if that was called. Each statement ends with this.
    pub fn end_read_set(&self) -> Option<ReadSet> {
        self.forget_visits();
        if !self.records_reads.swap(false, Ordering::AcqRel) {
            return None;
        }
        let mut pages = std::mem::take(&mut *lock(&self.read_set));
        pages.compact();
        if !self.fetches.load(Ordering::Acquire) {
            pages.mark_incomplete();
        }
        Some(pages)
    }

    /// Makes the file treat each page as not yet visited: it is noted again, and lent until it is hot again.
    pub fn forget_visits(&self) {
        self.read_epoch.fetch_add(1, Ordering::AcqRel);
    }

    /// A number that changes with [`Self::forget_visits`]. Until then, a page need be noted only once.
    pub(super) fn read_epoch(&self) -> u64 {
        self.read_epoch.load(Ordering::Acquire)
    }

    pub(super) fn note_hot_page(&self) {
        self.has_hot_pages.store(true, Ordering::Release);
    }

    /// Whether SQLite has copied hot pages into its cache since the last call.
    pub fn take_hot_pages(&self) -> bool {
        self.has_hot_pages.swap(false, Ordering::AcqRel)
    }

    pub(super) fn note_page_read(&self, no: Option<PageNo>) {
        if let Some(no) = no
            && self.records_reads.load(Ordering::Acquire)
        {
            lock(&self.read_set).insert(no);
        }
    }

    pub(super) fn note_fetches(&self, fetches: bool) {
        self.fetches.store(fetches, Ordering::Release);
    }

    /// From now on all pages that SQLite erases are committed, however many they are.
    pub fn lift_erasure_limit(&self) {
        self.erases_all.store(true, Ordering::Release);
    }

    pub(super) fn erases_all(&self) -> bool {
        self.erases_all.load(Ordering::Acquire)
    }

    /// Takes the version that the last commit made.
    pub fn take_published(&self) -> Option<VersionSeq> {
        some(self.published.swap(NONE, Ordering::AcqRel)).map(VersionSeq)
    }

    /// Takes the first version since the last call that changes a page and was made here.
    pub fn take_first_changed(&self) -> Option<VersionSeq> {
        some(self.changed.swap(NONE, Ordering::AcqRel)).map(VersionSeq)
    }

    /// Whether transactions that ended without changing a page have read something since the last call. Then
    /// no log entry proves that it was the newest version. During a transaction with the write lock, its end
    /// decides.
    pub fn take_only_read(&self) -> bool {
        !self.holds_lock() && self.only_read.swap(false, Ordering::AcqRel)
    }

    /// Takes the last version that was read: a reply with its data must wait until it is committed.
    pub fn take_read_seq(&self) -> Option<VersionSeq> {
        some(self.read.swap(NONE, Ordering::AcqRel)).map(VersionSeq)
    }

    /// The version that is pinned now, by a statement or transaction that has not ended.
    pub fn pinned_seq(&self) -> Option<VersionSeq> {
        self.pinned.pin().seq()
    }

    /// Reports the pinned version as read again. The reply that should have waited for its commit did not, so the next
    /// one must.
    pub fn report_pin_again(&self) {
        if let Some(seq) = self.pinned_seq() {
            self.read.store(seq.0, Ordering::Release);
            self.only_read.store(true, Ordering::Release);
        }
    }

    /// Runs `check`, which brings SQLite's schema up to date, and remembers that schema for [`Self::has_same_schema`].
    ///
    /// # Errors
    /// The error of `check`. No schema is remembered then.
    pub fn track_schema<T, E>(&self, check: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let cookie = match self.pinned_version() {
            Some(version) => version.schema_cookie(),
            None => self.database.schema_cookie(self.view()),
        };
        self.schema_cookie.store(cookie.into(), Ordering::Release);
        check().inspect_err(|_| self.forget_schema())
    }

    /// Forgets the remembered schema, because SQLite may now have a different one.
    pub fn forget_schema(&self) {
        self.schema_cookie.store(NONE, Ordering::Release);
    }

    /// Whether SQLite has seen only the remembered schema, and a statement would see it now.
    pub fn has_same_schema(&self) -> bool {
        some(self.schema_cookie.load(Ordering::Acquire)).is_some_and(|cookie| {
            self.pinned_seq().is_some() || cookie == u64::from(self.database.schema_cookie(self.view()))
        })
    }

    /// Shows SQLite a wrong schema cookie once, in `check`, which must pin a version and write nothing. Then
    /// SQLite reads the schema again. Returns whether it has seen the cookie.
    pub fn spoil_schema(&self, check: impl FnOnce()) -> bool {
        self.spoils_schema.store(true, Ordering::Release);
        check();
        !self.spoils_schema.swap(false, Ordering::AcqRel)
    }

    pub(super) fn spoils_schema(&self) -> bool {
        self.spoils_schema.load(Ordering::Acquire)
    }

    pub(super) fn note_schema_spoiled(&self) {
        self.spoils_schema.store(false, Ordering::Release);
    }

    /// Takes the reason why the write lock or the commit was last refused.
    pub fn take_refusal(&self) -> Option<WriteLockError> {
        lock(&self.refusal).take()
    }

    /// Whether the connection has the write lock now.
    pub fn holds_lock(&self) -> bool {
        self.holds_lock.load(Ordering::Acquire)
    }

    /// Takes the write lock before SQLite asks for it, on the pinned version or else the newest.
    /// [`Self::release_unused_lock`] must follow.
    pub fn lock_ahead(&self) -> Result<(), WriteLockError> {
        let version = self.pinned_version().unwrap_or_else(|| self.database.pin(View::Head));
        self.database.reserve(self.who, &version)
    }

    /// Releases the lock of [`Self::lock_ahead`], unless SQLite has it now.
    pub fn release_unused_lock(&self) {
        if !self.holds_lock() {
            self.database.release(self.who);
        }
    }

    /// Whether the connection has released the write lock since the last call.
    pub fn take_released_lock(&self) -> bool {
        self.released_lock.swap(false, Ordering::AcqRel)
    }

    /// Cancels a pending deletion after a rollback to a savepoint, which SQLite does not report to the VFS. It is
    /// unknown whether the deletion preceded the savepoint, so the client has to request it again.
    pub fn forget_deletion(&self) {
        self.set_deletes(false);
    }

    pub(super) fn set_deletes(&self, deletes: bool) {
        self.deletes.store(deletes, Ordering::Release);
    }

    pub(super) fn deletes(&self) -> bool {
        self.deletes.load(Ordering::Acquire)
    }

    pub(super) fn pin(&self) -> &Pin {
        self.pinned.pin()
    }

    pub(super) fn note_pinned(&self, version: &Arc<Version>) {
        self.pinned.pin().set(version);
        if self.schema_cookie.load(Ordering::Acquire) != u64::from(version.schema_cookie()) {
            self.schema_cookie.store(NONE, Ordering::Release);
        }
        self.read.store(version.seq().0, Ordering::Release);
        self.only_read.store(true, Ordering::Release);
    }

    /// Reports the pin as version `seq` from now on, although SQLite still reads the pages of the older version.
    pub(super) fn note_renumbered(&self, seq: VersionSeq) {
        self.pinned.pin().set_seq(Some(seq));
        self.read.store(seq.0, Ordering::Release);
    }

    pub(super) fn note_unpinned(&self) {
        self.pinned.pin().set_seq(None);
    }

    /// Records that a transaction has published this version, after all its reads.
    pub(super) fn note_published(&self, version: &Version) {
        self.published.store(version.seq().0, Ordering::Release);
        if version.changes_pages() {
            self.only_read.store(false, Ordering::Release);
            let first = self.changed.load(Ordering::Acquire).min(version.seq().0);
            self.changed.store(first, Ordering::Release);
        }
    }

    pub(super) fn note_refusal(&self, refusal: WriteLockError) {
        *lock(&self.refusal) = Some(refusal);
    }

    /// Whether a transaction that changes this many bytes of pages may be committed; else SQLite's error code.
    pub(super) fn check_commit(&self, bytes: u64) -> Result<(), Code> {
        self.database.check_commit(self.who, bytes).map_err(|denied| self.deny(denied))
    }

    /// Records why the commit is refused, and returns SQLite's error code.
    pub(super) fn deny(&self, denied: CommitDenied) -> Code {
        self.note_refusal(WriteLockError::Denied(denied));
        denied.code()
    }

    pub(super) fn note_lock(&self, held: bool) {
        self.holds_lock.store(held, Ordering::Release);
        self.released_lock.fetch_or(!held, Ordering::AcqRel);
        // The transaction's base may have been confirmed as the newest, and another leader's clients may have
        // written since.
        self.only_read.fetch_or(held, Ordering::AcqRel);
    }

    /// The client's name for the database, so that `PRAGMA database_list` shows it. An alias if SQLite would
    /// give the name a special meaning.
    fn file_name(&self) -> CString {
        let name = self.database.name();
        let special = name.is_empty()
            || name == b":memory:"
            || name.get(..5).is_some_and(|head| head.eq_ignore_ascii_case(b"file:"))
            || name.len() > NAME_BYTES_MAX;
        if special { ALIAS.to_owned() } else { CString::new(name).unwrap_or_else(|_| ALIAS.to_owned()) }
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.database.unregister_pin(&self.pinned);
    }
}

fn some(number: u64) -> Option<u64> {
    (number != NONE).then_some(number)
}

thread_local! {
    static BINDING: RefCell<Option<Arc<Control>>> = const { RefCell::new(None) };
}

/// Takes the control that [`with_binding`] stored for the main file that this thread is opening.
pub(super) fn take_binding() -> Option<Arc<Control>> {
    BINDING.try_with(|binding| binding.try_borrow_mut().ok()?.take()).ok().flatten()
}

/// Runs `open` with the file name and the VFS name that it must pass to SQLite. The main file that it opens
/// on this thread belongs to `control`. Any other main file on this VFS cannot be opened.
pub fn with_binding<R>(control: Arc<Control>, open: impl FnOnce(&CStr, &CStr) -> R) -> R {
    /// Removes an unused binding, even when `open` panics.
    struct Unbind;
    impl Drop for Unbind {
        fn drop(&mut self) {
            drop(take_binding());
        }
    }
    let name = control.file_name();
    let _unbind = Unbind;
    BINDING.set(Some(control));
    open(&name, VFS_NAME)
}

/// What SQLite builds in a temporary file before it writes the first page of it to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staged {
    /// The sorted entries of an index.
    Index,
    /// The whole database, for a VACUUM.
    Database,
}

thread_local! {
    static STAGING: RefCell<Option<(Arc<Control>, Staged)>> = const { RefCell::new(None) };
}

/// The connection for which this thread is staging this kind of data, if any.
pub(super) fn staging(staged: Staged) -> Option<Arc<Control>> {
    STAGING.with_borrow(|now| now.as_ref().filter(|now| now.1 == staged).map(|now| Arc::clone(&now.0)))
}

/// Runs `step`, in which the connection of `control` stages something. If the temporary file becomes larger than
/// a transaction may be, the step fails early.
pub fn while_staging<R>(control: &Arc<Control>, staged: Staged, step: impl FnOnce() -> R) -> R {
    /// Clears the thread-local state, even if `step` panics.
    struct Done;
    impl Drop for Done {
        fn drop(&mut self) {
            STAGING.set(None);
        }
    }
    let _done = Done;
    STAGING.set(Some((Arc::clone(control), staged)));
    step()
}

static YIELD_HOOK: OnceLock<fn()> = OnceLock::new();

/// Sets the function that is called at the entry of each read, write, fetch and truncation, where SQLite holds none of
/// its global mutexes. Only the first call in a process has an effect.
pub fn set_yield_hook(hook: fn()) {
    YIELD_HOOK.get_or_init(|| hook);
}

pub(super) fn yield_now() {
    if let Some(hook) = YIELD_HOOK.get() {
        hook();
    }
}

static READ_HOOK: OnceLock<fn()> = OnceLock::new();

/// Sets the function that is called whenever a connection has read many more pages. It must not call VFS methods. Only
/// the first call in a process has an effect.
pub fn set_read_hook(hook: fn()) {
    READ_HOOK.get_or_init(|| hook);
}

pub(super) fn report_many_reads() {
    if let Some(hook) = READ_HOOK.get() {
        hook();
    }
}
