//! Leases and quick failover in the simulation: reads, probes of leaders, and what must hold of promises.

use super::checker::{Verdict, must};
use super::net::MS;
use super::{Event, Read, Server, Simulation};
use crate::base::{NodeId, Time};
use crate::codec::peer::Message;
use crate::consensus::{Consensus, Probed};

impl Simulation {
    /// Our nodes that take themselves for leaders, each with its clock. Paused ones too: a read may be the first
    /// thing that they do.
    fn our_leaders(&self) -> impl Iterator<Item = (u64, &Consensus, Time)> {
        (1..).zip(&self.places).filter_map(|(id, place)| match &place.server {
            Server::Ours(it) if it.consensus.is_leader() => {
                Some((id, &it.consensus, self.clock(id, self.now)))
            }
            Server::Ours(_) | Server::CNode(_) | Server::Down(_) => None,
        })
    }

    /// No node has a lease after another one was elected in a later term.
    pub(super) fn check_leases(&self) -> Verdict {
        let newest = self.checker.last_led_term();
        for (id, leader, now) in self.our_leaders().filter(|(_, it, _)| it.term().0 < newest) {
            must!(
                !leader.has_lease(now),
                "{id} has a lease of term {}, and term {newest} a leader",
                leader.term()
            );
        }
        Ok(())
    }

    /// No node votes while the newest leader counts on its promise.
    pub(super) fn check_vote(&self, voter: u64, message: &Message) -> Verdict {
        let term = match message {
            Message::RequestVote(it) if !it.pre_vote => it.term,
            Message::VoteResult(it) if it.granted && it.pre_vote == Some(false) => it.term,
            _ => return Ok(()),
        };
        let newest = self.checker.last_led_term();
        for (id, leader, now) in
            self.our_leaders().filter(|(_, it, _)| it.term().0 == newest && newest < term.0)
        {
            must!(
                !leader.counts_promise(NodeId(voter), now),
                "a vote in term {term} breaks a promise to {id}"
            );
        }
        Ok(())
    }

    pub(super) fn read(&mut self, id: u64) -> Verdict {
        let acknowledged = self.acknowledged;
        let at = self.now;
        let now = self.clock(id, self.now);
        let place = self.place(id);
        let Server::Ours(it) = &mut place.server else { return Ok(()) };
        it.now = now;
        match it.consensus.request_read(now) {
            Ok(Some(ticket)) => {
                let term = it.consensus.term().0;
                place.reads.insert(ticket, Read { acknowledged, term, at });
            }
            Ok(None) => {
                let applied = it.machine.index.0;
                must!(
                    applied >= acknowledged,
                    "a stale read by lease: {applied}, {acknowledged} acknowledged"
                );
                self.done.lease_reads += 1;
            }
            Err(_) => {}
        }
        self.settle(id)
    }

    /// A clean stop begins: the node is killed once it may end, and any library may start at once.
    pub(super) fn stop(&mut self, id: u64) -> Verdict {
        let now = self.clock(id, self.now);
        let place = self.place(id);
        if let (Server::Ours(it), false) = (&mut place.server, place.stops) {
            it.consensus.handle_stop(now);
            place.stops = true;
        }
        self.settle(id)
    }

    pub(super) fn end_stop(&mut self, id: u64) {
        let now = self.clock(id, self.now);
        let place = self.place(id);
        if place.stops && matches!(&place.server, Server::Ours(it) if now >= it.consensus.promised_until()) {
            let after_last_kill = place.downgrade_from;
            self.kill(id);
            self.place(id).downgrade_from = after_last_kill;
        }
    }

    /// While there are faults, a probe may be refused although the leader runs: a proxy before it is down.
    pub(super) fn begin_probes(&mut self, id: u64) {
        let life = self.place(id).life;
        let Server::Ours(it) = &mut self.place(id).server else { return };
        for (probe, leader) in std::mem::take(&mut it.probes) {
            let gone = !self.leaders().contains(&leader.0) || (!self.calm && self.prng.below(2) == 0);
            let due = self.now + self.prng.below(40 * MS);
            self.at(due, Event::Probed { id, life, probe, gone });
        }
    }

    pub(super) fn end_probe(&mut self, id: u64, probe: u64, gone: bool) {
        if let Server::Ours(it) = &mut self.place(id).server {
            it.consensus.handle_probed(probe, if gone { Probed::Gone } else { Probed::Leads }, it.now);
        }
    }
}
