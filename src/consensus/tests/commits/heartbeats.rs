//! Commits just before a heartbeat.

use super::*;

#[test]
fn a_commit_that_is_due_with_a_heartbeat_costs_no_second_message() {
    let mut node = quiet_leader();
    node.wait(3 * TICK);
    node.commit(3, 3);
    node.sent.clear();
    node.wait(2 * TICK);
    assert_eq!(node.told(2), [(0, 3)]);
}
