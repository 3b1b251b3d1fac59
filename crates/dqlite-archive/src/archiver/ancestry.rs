//! Which of a location's commits a restored or recovered cluster has.

use std::sync::Arc;

use anyhow::{bail, ensure};
use dqlite_formats::cluster::Origin;
use dqlite_formats::protocol::archived::Branch;
use dqlite_wire::follow::{CopyReason, FollowEvent, Position};

use super::context::{CommitStream, Context};
use crate::format::header::RecordHeader;
use crate::ownership::{Ancestry, Claimant, Ownership};
use crate::{Decrypt, RestoreOrigin};

/// Limit for consecutive polls without an event. A stream may wait 15 s for an unreachable member.
const SILENT_POLLS_MAX: usize = 120;

/// The lineage of the cluster `history`, if that was restored from this location, or from one with the same timeline.
pub fn lineage(context: &Context, history: u64, found: &Ownership) -> anyhow::Result<Option<RestoreOrigin>> {
    let lineage = match &context.options.lineage {
        Some(own) if own.cluster == history => Some(own.clone()),
        _ if found.written().next().is_none() => None,
        _ => RestoreOrigin::fetch(context.store.as_ref(), history)?,
    };
    Ok(lineage.filter(|it| found.knows(it.source) || it.location == context.options.location))
}

impl Claimant for Context {
    fn remembered(&self, own: Branch) -> anyhow::Result<Option<Branch>> {
        let reports: Vec<_> = self.world.report().into_iter().chain(self.world.leader_report()).collect();
        ensure!(!reports.is_empty(), "no node says whether this cluster has used the archive before");
        let known =
            reports.iter().filter_map(|it| self.remembered_in(it)).chain(self.health(|it| it.branch()));
        Ok(known.max_by_key(|it| it.history == own.history))
    }

    fn ancestry(&self, own: Branch, found: &Ownership) -> anyhow::Result<Ancestry> {
        let continues = |source, has: &dyn Fn(&RecordHeader) -> anyhow::Result<bool>| {
            let next = found.end(source).next_record;
            let lacked = self.log(Branch::first(source)).first_with_missing_commit(next, has)?;
            Ok(Ancestry::Continues { source, end: lacked.unwrap_or(next) })
        };
        let restored =
            |from: &RestoreOrigin| continues(from.source, &|record| Ok(from.includes(record.to.position)));
        if let Some(lineage) = lineage(self, own.history, found)? {
            return restored(&lineage);
        }
        match (self.world.origin()?, found.successor_of(own.timeline())) {
            (Some(Origin::Founded | Origin::Bootstrapped), _) => Ok(Ancestry::Empty),
            (Some(Origin::Recovered), Some(owner)) => match &self.options.lineage {
                // The restored cluster was recovered before it got a timeline of its own.
                Some(lineage) if lineage.source == owner => restored(lineage),
                _ => {
                    let is_predecessor = self.remembered(own)?.is_none_or(|it| it.timeline() == owner);
                    continues(owner, &|record| {
                        Ok(log_has(self, own.history, record)?.unwrap_or(is_predecessor))
                    })
                }
            },
            _ => Ok(Ancestry::Unrelated),
        }
    }

    fn secret_keys(&self) -> Option<&Arc<dyn Decrypt>> {
        self.options.secret_keys.as_ref()
    }
}

/// Whether a recovered cluster has the last entry of a record. A recovery keeps the log, and changes only its history. `None`
/// if the log begins after that entry.
fn log_has(context: &Context, history: u64, record: &RecordHeader) -> anyhow::Result<Option<bool>> {
    let [from, to] = [record.from, record.to.position].map(|it| Position { history, ..it });
    match next_event(context.world.follow(Some(to)).as_mut())? {
        FollowEvent::CopyBegin { reason, .. } => return Ok((reason != CopyReason::TooOld).then_some(false)),
        _ if from == to => return Ok(Some(true)),
        _ => {}
    }
    // The entry that the recovery appended may have the same index and term, and has no fingerprint to distinguish
    // it. So replay the record's entries.
    let mut stream = context.world.follow(Some(from));
    loop {
        match next_event(stream.as_mut())? {
            FollowEvent::CopyBegin { reason, .. } => return Ok(Some(reason == CopyReason::TooOld)),
            FollowEvent::EntryEnd { position, .. } if position.index >= to.index => {
                return Ok(Some(position == to));
            }
            FollowEvent::Heartbeat { position, .. } if position.index >= to.index => return Ok(Some(false)),
            _ => {}
        }
    }
}

fn next_event(stream: &mut dyn CommitStream) -> anyhow::Result<FollowEvent> {
    for _ in 0..SILENT_POLLS_MAX {
        if let Some(event) = stream.next_event()? {
            return Ok(event);
        }
    }
    bail!("no node says which of the archive's commits this cluster has")
}
