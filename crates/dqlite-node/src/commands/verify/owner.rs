//! Checks that a default restore would choose this cluster's timeline, by the same rules that determine the archiver's
//! health.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dqlite_archive::ownership::{Commands, Dispute};
use dqlite_archive::{Archive, Target, Timeline};
use dqlite_formats::cluster::Origin;
use dqlite_formats::protocol::Position;
use dqlite_formats::protocol::report::item;
use dqlite_formats::protocol::verify::Finding;
use dqlite_wire::Cluster;
use dqlite_wire::follow::{FollowError, FollowOptions, Follower};

/// What the cluster says about the last commit of a timeline, from the worst answer to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recognition {
    Denied,
    TooOld,
    Known,
}

pub struct OwnerCheck<'a> {
    pub cluster: &'a Cluster,
    pub history: u64,
    /// The archive's name, as the nodes know it.
    pub location: String,
    /// The file with the secret key, for the commands in a finding.
    pub identity: Option<String>,
    pub patience: Duration,
}

impl OwnerCheck<'_> {
    /// The timeline that this cluster continues. `None` if every timeline with its identity ends with commits that it
    /// never had.
    pub fn own_timeline(&self, archive: &Archive) -> anyhow::Result<Option<u64>> {
        let mut found = Vec::new();
        for timeline in archive.timelines().iter().filter(|it| it.history() == self.history) {
            let end = end_of(timeline);
            let recognition = end.map_or(Ok(Recognition::TooOld), |end| self.ask(end))?;
            found.push((recognition, end.map(|end| end.index), timeline.id()));
        }
        let Some((recognition, _, id)) = found.into_iter().max() else {
            bail!("{} has nothing of this cluster, {:016x}", self.location, self.history);
        };
        Ok((recognition != Recognition::Denied).then_some(id))
    }

    /// Whether this is a restored cluster without a timeline, which it gets with its first change.
    pub fn awaits_timeline(&self, archive: &Archive) -> anyhow::Result<bool> {
        if archive.timelines().iter().any(|it| it.history() == self.history) {
            return Ok(false);
        }
        let identity = self.cluster.leader(self.patience)?.node_report()?.get(item::CLUSTER_RECORD);
        Ok(identity.is_some_and(|it| it.origin == Origin::Restored))
    }

    /// Why a plain restore cannot be relied on to take the `own` timeline.
    pub fn finding(&self, archive: &Archive, own: Option<u64>) -> anyhow::Result<Option<Finding>> {
        let finding =
            |dispute: &Dispute, action| Finding { database: Vec::new(), text: dispute.to_string(), action };
        let Some(own) = own else {
            let action = "the archiver continues in a new timeline: for the command that confirms it, run dqlite-node status";
            return Ok(Some(finding(&Dispute::Diverged, action.to_owned())));
        };
        let Some(conflict) = archive.conflict(own, self.history) else { return Ok(None) };
        if conflict.dispute == Dispute::ClaimMissing && self.needs_no_claim(archive, own)? {
            return Ok(None);
        }
        let commands = Commands { location: &self.location, identity: self.identity.as_deref() };
        Ok(Some(finding(&conflict.dispute, conflict.remedy(commands))))
    }

    /// Whether only release 4 or 5 has written the archive, and their rules choose this timeline.
    fn needs_no_claim(&self, archive: &Archive, own: u64) -> anyhow::Result<bool> {
        let expected = self.cluster.leader(self.patience)?.node_report()?.archives();
        let is_remembered = expected.iter().any(|it| it.location == self.location && it.branch.is_some());
        let is_chosen = archive.timelines().len() == 1
            || archive.replay(Target::Newest, None).is_ok_and(|replay| replay.timeline() == own);
        Ok(archive.ownership().claim_number() == 0 && !is_remembered && is_chosen)
    }

    fn ask(&self, end: Position) -> anyhow::Result<Recognition> {
        let options = FollowOptions { after: Some(end), ..FollowOptions::default() };
        let mut follower = Follower::new(self.cluster.clone(), options);
        let begun = Instant::now();
        loop {
            match follower.next_event(self.patience) {
                Err(FollowError::OtherHistory(_)) => return Ok(Recognition::Denied),
                // No event means that the follower is waiting for a member whose log may reach further back.
                Err(FollowError::TooOld(_)) | Ok(None) => return Ok(Recognition::TooOld),
                Ok(Some(_)) => return Ok(Recognition::Known),
                Err(FollowError::Unavailable(_)) if begun.elapsed() < self.patience => {}
                Err(error) => return Err(error).context("cannot ask the nodes about its last commit"),
            }
        }
    }
}

pub fn end_of(timeline: &Timeline) -> Option<Position> {
    timeline.spans().last().map(|span| span.end().position)
}
