//! The wait for the result of an election, and the requests that are repeated meanwhile.

use std::time::Duration;

use super::harness::*;
use crate::codec::peer::Message;

const TICK: Duration = Duration::from_millis(100);

/// The ticks from now, up to `end`, after which node 3 is asked for this kind of vote.
fn requests(node: &mut Node, pre_vote: bool, end: u32) -> Vec<u32> {
    let asks = |_: &u32| {
        node.wait(TICK);
        node.sent_to(3).iter().any(|it| matches!(it, Message::RequestVote(it) if it.pre_vote == pre_vote))
    };
    (1..=end).filter(asks).collect()
}

/// The disk takes so many ticks for the vote. The messages that have waited for it are lost.
fn store_vote(node: &mut Node, ticks: u32) {
    node.wait(ticks * TICK);
    node.persist_all();
    node.sent.clear();
}

#[test]
fn a_candidate_repeats_its_requests_after_as_long_as_its_vote_took_and_then_every_two_timeouts() {
    let mut node = pre_candidate(1);
    node.receive(2, vote(2, true, Some(true)));
    store_vote(&mut node, 140);
    assert_eq!(requests(&mut node, false, 279), [140 + 61, 140 + 2 * 61]);
}

#[test]
fn a_voter_that_waits_for_the_result_asks_for_no_votes() {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    node.receive(2, Message::RequestVote(asks(2, 2, (1, 1), false)));
    store_vote(&mut node, 140);
    node.wait(279 * TICK);
    assert_eq!(node.take_sent(), []);
}

#[test]
fn a_split_vote_on_a_quick_disk_ends_the_wait_that_follows_a_failed_election() {
    let [split, unanswered] = [true, false].map(|is_rejected| {
        let mut node = pre_candidate(1);
        node.receive(2, vote(2, true, Some(true)));
        store_vote(&mut node, 0);
        node.wait(2 * ELECTION);
        node.receive(2, vote(3, true, Some(true)));
        store_vote(&mut node, 0);
        if is_rejected {
            node.receive(2, vote(3, false, Some(false)));
        }
        requests(&mut node, true, 100)[0]
    });
    assert_eq!(unanswered - split, 29);
}
