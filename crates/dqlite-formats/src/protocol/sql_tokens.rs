//! A tokenizer for SQL. It agrees with SQLite's on the boundaries of words, comments and quoted texts.

/// One token. Blanks, comments, numbers and parameters are skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A keyword, a name or a string, with its quotes. SQLite takes a string for a name where it needs one.
    Word(&'a [u8]),
    /// Any other single byte.
    Symbol(u8),
}

impl Token<'_> {
    /// A name or string without the quotes around it.
    #[must_use]
    #[inline]
    pub fn unquoted(self) -> Self {
        match self {
            Self::Word([b'\'' | b'"' | b'`' | b'[', inner @ .., _]) => Self::Word(inner),
            Self::Word(_) | Self::Symbol(_) => self,
        }
    }

    /// Whether this is one of these keywords.
    #[inline]
    pub fn is(self, keywords: &[&str]) -> bool {
        let Self::Word(word) = self else { return false };
        keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))
    }
}

/// The kind of a piece of text, including those that are not a [`Token`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lexeme {
    Word,
    Symbol(u8),
    /// Blanks or a comment.
    Blank,
    /// A number, up to its first byte that is not a digit.
    Digits,
    Parameter,
}

/// The tokens of a text, up to its end or its first NUL.
#[derive(Clone, Debug)]
pub struct Tokens<'a>(&'a [u8]);

impl<'a> Tokens<'a> {
    /// Begins at the first statement: SQLite skips empty ones.
    pub fn new(text: &'a [u8]) -> Self {
        let mut tokens = Self(text);
        let may_be_empty = |tokens: &Self| !tokens.0.first().is_some_and(u8::is_ascii_alphabetic);
        while may_be_empty(&tokens) && tokens.clone().next() == Some(Token::Symbol(b';')) {
            tokens.next();
        }
        tokens
    }

    /// Takes the next token if it is one of these keywords.
    pub fn accept(&mut self, keywords: &[&str]) -> bool {
        let mut ahead = self.clone();
        let is_next = ahead.next().is_some_and(|token| token.is(keywords));
        if is_next {
            *self = ahead;
        }
        is_next
    }

    /// Takes the next piece of the text.
    #[inline]
    pub fn next_lexeme(&mut self) -> Option<(Lexeme, &'a [u8])> {
        let (end, lexeme) = match *self.0 {
            [] | [0, ..] => return None,
            [byte, ..] if is_blank(byte) => (self.end_of(1, is_blank), Lexeme::Blank),
            // A byte order mark.
            [0xef, 0xbb, 0xbf, ..] => (3, Lexeme::Blank),
            [b'-', b'-', ..] => (self.end_of(2, |byte| byte != b'\n'), Lexeme::Blank),
            [b'/', b'*', ..] => (self.end_of_comment(), Lexeme::Blank),
            [quote @ (b'\'' | b'"' | b'`'), ..] => (self.end_of_quoted(quote), Lexeme::Word),
            [b'[', ..] => (self.behind(self.end_of(1, |byte| byte != b']'), b']'), Lexeme::Word),
            [b'0', b'x' | b'X', ..] => (self.end_of(2, |byte| byte.is_ascii_hexdigit()), Lexeme::Digits),
            [b'0'..=b'9', ..] => (self.end_of(1, |byte| byte.is_ascii_digit()), Lexeme::Digits),
            [b'?', ..] => (self.end_of(1, |byte| byte.is_ascii_digit()), Lexeme::Parameter),
            [b'$' | b'@' | b':' | b'#', ..] => (self.end_of_parameter(), Lexeme::Parameter),
            [byte, ..] if is_word_byte(byte) => (self.end_of(1, is_word_byte), Lexeme::Word),
            [byte, ..] => (1, Lexeme::Symbol(byte)),
        };
        let (text, rest) = self.0.split_at_checked(end)?;
        self.0 = rest;
        Some((lexeme, text))
    }

    /// After [`Lexeme::Digits`], skips digit separators, a fraction and an exponent.
    pub fn skip_rest_of_number(&mut self) {
        loop {
            self.0 = match self.0 {
                [b'e' | b'E', b'+' | b'-', b'0'..=b'9', rest @ ..] => rest,
                [byte, rest @ ..] if *byte == b'.' || is_word_byte(*byte) => rest,
                _ => return,
            };
        }
    }

    /// The text that is not taken yet.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// The end of the run that begins at `from` and whose bytes satisfy `belongs`.
    fn end_of(&self, from: usize, belongs: impl Fn(u8) -> bool) -> usize {
        let rest = self.0.get(from..).unwrap_or_default();
        from + rest.iter().position(|byte| *byte == 0 || !belongs(*byte)).unwrap_or(rest.len())
    }

    /// The end of a quoted text, in which two quotes stand for one.
    fn end_of_quoted(&self, quote: u8) -> usize {
        let mut end = 0;
        while self.0.get(end) == Some(&quote) {
            let rest = self.0.get(end + 1..).unwrap_or_default();
            end = self.behind(end + 1 + crate::scan::until(rest, [0, quote]), quote);
        }
        end
    }

    fn end_of_comment(&self) -> usize {
        let mut end = 2;
        loop {
            end = self.end_of(end, |byte| byte != b'*');
            match self.0.get(end..) {
                Some([b'*', b'/', ..]) => return end + 2,
                Some([b'*', ..]) => end += 1,
                _ => return end,
            }
        }
    }

    /// The end of a named parameter. As in Tcl, it may have `::` in its name, and any bytes in parentheses.
    fn end_of_parameter(&self) -> usize {
        let mut end = 1;
        let mut has_name = false;
        loop {
            match self.0.get(end..) {
                Some([b':', b':', ..]) => end += 2,
                Some([b'(', ..]) if has_name => {
                    return self.behind(self.end_of(end, |byte| byte != b')' && !is_blank(byte)), b')');
                }
                Some([byte, ..]) if is_word_byte(*byte) => {
                    end += 1;
                    has_name = true;
                }
                _ => return end,
            }
        }
    }

    /// Returns `at + 1` if the byte at `at` is `closing`, otherwise `at`.
    fn behind(&self, at: usize, closing: u8) -> usize {
        at + usize::from(self.0.get(at) == Some(&closing))
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    #[inline]
    fn next(&mut self) -> Option<Token<'a>> {
        loop {
            match self.next_lexeme()? {
                (Lexeme::Word, word) => return Some(Token::Word(word)),
                (Lexeme::Symbol(byte), _) => return Some(Token::Symbol(byte)),
                (Lexeme::Blank | Lexeme::Digits | Lexeme::Parameter, _) => {}
            }
        }
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn is_word_byte(byte: u8) -> bool {
    // A table: comparisons would be branches, which are mispredicted in names.
    static IS_WORD: [bool; 256] = {
        let mut table = [false; 256];
        let mut rest = table.as_mut_slice();
        let mut byte = 0_u8;
        while let [entry, later @ ..] = rest {
            *entry = byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..);
            (rest, byte) = (later, byte.wrapping_add(1));
        }
        table
    };
    IS_WORD.get(usize::from(byte)) == Some(&true)
}

#[cfg(test)]
mod tests {
    #[test]
    fn words_have_the_bytes_of_sqlites_identifiers() {
        for byte in 0..=u8::MAX {
            let expected = byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..);
            assert_eq!(super::is_word_byte(byte), expected, "{byte}");
        }
    }
}
