//! Identifies the directory in which a node's options were stored, to distinguish it from its copies.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::{KEPT, Settings};

/// The comments in the stored options. A release skips and drops those that it does not know.
const NUMBERS: &str = "# Stored in the directory with the inode and creation time:";
/// A server's form of [`NUMBERS`]. After a downgrade, release 11 would take that for an embedded node's.
const SERVER_NUMBERS: &str = "# Stored by a server in the directory with the inode and creation time:";
const MACHINE: &str = "# Its machine:";
const PATH: &str = "# Its path:";
const ORIGINAL: &str = "# A copy of:";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    inode: u64,
    /// Nanoseconds since 1970, or 0 if the file system does not record it. The inode alone is not enough, since the
    /// roots of all volumes may have the same inode number.
    created: u128,
    /// The directory's absolute path, without links: they may lie in a folder that a deployment deletes. Release 7
    /// did not store it.
    path: Option<PathBuf>,
    /// The host name. Release 11 did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    /// No embedded node has run in the directory. A server stores its home only to protect its archive.
    #[serde(skip)]
    pub is_of_server: bool,
}

/// The directory that another was copied from, with its options as they were last seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub home: Home,
    pub archive: Option<String>,
    pub address: Option<String>,
    /// The end of its log when it was copied. Release 8 did not store it.
    pub copied_at: Option<LogEnd>,
    /// This directory has only taken the original's place, as after a restore. Its log is another one, and it may be a stray.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_successor: bool,
    /// The operator has said that the directory is a copy, so only the operator can say that it replaces the original.
    /// Then `home` may be the copy's own: a cloned disk has the same, and a server of release 11 has stored none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_declared: bool,
}

/// How far a directory's log has come, by the names of its files. It grows only when a node runs there, or is recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// The last entry in a closed segment or a snapshot.
    index: u64,
    has_open_segment: bool,
}

impl LogEnd {
    /// `None` if the directory cannot be listed.
    pub fn of(directory: &Path) -> Option<Self> {
        let (index, has_open_segment) = dqlite::admin::inspect::listed_log_end(directory).ok()?;
        Some(Self { index: index.0, has_open_segment })
    }

    /// Whether a node runs in the directory, or was killed there.
    pub fn is_open(self) -> bool {
        self.has_open_segment
    }

    /// Whether the log provably ended before this entry. The name of an open segment does not tell its entries.
    pub fn is_before(self, index: u64) -> bool {
        !self.has_open_segment && self.index < index
    }
}

impl Home {
    pub fn of(directory: &Path) -> Option<Self> {
        let found = directory.metadata().ok()?;
        let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let path = directory.canonicalize().ok();
        let created = created.unwrap_or_default().as_nanos();
        let machine = dqlite_os::platform::host_name();
        Some(Self { inode: found.ino(), created, path, machine, is_of_server: false })
    }

    pub(super) fn of_server(self) -> Self {
        Self { is_of_server: true, ..self }
    }

    /// The machine of this directory, if `copy` is provably another directory on another machine and cannot see this one.
    ///
    /// Containers get new names, and some sandboxes give a directory another inode at each start. So a copy must also
    /// have another creation time or path.
    pub fn machine_apart_from(&self, copy: &Self) -> Option<&str> {
        let is_copy = self.differs_from(copy) && (self.created != copy.created || self.path != copy.path);
        let machine = self.machine.as_deref()?;
        (is_copy && machine != copy.machine.as_deref()? && self.find().is_none()).then_some(machine)
    }

    /// Compares the inode and the creation time. The path and the device are ignored, since both change with mounts.
    pub fn differs_from(&self, other: &Self) -> bool {
        self.inode != other.inode || (self.created != other.created && self.created.min(other.created) > 0)
    }

    /// Where the directory was when its options were stored.
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Its path, if the same directory is still there.
    pub fn find(&self) -> Option<&Path> {
        let path = self.path.as_deref()?;
        (!Self::of(path)?.differs_from(self)).then_some(path)
    }

