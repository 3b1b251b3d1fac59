//! Effects of a statement on transactions, indexes and settings, as SQLite reports them to its authorizer.

use std::cell::RefCell;
use std::ffi::c_int;

use libsqlite3_sys as ffi;

use super::cascades::Dropped;
use super::depth::Depth;
use crate::base::sql_tokens::Token;

/// PRAGMAs whose argument is not a setting of the connection.
const PRAGMAS_WITHOUT_SETTING: &[&str] = &[
    "application_id",
    "foreign_key_check",
    "foreign_key_list",
    "incremental_vacuum",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];

/// The reported effects of one statement.
#[derive(Clone, Debug, Default)]
pub(super) struct StatementEffects {
    pub(super) boundary: Option<Boundary>,
    /// It creates an index of existing rows.
    pub(super) indexes: bool,
    /// It is a VACUUM. SQLite does not report that, so it is detected from the text.
    pub(super) vacuums: bool,
    /// It is a ROLLBACK, of the transaction or to a savepoint.
    pub(super) rolls_back: bool,
    /// It is of a kind that is cached, so it changes neither a definition nor a setting.
    pub(super) is_reusable: bool,
    /// Running it may change a schema, its statistics, or the list of databases.
    pub(super) changes_schema: bool,
    /// It sets a PRAGMA. Most take effect when they are compiled.
    pub(super) changes_setting: bool,
    /// It writes rows of the replicated database.
    pub(super) writes_rows: bool,
    /// It writes rows of a temporary or attached database.
    pub(super) writes_local_rows: bool,
    /// It reads a table that shows the database's header.
    pub(super) reads_header: bool,
    /// The functions that it calls and the tables that it reads, in lower case.
    pub(super) names: Vec<Box<[u8]>>,
    /// The depth bound of its text.
    pub(super) depth: Depth,
    /// It is a ROLLBACK TO a savepoint.
    pub(super) rolls_back_to_savepoint: bool,
    /// It is an ALTER TABLE.
    pub(super) alters: bool,
    /// It sets `PRAGMA secure_delete` for the replicated database.
    pub(super) sets_secure_delete: bool,
    /// It sets `PRAGMA defer_foreign_keys`.
    pub(super) sets_deferral: bool,
    /// It sets `PRAGMA foreign_keys`.
    pub(super) sets_foreign_keys: bool,
    /// It is a DROP TABLE of this table.
    pub(super) drops: Option<Box<Dropped>>,
    /// It sets this PRAGMA without effect, and returns the value that remains in force.
    pub(super) ignored_setting: Option<&'static str>,
}

impl StatementEffects {
    pub(super) fn add_name(&mut self, name: &[u8]) {
        // SQLite reports a table once for each column, so the last name is the likeliest.
        if !self.names.iter().rev().any(|known| known.eq_ignore_ascii_case(name)) {
            self.names.push(name.to_ascii_lowercase().into());
        }
    }
}

/// A statement that begins or ends a transaction, or may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundary {
    /// The savepoint that it sets or releases; none for BEGIN, COMMIT and ROLLBACK.
    pub savepoint: Option<Box<[u8]>>,
}

thread_local! {
    /// The effects of the statement that this thread compiles.
    static EFFECTS: RefCell<StatementEffects> = RefCell::default();
}

