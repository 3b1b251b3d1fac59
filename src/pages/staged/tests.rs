use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::{PageNo, Prng};
use crate::pages::{Changes, CommitDenied, Database, MemoryFile, Page, PageStore, View, WriterId};

fn page(value: u32) -> Page {
    Page::from_slice(&value.to_le_bytes().repeat(1024))
}

/// A database whose write sets are staged above eight pages.
fn database(file: &MemoryFile) -> (Arc<Database>, Arc<PageStore>) {
    let database = Database::new(b"test", 4096, 3_040_001);
    database.set_staged_above(8 * 4096);
    let store = Arc::new(file.store(32));
    store.attach(&database);
    (database, store)
}

#[test]
fn a_write_set_reads_like_a_map_and_keeps_few_pages_in_memory() {
    let (database, store) = database(&MemoryFile::default());
    let mut prng = Prng::for_test(7);
    let mut below = |bound: u32| u32::try_from(prng.below(bound.into())).unwrap();
    let mut changes = Changes::new(BTreeMap::new(), 1);
    let mut model = BTreeMap::new();
    for step in 0..3000 {
        let reach = [70, 300, 9000][below(3) as usize];
        let no = 2 + below(reach);
        match below(100) {
            0 => {
                changes.truncate(no);
                model.retain(|key, _| *key <= no);
            }
            1..10 => {
                changes.remove(PageNo(no));
                model.remove(&no);
            }
            10..15 => drop(store.spill().unwrap()),
            _ => {
                changes.insert(PageNo(no), page(step));
                changes.limit_memory(&database).unwrap();
                model.insert(no, step);
            }
        }
        let no = 2 + below(reach);
        let found = changes.read(PageNo(no)).unwrap().map(|it| Page::clone(&it));
        assert_eq!((found, changes.count()), (model.get(&no).copied().map(page), model.len()), "step {step}");
        assert!(changes.count_in_memory() <= 8);
    }
    changes.spill().unwrap();
    let staged = changes.staged.as_ref().unwrap();
    let mut read = Vec::new();
    while read.len() < staged.count() {
        read.extend(staged.read_after(read.last().map_or(PageNo(0), |(no, _)| *no), 7).unwrap());
    }
    assert_eq!(read, model.into_iter().map(|(no, value)| (PageNo(no), page(value))).collect::<Vec<_>>());
}

#[test]
fn pages_that_are_written_again_reuse_their_slots_and_a_rollback_frees_all() {
    let (database, store) = database(&MemoryFile::default());
    let mut changes = Changes::new(BTreeMap::new(), 1);
    for value in 0..10_000 {
        changes.insert(PageNo(2 + value % 500), page(value));
        changes.limit_memory(&database).unwrap();
        store.spill().unwrap();
    }
    assert!((500 * 4096..700 * 4096).contains(&store.file_bytes()), "{}", store.file_bytes());
    drop(changes);
    store.spill().unwrap();
    assert!(store.file_bytes() <= 64 * 4096, "{}", store.file_bytes());
}

#[test]
fn a_full_disk_refuses_the_transaction_and_no_other_writer() {
    let file = MemoryFile::default();
    let (database, store) = database(&file);
    file.len_max.store(20 * 4096, Ordering::Relaxed);
    let mut changes = Changes::new(BTreeMap::new(), 1);
    let refused = (2..100).find_map(|no| {
        changes.insert(PageNo(no), page(no));
        changes.limit_memory(&database).err().map(|denied| (no, denied))
    });
    assert_eq!(refused, Some((28, CommitDenied::Full)));
    assert!((2..=28).all(|no| changes.read(PageNo(no)).unwrap().is_some_and(|it| *it == page(no))));
    assert!(!store.is_full() && !store.is_behind());
    assert_eq!(database.reserve(WriterId(2), &database.pin(View::Head)), Ok(()));
}
