//! What the caller is told: the order of effects, timeouts, limits and refusals.

use std::time::Duration;

use super::harness::*;
use crate::base::{NodeId, Role, limits};
use crate::consensus::membership::ChangeError;
use crate::consensus::{Change, Effect, Started};

#[test]
fn a_new_role_is_announced_before_its_first_write_is_made() {
    let mut node = pre_candidate(1);
    node.receive(2, vote(2, true, Some(true)));
    node.persist_all();
    node.consensus.handle_peer(NodeId(2), "node-2", vote(2, true, Some(false)), node.now);
    assert!(
        std::iter::from_fn(|| node.consensus.poll_effect())
            .any(|it| matches!(it, Effect::BecameLeader { .. }))
    );
    assert!(!node.consensus.is_persisting());
    node.propose(3);
    assert_eq!(Vec::from_iter(node.queue.iter().map(|work| work.entries.len())), [2]);
}

#[test]
fn a_promotion_ends_with_the_leadership() {
    let members = servers(&[(1, Role::Voter), (2, Role::Voter), (3, Role::Voter), (4, Role::Spare)]);
    let mut node = elected(Stored::fresh(&members));
    node.receive(2, exact(2, 0, 2));
    let id = NodeId(4);
    assert_eq!(
        node.consensus.request_change(&Change::Assign { id, role: Role::Voter }),
        Ok(Started::Promotion)
    );
    node.receive(2, exact(3, 2, 2));
    assert!(
        node.take_news().contains(&Effect::PromotionEnded { id, outcome: Err(ChangeError::LeadershipLost) })
    );
    assert_eq!(node.consensus.catching_up().count(), 0);
}

#[test]
fn only_a_sole_voter_takes_transactions_that_fit_no_message() {
    assert_eq!(Node::bootstrap().consensus.entry_bytes_max(), limits::TRANSACTION_BYTES_MAX);
    assert_eq!(leader().consensus.entry_bytes_max(), limits::REPLICATED_TRANSACTION_BYTES_MAX);
}

#[test]
fn a_deposed_leader_refuses_every_transfer_as_not_leader() {
    let mut node = leader();
    node.receive(2, exact(2, 0, 2));
    assert_eq!(node.consensus.transfer(NodeId(2)), Ok(NodeId(2)));
    node.receive(2, exact(3, 2, 2));
    for wanted in [0, 2, 3, 9] {
        assert_eq!(node.consensus.transfer(NodeId(wanted)), Err(ChangeError::NotLeader), "to {wanted}");
    }
}

#[test]
fn ticks_begin_afresh_after_a_time_that_needed_none() {
    let tick = HEARTBEAT / 5;
    let mut node = Node::start(config(4), Stored::fresh(&voters(&[1, 2, 3])));
    assert_eq!(node.consensus.poll_timeout(), None);
    node.wait(tick * 3 / 2);
    node.consensus.handle_time(node.now);
    node.receive(2, append(2, (1, 1), 1, &[]));
    assert_eq!(node.consensus.poll_timeout(), Some(node.now.after(tick)));
}

#[test]
fn a_leader_reports_an_outage_while_its_entries_have_waited_half_a_minute() {
    let mut node = Node::bootstrap();
    node.persist_all();
    node.propose(2);
    node.consensus.watch_commits(node.now);
    let [early, late] = [29, 30].map(|seconds| node.now.after(Duration::from_secs(seconds)));
    assert!(!node.consensus.commits_nothing(early) && node.consensus.commits_nothing(late));
    node.persist_all();
    node.consensus.watch_commits(late);
    assert!(!node.consensus.commits_nothing(late));
}
