//! Splits a script into statements and dot commands. Each byte is looked at once, and only one statement is kept.
//!
//! A statement ends where `sqlite3_complete` would say so. That function starts over at each call, which takes
//! quadratic time in a statement with many semicolons.

use anyhow::ensure;
use dqlite_formats::scan;

use super::source::{HAS_NUL, append};

/// SQLite's own limit.
const STATEMENT_BYTES_MAX: usize = 1_000_000_000;

const COMMAND_BYTES_MAX: usize = 1 << 16;

/// Most pieces fit into this size, so their text never has to grow.
const USUAL_BYTES: usize = 512;

/// SQLite treats this as whitespace, so that scripts can be concatenated.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A statement with its semicolon, or a dot command without its line end.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    pub text: Vec<u8>,
    /// The line on which the piece begins.
    pub line: u64,
}

impl Piece {
    pub fn is_command(&self) -> bool {
        self.text.starts_with(b".")
    }
}

/// What the next byte is part of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lexeme {
    Code,
    /// A quoted token that ends with this byte. A doubled quote is treated as two adjacent strings, which splits the
    /// same way.
    Quoted(u8),
    AfterDash,
    AfterSlash,
    LineComment,
    BlockComment,
    AfterStar,
    Command,
}

/// The parser state, which decides whether the next semicolon ends the statement. Only `; END ;` ends a trigger.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Start,
    Explain,
    Create,
    Ordinary,
    Trigger,
    TriggerSemicolon,
    TriggerEnd,
}

pub struct Splitter {
    lexeme: Lexeme,
    place: Place,
    /// The word that is being read, in upper case, as long as it may be a keyword.
    word: Vec<u8>,
    /// The piece so far, from its first token on.
    text: Vec<u8>,
    first_line: u64,
    line: u64,
    previous: u8,
    /// Whether CRLF stands for LF, in strings too. The first line end outside of quotes decides.
    is_crlf: Option<bool>,
}

impl Splitter {
    /// For a file, which may have been saved with CRLF.
    pub fn for_file() -> Self {
        Self { is_crlf: None, ..Self::verbatim() }
    }

    /// For text whose line endings must not be converted.
    pub fn verbatim() -> Self {
        Self {
            lexeme: Lexeme::Code,
            place: Place::Start,
            word: Vec::new(),
            text: Vec::new(),
            first_line: 1,
            line: 1,
            previous: 0,
            is_crlf: Some(false),
        }
    }

    /// The line in which the unfinished piece begins, or else the current one.
    pub fn line(&self) -> u64 {
        if self.text.is_empty() { self.line } else { self.first_line }
    }

    pub fn in_block_comment(&self) -> bool {
        matches!(self.lexeme, Lexeme::BlockComment | Lexeme::AfterStar)
    }

    /// Whether nothing is unfinished.
    pub fn is_idle(&self) -> bool {
        self.text.is_empty() && !self.in_block_comment()
    }

    /// Consumes `bytes` up to the end of the next piece, or all.
    pub fn feed(&mut self, bytes: &mut &[u8]) -> anyhow::Result<Option<Piece>> {
        loop {
            let (plain, rest) = bytes.split_at(self.plain_bytes(bytes));
            if let Some(last) = plain.last() {
                self.keep(plain)?;
                self.previous = *last;
            }
            *bytes = rest;
            let Some((&byte, rest)) = bytes.split_first() else { return Ok(None) };
            *bytes = rest;
            if self.handle_byte(byte)? {
                return Ok(self.take());
            }
        }
    }

    /// Returns the piece so far. At the end of the input it needs no semicolon.
    pub fn take(&mut self) -> Option<Piece> {
        self.lexeme = Lexeme::Code;
        self.place = Place::Start;
        self.word.clear();
        let next = Vec::with_capacity(USUAL_BYTES);
        let text = std::mem::replace(&mut self.text, next);
        (!text.is_empty()).then_some(Piece { text, line: self.first_line })
    }

