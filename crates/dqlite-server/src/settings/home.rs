//! The directory in which an embedded node's options were stored. It tells that directory from its copies.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Earlier releases skip this comment, and drop it.
const PREFIX: &str = "# Stored in the directory with the inode and creation time:";

/// Neither the path nor the device is part of it: both change with mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home {
    inode: u64,
    /// Nanoseconds since 1970, or 0 if the file system does not tell. The roots of all volumes may have one inode number.
    created: u128,
}

impl Home {
    pub fn of(directory: &Path) -> Option<Self> {
        let found = directory.metadata().ok()?;
        let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Some(Self { inode: found.ino(), created: created.unwrap_or_default().as_nanos() })
    }

    pub fn differs_from(self, other: Self) -> bool {
        self.inode != other.inode || (self.created != other.created && self.created.min(other.created) > 0)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (inode, created) =
            text.lines().find_map(|line| line.strip_prefix(PREFIX))?.trim().split_once(' ')?;
        Some(Self { inode: inode.parse().ok()?, created: created.parse().ok()? })
    }

    pub(super) fn comment(self) -> String {
        format!("{PREFIX} {} {}\n", self.inode, self.created)
    }
}
