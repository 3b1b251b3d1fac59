//! The work of one connection, request by request.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use dqlite::base::Prng;
use dqlite::codec::client::{OwnedParams, Param, Params, Request, Schema};

use super::Options;
use super::client::{Client, Reply};

/// The task of a connection.
pub enum Task {
    /// Reads and writes of single rows.
    Mix { reads_percent: u64 },
    /// Writes of single rows, with at least this pause between their starts.
    Write { pause: Duration },
    /// A query of so many steps over and over, from the beginning of the measured time.
    Select { steps: u64 },
}

/// The request that was sent last.
#[derive(Clone, Copy)]
enum Step {
    Read,
    Write,
    Begin,
    /// So many queries of the transaction are still to come, this one included.
    Query(u64),
    /// So many rows of the transaction are still to come, this one included.
    Row(u64),
    Commit,
    Rollback,
    Select,
}

/// The measurements of one connection.
#[derive(Default)]
pub struct Seen {
    /// Microseconds of each commit and of each read.
    pub commits: Vec<u32>,
    pub reads: Vec<u32>,
    /// Commits of the whole run, warm-up included.
    pub commits_ever: u64,
    pub refusals: BTreeMap<u64, u64>,
    /// Attempts to commit and to read that were refused, at whichever statement.
    pub refused_commits: u64,
    pub refused_reads: u64,
    /// Whether its commits are counted for fairness.
    pub writes: bool,
}

/// A read. The rows of a list are the newest revisions of `list` objects: their numbers are the keys'
/// remainders.
fn read_sql(list: u64) -> String {
    if list == 0 {
        return "SELECT value FROM load WHERE key = ?".to_owned();
    }
    format!(
        "SELECT key, value FROM load JOIN (SELECT max(key) AS newest FROM load WHERE key >= ? GROUP BY key % {list}) \
         ON key = newest ORDER BY key"
    )
}

/// One connection at work.
pub struct Worker<'a> {
    options: &'a Options,
    task: Task,
    pub client: Client,
    write: u32,
    read: u32,
    random: Prng,
    value: Vec<u8>,
    step: Step,
    /// When the present operation began, and whether it counts as a read.
    began: Instant,
    reading: bool,
    /// When the next operation begins, if it has to wait.
    pub due: Option<Instant>,
    pub seen: Seen,
}

impl<'a> Worker<'a> {
    pub fn new(options: &'a Options, number: u64, task: Task) -> io::Result<Self> {
        let mut client = Client::open(&options.address, b"load")?;
        let write = client.prepare(b"REPLACE INTO load(key, value) VALUES(?, ?)")?;
        let read = client.prepare(read_sql(options.list).as_bytes())?;
        let writes = match task {
            Task::Mix { reads_percent } => reads_percent < 100,
            Task::Write { .. } => true,
            Task::Select { .. } => false,
        };
        Ok(Self {
            options,
            task,
            client,
            write,
            read,
            random: Prng::new(number),
            value: vec![b'x'; options.value_bytes],
            step: Step::Select,
            began: Instant::now(),
            reading: false,
            due: None,
            seen: Seen { writes, ..Seen::default() },
        })
    }

    /// Sends the first request.
    pub fn begin(&mut self, now: Instant) -> io::Result<()> {
        if matches!(self.task, Task::Select { .. }) { Ok(()) } else { self.next(now) }
    }

    /// The measured time begins.
    pub fn begin_measured(&mut self, now: Instant) -> io::Result<()> {
        if matches!(self.task, Task::Select { .. }) { self.next(now) } else { Ok(()) }
    }

