//! Stub: a small text file that holds the URL of a database, as editors and shells save it.

use std::path::Path;

pub use dqlite_formats::text::decode_lossy as decode;

/// The prefix of every URL, which is case-insensitive.
pub const SCHEME: &str = "dqlite://";

/// The maximum size of a stub. SQLite's files are either empty or longer. We must not even open one of those,
/// because closing it would drop all of this process's POSIX locks on it.
pub const BYTES_MAX: u64 = 511;

/// Whether a name or a line is a URL.
pub fn is_url(text: &[u8]) -> bool {
    text.get(..SCHEME.len()).is_some_and(|start| start.eq_ignore_ascii_case(SCHEME.as_bytes()))
}

/// The content of a file, if it is meant as a stub: it is too short for a database, and has the scheme somewhere.
pub fn read(path: &Path) -> Option<Vec<u8>> {
    let found = std::fs::metadata(path).ok()?;
    if !found.is_file() || !(SCHEME.len() as u64..=BYTES_MAX).contains(&found.len()) {
        return None;
    }
    std::fs::read(path).ok().filter(|bytes| decode(bytes).to_ascii_lowercase().contains(SCHEME))
}

/// Whether a file that begins with these bytes would be a stub, if it were shorter.
pub fn begins_like_one(start: &[u8]) -> bool {
    lines(&decode(start)).next().is_some_and(|line| is_url(line.as_bytes()))
}

/// Returns the only line that is neither blank nor a comment. After a comma, the list of servers may continue
/// on the next line.
pub fn url(text: &str) -> Result<String, String> {
    let mut lines = lines(text);
    let mut url = lines.next().ok_or("expected a line with a URL, found only comments")?.to_owned();
    for line in lines {
        if !url.ends_with(',') {
            return Err(format!("expected one line, found a second one: {line:?}"));
        }
        url.push_str(line);
    }
    Ok(url)
}

/// The lines without comments, which begin with a `#` at the start or after white space.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    fn without_comment(line: &str) -> &str {
        let mut starts = line.match_indices('#').filter_map(|(at, _)| line.get(..at));
        starts.find(|before| before.is_empty() || before.ends_with(char::is_whitespace)).unwrap_or(line)
    }
    text.split(['\n', '\r']).map(|line| without_comment(line).trim()).filter(|line| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{begins_like_one, decode, read, url};

    #[test]
    fn the_url_is_found_among_comments_in_each_encoding() {
        let text = "# für #1\r\n\r\n  dqlite://a/b#c\t# dqlite://a/old\r\n#more";
        let marked = format!("\u{feff}{text}");
        for text in [text, &marked] {
            let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), &little, &big] {
                assert_eq!(url(&decode(bytes)).unwrap(), "dqlite://a/b#c");
                assert!(begins_like_one(bytes));
            }
        }
        assert_eq!(url("dqlite://a, # first\n  b/c").unwrap(), "dqlite://a,b/c");
        assert!(url("# dqlite://a/b\n").unwrap_err().contains("only comments"));
        assert!(url("dqlite://a/b\ndqlite://a/c").unwrap_err().contains("a second one"));
        assert!(!begins_like_one(b"#!/bin/sh\necho dqlite://a/b") && !begins_like_one(&[0; 100]));
    }

    #[test]
    fn ordinary_files_and_missing_ones_are_no_stubs() {
        let path = std::env::temp_dir().join(format!("stub-{}", std::process::id()));
        assert!(read(&path).is_none());
        let long = |bytes| format!("{:b<bytes$}", "dqlite://a/");
        for (content, stub) in [
            ("", false),
            ("dqlite:/", false),
            ("SQLite format 3\0", false),
            ("dqlite://a/b", true),
            ("'DQLITE://a/b'", true),
            (&long(511), true),
            (&long(512), false),
        ] {
            std::fs::write(&path, content).unwrap();
            assert_eq!(read(&path).is_some(), stub, "{content}");
        }
        std::fs::remove_file(&path).unwrap();
    }
}