    /// The number of leading bytes that cannot change the state, and so can be copied in bulk. That covers nearly all
    /// of a script.
    fn plain_bytes(&self, bytes: &[u8]) -> usize {
        match (self.lexeme, self.place) {
            (Lexeme::Quoted(end), _) => scan::until(bytes, [0, b'\n', end]),
            // These runs are too short for a scan in blocks.
            (Lexeme::Code, Place::Ordinary) => {
                let is_stop =
                    |byte| matches!(byte, 0 | b'\n' | b';' | b'\'' | b'"' | b'`' | b'[' | b'-' | b'/');
                bytes.iter().copied().position(is_stop).unwrap_or(bytes.len())
            }
            _ => 0,
        }
    }

    /// Returns whether the byte ends a piece.
    fn handle_byte(&mut self, byte: u8) -> anyhow::Result<bool> {
        ensure!(byte != 0, HAS_NUL);
        let follows_cr = std::mem::replace(&mut self.previous, byte) == b'\r';
        if byte == b'\n' {
            self.line += 1;
            if !matches!(self.lexeme, Lexeme::Quoted(_)) {
                self.is_crlf.get_or_insert(follows_cr);
            }
            if self.is_crlf == Some(true) && self.text.ends_with(b"\r") {
                self.text.pop();
            }
        }
        match (self.lexeme, byte) {
            (Lexeme::Command, b'\n') => return Ok(true),
            (Lexeme::LineComment, b'\n') | (Lexeme::AfterStar, b'/') => self.lexeme = Lexeme::Code,
            // With CR-only line endings, this comment or command would extend to the end of the file.
            (Lexeme::LineComment | Lexeme::Command, _) => ensure!(
                !follows_cr || byte == b'\r' || self.is_crlf.is_some(),
                "expected lines that end with LF or CRLF, found CR alone: convert the file with tr '\\r' '\\n'"
            ),
            (Lexeme::Quoted(end), _) if byte == end => self.lexeme = Lexeme::Code,
            (Lexeme::Quoted(_), _) => {}
            (Lexeme::BlockComment | Lexeme::AfterStar, b'*') => self.lexeme = Lexeme::AfterStar,
            (Lexeme::BlockComment | Lexeme::AfterStar, _) => self.lexeme = Lexeme::BlockComment,
            (Lexeme::AfterDash, b'-') | (Lexeme::AfterSlash, b'*') => {
                self.lexeme = if byte == b'-' { Lexeme::LineComment } else { Lexeme::BlockComment };
                if self.place == Place::Start {
                    self.text.clear();
                }
            }
            (Lexeme::AfterDash | Lexeme::AfterSlash, _) => {
                self.lexeme = Lexeme::Code;
                self.handle_token(b"-");
                return self.handle_code(byte);
            }
            (Lexeme::Code, _) => return self.handle_code(byte),
        }
        if !self.text.is_empty() {
            self.keep(&[byte])?;
        }
        Ok(false)
    }

