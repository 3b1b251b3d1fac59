//! Choice of the snapshot to start from.

use super::{LoadError, LoadedPage, LoadedSnapshot, Loading};
use crate::base::Index;
use crate::disk::Disk;
use crate::format::recovery::{self, Listing, Log, LogPlan, RecoverySettings, SnapshotFiles};
use crate::format::{Class, FormatError};

/// The snapshot and the log with which a start can begin.
pub(super) struct Start<P> {
    pub snapshot: Option<LoadedSnapshot<P>>,
    pub plan: LogPlan,
    /// Newer snapshots that cannot be read.
    pub damaged: Vec<(SnapshotFiles, FormatError)>,
}

/// Chooses the newest snapshot that the log continues. An older one is usable if the log has all entries that the newer
/// ones cover. C tries the newest only.
pub(super) fn choose<D: Disk, P: LoadedPage>(
    disk: &mut D,
    listing: &Listing,
    log: &Log,
    settings: RecoverySettings,
    loading: &Loading<'_, P>,
) -> Result<Start<P>, LoadError> {
    let mut damaged: Vec<(SnapshotFiles, FormatError)> = Vec::new();
    let mut refused: Option<FormatError> = None;
    let mut reach = Index(0);
    for candidate in listing.snapshots.iter().map(Some).chain([None]) {
        if candidate.is_none_or(|files| files.size > 0) {
            let found = recovery::plan_log(log, candidate, reach, settings).and_then(|plan| {
                let snapshot = candidate.map(|files| loading.snapshot(disk, files)).transpose();
                snapshot.map(|snapshot| (plan, snapshot)).inspect_err(|error| {
                    damaged.extend(candidate.map(|files| (files.clone(), error.clone())));
                })
            });
            match (found, &mut refused) {
                (Ok((plan, snapshot)), _) => {
                    let start = Start { snapshot, plan, damaged };
                    return Ok(prefer_higher(disk, listing, log, settings, loading, start));
                }
                (Err(error), None) => refused = Some(error),
                (Err(error), Some(refused)) => refused.text.push_str(&format!("; without it: {error}")),
            }
        }
        // All entries that a snapshot covers were acknowledged, whether it can be read or not.
        reach = reach.max(candidate.map_or(Index(0), |files| files.name.index));
    }

    // Starting with less would silently drop acknowledged writes.
    let mut refused = refused.unwrap_or_else(|| FormatError::new(Class::Corrupt, "no snapshot, no log"));
    if !listing.orphans.is_empty() {
        let orphans = listing.orphans.join(", ");
        refused.text.push_str(&format!("; {orphans}: only one of the two files of a snapshot found"));
    }
    Err(refused.into())
}

/// C's order puts the term before the index. So an entry of an older term after one of a newer (left by
/// `dqlite_node_recover`) makes a newer snapshot count as an older one. The log shows which is newer.
fn prefer_higher<D: Disk, P: LoadedPage>(
    disk: &mut D,
    listing: &Listing,
    log: &Log,
    settings: RecoverySettings,
    loading: &Loading<'_, P>,
    start: Start<P>,
) -> Start<P> {
    let index = start.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.index);
    let is_confirmed_by_log = |files: &&SnapshotFiles| {
        let same = start.plan.entry(files.name.index).is_some_and(|entry| entry.term == files.name.term);
        files.size > 0
            && files.name.index > index
            && same
            && !start.damaged.iter().any(|(bad, _)| bad == *files)
    };
    let better = listing.snapshots.iter().filter(is_confirmed_by_log).max_by_key(|files| files.name.index);
    let Some(files) = better else { return start };
    let plan = recovery::plan_log(log, Some(files), Index(0), settings);
    match (plan, loading.snapshot(disk, files)) {
        (Ok(plan), Ok(snapshot)) => Start { snapshot: Some(snapshot), plan, damaged: start.damaged },
        _ => start,
    }
}
