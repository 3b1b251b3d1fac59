//! A database session that outlives its connection: between transactions it follows the leader.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use dqlite_formats::protocol::Params;
use dqlite_formats::protocol::report::item;
use dqlite_wire::{Cluster, Connection, Error, Rows, Statement, Value};

use super::reason::Reason;
use super::state::{ConnectionState, is_one_row_change, is_one_select, may_commit, pragma_name, tokens};
use crate::connect;
use crate::terminal::warn;

/// The code of "no database opened": the node lost leadership, and has it again.
const NOT_OPEN: u64 = 12;

/// The code of "not authorized".
const NOT_ALLOWED: u64 = 23;

/// A connection counts as alive for this long after it has answered. Printing the answer may block for longer.
const ALIVE_FOR: Duration = Duration::from_millis(100);

/// A callback that consumes the rows of a statement.
pub type Consumer<'a> = dyn FnMut(&mut Rows<'_>) -> anyhow::Result<()> + 'a;

/// Context of an error that has ended the whole transaction, and not only its savepoint.
#[derive(Debug)]
pub struct RolledBack;

impl fmt::Display for RolledBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the transaction was rolled back")
    }
}

pub struct Session {
    cluster: Cluster,
    patience: Duration,
    database: String,
    connection: Option<Connection>,
    /// The last statement with parameters, as long as its connection lasts.
    prepared: Option<(Vec<u8>, Statement)>,
    /// When the answer to the last statement began, if that has succeeded.
    last_success: Option<Instant>,
    state: ConnectionState,
    interrupt_flag: Option<Arc<AtomicBool>>,
}

impl Session {
    /// A session that connects at its first statement. Setting the flag stops the statement that runs, or the next one.
    pub fn new(
        cluster: Cluster,
        patience: Duration,
        database: &str,
        interrupt_flag: Option<Arc<AtomicBool>>,
    ) -> Self {
        Self {
            cluster,
            patience,
            database: database.to_owned(),
            connection: None,
            prepared: None,
            last_success: None,
            state: ConnectionState::default(),
            interrupt_flag,
        }
    }

    pub fn in_transaction(&self) -> bool {
        self.state.in_transaction()
    }

    /// What the statements so far have left on the connection.
    pub fn state(&self) -> &ConnectionState {
        &self.state
    }

    /// Whether the user has asked to stop since the last call.
    pub fn take_interrupt(&self) -> bool {
        self.interrupt_flag.as_ref().is_some_and(|flag| flag.swap(false, Ordering::Relaxed))
    }

    /// The next statement comes after a wait for input, during which the leader may be lost.
    pub fn note_pause(&mut self) {
        self.last_success = None;
    }

    /// The name of the session's database.
    pub fn database(&self) -> &str {
        &self.database
    }

    /// A new session on the same database.
    pub fn another(&self) -> Self {
        Self::new(self.cluster.clone(), self.patience, &self.database, self.interrupt_flag.clone())
    }

    /// A new session on the same database, which leaves the user's interrupts to this one.
    pub fn aside(&self) -> Self {
        Self::new(self.cluster.clone(), self.patience, &self.database, None)
    }

    /// A new connection to the leader, without a database.
    pub fn leader(&self) -> anyhow::Result<Connection> {
        connect::leader(&self.cluster, self.patience)
    }

    /// The names of the cluster's databases, if the leader reports them.
    pub fn databases(&self) -> anyhow::Result<Option<Vec<String>>> {
        let mut leader = self.leader()?;
        let unescaped = |name: &str| name.replace("%2C", ",").replace("%25", "%");
        let listed = leader.node_report()?.get(item::DATABASES);
        Ok(listed.map(|names| names.split_terminator(',').map(unescaped).collect()))
    }

    /// Runs one statement and discards its rows.
    pub fn execute(&mut self, sql: impl AsRef<[u8]>) -> anyhow::Result<()> {
        self.select(sql).map(drop)
    }

