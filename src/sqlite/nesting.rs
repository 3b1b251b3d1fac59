//! Nesting depth of SQL: an estimate, from the text alone, of how deep SQLite recurses to compile it.
//!
//! SQLite expands common table expressions, views and generated columns into each other, and merges their
//! expressions, without a limit and without calling anything that could stop it. So the depth is measured before.
//!
//! An operator and a pair of parentheses count 1, a query counts [`QUERY`]. Of a list only the deepest item counts.
//! A definition adds the depth of the deepest one that it names. This is no parser: where the text alone does not
//! tell, the estimate is too high.

mod graph;
mod tables;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::BTreeSet;

use super::codes::{self, SqlError};
use crate::base::limits::{SQL_EXPRESSION_DEPTH_MAX, SQL_NESTING_MAX};
use crate::base::memory;
use graph::{Definition, chained_depths};
use tokens::{Name, Token, Tokens};

/// The depth of one SELECT or VALUES.
const QUERY: usize = 8;

/// The most depth that one byte of a text can add.
const DEPTH_PER_BYTE: usize = 2;

/// The depth of its parentheses up to which SQLite can parse a text and free it again. That takes less stack than
/// compiling.
const PARSED_MAX: usize = 4 * SQL_NESTING_MAX;

/// The most memory that the graph takes for one token.
const GRAPH_BYTES_PER_TOKEN: usize = 64;

/// The most views that a connection remembers though they are not stored any more.
const FORMER_VIEWS_MAX: usize = 1000;

/// Keywords that add a level to an expression, or join it to another one.
const OPERATORS: &[&str] = &[
    "AND", "BETWEEN", "CASE", "COLLATE", "GLOB", "IN", "IS", "ISNULL", "LIKE", "MATCH", "NOT", "NOTNULL",
    "ON", "OR", "REGEXP",
];

/// SQL that SQLite must not compile.
#[derive(Debug)]
pub(super) struct TooDeep {
    pub(super) error: SqlError,
    /// SQLite may still read it as a part of the schema.
    pub(super) is_parsable: bool,
}

impl TooDeep {
    fn new(subject: &str, depth: usize, is_parsable: bool) -> Self {
        let text = format!(
            "{subject} is nested too deeply: a depth of at most {SQL_NESTING_MAX} expected, found {depth} in its \
             subqueries, common table expressions, views or generated columns"
        );
        Self { error: SqlError::new(codes::TOOBIG, text), is_parsable }
    }
}

impl From<SqlError> for TooDeep {
    /// The depth could not be measured.
    fn from(error: SqlError) -> Self {
        Self { error, is_parsable: false }
    }
}

/// What a DROP statement removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dropped {
    Table,
    /// A view, a trigger or an index.
    Other,
}

/// Whether the first statement of `sql` begins with this keyword.
pub(super) fn begins_with(sql: &[u8], keyword: &str) -> bool {
    Tokens::new(sql).accept(&[keyword])
}

/// What the first statement of `sql` drops, if anything.
pub(super) fn dropped(sql: &[u8]) -> Option<Dropped> {
    let mut tokens = Tokens::new(sql);
    tokens.accept(&["DROP"]).then(|| if tokens.accept(&["TABLE"]) { Dropped::Table } else { Dropped::Other })
}

/// Whether the first statement of `sql` creates a view.
pub(super) fn is_view(sql: &[u8]) -> bool {
    created(sql, "VIEW").is_some()
}

/// Checks the first statement of `sql`, without the views and tables that it uses. `subject` names it in the error.
pub(super) fn check(sql: &[u8], subject: impl FnOnce() -> String) -> Result<(), TooDeep> {
    if sql.len() <= SQL_NESTING_MAX / DEPTH_PER_BYTE {
        return Ok(());
    }
    let sum = Scan::of(sql, false);
    if sum.written.saturating_add(sum.defined) <= SQL_NESTING_MAX {
        return Ok(());
    }
    match if sum.written > SQL_NESTING_MAX { sum.written } else { depth(sql, sum.tokens)? } {
        ..=SQL_NESTING_MAX => Ok(()),
        depth => Err(TooDeep::new(&subject(), depth, sum.written <= PARSED_MAX)),
    }
}

/// The depth of the first statement of `sql`, which has at most so many tokens.
fn depth(sql: &[u8], tokens: usize) -> Result<usize, SqlError> {
    if !memory::has_room(tokens.saturating_mul(GRAPH_BYTES_PER_TOKEN)) {
        return Err(SqlError::new(codes::NOMEM, "out of memory"));
    }
    let scan = Scan::of(sql, true);
    let chained = chained_depths(&scan.definitions.unwrap_or_default()).into_iter().max();
    Ok(scan.written.saturating_add(chained.unwrap_or(0)))
}

