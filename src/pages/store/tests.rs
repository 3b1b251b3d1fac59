//! The store beside a model: random transactions, readers, snapshots and spills, also in the middle of a spill.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::memory_file::MemoryFile;
use super::seeded_bugs::SeededBug;
use super::{Caching, Import, PageStore, RetainedSlots};
use crate::base::{PageAddress, PageNo, Prng, SLOT_BYTES, VersionSeq, lock};
use crate::disk::SimulatedDisk;
use crate::pages::{
    Changes, CommitDenied, Database, MemoryBudget, Page, StagedPages, StoredPage, Version, View,
    WriteLockError, WriterId, page1,
};
use crate::storage::page_file::{PageFile, PageFileOptions};

type Interlude = Rc<dyn Fn()>;

std::thread_local! {
    static INTERLUDE: RefCell<Option<Interlude>> = const { RefCell::new(None) };
}

/// What other threads do in the middle of a spill.
pub(super) fn interlude() {
    if let Some(interlude) = INTERLUDE.with_borrow(Clone::clone) {
        interlude();
    }
}

/// An image that no other page, and no other value, has.
fn image(no: u32, value: u64) -> Page {
    let mut image = vec![0x55; SLOT_BYTES];
    image[..8].copy_from_slice(&value.to_le_bytes());
    image[8..12].copy_from_slice(&no.to_le_bytes());
    Page::from_slice(&image)
}

/// Page 1 as SQLite writes it for a database of so many pages.
fn first(pinned: &Version, n_pages: u32) -> Page {
    let mut first = vec![0; SLOT_BYTES];
    page1::present(pinned.held(PageNo(1)).unwrap().as_slice(), pinned.counter() + 1, 0, &mut first);
    first[28..32].copy_from_slice(&n_pages.to_be_bytes());
    Page::from_slice(&first)
}

fn database() -> Arc<Database> {
    Database::new(b"test", 4096, 3_040_001)
}

fn publish(db: &Database, n_pages: u32, pages: &BTreeMap<u32, u64>) -> Arc<Version> {
    let pinned = db.pin(View::Head);
    db.reserve(WriterId(1), &pinned).unwrap();
    finish(db, pinned, n_pages, pages)
}

fn finish(db: &Database, pinned: Arc<Version>, n_pages: u32, pages: &BTreeMap<u32, u64>) -> Arc<Version> {
    let images = pages.iter().map(|(no, value)| (PageNo(*no), image(*no, *value)));
    let pages = std::iter::once((PageNo(1), first(&pinned, n_pages))).chain(images).collect();
    let version = db.publish(WriterId(1), pinned, Changes::new(pages, n_pages));
    db.release(WriterId(1));
    version
}

/// Commits a database of so many pages that all have the value.
fn commit_all(db: &Database, n_pages: u32, value: u64) {
    let seq = publish(db, n_pages, &(2..=n_pages).map(|no| (no, value)).collect()).seq();
    drop(db.commit_to(seq));
}

/// The value of each page.
type Content = BTreeMap<u32, u64>;

/// A database, and what each of its versions must hold.
struct World {
    db: Arc<Database>,
    prng: Prng,
    value: u64,
    committed: Content,
    speculative: VecDeque<(VersionSeq, Content)>,
    readers: Vec<(Arc<Version>, Content)>,
    /// The version for the next snapshot, which is written later.
    pinned: Option<(Arc<Version>, Content)>,
    /// The two newest page tables.
    tables: VecDeque<(RetainedSlots, BTreeMap<u32, PageAddress>, Content)>,
    /// A leader's snapshot; the import has ended once the database is attached.
    intake: Option<(Option<Import>, Arc<Database>, Content)>,
    /// The large transaction that is being staged, in a world that has such transactions.
    large: Option<(Arc<StagedPages>, Content)>,
}

impl World {
    fn below(&mut self, bound: u32) -> u32 {
        u32::try_from(self.prng.below(bound.into())).unwrap()
    }

    fn newest(&self) -> &Content {
        self.speculative.back().map_or(&self.committed, |(_, content)| content)
    }