    /// Runs one statement and collects its rows in memory.
    pub fn select(&mut self, sql: impl AsRef<[u8]>) -> anyhow::Result<Vec<Vec<Value>>> {
        let mut all = Vec::new();
        self.run(sql.as_ref(), &mut |rows| {
            while let Some(row) = rows.next_row()? {
                all.push(row);
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// Runs `work` in a transaction that the statement `begin` opens, or in a savepoint of the one that is open.
    pub fn atomically<T>(
        &mut self,
        begin: &str,
        work: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        const RELEASE: &str = "RELEASE dqlite_node";
        let is_nested = self.in_transaction();
        self.execute(if is_nested { "SAVEPOINT dqlite_node" } else { begin })?;
        let commit = if is_nested { RELEASE } else { "COMMIT" };
        let error = match work(self).and_then(|done| self.execute(commit).map(|()| done)) {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        // Clear any pending interrupt, so that it cannot stop the rollback.
        self.take_interrupt();
        if !self.in_transaction() {
            return Err(error);
        }
        if !is_nested {
            // This fails harmlessly if the error has already rolled the transaction back.
            let _ = self.execute("ROLLBACK");
        } else if self.execute("ROLLBACK TO dqlite_node").and_then(|()| self.execute(RELEASE)).is_err()
            && !error.is::<RolledBack>()
        {
            return Err(error.context(RolledBack));
        }
        Err(error)
    }

    /// Runs one statement. If the leader changed before it could begin, it is retried on the new leader.
    pub fn run(&mut self, sql: &[u8], consumer: &mut Consumer<'_>) -> anyhow::Result<()> {
        let text = String::from_utf8_lossy(sql);
        let mut answered = None;
        let mut timed = |rows: &mut Rows<'_>| {
            answered = Some(Instant::now());
            consumer(rows)
        };
        let ran = self.on_leader(&text, |session| session.attempt(sql, &text, &mut timed));
        self.last_success = answered.filter(|_| ran.is_ok());
        ran
    }

    /// Runs statements of the open transaction that return no rows, in one round trip. Together they must change the
    /// state of the connection as the statement `like` does.
    pub fn execute_all(&mut self, sql: &[u8], like: &str) -> anyhow::Result<()> {
        self.on_leader(like, |session| {
            let connection =
                session.connection.as_mut().ok_or_else(|| Failed::before(anyhow!(RolledBack)))?;
            connection.execute_bytes(sql).map_err(Failed::within)?;
            session.state.handle_success(like);
            Ok(())
        })
    }

    /// Runs an INSERT of the open transaction, on a leader of this library. It stays prepared for a next call with the same text.
    pub fn insert(&mut self, sql: &[u8], params: Params<'_>) -> anyhow::Result<()> {
        self.on_leader("INSERT", |session| {
            let connection =
                session.connection.as_mut().ok_or_else(|| Failed::before(anyhow!(RolledBack)))?;
            if let Some((_, other)) = session.prepared.take_if(|(text, _)| text != sql) {
                connection.finalize(other).map_err(Failed::before)?;
            }
            let (_, statement) = match &mut session.prepared {
                Some(known) => known,
                none => none.insert((sql.to_vec(), connection.prepare_bytes(sql).map_err(Failed::before)?)),
            };
            // `PRAGMA count_changes` adds a row.
            let mut rows = connection.query_bound(*statement, params).map_err(Failed::of_request)?;
            while rows.next_row().map_err(Failed::within)?.is_some() {}
            session.state.handle_success("INSERT");
            Ok(())
        })
    }

    /// Whether the connection leads to a server of this library.
    pub fn has_extensions(&mut self) -> bool {
        // The next request reports a broken connection.
        self.connection.as_mut().is_some_and(|it| it.has_extensions().unwrap_or(false))
    }

    /// Calls `attempt` to run the statement `text`. If the connection is lost, retries once on the next leader,
    /// provided that the statement had not begun and no connection state was lost.
    fn on_leader(
        &mut self,
        text: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<(), Failed>,
    ) -> anyhow::Result<()> {
        if self.take_interrupt() {
            bail!("interrupted");
        }
        let mut retried = false;
        loop {
            let Err(Failed { mut error, begun }) = attempt(self) else { return Ok(()) };
            if !loses_connection(&error) {
                return Err(name_refused_pragma(error, text));
            }
            self.connection = None;
            self.prepared = None;
            let lost = self.state.handle_end();
            let in_doubt = begun && error.downcast_ref().is_some_and(Error::is_in_doubt);
            if lost.in_transaction() && !(may_commit(text) && in_doubt) {
                error = error.context(
                    "what was not committed was rolled back, since the connection to the leader ended",
                );
            } else if begun && matches!(error.downcast_ref(), Some(Error::Io { .. })) {
                error = error.context("check whether the statement was executed");
            }
            if lost.has_settings() {
                return Err(
                    error.context("PRAGMAs and temporary tables ended with the connection to the leader")
                );
            }
            if begun || retried || lost.in_transaction() {
                return Err(error);
            }
            retried = true;
        }
    }

    /// `text` is `sql` as UTF-8.
    fn attempt(&mut self, sql: &[u8], text: &str, consumer: &mut Consumer<'_>) -> Result<(), Failed> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let mut connection = connect::leader(&self.cluster, self.patience).map_err(Failed::before)?;
                connection.open_for_exact_values(&self.database).map_err(Failed::before)?;
                connection.set_interrupt_flag(self.interrupt_flag.clone());
                none.insert(connection)
            }
        };
        // A statement that was sent is not repeated, since it may have committed, or crashed the leader. So after a pause
        // it is prepared first, which finds a lost connection in time. Writes to the C library need precautions.
        if self.last_success.is_some_and(|at| at.elapsed() < ALIVE_FOR)
            && text.as_bytes() == sql
            && self.state.lost_function(text).is_none()
            && (is_one_select(text)
                || is_one_row_change(text) && connection.has_extensions().map_err(Failed::before)?)
        {
            let mut rows = connection.query(text).map_err(Failed::of_request)?;
            consumer(&mut rows).map_err(Failed::within)?;
            self.state.handle_success(text);
            return Ok(());
        }
        let precaution = match c_leader_precaution(text, &self.state) {
            Some(needed) if !connection.has_extensions().map_err(Failed::before)? => Some(needed),
            _ => None,
        };
        if precaution == Some(Precaution::Refuse) {
            return Err(Failed::before(Error::Refused {
                code: NOT_ALLOWED,
                text: "not authorized".to_owned(),
            }));
        }
        let statement = connection.prepare_bytes(sql).map_err(Failed::before)?;
        if let Some(error) = objection(statement, sql, text, &self.state) {
            // If the connection is broken, the next request reports that.
            let _ = connection.finalize(statement);
            return Err(Failed::before(error));
        }
        let ran = match precaution {
            Some(Precaution::Exec) => {
                connection.execute_prepared(statement).map(drop).map_err(Failed::of_request)
            }
            Some(Precaution::Transaction) => run_in_transaction(connection, statement, consumer),
            Some(Precaution::SkipOptimize) => {
                warn("PRAGMA optimize is skipped, since it can crash a leader of the C library: use ANALYZE");
                Ok(())
            }
            Some(Precaution::Refuse) | None => run_prepared(connection, statement, consumer),
        };
        // Finalize a refused statement too, or the server keeps it until the connection closes.
        if ran.as_ref().err().is_none_or(Failed::is_refusal) {
            // The statement's result is already known. If the connection is broken, the next request reports that.
            let _ = connection.finalize(statement);
        }
        match ran.as_ref().map_err(|failed| failed.error.downcast_ref()) {
            Ok(()) => self.state.handle_success(text),
            Err(Some(Error::Refused { text: reason, .. })) => {
                self.state.handle_refusal(text, Reason::classify(reason))
            }
            Err(_) => {}
        }
        ran
    }
}

/// The code and the reason, if the error is a refusal by the server.
pub fn refusal(error: &anyhow::Error) -> Option<(u64, Reason)> {
    match error.downcast_ref()? {
        Error::Refused { code, text } => Some((*code, Reason::classify(text))),
        _ => None,
    }
}

/// Whether the connection is unusable after this error.
fn loses_connection(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<Error>() {
        Some(Error::Refused { code: NOT_OPEN, .. }) => true,
        Some(error) => error.is_not_leader() || error.is_in_doubt(),
        None => false,
    }
}

/// Adds the name of a refused PRAGMA to the error, since SQLite says only "not authorized".
fn name_refused_pragma(error: anyhow::Error, sql: &str) -> anyhow::Error {
    match (refusal(&error), pragma_name(sql)) {
        (Some((NOT_ALLOWED, _)), Some(name)) => error.context(format!(
            "leave out PRAGMA {name}, since the cluster decides how databases are stored and locked"
        )),
        _ => error,
    }
}

/// Why the statement that the server has prepared must not run.
fn objection(statement: Statement, sql: &[u8], text: &str, state: &ConnectionState) -> Option<anyhow::Error> {
    if statement.tail.and_then(|tail| sql.get(tail..)).is_some_and(|rest| !rest.trim_ascii().is_empty()) {
        return Some(anyhow!("expected one statement, but the server has found several"));
    }
    let name = state.lost_function(text)?.to_lowercase();
    Some(anyhow!("the value of {name}() ended with the connection to the leader: use a transaction"))
}

/// A failure, and whether the statement may have had an effect.
struct Failed {
    error: anyhow::Error,
    begun: bool,
}

impl Failed {
    fn before(error: impl Into<anyhow::Error>) -> Self {
        Self { error: error.into(), begun: false }
    }

    fn within(error: impl Into<anyhow::Error>) -> Self {
        Self { error: error.into(), begun: true }
    }

    /// A server that does not lead, or has closed the database, has not begun the statement.
    fn of_request(error: Error) -> Self {
        let is_closed = matches!(error, Error::Refused { code: NOT_OPEN, .. });
        Self { begun: !error.is_not_leader() && !is_closed, error: error.into() }
    }

    /// Whether the server responded with a refusal, so that the connection still works.
    fn is_refusal(&self) -> bool {
        matches!(self.error.downcast_ref(), Some(Error::Refused { .. }))
    }
}

fn run_in_transaction(
    connection: &mut Connection,
    statement: Statement,
    consumer: &mut Consumer<'_>,
) -> Result<(), Failed> {
    connection.execute("BEGIN").map_err(Failed::before)?;
    let ran = run_prepared(connection, statement, consumer)
        .and_then(|()| connection.execute("COMMIT").map(drop).map_err(Failed::within));
    if ran.is_err() {
        // It fails if the error has ended the transaction or the connection.
        let _ = connection.execute("ROLLBACK");
    }
    ran
}

fn run_prepared(
    connection: &mut Connection,
    statement: Statement,
    consumer: &mut Consumer<'_>,
) -> Result<(), Failed> {
    let refused = match connection.query_prepared(statement) {
        Ok(mut rows) => return consumer(&mut rows).map_err(Failed::within),
        Err(error) => error,
    };
    match refused {
        // Releases before 1.12 refuse statements without columns here, and have not run them.
        Error::Refused { text, .. } if Reason::classify(&text) == Reason::QueryWithoutColumns => {
            connection.execute_prepared(statement).map(drop).map_err(Failed::within)
        }
        error => Err(Failed::of_request(error)),
    }
}

/// How to handle a statement that would crash a leader of the C library if it were sent as a query, like other
/// statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Precaution {
    /// Send it as an exec request. It has a column but no rows: 1.18 crashes on the unnamed column of
    /// `delete_database`, and 1.11 mistakes ALTER TABLE for a read and does not replicate its commit.
    Exec,
    /// Wrap it in a transaction. It writes and returns rows, and older releases abort after its implicit commit.
    Transaction,
    /// Fail without sending it. 1.11 aborts while preparing the statement, and later releases refuse it.
    Refuse,
    /// Skip `PRAGMA optimize`, which changes no query result. The leader mistakes it for a read, and aborts or hangs if
    /// it writes statistics.
    SkipOptimize,
}

fn c_leader_precaution(sql: &str, state: &ConnectionState) -> Option<Precaution> {
    let first: Vec<String> = tokens(sql).take(6).collect();
    match *first.iter().map(String::as_str).collect::<Vec<_>>() {
        ["ALTER", ..] => Some(Precaution::Exec),
        ["PRAGMA", "MAIN", ".", ref pragma @ ..] | ["PRAGMA", ref pragma @ ..] => match *pragma {
            ["DELETE_DATABASE"] => Some(Precaution::Exec),
            ["JOURNAL_MODE", _, "WAL", ..] | ["PAGE_SIZE", _, "4096", ..] => None,
            ["JOURNAL_MODE" | "PAGE_SIZE", _, ..] => Some(Precaution::Refuse),
            ["OPTIMIZE", ..] => Some(Precaution::SkipOptimize),
            _ => None,
        },
        ["INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "WITH", ..] if !state.in_transaction() => {
            let has_rows = state.counts_changes() || tokens(sql).any(|word| word == "RETURNING");
            has_rows.then_some(Precaution::Transaction)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor, Read, Write};
    use std::sync::Arc;
    use std::time::Duration;

    use dqlite_wire::{Cluster, Connector, Stream};

    use super::Session;

    /// A server that sends this, whatever it is asked.
    #[derive(Clone)]
    struct Script(Cursor<Vec<u8>>);

    impl Read for Script {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer)
        }
    }

