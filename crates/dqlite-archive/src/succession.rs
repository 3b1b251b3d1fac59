//! Whether a cluster continues the data of its archive.
//!
//! A cluster that was founded empty beside a timeline with tables has probably lost its disks. It is archived like any
//! other, but its timeline is *unconfirmed* until the operator says that it is intended. Both facts are empty objects in
//! the timeline's folder: they outlast the nodes, and need no permission to delete.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use dqlite_cluster::Origin;
use dqlite_replica::DatabaseFiles;
use dqlite_wire::follow::FollowEvent;
use dqlite_wire::{Cluster, NodeView};

use crate::log::{self, Log};
use crate::{Archive, Decrypt, Store, Target, Timeline};

/// What the log and `status` say about such a cluster.
pub const UNCONFIRMED: &str = "this cluster began empty, but its archive has the data of another: restore that \
                               (--restore-if-empty), or keep this one with dqlite-node confirm LOCATION";

const MARK: &str = "unconfirmed";
const CONFIRMATION: &str = "confirmed";

const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the cluster's timeline is unconfirmed. This decides it, so it must precede the timeline's first record.
pub fn check(store: &Arc<dyn Store>, cluster: &Cluster, timeline: u64) -> anyhow::Result<bool> {
    if let Some(is_unconfirmed) = decided(store.as_ref(), timeline)? {
        return Ok(is_unconfirmed);
    }
    let mut others = written_timelines(store)?;
    others.retain(|other| *other != timeline);
    if others.is_empty() {
        return Ok(false);
    }
    let identity = NodeView::ask(&mut cluster.leader(LEADER_TIMEOUT)?)?.and_then(|it| it.view.identity);
    // What is encrypted or damaged may have tables.
    let may_have_tables =
        |other: &u64| !matches!(open_with_tables(store, None, *other, &std::env::temp_dir()), Ok(None));
    let is_new = identity.is_some_and(|it| matches!(it.origin, Origin::Founded | Origin::Bootstrapped));
    if !is_new || !others.iter().any(may_have_tables) {
        return Ok(false);
    }
    store.create(&format!("{timeline:016x}/{MARK}"), &[]).map(|_| true)
}

/// Whether the timeline began empty beside other data, and the operator has not confirmed that.
pub fn is_unconfirmed(timeline: &Timeline) -> anyhow::Result<bool> {
    Ok(decided(timeline.log.store.as_ref(), timeline.id())? == Some(true))
}

/// Confirms the chosen timeline, or the only one that needs it. Returns it; `None` if there is nothing to confirm.
pub fn confirm(store: &dyn Store, chosen: Option<u64>) -> anyhow::Result<Option<u64>> {
    let (place, mut ids, mut waiting) = (store.describe(""), log::timelines(store)?, Vec::new());
    ensure!(!ids.is_empty(), "{place}: an archive expected, found none");
    ids.retain(|id| chosen.is_none_or(|chosen| chosen == *id));
    ensure!(!ids.is_empty(), "{place} has no such timeline: dqlite-node history lists them");
    for id in ids {
        waiting.extend((decided(store, id)? == Some(true)).then_some(id));
    }
    match waiting.as_slice() {
        [] => Ok(None),
        [id] => store.create(&format!("{id:016x}/{CONFIRMATION}"), &[]).map(|_| Some(*id)),
        all => bail!("{place} has several unconfirmed clusters: choose with --timeline among {all:016x?}"),
    }
}

/// The timeline to restore when nobody is there to choose. `None` only if the store has answered that there is nothing
/// to restore. Any doubt is an error. `scratch` is a directory for temporary files.
pub fn to_continue(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    const CHOOSE: &str = "choose with dqlite-node restore --timeline";
    if written_timelines(store)?.is_empty() {
        return Ok(None);
    }
    let all = Archive::open(Arc::clone(store), None, None)?;
    let mut earlier = all.timelines();
    while let Some(newest) = earlier.split_off_last() {
        let (id, archive) = (newest.id(), open_with_tables(store, keys, newest.id(), scratch)?);
        if !earlier.is_empty() && is_unconfirmed(newest)? {
            ensure!(
                archive.is_none(),
                "the newest cluster, {id:016x}, began empty beside older data and has tables of its own: {CHOOSE}, \
                 or take it with dqlite-node confirm"
            );
            continue;
        }
        // Release 4 marks no cluster that began empty.
        let may_have_lost = archive.is_none() && !has_object(store.as_ref(), id, CONFIRMATION)?;
        let began_us = newest.spans().first().map_or(0, |span| span.start().time_us);
        for other in earlier {
            let (overlaps, other) = (!other.has_ended_before(began_us), other.id());
            if (overlaps || may_have_lost) && open_with_tables(store, keys, other, scratch)?.is_some() {
                ensure!(
                    !overlaps,
                    "the clusters {other:016x} and {id:016x} may have run at the same time: {CHOOSE}"
                );
                bail!("the newest cluster, {id:016x}, has no tables, but {other:016x} has: {CHOOSE}");
            }
        }
        return Ok(archive);
    }
    Ok(None)
}

/// Whether the timeline is unconfirmed; `None` if it has neither a mark nor records.
fn decided(store: &dyn Store, timeline: u64) -> anyhow::Result<Option<bool>> {
    let names = store.list(&format!("{timeline:016x}"))?;
    let has = |name| names.iter().any(|found| found == name);
    Ok((has(MARK) || has("log")).then(|| has(MARK) && !has(CONFIRMATION)))
}

fn has_object(store: &dyn Store, timeline: u64, name: &str) -> anyhow::Result<bool> {
    Ok(store.list(&format!("{timeline:016x}"))?.iter().any(|found| found == name))
}

fn written_timelines(store: &Arc<dyn Store>) -> anyhow::Result<Vec<u64>> {
    let mut written = Vec::new();
    for timeline in log::timelines(store.as_ref())? {
        written.extend(Log { store: Arc::clone(store), timeline }.newest_below(u64::MAX)?.map(|_| timeline));
    }
    Ok(written)
}

/// Opens one timeline, if a database has had more than its first page since the newest base. It reads only that far.
fn open_with_tables(
    store: &Arc<dyn Store>,
    keys: Option<&Arc<dyn Decrypt>>,
    timeline: u64,
    scratch: &Path,
) -> anyhow::Result<Option<Archive>> {
    let archive = Archive::open(Arc::clone(store), keys.cloned(), Some(timeline))?;
    let scratch = tempfile::Builder::new().prefix("dqlite-archive.").tempdir_in(scratch)?;
    let mut files = DatabaseFiles::open(&scratch.path().join("databases"))?;
    let mut replay = archive.replay(Target::Newest, None)?;
    while let Some(event) = replay.next_event(&files)? {
        if matches!(&event, FollowEvent::Pages(pages) if pages.iter().any(|(number, _)| number > 1)) {
            return Ok(Some(archive));
        }
        files.apply(&event)?;
    }
    Ok(None)
}
