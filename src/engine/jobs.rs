//! SQL requests and their results: plain data that travels to the thread with the connection, and back.

use crate::codec::client::Failure;
use crate::session::{Reply, Sql};

/// A request to run on a client's connection.
#[derive(Clone, Debug)]
pub enum SqlRequest {
    Client(Sql),
    /// The first read of a transaction that is not expected to write: it sees the committed version, not the newest.
    OnCommitted(Sql),
    /// Reset the query whose rows are no longer needed. No reply.
    Abandon,
    /// Roll back the open transaction, if there is one. No reply.
    Rollback {
        lost: LostTransaction,
        /// Whether the last request that ran on the connection was answered with this failure. If it had begun
        /// the transaction, the client knows of none.
        failed: bool,
    },
}

/// Why a transaction ended that its client did not end. Until the client begins or ends a transaction, its
/// requests are refused: they were meant for the lost one, and run alone they would be committed alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostTransaction {
    /// Failure for the client's requests.
    pub failure: Failure,
    /// Whether the client has had a failure. If not it gets it now, for any request.
    pub reported: bool,
}

const WRITE_WORDS: [&[u8]; 9] =
    [b"INSERT", b"UPDATE", b"DELETE", b"REPLACE", b"CREATE", b"DROP", b"ALTER", b"VACUUM", b"REINDEX"];

/// Whether the first word of `sql`, or of a BEGIN the second, is one that writes.
#[must_use]
pub fn text_looks_like_write(sql: &[u8]) -> bool {
    let mut words =
        sql.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').filter(|word| !word.is_empty());
    let Some(first) = words.next() else { return false };
    if first.eq_ignore_ascii_case(b"BEGIN") {
        return words.next().is_some_and(|second| {
            second.eq_ignore_ascii_case(b"IMMEDIATE") || second.eq_ignore_ascii_case(b"EXCLUSIVE")
        });
    }
    WRITE_WORDS.iter().any(|word| first.eq_ignore_ascii_case(word))
}

/// Whether `sql` is a single query, judged by its words; false when in doubt.
#[must_use]
pub fn text_only_reads(sql: &[u8]) -> bool {
    let text = sql.trim_ascii_end();
    if text.strip_suffix(b";").unwrap_or(text).contains(&b';') {
        return false;
    }
    let mut words =
        text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').filter(|word| !word.is_empty());
    let among = |names: &[&[u8]], word: &[u8]| names.iter().any(|name| word.eq_ignore_ascii_case(name));
    words.next().is_some_and(|first| {
        among(&[b"SELECT", b"VALUES"], first)
            // INSERT and REPLACE have an INTO; without it REPLACE is a function.
            || among(&[b"WITH"], first) && !words.any(|word| among(&[b"INTO", b"UPDATE", b"DELETE"], word))
    })
}

/// Whether the text begins or ends a transaction: then the client does not count on an earlier one.
#[must_use]
pub fn text_bounds_transaction(sql: &[u8]) -> bool {
    let mut words = sql.split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let Some(first) = words.next() else { return false };
    let is = |names: &[&[u8]]| names.iter().any(|name| first.eq_ignore_ascii_case(name));
    // ROLLBACK TO goes back to a savepoint, and the transaction goes on.
    is(&[b"BEGIN", b"COMMIT", b"END"])
        || is(&[b"ROLLBACK"]) && !words.take(2).any(|word| word.eq_ignore_ascii_case(b"TO"))
}

/// Result of a run.
#[derive(Debug)]
pub enum Progress {
    Done(Outcome),
    /// Full messages of rows; more follow when these are sent.
    Batch {
        messages: Vec<u8>,
        /// The version that the rows were read from.
        read_seq: Option<u64>,
    },
    /// Another connection has the write lock, or too much is uncommitted. The statement was reset without
    /// effect, though earlier ones of the same text may be done; it runs again when resumed.
    NeedsLock {
        /// See [`Outcome::changed_from`], for the earlier statements.
        changed_from: Option<u64>,
    },
}

/// How far a connection's transaction in SQLite has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// None is open.
    #[default]
    None,
    /// It has read nothing.
    Begun,
    /// It has pinned a version.
    Reading,
    /// It has the write lock.
    Writing,
}

/// Result of a finished request, and the state of its connection.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The reply, if the client gets one.
    pub reply: Option<Reply>,
    /// The newest version that the request created.
    pub published: Option<u64>,
    /// The first version of the request that changes a page: a log entry carries it.
    pub changed_from: Option<u64>,
    /// The newest version that the request read.
    pub read_seq: Option<u64>,
    /// Whether the request read data, or ended a transaction that did, without a later change of its own.
    pub only_read: bool,
    /// Whether the connection has the write lock.
    pub holds_lock: bool,
    /// Whether the request has ended a transaction with the write lock. It may have begun another.
    pub released_lock: bool,
    pub stage: Stage,
    /// Whether the client has lost its transaction, and must still begin or end one.
    pub lost_transaction: bool,
    /// Whether the prepared statement probably writes.
    pub prepared_writes: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::{text_bounds_transaction, text_looks_like_write, text_only_reads};

    #[test]
    fn the_first_word_tells_where_a_transaction_begins_or_ends() {
        for sql in ["BEGIN IMMEDIATE", "commit", " End;", "ROLLBACK", "ROLLBACK TRANSACTION"] {
            assert!(text_bounds_transaction(sql.as_bytes()), "{sql}");
        }
        for sql in ["", "SELECT 1", "ROLLBACK TO x", "rollback transaction to savepoint x", "SAVEPOINT x"] {
            assert!(!text_bounds_transaction(sql.as_bytes()), "{sql}");
        }
    }

    #[test]
    fn a_query_is_known_by_its_words() {
        for sql in [
            "SELECT replace(a, 'b', 'c') FROM t; ",
            " with n(i) AS (VALUES(1)) select replace(i, 1, 2) FROM n",
            "VALUES(1)",
        ] {
            assert!(text_only_reads(sql.as_bytes()), "{sql}");
        }
        for sql in [
            "",
            "COMMIT",
            "PRAGMA optimize",
            "ANALYZE",
            "SELECT 1; ANALYZE",
            "WITH n(i) AS (VALUES(1)) INSERT INTO t SELECT i FROM n",
            "WITH n(i) AS (VALUES(1)) DELETE FROM t WHERE a IN n",
        ] {
            assert!(!text_only_reads(sql.as_bytes()), "{sql}");
        }
    }

    #[test]
    fn the_first_word_tells_writers_from_readers() {
        for sql in ["INSERT INTO t VALUES(1)", "  update t set a=1", "BEGIN IMMEDIATE", "begin\n exclusive"] {
            assert!(text_looks_like_write(sql.as_bytes()), "{sql}");
        }
        for sql in ["SELECT 1", "BEGIN", "BEGIN DEFERRED", "COMMIT", "", "inserted", "PRAGMA user_version=1"]
        {
            assert!(!text_looks_like_write(sql.as_bytes()), "{sql}");
        }
    }
}
