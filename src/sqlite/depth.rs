//! Depth bound: how many levels SQLite can recurse for a text, derived from the length of the text.
//!
//! SQLite expands common table expressions, views and generated columns into each other, and builds and frees parse
//! trees, without a limit and without a callback. Each level takes at least one keyword, operator or parenthesis, so
//! their number is a bound, whatever the grammar. Names, values and comments add no level, however long they are.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::collections::BTreeSet;
use std::ffi::c_int;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Add;

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::memo::Memo;
use crate::base::limits::COMMON_TABLES_MAX;
use crate::base::sql_tokens::{Token, Tokens};

/// Up to this length, a statement's byte count is used as the bound, without counting tokens.
const SHORT_BYTES: usize = 256;

/// Dropped views may add this many levels to the bound before it is worth rereading the schema.
const FORMER_LEVELS: u64 = 2000;

/// An upper bound for levels of recursion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Depth {
    /// The bound if each part of the text is on the stack at most once.
    pub(super) linear: u64,
    /// The bound if each query also adds a copy of a correlated common table expression. At least `linear`.
    pub(super) worst: u64,
}

impl Depth {
    pub(super) const fn linear(levels: u64) -> Self {
        Self { linear: levels, worst: levels }
    }

    /// The bound for the first statement of `sql`, without the views and tables that it uses.
    ///
    /// # Errors
    /// The statement has more than [`COMMON_TABLES_MAX`] common table expressions.
    pub(super) fn of(sql: &[u8]) -> Result<Self, SqlError> {
        let depth = if sql.len() <= SHORT_BYTES { Self::linear(sql.len() as u64) } else { Self::count(sql) };
        if depth.linear > COMMON_TABLES_MAX as u64 && common_tables(sql) > COMMON_TABLES_MAX {
            let text = format!("the statement has more than {COMMON_TABLES_MAX} common table expressions");
            return Err(SqlError::new(codes::TOOBIG, text));
        }
        Ok(depth)
    }

    fn count(sql: &[u8]) -> Self {
        let mut linear = 0_u64;
        let mut queries = 0_u64;
        let mut has_with = false;
        for (before, token) in first_statement(sql) {
            match (before, token) {
                // A further row of VALUES is no deeper than the one before.
                ([Token::Symbol(b')'), Token::Symbol(b',')], Token::Symbol(b'(')) => {}
                (_, Token::Symbol(b',' | b')' | b'.' | b';')) => {}
                (_, Token::Symbol(_)) => linear += 1,
                (_, Token::Word(word)) if is_keyword(word) && !token.is(&["NULL"]) => {
                    linear += 1;
                    queries += u64::from(token.is(&["SELECT"]));
                    has_with |= token.is(&["WITH"]);
                }
                (_, Token::Word(_)) => {}
            }
        }
        Self { linear, worst: if has_with { linear.saturating_mul(queries.max(1)) } else { linear } }
    }

    fn max(self, other: Self) -> Self {
        Self { linear: self.linear.max(other.linear), worst: self.worst.max(other.worst) }
    }

    pub(super) fn is_within(self, other: Self) -> bool {
        self.linear <= other.linear && self.worst <= other.worst
    }
}

impl Add for Depth {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            linear: self.linear.saturating_add(other.linear),
            worst: self.worst.saturating_add(other.worst),
        }
    }
}

/// The depth bound of all definitions that a connection has read.
///
/// SQLite does not report when it forgets a definition, and keeps those whose rows are deleted. So none is subtracted.
#[derive(Debug, Default)]
pub(super) struct SchemaDepth {
    /// Views can read each other, so they add up.
    views: Depth,
    /// The hashes of their texts: SQLite reads them again after each change of the schema.
    counted: BTreeSet<u64>,
    /// Triggers nest too, but the authorizer checks the stack before each one.
    largest_trigger: Depth,
    /// Generated columns only read columns of their own table.
    largest_other: Depth,
    /// The levels of the largest definition of any kind.
    largest: u64,
}

impl SchemaDepth {
    /// Adds the statement in a row of a schema table.
    pub(super) fn add(&mut self, sql: &[u8]) {
        // Every new connection reads the same definitions, and counting their tokens would take an eighth of its time.
        static KNOWN: Memo<(Definition, Depth)> = Memo::new();
        let (definition, depth) = KNOWN.get(sql, |sql| (Definition::of(sql), Depth::count(sql)));
        self.largest = self.largest.max(depth.linear);
        match definition {
            Definition::View { hash } => {
                if self.counted.insert(hash) {
                    self.views = self.views + depth;
                }
            }
            Definition::Trigger => self.largest_trigger = self.largest_trigger.max(depth),
            Definition::Other => self.largest_other = self.largest_other.max(depth),
        }
    }

    /// The levels that the schema can add to a statement.
    pub(super) fn to_compile(&self) -> Depth {
        self.views + self.largest_trigger + self.largest_other
    }

    /// The levels that SQLite needs to free the schema.
    pub(super) fn to_free(&self) -> Depth {
        Depth::linear(self.largest)
    }

    /// Whether the bound has grown so much since it was `earlier` that it may be mostly for dropped views.
    pub(super) fn has_outgrown(&self, earlier: Depth) -> bool {
        self.views.linear > earlier.linear.saturating_mul(2).saturating_add(FORMER_LEVELS)
    }
}

