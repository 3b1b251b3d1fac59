//! Lost entries that were durable. If no other node had them, this one starts only if the operator allows it. A node of
//! a cluster gets them again from the others. Until then it must not vote for a candidate that lacks them too.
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

/// Advice for an open segment whose entries the log already has. A recovery would drop the segments after it.
const ADVICE_OUTDATED: &str = "the log has its entries already; if this directory was copied in two passes, repeat the last with rsync --delete --checksum, or move that file away; else restore the file";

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
    /// The term and index of the last lost entry.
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
    // A mark counts until the log has caught up with it. Otherwise a second restart would forget the loss.
    let end = (remains.last_term, plan.last_index());
    let earlier = remains.marks.iter().copied().filter(|last| *last > end).max();
    let mark = earlier.map(|(term, index)| read::whole(disk, &lacking_name(term, index))).transpose()?;
    let earlier = earlier.map(|last| LostEntries {
        last,
        configuration: mark.and_then(|bytes| Configuration::decode(&bytes).ok()),
    });

    let lack = match decide(remains, plan, earlier, options, purpose) {
        Decision::Proceed => None,
        Decision::ProceedWithout(lack) => Some(lack),
        Decision::RefuseNew(loss, _) if loss.is_outdated_segment => {
            return Err(LoadError::new(format_args!("{}; {ADVICE_OUTDATED}", loss.why)));
        }
        Decision::RefuseNew(loss, advice) => return Err(LoadError::new(format_args!("{loss}; {advice}"))),
        Decision::RefuseEarlier(index) => {
            return Err(LoadError::new(format_args!("entries up to {index} are lost; {ADVICE_UNSURE}")));
        }
    };
    if let Some(loss) = &plan.loss {
        plan.notes.push(loss.to_string());
    }

    // A recovery keeps all marks: it may fail or be undone, and then the loss still counts.
    if purpose.is_start() {
        let current = lack.as_ref().map(|lack| lack.last);
        for &(term, index) in remains.marks.iter().filter(|mark| Some(**mark) != current) {
            plan.steps.push(RecoveryStep::Unlink { name: lacking_name(term, index) });
        }
    }
    Ok(lack)
}

/// The entries of one loss.
struct LostEntries {
    last: (Term, Index),
    /// The newest configuration that is known with them.
    configuration: Option<Configuration>,
}

enum Decision<'a> {
    /// No loss needs to be recorded.
    Proceed,
    ProceedWithout(Lack),
    /// The load is refused, with this advice, because of the loss that it has just found.
    RefuseNew(&'a Loss, &'static str),
    /// Entries up to this one are still missing, and no other voter is known that could send them.
    RefuseEarlier(Index),
}

/// Decides how to handle lost entries. `earlier` is the loss that an earlier start has marked, unless the log has those
/// entries again.
fn decide<'a>(
    remains: &Remains<'_>,
    plan: &'a LogPlan,
    earlier: Option<LostEntries>,
    options: &LoadOptions,
    purpose: Purpose,
) -> Decision<'a> {
    let marked_to = earlier.as_ref().map(|earlier| earlier.last.1);
    let new = plan.loss.as_ref().map(|loss| LostEntries {
        // If the term is unknown, assume the highest possible. One that is too low would let this node vote
        // for a candidate without the entries.
        last: (loss.term().unwrap_or(remains.stored_term).max(remains.last_term), loss.last),
        configuration: loss.configuration().cloned(),
    });
    let Some(LostEntries { last, configuration }) = earlier.into_iter().chain(new).reduce(combined) else {
        return Decision::Proceed;
    };
    let lack = Lack { last, configuration: configuration.unwrap_or_else(|| remains.configuration.clone()) };

    // Without another voter the loss is final, and only an operator may accept it.
    let can_fetch = has_other_voters(&lack.configuration, options.id);
    let Some(loss) = &plan.loss else {
        return match purpose {
            Purpose::Start if can_fetch => Decision::ProceedWithout(lack),
            Purpose::Start => Decision::RefuseEarlier(last.1),
            Purpose::Describe | Purpose::Recover => Decision::Proceed,
        };
    };

    let has_log = plan.last_index() > Index(0);
    let is_acceptable = match purpose {
        // A start that was interrupted leaves a gap before the segments that it had not renamed yet.
        Purpose::Start => can_fetch && (!loss.misplaced || marked_to >= Some(loss.last)),
        Purpose::Recover => has_log,
        Purpose::Describe => false,
    };
    if options.auto_recovery && is_acceptable {
        Decision::ProceedWithout(lack)
    } else if can_fetch || !has_log {
        Decision::RefuseNew(loss, ADVICE)
    } else {
        Decision::RefuseNew(loss, if loss.may_hide_change() { ADVICE_UNSURE } else { ADVICE_ALONE })
    }
}

/// Merges two losses. The one that reaches further has the newer configuration, if it has any.
fn combined(earlier: LostEntries, new: LostEntries) -> LostEntries {
    let (further, other) = if earlier.last >= new.last { (earlier, new) } else { (new, earlier) };
    LostEntries { last: further.last, configuration: further.configuration.or(other.configuration) }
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
    // Sync before the log is truncated. Otherwise a crash forgets that there are other voters.
    disk.sync(&mut file).map_err(failed)?;
    // Sync before the log is truncated. Otherwise a crash leaves one that looks complete.
    disk.sync_dir().map_err(|error| LoadError::disk("sync", "the directory", &error))
}
