//! The names of the cluster databases that this process has open, and of their journals. The names determine
//! which journals are in memory, since the stub may be gone or unreadable by the time SQLite asks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::c_char;
use std::ptr;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use libsqlite3_sys::sqlite3_file;

use crate::base::{lock, try_lock};

/// One name for each connection. The weak references of closed connections have expired.
static OPEN: Mutex<Vec<Weak<[u8]>>> = Mutex::new(Vec::new());

/// Limit for the names that a thread remembers.
const RECENT_MAX: usize = 16;

/// A copy of a name, which can be compared without a write to its shared reference count.
type Recent = (Box<[u8]>, Weak<[u8]>);

thread_local! {
    /// A per-thread cache of `OPEN`. SQLite checks for journals in every transaction, so threads would
    /// otherwise contend for the mutex.
    static RECENT: RefCell<Vec<Recent>> = const { RefCell::new(Vec::new()) };
}

fn names() -> MutexGuard<'static, Vec<Weak<[u8]>>> {
    OPEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Notes that a main file is open, for as long as the result lives.
pub fn note(name: &[u8]) -> Arc<[u8]> {
    let name = Arc::from(name);
    let mut names = names();
    names.retain(|name| name.strong_count() > 0);
    names.push(Arc::downgrade(&name));
    name
}

/// Whether a main file of this name is open.
pub fn is_open(name: &[u8]) -> bool {
    let is_it = |(known, open): &Recent| **known == *name && open.strong_count() > 0;
    if RECENT.try_with(|recent| recent.borrow().iter().any(is_it)) == Ok(true) {
        return true;
    }
    let Some(open) = names().iter().filter_map(Weak::upgrade).find(|open| **open == *name) else {
        return false;
    };
    let _fails_while_the_thread_ends = RECENT.try_with(|recent| {
        let mut recent = recent.borrow_mut();
        recent.truncate(RECENT_MAX - 1);
        recent.insert(0, (name.into(), Arc::downgrade(&open)));
    });
    true
}

/// Whether this is the name of a journal of an open main file.
pub fn is_journal(name: &[u8]) -> bool {
    ["-journal", "-wal"].iter().any(|suffix| name.strip_suffix(suffix.as_bytes()).is_some_and(is_open))
}

/// The main file to which a journal belongs, by the address of the journal's name.
///
/// `sqlite3_database_file_object` would crash on a copy of the name, which APSW's VFS passes when it is on top of this one.
pub struct JournalOwner {
    file: AtomicPtr<sqlite3_file>,
}

/// The main files, by that address. The weak references of closed files have expired.
static OWNERS: Mutex<BTreeMap<usize, Weak<JournalOwner>>> = Mutex::new(BTreeMap::new());

/// Notes a main file, for as long as the result lives.
pub fn note_journal_owner(journal: *const c_char, file: *mut sqlite3_file) -> Arc<JournalOwner> {
    let owner = Arc::new(JournalOwner { file: AtomicPtr::new(file) });
    let mut owners = lock(&OWNERS);
    owners.retain(|_, owner| owner.strong_count() > 0);
    owners.insert(journal.addr(), Arc::downgrade(&owner));
    owner
}

/// Null if the journal's main file was not noted, or the name is a copy.
pub fn find_journal_owner(journal: *const c_char) -> *mut sqlite3_file {
    let owner = lock(&OWNERS).get(&journal.addr()).and_then(Weak::upgrade);
    owner.map_or(ptr::null_mut(), |owner| owner.file.load(Relaxed))
}

/// Locks both lists for a fork, unless one is in use.
pub fn try_hold_names() -> Option<impl Sized> {
    Some((try_lock(&OPEN)?, try_lock(&OWNERS)?))
}

#[cfg(test)]
mod tests {
    use super::{is_journal, is_open, note};

    #[test]
    fn a_name_is_known_until_its_last_connection_is_closed() {
        let first = note(b"/a");
        let second = note(b"/a");
        drop(first);
        assert!(is_open(b"/a") && is_journal(b"/a-journal") && is_journal(b"/a-wal"));
        assert!(!is_open(b"/a-journal") && !is_journal(b"/a") && !is_journal(b"/b-journal"));
        drop(second);
        assert!(!is_open(b"/a") && !is_journal(b"/a-journal"));
    }
}