    /// A random transaction: its pages, the page count and the content afterwards.
    fn transaction(&mut self) -> (BTreeMap<u32, u64>, u32, Content) {
        // More than 128 pages are prepared outside of the mutex.
        let count = if self.below(10) == 0 { 200 } else { 1 + self.below(12) };
        let reach = if self.below(3) == 0 || count > 100 { 400 } else { 90 };
        let mut pages = BTreeMap::new();
        for _ in 0..count {
            self.value += 1;
            pages.insert(2 + self.below(reach), self.value);
        }
        let mut content = self.newest().clone();
        content.extend(&pages);
        let mut n_pages = *content.keys().last().unwrap();
        if self.below(12) == 0 {
            n_pages = 2 + self.below(n_pages - 1);
            pages.retain(|no, _| *no <= n_pages);
            content.retain(|no, _| *no <= n_pages);
        }
        (pages, n_pages, content)
    }

    /// A leader's snapshot has arrived.
    fn begin_intake(&mut self, store: &Arc<PageStore>) {
        self.value += 1;
        let import = store.import();
        let content: Content = (2..=60).map(|no| (no, self.value)).collect();
        let pages = content.iter().map(|(no, value)| import.add(image(*no, *value)).unwrap());
        let pages = std::iter::once(first(&self.db.pin(View::Committed), 60).into()).chain(pages);
        let fresh = Database::from_snapshot(b"test", 4096, (1..).map(PageNo).zip(pages), 60).unwrap();
        self.intake = Some((Some(import), fresh, content));
    }

    fn step_intake(&mut self) {
        match self.intake.take() {
            Some((Some(import), fresh, content)) => {
                import.attach(&fresh);
                self.intake = Some((None, fresh, content));
            }
            Some((None, fresh, content)) => {
                drop(self.db.restore_from(&fresh).unwrap());
                self.speculative.clear();
                self.committed = content;
            }
            None => {}
        }
    }

    /// Stages more pages, or ends the large transaction: as its writer, as a follower, or by a rollback.
    fn step_large(&mut self, (staged, mut pages): (Arc<StagedPages>, Content)) {
        if self.below(6) > 0 || pages.is_empty() {
            let (more, ..) = self.transaction();
            let images = more.iter().map(|(no, value)| (PageNo(*no), image(*no, *value)));
            self.db.stage_pages(&staged, images.collect()).unwrap();
            pages.extend(more);
            self.large = Some((staged, pages));
            return;
        }
        self.large = Some((self.db.stage(), Content::new()));
        let mut content = self.newest().clone();
        content.extend(pages);
        let n_pages = *content.keys().last().unwrap();
        let pinned = self.db.pin(View::Head);
        let first = (PageNo(1), first(&pinned, n_pages));
        if self.below(4) == 0 {
            return;
        }
        if self.speculative.is_empty() && self.below(2) == 0 {
            drop(self.db.apply_staged(Some(staged), vec![first]).unwrap());
            self.committed = content;
        } else {
            self.db.reserve(WriterId(1), &pinned).unwrap();
            let changes = Changes { pages: [first].into(), staged: Some(staged), n_pages };
            self.speculative.push_back((self.db.publish(WriterId(1), pinned, changes).seq(), content));
            self.db.release(WriterId(1));
        }
    }

