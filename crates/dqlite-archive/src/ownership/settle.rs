//! Claims a location for a running cluster, or marks the cluster as unconfirmed if it must wait for an operator.
//!
//! `Ownership::steps` lists what to try. This module writes the first step that applies, and repeats until none
//! does.

use std::sync::Arc;

use anyhow::bail;
use dqlite_formats::protocol::archived::Branch;

use super::survey::mark_late_writers;
use super::{Ownership, Scope, mark_unconfirmed, may_have_tables, store_claim, survey, survey_of, unclaimed};
use crate::decisions::claims::ClaimStep;
use crate::format::claim::Claim;
use crate::seeded::{self, ArchiveBug};
use crate::{Decrypt, Store};

/// Limit for the rounds of [`settle`]. A round is repeated after it has written to the store, or lost the race for
/// a claim.
const ATTEMPTS_MAX: usize = 8;

/// How a cluster's initial data relates to the timelines of a location.
pub enum Ancestry {
    Empty,
    /// An operator has chosen the cluster's data, or its origin is unknown.
    Unrelated,
    /// The cluster has the commits in the records of `source` below `end`.
    Continues {
        source: u64,
        end: u64,
    },
}

/// The cluster that wants to claim the location. It is queried only when the decision depends on the answer.
pub trait Claimant {
    /// The branch that was archived in this location, according to the cluster's nodes.
    fn remembered(&self, own: Branch) -> anyhow::Result<Option<Branch>>;

    fn ancestry(&self, own: Branch, found: &Ownership) -> anyhow::Result<Ancestry>;

    /// The keys with which the cluster would decrypt a restore.
    fn secret_keys(&self) -> Option<&Arc<dyn Decrypt>>;
}

/// Writes the claims and markers that the branch `own` needs, and returns the resulting ownership. `found` is a
/// fresh survey.
pub fn settle(
    store: &Arc<dyn Store>,
    own: Branch,
    mut found: Ownership,
    cluster: &dyn Claimant,
) -> anyhow::Result<Ownership> {
    let timeline = own.timeline();
    let mut remembered = None;
    let survey_again = || survey_of(store, Scope::Recent(Some(timeline)));

    if !found.steps(own, None).is_empty() {
        remembered = cluster.remembered(own)?;
        // Another archiver of this cluster may have claimed since the survey, and told the nodes.
        if remembered.is_some_and(|known| known.history == own.history) {
            found = survey_again()?;
        }
    }

    for _ in 0..ATTEMPTS_MAX {
        mark_late_writers(store.as_ref(), &found, timeline)?;
        // Carry out one change per round: it outdates the survey on which the other steps rest.
        let mut changes =
            found.steps(own, remembered).into_iter().map(|step| change(store, own, step, &found, cluster));
        match changes.find_map(Result::transpose).transpose()? {
            None => return Ok(found),
            Some(Change::Claim(claim)) if store_claim(store, &found, &claim)? => found.handle_claim(claim),
            // Another claim took the number. Decide anew, since this one does not account for that claimant.
            Some(Change::Claim(_)) => found = survey_again()?,
            Some(Change::Mark) => {
                mark_unconfirmed(store.as_ref(), timeline)?;
                found = survey_again()?;
            }
        }
    }
    bail!("cannot claim {}: the store does not list what was written", store.describe(""))
}

enum Change {
    Claim(Claim),
    /// Mark the cluster as unconfirmed.
    Mark,
}

/// Returns what `step` would write to the store, or `None` if the step does not apply.
fn change(
    store: &Arc<dyn Store>,
    own: Branch,
    step: ClaimStep,
    found: &Ownership,
    cluster: &dyn Claimant,
) -> anyhow::Result<Option<Change>> {
    let timeline = own.timeline();
    let others = || found.written().filter(|id| *id != timeline);
    let hides_tables = || {
        !seeded::has(ArchiveBug::EmptyClusterClaims)
            && others().any(|other| may_have_tables(store, cluster.secret_keys(), other))
    };

    let claim = match step {
        ClaimStep::Mark => return Ok(Some(Change::Mark)),
        ClaimStep::Adopt => {
            unclaimed::to_adopt(store, timeline)?.map(|newest| found.claim_for(newest, false))
        }
        ClaimStep::ClaimConfirmed => Some(found.claim_for(timeline, true)),
        ClaimStep::Claim | ClaimStep::MarkIfEmpty if others().next().is_none() => {
            (step == ClaimStep::Claim).then(|| found.claim_for(timeline, false))
        }
        ClaimStep::Claim | ClaimStep::MarkIfEmpty => match cluster.ancestry(own, found)? {
            // The cluster may be empty because it lost its disks. As the owner, it would hide the archived
            // data from restores as soon as its program has created its tables again.
            Ancestry::Empty if hides_tables() => return Ok(Some(Change::Mark)),
            _ if step == ClaimStep::MarkIfEmpty => None,
            Ancestry::Empty => Some(found.claim_for(timeline, false)),
            // Survey all timelines, since the operator's choice also overrides records that old ones have gained.
            Ancestry::Unrelated => Some(survey(store)?.claim_for(timeline, false)),
            Ancestry::Continues { source, end } => Some(found.claim_after(timeline, source, end)),
        },
    };
    Ok(claim.map(Change::Claim))
}
