//! The request ARCHIVED, by which an archiver tells a node how current the archive is.

use crate::{DecodeError, Reader};

/// Its body: times in seconds since 1970, or 0 if they are not known. A node only repeats them in reports and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Archived {
    /// The time of the newest stored commit.
    pub commit: u64,
    /// The archive has every commit up to this time.
    pub complete: u64,
    /// Without another request by this time, the archive is stuck.
    pub due: u64,
}

impl Archived {
    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { commit: r.u64("commit")?, complete: r.u64("complete")?, due: r.u64("due")? })
    }
}
