//! A stopping follower asks a leader that has granted read leases to release it.

use super::*;
use crate::base::Index;
use crate::codec::peer::ReadLeaseRequest;
use crate::consensus::inbound::READ_PROBES_FROM;

fn releases_node_3(node: &mut Node) -> bool {
    let tag = LeaseTag::new((NodeId(1), Term(2)), LeaseRequest::Withdraw, Duration::ZERO, 5);
    let features = Some(tag.word());
    let request = AppendResult { term: Term(2), rejected: READ_PROBES_FROM, last_index: Index(2), features };
    node.receive(3, Message::AppendResult(request));
    node.sent_to(3).iter().any(|it| matches!(it, Message::AppendEntries(it) if it.tag == Some(tag)))
}

#[test]
fn a_stopping_follower_is_not_released_while_a_read_lease_relies_on_its_promise() {
    let mut node = leader_with_lease();
    node.receive(2, Message::AppendResult(ReadLeaseRequest::Ask { id: 7, stamp: 0 }.in_term(Term(2))));
    assert_eq!(node.consensus.lease_holders(), 1);
    assert!(!releases_node_3(&mut node));
    node.receive(2, Message::AppendResult(ReadLeaseRequest::Return { id: 7 }.in_term(Term(2))));
    assert!(releases_node_3(&mut node));
}
