//! A leadership's leases and read-index rounds, connected to its peers. The rules are in `lease`, `read_leases` and
//! `read_index`.

use super::Leadership;
use crate::base::{Index, NodeId, Time};
use crate::codec::peer::{AppendEntries, LeaseTag, LogSummary, Message, ReadLeaseRequest};
use crate::consensus::lease::Lease;
use crate::consensus::outbound::OutboundMessage;
use crate::consensus::read_leases::Grants;
use crate::consensus::replica::RaftReplica;
use crate::consensus::{Effect, SeededBug};

impl Leadership {
    /// Whether this leader relies on the peer not to vote at this time.
    pub(in crate::consensus) fn counts_promise(&self, replica: &RaftReplica, id: NodeId, time: Time) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.counts_promise(replica, &self.known, id, time))
    }

    pub(in crate::consensus) fn promise_end(&self, replica: &RaftReplica, id: NodeId) -> Option<Time> {
        self.lease.as_ref()?.promise_end(replica, &self.known, id)
    }

    pub(in crate::consensus) fn confirmed_at(&self) -> Option<Time> {
        self.rounds.confirmed_at()
    }

    /// Whether the peer is known to be free to vote in a transfer.
    pub(in crate::consensus) fn is_free(&self, id: NodeId) -> bool {
        self.known.is_free(id)
    }

    /// Tags an append that is about to be sent. A leader that uses leases must tag every append, because an untagged
    /// one releases the follower from its promise.
    pub(in crate::consensus) fn add_tag(
        &self,
        replica: &RaftReplica,
        to: NodeId,
        append: &mut AppendEntries,
        now: Time,
    ) {
        if let Some(lease) = &self.lease
            && append.term == replica.term()
            && append.tag.is_none()
        {
            append.tag = Some(lease.tag(replica, to, self.may_release(replica), now));
        }
    }

    /// A read has arrived. Returns the messages that renew the lease, if it needs a renewal.
    pub(in crate::consensus) fn renew_lease(&mut self, replica: &RaftReplica, now: Time) -> Vec<Effect> {
        if !self.lease.as_mut().is_some_and(|lease| lease.handle_read(replica, &self.known, now)) {
            return Vec::new();
        }
        // Use read-index probes, since their responses do not wait for the disk.
        let voters = replica.configuration().voters().filter(|voter| self.known.echoes(voter.id));
        voters.map(|voter| self.rounds.ask(replica, voter)).collect()
    }

    /// Gives up the lease, and frees the followers to elect another leader: before a transfer, or a stop.
    pub(in crate::consensus) fn release_lease(&mut self, replica: &mut RaftReplica, now: Time) {
        if let Some(lease) = &mut self.lease {
            lease.release(now);
        }
        self.known.handle_release_sent();
        self.send_releases(replica);
    }

    /// Whether followers may be released from their promises. They may not while a read lease relies on those.
    pub(in crate::consensus) fn may_release(&self, replica: &RaftReplica) -> bool {
        self.grants.end().is_none() || replica.has_bug(SeededBug::ReleaseWithReadLeases)
    }

    fn send_releases(&self, replica: &mut RaftReplica) {
        let voters = replica.configuration().voters().map(|voter| voter.id);
        let promised: Vec<NodeId> = voters.filter(|id| self.known.echoes(*id)).collect();
        replica.call("release", |raw| promised.into_iter().for_each(|id| raw.raft.send_append(id.0)));
    }

    /// Resumes the lease after a failed transfer, and returns whether to append a barrier. The transfer's releases and
    /// its `TimeoutNow` may still be in flight, and a new entry invalidates them on each node that stores it.
    pub(in crate::consensus) fn resume_lease(&mut self, replica: &RaftReplica) -> bool {
        let Some(lease) = &mut self.lease else { return false };
        let barrier = !replica.has_bug(SeededBug::NoBarrierAfterTransfer);
        lease.resume(if barrier { replica.last_index().next() } else { Index(0) });
        barrier
    }

    /// Releases a stopping node from its promise, and returns the confirmation. The node may no longer be a member, so
    /// all promises so far are discarded, not only its own. The next round trip renews the lease.
    pub(super) fn handle_withdrawal(&mut self, replica: &RaftReplica, tag: LeaseTag, now: Time) -> Message {
        if let Some(lease) = &mut self.lease {
            lease.void_promises(now);
        }
        Message::AppendEntries(AppendEntries { tag: Some(tag), ..self.rounds.newest_probe(replica) })
    }
}

/// Read leases.
impl Leadership {
    pub(in crate::consensus) fn grants(&self) -> &Grants {
        &self.grants
    }

    /// Handles a follower's request, and returns the message that carries the grant, if any. `own_end` is the end of
    /// this leader's own lease, or `None` if it may not grant leases now.
    pub(in crate::consensus) fn handle_lease_request(
        &mut self,
        replica: &mut RaftReplica,
        (from, request): (NodeId, ReadLeaseRequest),
        own_end: Option<Time>,
        now: Time,
    ) -> Vec<OutboundMessage> {
        // Commits would wait for a member that is catching up.
        let is_level = replica.stored_by(from) >= self.committed_at_tick.max(self.first);
        match (request, own_end) {
            (ReadLeaseRequest::Ask { id, stamp }, Some(end))
                if is_level && self.offers_lease(replica, from) =>
            {
                self.grants.grant(replica, from, (id, stamp), end, now);
                return self.notices(replica, [from]);
            }
            (ReadLeaseRequest::Ask { .. }, _) => {}
            (ReadLeaseRequest::Return { id }, _) => self.grants.handle_return(from, id),
        }
        Vec::new()
    }

    /// See [`Grants::advance`]. When the last read lease ends, any deferred release of promises is sent.
    pub(in crate::consensus) fn advance_grants(
        &mut self,
        replica: &mut RaftReplica,
        now: Time,
    ) -> Vec<OutboundMessage> {
        let had_leases = self.grants.end().is_some();
        let revoked = self.grants.advance(replica, now);
        if had_leases && self.grants.end().is_none() && !self.lease.as_ref().is_some_and(Lease::asks) {
            self.send_releases(replica);
        }
        self.notices(replica, revoked)
    }

    /// Builds probes that serve only to carry the lease offer, its absence, or a grant. Those are filled in on sending.
    pub(in crate::consensus) fn notices(
        &self,
        replica: &RaftReplica,
        to: impl IntoIterator<Item = NodeId>,
    ) -> Vec<OutboundMessage> {
        let probe =
            |to| OutboundMessage { to, message: Message::AppendEntries(self.rounds.newest_probe(replica)) };
        to.into_iter().map(probe).collect()
    }

    /// Adds the lease offer and any pending grant to the summary of an append that is about to be sent.
    pub(in crate::consensus) fn with_offer(
        &mut self,
        replica: &RaftReplica,
        to: NodeId,
        summary: LogSummary,
    ) -> LogSummary {
        LogSummary {
            offers_lease: self.offers_lease(replica, to),
            grant: self.grants.take_unsent(to),
            ..summary
        }
    }

    fn offers_lease(&self, replica: &RaftReplica, to: NodeId) -> bool {
        self.lease.as_ref().is_some_and(Lease::asks) && self.grants.admits(replica, to)
    }
}
