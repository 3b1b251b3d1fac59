//! The steps by which a node replaces an inherited log: a copy, the erasure, and a new start. See `inheritance`.

use super::Consensus;
use crate::base::{NodeId, Term, Time};
use crate::consensus::inheritance::Inheritance;
use crate::consensus::lineage::Verdict;
use crate::consensus::{Effect, Restored, SeededBug};

impl Consensus {
    /// Sets whether a leader's call erases an inherited log. That is not allowed by default: only the caller knows whether
    /// the leader belongs to the log's own cluster. Allow it only before the first message.
    pub fn allow_erasing(&mut self, allows: bool) {
        let allows = allows && !self.has_bug(SeededBug::InheritedLogIsOwn);
        self.inheritance.allow_erasing(allows);
    }

    /// Whether the log is inherited, and a leader's call erases it. This node answers no peer meanwhile.
    pub fn has_disposable_log(&self) -> bool {
        self.inheritance.is_disposable()
    }

    pub fn is_erasing(&self) -> bool {
        self.inheritance == Inheritance::Erasing
    }

    /// A leader has sent an append or a snapshot. Takes the next step if the log may be erased; the leader calls again.
    pub(super) fn dispose_of_log(&mut self, leader: NodeId) {
        let Inheritance::Inherited { from, may_erase: true } = self.inheritance else { return };
        let id = self.replica.id();
        let reason = || {
            format!(
                "node {from} ran alone in this directory, and node {leader} has added it to its cluster as node {id}"
            )
        };
        match self.follower.lineage_mut().keep_all(&self.replica, reason, self.clock.now()) {
            Some(Verdict::Wait(effect) | Verdict::Take(effect)) => self.emit(effect),
            // A snapshot that is being written could end after the erasure, and be installed into the new log.
            None if !self.application.may_rewind() => {}
            None => {
                log::info!("this node starts over with an empty log: {}", reason());
                self.inheritance = Inheritance::Erasing;
                self.effects.push_back(Effect::EraseLog);
            }
        }
    }

    /// The [`Effect::EraseLog`] is durable. No other work for the disk has been issued since the start.
    pub fn handle_erased(&mut self, now: Time) {
        if !self.replica.is_running() {
            return;
        }
        // The old term was the other node's. It could depose the leader.
        let empty = Restored { term: Term(1), ..Restored::default() };
        match Self::new(self.replica.config().clone(), empty, now) {
            Ok(started) => *self = started,
            Err(text) => self.fail(&text),
        }
    }
}
