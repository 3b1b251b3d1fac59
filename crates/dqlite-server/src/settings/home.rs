//! The directory in which an embedded node's options were stored. It tells that directory from its copies.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The comments in the stored options, for a directory's numbers and for its path. Earlier releases skip them, and drop
/// those that they do not know.
pub(super) struct Comments(&'static str, &'static str);

/// The directory itself.
pub(super) const OWN: Comments =
    Comments("# Stored in the directory with the inode and creation time:", "# Its path:");

/// The directory that this one is a copy of.
pub(super) const ORIGINAL: Comments =
    Comments("# Copied from the directory with the inode and creation time:", "# The original's path:");

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    inode: u64,
    /// Nanoseconds since 1970, or 0 if the file system does not tell. The roots of all volumes may have one inode number.
    created: u128,
    /// Where to look for it. Release 7 did not store that.
    path: Option<PathBuf>,
}

impl Home {
    pub fn of(directory: &Path) -> Option<Self> {
        let found = directory.metadata().ok()?;
        let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let path = std::path::absolute(directory).ok();
        Some(Self { inode: found.ino(), created: created.unwrap_or_default().as_nanos(), path })
    }

    /// Neither the path nor the device counts: both change with mounts.
    pub fn differs_from(&self, other: &Self) -> bool {
        self.inode != other.inode || (self.created != other.created && self.created.min(other.created) > 0)
    }

    /// Its path, if the same directory is still there.
    pub fn find(&self) -> Option<&Path> {
        let path = self.path.as_deref()?;
        (!Self::of(path)?.differs_from(self)).then_some(path)
    }

    pub(super) fn parse(text: &str, comments: &Comments) -> Option<Self> {
        let after = |prefix| text.lines().find_map(|line| line.strip_prefix(prefix));
        let (inode, created) = after(comments.0)?.trim().split_once(' ')?;
        let path = after(comments.1).and_then(|quoted| serde_json::from_str(quoted).ok());
        Some(Self { inode: inode.parse().ok()?, created: created.parse().ok()?, path })
    }

    pub(super) fn to_comments(&self, comments: &Comments) -> String {
        let mut text = format!("{} {} {}\n", comments.0, self.inode, self.created);
        // In quotes, as in JSON, which has no form for a path that is not UTF-8. TOML forbids DEL in a comment.
        if let Some(quoted) = self.path.as_ref().and_then(|path| serde_json::to_string(path).ok()) {
            text += &format!("{} {}\n", comments.1, quoted.replace('\x7f', "\\u007f"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::Home;
    use crate::settings::{KEPT, Settings};

    #[test]
    fn a_directory_with_any_name_is_found_again_until_it_moves() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("a \"b\"\nvoters = 9\x7f");
        std::fs::create_dir(&path).unwrap();
        let settings =
            Settings { home: Home::of(place.path()), original: Home::of(&path), ..Settings::default() };
        settings.keep(place.path()).unwrap();
        let stored = Settings::read(&place.path().join(KEPT), false).unwrap();
        assert_eq!(stored, settings);
        let original = stored.original.unwrap();
        assert_eq!(original.find(), Some(&*path));
        std::fs::rename(&path, place.path().join("moved")).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(original.find(), None);
    }
}
