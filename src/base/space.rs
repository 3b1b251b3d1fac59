//! Disk space, as the log writer and the node's owner of disk space tell each other about it. All figures are bytes.

/// What a write lacked that may succeed later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resource {
    #[default]
    DiskSpace,
    FileDescriptors,
}

/// What the log writer is asked to do before it measures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceRequest {
    /// Deletes the log before the newest snapshot but for so many entries, and those that an older snapshot needs.
    pub trailing: Option<u64>,
    /// Deletes obsolete files, the oldest first, until so much is free.
    pub wanted: u64,
    /// Gives back the space that is reserved for later entries, and reserves none until the next request.
    pub unreserves: bool,
}

/// What the log and the snapshots hold of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileUsage {
    /// `u64::MAX` where the file system does not report it.
    pub free: u64,
    /// Space for later entries that the log can give back.
    pub reserved: u64,
    /// Older snapshots, and segments that end before the newest snapshot. They only serve nodes that lag, and a start
    /// that finds the newest snapshot damaged.
    pub obsolete: u64,
    /// The segment that has entries on both sides of the newest snapshot.
    pub straddling: u64,
    /// The newest snapshot, unless it is a page table.
    pub snapshot: u64,
    /// The size of a whole segment.
    pub segment: u64,
}
