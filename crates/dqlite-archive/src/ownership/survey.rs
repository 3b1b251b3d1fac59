//! A survey reads the newest claim of a location, and the ends of its timelines.
//!
//! A location gains a timeline with each restore, so a *bounded* survey, as at startup, takes the ends of old ones
//! from the claim. A *late writer* is an old cluster that runs again. It gets a marker in the top folder, which
//! makes later surveys read its timeline too. A cluster that dies before it notices its replacement has no marker, so
//! a start also probes the timelines that were replaced last.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::bail;

use super::{CONFIRMED, Ownership, UNCONFIRMED, claim_name, newest_claim};
use crate::decisions::claims::{Confirmation, TimelineEnd};
use crate::format::Flaw;
use crate::format::body::OBJECT_BYTES_MAX;
use crate::format::claim::Claim;
use crate::log::{self, Log, MISSING};
use crate::read::Prefetch;
use crate::seeded::{self, ArchiveBug};
use crate::{Damage, Store};

/// A start probes the timelines that a bounded survey would have read up to this many claims ago. Each probe takes one request.
const PROBED_CLAIMS: u64 = 4;

/// Which timelines a survey reads. A survey makes three requests, plus three for each timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Those without a final end in the newest claim, late writers, and this one.
    Recent(Option<u64>),
    /// The recent ones, and those in which a probe finds a new record.
    Start,
}

/// Reads who owns the location, and all its timelines.
pub fn survey(store: &Arc<dyn Store>) -> anyhow::Result<Ownership> {
    survey_of(store, Scope::All)
}

pub fn survey_of(store: &Arc<dyn Store>, scope: Scope) -> anyhow::Result<Ownership> {
    // List the timelines before reading the claim. Otherwise one created in between would seem to have no claim.
    let mut names = store.list("")?;
    names.sort_unstable();
    let number = newest_claim(store.as_ref())?;
    let claim = number.map(|number| read_claim(store.as_ref(), number)).transpose()?;
    let intact = claim.as_ref().and_then(|it| it.as_ref().ok());
    let newest = number.unwrap_or(0);

    let grown = match intact {
        Some(claim) if scope == Scope::Start && !seeded::has(ArchiveBug::StartTrustsMarkers) => {
            probe(store, recently_replaced(store.as_ref(), &names, newest, claim))?
        }
        _ => Vec::new(),
    };

    let read = |timeline| {
        let end = read_end(&Log { store: Arc::clone(store), timeline }, intact)?;
        anyhow::Ok(TimelineEnd { is_marked_late: has_marker(&names, timeline, newest), ..end })
    };
    let mut timelines = BTreeMap::new();
    for timeline in names.iter().filter_map(|name| log::parse_timeline(name)) {
        let is_wanted = is_late(&names, timeline, newest)
            || grown.contains(&timeline)
            || [Scope::All, Scope::Recent(Some(timeline))].contains(&scope)
            || seeded::has(ArchiveBug::StartReadsAllTimelines);
        let end = match intact.and_then(|claim| claim.final_end_of(timeline)) {
            Some(next_record) if !is_wanted => TimelineEnd { next_record, ..TimelineEnd::default() },
            _ => read(timeline)?,
        };
        timelines.insert(timeline, end);
    }

    // A void claim accounts for commits that no owner has. A successor that took its ends would leave them
    // behind unnoticed, so go back to the last claim that is not void.
    let mut found = Ownership::new(number.zip(claim.clone()), timelines);
    for number in (1..newest).rev() {
        if !found.needs_earlier_claim() {
            break;
        }
        // Archiving must go on even if old objects cannot be read, so neither case fails the survey.
        let earlier = match read_claim(store.as_ref(), number) {
            Ok(Ok(claim)) => claim,
            Ok(Err(_missing_or_damaged)) => break,
            Err(_unreadable) => break,
        };

        let recent = found
            .timelines()
            .filter(|id| earlier.final_end_of(*id).is_none() || is_late(&names, *id, number));
        let mut ends = BTreeMap::new();
        for timeline in recent {
            // For the same reason, a timeline that cannot be read keeps the end that it got above.
            if let Ok(end) = read(timeline) {
                ends.insert(timeline, end);
            }
        }
        found.handle_earlier_claim(earlier, ends);
    }
    Ok(found)
}