    fn step(&mut self) {
        if let Some(large) = self.large.take() {
            self.step_large(large);
        }
        if self.below(8) == 0 {
            self.step_intake();
            self.pinned.get_or_insert_with(|| (self.db.pin(View::Committed), self.committed.clone()));
        }
        // Slots are free again only when the oldest readers have gone.
        if self.readers.len() > 5 {
            self.readers.remove(0);
        }
        match self.below(20) {
            0..8 => {
                let (pages, n_pages, content) = self.transaction();
                let version = publish(&self.db, n_pages, &pages);
                self.speculative.push_back((version.seq(), content));
            }
            8..13 => {
                while self.db.take_group(256, 1 << 20).is_some() {}
                let count = self.speculative.len();
                let kept = self.below(2) as usize;
                if let Some((seq, content)) = self.speculative.drain(..count.saturating_sub(kept)).next_back()
                {
                    drop(self.db.commit_to(seq));
                    self.committed = content;
                }
            }
            13 => {
                drop(self.db.discard_speculative());
                self.speculative.clear();
            }
            14 => {
                // The speculation is lost before the transaction ends: its connection alone has the version.
                let pinned = self.db.pin(View::Head);
                self.db.reserve(WriterId(1), &pinned).unwrap();
                let (pages, n_pages, content) = self.transaction();
                drop(self.db.discard_speculative());
                self.speculative.clear();
                self.readers.push((finish(&self.db, pinned, n_pages, &pages), content));
            }
            15 if self.speculative.is_empty() => {
                let (pages, n_pages, content) = self.transaction();
                let images = pages.iter().map(|(no, value)| (PageNo(*no), image(*no, *value)));
                let first = first(&self.db.pin(View::Committed), n_pages);
                let pages = std::iter::once((PageNo(1), first)).chain(images).collect();
                drop(self.db.apply_pages(pages).unwrap());
                self.committed = content;
            }
            15..18 => {
                let head = self.below(2) == 0;
                let view = if head { View::Head } else { View::Committed };
                let content = if head { self.newest() } else { &self.committed };
                self.readers.push((self.db.pin(view), content.clone()));
            }
            _ if !self.readers.is_empty() => {
                let at = self.below(u32::try_from(self.readers.len()).unwrap()) as usize;
                self.readers.swap_remove(at);
            }
            _ => {}
        }
    }

    fn check(&self) -> Result<(), String> {
        let now = [(self.db.pin(View::Committed), &self.committed), (self.db.pin(View::Head), self.newest())];
        let readers = self.readers.iter().map(|(version, content)| (Arc::clone(version), content));
        let some = u32::try_from(self.value % 4).unwrap();
        for (version, content) in readers.chain(now) {
            for (no, value) in content.iter().filter(|(no, _)| **no % 4 == some) {
                match version.read(PageNo(*no)) {
                    Ok(Some(page)) if *page == image(*no, *value) => {}
                    found => {
                        return Err(format!("page {no} of {version:?}: {value} expected, found {found:?}"));
                    }
                }
            }
        }
        for (slots, table, content) in &self.tables {
            for (no, value) in content.iter().filter(|(no, _)| **no % 4 == some) {
                let found = slots.read((b"test", PageNo(*no)), table[no]);
                if found != Ok(image(*no, *value)) {
                    return Err(format!("page {no} of a snapshot: {value} expected, found {found:?}"));
                }
            }
        }
        Ok(())
    }
}

/// Writes the snapshot that was pinned some spills ago, and deletes the oldest one.
fn write_snapshot(world: &RefCell<World>, store: &Arc<PageStore>) {
    let Some((version, content)) = world.borrow_mut().pinned.take() else { return };
    let mut version = Arc::unwrap_or_clone(version);
    let slots = store.write_out([&mut version]).unwrap();
    let table = content.keys().map(|no| (*no, version.address(PageNo(*no)).unwrap())).collect();
    let tables = &mut world.borrow_mut().tables;
    tables.truncate(1);
    tables.push_front((slots, table, content));
}

/// Random steps, also in the middle of spills. Returns how many pages were written, and the slots for them.
fn run(seed: u64, bug: Option<SeededBug>) -> Result<(usize, usize), String> {
    run_with(seed, bug, false)
}

fn run_with(seed: u64, bug: Option<SeededBug>, has_large: bool) -> Result<(usize, usize), String> {
    let mut store = MemoryFile::default().store(64);
    store.seeded_bug = bug;
    let store = Arc::new(store);
    let db = database();
    store.attach(&db);
    let world = Rc::new(RefCell::new(World {
        large: has_large.then(|| (db.stage(), Content::new())),
        db,
        prng: Prng::new(seed),
        value: 0,
        committed: Content::new(),
        speculative: VecDeque::new(),
        readers: Vec::new(),
        pinned: None,
        tables: VecDeque::new(),
        intake: None,
    }));
    let found = Rc::new(Cell::new(None));
    let meanwhile = {
        let world = Rc::clone(&world);
        let found = Rc::clone(&found);
        move || {
            let mut world = world.borrow_mut();
            if let Err(text) = world.check() {
                found.set(Some(text));
            }
            (0..3).for_each(|_| world.step());
        }
    };
    INTERLUDE.set(Some(Rc::new(meanwhile)));
    let mut written = 0;
    let mut outcome = Ok(());
    for step in 0..200 {
        world.borrow_mut().step();
        if step % 23 == 0 {
            write_snapshot(&world, &store);
        }
        if step % 35 == 0 {
            world.borrow_mut().begin_intake(&store);
        }
        if step % 7 == 0 {
            written += store.spill().unwrap();
            outcome = world.borrow().check();
        }
        outcome = found.take().map_or(outcome, Err);
        if outcome.is_err() {
            break;
        }
    }
    INTERLUDE.set(None);
    outcome.map_err(|text| format!("seed {seed}: {text}"))?;
    let slots = usize::try_from(lock(&store.space).end()).unwrap();
    Ok((written, slots))
}

