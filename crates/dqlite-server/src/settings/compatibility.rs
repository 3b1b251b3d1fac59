//! Keeps the stored options usable by earlier and later releases.
//!
//! The options of later releases are preserved, so that they apply again after a downgrade and an upgrade.
//!
//! Such an option is a comment that begins with `#`, plus signs and a space. An unknown key outside a comment still
//! stops the start: a release stores an option that way if no node may run without it.

use std::collections::BTreeMap;

use dqlite_formats::settings::{ARCHIVE_INTERVAL, ARCHIVE_KEEP_FOR, Stored, Unit};
use jiff::Span;
use toml::Table;

use super::Options;

/// The prefixes of the comments that this release reads as options.
const PREFIXES: [&str; 3] = [Stored::Release3.prefix(), Stored::Release4.prefix(), Stored::Release5.prefix()];

/// Releases before 7 would refuse this value of a key that they know. They keep the comment, and may add the key.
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

/// The stored form of an option's line.
pub fn hide_new_value(line: &str) -> &str {
    if line == LOCAL_READS.0 { LOCAL_READS.1 } else { line }
}

fn split_prefix(line: &str) -> Option<(&str, &str)> {
    let rest = line.strip_prefix("#+")?.trim_start_matches('+').strip_prefix(' ')?;
    Some((line.strip_suffix(rest)?, rest))
}

/// Rewrites the archive's durations that a start is given, because release 4 reads only a number or what jiff parses, and
/// stops on `1.5d`. Durations that an earlier release has stored stay as they are.
pub fn make_portable(given: &mut Options) {
    for setting in [&ARCHIVE_INTERVAL, &ARCHIVE_KEEP_FOR] {
        if let Some(text) = given.text(setting).and_then(for_release_4) {
            given.set(setting, text);
        }
    }
}

/// The duration in a form that release 4 reads, if it does not read this one.
fn for_release_4(text: &str) -> Option<String> {
    if text.parse::<f64>().is_ok() || text.parse::<Span>().is_ok() {
        return None;
    }
    // jiff's spans end at 19,998 years, which as a retention period is as good as any longer time.
    const SECONDS_MAX: u64 = 631_107_417_600;
    let duration = Unit::Seconds.duration(text).ok()?;
    Some(match (duration.as_secs(), duration.subsec_nanos()) {
        (SECONDS_MAX.., _) => format!("{SECONDS_MAX}s"),
        (seconds, 0) => format!("{seconds}s"),
        (seconds, nanoseconds) => format!("{seconds}.{nanoseconds:09}s"),
    })
}

#[cfg(test)]
mod tests {
    use jiff::{Span, SpanRelativeTo};

    use super::{Options, uncomment};

    #[test]
    fn the_parser_of_release_4_reads_every_stored_duration() {
        for (given, milliseconds) in [
            ("1.5d", 129_600_000),
            ("0.0001w", 60_480),
            ("7d", 604_800_000),
            ("9999999d", 631_107_417_600_000),
        ] {
            for key in ["archive-interval", "archive-keep-for"] {
                let mut options: Options = toml::from_str(&format!("{key} = '{given}'")).unwrap();
                super::make_portable(&mut options);
                let stored: toml::Table = uncomment(&options.stored_lines().unwrap()).parse().unwrap();
                let span: Span = stored[key].as_str().unwrap().parse().unwrap();
                let found = span.to_duration(SpanRelativeTo::days_are_24_hours()).unwrap();
                assert_eq!(found.as_millis(), milliseconds, "{given}");
            }
        }
    }
}
