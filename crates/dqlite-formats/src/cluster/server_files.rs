//! The files `server-info` and `node-store` of a managed server, in the format of the C library.

use std::fmt;

use crate::cluster::names::{NODE_STORE, SERVER_INFO};
use crate::cluster::{Member, NodeId, Role};

const VERSION: &str = "v1";

/// Identity of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// The address under which others reach the server.
    pub address: String,
    pub id: NodeId,
}

/// A file with invalid content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Malformed {
    file: &'static str,
    expected: &'static str,
    found: String,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: expected {}, found '{:.200}'", self.file, self.expected, self.found)
    }
}

impl std::error::Error for Malformed {}

/// Parses the text as it is, since an address may have any characters. If that fails, parses it without what editors add: a
/// byte-order mark, other line ends, blank lines, and spaces around lines.
fn parse_edited<T>(text: &str, parse: fn(&str) -> Result<T, Malformed>) -> Result<Option<T>, Malformed> {
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = parse(text).or_else(|_| {
        let lines = text.trim_start_matches('\u{feff}').split_inclusive(['\r', '\n']);
        let lines = lines.filter(|line| !line.trim_ascii().is_empty());
        let end = |line: &str| if line.ends_with(['\r', '\n']) { "\n" } else { "" };
        parse(&lines.flat_map(|line| [line.trim_ascii(), end(line)]).collect::<String>())
    });
    parsed.map(Some)
}

/// Parser of lines. A file that this does not understand must not be overwritten.
struct Lines<'a> {
    file: &'static str,
    rest: &'a str,
}

impl<'a> Lines<'a> {
    /// Starts after the version line.
    fn new(file: &'static str, text: &'a str) -> Result<Self, Malformed> {
        let mut lines = Self { file, rest: text };
        match lines.next("the version v1")? {
            VERSION => Ok(lines),
            other => Err(lines.malformed("the version v1", other)),
        }
    }

    fn malformed(&self, expected: &'static str, found: &str) -> Malformed {
        Malformed { file: self.file, expected, found: found.to_owned() }
    }

    fn next(&mut self, expected: &'static str) -> Result<&'a str, Malformed> {
        if self.rest.is_empty() {
            return Err(self.malformed(expected, ""));
        }
        let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
        self.rest = rest;
        Ok(line)
    }

    fn id(&mut self) -> Result<NodeId, Malformed> {
        const EXPECTED: &str = "an id in decimal digits";
        // A truncated file would give another valid id.
        if !self.rest.contains('\n') {
            return Err(self.malformed("an id and a line end after it", self.rest));
        }
        let line = self.next(EXPECTED)?;
        let digits = !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_digit());
        match line.parse() {
            Ok(id) if digits => Ok(NodeId(id)),
            _ => Err(self.malformed(EXPECTED, line)),
        }
    }

    fn role(&mut self) -> Result<Role, Malformed> {
        const EXPECTED: &str = "voter, standby or spare";
        let line = self.next(EXPECTED)?;
        match line.to_ascii_lowercase().as_str() {
            "voter" => Ok(Role::Voter),
            "standby" | "stand-by" => Ok(Role::StandBy),
            "spare" => Ok(Role::Spare),
            _ => Err(self.malformed(EXPECTED, line)),
        }
    }
}

impl ServerInfo {
    /// Parses `server-info`; `None` for an empty text, which means that the server was never started.
    ///
    /// # Errors
    /// The text is not the three lines that [`Self::encode`] writes.
    pub fn decode(text: &str) -> Result<Option<Self>, Malformed> {
        parse_edited(text, Self::parse)
    }

    fn parse(text: &str) -> Result<Self, Malformed> {
        let mut lines = Lines::new(SERVER_INFO, text)?;
        let address = lines.next("an address")?.to_owned();
        let id = lines.id()?;
        if lines.rest.is_empty() {
            Ok(Self { address, id })
        } else {
            Err(lines.malformed("the end of the file", lines.rest))
        }
    }

