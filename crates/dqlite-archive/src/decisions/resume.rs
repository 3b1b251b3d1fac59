//! What an archiver does when it cannot simply continue: after a fault, and when its timeline has commits of another cluster.

use std::fmt;
use std::time::Duration;

use dqlite_formats::protocol::archived::Branch;
use dqlite_wire::follow::FollowError;

use super::health::Activity;
use super::{POLL, RETRY};
use crate::Moment;
use crate::seeded::{self, ArchiveBug};

/// How many election timeouts a divergence must last. A partitioned leader also lacks the archive's last commits,
/// but steps down within two.
const DIVERGENCE_TIMEOUTS: u32 = 3;

/// Why an attempt to write has ended.
#[derive(Debug)]
pub enum ArchiverFault {
    /// Another archiver has written.
    Overtaken,
    /// This object, the last record, is gone. The archiver may have paused while retention freed that number, or the store
    /// was emptied or unmounted.
    EndLost(String),
    /// The timeline ends with this commit, which is not in the cluster's history.
    Foreign(Moment),
    /// The archive is encrypted, and the archiver has no recipients.
    NoKeys,
    /// A new timeline in an encrypted archive has no recipients, and the operator has not asked for plaintext.
    Plaintext,
    /// The store has no conditional writes.
    NoFence(anyhow::Error),
    /// The archiver gives up on the cluster.
    Cluster(FollowError),
    /// All commits are stored, but a restore would miss them for this reason.
    Unrestorable(String),
    /// A request has failed.
    Request(anyhow::Error),
}

/// What the archiver does after a fault.
#[derive(Debug, PartialEq, Eq)]
pub enum Reaction {
    StandBy,
    /// Try again after the pause, and report the activity as failing.
    Retry(Option<Activity>, Duration),
    GiveUp,
}

impl ArchiverFault {
    pub fn reaction(&self, is_command: bool, is_finishing: bool) -> Reaction {
        match self {
            // Keep trying: the archiver that won may stop before it has stored the last commits.
            Self::Overtaken if is_finishing => Reaction::Retry(None, Duration::ZERO),
            Self::Overtaken => Reaction::StandBy,
            Self::EndLost(_) => Reaction::Retry(Some(Activity::Repair), POLL),
            Self::Cluster(_) | Self::Unrestorable(_) => Reaction::GiveUp,
            Self::Foreign(_) | Self::NoKeys | Self::Plaintext | Self::NoFence(_) if is_finishing => {
                Reaction::GiveUp
            }
            Self::NoFence(_) if is_command => Reaction::GiveUp,
            Self::NoFence(_) => Reaction::Retry(Some(Activity::Store), RETRY * 60),
            Self::NoKeys | Self::Plaintext => Reaction::Retry(Some(Activity::Resume), RETRY * 10),
            Self::Foreign(_) => Reaction::Retry(Some(Activity::Resume), RETRY),
            Self::Request(_) => Reaction::Retry(Some(Activity::Store), RETRY),
        }
    }
}

impl fmt::Display for ArchiverFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overtaken => f.write_str("the archive was changed by others"),
            Self::EndLost(object) => write!(f, "{object}: the store no longer has this record"),
            Self::Foreign(last) => {
                write!(
                    f,
                    "this cluster never had {last}, so it or the archive's writer runs on a copy of the other's files"
                )
            }
            Self::NoKeys => f.write_str("the archive is encrypted: give its recipients, or another location"),
            Self::Plaintext => f.write_str("the archive is encrypted, and this cluster has no recipient: give --archive-recipient (--recipient to \
                 dqlite-node archive) with a public key, or with off to write plaintext"),
            Self::NoFence(error) | Self::Request(error) => write!(f, "{error:#}"),
            Self::Unrestorable(reason) => f.write_str(reason),
            Self::Cluster(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ArchiverFault {}

impl From<anyhow::Error> for ArchiverFault {
    fn from(error: anyhow::Error) -> Self {
        Self::Request(error)
    }
}

/// The branch in which a cluster continues after it has found commits of a clone of itself in its timeline.
pub struct Fork {
    pub branch: Branch,
    /// The clone's commits arrived while this archiver ran, so both clusters were alive, and the operator must
    /// choose one to restore. Otherwise this cluster has started from an older state, and a restore ignores it.
    pub were_both_alive: bool,
}

#[derive(Default)]
pub struct Divergence {
    suspected_since: Option<Duration>,
    /// The branch that was last known to be this cluster's.
    own: Option<Branch>,
}

impl Divergence {
    /// Records that the cluster has all commits of this branch.
    pub fn handle_agreement(&mut self, branch: Branch) {
        self.suspected_since = None;
        self.own = Some(branch);
    }

    /// Records that the last commit of this branch is not in the cluster's history. Returns where to continue, once
    /// the divergence is certain.
    pub fn handle_denial(
        &mut self,
        branch: Branch,
        election_timeout: Duration,
        now: Duration,
    ) -> Option<Fork> {
        let lasted = now.saturating_sub(*self.suspected_since.get_or_insert(now));
        let is_certain = lasted >= election_timeout.saturating_mul(DIVERGENCE_TIMEOUTS);
        (is_certain && !seeded::has(ArchiveBug::DivergedClusterStops)).then(|| Fork {
            branch: Branch { number: branch.number.wrapping_add(1), ..branch },
            were_both_alive: self.own.is_some_and(|own| own.history == branch.history),
        })
    }
}
