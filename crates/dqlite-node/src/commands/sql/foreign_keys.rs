//! Explains a script that fails because foreign keys are on, which they are not in SQLite's shell. Python's dumps rely on
//! that: they fill each table before they create the next one, and create indexes last.

use anyhow::anyhow;
use dqlite_wire::Value;

use super::literal::{self, sql};
use super::session::{Session, refusal};
use super::state::tokens;

const SQLITE_ERROR: u64 = 1;
const SQLITE_CONSTRAINT_FOREIGNKEY: u64 = 787;

/// Adds the cause and the remedy to the error of a statement, if a foreign key stands in its way.
pub fn explain(session: &mut Session, statement: &[u8], error: anyhow::Error) -> anyhow::Error {
    // Without a transaction, a second run would repeat the earlier statements.
    let is_cause = session.in_transaction()
        && match refusal(&error) {
            Some((SQLITE_CONSTRAINT_FOREIGNKEY, _)) => tokens(&String::from_utf8_lossy(statement))
                .next()
                .is_some_and(|verb| verb == "INSERT" || verb == "COMMIT"),
            Some((SQLITE_ERROR, _)) => lacks_parent(session, statement).unwrap_or(false),
            _ => false,
        };
    if !is_cause {
        return error;
    }
    anyhow!(
        "{error:#}; foreign keys are on, unlike in sqlite3, so a row must follow what it refers to. To load a dump \
         unchanged, repeat the command with --no-foreign-keys, which sets PRAGMA foreign_keys = OFF"
    )
}

/// Whether the statement inserts into a table whose enforced foreign key lacks its parent table or that one's unique index.
fn lacks_parent(session: &mut Session, statement: &[u8]) -> anyhow::Result<bool> {
    let text = String::from_utf8_lossy(statement);
    let Some(table) = tokens(&text).take(5).skip_while(|word| word != "INTO").nth(1) else {
        return Ok(false);
    };
    let table = literal::name(table.as_bytes());
    let keys = session.select(sql!("PRAGMA foreign_key_list(", table, ")"))?;
    if keys.is_empty() || session.select("PRAGMA foreign_keys")? != [[Value::Integer(1)]] {
        return Ok(false);
    }
    for key in keys {
        if let Some(Value::Text(parent)) = key.get(2)
            && session.select(sql!("PRAGMA table_info(", literal::name(parent), ")"))?.is_empty()
        {
            return Ok(true);
        }
    }
    // The check cannot be compiled without the index.
    let compiled = session.execute(sql!("EXPLAIN PRAGMA foreign_key_check(", table, ")"));
    Ok(compiled.is_err_and(|error| matches!(refusal(&error), Some((SQLITE_ERROR, _)))))
}