#[test]
fn every_version_reads_its_own_pages_though_slots_are_written_again() {
    let mut written = 0;
    let mut slots = 0;
    for seed in 0..4 {
        let (more, end) = run(seed, None).unwrap();
        written += more;
        slots += end;
    }
    assert!(written > slots + slots / 2, "{written} pages in {slots} slots");
}

#[test]
fn staged_pages_keep_their_slots_until_a_version_has_them() {
    dqlite_seeds::Seeds::named("STAGING", 4).try_run(|seed| run_with(seed, None, true));
    let bug = SeededBug::UnsweptStaging;
    dqlite_seeds::search(bug, 7, 0..40, |seed| run_with(seed, Some(bug), true).is_err());
}

/// The points of a sweep at which other threads can act, if there is one database.
const SWEEP_MOMENTS: std::ops::Range<u32> = 0..3;

/// At this moment of a sweep, `commit` makes a version of 100 pages that hold their numbers. It is replaced at once, and
/// must stay readable.
fn check_passing_version(
    store: &Arc<PageStore>,
    moment: u32,
    commit: impl FnOnce() -> Arc<Database> + 'static,
) {
    let found = Rc::new(Cell::new(None));
    let meanwhile = {
        let (found, commit, moments) = (Rc::clone(&found), Cell::new(Some(commit)), Cell::new(0));
        move || {
            if moments.replace(moments.get() + 1) == moment {
                let db = commit.take().unwrap()();
                let reader = db.pin(View::Committed);
                commit_all(&db, 100, 0);
                found.set(Some((db, reader)));
            }
        }
    };
    INTERLUDE.set(Some(Rc::new(meanwhile)));
    store.request_release();
    store.release().unwrap();
    INTERLUDE.set(None);

    let (db, reader) = found.take().unwrap();
    for value in 1..4 {
        commit_all(&db, 100, value);
        store.spill().unwrap();
    }
    for no in 2..=100 {
        let found = reader.read(PageNo(no)).map(|page| *page.unwrap() == image(no, no.into()));
        assert_eq!(found, Ok(true), "moment {moment}");
    }
}

#[test]
fn a_reader_keeps_the_pages_of_a_large_transaction_that_is_replaced_during_a_sweep() {
    for (moment, is_leader) in SWEEP_MOMENTS.flat_map(|moment| [(moment, true), (moment, false)]) {
        let (store, db) = spilled(&MemoryFile::default(), 99);
        let staged = db.stage();
        db.stage_pages(&staged, vec![(PageNo(100), image(100, 100))]).unwrap();
        assert_eq!(store.spill().unwrap(), 1);
        check_passing_version(&store, moment, move || {
            commit_staged(&db, Some(staged), 100, is_leader);
            db
        });
    }
}

#[test]
fn a_reader_keeps_the_pages_of_a_snapshot_that_a_new_database_takes_during_a_sweep() {
    for moment in SWEEP_MOMENTS {
        let (store, fresh) = spilled(&MemoryFile::default(), 100);
        let same_store = Arc::clone(&store);
        check_passing_version(&store, moment, move || {
            let db = database();
            same_store.attach(&db);
            drop(db.restore_from(&fresh).unwrap());
            db
        });
    }
}

fn commit_staged(db: &Database, staged: Option<Arc<StagedPages>>, n_pages: u32, is_leader: bool) {
    let pinned = db.pin(View::Head);
    let first = (PageNo(1), first(&pinned, n_pages));
    if is_leader {
        db.reserve(WriterId(1), &pinned).unwrap();
        let seq = db.publish(WriterId(1), pinned, Changes { pages: [first].into(), staged, n_pages }).seq();
        db.release(WriterId(1));
        drop(db.commit_to(seq));
    } else {
        drop(db.apply_staged(staged, vec![first]).unwrap());
    }
}

