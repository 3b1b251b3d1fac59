//! Types that the log writer and the node's disk space management exchange. All sizes are in bytes.

/// The resource whose shortage made a write fail. A retry may succeed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resource {
    #[default]
    DiskSpace,
    FileDescriptors,
}

/// Why a snapshot was not written or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFailure {
    pub text: String,
    /// The disk or a quota has refused a write.
    pub lacks_space: bool,
}

/// A failure for another reason than disk space.
impl From<String> for SnapshotFailure {
    fn from(text: String) -> Self {
        Self { text, lacks_space: false }
    }
}

/// What the log writer should free before it measures disk usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceRequest {
    /// Deletes the log before the newest snapshot, except for this many entries and those that an older snapshot needs.
    pub trailing: Option<u64>,
    /// Deletes obsolete files, oldest first, until this much space is free.
    pub wanted: u64,
    /// Releases the space reserved for future entries, and reserves none until the next request.
    pub unreserves: bool,
}

/// The disk usage of the log and the snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileUsage {
    /// Free space, or `u64::MAX` if the file system does not report it.
    pub free: u64,
    /// Space reserved for future entries, which the log can release.
    pub reserved: u64,
    /// Older snapshots, and segments that end before the newest snapshot. They only serve nodes that lag, and a start
    /// that finds the newest snapshot damaged.
    pub obsolete: u64,
    /// The segment that has entries on both sides of the newest snapshot.
    pub straddling: u64,
    /// The newest snapshot, unless it is a page table.
    pub snapshot: u64,
    /// That snapshot is uncompressed, and another of its size does not fit, or the request has asked for all space.
    pub needs_compression: bool,
    /// The size of a whole segment.
    pub segment: u64,
}
