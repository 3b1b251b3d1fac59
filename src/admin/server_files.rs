//! Files of a managed server, beside those of its node: its identity, and the servers of its cluster.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::member::Member;
use crate::base::{NodeId, Role};
use crate::disk::{Disk, RealDisk};

/// File with the server's own address and id.
pub const SERVER_INFO: &str = "server-info";

/// File with the last known servers of the cluster.
pub const NODE_STORE: &str = "node-store";

const VERSION: &str = "v1";

/// Limit for each file: room for 4,000 servers with the longest addresses.
const FILE_BYTES_MAX: u64 = 16 << 20;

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
        write!(f, "{}: {} expected, found '{:.200}'", self.file, self.expected, self.found)
    }
}

impl std::error::Error for Malformed {}

/// Parser of lines, as strict as C's: a file that this does not understand must not be overwritten.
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
        let (line, rest) = self.rest.split_once('\n').ok_or_else(|| self.malformed(expected, self.rest))?;
        self.rest = rest;
        Ok(line)
    }

    fn id(&mut self) -> Result<NodeId, Malformed> {
        const EXPECTED: &str = "an id in decimal digits";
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
        match line {
            "voter" => Ok(Role::Voter),
            "standby" => Ok(Role::StandBy),
            "spare" => Ok(Role::Spare),
            other => Err(self.malformed(EXPECTED, other)),
        }
    }
}

impl ServerInfo {
    /// Parses `server-info`; `None` for an empty text, which means that the server was never started.
    ///
    /// # Errors
    /// The text is not exactly the three lines that [`Self::encode`] writes.
    pub fn decode(text: &str) -> Result<Option<Self>, Malformed> {
        if text.is_empty() {
            return Ok(None);
        }
        let mut lines = Lines::new(SERVER_INFO, text)?;
        let address = lines.next("an address")?.to_owned();
        let id = lines.id()?;
        if lines.rest.is_empty() {
            Ok(Some(Self { address, id }))
        } else {
            Err(lines.malformed("the end of the file", lines.rest))
        }
    }

    /// The text of `server-info`.
    #[must_use]
    pub fn encode(&self) -> String {
        format!("{VERSION}\n{}\n{}\n", self.address, self.id)
    }
}

/// Parses `node-store`; `None` for an empty text.
///
/// # Errors
/// The text is not as [`encode_store`] writes it.
pub fn decode_store(text: &str) -> Result<Option<Vec<Member>>, Malformed> {
    if text.is_empty() {
        return Ok(None);
    }
    let mut lines = Lines::new(NODE_STORE, text)?;
    let mut members = Vec::new();
    while !lines.rest.is_empty() {
        let address = lines.next("an address")?.as_bytes().to_vec();
        let id = lines.id()?;
        members.push(Member { id, address, role: lines.role()? });
    }
    Ok(Some(members))
}

/// The text of `node-store`.
#[must_use]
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

/// Reads a file; creates it empty if there is none.
///
/// # Errors
/// The system's error; `InvalidData` if the content is not text, `FileTooLarge` beyond 16 MiB.
pub fn read_or_create(directory: &Path, name: &str) -> io::Result<String> {
    let path = directory.join(name);
    let file = OpenOptions::new().read(true).create(true).append(true).mode(0o664).open(&path)?;
    let mut text = String::new();
    if file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "at most 16 MiB expected, found a larger file",
        ));
    }
    Ok(text)
}

/// Replaces the content of a file at once, so that neither a crash nor a reader ever finds half of it. It is
/// durable when this returns: the cluster may know the server from then on.
///
/// # Errors
/// The system's error; then the file is unchanged.
pub fn replace(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = directory.join(name);
    let permissions = fs::metadata(&path).map(|found| found.permissions());
    store(&mut RealDisk::open(directory)?, name, text.as_bytes())?;
    // Keeps the permissions of the old file.
    permissions.map_or(Ok(()), |permissions| fs::set_permissions(&path, permissions))
}

fn store<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    if disk.read_all(name).is_ok_and(|found| found == bytes) {
        // A full disk keeps no server down. The process that wrote the file may have been killed before the syncs.
        let mut file = disk.open(name)?;
        disk.sync(&mut file)?;
        return disk.sync_dir();
    }
    let temporary = format!("{name}-tmp");
    match disk.unlink(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = disk.create(&temporary)?;
    disk.write_at(&mut file, 0, bytes)?;
    // Before the rename: else a crash can leave the file empty, which means a new server.
    disk.sync(&mut file)?;
    disk.rename(&temporary, name)?;
    // Before the server joins a cluster under this id: else a crash brings the old, empty file back.
    disk.sync_dir()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;
    use crate::disk::simulated::{Fault, Survival};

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
            ("v2\na\n1\n", "server-info: the version v1 expected, found 'v2'"),
            ("v1\na\n1", "server-info: an id in decimal digits expected, found '1'"),
            ("v1\na\n+1\n", "server-info: an id in decimal digits expected, found '+1'"),
            (
                "v1\na\n18446744073709551616\n",
                "server-info: an id in decimal digits expected, found '18446744073709551616'",
            ),
            ("v1\na\n1\n\n", "server-info: the end of the file expected, found '\n'"),
        ] {
            assert_eq!(ServerInfo::decode(text).unwrap_err().to_string(), reason);
        }
        for text in
            ["v1", "v1\na\n", "v1\na\n1\n", "v1\na\n1\nVoter\n", "v1\na\n1\nvoter\n\n", "v1\na\n\nvoter\n"]
        {
            decode_store(text).unwrap_err();
        }
    }

    #[test]
    fn a_file_is_made_empty_and_replaced_whole() {
        let place = tempfile::tempdir().unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), "");
        replace(place.path(), NODE_STORE, STORE).unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), STORE);
        replace(place.path(), NODE_STORE, "v1\n").unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), "v1\n");
        assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_huge_file_is_refused() {
        let place = tempfile::tempdir().unwrap();
        let file = OpenOptions::new().create_new(true).write(true).open(place.path().join(NODE_STORE));
        file.unwrap().set_len(2 << 30).unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn what_is_there_already_needs_no_room() {
        let disk = SimulatedDisk::new(1);
        store(&mut disk.clone(), SERVER_INFO, b"same").unwrap();
        disk.set_capacity(Some(disk.used_bytes()));
        store(&mut disk.clone(), SERVER_INFO, b"other").unwrap_err();
        store(&mut disk.clone(), SERVER_INFO, b"same").unwrap();
    }

    #[test]
    fn a_power_cut_leaves_the_old_text_or_the_new_one_and_after_success_the_new_one() {
        for number in 0.. {
            let mut done = false;
            for survival in [Survival::Nothing, Survival::Torn, Survival::Everything] {
                let disk = SimulatedDisk::new(number);
                disk.put(SERVER_INFO, b"old");
                disk.fail_at(number, Fault::PowerOff);
                done = store(&mut disk.clone(), SERVER_INFO, b"new").is_ok();
                disk.crash(survival);
                let found = disk.content(SERVER_INFO).unwrap();
                assert!(found == b"new" || (!done && found == b"old"), "{number} {survival:?}: {found:?}");
                store(&mut disk.clone(), SERVER_INFO, b"newer").unwrap();
            }
            if done {
                break;
            }
        }
    }
}
