//! Client file: the main file of a client that runs SQLite itself. The client has the pages; here are the
//! version that it reads, the write lock, and the commit.
//!
//! Invariants: the write lock is held only while its version is pinned. A commit changes nothing unless all of
//! it is valid.
//!
//! The connection's pin keeps the version, and the node may release it between requests that need no write lock.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::control::Control;
use super::write_set::commit_bytes;
use crate::base::{CommitId, PageNo, Part, VersionSeq, memory};
use crate::pages::{Changes, CommitDenied, Database, Page, Version, View, WriteLockError, WriterId, page1};
use crate::pages::{PAGE_NO_MAX, pending_page};

/// How often the newest version is pinned again when another one was published meanwhile.
const REPINS_MAX: usize = 3;

/// The memory that a commit takes for each page besides the page itself.
const COMMIT_BYTES_PER_PAGE: usize = 256;

/// The reason why a commit is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitError {
    /// The client has no write lock: it did not begin to write, or its transaction was rolled back.
    NoWriteLock,
    Denied(CommitDenied),
    /// The client has asked for the outcome of this commit and was told that it is lost.
    Lost,
    /// There is no memory for the transaction.
    NoMemory,
    /// The pages do not form a valid database. The text says what was expected and found.
    Invalid(String),
}

/// Pages of one client's connection to a database.
#[derive(Debug)]
pub struct ClientFile {
    control: Arc<Control>,
    /// The version of the current transaction, or of the last one.
    seq: Option<VersionSeq>,
    /// The pages for the next commit of the write transaction.
    changes: Changes,
}

impl ClientFile {
    /// A file without a transaction. `who` identifies it as a writer.
    pub fn new(database: Arc<Database>, who: WriterId) -> Self {
        Self { control: Control::new(database, who), seq: None, changes: Changes::default() }
    }

    /// State that the connection's owner reads, as for a connection with SQLite.
    pub fn control(&self) -> &Control {
        &self.control
    }

    /// The version of the current transaction, or of the last one. One that was released is pinned again, if it is
    /// still the committed one.
    pub fn version(&mut self) -> Option<Arc<Version>> {
        if let Some(kept) = self.control.pin().kept() {
            return Some(kept);
        }
        let committed = self.control.database().pin(View::Committed);
        if self.seq != Some(committed.seq()) {
            return None;
        }
        self.set_pin(Arc::clone(&committed));
        Some(committed)
    }

    /// Instance of the database and number of the current version.
    pub fn current(&self) -> Option<(u64, VersionSeq)> {
        Some((self.control.database().instance(), self.seq?))
    }

    /// Begins to read the newest committed version. An open transaction ends.
    pub fn read(&mut self) {
        self.end();
        self.set_pin(self.control.database().pin(View::Committed));
    }

    /// Begins to write on the newest version. An open transaction ends.
    pub fn write(&mut self) -> Result<(), WriteLockError> {
        self.end();
        let mut refusal = WriteLockError::Busy;
        for _ in 0..REPINS_MAX {
            let head = self.control.database().pin(View::Head);
            match self.control.database().reserve(self.control.who(), &head) {
                Ok(()) => {
                    self.set_pin(head);
                    self.control.note_lock(true);
                    return Ok(());
                }
                Err(WriteLockError::Stale) => {}
                Err(other) => {
                    refusal = other;
                    break;
                }
            }
        }
        Err(refusal)
    }

    /// Upgrades a read of the current version to a write transaction.
    ///
    /// # Errors
    /// The reason why the write lock was refused; `Stale` without a current version.
    pub fn upgrade(&mut self) -> Result<(), WriteLockError> {
        let pin = self.version().ok_or(WriteLockError::Stale)?;
        self.control.database().reserve(self.control.who(), &pin)?;
        self.control.note_pinned(&pin);
        self.control.note_lock(true);
        Ok(())
    }

