//! Whether a query may run a second time unnoticed, and whether the pages that it reads decide its result.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::collections::BTreeSet;
use std::ffi::CStr;

use libsqlite3_sys as ffi;

use super::{Conn, StmtId, ValueRef, threads};

/// Functions that SQLite's own extensions, or this library, register like those of the host.
const OWN_FUNCTIONS: [&[u8]; 8] =
    [b"match", b"bm25", b"highlight", b"snippet", b"matchinfo", b"offsets", b"random", b"randomblob"];

/// SQLite's modules that are used as table-valued functions, besides those for PRAGMAs.
const OWN_TABLE_FUNCTIONS: [&[u8]; 4] = [b"json_each", b"json_tree", b"jsonb_each", b"jsonb_tree"];

/// SQLite's other modules.
const OWN_MODULES: &str = "bytecode carray dbstat fts3 fts3tokenize fts4 fts4aux fts5 fts5vocab geopoly rtree rtree_i32 \
                           sqlite_dbpage sqlite_stmt tables_used";

const VIRTUAL_TABLES: &[u8] =
    b"SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage = 0 UNION ALL \
                                SELECT name FROM sqlite_temp_master WHERE type = 'table' AND rootpage = 0";

/// Whether this table exposes the database's size or header, which can change even if no page that a query reads does.
pub(super) fn shows_header(table: &[u8]) -> bool {
    table.get(..7).is_some_and(|start| start.eq_ignore_ascii_case(b"pragma_"))
        || [&b"dbstat"[..], b"sqlite_dbpage"].iter().any(|name| table.eq_ignore_ascii_case(name))
}

/// The host's functions that are not declared deterministic, and its table-valued functions. A call may have effects.
#[derive(Debug)]
pub(super) struct HostFunctions {
    names: BTreeSet<Vec<u8>>,
    /// The host has modules of its own, so all virtual tables are among the names.
    has_tables: bool,
}

impl HostFunctions {
    /// Whether the list remains valid when the schema changes.
    pub(super) fn is_lasting(&self) -> bool {
        !self.has_tables
    }
}

impl Conn {
    /// The text of a statement.
    pub fn text(&self, id: StmtId) -> &[u8] {
        let _guard = threads::enter();
        // SAFETY: the statement is live, so it has its text. That stays where it is until the statement is stepped or
        // finalized, which need `&mut self`.
        self.raw(id).map_or(&[], |raw| unsafe { CStr::from_ptr(ffi::sqlite3_sql(raw)) }.to_bytes())
    }

    /// Whether the statement is an INSERT, UPDATE or DELETE that writes the replicated database.
    pub fn writes_rows(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.is_reusable && effects.writes_rows)
            && !self.readonly(id)
    }

    /// Whether the statement is an INSERT, UPDATE or DELETE on any database. Only those can keep rows when they fail.
    pub fn may_keep_rows(&self, id: StmtId) -> bool {
        self.effects(id).is_none_or(|effects| effects.is_reusable) && !self.readonly(id)
    }

    /// Whether the statement reads a table that shows the size of the database or its header.
    pub fn reads_header(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.reads_header)
    }

    /// The functions that a second run must not call. `None` means that this SQLite does not list them.
    fn list_host_functions(&mut self) -> Option<HostFunctions> {
        let mut names = BTreeSet::new();
        let functions = self.for_each_row(b"PRAGMA function_list", |conn, id| {
            let is_deterministic = matches!(conn.column(id, 5),
                Ok(ValueRef::Integer(flags)) if flags & i64::from(ffi::SQLITE_DETERMINISTIC) != 0);
            if conn.column(id, 1) != Ok(ValueRef::Integer(1)) && !is_deterministic {
                names.extend(name(conn, id).filter(|name| !OWN_FUNCTIONS.contains(&name.as_slice())));
            }
        });
        let mut has_tables = false;
        let modules = self.for_each_row(b"PRAGMA module_list", |conn, id| {
            let is_own = |name: &Vec<u8>| {
                name.starts_with(b"pragma_") || OWN_TABLE_FUNCTIONS.contains(&name.as_slice())
            };
            if let Some(module) = name(conn, id).filter(|name| !is_own(name)) {
                has_tables |= !OWN_MODULES.split(' ').any(|own| own.as_bytes() == module);
                names.insert(module);
            }
        });
        if has_tables {
            self.for_each_row(VIRTUAL_TABLES, |conn, id| names.extend(name(conn, id))).ok()?;
        }
        (functions.ok()? > 0 && modules.is_ok()).then_some(HostFunctions { names, has_tables })
    }

    /// Lists the host's functions, unless they are known.
    pub fn know_host_functions(&mut self) {
        if self.invalidation.host_functions.is_none() {
            self.invalidation.host_functions = self.list_host_functions();
        }
    }

    /// Whether the statement is a query whose second run nobody could notice.
    pub fn may_repeat(&mut self, id: StmtId) -> bool {
        if !self.effects(id).is_some_and(|it| it.is_reusable)
            || !self.readonly(id)
            || self.column_count(id) == 0
        {
            return false;
        }
        self.know_host_functions();
        let known = self.effects(id).zip(self.invalidation.host_functions.as_ref());
        known.is_some_and(|(effects, host)| effects.names.iter().all(|name| !host.names.contains(&**name)))
    }

    /// Whether a virtual table or an extension has statements of its own on this connection. Such code may answer from
    /// memory, as FTS5 does, so a query may depend on pages that it has not read.
    pub fn has_foreign_statements(&self) -> bool {
        let _guard = threads::enter();
        // SAFETY: the handle is open.
        unsafe { super::interrupt::statements_of(self.db.as_ptr()) }.count() != self.statements.count()
    }
}

fn name(conn: &Conn, id: StmtId) -> Option<Vec<u8>> {
    match conn.column(id, 0) {
        Ok(ValueRef::Text(name)) => Some(name.to_ascii_lowercase()),
        _ => None,
    }
}
