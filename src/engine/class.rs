//! Classification of a client's SQL text by its tokens, once per text: all that the node assumes before SQLite has
//! compiled it.
//!
//! A class only decides where a statement waits and runs. SQLite has the last word on what the statement does.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::wait::WaitPragma;
use crate::base::sql_tokens::{Token, Tokens};
use crate::codec::client::OwnedParams;

/// How many bytes of an SQL text are scanned, and how many bytes of its parameters are hashed.
pub(super) const SCANNED_BYTES: usize = 16 << 10;

/// A text with more statements than this is classified as long-running.
const STATEMENTS_MAX: usize = 8;

const CHANGES_ROWS: &[&str] = &["INSERT", "UPDATE", "DELETE", "REPLACE"];
const CHANGES_TABLES: &[&str] = &["CREATE", "DROP", "ALTER", "VACUUM", "REINDEX"];
const QUERIES: &[&str] = &["SELECT", "VALUES"];

/// What a text is expected to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatementClass {
    /// The first statement needs the write lock.
    pub writes: bool,
    /// The first statement begins or ends a transaction.
    pub bounds: bool,
    /// The text may have several statements.
    pub is_script: bool,
    /// The text is a single query.
    pub is_query: bool,
    /// The text counts as long-running, however fast its earlier runs were.
    pub is_long: bool,
    pub fingerprint: Fingerprint,
    /// The first statement is `PRAGMA dqlite_wait`.
    pub wait: Option<WaitPragma>,
}

/// Identifies a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// A hash of the text without literals and comments.
    shape: u64,
    /// A hash of the whole text, with the parameters once they are known.
    exact: u64,
}

impl Fingerprint {
    #[must_use]
    pub fn with_params(self, params: &OwnedParams) -> Self {
        let bytes = params.encoded();
        Self { exact: hash((self.exact, bytes.get(..SCANNED_BYTES).unwrap_or(bytes))), ..self }
    }

    pub fn exact(self) -> u64 {
        self.exact
    }

    pub fn shape(self) -> u64 {
        self.shape
    }

    /// Whether both statements are equal apart from literals, parameters and comments.
    pub fn has_shape_of(self, other: Self) -> bool {
        self.shape == other.shape
    }
}

impl StatementClass {
    /// Whether the text does nothing but begin or end a transaction.
    pub fn only_bounds(self) -> bool {
        self.bounds && !self.is_script
    }

    pub fn of_text(sql: &[u8]) -> Self {
        let (text, is_cut) = sql.get(..SCANNED_BYTES).map_or((sql, false), |text| (text, true));
        let mut tokens = Tokens::new(text);
        let (statements, shape) = count_and_shape(tokens.clone());
        let verb = verb(&mut tokens);
        let is = |words: &[&str]| verb.is_some_and(|verb| verb.is(words));
        let mut next_words = tokens.take_while(|token| *token != Token::Symbol(b';')).take(2);
        let takes_lock = is(&["BEGIN"]) && next_words.any(|word| word.is(&["IMMEDIATE", "EXCLUSIVE"]));
        // ROLLBACK TO goes back to a savepoint, and the transaction continues.
        let rolls_back = is(&["ROLLBACK"]) && !next_words.any(|word| word.is(&["TO"]));
        Self {
            writes: is(CHANGES_ROWS) || is(CHANGES_TABLES) || takes_lock,
            bounds: is(&["BEGIN", "COMMIT", "END"]) || rolls_back,
            is_script: statements > 1 || is_cut,
            is_query: is(QUERIES) && statements == 1 && !is_cut,
            is_long: is(CHANGES_TABLES) || is(&["ANALYZE"]) || statements > STATEMENTS_MAX || is_cut,
            fingerprint: Fingerprint { shape, exact: hash(text) },
            wait: if is(&["PRAGMA"]) { WaitPragma::parse(text).map(|(pragma, _)| pragma) } else { None },
        }
    }
}

/// Consumes the tokens up to the keyword that says what the first statement does, and returns that keyword.
fn verb<'a>(tokens: &mut Tokens<'a>) -> Option<Token<'a>> {
    let first = tokens.next()?;
    if !first.is(&["WITH"]) {
        return Some(first);
    }
    // The verb follows the closing parenthesis of the last common table expression.
    let mut depth = 0_usize;
    let mut has_closed = false;
    tokens.find(|token| {
        let is_verb = has_closed && depth == 0 && (token.is(CHANGES_ROWS) || token.is(QUERIES));
        has_closed = *token == Token::Symbol(b')');
        depth = (depth + usize::from(*token == Token::Symbol(b'('))).saturating_sub(has_closed.into());
        is_verb
    })
}

