//! Decides who owns a location. A restore, the archiver's health and `verify` all ask [`Ownership::owner`].
//!
//! A *plain restore* is one for which the operator names neither a timeline nor a moment. It uses the owner's
//! timeline.
//!
//! Invariant: without an operator, a timeline claims at most once. So two clusters never keep taking a location
//! from each other.

use std::collections::BTreeMap;

use dqlite_formats::protocol::archived::Branch;

use super::dispute::{Ambiguity, Dispute};
use crate::Damage;
use crate::format::claim::Claim;
use crate::seeded::{self, ArchiveBug};

/// Whether a timeline needs an operator's confirmation before it may claim the location, and whether it has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    #[default]
    NotNeeded,
    Missing,
    Given,
}

/// What the listings of a timeline show.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimelineEnd {
    pub next_record: u64,
    pub confirmation: Confirmation,
    /// The records since the newest claim are bases without new commits.
    pub has_only_new_bases: bool,
    /// It is marked as a late writer under the newest claim.
    pub is_marked_late: bool,
}

/// What an archiver does about a location that has no claim of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStep {
    /// Release 4 or 5 wrote the archive: claim it for its newest cluster, which need not be this one.
    Adopt,
    /// Claim the location, unless the cluster began empty and another timeline has data.
    Claim,
    /// Do not claim. Mark the cluster as unconfirmed if it began empty and another timeline has data.
    MarkIfEmpty,
    /// Mark it as unconfirmed, like the cluster that it was recovered from.
    Mark,
    /// Record what `confirm` of release 5 has decided.
    ClaimConfirmed,
}

/// The newest claim of a location, and the ends of its timelines.
#[derive(Clone, Debug, Default)]
pub struct Ownership {
    claim: Option<(u64, Result<Claim, Damage>)>,
    timelines: BTreeMap<u64, TimelineEnd>,
    /// If the newest claims are void, the one before them.
    earlier: Option<Claim>,
}

impl Ownership {
    pub(crate) fn new(
        claim: Option<(u64, Result<Claim, Damage>)>,
        timelines: BTreeMap<u64, TimelineEnd>,
    ) -> Self {
        Self { claim, timelines, earlier: None }
    }

    /// The timeline that a plain restore takes. `None` if there is no claim, or nothing to restore.
    pub fn owner(&self) -> Result<Option<u64>, Ambiguity> {
        let claim = match &self.claim {
            None => return Ok(None),
            Some((_, Ok(claim))) => claim,
            // With a single timeline, a damaged claim does not matter.
            Some((_, Err(_))) if self.timelines.len() == 1 => return Ok(self.written().next()),
            Some((_, Err(damage))) => return Err(Ambiguity::DamagedClaim(damage.clone())),
        };
        let Some(owner) = self.written_claimant(claim) else {
            let was_empty = claim.end_of(claim.timeline) == Some(0);
            let is_new = was_empty && claim.previous.is_none() && self.written().next().is_none();
            return if is_new { Ok(None) } else { Err(Ambiguity::OwnerIsEmpty(claim.timeline)) };
        };
        match self.written().find(|id| *id != owner && self.has_grown(*id)) {
            Some(other) if !seeded::has(ArchiveBug::GrowthIsIgnored) => {
                Err(Ambiguity::BothAlive { owner, other })
            }
            _ => Ok(Some(owner)),
        }
    }

    /// Whether the timeline has commits that the newest claim does not account for.
    fn has_grown(&self, timeline: u64) -> bool {
        let Some(claim) = self.intact_claim() else { return false };
        let found = self.end(timeline);
        match claim.end_of(timeline) {
            Some(end) => !claim.is_confirmed && found.next_record > end && !found.has_only_new_bases,
            None => found.next_record > 0 && !self.is_unconfirmed(timeline),
        }
    }

    /// The other timelines with commits that restores leave out once this one owns the location.
    ///
    /// It omits those that the claimant accounts for. Their commits are in the claimant's timeline, or were given up by an
    /// earlier choice.
    pub fn given_up(&self, owner: u64) -> Vec<u64> {
        let claim = self.intact_claim();
        let claimant = claim.and_then(|claim| self.written_claimant(claim));
        let is_accounted_for = |id: u64| {
            let found = self.end(id);
            let end = claim.and_then(|claim| claim.end_of(id));
            claimant.is_some_and(|claimant| claimant != id)
                && end.is_some_and(|end| found.next_record <= end || found.has_only_new_bases)
        };
        let is_hidden = |id: u64| Some(id) == claimant && seeded::has(ArchiveBug::ClaimantIsNotExported);
        self.written().filter(|id| *id != owner && !is_accounted_for(*id) && !is_hidden(*id)).collect()
    }

