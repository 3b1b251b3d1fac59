//! Commits that this process has made without a local node, or with an earlier one. Its stale reads must include them.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// Stands for a commit whose log entry is not known.
const UNKNOWN_INDEX: u64 = u64::MAX;

/// An item of an append-only list, one for each data directory. There is no mutex, since a fork could leave
/// it locked.
struct Item {
    directory: PathBuf,
    index: AtomicU64,
    next: OnceLock<Box<Item>>,
}

static FIRST: OnceLock<Box<Item>> = OnceLock::new();

pub fn note(directory: &Path, index: Option<u64>) {
    let new = || {
        Box::new(Item { directory: directory.to_owned(), index: AtomicU64::new(0), next: OnceLock::new() })
    };
    let mut item = FIRST.get_or_init(new);
    while item.directory != directory {
        item = item.next.get_or_init(new);
    }
    item.index.fetch_max(index.unwrap_or(UNKNOWN_INDEX), SeqCst);
}

/// Passes the recorded commit to `note_commit`. The record is cleared only afterwards, so that other threads
/// always find the commit in at least one place.
pub fn hand_over(directory: &Path, note_commit: impl FnOnce(Option<u64>)) {
    let mut items = std::iter::successors(FIRST.get(), |item| item.next.get());
    if let Some(item) = items.find(|item| item.directory == directory) {
        let index = item.index.load(SeqCst);
        note_commit(Some(index).filter(|index| *index != UNKNOWN_INDEX));
        let _a_later_commit_stays = item.index.compare_exchange(index, 0, SeqCst, SeqCst);
    }
}
