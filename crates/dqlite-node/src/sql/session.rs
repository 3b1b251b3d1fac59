//! A database session that outlives its connection: between transactions it follows the leader.

use std::io::Write;
use std::time::Duration;

use anyhow::{bail, ensure};
use dqlite_wire::{Cluster, Connection, Error, Rows, Statement};

use super::output::{self, Format};
use super::state::{ConnectionState, has_one_statement, may_commit, without_blanks};
use crate::connect;

/// The code of "no database opened": the node lost leadership, and has it again.
const NOT_OPEN: u64 = 12;

/// What the C library answers to a statement without text.
const EMPTY: u64 = 0;

pub struct Session {
    cluster: Cluster,
    patience: Duration,
    database: String,
    connection: Option<Connection>,
    state: ConnectionState,
}

impl Session {
    pub fn new(cluster: Cluster, patience: Duration, database: &str) -> Self {
        Self {
            cluster,
            patience,
            database: database.to_owned(),
            connection: None,
            state: ConnectionState::default(),
        }
    }

    /// Runs all statements of a text, and prints the rows that they give.
    pub fn run(&mut self, sql: &str, format: Format, out: &mut dyn Write) -> anyhow::Result<()> {
        let mut rest = without_blanks(sql);
        while !rest.is_empty() {
            let length = self.run_first(rest, format, out)?;
            rest = without_blanks(rest.get(length..).unwrap_or_default());
        }
        Ok(())
    }

    /// Runs the first statement; returns where the next begins. Where a leader has changed before the statement could
    /// begin, the new one gets it.
    fn run_first(&mut self, sql: &str, format: Format, out: &mut dyn Write) -> anyhow::Result<usize> {
        let mut retried = false;
        loop {
            let Failed { mut error, begun } = match self.try_first(sql, format, out) {
                Ok(length) => return Ok(length),
                Err(failed) => failed,
            };
            if !self.loses_connection(&error) {
                return Err(error);
            }
            self.connection = None;
            let lost = self.state.handle_end();
            let in_doubt = begun && error.downcast_ref().is_some_and(Error::is_in_doubt);
            if lost.in_transaction() && !(may_commit(sql) && in_doubt) {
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

    /// Whether the connection is of no use after this.
    fn loses_connection(&self, error: &anyhow::Error) -> bool {
        match error.downcast_ref::<Error>() {
            Some(Error::Refused { code: NOT_OPEN, .. }) => true,
            Some(error) => error.is_not_leader() || error.is_in_doubt(),
            None => false,
        }
    }

    fn try_first(&mut self, sql: &str, format: Format, out: &mut dyn Write) -> Result<usize, Failed> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let mut connection = connect::leader(&self.cluster, self.patience).map_err(Failed::before)?;
                connection.open(&self.database).map_err(Failed::before)?;
                none.insert(connection)
            }
        };
        let statement = match connection.prepare(sql) {
            // Only blanks and comments are left.
            Err(Error::Refused { code: EMPTY, .. }) => return Ok(sql.len()),
            prepared => prepared.map_err(Failed::before)?,
        };
        let text = match first_statement(sql, statement.tail, &self.state) {
            Ok(text) => text,
            Err(error) => {
                // If the connection is of no use any more, the next request shows it.
                let _ = connection.finalize(statement);
                return Err(Failed::before(error));
            }
        };
        let ran = run_prepared(connection, statement, format, out);
        // One that was refused stays on the server, too, as long as the connection.
        if ran.as_ref().err().is_none_or(Failed::is_refusal) {
            // The statement has its answer. If the connection is of no use any more, the next request shows it.
            let _ = connection.finalize(statement);
        }
        match ran.as_ref().map_err(|failed| failed.error.downcast_ref()) {
            Ok(()) => self.state.handle_success(text),
            Err(Some(Error::Refused { text: reason, .. })) => self.state.handle_refusal(text, reason),
            Err(_) => {}
        }
        ran.map(|()| text.len())
    }
}

/// The statement that the server has prepared of this text, if it may run.
fn first_statement<'a>(
    sql: &'a str,
    tail: Option<usize>,
    state: &ConnectionState,
) -> anyhow::Result<&'a str> {
    // An old release runs the first statement and forgets the others.
    ensure!(
        tail.is_some() || has_one_statement(sql),
        "one statement at a time expected: this server is too old for more"
    );
    let text = tail.and_then(|tail| sql.get(..tail)).unwrap_or(sql);
    if let Some(name) = state.lost_function(text) {
        bail!(
            "the value of {}() ended with the connection to the leader: use a transaction",
            name.to_lowercase()
        );
    }
    Ok(text)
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

    /// Whether the server has answered, so that the connection can go on.
    fn is_refusal(&self) -> bool {
        matches!(self.error.downcast_ref(), Some(Error::Refused { .. }))
    }
}