    /// Adds pages to the next commit.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub fn stage(&mut self, pages: &[PageNo], images: &[u8]) -> Result<(), CommitError> {
        let staged = self.locked_version().and_then(|pin| {
            check_numbers(&pin, 2..=PAGE_NO_MAX, pages, images).map_err(CommitError::Invalid)?;
            self.add(pages, images)
        });
        staged.inspect_err(|_| self.end())
    }

    /// Commits changes whose page 1 and page numbers the caller has checked, and releases the write lock.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub fn commit_changes(&mut self, id: CommitId, changes: Changes) -> Result<(), CommitError> {
        let published = self.publish_changes(id, changes);
        self.end();
        published
    }

    /// Replaces pages and releases the write lock. The new version is the current one afterwards.
    ///
    /// # Errors
    /// [`CommitError`]; then nothing has changed, and the transaction has ended.
    pub fn commit(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: &[PageNo],
        images: &[u8],
    ) -> Result<(), CommitError> {
        let published = self.publish(id, n_pages, pages, images);
        self.end();
        published
    }

    /// Like [`Self::commit`], but keeps the write lock if it succeeds.
    ///
    /// # Errors
    /// [`CommitError`]; then nothing has changed, and the transaction has ended.
    pub fn flush(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: &[PageNo],
        images: &[u8],
    ) -> Result<(), CommitError> {
        self.publish(id, n_pages, pages, images).inspect_err(|_| self.end())
    }

    /// Deletes the database and releases the write lock.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub fn delete(&mut self) -> Result<(), CommitError> {
        let pin = self.locked_version()?;
        let database = Arc::clone(self.control.database());
        let who = self.control.who();
        let deleted = database.check_commit(who, pin.page_size().into()).map(|()| {
            let version = database.publish_delete(who, pin);
            self.set_pin(Arc::clone(&version));
            self.control.note_published(&version);
        });
        self.end();
        deleted.map_err(CommitError::Denied)
    }

    fn publish(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: &[PageNo],
        images: &[u8],
    ) -> Result<(), CommitError> {
        let pin = self.locked_version()?;
        check_commit(&pin, n_pages, pages, images).map_err(CommitError::Invalid)?;
        drop(pin);
        if let Some(no) = self.changes.numbers().find(|no| no.0 > n_pages) {
            return Err(CommitError::Invalid(format!("expected staged pages up to {n_pages}, found {no}")));
        }
        self.add(pages, images)?;
        self.changes.n_pages = n_pages;
        let changes = std::mem::take(&mut self.changes);
        self.publish_changes(id, changes)
    }

    fn add(&mut self, pages: &[PageNo], images: &[u8]) -> Result<(), CommitError> {
        let database = self.control.database();
        // A transaction that cannot be committed fails before its pages are copied.
        let bytes = images.len() as u64 + self.changes.count() as u64 * u64::from(database.page_size());
        database.check_commit(self.control.who(), bytes).map_err(CommitError::Denied)?;
        add_images(&mut self.changes, database, pages.iter().copied(), images)
    }

    fn publish_changes(&mut self, id: CommitId, mut changes: Changes) -> Result<(), CommitError> {
        let pin = self.locked_version()?;
        let database = Arc::clone(self.control.database());
        if database.is_lost(id) {
            return Err(CommitError::Lost);
        }
        changes
            .spill()
            .and_then(|()| commit_bytes(&pin, changes.n_pages, changes.numbers()))
            .and_then(|bytes| database.check_commit(self.control.who(), bytes))
            .map_err(CommitError::Denied)?;
        // The store reuses the nodes of a version without other users.
        self.control.pin().keep(None);
        let version = database.publish_as(id, self.control.who(), pin, changes);
        self.set_pin(Arc::clone(&version));
        self.control.note_published(&version);
        Ok(())
    }

    /// Ends the transaction. The version stays: SQLite may keep reading it.
    pub fn end(&mut self) {
        self.changes = Changes::default();
        if self.control.holds_lock() {
            self.control.note_lock(false);
            self.control.database().release(self.control.who());
        }
    }

    /// Ends the transaction and drops the version. Returns whether the write lock was held.
    pub fn drop_version(&mut self) -> bool {
        let held = self.control.holds_lock();
        self.end();
        self.seq = None;
        self.control.pin().keep(None);
        self.control.note_unpinned();
        held
    }

    /// The pinned version, if this connection holds the write lock.
    fn locked_version(&self) -> Result<Arc<Version>, CommitError> {
        match self.control.pin().kept() {
            Some(version) if self.control.holds_lock() => Ok(version),
            _ => Err(CommitError::NoWriteLock),
        }
    }

    fn set_pin(&mut self, version: Arc<Version>) {
        self.control.note_pinned(&version);
        self.seq = Some(version.seq());
        self.control.pin().keep(Some(version));
    }
}

impl Drop for ClientFile {
    fn drop(&mut self) {
        self.end();
    }
}