/// The timelines that `claim`, which has this `number`, treats as finished although they ran under one of the claims
/// just before it. Returns them with their ends. `names` is the sorted top folder.
///
/// An old claim that cannot be read does not stop a start, which does not need it. The periodic survey reads all timelines.
fn recently_replaced(store: &dyn Store, names: &[String], number: u64, claim: &Claim) -> Vec<(u64, u64)> {
    debug_assert!(names.is_sorted(), "markers are found by binary search");
    let mut ends = Vec::from_iter(claim.ends.keys().filter_map(|id| Some((*id, claim.final_end_of(*id)?))));
    if ends.len() as u64 <= PROBED_CLAIMS {
        return ends;
    }
    let recent = number.saturating_sub(PROBED_CLAIMS).max(1)..number;
    // Every second claim is enough, since each also names the previous owner, unless that was disputed.
    let earlier = Vec::from_iter(recent.clone().step_by(2).filter_map(|it| read_claim(store, it).ok()?.ok()));
    ends.retain(|(id, _)| {
        earlier.iter().any(|it| it.final_end_of(*id).is_none())
            || recent.clone().any(|it| is_late(names, *id, it))
    });
    ends
}

/// The timelines that are found to have a record after these ends. One that cannot be read is left out.
fn probe(store: &Arc<dyn Store>, ends: Vec<(u64, u64)>) -> anyhow::Result<Vec<u64>> {
    let store = Arc::clone(store);
    let mut probes = Prefetch::start(0..ends.len() as u64, move |at| {
        let (timeline, end) = *ends.get(usize::try_from(at).ok()?)?;
        Log { store: Arc::clone(&store), timeline }.has_record(end).ok()?.then_some(timeline)
    })?;
    let mut grown = Vec::new();
    while let Some((_, found)) = probes.next()? {
        grown.extend(found);
    }
    Ok(grown)
}

pub(super) fn mark_late_writers(store: &dyn Store, known: &Ownership, running: u64) -> anyhow::Result<()> {
    if seeded::has(ArchiveBug::LateWriterLeavesNoMark) {
        return Ok(());
    }
    let mark = |timeline| store.create(&late_name(timeline, known.claim_number()), &[]).map(drop);
    known.unmarked_late_writers(running).into_iter().try_for_each(mark)
}

/// Marks a claimant without records as a late writer. Call it before the next claim, which would treat that
/// timeline as finished.
pub(super) fn mark_overtaken_claimant(store: &dyn Store, known: &Ownership) -> anyhow::Result<()> {
    let Some(timeline) = known.claimant_without_records() else { return Ok(()) };
    store.create(&late_name(timeline, known.claim_number() + 1), &[]).map(drop)
}

fn read_claim(store: &dyn Store, number: u64) -> anyhow::Result<Result<Claim, Damage>> {
    let name = claim_name(number);
    match store.read(&name, OBJECT_BYTES_MAX)?.ok_or(MISSING).and_then(|object| Claim::decode(&object)) {
        Ok(claim) => Ok(Ok(claim)),
        Err(Flaw::Damaged(reason)) => Ok(Err(Damage { object: store.describe(&name), reason })),
        Err(Flaw::Unreadable(reason)) => bail!("{}: {reason}", store.describe(&name)),
    }
}

fn read_end(log: &Log, claim: Option<&Claim>) -> anyhow::Result<TimelineEnd> {
    let next_record = log.newest_below(u64::MAX)?.map_or(0, |newest| newest + 1);
    let names = log.store.list(&format!("{:016x}", log.timeline))?;
    let confirmation = match [UNCONFIRMED, CONFIRMED].map(|mark| names.iter().any(|name| name == mark)) {
        [_, true] => Confirmation::Given,
        [true, false] => Confirmation::Missing,
        [false, false] => Confirmation::NotNeeded,
    };
    let claimed =
        claim.filter(|claim| claim.timeline != log.timeline).and_then(|claim| claim.end_of(log.timeline));
    let has_only_new_bases = claimed.map_or(Ok(false), |end| repeats_state(log, end..next_record))?;
    Ok(TimelineEnd { next_record, confirmation, has_only_new_bases, is_marked_late: false })
}

/// Whether all these records are known to add no commit.
fn repeats_state(log: &Log, records: std::ops::Range<u64>) -> anyhow::Result<bool> {
    for number in records {
        if !log.intact_header(number)?.is_some_and(|header| header.repeats_state()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A marker for the previous claim counts too: a late writer needs a moment to notice a new claim.
fn is_late(sorted_names: &[String], timeline: u64, claim: u64) -> bool {
    [claim, claim.saturating_sub(1)].into_iter().any(|it| has_marker(sorted_names, timeline, it))
}

fn has_marker(sorted_names: &[String], timeline: u64, claim: u64) -> bool {
    sorted_names.binary_search(&late_name(timeline, claim)).is_ok()
}

fn late_name(timeline: u64, claim: u64) -> String {
    format!("late-{claim:012}-{timeline:016x}")
}