    /// The timelines that have grown, and of which the owner has no commit: neither continues the other.
    pub(crate) fn rivals(&self, owner: u64) -> Vec<u64> {
        let end = |id: u64| self.intact_claim().and_then(|claim| claim.end_of(id)).unwrap_or(0);
        self.written().filter(|id| *id != owner && self.has_grown(*id) && end(*id) == 0).collect()
    }

    /// The claimant if it has records, or the previous owner while the claimant has never had one.
    fn written_claimant(&self, claim: &Claim) -> Option<u64> {
        let was_empty = claim.end_of(claim.timeline) == Some(0);
        let previous = if was_empty { claim.previous } else { None };
        let mut owners = [claim.timeline].into_iter().chain(previous);
        owners.find(|id| self.end(*id).next_record > 0)
    }

    /// Why a plain restore might not use this timeline of the cluster `history`. `None` if it does, or will once
    /// the timeline has a record.
    pub fn dispute(&self, timeline: u64, history: u64) -> Option<Dispute> {
        Some(match (self.intact_claim(), self.owner()) {
            (Some(claim), Err(both @ Ambiguity::BothAlive { .. })) if claim.timeline == timeline => {
                Dispute::Ambiguous(both)
            }
            (Some(claim), _) if claim.timeline == timeline => return None,
            (Some(claim), _) if claim.end_of(timeline).is_some() => Dispute::ClaimedBy(claim.timeline),
            (Some(_), _) if timeline != history => Dispute::Diverged,
            (_, owner) if self.is_unconfirmed(timeline) => Dispute::BeganEmpty(owner.ok().flatten()),
            _ => self
                .damage()
                .map_or(Dispute::ClaimMissing, |it| Dispute::Ambiguous(Ambiguity::DamagedClaim(it.clone()))),
        })
    }

    /// The timelines that came after the owner's, and that a plain restore does not take.
    pub fn passed_over(&self) -> Vec<u64> {
        let Ok(Some(owner)) = self.owner() else { return Vec::new() };
        let later =
            self.awaiting_confirmation().into_iter().chain(self.intact_claim().map(|claim| claim.timeline));
        later.filter(|id| *id != owner).collect()
    }

    /// The number of the newest claim, or 0.
    pub fn claim_number(&self) -> u64 {
        self.claim.as_ref().map_or(0, |(number, _)| *number)
    }

    /// The damage of the newest claim.
    pub fn damage(&self) -> Option<&Damage> {
        self.claim.as_ref()?.1.as_ref().err()
    }

    /// Whether the timeline waits for an operator before it may own the location.
    pub fn is_unconfirmed(&self, timeline: u64) -> bool {
        self.end(timeline).confirmation == Confirmation::Missing
    }

    /// Whether this timeline was written by a cluster on a copy of another's disks, and no operator has confirmed
    /// it.
    pub fn is_unconfirmed_branch(&self, timeline: u64) -> bool {
        let follows = |history| Branch { history, number: 1 }.timeline() == timeline;
        self.is_unconfirmed(timeline) && !self.is_confirmed(timeline) && self.timelines().any(follows)
    }

    /// Whether an operator has chosen this timeline.
    pub(crate) fn is_confirmed(&self, timeline: u64) -> bool {
        self.end(timeline).confirmation == Confirmation::Given
            || self.intact_claim().is_some_and(|claim| claim.timeline == timeline && claim.is_confirmed)
    }

