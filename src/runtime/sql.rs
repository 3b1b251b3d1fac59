//! Executor of SQL: runs one client's requests on its SQLite connection, one at a time, and encodes the
//! replies.
//!
//! It is synchronous and has no threads. The thread that has the [`SqlConn`] calls [`SqlConn::start`], then
//! [`SqlConn::resume`] until the request is done. Between two calls, a request may have rows to be sent, or
//! wait for the write lock. The connection may change threads meanwhile.
//!
//! Invariant: after [`Progress::Done`] no statement runs, so the write lock is free or an open transaction
//! has it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::{Part, VersionSeq};
use crate::codec::client::pages::PagesRequest;
use crate::codec::client::{Failure, OwnedParams, RowDetail, Schema, failure};
use crate::engine::jobs::{LostTransaction, Outcome, SqlRequest, Stage, WorkCounts};
use crate::pages::{CacheShare, Database, FirstPageUse, View, WriterId};
use crate::session::{Reply, Sql};
use crate::sqlite::{Boundary, Conn, ConnOptions, Interrupter, Reuse, SqlError, StmtId, codes, threads};
use crate::vfs::{ClientFile, Control};

pub use crate::engine::jobs::Progress;

mod compile;
pub mod cost;
pub mod lane;
pub mod load;
pub mod overruns;
mod page_cache;
mod pages;
pub mod pool;
mod query;
mod reads;
mod refresh;
mod scheduler;
mod schema_changes;
pub mod slice;
mod statement;
mod transaction;
pub mod work;
pub mod yielding;

use query::Rows;
use refresh::Refresh;
use schema_changes::SchemaChanges;
use statement::{Halt, TooMany};
use transaction::Began;

/// Beyond this offset, a script without parameters is taken for bulk data: its statements would only flush the cache.
const CACHED_SCRIPT_BYTES: usize = 4096;

#[cfg(test)]
mod tests;

/// A client's connection to its database: SQLite connection, prepared statements, current request.
pub struct SqlConn {
    conn: Conn,
    control: Arc<Control>,
    /// The client's prepared statements, by its own ids.
    kept: BTreeMap<u32, StmtId>,
    /// The [`Database::schema_epoch`] of the schema that SQLite has.
    schema_epoch: u64,
    schema_changes: SchemaChanges,
    /// The beginning of a file that is loaded in several requests.
    loading: Option<Box<load::Loading>>,
    job: Option<Job>,
    /// The statement that began the client's transaction. It is kept until the client ends the transaction.
    opener: Option<Boundary>,
    /// Whether the client's current request, or the one that failed with a rollback, began that transaction.
    began: Began,
    /// The client's transaction is over, but not ended by the client.
    lost: Option<LostTransaction>,
    /// Which distinctions between values the encoded rows preserve, such as NULL in date columns.
    detail: RowDetail,
    /// Whether requests are refused that could damage the database.
    defensive: bool,
    /// The version that a transaction pins if the current request is its first read.
    first_view: View,
    refresh: Refresh,
    /// The newest version that the current request created or read.
    published: Option<VersionSeq>,
    read: Option<VersionSeq>,
    /// The first version of this request that changes a page.
    changed_from: Option<VersionSeq>,
    /// See [`Outcome::is_blind`], for the statements that this request has executed.
    is_blind: bool,
    work: WorkCounts,
    /// The file of a client that runs SQLite itself.
    pages: Option<ClientFile>,
    cache_share: Option<CacheShare>,
    _first_page: FirstPageUse,
}

/// A request that is not finished.
enum Job {
    Exec {
        stmt: u32,
        params: OwnedParams,
    },
    Script(Script),
    /// Not started, or without any effect so far.
    Query {
        source: Source,
        params: OwnedParams,
    },
    /// Some rows were returned, and more may follow.
    Rows(Rows),
    /// The client waits for the write lock.
    Pages(PagesRequest),
}

/// The statements of one text, which run one after another.
struct Script {
    sql: Vec<u8>,
    /// Position of the next statement.
    at: usize,
    /// Parameters that the statements before it did not use.
    params: OwnedParams,
}

/// The statement of a query.
enum Source {
    Kept(u32),
    Text(Vec<u8>),
}

/// Result of one step of a job.
enum StepOutcome {
    Reply(Reply),
    Prepared { reply: Reply, writes: bool },
    Batch { messages: Vec<u8>, rest: Job },
    NeedsLock(Job),
    Silent,
}

impl SqlConn {
    /// Opens a connection to `database`, which writes as `who`.
    pub fn open(database: &Arc<Database>, who: u64) -> Result<Self, SqlError> {
        Self::open_with(database, who, ConnOptions::default())
    }