fn run_prepared(
    connection: &mut Connection,
    statement: Statement,
    format: Format,
    out: &mut dyn Write,
) -> Result<(), Failed> {
    let refused = match connection.query_prepared(statement) {
        Ok(rows) => {
            print(rows, format, out)?;
            None
        }
        Err(error) => Some(error),
    };
    match refused {
        None => {}
        // Releases before 1.12 refuse statements without columns here, and have not run them.
        Some(Error::Refused { text, .. }) if text == "not an error" => {
            connection.execute_prepared(statement).map_err(Failed::within)?;
        }
        Some(error) if error.is_not_leader() => return Err(Failed::before(error)),
        Some(error) => return Err(Failed::within(error)),
    }
    Ok(())
}

fn print(mut rows: Rows<'_>, format: Format, out: &mut dyn Write) -> Result<(), Failed> {
    output::print(&mut rows, format, out).map_err(Failed::within)
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor, Read, Write};
    use std::sync::Arc;
    use std::time::Duration;

    use dqlite_wire::{Cluster, Connector, Stream};

    use super::{Format, Session, has_one_statement, without_blanks};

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
        let (leader, opened) = (answer(1, b"\x01\0\0\0\0\0\0\0a:1\0\0\0\0\0"), answer(4, &[0; 8]));
        let script = Script(Cursor::new([leader, opened, answers.concat()].concat()));
        let cluster = Cluster::new(Arc::new(script), &["a:1".to_owned()]);
        Session::new(cluster, Duration::from_secs(60), "app")
    }

    #[test]
    fn a_statement_that_failed_does_not_stay_on_the_server() {
        let statement = [prepared("INSERT"), refused(19), finalized()].concat();
        let mut session = session(&[statement.clone(), statement]);
        for _ in 0..2 {
            let error = session.run("INSERT", Format::Csv, &mut io::sink()).unwrap_err();
            assert_eq!(error.to_string(), "no", "the answer to this statement");
        }
    }

    #[test]
    fn a_commit_is_reported_as_it_was_answered_wherever_the_leader_changes() {
        let run = |answers: &[Vec<u8>], sql: &[&str]| {
            let mut session = session(answers);
            let ran = sql.iter().try_for_each(|sql| session.run(sql, Format::Csv, &mut io::sink()));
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
        session.run(pragma, Format::Csv, &mut io::sink()).unwrap();
        let error = session.run("DROP TABLE parent", Format::Csv, &mut io::sink()).unwrap_err();
        assert!(error.to_string().starts_with("PRAGMAs"), "{error}");
    }

    #[test]
    fn the_next_leader_is_not_asked_for_the_row_that_the_last_one_has_inserted() {
        let (parent, child) =
            ("INSERT INTO parent DEFAULT VALUES       ", "INSERT INTO c SELECT last_insert_rowid()");
        // Each connection gets these answers, and the texts are equally long.
        let mut session = session(&[prepared(parent), done(), finalized(), refused(10250)]);
        session.run(parent, Format::Csv, &mut io::sink()).unwrap();
        let error = session.run(child, Format::Csv, &mut io::sink()).unwrap_err();
        assert!(error.to_string().starts_with("the value of last_insert_rowid() ended"), "{error}");
        session.state.handle_success("WITH a AS (SELECT 1) INSERT INTO parent SELECT * FROM a");
        assert_eq!(session.state.lost_function(child), None);
    }

    #[test]
    fn a_text_begins_with_its_first_statement() {
        for (sql, expected) in [
            (" ;\n;SELECT 1; ", "SELECT 1; "),
            ("-- one\n/* two; */ ;SELECT 1", "SELECT 1"),
            ("-- one", ""),
            ("/* one", ""),
            (" ; ", ""),
        ] {
            assert_eq!(without_blanks(sql), expected);
        }
    }

    #[test]
    fn a_second_statement_is_never_overlooked() {
        assert!(has_one_statement("SELECT 1; -- done"));
        assert!(!has_one_statement("SELECT 1; SELECT 2"));
        assert!(!has_one_statement("SELECT ';'"), "refused rather than cut");
    }
}
