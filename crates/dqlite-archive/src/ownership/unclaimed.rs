//! Archives of releases 4 and 5, until they get their first claim. Only here do clocks order timelines.

use std::path::Path;
use std::sync::Arc;

use anyhow::{bail, ensure};

use super::{CHOOSE, may_have_tables, open_with_tables};
use crate::{Archive, Decrypt, Store, Timeline};

/// Whether a timeline was over before the newest began. Under a clock that was set back, one ends before it begins.
pub fn precedes(timeline: &Timeline, newest: &Timeline) -> bool {
    let times = |it: &Timeline| Some((it.spans().first()?.start().time_us, it.spans().last()?.end().time_us));
    times(timeline).zip(times(newest)).is_some_and(|(one, next)| one.0.max(one.1) < next.0.min(next.1))
}

/// The timeline that gets the first claim: the newest. If others wrote beside it, it must be the `running` one,
/// and have begun before them: a staging copy of production is often upgraded first.
pub(super) fn to_adopt(store: &Arc<dyn Store>, running: u64) -> anyhow::Result<Option<u64>> {
    let all = Archive::open(Arc::clone(store), None, None)?;
    let mut earlier: Vec<_> =
        all.timelines().iter().filter(|it| !all.ownership().is_unconfirmed(it.id())).collect();
    let Some(newest) = earlier.pop() else { return Ok(None) };
    let has_tables = |it: &Timeline| may_have_tables(store, it.id());
    let may_have_lost =
        !earlier.is_empty() && !all.ownership().is_confirmed(newest.id()) && !has_tables(newest);
    let start = |it: &Timeline| it.spans().first().map(|span| span.start().time_us);
    let outlasts = |it: &Timeline| newest.id() == running && start(newest) < start(it);
    let competes = |it: &Timeline| may_have_lost || !(precedes(it, newest) || outlasts(it));
    Ok((!earlier.into_iter().any(|it| competes(it) && has_tables(it))).then(|| newest.id()))
}

/// As [`super::to_continue`].
pub(super) fn to_continue(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    let all = Archive::open(Arc::clone(store), None, None)?;
    let mut earlier = all.timelines();
    while let Some(newest) = earlier.split_off_last() {
        let (id, archive) = (newest.id(), open_with_tables(store, keys, newest.id(), scratch)?);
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
        for other in earlier {
            let (overlaps, other) = (!precedes(other, newest), other.id());
            if (overlaps || may_have_lost) && open_with_tables(store, keys, other, scratch)?.is_some() {
                ensure!(!overlaps, "{}: {CHOOSE}", super::Ambiguity::BothAlive { owner: id, other });
                bail!("the newest cluster, {id:016x}, has no tables, but {other:016x} has: {CHOOSE}");
            }
        }
        return Ok(archive);
    }
    Ok(None)
}
