//! Identifies the directory in which an embedded node's options were stored, to distinguish it from its copies.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

/// The comments in the stored options. Earlier releases skip them, and drop those that they do not know.
const NUMBERS: &str = "# Stored in the directory with the inode and creation time:";
const PATH: &str = "# Its path:";
const ORIGINAL: &str = "# A copy of:";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    inode: u64,
    /// Nanoseconds since 1970, or 0 if the file system does not record it. The inode alone is not enough, since the
    /// roots of all volumes may have the same inode number.
    created: u128,
    /// The directory's absolute path. Release 7 did not store it.
    path: Option<PathBuf>,
}

/// The directory that another was copied from, with its options as they were last seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub home: Home,
    pub archive: Option<String>,
    pub address: Option<String>,
}

impl Home {
    pub fn of(directory: &Path) -> Option<Self> {
        let found = directory.metadata().ok()?;
        let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let path = std::path::absolute(directory).ok();
        Some(Self { inode: found.ino(), created: created.unwrap_or_default().as_nanos(), path })
    }

    /// Compares the inode and the creation time. The path and the device are ignored, since both change with mounts.
    pub fn differs_from(&self, other: &Self) -> bool {
        self.inode != other.inode || (self.created != other.created && self.created.min(other.created) > 0)
    }

    /// Its path, if the same directory is still there.
    pub fn find(&self) -> Option<&Path> {
        let path = self.path.as_deref()?;
        (!Self::of(path)?.differs_from(self)).then_some(path)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (inode, created) = after(text, NUMBERS)?.trim().split_once(' ')?;
        let path = after(text, PATH).and_then(|quoted| serde_json::from_str(quoted).ok());
        Some(Self { inode: inode.parse().ok()?, created: created.parse().ok()?, path })
    }

    pub(super) fn comments(&self) -> String {
        format!("{NUMBERS} {} {}\n{}", self.inode, self.created, json_comment(PATH, &self.path))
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
    use super::{Home, Original};
    use crate::settings::{KEPT, Settings};

    #[test]
    fn a_directory_with_any_name_is_found_again_until_it_moves() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("a \"b\"\nvoters = 9\x7f");
        std::fs::create_dir(&path).unwrap();
        let home = Home::of(&path).unwrap();
        let original = Original { home: home.clone(), archive: Some("/backups".to_owned()), address: None };
        let settings = Settings { home: Some(home.clone()), original: Some(original), ..Settings::default() };
        settings.keep(place.path()).unwrap();
        assert_eq!(Settings::read(&place.path().join(KEPT), false).unwrap(), settings);
        assert_eq!(home.find(), Some(&*path));
        std::fs::rename(&path, place.path().join("moved")).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(home.find(), None);
    }
}