    /// As [`Self::open`], with settings for SQLite.
    pub fn open_with(database: &Arc<Database>, who: u64, options: ConnOptions) -> Result<Self, SqlError> {
        let first_page =
            database.use_first_page().map_err(|error| SqlError::new(codes::IOERR_READ, error.0))?;
        let control = Control::new(Arc::clone(database), WriterId(who));
        let untrusted = database.takes_pages();
        let schema_epoch = database.schema_epoch();
        let cache_share = database.cache_share();
        let cache_budget = cache_share.as_ref().map(CacheShare::cache_bytes);
        let conn = control
            .track_schema(|| Conn::open(&control, &ConnOptions { untrusted, cache_budget, ..options }))?;
        // What the opening has left must not count for the first request.
        control.take_read_seq();
        control.take_published();
        control.take_refusal();
        Ok(Self {
            conn,
            control,
            kept: BTreeMap::new(),
            schema_epoch,
            schema_changes: SchemaChanges::default(),
            loading: None,
            job: None,
            opener: None,
            began: Began::No,
            lost: None,
            detail: RowDetail::default(),
            defensive: options.defensive,
            first_view: View::Committed,
            refresh: Refresh::default(),
            published: None,
            read: None,
            changed_from: None,
            is_blind: false,
            work: WorkCounts::default(),
            pages: None,
            cache_share,
            _first_page: first_page,
        })
    }

    /// Sets which distinctions between values the encoded rows preserve.
    #[must_use]
    pub fn with_detail(self, detail: RowDetail) -> Self {
        Self { detail, ..self }
    }

    /// Whether this connection has the write lock: other writers wait for its transaction.
    pub fn holds_lock(&self) -> bool {
        self.control.holds_lock() || self.pages.as_ref().is_some_and(|pages| pages.control().holds_lock())
    }

    /// A handle that interrupts the next request of this connection. Earlier interrupts came too late for
    /// their request and are cleared. So the owner calls this right before it passes the connection on. The
    /// caller is the event loop, so this must not call SQLite, which may have one lock for all threads.
    ///
    /// The rest of a write's rows cannot be interrupted: SQLite would roll back the client's transaction, and
    /// clients interrupt when they need no more rows. Everything is written by the first row, so the rest is
    /// short.
    pub fn interrupter(&self) -> Interrupter {
        self.conn.clear_interrupt();
        match &self.job {
            Some(Job::Rows(rows)) if rows.writes => Interrupter::default(),
            _ => self.conn.interrupter(),
        }
    }

    /// Starts a request. An unfinished one is dropped.
    pub fn start(&mut self, request: SqlRequest) -> Progress {
        let _guard = threads::enter();
        let ends_wait =
            matches!(request, SqlRequest::Abandon) && !matches!(self.job, None | Some(Job::Rows(_)));
        self.drop_job();
        self.published = None;
        self.read = None;
        self.changed_from = None;
        self.is_blind = true;
        self.note_request(&request);
        self.first_view = View::Committed;
        if matches!(request, SqlRequest::Reserved(_)) {
            self.first_view = View::Head;
            self.refresh.observe();
        }
        let outcome = match request {
            // A short statement would end before SQLite checks for interrupts.
            SqlRequest::Client(sql) | SqlRequest::Reserved(sql)
                if self.conn.is_interrupted() && !matches!(sql, Sql::Finalize { .. }) =>
            {
                StepOutcome::Reply(Reply::Failure(failure::INTERRUPTED))
            }
            SqlRequest::Client(sql) | SqlRequest::Reserved(sql) => match self.refusal(&sql) {
                Some(failure) => StepOutcome::Reply(Reply::Failure(failure)),
                None => self.begin(sql),
            },
            SqlRequest::Abandon => StepOutcome::Silent,
            SqlRequest::Rollback { lost, .. } => {
                let writes = self.pages.as_mut().is_some_and(ClientFile::drop_version);
                self.roll_back(lost, writes);
                StepOutcome::Silent
            }
        };
        let progress = self.progress(outcome);
        if ends_wait {
            self.control.report_pin_again();
        }
        progress
    }

    /// Continues the current request: its rows were sent, or the write lock is free for it.
    pub fn resume(&mut self) -> Progress {
        let _guard = threads::enter();
        let outcome = match self.job.take() {
            // As in `start`. A script checks this before each of its statements.
            Some(Job::Exec { .. } | Job::Query { .. } | Job::Pages(_)) if self.conn.is_interrupted() => {
                StepOutcome::Reply(Reply::Failure(failure::INTERRUPTED))
            }
            Some(Job::Exec { stmt, params }) => self.exec_kept(stmt, params),
            Some(Job::Script(script)) => self.exec_script(script),
            Some(Job::Query { source, params }) => self.query(source, params),
            Some(Job::Rows(rows)) => self.more_rows(rows),
            Some(Job::Pages(request)) => self.pages(request),
            None => StepOutcome::Silent,
        };
        self.progress(outcome)
    }

