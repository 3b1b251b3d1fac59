//! The words of a query that may name a table or a view. A column often has the name of a view, and is no read of it.

use super::tokens::Token;

/// Reserved words that end a FROM clause, or begin a query within it.
const OTHER_CLAUSES: &[&str] = &["SELECT", "VALUES", "WHERE", "GROUP", "HAVING", "ORDER", "LIMIT"];

/// All words that stand where a table can, and a few more within FROM clauses.
pub(super) fn named<'a>(tokens: impl Iterator<Item = Token<'a>>) -> impl Iterator<Item = &'a [u8]> {
    // Whether this is a FROM clause; the same for each open parenthesis around it.
    let (mut is_from, mut outer) = (false, Vec::new());
    // Whether a table may stand here, and whether the last token was such a word.
    let (mut is_place, mut was_table) = (false, false);
    tokens.filter_map(move |token| {
        let is_keyword = token.is(&["FROM", "JOIN"]);
        match token {
            Token::Symbol(b'(') => outer.push(is_from),
            Token::Symbol(b')') => is_from = outer.pop().unwrap_or(is_from),
            _ => is_from = is_keyword || (is_from && !token.is(OTHER_CLAUSES)),
        }
        let found = if let Token::Word(word) = token { is_place.then_some(word) } else { None };
        is_place = match token {
            Token::Symbol(b'(' | b',') => is_from,
            Token::Symbol(b'.') => was_table,
            _ => is_keyword || token.is(&["IN"]),
        };
        was_table = found.is_some();
        found
    })
}