    /// The steps to try in order, until one changes the store. `remembered` is the branch that was archived in this
    /// location, according to the nodes.
    pub(crate) fn steps(&self, own: Branch, remembered: Option<Branch>) -> Vec<ClaimStep> {
        let remembered = if seeded::has(ArchiveBug::ClaimIsForgotten) { None } else { remembered };
        let end = self.end(own.timeline());
        let claim = self.intact_claim();

        // This timeline owns the location, or has been replaced. If it claimed again, an old machine that
        // returns would take the location from its successor.
        if claim.is_some_and(|claim| claim.end_of(own.timeline()).is_some()) {
            return Vec::new();
        }
        if claim.is_some() && end.confirmation == Confirmation::Given {
            return vec![ClaimStep::ClaimConfirmed];
        }

        let is_undecided =
            own.number == 0 && end.next_record == 0 && end.confirmation == Confirmation::NotNeeded;
        // A recovered cluster remembers the timeline of its predecessor.
        if is_undecided
            && remembered.is_some_and(|known| known.number == 0 && self.is_unconfirmed(known.timeline()))
        {
            return vec![ClaimStep::Mark];
        }
        // The nodes have archived here before, yet the claim is missing. A new one could make the wrong store
        // look healthy.
        if remembered.is_some_and(|known| known.history == own.history || self.claim.is_none()) {
            // The nodes may remember an archive in the bare mount point, which this volume now hides.
            return if is_undecided { vec![ClaimStep::MarkIfEmpty] } else { Vec::new() };
        }

        let is_new = claim.is_some() || end.next_record == 0;
        let mut steps = Vec::new();
        if self.claim.is_none() && self.written().next().is_some() {
            steps.push(ClaimStep::Adopt);
        }
        // A branch may be a clone or a rollback, so only an operator may prefer it to the original.
        if is_new && own.number == 0 && end.confirmation != Confirmation::Missing {
            steps.push(ClaimStep::Claim);
        }
        steps
    }

    /// The next claim, for this timeline.
    pub(crate) fn claim_for(&self, timeline: u64, is_confirmed: bool) -> Claim {
        let end = |id: u64| (id, Some(self.end(id).next_record));
        let others =
            self.timelines.keys().map(|id| if self.is_unconfirmed(*id) { (*id, None) } else { end(*id) });
        let claimants = self.intact_claim().map(|claim| claim.timeline).into_iter().chain([timeline]);
        let previous = self.owner().ok().flatten().filter(|id| *id != timeline);
        Claim { timeline, is_confirmed, previous, ends: others.chain(claimants.map(end)).collect() }
    }

    /// The next claim, for a cluster that continues `source` and has its records below `end`. Unlike an operator's choice, it
    /// accepts no commit that the cluster lacks.
    pub(crate) fn claim_after(&self, timeline: u64, source: u64, end: u64) -> Claim {
        let mut claim = self.claim_for(timeline, false);
        if seeded::has(ArchiveBug::ClaimRecordsTheEnd) {
            return claim;
        }
        let earlier = self.before_void_claims().filter(|_| self.claimant_without_records() != Some(source));
        let known = earlier.as_ref().unwrap_or(self);
        let Some(before) = known.intact_claim() else {
            return claim;
        };
        let successor = known.successor_of(source);
        for id in self.written().filter(|id| *id != timeline) {
            if id == source {
                claim.ends.insert(id, Some(end));
            } else if Some(id) == successor {
                claim.ends.insert(id, Some(0));
            } else if known.has_grown(id) {
                claim.ends.insert(id, before.end_of(id).or(Some(0)));
            }
        }
        claim
    }

    /// Whether the oldest claim that was read is *void*: it names no previous owner, as in a dispute, and its claimant
    /// has no record. The commits that it accounts for are then in no owner's timeline.
    pub(crate) fn needs_earlier_claim(&self) -> bool {
        let Some(claim) = self.earlier.as_ref().or(self.intact_claim()) else { return false };
        claim.previous.is_none()
            && claim.end_of(claim.timeline) == Some(0)
            && self.end(claim.timeline).next_record == 0
            && !seeded::has(ArchiveBug::EmptyClaimantHidesSource)
    }

    /// Adds the claim before a void one, and the ends of the timelines that were recent under it.
    pub(crate) fn handle_earlier_claim(&mut self, claim: Claim, ends: BTreeMap<u64, TimelineEnd>) {
        debug_assert!(self.needs_earlier_claim(), "only a void claim is passed over");
        self.earlier = Some(claim);
        self.timelines.extend(ends);
    }

    /// The ownership as if the void claims had not been made. `None` if there are none.
    fn before_void_claims(&self) -> Option<Self> {
        let (newest, earlier) = self.intact_claim().zip(self.earlier.clone())?;
        let mut timelines = self.timelines.clone();
        for (id, end) in &mut timelines {
            end.has_only_new_bases &= earlier.end_of(*id) == newest.end_of(*id);
        }
        Some(Self::new(Some((self.claim_number(), Ok(earlier))), timelines))
    }

