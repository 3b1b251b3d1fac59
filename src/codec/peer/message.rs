//! The six messages. The sender is known from the connection alone.

use super::lease_tag::LeaseTag;
use super::summary::LogSummary;
use crate::base::{Entry, Index, NodeId, Term};
use crate::codec::membership::SnapshotMeta;

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Entries, or a heartbeat.
    AppendEntries(AppendEntries),
    /// The answer to entries and to snapshots.
    AppendResult(AppendResult),
    /// A candidate asks for a vote, or whether it would get one.
    RequestVote(RequestVote),
    /// The answer to a vote request.
    VoteResult(VoteResult),
    /// The head of a snapshot; its data follow on the connection and are not part of this.
    InstallSnapshot(InstallSnapshot),
    /// The leader asks this node to become leader at once.
    TimeoutNow(TimeoutNow),
}

impl Message {
    /// The term in the message.
    pub fn term(&self) -> Term {
        match self {
            Self::AppendEntries(it) => it.term,
            Self::AppendResult(it) => it.term,
            Self::RequestVote(it) => it.term,
            Self::VoteResult(it) => it.term,
            Self::InstallSnapshot(it) => it.term,
            Self::TimeoutNow(it) => it.term,
        }
    }
}

/// Entries from a leader. An append without entries is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    pub term: Term,
    /// The index before the first entry; 0 at the start of the log.
    pub prev_index: Index,
    /// The term of the entry there; 0 with index 0.
    pub prev_term: Term,
    /// The leader's commit index.
    pub commit: Index,
    /// The entries from `prev_index + 1` on.
    pub entries: Vec<Entry>,
    /// The word after the entries' headers, if it has the form of a tag. From a C leader it may have that by chance.
    pub tag: Option<LeaseTag>,
    /// Only leaders of this library send one.
    pub summary: Option<LogSummary>,
}

impl AppendEntries {
    /// Whether the append ends in another term than that of its sender.
    pub fn is_partial(&self) -> bool {
        self.entries.last().map_or(self.prev_term, |entry| entry.term) != self.term
    }
}

/// The answer to entries or to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResult {
    /// The answering node's term.
    pub term: Term,
    /// 0 for success, else the refused index: the one before the entries, or the snapshot's last.
    pub rejected: u64,
    /// The last index that the answering node has durably; a hint in a refusal.
    pub last_index: Index,
    /// 0 from the C library, which ignores it; `None` in the short form of libraries before 1.17.
    pub features: Option<u64>,
}

impl AppendResult {
    /// The `features` value of this library. It means that a success reports the end of the acknowledged append, not
    /// the end of the whole log. The lower half stays 0, for flags that the C library may define.
    pub const EXACT: u64 = u64::from_le_bytes(*b"\0\0\0\0XACT");

    /// The value of `rejected` in a *receipt*, by which a follower reports that a long append is still arriving, or
    /// how its disk is doing. It cannot be mistaken for a log index or a read-index probe.
    pub const RECEIPT: u64 = 3 << 62;

    /// The `features` value of a receipt whose sender waits for its disk.
    pub const AWAITS_DISK: u64 = 0;

    /// Whether this is a receipt whose sender waits for its disk.
    pub fn awaits_disk(&self) -> bool {
        self.rejected == Self::RECEIPT && self.features == Some(Self::AWAITS_DISK)
    }

    /// Whether the answer has the features [`Self::EXACT`], or an echo, which implies them.
    pub fn is_exact(&self) -> bool {
        self.features == Some(Self::EXACT) || self.echo().is_some()
    }

    /// The echo of the answered append's tag.
    pub fn echo(&self) -> Option<LeaseTag> {
        self.features.and_then(LeaseTag::from_features)
    }
}

/// A request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// The candidate's term; one more than that in a pre-vote.
    pub term: Term,
    pub candidate: NodeId,
    /// The last index of the candidate's log.
    pub last_index: Index,
    /// The term of the entry there.
    pub last_term: Term,
    /// The leader requested this election, so voters may grant it although they have a leader.
    pub disrupt_leader: bool,
    /// Asks only whether a vote would be granted.
    pub pre_vote: bool,
}

/// The answer to a request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResult {
    /// The answering node's term; in answer to a pre-vote the term of the request.
    pub term: Term,
    /// Whether the vote is, or would be, granted.
    pub granted: bool,
    /// Whether this answers a pre-vote; `None` in the short form, which does not contain it.
    pub pre_vote: Option<bool>,
}

/// The head of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallSnapshot {
    /// The term of the leader that sends it.
    pub term: Term,
    pub meta: SnapshotMeta,
    /// The encoded configuration as received; empty in a message that this node makes.
    pub configuration_bytes: Vec<u8>,
    /// How many bytes of data follow, uncompressed.
    pub data_bytes: u64,
}

/// The leader hands over to the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNow {
    pub term: Term,
    /// The last index of the leader's log.
    pub last_index: Index,
    /// The term of that entry.
    pub last_term: Term,
}
