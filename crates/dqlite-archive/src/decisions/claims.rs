//! Who owns a location. A restore, the archiver's health and `verify` all ask [`Ownership::owner`].
//!
//! Invariant: a timeline claims by itself at most once, so two clusters never take a location from each other in turn.

use std::collections::BTreeMap;
use std::fmt;

use dqlite_protocol::archived::Branch;

use crate::Damage;
use crate::format::claim::Claim;
use crate::seeded::{self, ArchiveBug};

/// What the operator has said about a timeline that must not claim by itself.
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
}

/// Why a restore needs `--timeline`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ambiguity {
    /// The other timeline has grown since the owner's claim.
    BothAlive {
        owner: u64,
        other: u64,
    },
    OwnerIsEmpty(u64),
    DamagedClaim(Damage),
}

impl fmt::Display for Ambiguity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BothAlive { owner, other } => {
                write!(f, "the clusters {other:016x} and {owner:016x} may have run at the same time")
            }
            Self::OwnerIsEmpty(id) => {
                write!(f, "cluster {id:016x} owns the archive, but has no records in it")
            }
            Self::DamagedClaim(damage) => damage.fmt(f),
        }
    }
}

/// Why a plain restore cannot be relied on to take a running cluster. `confirm` ends each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dispute {
    /// With the timeline that a restore takes.
    BeganEmpty(Option<u64>),
    Diverged,
    ClaimedBy(u64),
    ClaimMissing,
    Ambiguous(Ambiguity),
}

impl Dispute {
    /// The advice for the cluster with this timeline. It ends with a command.
    #[must_use]
    pub fn remedy(&self, timeline: u64, location: &str) -> String {
        let other = match self {
            Self::BeganEmpty(Some(owner)) => {
                format!(
                    "to get that data back, empty the nodes' directories and restore with --timeline {owner:016x}; "
                )
            }
            Self::ClaimMissing => "mount the archive's volume if that is missing; else, ".to_owned(),
            Self::BeganEmpty(None) => {
                "to get that data back, empty the nodes' directories and restore with its --timeline; "
                    .to_owned()
            }
            Self::Diverged | Self::ClaimedBy(_) | Self::Ambiguous(_) => String::new(),
        };
        let location = shell_word(location);
        format!(
            "{other}to have restores take this cluster, run dqlite-node confirm --timeline {timeline:016x} {location}"
        )
    }
}

impl fmt::Display for Dispute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BeganEmpty(_) => {
                f.write_str("this cluster began empty, but its archive has the data of another")
            }
            Self::Diverged => {
                f.write_str("the archive has commits of a cluster that ran on a copy of the same disks")
            }
            Self::ClaimedBy(other) => write!(f, "cluster {other:016x} has claimed the archive"),
            Self::ClaimMissing => f.write_str("the archive lacks this cluster's claim"),
            Self::Ambiguous(ambiguity) => {
                write!(f, "a restore cannot tell which cluster to take: {ambiguity}")
            }
        }
    }
}

/// The text as one argument of a command that is pasted into a shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "/:.,_-+@".contains(it));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// What an archiver does about a location that has no claim of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStep {
    /// The archive is of release 4 or 5: claim it for its newest cluster, whichever that is.
    Adopt,
    /// Claim it, unless the cluster began empty beside data.
    Claim,
    /// Mark the cluster as unconfirmed if it began empty beside data. It must not claim in any case.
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
}

impl Ownership {
    pub(crate) fn new(
        claim: Option<(u64, Result<Claim, Damage>)>,
        timelines: BTreeMap<u64, TimelineEnd>,
    ) -> Self {
        Self { claim, timelines }
    }