    impl Write for Script {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Stream for Script {
        fn set_timeout(&mut self, _: Duration) -> io::Result<()> {
            Ok(())
        }
    }

    impl Connector for Script {
        fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
            Ok(Box::new(self.clone()))
        }
    }

    fn answer(kind: u8, body: &[u8]) -> Vec<u8> {
        [&[u8::try_from(body.len() / 8).unwrap(), 0, 0, 0, kind, 1, 0, 0], body].concat()
    }

    fn prepared(sql: &str) -> Vec<u8> {
        answer(5, &[&[0; 16], &(sql.len() as u64).to_le_bytes()[..]].concat())
    }

    fn refused(code: u64) -> Vec<u8> {
        answer(0, &[&code.to_le_bytes()[..], b"no\0\0\0\0\0\0"].concat())
    }

    fn done() -> Vec<u8> {
        answer(7, &[[0; 8], [0xff; 8]].concat())
    }

    fn finalized() -> Vec<u8> {
        answer(8, &[0; 8])
    }

    /// A session with a leader that gives these answers to the statements, then ends.
    fn session(answers: &[Vec<u8>]) -> Session {
        let leader = answer(1, b"\x01\0\0\0\0\0\0\0a:1\0\0\0\0\0");
        let opened = answer(4, &[0; 8]);
        let script = Script(Cursor::new([leader, answer(2, &[0; 8]), opened, answers.concat()].concat()));
        let cluster = Cluster::new(Arc::new(script), &["a:1".to_owned()]);
        Session::new(cluster, Duration::from_secs(60), "app", None)
    }

