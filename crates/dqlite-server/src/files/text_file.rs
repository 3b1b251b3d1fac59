//! Small text files as editors save them: UTF-8 or UTF-16, with or without a byte-order mark.

use std::io;
use std::path::Path;

use dqlite_formats::text;
pub use dqlite_formats::text::line_after;
use dqlite_wire::read_small_file;

/// The text of a file, without its byte-order mark.
pub fn read(path: &Path) -> io::Result<String> {
    text::decode(&read_small_file(path)?)
}

/// The beginning of a text for an error message: in quotes, and with invisible characters as escapes.
pub fn excerpt(text: &str) -> String {
    format!("{:?}", text.chars().take(80).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert_eq!(read(Path::new("/dev/zero")).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
