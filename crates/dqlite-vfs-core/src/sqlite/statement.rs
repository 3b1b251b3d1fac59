//! Predicts whether a statement that SQLite classifies as a write will request the write lock of a database
//! that it opens. A wrong prediction costs a wait or a round trip, but changes no result.

use std::hash::{DefaultHasher, Hasher};

use dqlite_wire::sql_tokens::{Token, Tokens};

use crate::base::program::{Intent, StatementKey};

/// How many tokens are examined: a statement may have megabytes of values.
const TOKENS_MAX: usize = 512;

pub fn begins_transaction(text: &[u8]) -> bool {
    Tokens::new(text).accept(&["BEGIN"])
}

pub fn is_vacuum_into(text: &[u8]) -> bool {
    let mut tokens = Tokens::new(text);
    tokens.accept(&["VACUUM"]) && tokens.take(TOKENS_MAX).any(|token| token.is(&["INTO"]))
}

/// `None` if it writes only the temporary database.
pub fn intent(text: &[u8], is_autocommit: bool) -> Option<Intent> {
    let mut tokens = Tokens::new(text);
    let first = tokens.next().unwrap_or(Token::Symbol(b';'));
    if first.is(&["CREATE"]) && tokens.accept(&["TEMP", "TEMPORARY"]) {
        return None;
    }
    // Skip the FROM of a DELETE, which names the target rather than a table to read.
    tokens.accept(&["FROM"]);
    let has = |words| tokens.clone().take(TOKENS_MAX).any(|token| token.is(words));
    let changes_rows = first.is(&["INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"]);
    Some(if first.is(&["VACUUM"]) && is_vacuum_into(text) {
        Intent::Read
    } else if !is_autocommit || first.is(&["BEGIN"]) {
        // Had it begun as a read, a later write of the transaction could be refused.
        Intent::Write { is_single: false }
    } else if (first.is(&["PRAGMA"]) || has(&["SELECT", "FROM", "EXISTS"]))
        && !(changes_rows && calls_changes(text))
    {
        Intent::MayWrite(StatementKey { hash: hash_head(text), writes_again: changes_rows })
    } else {
        Intent::Write { is_single: true }
    })
}

/// Whether a statement calls `changes()`. It must not be restarted after a conflict, since that resets the count.
fn calls_changes(text: &[u8]) -> bool {
    let mut last = [Token::Symbol(b';'); 2];
    Tokens::new(text).any(|token| {
        let [name, bracket] = last;
        last = [bracket, token];
        // SQLite takes `changes(*)` too.
        name.unquoted().is(&["changes"]) && matches!(last, [Token::Symbol(b'('), Token::Symbol(b')' | b'*')])
    })
}

/// Hashes the words up to the statement's target.
fn hash_head(text: &[u8]) -> u64 {
    let ends = |token: &Token<'_>| token.is(&["SET", "VALUES", "SELECT", "WHERE"]);
    let mut hasher = DefaultHasher::new();
    for token in Tokens::new(text).take(TOKENS_MAX).take_while(|token| !ends(token)) {
        if let Token::Word(word) = token {
            hasher.write(word);
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::{Intent, begins_transaction, intent};

    fn alone(text: &str) -> Option<Intent> {
        intent(text.as_bytes(), true)
    }

    #[test]
    fn only_statements_that_can_read_without_writing_are_uncertain() {
        for text in [
            "/* BEGIN */ insert into t(begin_date) values('select')",
            "DELETE FROM t",
            "CREATE TABLE temp(a)",
            "",
        ] {
            assert_eq!(alone(text), Some(Intent::Write { is_single: true }), "{text}");
            assert!(!begins_transaction(text.as_bytes()));
        }
        for text in [
            "DROP TABLE IF EXISTS t",
            "UPDATE a SET b = c FROM d",
            "PRAGMA wal_checkpoint",
            "CREATE TABLE a AS SELECT 1",
        ] {
            assert!(matches!(alone(text), Some(Intent::MayWrite(_))), "{text}");
            assert_eq!(intent(text.as_bytes(), false), Some(Intent::Write { is_single: false }));
        }
        assert_eq!(alone("-- note\n begin immediate"), Some(Intent::Write { is_single: false }));
        assert_eq!(alone("create\n temporary view x AS SELECT 1"), None);
        assert_eq!(intent(b"VACUUM main INTO ?", false), Some(Intent::Read));
    }

    #[test]
    fn a_write_that_calls_changes_is_never_restarted() {
        let late = format!("INSERT INTO t SELECT {} changes()", "a, ".repeat(1000));
        for text in ["INSERT INTO t SELECT changes()", "UPDATE t SET a = (SELECT \"CHANGES\" /**/ ())", &late]
        {
            assert_eq!(alone(text), Some(Intent::Write { is_single: true }), "{text}");
        }
        for text in [
            "INSERT INTO changes(a) SELECT changes FROM t",
            "INSERT INTO t SELECT 'changes()', total_changes()",
        ] {
            assert!(matches!(alone(text), Some(Intent::MayWrite(_))), "{text}");
        }
    }

    #[test]
    fn a_key_depends_on_the_target_and_not_on_values() {
        assert_eq!(alone("INSERT INTO a SELECT 'x'"), alone("INSERT INTO a SELECT 'y'"));
        assert_ne!(alone("INSERT INTO a SELECT 'x'"), alone("INSERT INTO report.a SELECT 'x'"));
    }
}