#[test]
fn each_seeded_bug_is_found() {
    for (bug, recorded) in [
        (SeededBug::NoAccess, 0),
        (SeededBug::EarlyAccess, 9),
        (SeededBug::LateCache, 2),
        (SeededBug::NotRetained, 0),
        (SeededBug::EarlyDatabases, 13),
    ] {
        dqlite_seeds::search(bug, recorded, 0..40, |seed| run(seed, Some(bug)).is_err());
    }
}

/// A database of so many pages, all in the file.
fn spilled(file: &MemoryFile, pages: u32) -> (Arc<PageStore>, Arc<Database>) {
    let store = Arc::new(file.store(0));
    let db = database();
    store.attach(&db);
    let content = (2..=pages).map(|no| (no, u64::from(no))).collect();
    let seq = publish(&db, pages, &content).seq();
    drop(db.commit_to(seq));
    assert!(file.requests.load(Ordering::Relaxed) > 0);
    assert_eq!(store.spill().unwrap(), pages as usize - 1);
    (store, db)
}

#[test]
fn a_damaged_or_missing_image_is_an_error_and_not_a_page() {
    let file = MemoryFile::default();
    let (_store, db) = spilled(&file, 300);
    let version = db.pin(View::Committed);
    assert_eq!(version.evicted(PageNo(1), 9), []);
    assert_eq!(version.evicted(PageNo(299), 9), [PageNo(299), PageNo(300)]);
    assert!((2..=300).all(|no| *version.read(PageNo(no)).unwrap().unwrap() == image(no, no.into())));
    lock(&file.bytes).iter_mut().for_each(|byte| *byte ^= 1);
    let errors: Vec<_> = (2..=300).filter_map(|no| version.scan(PageNo(no)).err()).collect();
    assert!(errors.len() > 200, "all but those in the cache");
    assert!(errors.iter().all(|error| error.0.contains(": expected checksum ")));
    assert_eq!(*lock(&file.errors), errors);
    lock(&file.bytes).clear();
    let text = "page file, slot 1: page 2 of database 'test': unexpected end of file";
    assert_eq!(version.scan(PageNo(2)).unwrap_err().0, text);
}

#[test]
fn pages_that_cannot_be_written_stay_in_memory_until_there_is_room() {
    let file = MemoryFile::default();
    let (store, db) = spilled(&file, 2);
    commit_all(&db, 900, 7);
    file.writes_left.store(2, Ordering::Relaxed);
    assert_eq!(store.spill().unwrap_err().kind(), io::ErrorKind::StorageFull);
    let in_memory =
        |db: &Database| db.pin(View::Committed).pages().filter(|(_, page)| page.is_some()).count();
    assert!((300..900).contains(&in_memory(&db)));
    file.writes_left.store(0, Ordering::Relaxed);
    store.spill().unwrap();
    assert_eq!(in_memory(&db), 1, "page 1");
    assert!((2..=900).all(|no| *db.pin(View::Committed).read(PageNo(no)).unwrap().unwrap() == image(no, 7)));
}

#[test]
fn writers_are_refused_and_do_not_wait_while_the_disk_is_full() {
    let file = MemoryFile::default();
    let (store, db) = spilled(&file, 2);
    commit_all(&db, 900, 7);
    assert!(db.is_overloaded(), "writers wait for a spill");
    file.writes_left.store(1, Ordering::Relaxed);
    store.spill().unwrap_err();
    assert!(store.take_awaited() && !db.is_overloaded(), "they go on, and are told");
    let reserve = || db.reserve(WriterId(1), &db.pin(View::Head));
    assert_eq!(reserve(), Err(WriteLockError::Denied(CommitDenied::Full)));
    db.set_writable(Err(CommitDenied::NotLeader));
    assert_eq!(reserve(), Err(WriteLockError::Denied(CommitDenied::NotLeader)), "another node has room");
    db.set_writable(Ok(()));
    file.writes_left.store(0, Ordering::Relaxed);
    store.spill().unwrap();
    assert_eq!(reserve(), Ok(()));
}

