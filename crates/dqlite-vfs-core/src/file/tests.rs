use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::pragmas::Answer;
use super::{Lock, MainFile, Transaction, VfsError, Writes, code, field};
use crate::base::program::{Intent, Probe, Program};
use crate::session::tests::{BEGIN, COMMIT, END, PLAN, Plan, RELEASE, leader};
use crate::stubs::target::Target;

impl Program for Intent {
    fn intent(&self) -> Intent {
        *self
    }

    fn busy(&mut self) -> bool {
        false
    }

    fn probe(&self) -> Probe {
        Box::new(|| false)
    }
}

#[test]
fn a_version_that_was_lost_with_its_leader_is_not_read_as_zeros() {
    // The next leader knows that the commit succeeded.
    let (target, _) = leader(|_| Plan { refused: None, ..PLAN });
    let mut file = MainFile::open(&target).unwrap();
    file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
    let mut page = [0; 4096];
    // Page size, change counter and page count.
    [(16, 16), (24, 9), (31, 1)].into_iter().for_each(|(at, byte)| page[at] = byte);
    file.write(0, &page).unwrap();
    file.commit(&Intent::Read).unwrap();
    // SQLite fills up a file that is shorter than it should be.
    file.write(0, &page).unwrap();
    // A statement that began before the commit reads on.
    file.unlock(Lock::Shared);
    file.read(0, &mut page).unwrap_err();
    file.unlock(Lock::None);
    file.lock(Lock::Shared, &mut Intent::Read).unwrap();
    assert!(file.read(0, &mut page).unwrap());
}

#[test]
fn no_other_failure_hides_a_commit_in_doubt_until_its_code_is_read() {
    let (target, _) = leader(|_| PLAN);
    let mut file = MainFile::open(&target).unwrap();
    file.note_failure(&VfsError::new(code::IOERR, "earlier"));
    file.note_failure(&VfsError::new(code::IN_DOUBT, "in doubt"));
    file.lock(Lock::Shared, &mut Intent::Read).unwrap();
    file.note_failure(&VfsError::new(code::BUSY, "later"));
    for expected in ["7690", "0"] {
        assert_eq!(
            file.pragma("dqlite_last_code", None, &mut Intent::Read),
            Ok(Answer::Text(expected.into()))
        );
    }
}

#[test]
fn the_status_after_a_repeated_failure_has_its_first_reason() {
    let (target, _) = leader(|_| PLAN);
    let mut file = MainFile::open(&target).unwrap();
    file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
    file.note_failure(&VfsError::new(code::IN_DOUBT, "commit in doubt, no leader"));
    file.note_return(|| true);
    file.unlock(Lock::None);
    let error = file.lock(Lock::Shared, &mut Intent::Read).unwrap_err();
    assert_eq!(file.note_failure(&error), code::EARLIER_WRITE);
    let status = file.failures.text();
    assert!(status.starts_with("this statement has not run"), "{status}");
    assert!(status.contains("(commit in doubt, no leader)"), "{status}");
}

#[test]
fn sqlite_keeps_no_page_of_a_commit_that_failed() {
    // The database is locked.
    let (target, _) = leader(|_| Plan { last: None, refused: Some((COMMIT, 5)), ..PLAN });
    let mut file = MainFile::open(&target).unwrap();
    file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
    let mut page = [0; 4096];
    file.read(0, &mut page).unwrap();
    let failed = field(&page, 24) + 1;
    // Page size, reserved bytes, change counter and page count.
    page[16..18].copy_from_slice(&[16, 0]);
    page[20] = 0;
    page[24..28].copy_from_slice(&failed.to_be_bytes());
    page[28..32].copy_from_slice(&[0, 0, 0, 1]);
    file.write(0, &page).unwrap();
    // With several databases, SQLite may end the rollback without writing the old pages back.
    for code in [code::BUSY, code::IOERR] {
        let error = file.commit(&Intent::Write { is_single: true }).unwrap_err();
        assert_eq!(file.note_failure(&error), code);
    }
    assert!(!file.failures.text().contains("rollback"), "the status has the reason of the commit");
    assert_eq!(file.failures.siblings().take_last_code(), code::BUSY);
    file.unlock(Lock::None);
    file.lock(Lock::Shared, &mut Intent::Read).unwrap();
    file.read(0, &mut page).unwrap();
    assert_ne!(field(&page, 24), failed);
}

#[test]
fn what_a_statement_writes_elsewhere_is_read_from_a_committed_version() {
    let (target, _) = leader(|_| PLAN);
    let mut file = MainFile::open(&Target { is_provisional: true, ..target }).unwrap();
    let mut inserts = Intent::Write { is_single: true };
    for (level, hidden) in [(Lock::Reserved, true), (Lock::Shared, false)] {
        file.lock(level, &mut inserts).unwrap();
        file.read(24, &mut [0; 16]).unwrap();
        assert!(file.source.session().unwrap().is_provisional());
        file.read(4096, &mut [0; 4096]).unwrap();
        assert_eq!(file.source.session().unwrap().is_provisional(), hidden);
        file.unlock(Lock::None);
    }
}

