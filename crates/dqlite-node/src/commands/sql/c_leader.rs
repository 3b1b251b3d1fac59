//! Statements that crash a leader of the C library if they are sent like all others, as a query.

use super::state::{ConnectionState, tokens};

/// How such a statement is sent instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precaution {
    /// As an exec request. It has a column but no rows: 1.18 crashes on the column of `delete_database`, which has no
    /// name, and 1.11 takes ALTER TABLE for a read and does not replicate its commit.
    Exec,
    /// In a transaction. It writes and returns rows, and older releases abort after its implicit commit.
    Transaction,
    /// Not at all. 1.11 aborts while it prepares the statement, and later releases refuse it.
    Refuse,
    /// Not at all, which changes no result. The leader takes it for a read, and aborts or hangs if it writes statistics.
    SkipOptimize,
}

pub fn precaution(sql: &str, state: &ConnectionState) -> Option<Precaution> {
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
