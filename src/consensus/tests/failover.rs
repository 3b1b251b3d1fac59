//! Quick failover: what a follower does when a connection of its leader closes.

mod repeated_closes;

use std::time::Duration;

use super::harness::*;
use super::leases::{follower, heartbeat, with_leases};
use crate::base::NodeId;
use crate::codec::peer::{LeaseRequest, Message};
use crate::consensus::{Effect, Probed};

const MS: Duration = Duration::from_millis(1);

/// This node has just promised to node 2, whose connection closes.
fn without_connection(id: u64) -> Node {
    let mut node = follower(with_leases(id));
    node.receive(2, heartbeat(LeaseRequest::Promise, 2));
    node.consensus.handle_peer_closed(NodeId(2), node.now);
    node.take_news();
    node
}

impl Node {
    /// Waits for the next probe, for less than an election timeout. Returns its number, and how long that took.
    fn next_probe(&mut self) -> Option<(u64, Duration)> {
        (1..1500).find_map(|ms| {
            self.wait(MS);
            let probe =
                |effect| if let Effect::ProbeLeader { probe, .. } = effect { Some(probe) } else { None };
            Some((self.take_news().into_iter().find_map(probe)?, ms * MS))
        })
    }

    fn end_next_probe(&mut self, found: Probed) {
        let (probe, _) = self.next_probe().unwrap();
        self.consensus.handle_probed(probe, found, self.now);
        self.poll();
    }

    /// The milliseconds from now at which node 2 is asked for a pre-vote, up to `end`.
    fn pre_votes(&mut self, end: u32) -> Vec<u32> {
        let asks = |ms: &u32| {
            self.wait(MS.min(*ms * MS));
            self.sent_to(2).iter().any(|it| matches!(it, Message::RequestVote(it) if it.pre_vote))
        };
        (0..end).filter(asks).collect()
    }

    /// Whether node 3 gets a pre-vote, if a probe that this causes has this result.
    fn grants_pre_vote(&mut self, found: Probed) -> bool {
        self.sent.clear();
        self.receive(3, Message::RequestVote(asks(3, 3, (2, 2), true)));
        if let Some(Effect::ProbeLeader { probe, .. }) = self.take_news().pop() {
            assert_eq!(self.sent, []);
            self.consensus.handle_probed(probe, found, self.now);
            self.poll();
        }
        let [answer] = &self.sent_to(3)[..] else { panic!("one answer") };
        *answer == vote(3, true, Some(true))
    }
}

#[test]
fn the_leader_is_probed_when_the_promise_ends_but_a_heartbeat_after_the_close_at_the_earliest() {
    assert_eq!(without_connection(1).next_probe(), Some((1, 900 * MS)));
    let mut node = follower(with_leases(1));
    node.consensus.handle_peer_closed(NodeId(2), node.now);
    assert_eq!(node.next_probe(), Some((1, HEARTBEAT)));
}

#[test]
fn voters_take_turns_to_replace_a_leader_that_is_gone_and_ask_ever_more_rarely() {
    let times = [1, 3].map(|id| {
        let mut node = without_connection(id);
        node.end_next_probe(Probed::Gone);
        assert_eq!(node.consensus.leader(), None);
        node.pre_votes(2000)
    });
    assert_eq!(times, [[13, 263, 763, 1763], [63, 313, 813, 1813]]);
}

#[test]
fn a_voter_grants_pre_votes_only_after_its_own_probe_and_then_holds_back() {
    let mut node = without_connection(1);
    let (probe, _) = node.next_probe().unwrap();
    assert!(!node.grants_pre_vote(Probed::Gone));
    node.consensus.handle_probed(probe, Probed::Gone, node.now);
    node.poll();
    assert!(node.grants_pre_vote(Probed::Gone));
    assert_eq!(node.pre_votes(300), [250]);
}

#[test]
fn a_leader_that_answers_is_probed_again_and_a_silent_one_is_left_to_the_timeout() {
    for (found, next) in [(Probed::Leads, Some((2, HEARTBEAT))), (Probed::Unknown, None)] {
        let mut node = without_connection(1);
        node.end_next_probe(found);
        assert_eq!(node.next_probe(), next);
        assert_eq!((node.consensus.leader(), node.pre_votes(500)), (Some(NodeId(2)), vec![]));
    }
}

/// A proxy before all nodes was down, and the candidate's request is the first message after its return.
#[test]
fn no_pre_vote_is_granted_if_the_leader_is_reachable_again() {
    let mut node = without_connection(1);
    node.end_next_probe(Probed::Gone);
    assert_eq!(node.pre_votes(100), [13]);
    assert!(!node.grants_pre_vote(Probed::Leads));
    assert_eq!((node.consensus.leader(), node.pre_votes(1000)), (Some(NodeId(2)), vec![]));
}

#[test]
fn the_other_voters_are_dialed_before_the_probe() {
    let mut node = without_connection(1);
    node.wait(850 * MS);
    assert_eq!(node.take_news(), [Effect::Connect { to: NodeId(3), address: "node-3".to_owned() }]);
}

#[test]
fn an_append_cancels_every_step() {
    for steps in 0..3 {
        let mut node = without_connection(1);
        let probe = (steps > 0).then(|| node.next_probe().unwrap().0);
        if steps == 2 {
            node.consensus.handle_probed(1, Probed::Gone, node.now);
        }
        node.receive(2, heartbeat(LeaseRequest::Keep, 2));
        probe.into_iter().for_each(|probe| node.consensus.handle_probed(probe, Probed::Gone, node.now));
        assert_eq!((node.next_probe(), node.pre_votes(1000)), (None, vec![]), "after {steps} steps");
        assert!(!node.grants_pre_vote(Probed::Gone));
    }
}

#[test]
fn the_result_of_an_earlier_probe_does_not_count() {
    let mut node = without_connection(1);
    let (old, _) = node.next_probe().unwrap();
    node.receive(2, heartbeat(LeaseRequest::Keep, 2));
    node.consensus.handle_peer_closed(NodeId(2), node.now);
    node.next_probe().unwrap();
    node.consensus.handle_probed(old, Probed::Gone, node.now);
    assert_eq!(node.consensus.leader(), Some(NodeId(2)));
}

#[test]
fn connections_of_other_nodes_and_to_nodes_without_a_vote_do_not_matter() {
    let mut node = follower(with_leases(1));
    node.consensus.handle_peer_closed(NodeId(3), node.now);
    assert_eq!(node.next_probe(), None);
    assert_eq!(without_connection(4).next_probe(), None);
}

#[test]
fn a_voter_holds_back_from_its_grant_on_however_long_the_probe_took() {
    let mut node = without_connection(1);
    node.end_next_probe(Probed::Gone);
    node.receive(3, Message::RequestVote(asks(3, 3, (2, 2), true)));
    let Some(Effect::ProbeLeader { probe, .. }) = node.take_news().pop() else { panic!("no probe") };
    node.wait(100 * MS);
    node.consensus.handle_probed(probe, Probed::Gone, node.now);
    node.poll();
    assert_eq!(node.pre_votes(300), [250]);
}

#[test]
fn a_grant_postpones_a_candidates_next_attempt_unless_it_is_of_an_earlier_term() {
    let mut node = without_connection(1);
    node.end_next_probe(Probed::Gone);
    assert_eq!(node.pre_votes(100), [13]);
    node.receive(3, vote(3, true, Some(true)));
    node.persist_all();
    node.wait(100 * MS);
    node.receive(3, vote(2, true, Some(false)));
    assert_eq!(node.pre_votes(600), [400]);
}