/// The number of statements, and a hash of all tokens but strings.
fn count_and_shape(tokens: Tokens<'_>) -> (usize, u64) {
    let mut statements = 0;
    let mut is_between = true;
    let mut shape = DefaultHasher::new();
    for token in tokens {
        let was_between = std::mem::replace(&mut is_between, token == Token::Symbol(b';'));
        statements += usize::from(was_between && !is_between);
        if let Token::Word(word) = token
            && !word.starts_with(b"'")
        {
            shape.write(word);
        }
    }
    (statements, shape.finish())
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::StatementClass;

    #[track_caller]
    fn check(property: fn(StatementClass) -> bool, with: &[&str], without: &[&str]) {
        let comments = ["", "-- Update candidates\n", "/* DELETE /users/:id; SELECT */ ", "/* BEGIN */ ; "];
        for (texts, expected) in [(with, true), (without, false)] {
            for sql in texts.iter().flat_map(|sql| comments.map(|comment| format!("{comment}{sql}"))) {
                assert_eq!(property(StatementClass::of_text(sql.as_bytes())), expected, "{sql}");
            }
        }
    }

    #[test]
    fn the_verb_tells_writers_from_readers() {
        let writers = [
            "INSERT INTO t VALUES(1)",
            "  update t set a=1",
            "BEGIN IMMEDIATE",
            "begin /* now */ exclusive",
            "WITH n(i) AS (VALUES(1)), m AS (SELECT (2)) INSERT INTO t SELECT i FROM n",
        ];
        let others = [
            "SELECT 1",
            "BEGIN",
            "BEGIN DEFERRED",
            "BEGIN -- IMMEDIATE",
            "COMMIT",
            "",
            "inserted",
            "PRAGMA user_version=1",
            "WITH replace AS (SELECT 1) SELECT 'DELETE' FROM replace",
        ];
        check(|class| class.writes, &writers, &others);
    }

    #[test]
    fn savepoints_neither_begin_nor_end_a_transaction() {
        check(
            |class| class.bounds,
            &["BEGIN IMMEDIATE", "commit", " End;", "ROLLBACK", "ROLLBACK TRANSACTION", "ROLLBACK -- to x"],
            &["", "SELECT 1", "ROLLBACK TO x", "rollback transaction to savepoint x", "SAVEPOINT x"],
        );
    }

    #[test]
    fn a_query_is_a_single_statement_that_only_reads() {
        let queries = [
            "SELECT replace(a, 'b', ';') FROM t; -- done",
            " with n(i) AS (VALUES(1)) select replace(i, 1, 2) AS \"update\" FROM n",
            "VALUES(1)",
        ];
        let others = [
            "",
            "COMMIT",
            "PRAGMA optimize",
            "ANALYZE",
            "SELECT 1; ANALYZE",
            "WITH n(i) AS (VALUES(1)) DELETE FROM t WHERE a IN n",
        ];
        check(|class| class.is_query, &queries, &others);
    }

    #[test]
    fn schema_changes_and_long_scripts_take_long() {
        check(
            |class| class.is_long,
            &["VACUUM", "create index i ON t(a)", &"SELECT 1;".repeat(9), &" ".repeat(20_000)],
            &["SELECT ';;;;;;;;;;'", "SELECT 1; SELECT 2", "BEGIN", ""],
        );
    }

    #[test]
    fn literals_and_comments_do_not_change_the_shape_but_names_do() {
        let of = |sql: &str| StatementClass::of_text(sql.as_bytes()).fingerprint;
        let query = of("SELECT a FROM t1 WHERE id = 17 AND b = 'x'");
        let alike = of("/* it's 7 */ SELECT a FROM t1 WHERE id = 4 AND b = 'it''s 5'");
        assert!(query.has_shape_of(alike) && query.exact() != alike.exact());
        assert!(!query.has_shape_of(of("SELECT a FROM t2 WHERE id = 17 AND b = 'x'")));
    }
}
