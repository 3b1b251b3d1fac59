//! The normal form of an SQL text: without values and comments, on one line, and of limited length.

mod lists;

use crate::base::controls_display;
use crate::base::sql_tokens::{Lexeme, Token, Tokens};
use crate::engine::class::SCANNED_BYTES;

/// Maximum length of a normal form, not counting the " ..." that marks a truncation.
pub const TEXT_BYTES_MAX: usize = 2048;

const CUT: &str = " ...";
const MORE: &str = ", ...";

/// Keywords that no expression follows, so that a double-quoted word after them is a name.
const BEFORE_NAME: &[&str] =
    &["FROM", "JOIN", "INTO", "UPDATE", "SET", "AS", "TABLE", "INDEX", "VIEW", "EXISTS"];

const NOTHING: Token<'_> = Token::Symbol(b';');

/// Replaces `out` with the normal form of the text, or of its first statement alone if `only_first` is set.
pub fn normalize(sql: &[u8], only_first: bool, out: &mut String) {
    out.clear();
    let mut is_cut = sql.len() > SCANNED_BYTES;
    let mut tokens = Tokens::new(sql.get(..SCANNED_BYTES).unwrap_or(sql));
    let mut form =
        Normalizer { out, before: [NOTHING; 2], has_blank: false, in_columns: false, has_vacuum: false };
    let mut first_string = None;
    while let Some((lexeme, text)) = tokens.next_lexeme() {
        match (lexeme, text) {
            (Lexeme::Blank, _) => form.has_blank = true,
            (Lexeme::Symbol(b';'), _) if only_first => {
                is_cut = false;
                break;
            }
            (Lexeme::Word, [b'\'', rest @ ..]) => {
                form.push_value();
                let first = *first_string.get_or_insert(form.out.len());
                // The string is unterminated, so a quote in some value was not escaped. The words since the
                // first string may be parts of values.
                if !rest.ends_with(b"'") && !is_cut {
                    truncate(form.out, first);
                    is_cut = true;
                }
            }
            (Lexeme::Word, b"x" | b"X") if tokens.rest().starts_with(b"'") => {}
            (Lexeme::Word, [b'"', ..]) if !form.expects_name() && !tokens.rest().starts_with(b".") => {
                form.push(Token::Word(b"\"?\""));
            }
            (Lexeme::Word, _) if form.is_value(Token::Word(text)) => form.push_value(),
            (Lexeme::Word, _) => form.push(Token::Word(text)),
            (Lexeme::Symbol(b'-' | b'+'), _) if form.expects_operand() && begins_number(tokens.rest()) => {}
            (Lexeme::Symbol(b'.'), _) if begins_number(tokens.rest()) => {}
            (Lexeme::Symbol(byte), _) => form.push(Token::Symbol(byte)),
            (Lexeme::Parameter, _) => form.push_value(),
            (Lexeme::Digits, _) => {
                tokens.skip_rest_of_number();
                form.push_value();
            }
        }
        if form.out.len() > TEXT_BYTES_MAX {
            truncate(form.out, TEXT_BYTES_MAX);
            is_cut = true;
            break;
        }
        if tokens.rest().starts_with(b",")
            && let Some(item) = form.collapsed_item()
        {
            // The first string is never skipped, since its position is needed above.
            tokens = Tokens::new(lists::skip(tokens.rest(), item, first_string.is_some()));
        }
    }
    out.truncate(out.trim_end_matches([';', ' ']).len());
    if is_cut {
        out.push_str(CUT);
    }
}

fn begins_number(text: &[u8]) -> bool {
    matches!(text, [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..])
}

fn truncate(text: &mut String, bytes: usize) {
    text.truncate((0..=bytes).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0));
}

/// Appends the text with escapes for control characters, including those that reverse the direction of a line.
pub(super) fn push_escaped(out: &mut String, text: &[u8]) {
    for found in String::from_utf8_lossy(text).chars() {
        if controls_display(found) {
            out.extend(found.escape_default());
        } else {
            out.push(found);
        }
    }
}

struct Normalizer<'a> {
    out: &'a mut String,
    /// The last two tokens, in their order.
    before: [Token<'a>; 2],
    has_blank: bool,
    /// Within the list of columns of an INSERT.
    in_columns: bool,
    /// An expression follows the INTO of a VACUUM.
    has_vacuum: bool,
}

impl<'a> Normalizer<'a> {
    /// Whether SQLite cannot take a double-quoted word for a string here.
    fn expects_name(&self) -> bool {
        let [earlier, last] = self.before;
        let is_operator = earlier.is(&["DISTINCT"]) || self.has_vacuum;
        self.in_columns || last == Token::Symbol(b'.') || (last.is(BEFORE_NAME) && !is_operator)
    }

    fn expects_operand(&self) -> bool {
        matches!(self.before, [_, Token::Symbol(b'(' | b',' | b'=' | b'<' | b'>')])
    }

    fn is_value(&self, word: Token<'_>) -> bool {
        word.is(&["TRUE", "FALSE"]) || (self.expects_operand() && word.is(&["NULL"]))
    }

    fn push_value(&mut self) {
        self.push(Token::Symbol(b'?'));
        self.collapse("?");
    }

    fn push(&mut self, token: Token<'a>) {
        let [earlier, last] = self.before;
        let is_tight = last == Token::Symbol(b'(') || matches!(token, Token::Symbol(b',' | b')' | b';'));
        let has_blank = std::mem::take(&mut self.has_blank) || last == Token::Symbol(b',');
        if has_blank && !is_tight && !self.out.is_empty() {
            self.out.push(' ');
        }
        match token {
            Token::Word(word) => push_escaped(self.out, word),
            Token::Symbol(byte) if byte.is_ascii_graphic() => self.out.push(byte.into()),
            Token::Symbol(byte) => push_escaped(self.out, &[byte]),
        }
        self.before = [last, token];
        self.has_vacuum |= token.is(&["VACUUM"]);
        if token == Token::Symbol(b'(') {
            self.in_columns = earlier.is(&["INTO"]) && !self.has_vacuum;
        } else if token == Token::Symbol(b')') {
            self.in_columns = false;
            self.collapse("(?)");
            self.collapse("(?, ...)");
        }
    }

    /// The kind of item that would add nothing, because the output ends with a collapsed list of them.
    fn collapsed_item(&self) -> Option<lists::Item> {
        let head = self.out.strip_suffix(MORE)?;
        match self.before {
            [_, Token::Symbol(b'?')] => Some(lists::Item::Value),
            [_, Token::Symbol(b')')] if head.ends_with("(?)") => Some(lists::Item::RowOfOne),
            [_, Token::Symbol(b')')] => Some(lists::Item::RowOfSeveral),
            _ => None,
        }
    }

    /// If the output ends with a list that repeats `item`, shortens the list to `item, ...`.
    fn collapse(&mut self, item: &str) {
        let Some(head) = self.out.strip_suffix(item).and_then(|head| head.strip_suffix(", ")) else { return };
        let head = head.strip_suffix(MORE).unwrap_or(head);
        if head.ends_with(item) {
            self.out.truncate(head.len());
            self.out.push_str(MORE);
        }
    }
}
