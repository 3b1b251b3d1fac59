//! Whether the cluster commits, as a leader knows from its log and a follower from the leader's appends.

use std::time::Duration;

use super::inbound::READ_PROBES_FROM;
use super::partial_appends::withholds_commit;
use super::replica::RaftReplica;
use crate::base::{Index, Term, Time};
use crate::codec::peer::AppendEntries;

/// Entries that wait this long without any commit show an outage. Most clients have given up by then.
const OUTAGE_TIMEOUTS: u32 = 10;
const OUTAGE_TIME_MIN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct CommitWatch {
    /// The last append of a leader, with the highest indexes of its term.
    heard: Option<Heard>,
    /// The commit index behind which entries wait, and since when. A change of leader does not end the wait. It is
    /// measured on the clock, because an only member has no ticks.
    waiting: Option<(Index, Time)>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: Time,
    term: Term,
    last: Index,
    commit: Index,
}

impl CommitWatch {
    /// An append of the accepted leader has arrived.
    pub(super) fn handle_append(&mut self, append: &AppendEntries, now: Time) {
        // An idle leader of the C library may never commit the entries of earlier terms.
        let ends_in_term = !append.is_partial() && append.prev_index.0 < READ_PROBES_FROM;
        let last = match append.summary {
            Some(summary) if !withholds_commit(append) => summary.last_index,
            None if ends_in_term => append.entries.last().map_or(append.prev_index, |entry| entry.index),
            _ => Index(0),
        };
        let known = self.heard.filter(|it| it.term == append.term && last > Index(0));
        self.heard = Some(Heard {
            at: now,
            term: append.term,
            last: known.map_or(last, |it| it.last.max(last)),
            commit: known.map_or(append.commit, |it| it.commit.max(append.commit)),
        });
    }

    /// Call it after the events of each moment.
    pub(super) fn observe(&mut self, replica: &RaftReplica, now: Time) {
        let Some((commit, last)) = self.leaders_log(replica, now) else { return };
        let earlier = self.waiting.filter(|(index, _)| commit <= *index);
        self.waiting = (commit < last).then_some(earlier.unwrap_or((commit, now)));
    }

    /// Whether there is a leader, and none of its entries has waited an election timeout without a commit.
    pub(super) fn is_committing(&self, replica: &RaftReplica, now: Time) -> bool {
        self.waited(replica, now).is_some_and(|time| time < replica.config().election_timeout)
    }

    /// Whether there is a leader, and its entries have waited too long.
    pub(super) fn is_outage(&self, replica: &RaftReplica, now: Time) -> bool {
        let limit = replica.config().election_timeout.saturating_mul(OUTAGE_TIMEOUTS).max(OUTAGE_TIME_MIN);
        self.waited(replica, now).is_some_and(|time| time >= limit)
    }

    fn waited(&self, replica: &RaftReplica, now: Time) -> Option<Duration> {
        self.leaders_log(replica, now)?;
        Some(self.waiting.map_or(Duration::ZERO, |(_, since)| now.since(since)))
    }

    /// The commit index and the last index of the leader, if that is this node or has been heard recently.
    fn leaders_log(&self, replica: &RaftReplica, now: Time) -> Option<(Index, Index)> {
        if replica.leads() {
            return Some((replica.commit_index(), replica.last_index()));
        }
        let heard = self.heard.filter(|it| now.since(it.at) < replica.config().election_timeout)?;
        Some((heard.commit, heard.last))
    }
}
