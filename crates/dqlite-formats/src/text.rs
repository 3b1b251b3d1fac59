//! The encodings in which editors save text: UTF-8 with or without a byte-order mark, or UTF-16 with one.

use std::io::{self, ErrorKind};

/// The text without its byte-order mark.
///
/// # Errors
/// `InvalidData`, with the number of the first invalid line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    text_or_line(bytes).map_err(|line| {
        io::Error::new(
            ErrorKind::InvalidData,
            format!("line {line}: text in UTF-8 expected, found other bytes"),
        )
    })
}

/// The number of the line in which `before` ends.
pub fn line_after(before: &str) -> usize {
    before.matches('\n').count() + 1
}

/// The error is the number of the first invalid line.
fn text_or_line(bytes: &[u8]) -> Result<String, usize> {
    let (text, is_whole) = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => {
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

/// Returns the valid prefix, and whether it covers all the bytes.
fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_whole = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_gives_the_same_text() {
        let text = "a\nü𝄞";
        let marked = "\u{feff}a\nü𝄞";
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for bytes in [text.into(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(text_or_line(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        for bytes in [&b"a\n\xfc"[..], b"a\nb\0\n", b"\xff\xfe\n\0a", b"\xff\xfe\n\0\0\xd8a\0"] {
            assert_eq!(text_or_line(bytes), Err(2), "{bytes:?}");
        }
    }
}
