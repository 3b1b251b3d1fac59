//! What a transaction has read before its first write, so that `refresh` can check it on a newer version.
//!
//! Each read keeps the pages that it touched and, where it can run again, its text, parameters and rows.
//! Beyond the limits, or after a statement that can be checked in neither way, nothing is kept: the
//! transaction is refused if it is overtaken.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::base::limits::{REFRESH_BYTES_MAX, REFRESH_PROGRESS_CALLS_MAX};
use crate::base::sql_tokens::Tokens;
use crate::codec::client::OwnedParams;
use crate::engine::jobs::Observation;
use crate::sqlite::{Conn, SqlError, Step, StmtId, ValueRef, codes};
use crate::vfs::ReadSet;

/// PRAGMAs that show the whole database or its size, and those that change the results of other statements.
const UNCHECKED_PRAGMAS: &[&str] = &[
    "case_sensitive_like",
    "data_version",
    "freelist_count",
    "integrity_check",
    "max_page_count",
    "page_count",
    "quick_check",
    "reverse_unordered_selects",
];

/// The rows of one run of a query.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Rows {
    pub(super) count: u64,
    /// The query ran to its end. Otherwise its client has seen only these first rows.
    pub(super) are_all: bool,
    values: Vec<u8>,
}

impl Rows {
    /// Adds the result of a step. `false`: the values would exceed `bytes_max`, or cannot be read.
    pub(super) fn push(&mut self, conn: &Conn, id: StmtId, step: Step, bytes_max: usize) -> bool {
        self.count_step(step);
        step == Step::Done || self.push_row(conn, id, bytes_max)
    }

    fn count_step(&mut self, step: Step) {
        match step {
            Step::Row => self.count += 1,
            Step::Done => self.are_all = true,
        }
    }

    fn push_row(&mut self, conn: &Conn, id: StmtId, bytes_max: usize) -> bool {
        (0..conn.column_count(id))
            .all(|column| conn.column(id, column).is_ok_and(|value| self.push_value(value, bytes_max)))
    }

    #[inline]
    fn push_value(&mut self, value: ValueRef<'_>, bytes_max: usize) -> bool {
        let (kind, word, bytes) = match value {
            ValueRef::Null => (0, 0, &[][..]),
            ValueRef::Integer(value) => (1, value.cast_unsigned(), &[][..]),
            ValueRef::Float(value) => (2, value.to_bits(), &[][..]),
            ValueRef::Text(text) => (3, text.len() as u64, text),
            ValueRef::Blob(blob) => (4, blob.len() as u64, blob),
        };
        let fits = self.values.len() + 9 + bytes.len() <= bytes_max;
        if fits {
            self.values.push(kind);
            self.values.extend_from_slice(&word.to_le_bytes());
            if !bytes.is_empty() {
                self.values.extend_from_slice(bytes);
            }
        }
        fits
    }

    pub(super) fn bytes(&self) -> usize {
        self.values.len()
    }
}

/// A query with its result.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) sql: Vec<u8>,
    pub(super) params: OwnedParams,
    pub(super) rows: Rows,
}

impl Query {
    fn bytes(&self) -> usize {
        self.sql.len() + self.params.encoded().len() + self.rows.bytes()
    }
}

/// One statement that has read the database.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) pages: ReadSet,
    /// The query and its result; `None` if it cannot be run again.
    pub(super) query: Option<Query>,
}

/// The statement that runs.
#[derive(Debug)]
struct Running {
    id: StmtId,
    query: Option<Query>,
    /// How often the connection had called the progress handler before the statement began.
    progress: u64,
}

/// The reads of one transaction.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The statement that began the transaction, and all since that set, release or roll back to a savepoint.
    boundaries: Vec<Vec<u8>>,
    finished: Vec<Read>,
    running: Option<Running>,
    has_read_schema: bool,
    bytes: usize,
    /// The number of finished reads and the bytes when the last read began.
    before_last: (usize, usize),
}

impl Reads {
    /// Whether a statement with this text leaves the reads of its transaction checkable.
    pub(super) fn allows(sql: &[u8]) -> bool {
        let mut tokens = Tokens::new(sql);
        // The PRAGMA's name may have a schema prefix.
        !tokens.accept(&["PRAGMA"]) || !tokens.take(3).any(|name| name.unquoted().is(UNCHECKED_PRAGMAS))
    }

    /// Returns whether the reads are still within their limit, as does [`Self::end_statement`].
    pub(super) fn push_boundary(&mut self, sql: &[u8]) -> bool {
        self.bytes += sql.len() + size_of::<Vec<u8>>();
        let fits = self.bytes <= REFRESH_BYTES_MAX;
        if fits {
            self.boundaries.push(sql.to_vec());
        }
        fits
    }