    /// Whether its path provably leads to another directory, or to none with a node's options. A failure to read is no
    /// proof.
    pub fn is_gone(&self) -> bool {
        let Some(path) = &self.path else { return false };
        let failure = path.join(KEPT).metadata().err().map(|error| error.kind());
        matches!(failure, Some(ErrorKind::NotFound | ErrorKind::NotADirectory))
            || Self::of(path).is_some_and(|found| found.differs_from(self))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let of_server = after(text, SERVER_NUMBERS);
        let (inode, created) = of_server.or_else(|| after(text, NUMBERS))?.trim().split_once(' ')?;
        let machine = after(text, MACHINE).and_then(|quoted| serde_json::from_str(quoted).ok());
        let path = after(text, PATH).and_then(|quoted| serde_json::from_str(quoted).ok());
        Some(Self {
            inode: inode.parse().ok()?,
            created: created.parse().ok()?,
            path,
            machine,
            is_of_server: of_server.is_some(),
        })
    }

    pub(super) fn comments(&self) -> String {
        let numbers = if self.is_of_server { SERVER_NUMBERS } else { NUMBERS };
        let machine = self.machine.as_ref().map(|name| json_comment(MACHINE, name)).unwrap_or_default();
        format!("{numbers} {} {}\n{}{machine}", self.inode, self.created, json_comment(PATH, &self.path))
    }
}

impl Settings {
    /// Records that no original of this directory is left on another machine. One on this machine still counts.
    pub fn forget_other_machines(&mut self) {
        for home in self.home.iter_mut().chain(self.original.as_mut().map(|it| &mut it.home)) {
            home.machine = None;
        }
        if let Some(original) = &mut self.original {
            original.is_declared = false;
        }
    }
}

impl Original {
    pub(super) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(after(text, ORIGINAL)?).ok()
    }

    pub(super) fn comment(&self) -> String {
        json_comment(ORIGINAL, self)
    }
}

fn after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(prefix))
}

/// Empty for a path that is not UTF-8. TOML forbids DEL in a comment.
fn json_comment(prefix: &str, value: &impl Serialize) -> String {
    let line = |json: String| format!("{prefix} {}\n", json.replace('\x7f', "\\u007f"));
    serde_json::to_string(value).map(line).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{Home, LogEnd, Original};
    use crate::settings::{KEPT, Settings};

    #[test]
    fn a_directory_with_any_name_is_found_again_until_it_moves() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().canonicalize().unwrap().join("a \"b\"\nvoters = 9\x7f");
        std::fs::create_dir(&path).unwrap();
        let home = Home::of(&path).unwrap();
        let original = Original {
            home: home.clone(),
            archive: Some("/backups".to_owned()),
            address: None,
            copied_at: LogEnd::of(&path),
            is_successor: true,
            is_declared: true,
        };
        let settings = Settings { home: Some(home.clone()), original: Some(original), ..Settings::default() };
        settings.keep(place.path()).unwrap();
        assert_eq!(Settings::read(&place.path().join(KEPT), false).unwrap(), settings);
        assert_eq!(home.find(), Some(&*path));
        std::fs::rename(&path, place.path().join("moved")).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(home.find(), None);
    }

    #[test]
    fn a_directory_is_found_after_the_link_to_it_is_deleted() {
        let place = tempfile::tempdir().unwrap();
        let link = place.path().join("link");
        std::os::unix::fs::symlink(place.path(), &link).unwrap();
        let home = Home::of(&link).unwrap();
        std::fs::remove_file(link).unwrap();
        assert!(home.find().is_some());
    }

    #[test]
    fn the_original_that_release_8_has_stored_is_read() {
        let text =
            r#"# A copy of: {"home":{"inode":1,"created":2,"path":"/a"},"archive":"/b","address":null}"#;
        assert_eq!(Original::parse(text).unwrap().copied_at, None);
    }
}
