//! The reasons why a location has no clear owner, or is owned by another cluster.

use std::fmt;

use crate::Damage;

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

/// Why a plain restore might not use a running cluster's timeline. `confirm` resolves all of these except
/// `Outdated`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dispute {
    /// The cluster began empty although the archive had data. The value is the timeline that a restore uses.
    BeganEmpty(Option<u64>),
    Diverged,
    ClaimedBy(u64),
    ClaimMissing,
    Ambiguous(Ambiguity),
    /// The cluster has changed nothing since its restore, and this timeline has commits that it lacks.
    Outdated(u64),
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
            Self::Outdated(other) => write!(
                f,
                "the archive has newer commits of cluster {other:016x} than this cluster has restored"
            ),
            Self::ClaimedBy(other) => write!(f, "cluster {other:016x} has claimed the archive"),
            Self::ClaimMissing => f.write_str("the archive lacks this cluster's claim"),
            Self::Ambiguous(ambiguity) => {
                write!(f, "a restore cannot tell which cluster to take: {ambiguity}")
            }
        }
    }
}