    /// The timeline that a plain restore takes. `None` if there is no claim, or nothing to restore.
    pub fn owner(&self) -> Result<Option<u64>, Ambiguity> {
        let claim = match &self.claim {
            None => return Ok(None),
            Some((_, Ok(claim))) => claim,
            // There is nothing to choose.
            Some((_, Err(_))) if self.timelines.len() == 1 => return Ok(self.written().next()),
            Some((_, Err(damage))) => return Err(Ambiguity::DamagedClaim(damage.clone())),
        };
        let was_empty = claim.end_of(claim.timeline) == Some(0);
        let mut owners = [claim.timeline].into_iter().chain(claim.previous.filter(|_| was_empty));
        let Some(owner) = owners.find(|id| self.end(*id).next_record > 0) else {
            let is_new = was_empty && claim.previous.is_none() && self.written().next().is_none();
            return if is_new { Ok(None) } else { Err(Ambiguity::OwnerIsEmpty(claim.timeline)) };
        };
        let has_grown = |id: &u64| match claim.end_of(*id) {
            Some(end) => !claim.is_confirmed && self.end(*id).next_record > end,
            None => !self.is_unconfirmed(*id),
        };
        match self.written().filter(|id| *id != owner).find(has_grown) {
            Some(other) if !seeded::has(ArchiveBug::GrowthIsIgnored) => {
                Err(Ambiguity::BothAlive { owner, other })
            }
            _ => Ok(Some(owner)),
        }
    }

    /// `None` if a plain restore takes this timeline of the cluster `history`, or will once it has a record.
    #[must_use]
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
    #[must_use]
    pub fn passed_over(&self) -> Vec<u64> {
        let Ok(Some(owner)) = self.owner() else { return Vec::new() };
        let later =
            self.awaiting_confirmation().into_iter().chain(self.intact_claim().map(|claim| claim.timeline));
        later.filter(|id| *id != owner).collect()
    }

    /// The number of the newest claim, or 0.
    #[must_use]
    pub fn claim_number(&self) -> u64 {
        self.claim.as_ref().map_or(0, |(number, _)| *number)
    }

    /// The damage of the newest claim.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        self.claim.as_ref()?.1.as_ref().err()
    }

    /// Whether the timeline waits for an operator before it may own the location.
    #[must_use]
    pub fn is_unconfirmed(&self, timeline: u64) -> bool {
        self.end(timeline).confirmation == Confirmation::Missing
    }

    /// Whether a copy of another timeline's disks has written this one, and no operator has chosen it.
    #[must_use]
    pub fn is_unconfirmed_branch(&self, timeline: u64) -> bool {
        let follows = |history| Branch { history, number: 1 }.timeline() == timeline;
        self.is_unconfirmed(timeline) && !self.is_confirmed(timeline) && self.timelines().any(follows)
    }

    /// Whether an operator has chosen this timeline.
    pub(crate) fn is_confirmed(&self, timeline: u64) -> bool {
        self.end(timeline).confirmation == Confirmation::Given
            || self.intact_claim().is_some_and(|claim| claim.timeline == timeline && claim.is_confirmed)
    }

    /// The steps to try in order, until one changes the store. `remembered` is what the nodes know as archived here.
    pub(crate) fn steps(&self, own: Branch, remembered: Option<Branch>) -> Vec<ClaimStep> {
        let remembered = remembered.filter(|_| !seeded::has(ArchiveBug::ClaimIsForgotten));
        let (end, claim) = (self.end(own.timeline()), self.intact_claim());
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
        if remembered.is_some_and(|known| known.history == own.history || self.claim.is_none()) {
            // What it remembers may be the mount point that this volume now covers.
            return Vec::from_iter(is_undecided.then_some(ClaimStep::MarkIfEmpty));
        }
        let is_new = claim.is_some() || end.next_record == 0;
        let steps = [
            (self.claim.is_none() && self.written().next().is_some()).then_some(ClaimStep::Adopt),
            (is_new && own.number == 0 && end.confirmation != Confirmation::Missing)
                .then_some(ClaimStep::Claim),
        ];
        steps.into_iter().flatten().collect()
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

    /// The timelines that wait for `confirm`. An unconfirmed cluster from before the newest claim was given up.
    pub(crate) fn awaiting_confirmation(&self) -> Vec<u64> {
        let awaits = |id: &u64| match self.intact_claim() {
            Some(claim) => self.is_unconfirmed(*id) && !claim.ends.contains_key(id),
            None => self.is_unconfirmed(*id) || self.timelines.len() == 1,
        };
        self.timelines.keys().copied().filter(awaits).collect()
    }

    /// The previous owner, and the record of it that would prove that it is still alive.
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
