//! Parser of `info.yaml` and `cluster.yaml`, the files of go-dqlite's `app` package, which people also edit by hand.
//!
//! It reads the parser's events and builds no tree, so neither aliases nor nesting take memory or stack.

use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use super::Member;
use crate::files::text_file::{self, excerpt};

/// Limit for nesting in the values of keys that are ignored.
const DEPTH_MAX: usize = 16;

/// The node of `info.yaml`, and the members of `cluster.yaml` with that node among them.
pub fn read(info: &Path, cluster: &Path) -> anyhow::Result<(Member, Vec<Member>)> {
    let text = text_file::read(info).with_context(|| format!("cannot read {}", info.display()))?;
    let own = parse_info(&text).with_context(|| info.display().to_string())?;
    let mut members = read_members(cluster)?;
    // go-dqlite gives the id 0 to the addresses that it was told to join.
    let to_join: Vec<_> = members.iter().filter(|it| it.id == 0).map(|it| it.address.as_str()).collect();
    ensure!(
        to_join.is_empty(),
        "{} has ID 0, so its node of go-dqlite has not joined its cluster yet: let its program join first, or use an \
         empty directory with --join {}",
        cluster.display(),
        to_join.join(",")
    );
    // A node that was stopped while it joined may be missing in its own list.
    if !members.iter().any(|member| member.id == own.id) {
        members.push(own.clone());
    }
    Ok((own, members))
}

/// The members in a file that has the format of `cluster.yaml`.
pub fn read_members(path: &Path) -> anyhow::Result<Vec<Member>> {
    let text = text_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    parse_cluster(&text).with_context(|| path.display().to_string())
}

fn parse_info(text: &str) -> anyhow::Result<Member> {
    Events::document(text, |events, first| events.member(first, 1))?
        .context("ID, Address and Role expected, found an empty file")
}

fn parse_cluster(text: &str) -> anyhow::Result<Vec<Member>> {
    let members = Events::document(text, |events, first| {
        ensure!(matches!(first, Event::SequenceStart(..)), "a list of nodes expected");
        let mut members = Vec::new();
        loop {
            match events.next()? {
                Event::SequenceEnd => return Ok(members),
                event => members.push(events.member(event, 0)?),
            }
        }
    });
    Ok(members?.unwrap_or_default())
}

/// The events of one file.
struct Events<'a> {
    parser: Parser<std::str::Chars<'a>>,
    /// The line number to report in an error.
    line: usize,
}

impl<'a> Events<'a> {
    /// Parses the file's only non-empty document by calling `content` with its first event.
    fn document<T>(
        text: &'a str,
        content: impl Fn(&mut Self, Event) -> anyhow::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        let mut events = Self { parser: Parser::new_from_str(text), line: 1 };
        let mut read = || {
            let mut found = None;
            loop {
                match events.next()? {
                    Event::StreamEnd => return Ok(found),
                    Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
                    event if is_null(&event) => {}
                    _ if found.is_some() => bail!("one document expected, found a second one"),
                    event => found = Some(content(&mut events, event)?),
                }
            }
        };
        read().with_context(|| format!("line {}", events.line))
    }

    fn next(&mut self) -> anyhow::Result<Event> {
        let next = self.parser.next_token();
        self.line = next.as_ref().map_or_else(|error| error.marker().line(), |(_, marker)| marker.line());
        match next.map_err(|error| anyhow!("{}", error.info()))?.0 {
            Event::Alias(_) => bail!("a value expected, found an alias: write the value out"),
            event => Ok(event),
        }
    }

    /// Reads the mapping that begins with `first`.
    fn member(&mut self, first: Event, least_id: u64) -> anyhow::Result<Member> {
        match first {
            Event::MappingStart(..) => {}
            Event::Scalar(text, ..) => {
                bail!("a node with ID, Address and Role expected, found {}", excerpt(&text))
            }
            _ => bail!("a node with ID, Address and Role expected, found a list"),
        }
        let begun = self.line;
        let mut id = None;
        let mut address = None;
        let mut role = None;
        loop {
            let key = match self.next()? {
                Event::MappingEnd => break,
                Event::Scalar(key, ..) => key,
                _ => bail!("a key expected, such as ID"),
            };
            let is_repeated = match key.to_ascii_lowercase().as_str() {
                "id" => id.replace(self.number(&key, least_id, u64::MAX)?).is_some(),
                "role" => role.replace(self.number(&key, 0, 2)?).is_some(),
                "address" => address.replace(self.address(&key)?).is_some(),
                // Skipping a YAML merge would silently ignore the merged keys.
                "<<" => bail!("a key expected, found a merge: write the values out"),
                _ => self.skip_value().map(|()| false)?,
            };
            ensure!(!is_repeated, "one {key} expected, found a second one");
        }
        self.line = begun;
        Ok(Member {
            id: id.context("the node has no ID")?,
            address: address.context("the node has no Address")?,
            // As in go-dqlite, the default is a voter.
            role: role.unwrap_or(0),
        })
    }

    fn scalar(&mut self, key: &str) -> anyhow::Result<String> {
        let line = self.line;
        match self.next()? {
            event if is_null(&event) => {
                // The parser places a missing value at whatever follows.
                self.line = line;
                bail!("{key}: a value expected, found none")
            }
            Event::Scalar(text, ..) => Ok(text.trim().to_owned()),
            _ => bail!("{key}: a single value expected, found a list or a mapping"),
        }
    }

