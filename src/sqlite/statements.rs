//! The statements of a connection: those in use, and a cache of those that were compiled from text.
//!
//! Callers hold SQLite's lock, even when they drop a [`Statement`].
#![expect(unsafe_code, reason = "calls SQLite")]

use std::collections::VecDeque;
use std::ffi::c_int;
use std::ptr::NonNull;

use libsqlite3_sys as ffi;

use super::bindings::Bindings;
use super::effects::StatementEffects;
use super::long_texts::LongTexts;
use crate::base::limits::{STATEMENT_CACHE_BYTES_MAX, STATEMENT_CACHE_COUNT_MAX};
use crate::base::sql_tokens::Tokens;

/// The first words of the statements that are cached. Compiling these has no effect, unlike a PRAGMA, and their programs
/// do not point into the schema, unlike an EXPLAIN.
const REUSABLE: &[&str] = &[
    "SELECT",
    "VALUES",
    "WITH",
    "INSERT",
    "REPLACE",
    "UPDATE",
    "DELETE",
    "BEGIN",
    "COMMIT",
    "END",
    "ROLLBACK",
    "SAVEPOINT",
    "RELEASE",
];

/// A larger statement would push too many others out of the cache.
const STATEMENT_BYTES_MAX: usize = STATEMENT_CACHE_BYTES_MAX / 2;

/// A statement of one connection, valid until it is finalized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StmtId(usize);

/// Whether the first statement of this text is of a kind that is cached.
pub(super) fn is_reusable(sql: &[u8]) -> bool {
    Tokens::new(sql).accept(REUSABLE)
}

/// A compiled statement. Dropping it finalizes it.
#[derive(Debug)]
pub(super) struct Statement {
    raw: NonNull<ffi::sqlite3_stmt>,
    pub(super) effects: StatementEffects,
    pub(super) bindings: Bindings,
    /// The [`Statements::generation`] in which it was compiled.
    generation: u64,
    /// `None`: it does not go to the cache.
    entry: Option<Entry>,
}

/// What the cache knows of a statement.
#[derive(Debug)]
struct Entry {
    /// Its own text, without the text after it.
    text: Box<[u8]>,
    /// Whether text followed it. Then it ended with its `;`, and is the first statement of every text that
    /// begins like this.
    followed: bool,
    bytes: usize,
    /// How often SQLite had compiled it again when `bytes` was measured.
    measured_at: Option<c_int>,
}

impl Statement {
    /// # Safety
    /// `raw` is a new statement that nothing else finalizes, of a connection that outlives the result.
    pub(super) unsafe fn new(raw: NonNull<ffi::sqlite3_stmt>, effects: StatementEffects) -> Self {
        // SAFETY: the caller's contract; the bindings end with the statement.
        Self { raw, effects, bindings: unsafe { Bindings::new(raw) }, generation: 0, entry: None }
    }

    pub(super) fn raw(&self) -> *mut ffi::sqlite3_stmt {
        self.raw.as_ptr()
    }

    /// One of the counters of `sqlite3_stmt_status`.
    pub(super) fn status(&self, counter: c_int, resets: bool) -> c_int {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_stmt_status(self.raw(), counter, resets.into()) }
    }

    fn begins(&self, sql: &[u8]) -> bool {
        self.entry
            .as_ref()
            .is_some_and(|own| if own.followed { sql.starts_with(&own.text) } else { *sql == *own.text })
    }

    fn bytes(&self) -> usize {
        self.entry.as_ref().map_or(0, |entry| entry.bytes)
    }
}

impl Drop for Statement {
    fn drop(&mut self) {
        // SAFETY: the statement is live, and not used again. The result code only repeats that of the last step.
        unsafe { ffi::sqlite3_finalize(self.raw()) };
    }
}

#[derive(Debug, Default)]
pub(super) struct Statements {
    slots: Vec<Option<Statement>>,
    free: Vec<usize>,
    /// Least recently used first. All are of the current generation.
    cache: VecDeque<Statement>,
    cache_bytes: usize,
    long_texts: LongTexts,
    /// Grows when the schema or a setting is found to have changed, or may have.
    generation: u64,
}

impl Statements {
    /// The number of statements that exist in SQLite.
    pub(super) fn count(&self) -> usize {
        self.slots.len() - self.free.len() + self.cache.len()
    }

