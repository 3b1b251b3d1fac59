//! The requests that a leader accepts for a quarantined database: those that replace or delete it.

use crate::base::sql_tokens::{Token, Tokens};
use crate::codec::client::pages::PagesRequest;
use crate::session::Sql;

/// Limit for the text of a deletion in a quarantine, since the event loop reads it.
const DELETION_BYTES_MAX: usize = 4096;

pub(super) fn is_for_replacement(request: &Sql) -> bool {
    match request {
        Sql::Pages(PagesRequest::Load(load)) => load.replace,
        Sql::Pages(request) => matches!(request, PagesRequest::Outcome { .. }),
        Sql::Prepare { sql, .. } | Sql::ExecSql { sql, .. } | Sql::QuerySql { sql, .. } => {
            is_for_deletion(sql)
        }
        // The statement's text was checked when it was prepared.
        Sql::Exec { .. } | Sql::Query { .. } | Sql::Finalize { .. } => true,
    }
}

/// Whether each statement is `PRAGMA delete_database`, or begins or ends a transaction.
fn is_for_deletion(sql: &[u8]) -> bool {
    let is_allowed = |statement: &[Token<'_>]| match statement {
        [] => true,
        [verb, name] | [verb, _, Token::Symbol(b'.'), name] if verb.is(&["PRAGMA"]) => {
            name.unquoted().is(&["delete_database"])
        }
        [verb, ..] => verb.is(&["BEGIN", "COMMIT", "END", "ROLLBACK"]),
    };
    sql.len() <= DELETION_BYTES_MAX
        && Vec::from_iter(Tokens::new(sql)).split(|token| *token == Token::Symbol(b';')).all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::is_for_deletion;

    #[test]
    fn no_other_statement_passes_beside_a_deletion() {
        for sql in [
            "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT;",
            "pragma main.DELETE_DATABASE",
            "/* ; a */ end",
            "",
        ] {
            assert!(is_for_deletion(sql.as_bytes()), "{sql}");
            for other in
                ["SELECT * FROM t", "PRAGMA user_version", "PRAGMA table_info = delete_database", "VACUUM"]
            {
                assert!(!is_for_deletion(format!("{sql}; {other}").as_bytes()), "{sql}; {other}");
                assert!(!is_for_deletion(format!("{other}; {sql}").as_bytes()), "{other}; {sql}");
            }
        }
    }
}
