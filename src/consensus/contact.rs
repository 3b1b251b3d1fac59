//! Contact between a leader and its members. An empty node replaces a member only if the leader has no contact with it.
//!
//! On a slow link, one append can take longer than an election timeout, and heartbeats wait behind it. Its bytes count
//! as contact then: the follower starts no election, and sends receipts so that the leader does not step down. A
//! receipt acknowledges no entry, confirms no read and promises nothing.

use super::adapter::Consensus;
use super::inbound::TERMS_FROM;
use crate::base::{NodeId, Term, Time};
use crate::codec::peer::AppendResult;

impl Consensus {
    /// This node, and, if it leads, the members that have answered it within an election timeout.
    pub fn in_contact(&self) -> impl Iterator<Item = NodeId> {
        let heard = |id| self.leadership.as_ref()?.known_peer(id)?.heard;
        let ids = self.configuration().servers.iter().map(|server| server.id);
        ids.filter(move |id| {
            *id == self.config.id
                || heard(*id).is_some_and(|at| self.now.since(at) < self.config.election_timeout)
        })
    }

    /// More bytes have arrived of an append of `term`, from the peer that connected as `from`, at `from_address`.
    pub fn handle_append_arriving(&mut self, from: NodeId, from_address: &str, term: Term, now: Time) {
        self.note_time(now);
        if !(self.term().0.max(1)..TERMS_FROM).contains(&term.0) || !self.accepts_leader(from, term) {
            return;
        }
        self.note_caller(from, from_address);
        self.failover.handle_leader_heard();
        self.follow(from, term);
        self.answer_label(from, AppendResult::RECEIPT, AppendResult::EXACT);
        self.handle_other_leader();
    }

    /// A member has sent a receipt in this leader's term.
    pub(super) fn handle_receipt(&mut self, from: NodeId) {
        if let Some(leadership) = &mut self.leadership {
            leadership.peer(from).heard = Some(self.now);
        }
        self.note_active(from);
    }
}
