//! The follower's side of a leader lease: its promise to help elect no other leader for a while.
//!
//! While promised, a node grants no vote or pre-vote, whatever the request's flags, starts no election, and ignores
//! an order to take over. The promise runs on the clock, not on ticks, which come in bursts after a pause.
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

use super::adapter::Consensus;
use super::inbound::LABELS_FROM;
use super::seeded_bugs::SeededBug;
use super::{Reads, lease};
use crate::base::{Index, NodeId, Time, limits};
use crate::codec::peer::{AppendEntries, AppendResult, LeaseRequest, LeaseTag};

/// The time until which this node helps elect no leader.
#[derive(Debug, Default)]
pub(super) struct Promise {
    /// The end of what an earlier process may have promised.
    inherited: Time,
    made: Time,
    /// Once the node stops: the number of its request to be freed. It promises nothing more.
    withdrawal: Option<u32>,
}

impl Promise {
    pub(super) fn after_start(now: Time) -> Self {
        Self { inherited: now.after(limits::PROMISE_MAX), ..Self::default() }
    }

    pub(super) fn end(&self) -> Time {
        self.inherited.max(self.made)
    }

    fn release(&mut self) {
        (self.inherited, self.made) = Default::default();
    }

    fn extend(&mut self, until: Time) {
        self.made = self.made.max(until);
    }
}

impl Consensus {
    /// Whether this node must not vote or ask for votes now.
    pub(super) fn is_promised(&self) -> bool {
        self.now < self.promise.end()
    }

    /// The end of the promises that this process has made. A node that stops waits for it: the next process on its
    /// directory may be a library that votes at once.
    #[must_use]
    pub fn promised_until(&self) -> Time {
        self.promise.made
    }

    /// The node is about to stop. A leader frees its followers, and a follower asks to be freed.
    pub fn handle_stop(&mut self, now: Time) {
        self.note_time(now);
        self.release_lease();
        let number = u32::try_from(self.prng.next_u64() >> 32).unwrap_or(0);
        self.promise.withdrawal = Some(number);
        let Some(leader) = self.leader().filter(|_| self.now < self.promise.made) else { return };
        let tag = LeaseTag::new((leader, self.term()), LeaseRequest::Withdraw, Duration::ZERO, number);
        // As the answer to a label that the leader never sent, it says nothing about the log.
        self.answering_with(tag.word(), |this| this.answer_label(leader, LABELS_FROM, tag.word()));
    }

    /// Does what the tag in an append of the accepted leader asks, before the append changes the log. Returns the
    /// features of the answer.
    pub(super) fn handle_tag(&mut self, from: NodeId, append: &AppendEntries) -> u64 {
        let tag =
            append.tag.filter(|tag| tag.is_of(from, append.term) || self.has_bug(SeededBug::UncheckedTag));
        let fits = || self.term_at(append.prev_index) == Some(append.prev_term) && self.lacks().is_none();
        let Some(tag) = tag else {
            if self.is_promised() && fits() {
                self.promise.release();
            }
            return AppendResult::EXACT;
        };
        let granted = match tag.request() {
            LeaseRequest::Keep => false,
            LeaseRequest::Withdraw => {
                if self.promise.withdrawal == Some(tag.stamp()) {
                    self.promise.release();
                }
                false
            }
            LeaseRequest::Promise => {
                let granted = self.config.reads == Reads::Lease
                    && self.promise.withdrawal.is_none()
                    && tag.length() <= limits::PROMISE_MAX;
                let own = self.has_bug(SeededBug::OwnPromiseLength);
                let length = if own { lease::length(self.config.heartbeat) } else { tag.length() };
                if granted {
                    self.promise.extend(self.now.after(length));
                }
                granted
            }
            LeaseRequest::Release => {
                let end = Index(append.prev_index.0.saturating_add(append.entries.len() as u64));
                let granted = fits() && (end >= self.last_index() || self.has_bug(SeededBug::LateRelease));
                if granted {
                    self.promise.release();
                }
                granted
            }
        };
        tag.echo(granted)
    }

    /// Seeded bug: a tick that is made up for after a pause shortens the promise.
    pub(super) fn count_tick_against_promise(&mut self) {
        self.promise.made = self.promise.made.before(self.tick);
    }
}
