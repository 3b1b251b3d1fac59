//! Text as people write it: the encodings in which editors save it, the words for a switch, and SQL's quotes.

use std::io::{self, ErrorKind};

/// The encodings that a text's first bytes show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unicode {
    Utf8,
    Utf16Le,
    Utf16Be,
}

/// The encoding that the first three bytes show, and the length of the byte-order mark. UTF-16 without a mark must
/// begin with an ASCII character.
pub fn detect(start: &[u8]) -> (Unicode, usize) {
    match start {
        [0xef, 0xbb, 0xbf, ..] => (Unicode::Utf8, 3),
        [0xff, 0xfe, ..] => (Unicode::Utf16Le, 2),
        [0xfe, 0xff, ..] => (Unicode::Utf16Be, 2),
        [1..=0x7f, 0, ..] => (Unicode::Utf16Le, 0),
        [0, 1..=0x7f, ..] => (Unicode::Utf16Be, 0),
        _ => (Unicode::Utf8, 0),
    }
}

/// The text without its byte-order mark.
///
/// # Errors
/// `InvalidData`, with the number of the first invalid line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    text_or_line(bytes).map_err(|line| {
        io::Error::new(
            ErrorKind::InvalidData,
            format!("line {line}: expected text in UTF-8, found other bytes"),
        )
    })
}

/// The number of the line in which `before` ends.
pub fn line_after(before: &str) -> usize {
    before.matches('\n').count() + 1
}

/// The text without its byte-order mark, and with U+FFFD in place of what is invalid.
pub fn decode_lossy(bytes: &[u8]) -> String {
    match split(bytes) {
        (_, Some(units)) => String::from_utf16_lossy(&units),
        (rest, None) => String::from_utf8_lossy(rest).into_owned(),
    }
}

/// The value of a switch, in any case and with any spaces around it.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" => Some(true),
        "false" | "0" | "off" | "no" => Some(false),
        _ => None,
    }
}

/// A name as an SQL identifier. Names are bytes, since SQLite does not enforce UTF-8.
pub fn sql_name(name: &[u8]) -> Vec<u8> {
    quoted(name, b'"')
}

/// The text between these quotes, which are doubled within it.
pub fn quoted(text: &[u8], quote: u8) -> Vec<u8> {
    let mut quoted = Vec::with_capacity(text.len() + 2);
    append_quoted(&mut quoted, text, quote);
    quoted
}

/// Appends the [`quoted`] text.
pub fn append_quoted(out: &mut Vec<u8>, text: &[u8], quote: u8) {
    out.push(quote);
    let mut rest = text;
    while let Some((part, after)) = rest.split_at_checked(crate::scan::until(rest, [quote]) + 1) {
        out.extend_from_slice(part);
        out.push(quote);
        rest = after;
    }
    out.extend_from_slice(rest);
    out.push(quote);
}

/// The error is the number of the first invalid line.
fn text_or_line(bytes: &[u8]) -> Result<String, usize> {
    let (text, is_whole) = match split(bytes) {
        (rest, Some(units)) => {
            let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
            let is_whole = text.encode_utf16().count() * 2 == rest.len();
            (text, is_whole)
        }
        (rest, None) => {
            let valid = rest.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.to_owned(), valid.len() == rest.len())
        }
    };
    // A YAML parser treats NUL as the end of the file.
    match text.split_once('\0') {
        Some((before, _)) => Err(line_after(before)),
        None if is_whole => Ok(text),
        None => Err(line_after(&text)),
    }
}

/// The bytes after the byte-order mark, and their code units if they are UTF-16.
fn split(bytes: &[u8]) -> (&[u8], Option<Vec<u16>>) {
    let (encoding, mark) = detect(bytes);
    let rest = bytes.get(mark..).unwrap_or_default();
    let unit = match encoding {
        Unicode::Utf8 => return (rest, None),
        Unicode::Utf16Le => u16::from_le_bytes,
        Unicode::Utf16Be => u16::from_be_bytes,
    };
    (rest, Some(rest.as_chunks().0.iter().copied().map(unit).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_gives_the_same_text() {
        let text = "a\nü𝄞";
        for saved in [text, "\u{feff}a\nü𝄞"] {
            let utf16 = |unit: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(unit).collect::<Vec<_>>();
            for bytes in [saved.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(text_or_line(&bytes).unwrap(), text);
                assert_eq!(decode_lossy(&bytes), text);
            }
        }
        assert_eq!(decode_lossy(b"f\xfcr"), "f\u{fffd}r");
    }

    #[test]
    fn a_switch_takes_the_usual_words_in_any_case() {
        assert_eq!(["true", "1", "On", " YES\n"].map(parse_switch), [Some(true); 4]);
        assert_eq!(["False", "0", "off", "no"].map(parse_switch), [Some(false); 4]);
        assert_eq!(["", "2", "y"].map(parse_switch), [None; 3]);
    }

    #[test]
    fn only_the_enclosing_quote_is_doubled() {
        assert_eq!(sql_name(b"\"a'\xff\""), b"\"\"\"a'\xff\"\"\"");
        assert_eq!(quoted(b"", b'\''), b"''");
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        for bytes in [&b"a\n\xfc"[..], b"a\nb\0\n", b"\xff\xfe\n\0a", b"\xff\xfe\n\0\0\xd8a\0"] {
            assert_eq!(text_or_line(bytes), Err(2), "{bytes:?}");
        }
    }
}