#[test]
fn a_full_file_has_room_for_pages_that_replace_others() {
    let file = MemoryFile::default();
    let (store, db) = spilled(&file, 800);
    file.len_max.store(lock(&file.bytes).len(), Ordering::Relaxed);
    let reader = db.pin(View::Committed);
    let seq = publish(&db, 800, &(2..=50).map(|no| (no, 7)).collect()).seq();
    drop(db.commit_to(seq));
    (0..20).for_each(|_| assert!(store.spill().is_err(), "the reader has the pages before"));
    drop(reader);
    assert_eq!(store.spill().unwrap(), 49, "the slots before are free");
}

#[test]
fn databases_with_other_pages_and_those_that_are_gone_are_left_alone() {
    let store = Arc::new(MemoryFile::default().store(0));
    let small = Database::new(b"small", 512, 3_040_001);
    store.attach(&small);
    let pages = (2..=9).map(|no| (PageNo(no), Page::from_slice(&[1; 512]))).collect();
    drop(small.apply_pages(pages).unwrap());
    let other = database();
    store.attach(&other);
    drop(other);
    assert_eq!((store.spill().unwrap(), store.databases().len()), (0, 0));
}

#[test]
fn imported_pages_stay_until_their_database_is_gone() {
    let (store, db) = spilled(&MemoryFile::default(), 100);
    let write_much = |value| {
        for value in value..value + 9 {
            commit_all(&db, 100, value);
            store.spill().unwrap();
        }
    };
    let import = store.import();
    let pages: Vec<_> = (2..=300).map(|no| import.add(image(no, 5)).unwrap()).collect();
    write_much(10);
    let first = std::iter::once(first(&db.pin(View::Committed), 300).into());
    let copy =
        Database::from_snapshot(b"copy", 4096, (1..).map(PageNo).zip(first.chain(pages)), 300).unwrap();
    store.attach(&copy);
    drop(import);
    write_much(20);
    let version = copy.pin(View::Committed);
    assert!((2..=300).all(|no| *version.read(PageNo(no)).unwrap().unwrap() == image(no, 5)));
    drop((version, copy));
    write_much(30);
    write_much(40);
    assert!(store.stats().file - store.stats().free < 300 * 4096, "its slots are free");
}

#[test]
fn an_imported_page_is_read_where_the_cache_had_another_one() {
    let (store, db) = spilled(&MemoryFile::default(), 5);
    drop(db);
    store.spill().unwrap();
    let import = store.import();
    for no in 2..=5 {
        let StoredPage::Evicted(address) = import.add(image(no, 9)).unwrap() else { panic!("in memory") };
        assert_eq!(address.slot(), no - 1, "a slot again");
        assert_eq!(store.read((b"", PageNo(no)), address, Caching::Keep).unwrap(), image(no, 9));
    }
}

#[test]
fn the_slots_of_a_failed_import_are_free_though_nothing_else_is_written() {
    let file = MemoryFile::default();
    let store = Arc::new(file.store(0));
    let import = store.import();
    (2..=300).for_each(|no| drop(import.add(image(no, 5)).unwrap()));
    store.spill().unwrap();
    let before = file.requests.load(Ordering::Relaxed);
    drop(import);
    assert_eq!(file.requests.load(Ordering::Relaxed), before + 1);
    store.spill().unwrap();
    assert_eq!(lock(&store.space).take(), Ok(Some(1)));
}

#[test]
fn a_large_transaction_keeps_its_pages_and_takes_none_back_that_were_evicted_meanwhile() {
    let (store, db) = spilled(&MemoryFile::default(), 300);
    drop(db.commit_to(publish(&db, 600, &(301..=600).map(|no| (no, no.into())).collect()).seq()));
    let pinned = db.pin(View::Head);
    db.reserve(WriterId(1), &pinned).unwrap();
    assert_eq!(store.spill().unwrap(), 300);
    let seq = finish(&db, pinned, 10_600, &(601..=10_600).map(|no| (no, no.into())).collect()).seq();
    store.spill().unwrap();
    drop(db.commit_to(seq));
    assert_eq!(store.spill().unwrap(), 10_000);
    let version = db.pin(View::Committed);
    assert!((2..=10_600).all(|no| *version.scan(PageNo(no)).unwrap().unwrap() == image(no, no.into())));
}

