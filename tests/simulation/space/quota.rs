//! One node under a quota that the free space does not show. A database is filled, and then rewritten.
//!
//! Checked: wherever a node that always compresses accepts all writes, so does a node with compression off. Under
//! a tight quota the order of the threads decides the outcome for both nodes, so a difference is checked in many orders.

use std::collections::BTreeMap;

use dqlite::base::{Prng, Time};
use dqlite::disk::{Disk, SimulatedDisk};
use dqlite::format::names::FileName;
use dqlite::node::snapshots::policy::SnapshotPolicy;
use dqlite::pages::MemoryBudget;
use dqlite::runtime::settings::MemorySetting;
use dqlite_seeds::Seeds;

use super::{Counts, Node, PAGE, SmallDisk};

/// Rows of the database, a page each.
const ROWS: u64 = 60;

/// The orders of the threads in which a difference is checked.
const ORDERS: u64 = 100;

/// The most by which chance makes the two counts of stuck nodes differ: over four standard deviations.
const CHANCE: u64 = 30;

#[derive(Clone, Copy, Debug)]
struct Life {
    seed: u64,
    /// Selects the order of the threads, and changes nothing else.
    order: u64,
    /// In percent of an uncompressed snapshot.
    quota: u64,
    has_page_file: bool,
    compress: bool,
}

impl Life {
    /// Whether the last snapshot is compressed. `None` if a write stays refused.
    fn run(self) -> Result<Option<bool>, String> {
        let mut prng = Prng::new(self.seed);
        let disk = SimulatedDisk::new(self.seed);
        let capacity = ROWS * PAGE * self.quota / 100;
        disk.set_capacity(Some(1 << 30));
        disk.set_quota(Some(capacity));
        let budget = MemorySetting::Budget(MemoryBudget::new(usize::try_from(16 * PAGE).unwrap()));
        let memory = if self.has_page_file { budget } else { MemorySetting::Unset };
        // As with a large database, a snapshot is due when the log has about its size.
        let [threshold, trailing] =
            [ROWS / 4 + prng.below(ROWS / 4), prng.below(ROWS / 2)].map(|it| u32::try_from(it).unwrap());
        let snapshots = (self.compress, SnapshotPolicy::Exact { threshold, trailing, dynamic: false });
        let restart = prng.below(4 * ROWS);
        let mut content = Prng::new(prng.next_u64());
        let node = Node::start_with_snapshots(Time(0), &disk, memory, snapshots, &mut prng)?;
        let mut scene = SmallDisk {
            prng: Prng::new(prng.next_u64() ^ self.order),
            disk,
            capacity,
            memory,
            node,
            connections: 0,
            writers: BTreeMap::new(),
            rows: BTreeMap::new(),
            peak: 0,
            has_neighbour: false,
            counts: &mut Counts::default(),
        };
        let mut works = scene.write("a", "CREATE TABLE t(id INTEGER PRIMARY KEY, pad)", &[])?;
        for step in 0..4 * ROWS {
            if step == restart || !works {
                // The node must start even if it is stuck.
                scene.disk = scene.disk.fork(0);
                scene.disk.set_capacity(Some(1 << 30));
                scene.disk.set_quota(Some(capacity));
                scene.node = Node::start_with_snapshots(
                    scene.node.now,
                    &scene.disk,
                    memory,
                    snapshots,
                    &mut scene.prng,
                )?;
                scene.writers.clear();
            }
            if !works {
                return Ok(None);
            }
            let mut pad: Vec<u8> = (0..64).flat_map(|_| content.next_u64().to_le_bytes()).collect();
            pad.resize(3900, 0);
            let sql = format!(
                "INSERT INTO t VALUES({}, ?) ON CONFLICT DO UPDATE SET pad = excluded.pad",
                step % ROWS
            );
            works = scene.write("a", &sql, &pad)?;
        }
        let snapshots =
            scene.disk.list().unwrap().into_iter().filter_map(|(name, bytes)| match FileName::parse(&name) {
                FileName::SnapshotData(name) => Some((name, bytes)),
                _ => None,
            });
        Ok(works.then(|| snapshots.max().unwrap().1 < ROWS * PAGE / 2))
    }
}

#[test]
fn a_node_without_compression_lives_within_each_quota_that_suffices_with_compression() {
    Seeds::named("NODE", 4).try_run(|seed| {
        for has_page_file in [false, true] {
            let run_in = |order, quota, compress| {
                let life = Life { seed, order, quota, has_page_file, compress };
                life.run().map_err(|text| format!("{life:?}: {text}"))
            };
            let run = |quota, compress| run_in(0, quota, compress);
            let count_stuck = |quota, compress| {
                (0..ORDERS).try_fold(0, |count, order| {
                    run_in(order, quota, compress).map(|end| count + u64::from(end.is_none()))
                })
            };
            for quota in (100 + seed % 40..500).step_by(40) {
                if run(quota, false)?.is_some() || run(quota, true)?.is_none() {
                    continue;
                }
                let (off, on) = (count_stuck(quota, false)?, count_stuck(quota, true)?);
                if off > on + CHANCE {
                    return Err(format!(
                        "writes stay refused at {quota} % in {off} orders, and with compression in {on}; page file: {has_page_file}"
                    ));
                }
            }
            let ends = (run(10, true)?, run(1500, true)?, run(1500, false)?);
            if ends != (None, Some(true), Some(false)) {
                return Err(format!("a tiny and an ample quota give {ends:?}"));
            }
        }
        Ok(())
    });
}
