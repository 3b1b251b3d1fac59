//! The first word of a statement, for kinds of statements that SQLite does not report.

/// The first word of a text, behind blanks, comments and semicolons.
pub(super) fn first_word(mut text: &[u8]) -> &[u8] {
    loop {
        let after = |text: &[u8], end: &[u8]| {
            let found = text.windows(end.len()).position(|part| part == end);
            found.map_or(text.len(), |at| at.saturating_add(end.len()))
        };
        let skipped = match text {
            [b';', ..] => 1,
            [byte, ..] if byte.is_ascii_whitespace() => 1,
            [b'-', b'-', ..] => after(text, b"\n"),
            [b'/', b'*', inside @ ..] => after(inside, b"*/").saturating_add(2),
            _ => break,
        };
        text = text.get(skipped..).unwrap_or_default();
    }
    let end = text.iter().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(text.len());
    text.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::first_word;

    #[test]
    fn the_first_word_stands_behind_blanks_and_comments() {
        for text in ["pragma x", " ;\t\npragma", "-- a\npragma.x", "/* a */ /**/pragma(", "/* -- */pragma"] {
            assert_eq!(first_word(text.as_bytes()), b"pragma", "{text}");
        }
        for text in ["", " ", "-- pragma", "/* pragma", "(pragma)", "/", "--"] {
            assert_eq!(first_word(text.as_bytes()), b"", "{text}");
        }
    }
}