/// The views of one database.
#[derive(Debug, Default)]
pub(super) struct Views {
    definitions: Vec<Definition>,
    /// The name of each, as it is written.
    names: Vec<String>,
}

impl Views {
    /// Adds a statement of the schema, if it creates a view.
    pub(super) fn add(&mut self, sql: &[u8]) -> Result<(), SqlError> {
        let Some(mut tokens) = created(sql, "VIEW") else { return Ok(()) };
        let depth = depth(sql, sql.len())?;
        // The last word before the columns or the query. Others are IF NOT EXISTS, and the name of a database.
        let head = tokens.by_ref().take_while(|token| *token != Token::Symbol(b'(') && !token.is(&["AS"]));
        let name = words(head).last().unwrap_or_default();
        let mut mentions: Vec<Name> = tables::named(tokens).map(Name::of).collect();
        mentions.sort_unstable();
        mentions.dedup();
        self.definitions.push(Definition { names: vec![Name::of(name)], depth, mentions });
        self.names.push(String::from_utf8_lossy(name).into_owned());
        Ok(())
    }

    /// Adds the views that are `stored` now, which are checked, to those that were stored earlier. Returns whether all
    /// of them together are within the limit, and not too many to keep.
    pub(super) fn merge(&mut self, stored: Self) -> bool {
        let earlier = std::mem::replace(self, stored);
        let kept: BTreeSet<&Definition> = self.definitions.iter().collect();
        let all = earlier.definitions.into_iter().zip(earlier.names);
        let gone: Vec<_> = all.filter(|(definition, _)| !kept.contains(definition)).collect();
        let count = gone.len();
        for (definition, name) in gone {
            self.definitions.push(definition);
            self.names.push(name);
        }
        count == 0 || (count <= FORMER_VIEWS_MAX && self.check().is_ok())
    }

    /// Checks each view together with those that it reads. The error names the shallowest one that is too deep:
    /// without that one, the chain is cut where it has to be.
    pub(super) fn check(&self) -> Result<(), TooDeep> {
        let depths = chained_depths(&self.definitions).into_iter().zip(&self.names);
        match depths.filter(|(depth, _)| *depth > SQL_NESTING_MAX).min() {
            Some((depth, name)) => Err(TooDeep::new(&format!("view {name}"), depth, true)),
            None => Ok(()),
        }
    }
}

fn words<'a>(tokens: impl Iterator<Item = Token<'a>>) -> impl Iterator<Item = &'a [u8]> {
    tokens.filter_map(|token| if let Token::Word(word) = token { Some(word) } else { None })
}

/// The tokens behind `CREATE kind`, if `sql` begins like that.
fn created<'a>(sql: &'a [u8], kind: &str) -> Option<Tokens<'a>> {
    let mut tokens = Tokens::new(sql);
    while tokens.accept(&["EXPLAIN", "QUERY", "PLAN"]) {}
    if !tokens.accept(&["CREATE"]) {
        return None;
    }
    tokens.accept(&["TEMP", "TEMPORARY"]);
    tokens.accept(&[kind]).then_some(tokens)
}

/// One pass over a statement.
#[derive(Debug, Default)]
struct Scan<'a> {
    /// The innermost open parentheses, or the statement itself.
    group: Group<'a>,
    outer: Vec<Group<'a>>,
    /// The depth of the statement as it is written, without following names.
    written: usize,
    /// The depths of all its definitions together.
    defined: usize,
    tokens: usize,
    /// The definitions, if they are kept.
    definitions: Option<Vec<Definition>>,
}

/// The text between two parentheses.
#[derive(Debug, Default)]
struct Group<'a> {
    /// Operators of the current item of a list, and of the item with the most.
    operators: usize,
    operators_max: usize,
    /// The arms of a CASE stand side by side: operators since the current one began, and of the largest one.
    arm: Option<usize>,
    arm_max: usize,
    /// ON CONFLICT clauses, which SQLite chains.
    upserts: usize,
    is_query: bool,
    /// The deepest group within it that has no query.
    expression: usize,
    /// The two deepest with a query: SQLite puts the result of a subquery in FROM into another subquery.
    queries: [usize; 2],
    /// The first word of the current item, which names a column, and the last one, which names a common table
    /// expression.
    first: Option<&'a [u8]>,
    last: &'a [u8],
    /// Both, behind AS: parentheses that follow are a definition.
    defines: Option<[&'a [u8]; 2]>,
    is_definition: bool,
    /// The innermost definition that it is part of.
    definition: Option<usize>,
}

