//! The text of `PRAGMA dqlite_wait('POSITION MILLISECONDS')`. SQLite ignores this PRAGMA; the node answers it.

use std::time::Duration;

use crate::base::sql_tokens::{Token, Tokens};

/// The longest wait: a day.
pub const WAIT_MS_MAX: u32 = 86_400_000;

/// A statement that is this PRAGMA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitPragma {
    Valid { position: u64, timeout_ms: u32 },
    BadArgument,
}

impl WaitPragma {
    /// The PRAGMA that a text begins with, and whether another statement follows.
    pub fn parse(sql: &[u8]) -> Option<(Self, bool)> {
        let mut tokens = Tokens::new(sql);
        if !tokens.next()?.is(&["PRAGMA"]) {
            return None;
        }
        let statement: Vec<Token<'_>> =
            tokens.by_ref().take_while(|token| *token != Token::Symbol(b';')).take(8).collect();
        let (name, rest) = match statement.as_slice() {
            [_, Token::Symbol(b'.'), name, rest @ ..] | [name, rest @ ..] => (name, rest),
            [] => return None,
        };
        let argument = match rest {
            [Token::Symbol(b'('), argument, Token::Symbol(b')')] | [Token::Symbol(b'='), argument] => {
                Self::of_argument(argument.unquoted())
            }
            _ => None,
        };
        let is_wait = name.unquoted().is(&["dqlite_wait"]);
        is_wait.then(|| {
            (argument.unwrap_or(Self::BadArgument), tokens.any(|token| token != Token::Symbol(b';')))
        })
    }

    fn of_argument(argument: Token<'_>) -> Option<Self> {
        let Token::Word(text) = argument else { return None };
        let mut numbers = std::str::from_utf8(text).ok()?.split_ascii_whitespace();
        let position = u64::try_from(numbers.next()?.parse::<i64>().ok()?).ok()?;
        let timeout_ms = numbers.next()?.parse().ok().filter(|timeout| *timeout <= WAIT_MS_MAX)?;
        numbers.next().is_none().then_some(Self::Valid { position, timeout_ms })
    }

    /// The position and the timeout, unless the argument was invalid.
    pub fn arguments(self) -> Option<(u64, Duration)> {
        match self {
            Self::Valid { position, timeout_ms } => {
                Some((position, Duration::from_millis(timeout_ms.into())))
            }
            Self::BadArgument => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WaitPragma;

    fn parse(sql: &str) -> Option<(WaitPragma, bool)> {
        WaitPragma::parse(sql.as_bytes())
    }

    #[test]
    fn all_spellings_of_sqlite_are_recognised() {
        let valid = WaitPragma::Valid { position: 7, timeout_ms: 500 };
        for sql in [
            "PRAGMA dqlite_wait('7 500')",
            "PRAGMA temp.dqlite_wait('7 500')",
            "/* c */ pragma DQLITE_WAIT = \" 7  500 \";; -- end",
            "PRAGMA \"main\".[dqlite_wait]('7 500');",
        ] {
            assert_eq!(parse(sql), Some((valid, false)), "{sql}");
        }
        assert_eq!(parse("PRAGMA dqlite_wait('7 500'); SELECT 1"), Some((valid, true)));
        for sql in ["", "PRAGMA", "PRAGMA user_version", "SELECT 'PRAGMA dqlite_wait'"] {
            assert_eq!(parse(sql), None, "{sql}");
        }
    }

    #[test]
    fn other_arguments_are_bad() {
        for argument in
            ["", "(7)", "(?)", "('7')", "('7 5 1')", "('-1 5')", "('7 -5')", "('7 86400001')", "('a b')"]
        {
            let sql = format!("PRAGMA dqlite_wait{argument}");
            assert_eq!(parse(&sql), Some((WaitPragma::BadArgument, false)), "{sql}");
        }
    }

    #[test]
    fn a_function_or_table_of_the_same_name_is_left_to_sqlite() {
        for sql in ["SELECT dqlite_wait('7 500')", "ANALYZE main.dqlite_wait"] {
            assert_eq!(parse(sql), None, "{sql}");
        }
    }
}