#[test]
fn the_file_shrinks_with_a_database_that_loses_its_pages() {
    let by_commit = |db: &Database| {
        let seq = publish(db, 1, &BTreeMap::new()).seq();
        drop(db.commit_to(seq));
    };
    let by_snapshot = |db: &Database| drop(db.restore_from(&database()).unwrap());
    for shrink in [by_commit, by_snapshot] {
        let file = MemoryFile::default();
        let (store, db) = spilled(&file, 1000);
        // No sweep is due after this one.
        store.spill().unwrap();
        shrink(&db);
        store.spill().unwrap();
        assert_eq!(lock(&file.bytes).len(), 64 * 4096);
    }
}

#[test]
fn the_file_shrinks_with_its_databases() {
    let file = MemoryFile::default();
    let (store, db) = spilled(&file, 1000);
    drop(db);
    store.spill().unwrap();
    assert_eq!((lock(&file.bytes).len(), store.stats().file), (64 * 4096, 64 * 4096));
}

/// What another process knows: addresses, each with the image that it expects there.
type Known = Vec<(PageAddress, Page)>;

/// How many slots have another image. No checksum is looked at.
fn count_overwritten(file: &MemoryFile, known: &Known) -> usize {
    let bytes = lock(&file.bytes);
    let slot = |address: &PageAddress| bytes.chunks(SLOT_BYTES).nth(address.slot() as usize);
    known.iter().filter(|(address, image)| slot(address) != Some(image.as_slice())).count()
}

#[test]
fn another_process_is_told_before_a_slot_that_it_knows_gets_another_image() {
    let file = MemoryFile::default();
    let store = Arc::new(file.store(16));
    let db = database();
    store.attach(&db);
    let known = Arc::new(std::sync::Mutex::new(Known::new()));
    store.set_free_listener({
        let file = file.clone();
        let known = Arc::clone(&known);
        move || assert_eq!(count_overwritten(&file, &std::mem::take(&mut lock(&known))), 0)
    });
    let mut prng = Prng::for_test(3);
    let mut never_told = Known::new();
    let mut readers = VecDeque::new();
    for value in 1..=200 {
        let n_pages = 20 + u32::try_from(prng.below(100)).unwrap();
        let pages = (2..=n_pages).filter(|_| prng.below(4) == 0).map(|no| (no, value)).collect();
        drop(db.commit_to(publish(&db, n_pages, &pages).seq()));
        readers.push_front(db.pin(View::Committed));
        readers.truncate(usize::try_from(prng.below(4)).unwrap());
        match prng.below(8) {
            0 => {
                store.request_release();
                store.release().unwrap();
            }
            1 => drop(store.write_out([&mut Version::clone(&db.pin(View::Committed))]).unwrap()),
            2 => drop(store.import().add(image(0, value)).unwrap()),
            _ => drop(store.spill().unwrap()),
        }
        assert_eq!(count_overwritten(&file, &lock(&known)), 0, "step {value}");
        for version in readers.iter().chain([&db.pin(View::Committed)]) {
            for no in (2..=version.n_pages()).map(PageNo) {
                let Some(address) = version.address(no) else { continue };
                let entry = (address, Page::clone(&version.read(no).unwrap().unwrap()));
                never_told.push(entry.clone());
                lock(&known).push(entry);
            }
        }
    }
    assert!(count_overwritten(&file, &never_told) > never_told.len() / 2, "slots were used again");
}

#[test]
fn a_database_within_the_budget_is_evicted_only_on_request_and_a_failure_stops_no_writer() {
    let file = MemoryFile::default();
    let store = Arc::new(file.store(8192));
    let [wanted, other] = [database(), database()];
    for db in [&wanted, &other] {
        store.attach(db);
        commit_all(db, 1500, 1);
    }
    let spill_on_request = || {
        wanted.pin(View::Committed).request_addresses();
        store.spill().unwrap()
    };
    assert_eq!(store.spill().unwrap(), 0);
    store.pause_spills(true);
    assert_eq!(spill_on_request(), 0);
    store.pause_spills(false);
    file.len_max.store(1, Ordering::Relaxed);
    assert_eq!(spill_on_request(), 0);
    assert!(!store.full.load(Ordering::SeqCst));
    file.len_max.store(0, Ordering::Relaxed);
    assert_eq!(spill_on_request(), 1499);
    assert_eq!([&wanted, &other].map(|db| db.pin(View::Committed).tree.count_held()), [1, 1500]);
}