    #[test]
    fn a_statement_that_failed_does_not_stay_on_the_server() {
        let statement = [prepared("INSERT"), refused(19), finalized()].concat();
        let mut session = session(&[statement.clone(), statement]);
        for _ in 0..2 {
            let error = session.execute("INSERT").unwrap_err();
            assert_eq!(error.to_string(), "no", "the answer to this statement");
        }
    }

    #[test]
    fn a_commit_is_reported_as_it_was_answered_wherever_the_leader_changes() {
        let run = |answers: &[Vec<u8>], sql: &[&str]| {
            let mut session = session(answers);
            let ran = sql.iter().try_for_each(|sql| session.execute(sql));
            ran.map_err(|error| format!("{error:#}"))
        };
        let closed = 12;
        for (begin, commit) in [("BEGIN", "COMMIT"), ("BEGIN", "END"), ("SAVEPOINT a", "RELEASE a")] {
            let begun = [prepared(begin), done(), finalized()].concat();
            let answered = [begun.clone(), prepared(commit), done(), refused(closed)];
            assert_eq!(run(&answered, &[begin, commit]), Ok(()));
            let unanswered = run(&[begun.clone(), prepared(commit)], &[begin, commit]).unwrap_err();
            assert!(unanswered.starts_with("check whether"), "{unanswered}");
            let late = run(&[begun.clone(), refused(10250)], &[begin, commit]).unwrap_err();
            assert!(late.contains("rolled back"), "{late}");
            let within = run(
                &[begun, prepared("INSERT"), done(), refused(closed), refused(closed)],
                &[begin, "INSERT", commit],
            );
            assert!(within.as_ref().is_err_and(|error| error.contains("rolled back")), "{within:?}");
        }
        assert_eq!(run(&[prepared("INSERT"), done(), refused(closed)], &["INSERT"]), Ok(()));
        assert_eq!(run(&[prepared("INSERT"), done()], &["INSERT"]), Ok(()));
    }

