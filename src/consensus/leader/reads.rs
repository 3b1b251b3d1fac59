//! A leadership's lease and read-index rounds, connected to its peers. The rules are in `lease` and `read_index`.

use super::Leadership;
use crate::base::{Index, NodeId, Time};
use crate::codec::peer::{AppendEntries, LeaseTag, Message};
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

    /// Whether the peer is known to be free to vote in a transfer.
    pub(in crate::consensus) fn is_free(&self, id: NodeId) -> bool {
        self.known.is_free(id)
    }

    /// Tags an append that leaves now. Every append of a leader that uses leases needs a tag: one without frees
    /// the follower.
    pub(in crate::consensus) fn add_tag(
        &self,
        replica: &RaftReplica,
        to: NodeId,
        append: &mut AppendEntries,
        now: Time,
    ) {
        if let Some(lease) =
            self.lease.as_ref().filter(|_| append.term == replica.term() && append.tag.is_none())
        {
            append.tag = Some(lease.tag(replica, to, now));
        }
    }

    /// A read has arrived. Returns the messages that renew the lease, if it needs a renewal.
    pub(in crate::consensus) fn renew_lease(&mut self, replica: &RaftReplica, now: Time) -> Vec<Effect> {
        if !self.lease.as_mut().is_some_and(|lease| lease.handle_read(replica, &self.known, now)) {
            return Vec::new();
        }
        // Read-index probes, since their answers do not wait for the disk.
        let voters = replica.configuration().voters().filter(|voter| self.known.echoes(voter.id));
        voters.map(|voter| self.rounds.ask(replica, voter)).collect()
    }

    /// Gives up the lease, and frees the followers to elect another leader: before a transfer, or a stop.
    pub(in crate::consensus) fn release_lease(&mut self, replica: &mut RaftReplica, now: Time) {
        if let Some(lease) = &mut self.lease {
            lease.release(now);
        }
        self.known.handle_release_sent();
        let voters = replica.configuration().voters().map(|voter| voter.id);
        let promised: Vec<NodeId> = voters.filter(|id| self.known.echoes(*id)).collect();
        replica.call("release", |raw| promised.into_iter().for_each(|id| raw.raft.send_append(id.0)));
    }

    /// A transfer has failed. Its releases and its order to take over may still be on their way. A new entry makes
    /// them void for each node that stores the entry. Returns whether to append one.
    pub(in crate::consensus) fn resume_lease(&mut self, replica: &RaftReplica) -> bool {
        let Some(lease) = &mut self.lease else { return false };
        let barrier = !replica.has_bug(SeededBug::NoBarrierAfterTransfer);
        lease.resume(if barrier { replica.last_index().next() } else { Index(0) });
        barrier
    }

    /// Frees a node that stops. The node may be no member any more, so all promises so far are void, not only its own:
    /// the next round trip renews the lease. Returns the confirmation.
    pub(super) fn handle_withdrawal(&mut self, replica: &RaftReplica, tag: LeaseTag, now: Time) -> Message {
        if let Some(lease) = &mut self.lease {
            lease.void_promises(now);
        }
        Message::AppendEntries(AppendEntries { tag: Some(tag), ..self.rounds.newest_probe(replica) })
    }
}
