//! The main file to which a journal belongs, by the address of the journal's name.
//!
//! `sqlite3_database_file_object` would crash on a copy of the name, which APSW's VFS passes when it is on top of this one.

use std::ffi::c_char;
use std::ptr;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use libsqlite3_sys::sqlite3_file;

use crate::base::lock;

pub struct JournalOwner {
    name_address: usize,
    file: AtomicPtr<sqlite3_file>,
}

/// Those of closed files are dead.
static OWNERS: Mutex<Vec<Weak<JournalOwner>>> = Mutex::new(Vec::new());

/// Notes a main file, for as long as the result lives.
pub fn note(journal: *const c_char, file: *mut sqlite3_file) -> Arc<JournalOwner> {
    let owner = Arc::new(JournalOwner { name_address: journal.addr(), file: AtomicPtr::new(file) });
    let mut owners = lock(&OWNERS);
    owners.retain(|owner| owner.strong_count() > 0);
    owners.push(Arc::downgrade(&owner));
    owner
}

/// Null if the journal's main file was not noted, or the name is a copy.
pub fn find(journal: *const c_char) -> *mut sqlite3_file {
    let owner = lock(&OWNERS).iter().filter_map(Weak::upgrade).find(|it| it.name_address == journal.addr());
    owner.map_or(ptr::null_mut(), |owner| owner.file.load(Relaxed))
}