    /// Bytes arrived: if they complete an answer, takes the next step.
    pub fn go_on(&mut self, now: Instant, measuring: bool) -> io::Result<()> {
        while let Some(reply) = self.client.reply()? {
            let next = self.follow(&reply);
            if let Reply::Refused(code, _) = reply
                && measuring
            {
                self.note_refused(code);
            }
            match next {
                Some(step) => self.send(step)?,
                None => {
                    self.note_done(now, measuring);
                    match self.task {
                        Task::Write { pause } if self.began + pause > now => {
                            self.due = Some(self.began + pause)
                        }
                        _ => self.next(now)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// The next step of the operation; `None` when it is done. A refused one is repeated at once.
    fn follow(&self, reply: &Reply) -> Option<Step> {
        let refused = matches!(reply, Reply::Refused(..));
        let (queries, rows) = if self.reading {
            (self.options.read_queries, 0)
        } else {
            (self.options.queries, self.options.statements)
        };
        match self.step {
            Step::Rollback => Some(Step::Begin),
            Step::Query(_) | Step::Row(_) | Step::Commit if refused => Some(Step::Rollback),
            step if refused => Some(step),
            Step::Begin => Some(Self::within(queries, rows)),
            Step::Query(left) => Some(Self::within(left - 1, rows)),
            Step::Row(left) => Some(Self::within(0, left - 1)),
            Step::Read | Step::Write | Step::Commit | Step::Select => None,
        }
    }

    /// The next step of an explicit transaction with so many queries and rows to come.
    fn within(queries: u64, rows: u64) -> Step {
        match (queries, rows) {
            (0, 0) => Step::Commit,
            (0, rows) => Step::Row(rows),
            (queries, _) => Step::Query(queries),
        }
    }

    fn note_refused(&mut self, code: u64) {
        *self.seen.refusals.entry(code).or_default() += 1;
        match self.step {
            Step::Rollback | Step::Select => {}
            _ if self.reading => self.seen.refused_reads += 1,
            _ => self.seen.refused_commits += 1,
        }
    }

    /// An operation counts where it ends. Leaving out those that began in the warm-up would cost a library
    /// more of its rate the longer its clients wait.
    fn note_done(&mut self, now: Instant, measuring: bool) {
        let is_commit = !self.reading && matches!(self.step, Step::Write | Step::Commit);
        self.seen.commits_ever += u64::from(is_commit);
        if !measuring {
            return;
        }
        let micros = u32::try_from(now.duration_since(self.began).as_micros()).unwrap_or(u32::MAX);
        if self.reading {
            self.seen.reads.push(micros);
        } else if is_commit {
            self.seen.commits.push(micros);
        }
    }

    /// The time of the next operation has come.
    pub fn begin_due(&mut self, now: Instant) -> io::Result<()> {
        self.due = None;
        self.next(now)
    }

    fn next(&mut self, now: Instant) -> io::Result<()> {
        self.began = now;
        self.reading =
            matches!(self.task, Task::Mix { reads_percent } if self.random.below(100) < reads_percent);
        let step = match self.task {
            Task::Select { .. } => Step::Select,
            _ if self.reading && self.options.read_queries > 0 => Step::Begin,
            _ if self.reading => Step::Read,
            _ if self.options.statements + self.options.queries > 0 => Step::Begin,
            Task::Mix { .. } | Task::Write { .. } => Step::Write,
        };
        self.send(step)
    }

    /// The parameter of a read: a random row, or a list of all rows.
    fn read_param(&mut self) -> Param<'static> {
        if self.options.list > 0 { Param::Integer(0) } else { self.key() }
    }

    fn key(&mut self) -> Param<'static> {
        Param::Integer(i64::try_from(self.random.below(self.options.keys)).unwrap_or_default())
    }

    fn send(&mut self, step: Step) -> io::Result<()> {
        self.step = step;
        let schema = Schema::V0;
        let db = 0;
        let sql = match step {
            Step::Read | Step::Query(_) => {
                let params = OwnedParams::new(&[self.read_param()]);
                return self.client.send(&Request::Query {
                    schema,
                    db,
                    stmt: self.read,
                    params: params.view(),
                });
            }
            Step::Write | Step::Row(_) => {
                let params = OwnedParams::new(&[self.key(), Param::Blob(&self.value)]);
                return self.client.send(&Request::Exec {
                    schema,
                    db,
                    stmt: self.write,
                    params: params.view(),
                });
            }
            Step::Select => {
                let Task::Select { steps } = self.task else { return Ok(()) };
                let sql = format!(
                    "WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < {steps}) \
                     SELECT sum(i) FROM n"
                );
                let sql = sql.as_bytes();
                let params = Params::default();
                let db = 0;
                return self.client.send(&Request::QuerySql { schema, db, sql, params });
            }
            Step::Begin if self.reading || !self.options.immediate => "BEGIN",
            Step::Begin => "BEGIN IMMEDIATE",
            Step::Commit => "COMMIT",
            Step::Rollback => "ROLLBACK",
        };
        self.client.send(&Request::ExecSql { schema, db: 0, sql: sql.as_bytes(), params: Params::default() })
    }
}
