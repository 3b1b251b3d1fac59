//! Episodes with any number of containers, long histories, and no databases.

use anyhow::ensure;

use super::super::operator;
use super::super::site::{DAY, KEEP_FOR, NOTICE_TICKS};
use super::{Fleet, replace};

/// Limit for the requests of a life that its commit may wait for. A life makes about half as many.
const BLOCKING_REQUESTS_MAX: usize = 60;

/// Containers start, write and end in any order. The operator looks at their health now and then.
pub fn overlapping_lives(fleet: &mut Fleet) -> anyhow::Result<()> {
    for _ in 0..40 {
        let running = Vec::from_iter((0..fleet.site.clusters.len()).filter(|it| fleet.is_running(*it)));
        match (fleet.site.random.u8(..12), fleet.site.random.choice(running)) {
            (0..3, _) | (_, None) => {
                let nodes = fleet.restored_with_help()?;
                fleet.add_restored(nodes);
            }
            (3..8, Some(cluster)) => fleet.commit(cluster),
            (8, Some(cluster)) => drop(fleet.stop(cluster)),
            (9, Some(cluster)) => fleet.kill(cluster),
            (10, Some(cluster)) => commit_to_a_slow_store(fleet, cluster),
            (_, Some(cluster)) => look_after(fleet, cluster)?,
        }
        fleet.linger();
    }
    Ok(())
}

/// The requests time out, and arrive all the same.
fn commit_to_a_slow_store(fleet: &mut Fleet, cluster: usize) {
    fleet.site.volumes[0].get().delayed = Some(Vec::new());
    fleet.commit(cluster);
    fleet.linger();
    let requests = fleet.site.volumes[0].get().delayed.take().unwrap();
    for (name, bytes) in requests {
        fleet.site.store(0).create(&name, &bytes).unwrap();
    }
}

fn look_after(fleet: &mut Fleet, cluster: usize) -> anyhow::Result<()> {
    fleet.site.run(NOTICE_TICKS);
    match fleet.site.problem(cluster, 0) {
        Some(problem) if problem.contains("dqlite-node confirm") => fleet.follow(&problem),
        Some(problem) => operator::export(&fleet.site, &problem).map(|saved| fleet.exported.extend(saved)),
        None => Ok(()),
    }
}

/// A frozen container is replaced several times. It then archives a commit, and dies before it has marked itself.
pub fn replaced_unawares(fleet: &mut Fleet) -> anyhow::Result<()> {
    let old = fleet.established()?;
    // It may be an old machine that has returned, and that the operator may have chosen.
    if fleet.site.random.bool() {
        fleet.kill(old);
        replace(fleet, 2..8)?;
        fleet.boot(old);
        if fleet.site.random.bool() {
            look_after(fleet, old)?;
        }
    }
    fleet.site.run(NOTICE_TICKS);
    let frozen = fleet.site.clusters[old].archivers[0].take();
    replace(fleet, 2..6)?;
    fleet.site.clusters[old].archivers[0] = frozen;
    let store = fleet.site.store(0);
    let before = store.list("")?;
    fleet.archive_a_commit(old);
    let mut markers = store.list("")?;
    markers.retain(|name| name.starts_with("late-") && !before.contains(name));
    store.delete(&markers)
}

/// Two containers have both written. The later one's successor claims and dies, and then the earlier one's successor claims.
pub fn claimant_dies_in_a_dispute(fleet: &mut Fleet) -> anyhow::Result<()> {
    let first = fleet.established()?;
    let after_first = fleet.restore()?;
    // It must not see the records that are removed below.
    fleet.kill(after_first);
    fleet.established()?;
    let after_second = fleet.restore()?;
    fleet.archive_a_commit(first);
    fleet.archive_a_commit(after_second);
    fleet.kill_without_records(after_second);
    fleet.boot(after_first);
    fleet.archive_a_commit(after_first);
    Ok(())
}

/// The restored timeline has many bases, and the new container commits during their audit.
pub fn long_history(fleet: &mut Fleet) -> anyhow::Result<()> {
    let old = fleet.established()?;
    fleet.kill(old);
    fleet.site.keep_for = DAY * 100;
    // Each day has a base.
    ensure!((0..30).all(|_| fleet.short_life(old, DAY * 2)), "a stop has failed");
    fleet.site.keep_for = KEEP_FOR;
    fleet.site.volumes[0].get().blocking_requests = 0;
    let new = fleet.restore()?;
    fleet.site.run(2);
    fleet.commit(new);
    ensure!(fleet.stop(new), "a stop has failed");
    let requests = fleet.site.volumes[0].get().blocking_requests;
    ensure!(requests <= BLOCKING_REQUESTS_MAX, "a commit may wait for {requests} requests");
    Ok(())
}

/// A container deletes all databases with its first change, so its timeline never has a table.
pub fn no_databases(fleet: &mut Fleet) -> anyhow::Result<()> {
    for _ in 0..2 {
        let cluster = fleet.restore()?;
        fleet.site.clusters[cluster].nodes.get().delete_all();
        ensure!(fleet.stop(cluster), "a stop has failed");
    }
    let cluster = fleet.restore()?;
    ensure!(fleet.site.clusters[cluster].nodes.get().model.last().state.is_empty(), "a database is back");
    fleet.archive_a_commit(cluster);
    ensure!(fleet.site.problem(cluster, 0).is_none(), "the next cluster is degraded");
    Ok(())
}
