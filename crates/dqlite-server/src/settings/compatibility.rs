//! The options that other releases have stored in comments.
//!
//! This release stores plain keys. A later one stores a new option as a comment that begins with `#`, plus signs and a
//! space. Such options are preserved, so that they apply again after a downgrade and an upgrade. An unknown key outside
//! a comment stops the start: a release stores an option that way if no node may run without it.

use std::collections::BTreeMap;

use toml::Table;

/// The prefixes of the comments that are read as options. Releases up to 11 stored most options behind them.
const PREFIXES: [&str; 3] = ["#+ ", "#++ ", "#+++ "];

/// A value that releases 7 to 11 stored as a comment. An earlier release kept the comment, and may have added the key.
const LOCAL_READS: (&str, &str) = ("reads = \"local\"", "#++++ reads = \"local\"");

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaterOptions {
    keys: Vec<String>,
    lines: String,
}

impl LaterOptions {
    /// Finds the options of later releases in the text of a stored file.
    pub fn find(text: &str, known: &[String]) -> Self {
        let mut blocks = BTreeMap::<&str, String>::new();
        for (prefix, line) in
            text.lines().filter(|line| line.trim_end() != LOCAL_READS.1).filter_map(split_prefix)
        {
            blocks.entry(prefix).or_default().extend([line, "\n"]);
        }
        let mut later = Self::default();
        for (prefix, mut block) in blocks {
            // The caller reports errors in the lines that this release reads. The others are copied as they are.
            let mut options: Table = block.parse().unwrap_or_default();
            if PREFIXES.contains(&prefix) {
                options.retain(|key, _| known.iter().all(|it| it != key));
                block = options.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
            }
            later.keys.extend(options.keys().cloned());
            later.lines.extend(block.lines().flat_map(|line| [prefix, line, "\n"]));
        }
        later
    }

    pub fn keys(&self) -> &[String] {
        &self.keys
    }

    /// The lines for the end of the stored file.
    pub fn stored_lines(&self) -> &str {
        &self.lines
    }
}

/// Turns the commented options that this release reads into ordinary TOML keys.
pub fn uncomment(text: &str) -> String {
    let has_key = text.lines().any(|line| line.split('=').next().map(str::trim) == Some("reads"));
    let text = text.replace(LOCAL_READS.1, if has_key { "" } else { LOCAL_READS.0 });
    let lines = text.split_inclusive('\n');
    lines.map(|line| PREFIXES.iter().find_map(|prefix| line.strip_prefix(prefix)).unwrap_or(line)).collect()
}

fn split_prefix(line: &str) -> Option<(&str, &str)> {
    let rest = line.strip_prefix("#+")?.trim_start_matches('+').strip_prefix(' ')?;
    Some((line.strip_suffix(rest)?, rest))
}
