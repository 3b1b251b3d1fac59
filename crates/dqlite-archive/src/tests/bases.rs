//! Copies during which commits go on.

use crate::replica::DatabaseFiles;
use dqlite_wire::follow::FollowEvent;

use super::model::{Model, state_of};
use crate::write::Spool;

/// Passes a copy and so many commits through a spool, and checks the state. Returns how many pages came out.
fn copy_through(spool_pages: u64, seed: u64, repeats: usize) -> usize {
    let mut model = Model::new(seed, 7, 1000);
    (0..5).for_each(|_| model.commit());
    let mut events = model.copy();
    let end = events.pop().unwrap();
    for _ in 0..40 {
        model.commit();
        let changes = model.last().events.split_last().unwrap().1;
        events.extend(std::iter::repeat_n(changes, repeats).flatten().cloned());
    }
    let directory = tempfile::tempdir().unwrap();
    let mut pages = 0;
    let mut files = DatabaseFiles::open(&directory.path().join("files")).unwrap();
    let mut spool = Spool::new(tempfile::tempfile().unwrap(), spool_pages * 4096);
    for event in events.into_iter().chain([end]) {
        for event in
            spool.handle_event(event).into_iter().chain(std::iter::from_fn(|| spool.poll_event().unwrap()))
        {
            pages += usize::from(matches!(event, FollowEvent::Pages(_)));
            files.apply(&event).unwrap();
        }
    }
    assert!(state_of(&files) == model.last().state, "seed {seed}, {spool_pages} pages");
    pages
}

#[test]
fn a_base_is_exact_with_any_spool_and_does_not_grow_with_the_commits() {
    for seed in 0..8 {
        assert!(copy_through(5, seed, 1) <= copy_through(0, seed, 1), "seed {seed}");
        assert_eq!(copy_through(1000, seed, 2), copy_through(1000, seed, 4), "seed {seed}");
    }
}
