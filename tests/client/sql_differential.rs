//! Differential test: the same statements through the protocol and to plain SQLite of the same machine give
//! the same rows, types, error codes and counts, and the same database in the end.

#![allow(clippy::cast_possible_truncation)]

mod generator;
mod sessions;

use dqlite::base::Prng;
use dqlite::codec::client::{Request, Schema};
use generator::{Generator, Statement, schema};
use rusqlite::Connection;
use rusqlite::types::ValueRef;
use sessions::{Act, CONNECTIONS, KEPT};

use crate::support::client::{Answer, Client, Value};
use crate::support::node::TestNode;

/// The result of a statement, in a form that both databases can have.
#[derive(Clone, Debug, PartialEq)]
enum Did {
    Failed(u64),
    Rows(Vec<String>, Vec<Vec<Value>>),
    Changed(u64, u64),
}

fn plain_value(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(value) => Value::Integer(value),
        ValueRef::Real(value) => Value::Float(value),
        // The protocol's texts cannot hold a NUL.
        ValueRef::Text(bytes) if bytes.contains(&0) => Value::Blob(bytes.to_vec()),
        // The client replaces what is not UTF-8.
        ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    }
}

fn code(error: &rusqlite::Error) -> u64 {
    match error {
        rusqlite::Error::SqliteFailure(failure, _) => failure.extended_code.get() as u64,
        rusqlite::Error::SqlInputError { error, .. } => error.extended_code.get() as u64,
        other => panic!("plain SQLite: {other}"),
    }
}

fn plain_query(plain: &Connection, sql: &str) -> Result<Did, rusqlite::Error> {
    let mut statement = plain.prepare(sql)?;
    let columns: Vec<String> = statement.column_names().map(str::to_owned).collect();
    let mut found = Vec::new();
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        found.push((0..columns.len()).map(|at| plain_value(row.get_ref_unwrap(at))).collect());
    }
    Ok(Did::Rows(columns, found))
}

fn plain_exec(plain: &Connection, sql: &str) -> Result<Did, rusqlite::Error> {
    let mut statement = plain.prepare(sql)?;
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    drop(rows);
    drop(statement);
    Ok(Did::Changed(plain.last_insert_rowid() as u64, plain.changes()))
}

fn plain(plain: &Connection, statement: &Statement) -> Did {
    let result = match statement {
        Statement::Exec(sql) => plain_exec(plain, sql),
        Statement::Query(sql) => plain_query(plain, sql),
    };
    result.unwrap_or_else(|error| Did::Failed(code(&error)))
}

fn ours(client: &mut Client, statement: &Statement) -> Did {
    did(match statement {
        Statement::Exec(sql) => client.exec(sql, &[]),
        Statement::Query(sql) => client.query(sql, &[]),
    })
}

fn did(answer: Answer) -> Did {
    match answer {
        Answer::Failure { code, .. } => Did::Failed(code),
        Answer::Rows { columns, rows, .. } => Did::Rows(columns, rows),
        Answer::Result { last_insert_id, rows_affected } => {
            // The wire carries 32 bits of the count.
            Did::Changed(last_insert_id, rows_affected)
        }
        other => panic!("no answer to SQL: {other:?}"),
    }
}

fn open_plain() -> Connection {
    let plain = Connection::open_in_memory().unwrap();
    // As the protocol promises.
    plain.execute_batch("PRAGMA foreign_keys = 1").unwrap();
    plain
}

/// Whether VACUUM's last row id, an internal value, may differ.
fn is_vacuum(statement: &Statement) -> bool {
    matches!(statement, Statement::Exec(sql) if sql == "VACUUM")
}

