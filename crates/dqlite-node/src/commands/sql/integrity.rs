//! Refuses to check or to dump a database that does not exist. Any name opens a database, and an empty one is `ok`.

use anyhow::bail;

use super::session::{Session, refusal};
use super::state::tokens;

const CHECKS: [&str; 2] = ["QUICK_CHECK", "INTEGRITY_CHECK"];

/// Fails if the cluster does not have the session's database.
pub fn require_database(session: &Session) -> anyhow::Result<()> {
    // The leader lists a new database only after its first commit.
    if session.state().has_uncommitted_writes() {
        return Ok(());
    }
    // A second session leaves the first as it is, whatever fails.
    match session.another().select("SELECT 1 FROM sqlite_master LIMIT 1") {
        Ok(rows) if rows.is_empty() => {}
        // The statement itself reports a damaged schema.
        Err(error) if refusal(&error).is_none() => return Err(error),
        Ok(_) | Err(_) => return Ok(()),
    }
    let name = session.database();
    match session.databases()? {
        Some(names) if names.iter().any(|it| it == name) => Ok(()),
        Some(_) => bail!("the cluster has no database {name}; .databases lists those that it has"),
        // The C library has no list.
        None => bail!("the database {name} is empty or does not exist: check its name"),
    }
}

/// Whether the statement checks the main database, as a PRAGMA or with its table-valued function.
pub fn is_check(sql: &str) -> bool {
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