    /// The text of `server-info`.
    pub fn encode(&self) -> String {
        format!("{VERSION}\n{}\n{}\n", self.address, self.id)
    }
}

/// Parses `node-store`; `None` for an empty text.
///
/// # Errors
/// The text is not as [`encode_store`] writes it.
pub fn decode_store(text: &str) -> Result<Option<Vec<Member>>, Malformed> {
    parse_edited(text, parse_store)
}

fn parse_store(text: &str) -> Result<Vec<Member>, Malformed> {
    let mut lines = Lines::new(NODE_STORE, text)?;
    let mut members = Vec::new();
    while !lines.rest.is_empty() {
        let address = lines.next("an address")?.as_bytes().to_vec();
        let id = lines.id()?;
        members.push(Member { id, address, role: lines.role()? });
    }
    Ok(members)
}

/// The text of `node-store`.
pub fn encode_store(members: &[Member]) -> String {
    let mut text = format!("{VERSION}\n");
    for Member { id, address, role } in members {
        let role = match role {
            Role::Voter => "voter",
            Role::StandBy => "standby",
            Role::Spare => "spare",
        };
        text.push_str(&format!("{}\n{id}\n{role}\n", String::from_utf8_lossy(address)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: &str =
        "v1\n127.0.0.1:21201\n3297041220608546238\nvoter\n127.0.0.1:21202\n13394524248352739267\nspare\n";

    #[test]
    fn the_files_of_the_c_library_are_read_and_written() {
        let members = decode_store(STORE).unwrap().unwrap();
        let roles: Vec<_> = members.iter().map(|member| (member.id.0, member.role)).collect();
        assert_eq!(
            roles,
            [(3_297_041_220_608_546_238, Role::Voter), (13_394_524_248_352_739_267, Role::Spare)]
        );
        assert_eq!(encode_store(&members), STORE);
        assert_eq!(decode_store("v1\n").unwrap(), Some(vec![]));
        assert_eq!(decode_store("").unwrap(), None);

        let text = "v1\n127.0.0.1:21201\n3297041220608546238\n";
        let info = ServerInfo::decode(text).unwrap().unwrap();
        assert_eq!((info.address.as_str(), info.id.0), ("127.0.0.1:21201", 3_297_041_220_608_546_238));
        assert_eq!(info.encode(), text);
        assert_eq!(ServerInfo::decode("").unwrap(), None);
    }

    #[test]
    fn anything_else_is_refused_with_the_reason() {
        for (text, reason) in [
            ("v2\na\n1\n", "server-info: expected the version v1, found 'v2'"),
            ("v1\na\n1", "server-info: expected an id and a line end after it, found '1'"),
            ("v1\na\n+1\n", "server-info: expected an id in decimal digits, found '+1'"),
            (
                "v1\na\n18446744073709551616\n",
                "server-info: expected an id in decimal digits, found '18446744073709551616'",
            ),
            ("v1\na\n1\nb", "server-info: expected the end of the file, found 'b'"),
        ] {
            assert_eq!(ServerInfo::decode(text).unwrap_err().to_string(), reason);
        }
        for text in
            ["\n", "v1\na\n", "v1\na\n1\n", "v1\na\n1\nvote", "v1\na\n1\nvoter\nb", "v1\na\n\nvoter\n"]
        {
            decode_store(text).unwrap_err();
        }
    }

    #[test]
    fn what_an_editor_saves_gives_the_same_members() {
        let info = "v1\na:1\n7\n";
        for start in ["", "\u{feff}", "\n"] {
            for end in ["\n", "\r\n", "\r", " \n", "\n\n", "\n\t"] {
                let saved = |text: &str| format!("{start}{}", text.replace('\n', end));
                assert_eq!(ServerInfo::decode(&saved(info)), ServerInfo::decode(info));
                for text in [STORE, STORE.trim_end(), &STORE.replace("voter", "Voter")] {
                    assert_eq!(decode_store(&saved(text)), decode_store(STORE), "{:?}", saved(text));
                }
            }
        }
    }
}