/// Copies the images of these pages into `changes`.
///
/// # Errors
/// There is no memory or disk space for them.
pub fn add_images(
    changes: &mut Changes,
    database: &Database,
    numbers: impl Iterator<Item = PageNo>,
    images: &[u8],
) -> Result<(), CommitError> {
    let images = images.chunks_exact(database.page_size() as usize);
    if !memory::has_room(images.len().saturating_mul(database.page_size() as usize + COMMIT_BYTES_PER_PAGE)) {
        return Err(CommitError::NoMemory);
    }
    numbers.zip(images).try_for_each(|(no, image)| {
        changes.insert(no, Page::from_slice(image));
        changes.limit_memory(database).map_err(CommitError::Denied)
    })
}

/// Checks that there is an image for each page, and that the numbers ascend within `range`.
fn check_numbers(
    pin: &Version,
    range: RangeInclusive<u32>,
    pages: &[PageNo],
    images: &[u8],
) -> Result<(), String> {
    let size = pin.page_size() as usize;
    if images.len() != pages.len().saturating_mul(size) {
        return Err(format!("expected {} pages of {size} bytes, found {} bytes", pages.len(), images.len()));
    }
    let wrong = |no: &&PageNo| !range.contains(&no.0) || **no == pending_page(pin.page_size());
    if let Some(no) = pages.iter().find(wrong) {
        let (first, last) = range.into_inner();
        return Err(format!(
            "expected a page number from {first} to {last}, not of the lock page, found {no}"
        ));
    }
    if !pages.is_sorted_by(|a, b| a < b) {
        return Err("expected ascending page numbers".to_owned());
    }
    Ok(())
}