    /// The number of cached statements, and their memory.
    pub(super) fn cached(&self) -> (usize, usize) {
        (self.cache.len(), self.cache_bytes)
    }

    pub(super) fn get(&self, id: StmtId) -> Option<&Statement> {
        self.slots.get(id.0)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, id: StmtId) -> Option<&mut Statement> {
        self.slots.get_mut(id.0)?.as_mut()
    }

    /// Adds a statement that has just been compiled, or comes from the cache.
    pub(super) fn insert(&mut self, mut statement: Statement) -> StmtId {
        statement.generation = self.generation;
        if let Some(index) = self.free.pop()
            && let Some(slot) = self.slots.get_mut(index)
        {
            *slot = Some(statement);
            return StmtId(index);
        }
        self.slots.push(Some(statement));
        StmtId(self.slots.len().saturating_sub(1))
    }

    /// Adds the statement compiled from `text[..tail]`, so that [`Self::release`] caches it.
    pub(super) fn insert_reusable(&mut self, mut statement: Statement, text: &[u8], tail: usize) -> StmtId {
        // A NUL within the text would end it for SQLite, whatever the statement ended with.
        let followed = text.get(tail).is_some_and(|next| *next != 0);
        let own = text.get(..tail).filter(|own| own.len() <= STATEMENT_BYTES_MAX);
        statement.entry = own.map(|own| Entry { text: own.into(), followed, bytes: 0, measured_at: None });
        self.insert(statement)
    }

    pub(super) fn remove(&mut self, id: StmtId) -> Option<Statement> {
        let statement = self.slots.get_mut(id.0)?.take()?;
        self.free.push(id.0);
        Some(statement)
    }

    /// Takes the statement with which `sql` begins out of the cache. Returns it, and the offset of the remaining text.
    pub(super) fn reuse(&mut self, sql: &[u8]) -> Option<(StmtId, usize)> {
        let position = self.cache.iter().rposition(|known| known.begins(sql))?;
        let statement = self.take_cached(position)?;
        let tail = statement.entry.as_ref()?.text.len();
        Some((self.insert(statement), tail))
    }

    /// Records a text that the cache lacks, and returns whether its first statement is worth caching.
    pub(super) fn admit(&mut self, sql: &[u8]) -> bool {
        !self.long_texts.insert(sql)
    }

    /// Ends the use of a statement: it is cached or finalized.
    pub(super) fn release(&mut self, id: StmtId) {
        let Some(mut statement) = self.remove(id).filter(|it| it.generation == self.generation) else {
            return;
        };
        let Some(mut entry) = statement.entry.take() else { return };
        // SAFETY: the statement is live. The step has already returned the reset's error.
        unsafe { ffi::sqlite3_reset(statement.raw()) };
        statement.bindings.clear();
        let compilations = statement.status(ffi::SQLITE_STMTSTATUS_REPREPARE, false);
        if entry.measured_at.replace(compilations) != Some(compilations) {
            let in_sqlite = statement.status(ffi::SQLITE_STMTSTATUS_MEMUSED, false).unsigned_abs() as usize;
            entry.bytes = in_sqlite + entry.text.len() + size_of::<Statement>();
        }
        if entry.bytes > STATEMENT_BYTES_MAX {
            return;
        }
        self.cache_bytes += entry.bytes;
        statement.entry = Some(entry);
        self.cache.push_back(statement);
        while self.cache.len() > STATEMENT_CACHE_COUNT_MAX || self.cache_bytes > STATEMENT_CACHE_BYTES_MAX {
            self.take_cached(0);
        }
    }

    /// Empties the cache. The statements in use will not return to it.
    pub(super) fn outdate(&mut self) {
        self.generation += 1;
        self.cache.clear();
        self.cache_bytes = 0;
    }

    /// Whether the statement was compiled before the last [`Self::outdate`].
    pub(super) fn is_outdated(&self, id: StmtId) -> bool {
        self.get(id).is_some_and(|it| it.generation != self.generation)
    }

    fn take_cached(&mut self, position: usize) -> Option<Statement> {
        self.cache.remove(position).inspect(|statement| self.cache_bytes -= statement.bytes())
    }
}