    /// The timeline with records that has taken the location from this one.
    pub(crate) fn successor_of(&self, timeline: u64) -> Option<u64> {
        let claim = self.intact_claim()?;
        let mut later = [claim.timeline].into_iter().chain(claim.previous).take_while(|id| *id != timeline);
        later.find(|id| self.end(*id).next_record > 0)
    }

    /// The timelines that need a late-writer marker, since a bounded survey would miss their new records. The
    /// `running` one counts even if it has not grown, since it may write at any time.
    pub(crate) fn unmarked_late_writers(&self, running: u64) -> Vec<u64> {
        let Some(claim) = self.intact_claim() else { return Vec::new() };
        let is_late = |id: &u64| (*id == running || self.has_grown(*id)) && !self.end(*id).is_marked_late;
        claim.ends.keys().copied().filter(|id| claim.final_end_of(*id).is_some()).filter(is_late).collect()
    }

    /// The newest claimant, if it has no record yet. It may still be uploading its first.
    pub(crate) fn claimant_without_records(&self) -> Option<u64> {
        self.intact_claim().map(|claim| claim.timeline).filter(|id| self.end(*id).next_record == 0)
    }

    /// The other cluster that has claimed the location, if its claim does not cover this record of `timeline`.
    pub(crate) fn claimant_without(&self, timeline: u64, record: u64) -> Option<u64> {
        let claim = self.intact_claim().filter(|claim| claim.timeline != timeline)?;
        (claim.end_of(timeline)? <= record).then_some(claim.timeline)
    }

    /// Whether the timeline has objects, or the newest claim names it.
    pub(crate) fn knows(&self, timeline: u64) -> bool {
        self.timelines.contains_key(&timeline)
            || self.intact_claim().is_some_and(|claim| claim.ends.contains_key(&timeline))
    }

    /// Records that `claim` was stored as the next claim.
    pub(crate) fn handle_claim(&mut self, claim: Claim) {
        self.claim = Some((self.claim_number() + 1, Ok(claim)));
        self.earlier = None;
        for end in self.timelines.values_mut() {
            end.has_only_new_bases = false;
            end.is_marked_late = false;
        }
    }

    pub(crate) fn handle_record(&mut self, timeline: u64, number: u64) {
        let end = self.timelines.entry(timeline).or_default();
        end.next_record = number + 1;
        end.has_only_new_bases = false;
    }

    /// The timelines that wait for `confirm`. An unconfirmed cluster that predates the newest claim counts as
    /// abandoned.
    pub(crate) fn awaiting_confirmation(&self) -> Vec<u64> {
        let awaits = |id: &u64| match self.intact_claim() {
            Some(claim) => self.is_unconfirmed(*id) && !claim.ends.contains_key(id),
            None => self.is_unconfirmed(*id) || self.timelines.len() == 1,
        };
        self.timelines.keys().copied().filter(awaits).collect()
    }

    /// The previous owner and the number of its next record. If that record appears, the previous owner is still
    /// running.
    pub(crate) fn sign_of_life(&self) -> Option<(u64, u64)> {
        let claim = self.intact_claim().filter(|claim| !claim.is_confirmed)?;
        claim.previous.map(|id| (id, self.end(id).next_record))
    }

    /// Whether the owner's claim has replaced this timeline.
    pub(crate) fn has_replaced(&self, timeline: u64) -> bool {
        self.intact_claim()
            .is_some_and(|claim| claim.timeline != timeline && claim.ends.contains_key(&timeline))
    }

    pub(crate) fn timelines(&self) -> impl ExactSizeIterator<Item = u64> {
        self.timelines.keys().copied()
    }

    /// The timelines with records.
    pub(crate) fn written(&self) -> impl Iterator<Item = u64> {
        self.timelines().filter(|id| self.end(*id).next_record > 0)
    }

    pub(crate) fn end(&self, timeline: u64) -> TimelineEnd {
        self.timelines.get(&timeline).copied().unwrap_or_default()
    }

    fn intact_claim(&self) -> Option<&Claim> {
        self.claim.as_ref()?.1.as_ref().ok()
    }
}
