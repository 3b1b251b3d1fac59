//! The stored term and vote, and whether a node may start without them.

use super::loss::has_other_voters;
use super::read::whole;
use super::{ADVICE, LoadError, repair};
use crate::base::{Index, NodeId, Term};
use crate::codec::membership::Configuration;
use crate::disk::Disk;
use crate::format::metadata::{self, Metadata};
use crate::format::{FormatError, names};
use crate::storage::records::History;

/// Advice for damaged metadata. Without both files [`check_lost`] decides; with one, an old vote might count.
const ADVICE_DAMAGED: &str =
    "restore the file, or move away metadata1 and metadata2: an only voter and a recovery do not need them";

/// Advice where the node has started with this recovery before.
const ADVICE_COPIED: &str = "restore the files, or stop all nodes, recover once more, and copy the log again";

/// The newest metadata. A file that is too short counts as none.
pub(super) fn read<D: Disk>(disk: &mut D, files: &[(String, u64)]) -> Result<Option<Metadata>, LoadError> {
    let damaged = |error: FormatError| LoadError::new(format_args!("{error}; {ADVICE_DAMAGED}"));
    let mut read = |name: &str| {
        if !files.iter().any(|(file, _)| file == name) {
            return Ok(None);
        }
        metadata::decode(name, &whole(disk, name)?).map_err(damaged)
    };
    let [first, second] = names::METADATA;
    metadata::latest(read(first)?, read(second)?).map_err(damaged)
}

/// The term and the vote in the newest metadata; 0 without any.
pub(in crate::storage) fn stored_vote<D: Disk>(disk: &mut D) -> Result<(Term, NodeId), LoadError> {
    let files = disk.list()?;
    Ok(read(disk, &files)?.map(|metadata| (metadata.term, metadata.voted_for)).unwrap_or_default())
}

/// Makes the metadata durable for a start, with a term no lower than the log's `highest`. Returns it.
pub(super) fn store<D: Disk>(
    disk: &mut D,
    files: &[(String, u64)],
    stored: Metadata,
    highest: Term,
    notes: &mut Vec<String>,
) -> Result<Metadata, LoadError> {
    repair::sync_metadata(disk, files)?;
    if highest <= stored.term {
        return Ok(stored);
    }
    notes.push(format!("term raised from {} to that of the log, {highest}", stored.term));
    let raised = Metadata { version: stored.version.saturating_add(1), term: highest, voted_for: NodeId(0) };
    // Sync before this node acts in that term. Otherwise a crash forgets a vote given in it.
    repair::store_metadata(disk, &raised)?;
    Ok(raised)
}

/// Without metadata a vote may be forgotten: that is harmless only where no other node's vote counts, or
/// where no vote was asked for in the log's history. `last`: the last entry that the log has had.
pub(super) fn check_lost(
    id: NodeId,
    configuration: &Configuration,
    last: Index,
    snapshot_index: Index,
    history: History,
) -> Result<(), LoadError> {
    let only_voter = !has_other_voters(configuration, id) && configuration.get(id).is_some();
    if only_voter || snapshot_index == Index(0) && last <= Index(1) {
        return Ok(());
    }
    let advice = match history {
        History::Begins(_) => return Ok(()),
        History::Resumes => ADVICE_COPIED,
        History::Same | History::Cut(_) | History::HasBegun(_) => ADVICE,
    };
    let voters = configuration.voters().count();
    Err(LoadError::new(format_args!(
        "neither metadata1 nor metadata2 is there, but a log up to index {last} of a cluster with {voters} \
         voters: a vote of this node may be forgotten; {advice}"
    )))
}