/// What a row of a schema table creates.
#[derive(Clone, Copy)]
enum Definition {
    View { hash: u64 },
    Trigger,
    Other,
}

impl Definition {
    fn of(sql: &[u8]) -> Self {
        if creates(sql, "VIEW") {
            Self::View { hash: BuildHasherDefault::<DefaultHasher>::new().hash_one(sql) }
        } else if creates(sql, "TRIGGER") {
            Self::Trigger
        } else {
            Self::Other
        }
    }
}

/// The tokens of the first statement of `sql`, each with the two before it.
fn first_statement(sql: &[u8]) -> impl Iterator<Item = ([Token<'_>; 2], Token<'_>)> {
    let is_trigger = creates(sql, "TRIGGER");
    Tokens::new(sql).scan([Token::Symbol(b' '); 2], move |last, token| {
        let before = std::mem::replace(last, [last[1], token]);
        let ends_trigger = || before[0] == Token::Symbol(b';') && before[1].is(&["END"]);
        let is_end = token == Token::Symbol(b';') && (!is_trigger || ends_trigger());
        (!is_end).then_some((before, token))
    })
}

/// The number of common table expressions that the first statement of `sql` defines.
fn common_tables(sql: &[u8]) -> usize {
    let begins_one = |(before, token): &([Token<'_>; 2], Token<'_>)| {
        before[1] == Token::Symbol(b'(')
            && before[0].is(&["AS", "MATERIALIZED"])
            && token.is(&["SELECT", "VALUES", "WITH"])
    };
    first_statement(sql).filter(begins_one).count()
}

/// Whether the first statement of `sql` creates an object of this kind.
fn creates(sql: &[u8], kind: &str) -> bool {
    let mut tokens = Tokens::new(sql);
    while tokens.accept(&["EXPLAIN", "QUERY", "PLAN"]) {}
    tokens.accept(&["CREATE"]) && {
        tokens.accept(&["TEMP", "TEMPORARY"]);
        tokens.accept(&[kind])
    }
}

/// Whether the SQLite in use has this keyword.
fn is_keyword(word: &[u8]) -> bool {
    // SAFETY: reads this many bytes and a constant table; allowed at any time.
    c_int::try_from(word.len())
        .is_ok_and(|length| unsafe { ffi::sqlite3_keyword_check(word.as_ptr().cast(), length) } != 0)
}

#[cfg(test)]
mod tests {
    use super::{COMMON_TABLES_MAX, Depth, SchemaDepth, common_tables};

    fn levels(sql: &str) -> u64 {
        Depth::count(sql.as_bytes()).linear
    }

    #[test]
    fn keywords_operators_and_parentheses_count_but_names_values_and_rows_do_not() {
        assert_eq!(levels("SELECT 1 BETWEEN 1 AND NOT f(a.b + ?1)"), 6);
        assert_eq!(levels("SELECT 'NOT (', \"NOT\", [(], `(`, x'00', $a((), 1.5 /* ( */ -- ("), 1);
        assert_eq!(levels(&format!("VALUES{}(1, NULL)", "(1, 'a'), ".repeat(1000))), 2);
        assert_eq!(levels("SELECT ((1), ((1), ((1), 2)))"), 5);
    }

    #[test]
    fn only_the_first_statement_counts_with_all_of_a_trigger() {
        assert_eq!(levels(";; SELECT -1; SELECT - - -1"), 2);
        assert_eq!(levels("SELECT trigger; SELECT 1"), 2);
        let trigger = "TRIGGER g INSERT ON t BEGIN SELECT CASE WHEN 1 THEN 1 END; SELECT -1; END; SELECT 1";
        assert_eq!(levels(&format!("CREATE {trigger}")), 13);
        assert_eq!(levels(&format!("EXPLAIN CREATE TEMP {trigger}")), 15);
    }

    #[test]
    fn only_definitions_of_common_tables_count_towards_their_limit() {
        let three = "WITH a AS (VALUES(1)), b AS NOT MATERIALIZED (WITH c(x) AS (SELECT (SELECT 1)) SELECT 1) \
                     SELECT 'AS (SELECT', sum(1) OVER w WINDOW w AS (ORDER BY 1); WITH d AS (SELECT 1) SELECT 1";
        assert_eq!(common_tables(three.as_bytes()), 3);
        let with = |count| format!("WITH {} SELECT 1", vec!["a AS (SELECT 1)"; count].join(","));
        assert!(Depth::of(with(COMMON_TABLES_MAX).as_bytes()).is_ok());
        assert!(Depth::of(with(COMMON_TABLES_MAX + 1).as_bytes()).is_err());
    }

    #[test]
    fn each_view_counts_once_and_of_tables_and_triggers_the_largest() {
        let mut schema = SchemaDepth::default();
        for name in ["a", "b", "a"] {
            schema.add(format!("CREATE VIEW {name} AS SELECT 1").as_bytes());
            schema.add(format!("CREATE TABLE t{name}(c)").as_bytes());
            schema.add(format!("CREATE TRIGGER g{name} INSERT ON t BEGIN SELECT 1; END").as_bytes());
        }
        assert_eq!((schema.to_compile(), schema.to_free()), (Depth::linear(2 * 4 + 3 + 7), Depth::linear(7)));
    }
}