    fn begin(&mut self, sql: Sql) -> StepOutcome {
        if !matches!(sql, Sql::Pages(_))
            && let Some(pages) = &mut self.pages
        {
            // End the client's page-level transaction before running SQL. Both would write as one connection,
            // and share its write lock. And its version would keep old pages in memory, for which this
            // client's statements would be interrupted.
            let _wrote = pages.drop_version();
        }
        match sql {
            Sql::Pages(request) => self.pages(request),
            Sql::Prepare { schema, stmt, sql } => {
                match self.prepare_kept(schema, stmt, &readable_in_place(sql)) {
                    Ok((reply, writes)) => StepOutcome::Prepared { reply, writes },
                    Err(failure) => StepOutcome::Reply(Reply::Failure(failure)),
                }
            }
            Sql::Exec { stmt, params } => self.exec_kept(stmt, params),
            Sql::Query { stmt, params } => self.query(Source::Kept(stmt), params),
            Sql::Finalize { stmt } => StepOutcome::Reply(match self.kept.remove(&stmt) {
                Some(id) => {
                    self.conn.finalize(id);
                    Reply::Empty
                }
                None => Reply::Failure(failure::NO_STATEMENT),
            }),
            Sql::ExecSql { sql, params } => {
                self.exec_script(Script { sql: readable_in_place(sql), at: 0, params })
            }
            Sql::QuerySql { sql, params } => self.query(Source::Text(readable_in_place(sql)), params),
        }
    }

    fn progress(&mut self, outcome: StepOutcome) -> Progress {
        self.note_versions();
        let (mut reply, prepared_writes) = match outcome {
            StepOutcome::Batch { messages, rest } => {
                self.job = Some(rest);
                self.prepare_to_wait();
                return Progress::Batch { messages, read_seq: self.read };
            }
            StepOutcome::NeedsLock(job) => {
                self.job = Some(job);
                self.prepare_to_wait();
                return Progress::NeedsLock { changed_from: self.changed_from };
            }
            StepOutcome::Prepared { reply, writes } => (Some(reply), Some(writes)),
            StepOutcome::Reply(reply) => (Some(reply), None),
            StepOutcome::Silent => (None, None),
        };
        if let Some(Reply::Failure(failure)) = &mut reply {
            self.note_lost_transaction(failure);
        }
        let released_lock = self.control.take_released_lock();
        let stage = self.stage();
        self.limit_cache(stage == Stage::Writing);
        if released_lock {
            if self.changed_from.is_none() {
                // A rollback may have freed a large write set.
                super::os::threads::reclaim_aside();
            }
            let written = self.conn.take_pages_written();
            self.work.pages_written += self.changed_from.map_or(0, |_| written);
        }
        let (observed, refreshed) = self.refresh.take_report();
        let has_no_data = matches!(reply, Some(Reply::Result { .. } | Reply::Prepared { .. } | Reply::Empty));
        Progress::Done(Outcome {
            reply,
            published: self.published,
            changed_from: self.changed_from,
            read_seq: self.read,
            // If this request ended one write transaction and began another, treat it as a read: its reply is
            // sent now, so the second transaction's commit cannot confirm it.
            only_read: self.control.take_only_read() || (released_lock && stage == Stage::Writing),
            is_blind: self.is_blind && has_no_data,
            holds_lock: self.holds_lock(),
            released_lock,
            stage,
            lost_transaction: self.lost.is_some(),
            prepared_writes,
            observed,
            refreshed,
            work: std::mem::take(&mut self.work),
        })
    }

    /// Ends a request that is no longer needed.
    fn drop_job(&mut self) {
        match self.job.take() {
            Some(Job::Rows(rows)) => self.end_rows(rows.statement(), true),
            Some(Job::Script(script)) => self.note_stopped(&script),
            Some(Job::Exec { .. } | Job::Query { .. } | Job::Pages(_)) | None => {}
        }
    }

    fn prepare_kept(&mut self, schema: Schema, stmt: u32, sql: &[u8]) -> Result<(Reply, bool), Failure> {
        self.set_prepare_view(View::Committed);
        let prepared = self.compile(sql, Reuse::Likely).map_err(statement::failure_of)?;
        let Some(id) = prepared.id else { return Err(failure::EMPTY_STATEMENT) };
        self.record_compiled(id);
        if schema == Schema::V0 && !self.has_blank_tail(sql, prepared.tail) {
            self.conn.finalize(id);
            return Err(failure::NONEMPTY_TAIL);
        }
        if let Err(failure) = self.check_leads(id) {
            self.conn.finalize(id);
            return Err(failure);
        }
        if let Some(replaced) = self.kept.insert(stmt, id) {
            self.conn.finalize(replaced);
        }
        let params = self.conn.stmt_param_count(id) as u64;
        let tail = prepared.tail as u64;
        Ok((Reply::Prepared { params, tail }, self.writes(id)))
    }