#[test]
fn a_request_for_addresses_writes_nothing_to_a_disk_without_free_space() {
    let mut disk = SimulatedDisk::new(1);
    let options = PageFileOptions {
        budget: MemoryBudget::DEFAULT,
        new_id: 1,
        threads: Box::new(()),
        counters: Arc::default(),
    };
    let file = PageFile::open(&mut disk, options).unwrap();
    let db = database();
    file.store().attach(&db);
    commit_all(&db, 1500, 1);
    let operations_on_request = |capacity| {
        disk.set_capacity(capacity);
        let before = disk.operations();
        db.pin(View::Committed).request_addresses();
        file.store().spill().unwrap();
        disk.operations() - before
    };
    assert_eq!(operations_on_request(Some(disk.used_bytes())), 0);
    assert!(operations_on_request(None) > 0);
}

#[test]
fn a_spill_leaves_the_last_bytes_of_the_disk_free() {
    let mut disk = SimulatedDisk::new(1);
    let budget = MemoryBudget::new(64 * SLOT_BYTES);
    let options = PageFileOptions { budget, new_id: 1, threads: Box::new(()), counters: Arc::default() };
    let file = PageFile::open(&mut disk, options).unwrap();
    let db = database();
    file.store().attach(&db);
    commit_all(&db, 200, 1);
    let (used, operations) = (disk.used_bytes(), disk.operations());
    disk.set_capacity(Some(used + 10_000));
    assert_eq!(file.store().spill().unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!((disk.used_bytes(), disk.operations()), (used, operations));
    disk.set_capacity(None);
    assert!(file.store().spill().unwrap() > 0);
}

#[test]
fn an_import_keeps_its_first_pages_and_those_of_another_size_in_memory() {
    let file = MemoryFile::default();
    let store = Arc::new(file.store(64));
    let import = store.import();
    let is_held = |page| matches!(import.add(page).unwrap(), StoredPage::Held(_));
    assert!((2..10).all(|no| is_held(image(no, 1))), "an eighth of the budget");
    assert!(lock(&file.bytes).is_empty());
    assert!(!is_held(image(10, 1)));
    assert!(is_held(Page::zeroed(512)));
}

#[test]
fn databases_that_come_and_go_do_not_fill_the_list_of_the_store() {
    let store = Arc::new(MemoryFile::default().store(64));
    let kept = database();
    store.attach(&kept);
    (0..100).for_each(|_| store.attach(&database()));
    assert!(lock(&store.databases).len() < 10);
    assert_eq!(store.databases().len(), 1);
}

#[test]
fn a_broken_invariant_of_the_slots_overwrites_no_page_and_fails_the_node() {
    crate::base::BrokenInvariant::plan();
    let mut disk = SimulatedDisk::new(1);
    let budget = MemoryBudget::new(64 * SLOT_BYTES);
    let options = PageFileOptions { budget, new_id: 1, threads: Box::new(()), counters: Arc::default() };
    let file = PageFile::open(&mut disk, options).unwrap();
    let store = file.store();
    let db = database();
    store.attach(&db);
    commit_all(&db, 200, 1);
    assert!(store.spill().unwrap() > 0);

    let operations = disk.operations();
    let mut space = lock(&store.space);
    space.spoil();
    assert!(store.write([&image(2, 2)].into_iter(), &mut space).is_err());
    drop(space);
    // A sweep makes the sets agree again, and would free the slots of these pages.
    commit_all(&db, 200, 2);
    store.request_release();
    let text = "broken invariant (no slot is reused while a version or page table may refer to it): expected a free \
                slot, found slot 1 in use";
    assert_eq!(file.maintain(&mut disk), [crate::pages::PageEvent::Failed(text.to_owned())]);
    assert_eq!(disk.operations(), operations);
}
