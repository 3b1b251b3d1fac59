//! Warns of an integrity check that has checked nothing. Any name opens a database, and an empty database is `ok`.

use dqlite_wire::Value;

use super::session::Session;
use super::state::tokens;
use crate::terminal::warn;

const CHECKS: [&str; 2] = ["QUICK_CHECK", "INTEGRITY_CHECK"];

/// Warns if the statement, which has succeeded, is a check of a database that the cluster does not have.
pub fn warn_if_missing(session: &Session, statement: &[u8]) {
    // The leader lists a new database only after its first commit.
    if session.state().has_uncommitted_writes() || !is_check(&String::from_utf8_lossy(statement)) {
        return;
    }
    // The check has its result, so a failure of this lookup must not change the exit status.
    if let Ok(Some(doubt)) = doubt(session) {
        warn(format_args!("nothing was checked: {doubt}"));
    }
}

fn doubt(session: &Session) -> anyhow::Result<Option<String>> {
    let name = session.database();
    if let Some(names) = session.databases()? {
        let is_missing = !names.iter().any(|it| it == name);
        return Ok(is_missing
            .then(|| format!("the cluster has no database {name}; .databases lists those that it has")));
    }
    // The C library has no list. A second session leaves the first as it is, whatever fails.
    let is_empty = session.another().select("SELECT count(*) FROM sqlite_master")? == [[Value::Integer(0)]];
    Ok(is_empty.then(|| format!("the database {name} is empty or does not exist")))
}

/// Whether the statement checks the main database, as a PRAGMA or with its table-valued function.
fn is_check(sql: &str) -> bool {
    let first: Vec<String> = tokens(sql).take(4).collect();
    match *first.iter().map(String::as_str).collect::<Vec<_>>() {
        ["PRAGMA", schema, ".", name] => schema == "MAIN" && CHECKS.contains(&name),
        ["PRAGMA", name, ..] => CHECKS.contains(&name),
        ["SELECT" | "WITH", ..] => {
            let mut is_table = false;
            tokens(sql).any(|token| {
                std::mem::replace(&mut is_table, token == "FROM" || token == "JOIN")
                    && token.strip_prefix("PRAGMA_").is_some_and(|name| CHECKS.contains(&name))
            })
        }
        _ => false,
    }
}