/// Checks that the pages are consistent with each other and with the base version. Damage inside a page is not found
/// here.
fn check_commit(pin: &Version, n_pages: u32, pages: &[PageNo], images: &[u8]) -> Result<(), String> {
    if n_pages == 0 || n_pages > PAGE_NO_MAX {
        return Err(format!("expected a database of 1 to {PAGE_NO_MAX} pages, found {n_pages}"));
    }
    check_numbers(pin, 1..=n_pages, pages, images)?;
    match pages.first() {
        Some(PageNo(1)) => page1::check_written(images.part(..pin.page_size() as usize), n_pages),
        _ if n_pages != pin.n_pages() => Err("expected page 1, since the page count has changed".to_owned()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{ClientFile, CommitError};
    use crate::base::{PageNo, VersionSeq};
    use crate::pages::{CommitDenied, Database, View, WriteLockError, WriterId, page1};

    const SIZE: usize = 512;

    fn open() -> (Arc<Database>, ClientFile, ClientFile) {
        let database = Database::new(b"test", 512, 3_040_001);
        let file = |who| ClientFile::new(Arc::clone(&database), WriterId(who));
        let a = file(1);
        let b = file(2);
        (database, a, b)
    }

    /// Page 1 as SQLite writes it for a database of so many pages, and further pages.
    fn images(n_pages: u32, rest: &[u8]) -> Vec<u8> {
        let mut first = page1::base(512, 3_040_001).as_slice().to_vec();
        first[28..32].copy_from_slice(&n_pages.to_be_bytes());
        rest.iter().fold(first, |all, byte| [all, vec![*byte; SIZE]].concat())
    }

    #[test]
    fn a_commit_is_the_next_version_and_readers_keep_theirs() {
        let (database, mut a, mut b) = open();
        b.read();
        a.write().unwrap();
        assert_eq!(b.upgrade(), Err(WriteLockError::Busy));
        a.commit([1; 16], 2, &[PageNo(1), PageNo(2)], &images(2, &[7])).unwrap();
        assert_eq!(a.version().unwrap().held(PageNo(2)).unwrap().as_slice(), [7; SIZE]);
        assert_eq!((b.version().unwrap().n_pages(), database.pin(View::Head).n_pages()), (1, 2));
        assert_eq!(b.upgrade(), Err(WriteLockError::Stale));
        b.write().unwrap();
        assert!(b.drop_version());
        assert_eq!(database.lock_holder(), None);
    }

    #[test]
    fn a_version_that_was_released_is_pinned_again_only_while_it_is_the_committed_one() {
        let (database, mut a, mut b) = open();
        let release =
            || drop(database.kept_pin(WriterId(2)).unwrap().release(&database.pin(View::Committed)));
        b.read();
        release();
        assert_eq!(database.pins(), []);
        assert_eq!(b.upgrade(), Ok(()));
        b.end();
        release();
        a.write().unwrap();
        a.commit([1; 16], 2, &[PageNo(1), PageNo(2)], &images(2, &[7])).unwrap();
        drop(database.commit_to(database.head_seq()));
        assert!(b.version().is_none());
        assert_eq!(b.upgrade(), Err(WriteLockError::Stale));
    }

    #[test]
    fn what_makes_no_database_is_refused_and_changes_nothing() {
        let (database, mut a, _b) = open();
        let first = [PageNo(1)];
        let both = [PageNo(1), PageNo(2)];
        let cases: [(u32, &[PageNo], Vec<u8>, &str); 9] = [
            (1, &first, vec![0; 100], "expected 1 pages of 512 bytes, found 100 bytes"),
            (0, &[], vec![], "a database of 1 to"),
            (1, &both, images(1, &[7]), "a page number from 1 to 1"),
            (2, &[PageNo(2), PageNo(1)], images(2, &[7]), "ascending"),
            (2, &[PageNo(2)], vec![7; SIZE], "expected page 1"),
            (2, &both, images(3, &[7]), "expected a page count of 2 in page 1, found 3"),
            (1, &first, vec![7; SIZE], "SQLite"),
            (2, &both, [images(2, &[7])[..16].to_vec(), vec![0; 2 * SIZE - 16]].concat(), "page size"),
            (1, &[PageNo(0)], vec![7; SIZE], "a page number"),
        ];
        for (n_pages, pages, images, expected) in cases {
            a.write().unwrap();
            match a.commit([1; 16], n_pages, pages, &images) {
                Err(CommitError::Invalid(text)) => assert!(text.contains(expected), "{text}"),
                other => panic!("{expected}: {other:?}"),
            }
            assert_eq!((database.lock_holder(), database.head_seq()), (None, VersionSeq(0)));
        }
        assert_eq!(a.commit([1; 16], 1, &[], &[]), Err(CommitError::NoWriteLock));
    }

    #[test]
    fn staged_pages_belong_to_the_next_commit_of_their_transaction_alone() {
        let (database, mut a, _b) = open();
        database.set_staged_above(0);
        assert_eq!(a.stage(&[PageNo(2)], &[1; SIZE]), Err(CommitError::NoWriteLock));
        for is_rolled_back in [true, false] {
            a.write().unwrap();
            a.stage(&[PageNo(2), PageNo(3)], &[2 + u8::from(is_rolled_back); 2 * SIZE]).unwrap();
            if is_rolled_back {
                a.stage(&[PageNo(9)], &[3; SIZE]).unwrap();
                let short = a.commit([1; 16], 3, &[PageNo(1)], &images(3, &[]));
                assert!(
                    matches!(short, Err(CommitError::Invalid(text)) if text.contains("up to 3, found 9"))
                );
            }
        }
        a.commit([1; 16], 3, &[PageNo(1), PageNo(3)], &images(3, &[7])).unwrap();
        let head = database.pin(View::Head);
        assert_eq!([2, 3].map(|no| head.held(PageNo(no)).unwrap().as_slice()[0]), [2, 7]);
        a.write().unwrap();
        assert!(matches!(a.stage(&[PageNo(1)], &images(3, &[])), Err(CommitError::Invalid(_))));
        assert_eq!(database.lock_holder(), None);
    }

    #[test]
    fn a_flush_keeps_the_write_lock_unless_it_fails() {
        let (database, mut a, mut b) = open();
        a.write().unwrap();
        for n_pages in [2, 3] {
            a.flush(
                [n_pages; 16],
                n_pages.into(),
                &[PageNo(1), PageNo(n_pages.into())],
                &images(n_pages.into(), &[7]),
            )
            .unwrap();
            assert_eq!(database.pin(View::Head).n_pages(), u32::from(n_pages));
            assert_eq!(b.write(), Err(WriteLockError::Busy));
        }
        a.flush([4; 16], 0, &[], &[]).unwrap_err();
        assert_eq!(b.write(), Ok(()));
    }

    #[test]
    fn a_commit_after_the_leadership_ended_is_denied() {
        let (database, mut a, _b) = open();
        a.write().unwrap();
        drop(database.discard_speculative());
        let lost = a.commit([1; 16], 1, &[PageNo(1)], &images(1, &[]));
        assert_eq!(lost, Err(CommitError::Denied(CommitDenied::LeadershipLost)));
        assert_eq!(database.lock_holder(), None);
    }
}
