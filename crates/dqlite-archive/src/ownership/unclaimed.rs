//! Archives of releases 4 and 5, until they get their first claim. Only here do clocks order timelines.

use std::path::Path;
use std::sync::Arc;

use anyhow::{bail, ensure};

use super::{CHOOSE, may_have_tables, open_with_tables};
use crate::{Archive, Decrypt, Store, Timeline};

/// Whether a timeline ended before the newest began. If a clock was set back, a timeline's end may be dated before
/// its start.
pub fn precedes(timeline: &Timeline, newest: &Timeline) -> bool {
    let (Some(one), Some(next)) = (Period::of(timeline), Period::of(newest)) else { return false };
    one.start_us.max(one.end_us) < next.start_us.min(next.end_us)
}

/// The times of a timeline's first and last states.
struct Period {
    start_us: u64,
    end_us: u64,
}

impl Period {
    fn of(timeline: &Timeline) -> Option<Self> {
        let spans = timeline.spans();
        Some(Self { start_us: spans.first()?.start().time_us, end_us: spans.last()?.end().time_us })
    }
}

/// The timeline that gets the first claim: the newest, if it replaces all others that have tables.
pub(super) fn to_adopt(store: &Arc<dyn Store>, running: u64) -> anyhow::Result<Option<u64>> {
    let all = Archive::open(Arc::clone(store), None, None)?;
    let mut earlier: Vec<_> =
        all.timelines().iter().filter(|it| !all.ownership().is_unconfirmed(it.id())).collect();
    let Some(newest) = earlier.pop() else { return Ok(None) };
    if earlier.is_empty() {
        return Ok(Some(newest.id()));
    }
    // Release 4 marks no cluster that began empty, so one without tables may have lost its disks.
    let is_intended = all.ownership().is_confirmed(newest.id()) || may_have_tables(store, None, newest.id());
    for other in earlier {
        if is_intended && replaces(newest, other, running) {
            continue;
        }
        if may_have_tables(store, None, other.id()) {
            return Ok(None);
        }
    }
    Ok(Some(newest.id()))
}

/// Whether `newest` supersedes `other`. If they overlap in time, `newest` must be the `running` one and have begun
/// first, because a staging copy of production is often upgraded first.
fn replaces(newest: &Timeline, other: &Timeline, running: u64) -> bool {
    let start = |timeline| Period::of(timeline).map(|it| it.start_us);
    precedes(other, newest) || (newest.id() == running && start(newest) < start(other))
}

/// Like [`super::to_continue`].
pub(super) fn to_continue(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    let all = Archive::open(Arc::clone(store), None, None)?;
    let mut earlier = all.timelines();
    while let Some(newest) = earlier.split_off_last() {
        let id = newest.id();
        let archive = open_with_tables(store, keys, newest.id(), scratch)?;
        if !earlier.is_empty() && all.ownership().is_unconfirmed(id) {
            ensure!(
                archive.is_none(),
                "the newest cluster, {id:016x}, began empty beside older data and has tables of its own: {CHOOSE}, \
                 or take it with dqlite-node confirm"
            );
            continue;
        }

        // Release 4 marks no cluster that began empty.
        let may_have_lost = archive.is_none() && !all.ownership().is_confirmed(id);
        // Without claims, only the times suggest that the newest cluster continues the others. If they do
        // not, or it is empty, taking it could silently drop another's tables.
        for other in earlier {
            let overlaps = !precedes(other, newest);
            let other = other.id();
            if (overlaps || may_have_lost) && open_with_tables(store, keys, other, scratch)?.is_some() {
                ensure!(!overlaps, "{}: {CHOOSE}", super::Ambiguity::BothAlive { owner: id, other });
                bail!("the newest cluster, {id:016x}, has no tables, but {other:016x} has: {CHOOSE}");
            }
        }
        return Ok(archive);
    }
    Ok(None)
}