#[test]
fn a_statement_that_writes_elsewhere_keeps_no_write_lock() {
    let (target, _) = leader(|_| PLAN);
    let mut file = MainFile::open(&target).unwrap();
    for (level, is_single) in
        [(Lock::Shared, false), (Lock::Shared, true), (Lock::Reserved, false), (Lock::Reserved, true)]
    {
        file.lock(level, &mut Intent::Write { is_single }).unwrap();
        file.read(24, &mut [0; 16]).unwrap();
        assert!(file.transaction.has_write_lock());
        file.read(4096, &mut [0; 4096]).unwrap();
        assert_eq!(file.transaction.has_write_lock(), level == Lock::Reserved);
        file.unlock(Lock::None);
    }
}

#[test]
fn only_the_option_lets_a_write_begin_on_a_version_that_may_be_lost() {
    for (is_provisional, is_single) in [(false, false), (false, true), (true, false), (true, true)] {
        let (target, _) = leader(|_| Plan { entry: 0, last: Some(END), ..PLAN });
        let mut file = MainFile::open(&Target { is_provisional, ..target }).unwrap();
        file.lock(Lock::Reserved, &mut Intent::Write { is_single }).unwrap();
        assert_eq!(file.source.session().unwrap().is_provisional(), is_provisional);
        assert_eq!(file.end_write().is_err(), is_provisional);
    }
}

#[test]
fn a_provisional_commit_without_changes_fails_before_another_file_commits() {
    for has_changes in [false, true] {
        let is_lost = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_lost);
        let (target, _) =
            leader(move |_| Plan { entry: 0, last: ends.load(Ordering::Relaxed).then_some(BEGIN), ..PLAN });
        let mut file = MainFile::open(&Target { is_provisional: true, ..target }).unwrap();
        file.lock(Lock::Reserved, &mut Intent::Write { is_single: false }).unwrap();
        if has_changes {
            file.note_journal();
        }
        is_lost.store(true, Ordering::Relaxed);
        assert_eq!(file.lock(Lock::Exclusive, &mut Intent::Read).is_ok(), has_changes);
    }
}

#[test]
fn a_transaction_is_not_committed_after_a_write_has_failed() {
    let (target, commits) = leader(|_| PLAN);
    let mut file = MainFile::open(&target).unwrap();
    file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
    file.page_size = 65536;
    file.write(0, &[7; 65536]).unwrap();
    let Transaction::Writing(writes) = file.transaction else { panic!() };
    file.transaction = Transaction::Abandoned(writes);
    // SQLite may end the rollback without writing the old pages back.
    file.commit(&Intent::Read).unwrap_err();
    assert_eq!(commits.load(Ordering::Relaxed), 0);
}

#[test]
fn a_database_grows_past_a_gibibyte_without_the_page_that_sqlite_leaves_out() {
    let (target, _) = leader(|_| PLAN);
    for (page_size, lock_page) in [(512, 2_097_153), (4096, 262_145), (65536, 16385)] {
        let mut file = MainFile::open(&target).unwrap();
        file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
        file.page_size = page_size;
        file.transaction = Transaction::Writing(Writes::new(lock_page - 2, BTreeMap::new().into()));
        let offset = u64::from(lock_page) * u64::from(page_size);
        file.write(offset, &vec![7; page_size as usize]).unwrap();
        let Transaction::Writing(writes) = file.transaction else { panic!() };
        let written: Vec<u32> = writes.into_pages().numbers().collect();
        assert_eq!(written, [lock_page - 1, lock_page + 1]);
    }
}

#[test]
fn the_version_is_released_when_the_last_lock_is_and_not_before() {
    let is_open = Arc::new(AtomicBool::new(false));
    let counts = Arc::clone(&is_open);
    let (target, released) =
        leader(move |_| Plan { last: counts.load(Ordering::Relaxed).then_some(RELEASE), ..PLAN });
    let mut file = MainFile::open(&target).unwrap();
    file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
    is_open.store(true, Ordering::Relaxed);
    file.unlock(Lock::Shared);
    file.read(0, &mut [0; 4096]).unwrap();
    assert_eq!(released.load(Ordering::Relaxed), 0);
    file.unlock(Lock::None);
    file.lock(Lock::Shared, &mut Intent::Read).unwrap();
    assert_eq!(released.load(Ordering::Relaxed), 1);
}

#[test]
fn another_content_on_another_connection_is_shown_with_a_new_schema_cookie() {
    for (digest, is_new) in [(5, false), (6, true)] {
        let (target, _) = leader(move |number| match number {
            0 => Plan { last: Some(END), ..PLAN },
            _ => Plan { digest, ..PLAN },
        });
        let mut file = MainFile::open(&target).unwrap();
        let cookies = [Lock::Reserved, Lock::Shared].map(|level| {
            let mut cookie = [0; 4];
            file.lock(level, &mut Intent::Read).unwrap();
            file.read(40, &mut cookie).unwrap();
            file.unlock(Lock::None);
            cookie
        });
        assert_eq!(cookies[0] != cookies[1], is_new, "{digest}");
    }
}

#[test]
fn a_page_that_is_too_short_is_neither_read_nor_written_with_zeros() {
    let (target, _) = leader(|_| PLAN);
    let mut file = MainFile::open(&target).unwrap();
    file.lock(Lock::Reserved, &mut Intent::Read).unwrap();
    file.page_size = 8192;
    for offset in [4000, 5000] {
        assert_eq!(file.read(offset, &mut [0; 100]).unwrap_err().code, code::IOERR);
    }
    assert_eq!(file.write(200, &[1]).unwrap_err().code, code::IOERR);
}
