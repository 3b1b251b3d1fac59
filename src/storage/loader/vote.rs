//! The stored term and vote, and whether a node may start without them.

use super::loss::has_other_voters;
use super::read::whole;
use super::{ADVICE, LoadError};
use crate::base::{Index, NodeId};
use crate::codec::membership::Configuration;
use crate::disk::Disk;
use crate::format::metadata::{self, Metadata};
use crate::format::names;

/// The newest metadata. A file that is too short counts as none.
pub(super) fn read<D: Disk>(disk: &mut D, files: &[(String, u64)]) -> Result<Option<Metadata>, LoadError> {
    let mut read = |name: &str| {
        if !files.iter().any(|(file, _)| file == name) {
            return Ok(None);
        }
        Ok::<_, LoadError>(metadata::decode(name, &whole(disk, name)?)?)
    };
    let [first, second] = names::METADATA;
    Ok(metadata::latest(read(first)?, read(second)?)?)
}

/// Without metadata a vote may be forgotten: that is harmless only where no other node's vote counts, or
/// where no vote was ever asked for. `last`: the last entry that the log has had.
pub(super) fn check_lost(
    id: NodeId,
    configuration: &Configuration,
    last: Index,
    snapshot_index: Index,
) -> Result<(), LoadError> {
    let only_voter = !has_other_voters(configuration, id) && configuration.get(id).is_some();
    if only_voter || snapshot_index == Index(0) && last <= Index(1) {
        return Ok(());
    }
    let voters = configuration.voters().count();
    Err(LoadError::new(format_args!(
        "neither metadata1 nor metadata2 is there, but a log up to index {last} of a cluster with {voters} \
         voters: a vote of this node may be forgotten; {ADVICE}"
    )))
}
