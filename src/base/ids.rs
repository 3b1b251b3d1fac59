//! Typed numbers: ids, terms, indexes, versions and pages cannot be mixed up.

use std::fmt;

pub use dqlite_formats::cluster::{BOOTSTRAP_IDS, NodeId};
pub use dqlite_formats::protocol::pages::{CommitId, PageNo};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number! {
    /// A Raft term; 0 means none.
    Term, u64
}
number! {
    /// The position of an entry in the Raft log, from 1; 0 means none.
    Index, u64
}
number! {
    /// The sequence number of a version among those of one database on this node, from 0. No number is used twice.
    VersionSeq, u64
}

/// The entries that follow one recovery. The default stands for a cluster that has never been recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Drawn at random by the first leader after the recovery.
    pub id: u64,
    /// The ID of the history that was recovered.
    pub parent: u64,
    /// The last write of that history which this one has kept.
    pub base: (Term, Index),
    /// The fingerprint of that write, or 0 if it is not known.
    pub base_fingerprint: u32,
}

/// The history that a node's log belongs to, and the term of the leader from which the node adopted it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    pub history: History,
    pub term: Term,
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The index before this one; 0 stays 0.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl VersionSeq {
    /// The number after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The number before this one; 0 stays 0.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}