fn run(seed: u64, count: usize) {
    let node = TestNode::start();
    let mut client = Client::with_database(node.address(), "test");
    let plain_db = open_plain();
    let mut generator = Generator::new(seed);
    let start = schema().into_iter().map(Statement::Exec);
    let rest = std::iter::from_fn(|| Some(generator.next())).take(count);
    let mut after_vacuum = false;
    for (at, statement) in start.chain(rest).enumerate() {
        let expected = plain(&plain_db, &statement);
        let found = ours(&mut client, &statement);
        match (&expected, &found) {
            (Did::Changed(_, expected), Did::Changed(_, found)) if after_vacuum || is_vacuum(&statement) => {
                assert_eq!(expected, found, "seed {seed}, statement {at}: {statement:?}");
            }
            _ if after_vacuum && format!("{statement:?}").contains("last_insert_rowid") => {}
            _ => assert_eq!(expected, found, "seed {seed}, statement {at}: {statement:?}"),
        }
        after_vacuum |= is_vacuum(&statement);
        if matches!(&statement, Statement::Exec(sql) if sql.starts_with("INSERT") || sql.starts_with("REPLACE"))
            && matches!(expected, Did::Changed(_, changed) if changed > 0)
        {
            after_vacuum = false;
        }
    }
    for sql in ["PRAGMA integrity_check", "SELECT * FROM a", "SELECT * FROM b", "SELECT * FROM log"] {
        let statement = Statement::Query(sql.to_owned());
        assert_eq!(plain(&plain_db, &statement), ours(&mut client, &statement), "seed {seed}: {sql}");
    }
}

#[test]
fn generated_statements_do_what_they_do_in_plain_sqlite() {
    for seed in 1..=dqlite_seeds::scaled(10) {
        run(seed, 1000);
    }
}

/// One connection to the node, and one to plain SQLite that does the same.
struct Session {
    ours: Client,
    plain: Connection,
    kept: [Option<(u32, Statement)>; KEPT],
}

impl Session {
    /// Runs the action on both. Returns both results, plain SQLite's first.
    fn act(&mut self, act: &Act) -> (Did, Did) {
        // SQLite itself notices changes of others only when it runs a statement.
        self.plain.query_row("SELECT count(*) FROM sqlite_master", [], |_| Ok(())).unwrap();
        match act {
            Act::Run(statement) => (plain(&self.plain, statement), ours(&mut self.ours, statement)),
            Act::RunKept(number) => {
                let Some((stmt, statement)) = &self.kept[*number] else {
                    return (Did::Changed(0, 0), Did::Changed(0, 0));
                };
                let found = match statement {
                    Statement::Exec(_) => self.ours.exec_prepared(*stmt, &[]),
                    Statement::Query(_) => self.ours.query_prepared(*stmt, &[]),
                };
                (plain(&self.plain, statement), did(found))
            }
            Act::Prepare(number, statement) => self.prepare(*number, statement),
        }
    }

    fn prepare(&mut self, number: usize, statement: &Statement) -> (Did, Did) {
        if let Some((stmt, _)) = self.kept[number].take() {
            self.ours.finalize(stmt).assert_ok();
        }
        let (Statement::Exec(sql) | Statement::Query(sql)) = statement;
        let expected =
            self.plain.prepare(sql).map_or_else(|error| Did::Failed(code(&error)), |_| Did::Changed(0, 0));
        let found = match self.ours.call(&Request::Prepare { schema: Schema::V0, db: 0, sql: sql.as_bytes() })
        {
            Ok(Answer::Stmt { id, .. }) => {
                self.kept[number] = Some((id, statement.clone()));
                Did::Changed(0, 0)
            }
            other => did(other.unwrap()),
        };
        (expected, found)
    }
}

fn run_sessions(seed: u64, count: usize) {
    let node = TestNode::start();
    let folder = tempfile::TempDir::new().unwrap();
    let mut sessions: Vec<Session> = (0..CONNECTIONS)
        .map(|_| {
            let plain = Connection::open(folder.path().join("plain")).unwrap();
            plain
                .execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA foreign_keys = 1")
                .unwrap();
            Session { ours: Client::with_database(node.address(), "test"), plain, kept: Default::default() }
        })
        .collect();
    let mut prng = Prng::new(seed);
    let mut log = Vec::new();
    for _ in 0..count {
        let busy = sessions.iter().position(|session| !session.plain.is_autocommit());
        let (who, act) = sessions::next(&mut prng, busy);
        let (expected, found) = sessions[who].act(&act);
        let kept = match &act {
            Act::RunKept(number) => sessions[who].kept[*number].as_ref().map(|(_, statement)| statement),
            Act::Run(_) | Act::Prepare(..) => None,
        };
        log.push(format!("{who}: {act:?} {kept:?} {expected:?}"));
        let recent = log[log.len().saturating_sub(30)..].join("\n");
        assert_eq!(expected, found, "seed {seed}, statement {}:\n{recent}", log.len());
    }
}

#[test]
fn connections_see_each_others_schema_changes_as_plain_sqlite_does() {
    for seed in 1..=10 {
        run_sessions(seed, 200);
    }
}
