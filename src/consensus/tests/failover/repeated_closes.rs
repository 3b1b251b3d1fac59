//! Several connections of the leader close, one after another.

use super::*;

#[test]
fn a_second_closed_connection_does_not_postpone_the_probe() {
    let mut node = without_connection(1);
    node.wait(700 * MS);
    node.consensus.handle_peer_closed(NodeId(2), node.now);
    assert_eq!(node.next_probe(), Some((1, 200 * MS)));
}
