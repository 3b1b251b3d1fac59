//! The follower's side of a read lease.

use std::time::Duration;

use super::ReadLease;
use crate::base::{Index, NodeId, Term, Time, limits};
use crate::codec::peer::{AppendEntries, AppendResult, Message, ReadLeaseRequest};
use crate::consensus::SeededBug;
use crate::consensus::lease::{stamp, time_of};
use crate::consensus::outbound::OutboundMessage;
use crate::consensus::replica::RaftReplica;

/// How often a request without a grant is repeated within a heartbeat interval.
const REQUESTS_PER_HEARTBEAT: u32 = 10;

#[derive(Debug, Default)]
pub(in crate::consensus) struct Holder {
    readers_until: Time,
    /// The sender of the last append, if that had an offer.
    offered_by: Option<(NodeId, Term)>,
    /// The term and index of this process's latest acknowledgement.
    acknowledged: (Term, Index),
    lease: Option<Requested>,
}

/// A lease from its first request until it is returned.
#[derive(Debug)]
struct Requested {
    leader: (NodeId, Term),
    id: u32,
    ask_at: Time,
    /// The last two grants, since this log may not yet have the entry that the newer one requires. `None` once revoked.
    grants: Option<[Option<ReadLease>; 2]>,
}

impl Holder {
    pub(in crate::consensus) fn set_readers_until(&mut self, until: Time) {
        self.readers_until = until;
    }

    /// An append of the accepted leader has arrived, and is not acknowledged yet.
    pub(in crate::consensus) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        now: Time,
    ) {
        self.offered_by = append.summary.filter(|it| it.offers_lease).map(|_| (from, append.term));
        let Some(lease) = &mut self.lease else { return };
        if self.offered_by != Some(lease.leader) {
            lease.grants = None;
        }
        if let Some([older, newer]) = &mut lease.grants
            && let Some(grant) = append.summary.and_then(|it| it.grant).filter(|it| it.id == lease.id)
            && let Some(asked) = time_of(grant.stamp, now)
        {
            let asked = if replica.has_bug(SeededBug::ReadLeaseFromGrant) { now } else { asked };
            let length = Duration::from_millis(grant.millis.into()).min(limits::PROMISE_MAX) * 9 / 10;
            *older = newer.replace(ReadLease { end: asked.after(length), index: grant.index });
            lease.ask_at = lease.ask_at.max(asked.after(length / 3));
        }
    }

    /// Records a response that is about to be sent.
    pub(in crate::consensus) fn handle_answer(&mut self, answer: &AppendResult) {
        if answer.rejected == 0 {
            self.acknowledged = self.acknowledged.max((answer.term, answer.last_index));
        }
    }

    /// The next request for the leader. `is_able`: this node's term is durable, and it stores entries.
    pub(in crate::consensus) fn poll_request(
        &mut self,
        replica: &RaftReplica,
        is_able: bool,
        random: impl FnOnce() -> u64,
        now: Time,
    ) -> Option<OutboundMessage> {
        let send = |(to, term), request: ReadLeaseRequest| {
            Some(OutboundMessage { to, message: Message::AppendResult(request.in_term(term)) })
        };
        let is_followed =
            |&(id, term): &(NodeId, Term)| replica.term() == term && replica.active_leader() == Some(id);
        let wants_lease = is_able && now < self.readers_until;
        let leader = if wants_lease { self.offered_by.filter(is_followed) } else { None };

        // Drop the lease before returning it. The leader then commits without waiting for this node, so a
        // read on it could be stale.
        if let Some(ended) = self.lease.take_if(|it| leader != Some(it.leader) || it.grants.is_none()) {
            if ended.leader.1 != replica.term() {
                return None;
            }
            return send(ended.leader, ReadLeaseRequest::Return { id: ended.id });
        }

        let leader = leader?;
        let lease = self.lease.get_or_insert_with(|| {
            let id = u32::try_from(random() >> 32).unwrap_or(0);
            Requested { leader, id, ask_at: now, grants: Some([None; 2]) }
        });
        if now < lease.ask_at {
            return None;
        }
        lease.ask_at =
            now.after(replica.config().heartbeat.min(limits::PROMISE_MAX) / REQUESTS_PER_HEARTBEAT);
        send(leader, ReadLeaseRequest::Ask { id: lease.id, stamp: stamp(now) })
    }

    pub(in crate::consensus) fn poll_timeout(&self) -> Option<Time> {
        self.lease.as_ref().map(|lease| lease.ask_at)
    }

    /// The lease, which may have expired.
    pub(in crate::consensus) fn lease(&self, replica: &RaftReplica) -> Option<ReadLease> {
        let term = replica.term();
        let grants = self.lease.as_ref().filter(|it| it.leader.1 == term)?.grants?;
        let is_in_memory =
            |it: &ReadLease| it.index <= replica.commit_index() || replica.term_at(it.index) == Some(term);
        let grant = grants.into_iter().flatten().filter(is_in_memory).max_by_key(|it| it.end)?;
        let counts = self.acknowledged.0 == term && !replica.has_bug(SeededBug::LeasedReadWithoutWait);
        Some(ReadLease {
            index: if counts { grant.index.max(self.acknowledged.1) } else { grant.index },
            ..grant
        })
    }
}