    fn number(&mut self, key: &str, least: u64, most: u64) -> anyhow::Result<u64> {
        let text = self.scalar(key)?;
        let number = match text.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).ok(),
            // Go reads these as octal.
            None if text.starts_with('0') && text.trim_start_matches('0').len() > 1 => {
                bail!("{key}: a number without a leading zero expected, found {}", excerpt(&text))
            }
            None => text.parse().ok(),
        };
        let number = number.filter(|number| (least..=most).contains(number));
        number.with_context(|| {
            format!("{key}: a whole number from {least} to {most} expected, found {}", excerpt(&text))
        })
    }

    fn address(&mut self, key: &str) -> anyhow::Result<String> {
        let text = self.scalar(key)?;
        let is_plain = !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control());
        ensure!(is_plain, "{key}: HOST:PORT expected, found {}", excerpt(&text));
        Ok(text)
    }

    fn skip_value(&mut self) -> anyhow::Result<()> {
        let mut depth = 0_usize;
        loop {
            match self.next()? {
                Event::SequenceStart(..) | Event::MappingStart(..) => depth += 1,
                Event::SequenceEnd | Event::MappingEnd => depth = depth.saturating_sub(1),
                _ => {}
            }
            ensure!(depth <= DEPTH_MAX, "at most {DEPTH_MAX} levels of nesting expected");
            if depth == 0 {
                return Ok(());
            }
        }
    }
}

fn is_null(event: &Event) -> bool {
    matches!(event, Event::Scalar(text, TScalarStyle::Plain, ..)
        if matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_go_dqlite_is_understood() {
        let place = tempfile::tempdir().unwrap();
        let info = place.path().join("info.yaml");
        let cluster = place.path().join("cluster.yaml");
        std::fs::write(&info, "\u{feff}ID: 13394524248352739267\nAddress: 127.0.0.1:9002\nRole: 2\n")
            .unwrap();
        std::fs::write(&cluster, "- ID: 3297041220608546238\n  Address: 127.0.0.1:9001\n  Role: 0\n")
            .unwrap();
        let expected = |id, port, role| Member { id, address: format!("127.0.0.1:{port}"), role };
        let second = expected(13_394_524_248_352_739_267, 9002, 2);
        let members = vec![expected(3_297_041_220_608_546_238, 9001, 0), second.clone()];
        assert_eq!(read(&info, &cluster).unwrap(), (second, members));
        std::fs::write(&cluster, "- ID: 1\n  Role: 0\n").unwrap();
        let error = format!("{:#}", read(&info, &cluster).unwrap_err());
        assert!(error.contains("cluster.yaml: line 1: the node has no Address"), "{error}");
        assert!(!error.contains("info.yaml"), "{error}");
        std::fs::write(&cluster, "- {ID: 0, Address: a, Role: 0}").unwrap();
        assert!(read(&info, &cluster).unwrap_err().to_string().ends_with("--join a"));
    }

    #[test]
    fn what_people_and_tools_write_gives_the_same_node() {
        for text in [
            "---\r\n# moved\r\nID: 16 \r\nAddress: 'a:1' # new\r\nRole: 1\r\n...\r\n",
            "{\"ID\": \"16\", \"Address\": \" a:1\", \"Role\": 1}",
            "role: 1\nid: 0x10\naddress: a:1\nNote: {by: [me]}\n---\n",
        ] {
            assert_eq!(parse_info(text).unwrap(), Member { id: 16, address: "a:1".to_owned(), role: 1 });
        }
        assert_eq!(parse_info("ID: 1\nAddress: a:1").unwrap().role, 0);
        for text in ["", "[]", "null", "# none\n"] {
            assert_eq!(parse_cluster(text).unwrap(), []);
        }
    }

    #[test]
    fn anything_else_is_refused_with_the_line_and_the_cause() {
        let nested = "- ".repeat(100_000);
        let deep = format!("a:\n {}x", "- ".repeat(100_000));
        for (text, reason) in [
            ("", "ID, Address and Role expected"),
            ("ID: 0", "line 1: ID: a whole number from 1"),
            ("ID: 1.3e19", "line 1: ID: a whole number"),
            ("ID: 010", "line 1: ID: a number without a leading zero"),
            ("ID: 1\nRole: 3", "line 2: Role: a whole number from 0 to 2"),
            ("ID: 1\nID: 2", "line 2: one ID expected"),
            ("ID: 1\nAddress:\nRole: 0", "line 2: Address: a value expected"),
            ("Address: a:1\n  b:2\n", "line 1: Address: HOST:PORT expected"),
            ("a: &a [x]\nb: [*a, *a]", "line 2: a value expected, found an alias"),
            ("ID: 1\nAddress: a\nRole: 0\n---\nID: 2", "line 5: one document expected"),
            (&nested, "line 1: a node with ID"),
            (&deep, "line 2: at most 16 levels"),
        ] {
            let error = format!("{:#}", parse_info(text).unwrap_err());
            assert!(error.starts_with(reason), "{error}");
        }
        for text in ["a", "- ID: x", "- a", "ID: 1", &nested, &"[".repeat(100_000)] {
            parse_cluster(text).unwrap_err();
        }
    }
}