    #[test]
    fn no_statement_goes_to_the_next_leader_without_the_pragmas_before_it() {
        let pragma = "PRAGMA foreign_keys = OFF";
        let mut session = session(&[prepared(pragma), done(), finalized(), refused(10250)]);
        session.execute(pragma).unwrap();
        let error = session.execute("DROP TABLE parent").unwrap_err();
        assert!(error.to_string().starts_with("PRAGMAs"), "{error}");
    }

    #[test]
    fn the_next_leader_is_not_asked_for_the_row_that_the_last_one_has_inserted() {
        let parent = "INSERT INTO parent DEFAULT VALUES       ";
        let child = "INSERT INTO c SELECT last_insert_rowid()";
        // Each connection gets these answers, and the texts are equally long.
        let mut session = session(&[prepared(parent), done(), finalized(), refused(10250)]);
        session.execute(parent).unwrap();
        let error = session.execute(child).unwrap_err();
        assert!(error.to_string().starts_with("the value of last_insert_rowid() ended"), "{error}");
        session.state.handle_success("WITH a AS (SELECT 1) INSERT INTO parent SELECT * FROM a");
        assert_eq!(session.state.lost_function(child), None);
    }

    #[test]
    fn a_second_statement_is_never_overlooked() {
        let error = session(&[prepared("SELECT 1;"), finalized()]).execute("SELECT 1; SELECT 2").unwrap_err();
        assert!(error.to_string().starts_with("expected one statement"), "{error}");
    }

    #[test]
    fn a_server_of_the_c_library_does_not_tell_null_from_an_empty_date() {
        let row = [&1u64.to_le_bytes()[..], b"d\0\0\0\0\0\0\0", &10u64.to_le_bytes(), &[0; 8], &[0xff; 8]];
        let mut session = session(&[prepared("SELECT"), answer(7, &row.concat()), finalized()]);
        let mut found = None;
        let ran = session.run(b"SELECT", &mut |rows| {
            found = Some((rows.next_row()?, rows.has_guessed()));
            Ok(())
        });
        ran.unwrap();
        assert_eq!(found, Some((Some(vec![dqlite_wire::Value::Null]), true)));
    }
}
