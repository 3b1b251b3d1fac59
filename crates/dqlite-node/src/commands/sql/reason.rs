//! Classifies the server's refusals that the `sql` command acts on. They have no error codes of their own, so this is the one
//! place that looks at their texts.

/// Why the server refused a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// No transaction is open, or the server has already rolled it back.
    TransactionEnded,
    /// The server's SQLite lacks `unistr()`, which dumps from SQLite 3.50 and later use.
    NoUnistr,
    /// The server's SQLite was built without the `sqlite_stat4` table.
    NoStat4,
    /// A statement without result columns was sent as a query. C releases before 1.12 refuse it without running it.
    QueryWithoutColumns,
    Other,
}

impl Reason {
    pub fn classify(text: &str) -> Self {
        match text {
            "no such function: unistr" => Self::NoUnistr,
            "no such table: sqlite_stat4" => Self::NoStat4,
            "not an error" => Self::QueryWithoutColumns,
            _ if text.ends_with("no transaction is active") => Self::TransactionEnded,
            _ if text.ends_with("the transaction was rolled back") => Self::TransactionEnded,
            _ => Self::Other,
        }
    }
}