    fn exec_kept(&mut self, stmt: u32, params: OwnedParams) -> StepOutcome {
        let id = match self.kept_statement(stmt) {
            Ok(id) => id,
            Err(failure) => return StepOutcome::Reply(Reply::Failure(failure)),
        };
        let outcome = match self.bind(id, &params, TooMany::Ignored) {
            Ok(_) => self.exec_for_result(id),
            Err(unbound) => Err(Halt::Failed(unbound.failure(failure::BIND_PARAMETERS))),
        };
        self.conn.clear_bindings(id);
        match outcome {
            Ok(()) => StepOutcome::Reply(self.result()),
            Err(Halt::NeedsLock) => StepOutcome::NeedsLock(Job::Exec { stmt, params }),
            Err(Halt::Failed(failure)) => StepOutcome::Reply(Reply::Failure(failure)),
        }
    }

    /// Runs the rest of a script. Finished statements stay done when a later one fails.
    fn exec_script(&mut self, mut script: Script) -> StepOutcome {
        loop {
            match self.exec_next(&mut script) {
                Ok(true) => threads::yield_now(),
                Ok(false) => return StepOutcome::Reply(self.result()),
                Err(Halt::NeedsLock) => return StepOutcome::NeedsLock(Job::Script(script)),
                Err(Halt::Failed(failure)) => {
                    self.note_stopped(&script);
                    return StepOutcome::Reply(Reply::Failure(failure));
                }
            }
        }
    }

    /// Runs one statement of a script. Returns whether there was one left.
    fn exec_next(&mut self, script: &mut Script) -> Result<bool, Halt> {
        let text = script.sql.part(script.at..);
        // Compile on the newest version: almost all such statements write, and those after a CREATE TABLE
        // must see the table.
        self.set_prepare_view(View::Head);
        let is_bulk = script.at > CACHED_SCRIPT_BYTES && script.params.view().is_empty();
        let prepared = self
            .compile(text, if is_bulk { Reuse::Never } else { Reuse::Possible })
            .map_err(|error| Halt::Failed(statement::failure_of(error)))?;
        let Some(id) = prepared.id else { return Ok(false) };
        let outcome = self.check_may_continue().and_then(|()| {
            let bound = self.bind(id, &script.params, TooMany::Ignored);
            bound.map_err(|unbound| Halt::Failed(unbound.failure(failure::BIND_PARAMETERS)))?;
            self.exec_for_result(id)
        });
        let params = self.conn.stmt_param_count(id);
        match outcome {
            Err(Halt::Failed(_)) => self.conn.discard(id),
            Ok(()) | Err(Halt::NeedsLock) => self.conn.finalize(id),
        }
        outcome?;
        script.at = script.at.saturating_add(prepared.tail);
        script.params.pass(params);
        Ok(true)
    }

    /// Runs a statement of a request that ends with [`Self::result`], and notes whether it is blind. The count in that
    /// reply cannot tell, since it may be an earlier statement's.
    fn exec_for_result(&mut self, id: StmtId) -> Result<(), Halt> {
        self.exec(id)?;
        self.is_blind &= self.is_boundary(id) || self.conn.changed_rows(id) > 0;
        Ok(())
    }

    /// Whether the next statement of a script may begin. Call this only if there is one: otherwise a client
    /// could get a failure for statements that are committed.
    fn check_may_continue(&self) -> Result<(), Halt> {
        if self.conn.is_interrupted() {
            return Err(Halt::Failed(failure::INTERRUPTED));
        }
        if self.published.is_some_and(|seq| self.control.database().was_malformed(seq)) {
            return Err(Halt::Failed(failure::malformed_transaction()));
        }
        let overloaded = self.published.is_some()
            && !self.conn.in_transaction()
            && self.control.database().is_overloaded();
        if overloaded { Err(Halt::NeedsLock) } else { Ok(()) }
    }

    /// The response to an exec: the connection's last rowid and change count, which may come from an earlier
    /// statement.
    fn result(&self) -> Reply {
        Reply::Result {
            last_insert_id: self.conn.last_insert_rowid().cast_unsigned(),
            rows_affected: i64::from(self.conn.changes()).cast_unsigned(),
        }
    }
}

/// Adds a NUL after the text, so that SQLite reads it without a copy. If there is no memory for that, SQLite
/// makes the copy and reports its own failure.
fn readable_in_place(mut sql: Vec<u8>) -> Vec<u8> {
    if sql.try_reserve_exact(1).is_ok() {
        sql.push(0);
    }
    sql
}