/// Records an action that SQLite reports to the authorizer. ROLLBACK TO is not a boundary: the transaction continues.
pub(super) fn record(action: c_int, first: Option<&[u8]>, second: Option<&[u8]>, database: Option<&[u8]>) {
    match action {
        ffi::SQLITE_READ => record_name(first),
        ffi::SQLITE_FUNCTION => record_name(second),
        _ => {}
    }
    record_change(action, first, second);
    let savepoint = match action {
        ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE if database == Some(b"main") => {
            return EFFECTS.with_borrow_mut(|effects| effects.writes_rows = true);
        }
        ffi::SQLITE_INSERT | ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE => {
            return EFFECTS.with_borrow_mut(|effects| effects.writes_local_rows = true);
        }
        ffi::SQLITE_READ if first.is_some_and(super::repeatable::shows_header) => {
            return EFFECTS.with_borrow_mut(|effects| effects.reads_header = true);
        }
        ffi::SQLITE_TRANSACTION => None,
        ffi::SQLITE_SAVEPOINT if first != Some(b"ROLLBACK") => {
            Some(second.unwrap_or_default().to_ascii_lowercase().into())
        }
        ffi::SQLITE_SAVEPOINT => {
            return EFFECTS.with_borrow_mut(|effects| effects.rolls_back_to_savepoint = true);
        }
        ffi::SQLITE_CREATE_INDEX | ffi::SQLITE_REINDEX => {
            return EFFECTS.with_borrow_mut(|effects| effects.indexes = true);
        }
        ffi::SQLITE_ALTER_TABLE => return EFFECTS.with_borrow_mut(|effects| effects.alters = true),
        ffi::SQLITE_PRAGMA
            if first.is_some_and(|name| name.eq_ignore_ascii_case(b"secure_delete"))
                && second.is_some()
                && matches!(database, None | Some(b"main")) =>
        {
            return EFFECTS.with_borrow_mut(|effects| effects.sets_secure_delete = true);
        }
        ffi::SQLITE_PRAGMA
            if second.and(first).is_some_and(|name| name.eq_ignore_ascii_case(b"defer_foreign_keys")) =>
        {
            return EFFECTS.with_borrow_mut(|effects| effects.sets_deferral = true);
        }
        ffi::SQLITE_PRAGMA
            if second.and(first).is_some_and(|name| name.eq_ignore_ascii_case(b"foreign_keys")) =>
        {
            return EFFECTS.with_borrow_mut(|effects| effects.sets_foreign_keys = true);
        }
        ffi::SQLITE_DROP_TABLE | ffi::SQLITE_DROP_TEMP_TABLE => {
            let dropped = |(database, table): (&[u8], &[u8])| Dropped {
                database: database.into(),
                table: table.into(),
            };
            return EFFECTS
                .with_borrow_mut(|effects| effects.drops = database.zip(first).map(dropped).map(Box::new));
        }
        _ => return,
    };
    EFFECTS.with_borrow_mut(|effects| effects.boundary = Some(Boundary { savepoint }));
}

fn record_name(name: Option<&[u8]>) {
    let Some(name) = name else { return };
    EFFECTS.with_borrow_mut(|effects| effects.add_name(name));
}

/// Records an action after which statements may compile differently. That includes any that a later SQLite adds.
fn record_change(action: c_int, first: Option<&[u8]>, second: Option<&[u8]>) {
    match action {
        ffi::SQLITE_SELECT
        | ffi::SQLITE_READ
        | ffi::SQLITE_FUNCTION
        | ffi::SQLITE_RECURSIVE
        | ffi::SQLITE_INSERT
        | ffi::SQLITE_UPDATE
        | ffi::SQLITE_DELETE
        | ffi::SQLITE_TRANSACTION
        | ffi::SQLITE_SAVEPOINT => {}
        ffi::SQLITE_PRAGMA => {
            let sets = second.and(first).is_some_and(|name| !Token::Word(name).is(PRAGMAS_WITHOUT_SETTING));
            // These make edits of the schema table take effect.
            let edits =
                first.is_some_and(|name| Token::Word(name).is(&["schema_version", "writable_schema"]));
            EFFECTS.with_borrow_mut(|effects| {
                effects.changes_setting |= sets;
                effects.changes_schema |= sets && edits;
            });
        }
        _ => EFFECTS.with_borrow_mut(|effects| effects.changes_schema = true),
    }
}

/// Records that the authorizer has ignored the setting of this PRAGMA, which SQLite would answer with a row.
pub(super) fn record_ignored_setting(name: &'static str) {
    EFFECTS.with_borrow_mut(|effects| effects.ignored_setting = Some(name));
}

/// Takes the effects that were recorded since the last call.
pub(super) fn take() -> StatementEffects {
    EFFECTS.take()
}