    /// The running statement has ended, and has read these pages; `None`: the transaction has no version yet.
    pub(super) fn end_statement(&mut self, conn: &Conn, pages: Option<ReadSet>) -> bool {
        let Some(Running { id, query, progress }) = self.running.take() else { return true };
        let Some(mut pages) = pages else { return true };
        if conn.reads_header(id) {
            pages.mark_incomplete();
        }
        self.bytes += pages.bytes() + size_of::<Read>();
        let is_short = conn.progress_calls() - progress <= REFRESH_PROGRESS_CALLS_MAX;
        let query = query.filter(|query| is_short && self.bytes + query.bytes() <= REFRESH_BYTES_MAX);
        self.bytes += query.as_ref().map_or(0, Query::bytes);
        let fits = !pages.is_too_large() && self.bytes <= REFRESH_BYTES_MAX;
        self.finished.push(Read { pages, query });
        fits
    }

    /// A statement that only reads is about to run.
    pub(super) fn begin_statement(&mut self, conn: &Conn, id: StmtId, params: &OwnedParams) {
        self.before_last = (self.finished.len(), self.bytes);
        let sql = conn.text(id);
        // Only queries are run again. Other statements, such as a PRAGMA or ATTACH, may change the
        // connection.
        let repeats = self.bytes + sql.len() + params.encoded().len() <= REFRESH_BYTES_MAX
            && Tokens::new(sql).accept(&["SELECT", "VALUES", "WITH"]);
        let query =
            repeats.then(|| Query { sql: sql.to_vec(), params: params.clone(), rows: Rows::default() });
        self.running = Some(Running { id, query, progress: conn.progress_calls() });
    }

    /// The last read will run again from its start. It was compiled for the pinned schema.
    pub(super) fn forget_last(&mut self) {
        let (count, bytes) = self.before_last;
        self.finished.truncate(count);
        self.bytes = bytes;
        self.has_read_schema = true;
    }

    /// Another kind of statement is about to run. It may have the id of a read that failed before its first step.
    pub(super) fn forget_unstarted(&mut self) {
        self.running = None;
    }

    /// A statement has read nothing but the schema.
    pub(super) fn note_schema_read(&mut self) {
        self.has_read_schema = true;
    }

    /// Whether no statement has read anything.
    pub(super) fn is_empty(&self) -> bool {
        self.finished.is_empty() && !self.has_read_schema
    }

    pub(super) fn is_running(&self, id: StmtId) -> bool {
        self.running.as_ref().is_some_and(|running| running.id == id)
    }

    /// The running statement has made a step. A row's values follow through [`Self::push_value`] or [`Self::push_row`].
    /// If one is missing, as when the reply fails, no second run equals this one.
    pub(super) fn push_step(&mut self, step: &Result<Step, SqlError>) {
        self.update_rows(|rows, _| match step {
            Ok(step) => {
                rows.count_step(*step);
                true
            }
            // An interrupt shows nothing beyond the rows so far. Other errors may depend on the data.
            Err(error) => error.code == codes::INTERRUPT,
        });
    }

    /// Adds the next value of the current row, as SQLite returned it: a reply loses some distinctions.
    #[inline]
    pub(super) fn push_value(&mut self, value: ValueRef<'_>) {
        self.update_rows(|rows, bytes_max| rows.push_value(value, bytes_max));
    }

    /// Adds all values of a row that goes into no reply.
    pub(super) fn push_row(&mut self, conn: &Conn, id: StmtId) {
        self.update_rows(|rows, bytes_max| rows.push_row(conn, id, bytes_max));
    }

    /// Calls `update` with the running query's rows and their limit. After `false`, only its pages can check the query.
    fn update_rows(&mut self, update: impl FnOnce(&mut Rows, usize) -> bool) {
        let Some(Running { query, .. }) = &mut self.running else { return };
        let bytes_max = REFRESH_BYTES_MAX.saturating_sub(self.bytes);
        if query.as_mut().is_some_and(|query| !update(&mut query.rows, bytes_max)) {
            *query = None;
        }
    }

    /// The running statement and its rows so far.
    pub(super) fn observation(&self) -> Option<Observation> {
        let Query { sql, params, rows } = self.running.as_ref()?.query.as_ref()?;
        Some(Observation { statement: hash((sql, params.encoded())), rows: hash(&rows.values) })
    }

    pub(super) fn boundaries(&self) -> &[Vec<u8>] {
        &self.boundaries
    }

    pub(super) fn finished_mut(&mut self) -> &mut [Read] {
        &mut self.finished
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
