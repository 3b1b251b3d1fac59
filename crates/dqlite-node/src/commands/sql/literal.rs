//! Names and values as SQL, spelled as SQLite's shell spells them. They are bytes: SQLite does not enforce UTF-8.

pub use dqlite_formats::text::{append_quoted, quoted, sql_name as name};

/// SQLite's keywords.
const KEYWORDS: &str = "\
ABORT ACTION ADD AFTER ALL ALTER ALWAYS ANALYZE AND AS ASC ATTACH AUTOINCREMENT BEFORE BEGIN BETWEEN BY CASCADE CASE CAST \
CHECK COLLATE COLUMN COMMIT CONFLICT CONSTRAINT CREATE CROSS CURRENT CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP DATABASE \
DEFAULT DEFERRABLE DEFERRED DELETE DESC DETACH DISTINCT DO DROP EACH ELSE END ESCAPE EXCEPT EXCLUDE EXCLUSIVE EXISTS \
EXPLAIN FAIL FILTER FIRST FOLLOWING FOR FOREIGN FROM FULL GENERATED GLOB GROUP GROUPS HAVING IF IGNORE IMMEDIATE IN INDEX \
INDEXED INITIALLY INNER INSERT INSTEAD INTERSECT INTO IS ISNULL JOIN KEY LAST LEFT LIKE LIMIT MATCH MATERIALIZED NATURAL \
NO NOT NOTHING NOTNULL NULL NULLS OF OFFSET ON OR ORDER OTHERS OUTER OVER PARTITION PLAN PRAGMA PRECEDING PRIMARY QUERY \
RAISE RANGE RECURSIVE REFERENCES REGEXP REINDEX RELEASE RENAME REPLACE RESTRICT RETURNING RIGHT ROLLBACK ROW ROWS \
SAVEPOINT SELECT SET TABLE TEMP TEMPORARY THEN TIES TO TRANSACTION TRIGGER UNBOUNDED UNION UNIQUE UPDATE USING VACUUM \
VALUES VIEW VIRTUAL WHEN WHERE WINDOW WITH WITHOUT";

/// Concatenates strings and byte slices into a statement.
macro_rules! sql {
    ($($part:expr),* $(,)?) => { [$(AsRef::<[u8]>::as_ref(&$part)),*].concat() };
}
pub(super) use sql;

/// A name, in quotes if it needs them.
pub fn short_name(text: &[u8]) -> Vec<u8> {
    let is_plain = text.first().is_some_and(|first| !first.is_ascii_digit())
        && text.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        && !KEYWORDS.split(' ').any(|keyword| text.eq_ignore_ascii_case(keyword.as_bytes()));
    if is_plain { text.to_vec() } else { name(text) }
}

/// A string literal for text that contains no NUL.
pub fn text(text: &[u8]) -> Vec<u8> {
    quoted(text, b'\'')
}

/// Appends a single-line expression for text that contains no NUL, so that converting line endings cannot change the
/// value.
pub fn append_one_line_text(out: &mut Vec<u8>, value: &[u8]) {
    if dqlite_formats::scan::until(value, *b"\r\n") == value.len() {
        return append_quoted(out, value, b'\'');
    }
    let mut sql = text(value);
    for (end, markers) in [(b'\r', ["\\r", "\\015"]), (b'\n', ["\\n", "\\012"])] {
        if value.contains(&end) {
            let marker = unused_marker(value, markers);
            let parts: Vec<&[u8]> = sql.split(|byte| *byte == end).collect();
            // Only the text itself has line ends, not the call around it.
            sql = sql!("replace(", parts.join(marker.as_bytes()), format!(",'{marker}',char({end}))"));
        }
    }
    out.append(&mut sql);
}

/// One of `markers` that the text does not have, or else a numbered one.
fn unused_marker(text: &[u8], markers: [&str; 2]) -> String {
    let text = String::from_utf8_lossy(text);
    if let Some(marker) = markers.into_iter().find(|marker| !text.contains(marker)) {
        return marker.to_owned();
    }
    let start = format!("({}", markers[0]);
    let numbers = text.split(&start).skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    let taken: std::collections::HashSet<&str> = numbers.collect();
    let free = (0..=taken.len()).find(|number| !taken.contains(number.to_string().as_str()));
    format!("{start}{})", free.unwrap_or_default())
}

