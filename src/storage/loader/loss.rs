//! Lost entries that were durable. The only node that had them starts only if the operator allows it. A node
//! of a cluster gets them again from the others. Until then it must not vote for a candidate that lacks them
//! too.
//!
//! The lost entries may be those that added the other nodes. So the newest configuration among them decides
//! who is a member, and is kept in the `lacking-*` file.

use super::{ADVICE, LoadError, LoadOptions, Purpose, read};
use crate::base::{Index, NodeId, Term};
use crate::codec::membership::Configuration;
use crate::disk::Disk;
use crate::format::names::lacking_name;
use crate::format::recovery::{Listing, LogPlan, Loss, RecoveryStep};

/// Advice where no other node has the entries.
const ADVICE_ALONE: &str = "restore the directory, or accept the loss: dqlite_node_recover_ext() with this server continues without them";

/// Advice where the lost entries may have added other voters. A recovery would split their cluster.
const ADVICE_UNSURE: &str = "if there are other voters, replace this node; only if there are none, restore it or call dqlite_node_recover_ext()";

/// The state that a start found, without the lost entries.
pub(super) struct Remains<'a> {
    /// The last entries of earlier losses.
    pub marks: &'a [(Term, Index)],
    pub configuration: &'a Configuration,
    /// The term of the last entry.
    pub last_term: Term,
    /// The term in the metadata: no entry had a higher one.
    pub stored_term: Term,
}

/// Entries that a node starts without, and gets from the others.
pub(super) struct Lack {
    /// The last of them.
    pub last: (Term, Index),
    /// The newest configuration that the node has had.
    pub configuration: Configuration,
}

/// Decides whether this node may start without the lost entries, and returns what it lacks then.
///
/// # Errors
/// The loss, and the advice that is safe for the cluster.
pub(super) fn check<D: Disk>(
    disk: &mut D,
    remains: &Remains<'_>,
    plan: &mut LogPlan,
    options: &LoadOptions,
    purpose: Purpose,
) -> Result<Option<Lack>, LoadError> {
    let end = (remains.last_term, plan.last_index());
    let lost = plan.loss.as_ref().map(|loss| {
        let highest = remains.stored_term.max(remains.last_term);
        (loss.term().unwrap_or(highest).max(remains.last_term), loss.last)
    });
    let earlier = remains.marks.iter().copied().filter(|lost| *lost > end).max();
    let recorded = earlier.map(|last| read::whole(disk, &lacking_name(last.0, last.1))).transpose()?;
    let recorded = recorded.and_then(|bytes| Configuration::decode(&bytes).ok());
    let found = plan.loss.as_ref().and_then(Loss::configuration);
    let newest = if earlier >= lost { recorded.as_ref().or(found) } else { found.or(recorded.as_ref()) };
    let configuration = newest.unwrap_or(remains.configuration).clone();
    let others = has_other_voters(&configuration, options.id);
    if let Some(loss) = &plan.loss {
        let accepts = matches!(purpose, Purpose::Recover) && plan.last_index() > Index(0);
        // A start that was interrupted leaves a gap before the segments that it had not renamed yet.
        let is_recorded = earlier.is_some_and(|(_, index)| index >= loss.last);
        let heals = purpose.is_start() && others && (!loss.misplaced || is_recorded);
        if !(options.auto_recovery && (accepts || heals)) {
            let advice = match (others || plan.last_index() == Index(0), loss.may_hide_change()) {
                (true, _) => ADVICE,
                (false, true) => ADVICE_UNSURE,
                (false, false) => ADVICE_ALONE,
            };
            return Err(LoadError::new(format_args!("{loss}; {advice}")));
        }
        plan.notes.push(loss.to_string());
    }
    let lacks = earlier.max(lost);
    if !purpose.is_start() {
        // A recovery may fail or be undone, and then the loss still counts.
        return Ok(lacks.filter(|_| lost.is_some()).map(|last| Lack { last, configuration }));
    }
    for &(term, index) in remains.marks.iter().filter(|lost| Some(**lost) != lacks) {
        plan.steps.push(RecoveryStep::Unlink { name: lacking_name(term, index) });
    }
    match lacks {
        Some((_, index)) if !others => {
            Err(LoadError::new(format_args!("entries up to {index} are lost; {ADVICE_UNSURE}")))
        }
        lacks => Ok(lacks.map(|last| Lack { last, configuration })),
    }
}

/// The last lost entry that was not fetched again before the recovery at `index`. `snapshot`: the entry that the log
/// follows.
pub(super) fn given_up(
    listing: &Listing,
    snapshot: Option<(Term, Index)>,
    plan: &LogPlan,
    index: Index,
) -> Option<Index> {
    let before =
        plan.entries.iter().filter(|entry| entry.index < index).map(|entry| (entry.term, entry.index));
    let end = before.chain(snapshot).max();
    listing.lacking.iter().max().filter(|lost| Some(**lost) > end).map(|(_, index)| *index)
}

pub(super) fn has_other_voters(configuration: &Configuration, id: NodeId) -> bool {
    configuration.voters().any(|server| server.id != id)
}

/// Stores durably that this node lacks entries.
pub(super) fn record<D: Disk>(disk: &mut D, listing: &Listing, lack: &Lack) -> Result<(), LoadError> {
    let name = lacking_name(lack.last.0, lack.last.1);
    let failed = |error| LoadError::disk("write", &name, &error);
    let file = if listing.lacking.contains(&lack.last) { disk.open(&name) } else { disk.create(&name) };
    let mut file = file.map_err(failed)?;
    disk.write_at(&mut file, 0, &lack.configuration.encode()).map_err(failed)?;
    // Before the log is cut: else a crash forgets that there are other voters.
    disk.sync(&mut file).map_err(failed)?;
    // Before the log is cut: else a crash leaves one that looks complete.
    disk.sync_dir().map_err(|error| LoadError::disk("sync", "the directory", &error))
}
