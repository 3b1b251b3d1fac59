//! Effects of a statement on transactions and indexes, as SQLite reports them to its authorizer.

use std::cell::RefCell;
use std::ffi::c_int;

use libsqlite3_sys as ffi;

use super::nesting::Dropped;

/// The reported effects of one statement.
#[derive(Clone, Debug, Default)]
pub(super) struct Heard {
    pub(super) boundary: Option<Boundary>,
    /// It creates an index of existing rows.
    pub(super) indexes: bool,
    /// It is a VACUUM. SQLite does not report that: the text tells.
    pub(super) vacuums: bool,
    /// What it drops. The text tells that too, since it must be known before SQLite reads the schema.
    pub(super) dropped: Option<Dropped>,
    /// It goes back to a savepoint.
    pub(super) goes_back: bool,
}

/// A statement that begins or ends a transaction, or may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundary {
    /// The savepoint that it sets or releases; none for BEGIN, COMMIT and ROLLBACK.
    pub savepoint: Option<Box<[u8]>>,
}

thread_local! {
    /// The effects of the statement that this thread compiles.
    static HEARD: RefCell<Heard> = RefCell::default();
}

/// Records an action that SQLite reports to the authorizer. ROLLBACK TO is no boundary: the transaction goes
/// on.
pub(super) fn hear(action: c_int, first: Option<&[u8]>, second: Option<&[u8]>) {
    let savepoint = match action {
        ffi::SQLITE_TRANSACTION => None,
        ffi::SQLITE_SAVEPOINT if first != Some(b"ROLLBACK") => {
            Some(second.unwrap_or_default().to_ascii_lowercase().into())
        }
        ffi::SQLITE_SAVEPOINT => return HEARD.with_borrow_mut(|heard| heard.goes_back = true),
        ffi::SQLITE_CREATE_INDEX | ffi::SQLITE_REINDEX => {
            return HEARD.with_borrow_mut(|heard| heard.indexes = true);
        }
        _ => return,
    };
    HEARD.with_borrow_mut(|heard| heard.boundary = Some(Boundary { savepoint }));
}

/// Takes the effects that were recorded since the last call.
pub(super) fn take() -> Heard {
    HEARD.take()
}