/// Two digits in lower case for each byte.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// The bytes for which these digits stand.
pub fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_chunks() else { return None };
    let digit = |digit: u8| u8::try_from(char::from(digit).to_digit(16)?).ok();
    pairs.iter().map(|&[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect()
}

/// The bytes of a blob as the output formats print it.
pub fn blob(text: &[u8]) -> Option<Vec<u8>> {
    from_hex(text.strip_prefix(b"x'")?.strip_suffix(b"'")?)
}

/// Rewrites an INSERT with plain strings instead of `unistr('...')`, which dumps from SQLite 3.50 and later use for
/// control characters. Returns `None` for any syntax that a dump would not contain.
pub fn without_unistr(statement: &[u8]) -> Option<Vec<u8>> {
    let mut plain = b"INSERT INTO ".to_vec();
    let mut rest = statement.strip_prefix(b"INSERT INTO ")?;
    while let Some(at) = rest.iter().position(|byte| b"'\"".contains(byte)) {
        let (code, from_quote) = rest.split_at(at);
        if code.iter().any(|byte| b"`[/".contains(byte)) || code.windows(2).any(|pair| pair == b"--") {
            return None;
        }
        let quoted;
        (quoted, rest) = from_quote.split_at(quoted_length(from_quote)?);
        match (code.strip_suffix(b"unistr("), rest.strip_prefix(b")")) {
            (Some(before @ [.., b'(' | b',']), Some(after)) if quoted.starts_with(b"'") => {
                plain.extend(sql!(before, unescape(quoted)?));
                rest = after;
            }
            _ => plain.extend(sql!(code, quoted)),
        }
    }
    Some(sql!(plain, rest))
}

/// The length of the string or name with which `sql` begins.
fn quoted_length(sql: &[u8]) -> Option<usize> {
    let quote = sql.first()?;
    let mut rest = sql;
    while let Some(inner) = rest.strip_prefix(&[*quote]) {
        rest = inner.get(inner.iter().position(|byte| byte == quote)? + 1..)?;
    }
    Some(sql.len() - rest.len())
}

/// A string without the escapes that a dump has: `\\` and `\u001f`.
fn unescape(mut string: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    loop {
        let byte;
        (byte, string) = match string {
            [] => return Some(plain),
            [b'\\', b'\\', rest @ ..] => (b'\\', rest),
            [b'\\', b'u', b'0', b'0', high @ (b'0' | b'1'), low, rest @ ..] => {
                let low = u8::try_from(char::from(*low).to_digit(16)?).ok()?;
                (Some((high - b'0') * 16 + low).filter(|byte| *byte != 0)?, rest)
            }
            [b'\\', ..] => return None,
            [byte, rest @ ..] => (*byte, rest),
        };
        plain.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::{append_one_line_text, without_unistr};

    #[test]
    fn line_ends_get_markers_that_the_text_does_not_have() {
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        for text in ["", "'", "a\r\n'b'", "\\n\n", "\\\n", "\\n\\012(\\n0)(\\n1)\n\\r\\015\r"] {
            let mut literal = Vec::new();
            append_one_line_text(&mut literal, text.as_bytes());
            let literal = String::from_utf8(literal).unwrap();
            assert!(!literal.contains(['\r', '\n']));
            let value: String = sqlite.query_row(&format!("SELECT {literal}"), [], |row| row.get(0)).unwrap();
            assert_eq!(value, text, "{literal}");
        }
    }

    #[test]
    fn only_calls_of_unistr_are_replaced() {
        let statement =
            br#"INSERT INTO "a'" VALUES(unistr('\\n\u000a'''),',unistr(''\u0001'')',-1,unistr('\u001b'));"#;
        let expected = b"INSERT INTO \"a'\" VALUES('\\n\n''',',unistr(''\\u0001'')',-1,'\x1b');";
        assert_eq!(without_unistr(statement).unwrap(), expected);
        for other in ["INSERT INTO t VALUES(unistr('\\u20ac'))", "INSERT INTO t /* ' */ VALUES(unistr('a'))"]
        {
            assert_eq!(without_unistr(other.as_bytes()), None);
        }
    }
}