impl Group<'_> {
    /// WHEN, THEN or ELSE begins an arm. The one before it counts alone, unless it has another CASE.
    fn begin_arm(&mut self) {
        if let Some(began) = self.arm {
            self.arm_max = self.arm_max.max(self.operators.saturating_sub(began));
            self.operators = began;
        }
        self.arm = Some(self.operators);
    }

    fn depth(&self) -> usize {
        // SQLite refuses a deeper expression. More operators stand side by side.
        let operators = self.operators.max(self.operators_max).saturating_add(self.arm_max);
        let operators = operators.min(SQL_EXPRESSION_DEPTH_MAX.into());
        let own = 1 + operators + if self.is_query { QUERY } else { 0 };
        [self.upserts, self.expression].into_iter().chain(self.queries).fold(own, usize::saturating_add)
    }
}

impl<'a> Scan<'a> {
    fn of(sql: &'a [u8], keeps_definitions: bool) -> Self {
        let mut scan = Self { definitions: keeps_definitions.then(Vec::new), ..Self::default() };
        let (is_trigger, mut tokens) = (created(sql, "TRIGGER").is_some(), Tokens::new(sql));
        while let Some(token) = tokens.next().filter(|_| scan.outer.len() <= PARSED_MAX) {
            scan.tokens += 1;
            let defines = scan.group.defines.take();
            match token {
                Token::Symbol(b';') if is_trigger && !tokens.accept(&["END"]) => scan.end_statement(),
                Token::Symbol(b';') => break,
                Token::Symbol(b'(') => scan.open(defines),
                Token::Symbol(b')') => scan.close(),
                Token::Symbol(b',') => {
                    scan.group.operators_max = scan.group.operators_max.max(scan.group.operators);
                    (scan.group.operators, scan.group.first, scan.group.arm) = (0, None, None);
                }
                Token::Symbol(b'.') => {}
                Token::Symbol(_) => scan.group.operators += 1,
                Token::Word(word) => scan.word(word, defines),
            }
        }
        scan.end_statement();
        scan
    }

    fn word(&mut self, word: &'a [u8], defines: Option<[&'a [u8]; 2]>) {
        let (token, group) = (Token::Word(word), &mut self.group);
        let first = *group.first.get_or_insert(word);
        group.operators += usize::from(token.is(OPERATORS));
        if token.is(&["WHEN", "THEN", "ELSE"]) {
            group.begin_arm();
        } else if token.is(&["CASE", "END"]) {
            group.arm = None;
        }
        group.upserts += usize::from(token.is(&["CONFLICT"]));
        group.is_query |= token.is(&["SELECT", "VALUES"]);
        if token.is(&["AS"]) {
            group.defines = Some([first, group.last]);
        } else if token.is(&["NOT", "MATERIALIZED"]) {
            group.defines = defines;
        }
        group.last = word;
        if let Some(definition) = self.definition() {
            definition.mentions.push(Name::of(word));
        }
    }

    fn definition(&mut self) -> Option<&mut Definition> {
        self.definitions.as_mut()?.get_mut(self.group.definition?)
    }

    fn open(&mut self, defines: Option<[&[u8]; 2]>) {
        let mut definition = self.group.definition;
        if let (Some(names), Some(definitions)) = (defines, &mut self.definitions) {
            definition = Some(definitions.len());
            definitions.push(Definition { names: names.map(Name::of).into(), ..Definition::default() });
        }
        let inner = Group { is_definition: defines.is_some(), definition, ..Group::default() };
        self.outer.push(std::mem::replace(&mut self.group, inner));
    }

    fn close(&mut self) {
        let Some(mut outer) = self.outer.pop() else { return };
        let depth = self.group.depth();
        if self.group.is_definition {
            self.defined = self.defined.saturating_add(depth);
            self.definition().into_iter().for_each(|definition| definition.depth = depth);
        }
        if self.group.is_query || self.group.queries != [0, 0] {
            let [deepest, second] = outer.queries;
            outer.queries = [deepest.max(depth), second.max(deepest.min(depth))];
        } else {
            outer.expression = outer.expression.max(depth);
        }
        self.group = outer;
    }

    /// Ends the statement, or one of a trigger.
    fn end_statement(&mut self) {
        while !self.outer.is_empty() {
            self.close();
        }
        self.written = self.written.max(std::mem::take(&mut self.group).depth());
    }
}
