//! The follower's side of a leader lease: its promise not to help elect another leader for a while.
//!
//! While the promise holds, the node grants no vote or pre-vote, whatever the request's flags. It also starts no
//! election and ignores `TimeoutNow`. The promise is timed by the clock, because ticks come in bursts after a pause.
//!
//! Promises are not stored. Instead none is longer than [`limits::PROMISE_MAX`], and every start counts as a promise
//! of that length, whatever the node's settings and log are now.
//!
//! A promise ends early in three ways:
//! - The leader releases it, in an append that reaches the end of this node's log. A leader that wants promises
//!   again first appends an entry, and asks only nodes that have stored it (`lease`). So an old release that
//!   arrives late ends no newer promise, even after a restart.
//! - The leader sends no tags, so it uses no lease. The leases of earlier leaders ended before it was elected.
//! - This node stops, and has asked the leader to free it. The confirmation repeats a random number of the request.

use std::time::Duration;

use super::lease;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term, Time, limits};
use crate::codec::peer::{AppendEntries, AppendResult, LeaseRequest, LeaseTag};

/// The time until which this node must not help to elect a leader.
#[derive(Debug, Default)]
pub(super) struct Promise {
    /// The end of what an earlier process may have promised.
    inherited: Time,
    made: Time,
    /// The end of the read leases that this node has granted as leader. No other node releases it from those.
    granted: Time,
    /// Set once the node is stopping: the random number in its request to be released. It makes no further promises.
    withdrawal: Option<u32>,
}

impl Promise {
    pub(super) fn after_start(now: Time) -> Self {
        Self { inherited: now.after(limits::PROMISE_MAX), ..Self::default() }
    }

    pub(super) fn end(&self) -> Time {
        self.inherited.max(self.own_end())
    }

    /// The end of the promises that this process has made.
    pub(super) fn own_end(&self) -> Time {
        self.made.max(self.granted)
    }

    pub(super) fn set_granted(&mut self, until: Time) {
        self.granted = until;
    }

    /// Whether this node must not vote or ask for votes at this time.
    pub(super) fn holds(&self, now: Time) -> bool {
        now < self.end()
    }

    /// The node is about to stop. Returns the tag that asks the `leader` to free this node, if a promise still runs.
    pub(super) fn withdraw(
        &mut self,
        leader: Option<(NodeId, Term)>,
        random: u64,
        now: Time,
    ) -> Option<LeaseTag> {
        let number = u32::try_from(random >> 32).unwrap_or(0);
        self.withdrawal = Some(number);
        if now >= self.made {
            return None;
        }
        Some(LeaseTag::new(leader?, LeaseRequest::Withdraw, Duration::ZERO, number))
    }

    /// Does what the tag in an append of the accepted leader asks, before the append changes the log. Returns the
    /// features of the answer.
    pub(super) fn handle_tag(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        now: Time,
    ) -> u64 {
        // A C leader leaves stale bytes in the tag's place, which could pass for another leader's request.
        let tag =
            append.tag.filter(|tag| tag.is_of(from, append.term) || replica.has_bug(SeededBug::UncheckedTag));
        // A release is dated by its place in the log. That needs a log that matches the sender's, and that
        // has lost no entries.
        let fits =
            || replica.term_at(append.prev_index) == Some(append.prev_term) && replica.lacks().is_none();

        let Some(tag) = tag else {
            // This leader uses no lease, and all earlier leases ended before it was elected.
            if self.holds(now) && fits() {
                self.release();
            }
            return AppendResult::EXACT;
        };

        let granted = match tag.request() {
            LeaseRequest::Keep => false,
            LeaseRequest::Withdraw => {
                // A late confirmation for an earlier process must not end a promise on which the leader
                // relies now.
                if self.withdrawal == Some(tag.stamp()) {
                    self.release();
                }
                false
            }
            LeaseRequest::Promise => {
                // A restart waits only for `PROMISE_MAX`, and would break a longer promise.
                let granted = self.withdrawal.is_none() && tag.length() <= limits::PROMISE_MAX;
                // The leader computes its lease from the tag's length. With a shorter one, this node could
                // help to elect a successor while that leader still serves reads.
                let own = replica.has_bug(SeededBug::OwnPromiseLength);
                let length = if own { lease::length(replica.config().heartbeat) } else { tag.length() };
                if granted {
                    self.extend(now.after(length));
                }
                granted
            }
            LeaseRequest::Release => {
                // The leader appends an entry before it asks for promises again. So a release that ends
                // before this log may be older than the present promise.
                let end = Index(append.prev_index.0.saturating_add(append.entries.len() as u64));
                let granted =
                    fits() && (end >= replica.last_index() || replica.has_bug(SeededBug::LateRelease));
                if granted {
                    self.release();
                }
                granted
            }
        };
        tag.echo(granted)
    }

    /// Seeded bug: a tick that is made up for after a pause shortens the promise.
    pub(super) fn shorten(&mut self, tick: Duration) {
        self.made = self.made.before(tick);
    }

    fn release(&mut self) {
        self.inherited = Time(0);
        self.made = Time(0);
    }

    fn extend(&mut self, until: Time) {
        debug_assert!(self.withdrawal.is_none(), "the confirmation of a withdrawal would end this promise");
        self.made = self.made.max(until);
    }
}