    fn handle_code(&mut self, byte: u8) -> anyhow::Result<bool> {
        let is_blank = byte.is_ascii_whitespace();
        if self.text.is_empty() {
            if is_blank || byte == b';' {
                return Ok(false);
            }
            self.first_line = self.line;
        }
        self.keep(&[byte])?;
        if byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..) {
            self.handle_letter(byte);
            return Ok(false);
        }
        if !self.word.is_empty() {
            let mut word = std::mem::take(&mut self.word);
            self.handle_token(&word);
            word.clear();
            self.word = word;
        }
        match byte {
            b'.' if self.place == Place::Start => self.lexeme = Lexeme::Command,
            b'-' => self.lexeme = Lexeme::AfterDash,
            b'/' => self.lexeme = Lexeme::AfterSlash,
            b'\'' | b'"' | b'`' | b'[' => {
                self.lexeme = Lexeme::Quoted(if byte == b'[' { b']' } else { byte });
                self.handle_token(&[byte]);
            }
            _ if is_blank => {}
            _ => self.handle_token(&[byte]),
        }
        Ok(byte == b';' && self.place == Place::Start)
    }

    fn handle_letter(&mut self, byte: u8) {
        if self.word.len() <= "TEMPORARY".len() {
            self.word.push(byte.to_ascii_uppercase());
        } else {
            // The word is too long for a keyword. Reporting that again for each further letter is harmless.
            self.handle_token(b"");
        }
        if self.word == BYTE_ORDER_MARK {
            self.word.clear();
            if self.place == Place::Start {
                self.text.clear();
            }
        }
    }

    fn handle_token(&mut self, token: &[u8]) {
        use Place::{Create, Explain, Ordinary, Start, Trigger, TriggerEnd, TriggerSemicolon};
        self.place = match (self.place, token) {
            (Trigger | TriggerSemicolon, b";") => TriggerSemicolon,
            (_, b";") => Start,
            (TriggerSemicolon, b"END") => TriggerEnd,
            (Trigger | TriggerSemicolon | TriggerEnd, _) | (Create, b"TRIGGER") => Trigger,
            (Start, b"EXPLAIN") | (Explain, b"QUERY" | b"PLAN") => Explain,
            (Start | Explain, b"CREATE") | (Create, b"TEMP" | b"TEMPORARY") => Create,
            (Start | Explain | Create | Ordinary, _) => Ordinary,
        };
    }

    fn keep(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match self.lexeme {
            Lexeme::Command => append(&mut self.text, bytes, "a dot command", COMMAND_BYTES_MAX),
            _ => append(&mut self.text, bytes, "a statement", STATEMENT_BYTES_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Splitter;
    use crate::sqlite::is_complete_sql;

    /// The pieces behind their lines. They do not depend on how the text arrives.
    fn split(text: &str) -> Result<Vec<String>, String> {
        let in_chunks = |size| {
            let mut splitter = Splitter::for_file();
            let mut pieces = Vec::new();
            for mut chunk in text.as_bytes().chunks(size) {
                while let Some(piece) = splitter.feed(&mut chunk).map_err(|error| error.to_string())? {
                    pieces.push(piece);
                }
            }
            let pieces = pieces.into_iter().chain(splitter.take());
            Ok(pieces
                .map(|piece| format!("{} {}", piece.line, String::from_utf8_lossy(&piece.text)))
                .collect())
        };
        assert_eq!(in_chunks(1), in_chunks(usize::MAX));
        in_chunks(usize::MAX)
    }

    #[test]
    fn pieces_begin_at_their_first_token() {
        let text = " ;\n;a; b\n.c ';\n' -- ;\n; -- d;\n/* ;\n*/ .e f;\n\u{feff}create trigger;g;end; h";
        let expected = ["2 a;", "2 b\n.c ';\n' -- ;\n;", "7 .e f;", "8 create trigger;g;end;", "8 h"];
        assert_eq!(split(text).unwrap(), expected);
        assert_eq!(split("-- a\n/* b").unwrap(), [""; 0]);
    }

    #[test]
    fn crlf_is_a_line_feed_only_in_a_file_whose_lines_end_with_it() {
        assert_eq!(split(".a\r\nb\r\n'\r\n\r\r\n';\r\n").unwrap(), ["1 .a", "2 b\n'\n\r\n';"]);
        assert_eq!(split("a '\r\n';\nb '\r\n';\n").unwrap(), ["1 a '\r\n';", "3 b '\r\n';"]);
        assert!(split("-- a\rb;\r").unwrap_err().contains("CR alone"));
    }

    #[test]
    fn a_binary_file_and_an_endless_command_are_refused() {
        assert!(split("SQLite format 3\0").unwrap_err().contains("NUL"));
        assert!(split(&".".repeat(70_000)).unwrap_err().contains("at most 65536 bytes"));
    }

    #[test]
    fn a_statement_ends_where_sqlite_says_so() {
        let parts = [
            ";",
            ";",
            "; end",
            " ",
            "\n",
            "-",
            "--",
            "/",
            "*",
            "/*",
            "*/",
            "'",
            "\"",
            "`",
            "[",
            "]",
            "é",
            "end",
            "create ",
            "temp ",
            "temporaryend",
            "trigger ",
            "create trigger ",
        ];
        let mut seed = 1u64;
        for round in 0..20_000 {
            let mut text =
                ["x ", "explain query plan create ", "CREATE TEMPORARY TRIGGER "][round % 3].to_owned();
            let mut splitter = Splitter::verbatim();
            let mut has_ended = false;
            splitter.feed(&mut text.as_bytes()).unwrap();
            for _ in 0..12 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let part = parts[(seed >> 33) as usize % parts.len()];
                text += part;
                let mut rest = part.as_bytes();
                while splitter.feed(&mut rest).unwrap().is_some() {
                    has_ended = true;
                }
                assert_eq!(has_ended && splitter.is_idle(), is_complete_sql(&text), "{text:?}");
            }
        }
    }
}
