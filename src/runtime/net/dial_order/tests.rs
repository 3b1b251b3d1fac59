use super::DialDecision::{Begin, Refuse, Wait};
use super::DialPurpose::{Command, Peer, Request};
use super::*;

const VOTER: DialPurpose = Command(Role::Voter);
const SPARE: DialPurpose = Command(Role::Spare);

fn at(seconds: u64) -> Time {
    Time::default().after(Duration::from_secs(seconds))
}

fn begin(order: &mut DialOrder, address: &str, purpose: DialPurpose, second: u64) -> u64 {
    let id = order.add(address, purpose, at(second - 1));
    assert_eq!(order.poll(id, at(second)), Begin, "{address}");
    id
}

/// At second 10, "up" has answered and "off" has just been silent.
fn informed() -> DialOrder {
    let mut order = DialOrder::default();
    let [off, up] = ["off", "up"].map(|address| begin(&mut order, address, Peer, 5));
    order.remove(off, None, at(10));
    order.remove(up, Some("up"), at(10));
    order
}

#[test]
fn commands_dial_one_at_a_time_the_most_promising_first_and_the_node_at_once() {
    let mut order = informed();
    let dials = [("a", SPARE), ("off", VOTER), ("b", VOTER), ("up", SPARE)];
    let mut waiting = dials.map(|(address, purpose)| order.add(address, purpose, at(20))).to_vec();
    while let Some(next) = waiting.pop() {
        assert!(waiting.iter().all(|id| order.poll(*id, at(21)) == Wait));
        assert_eq!(order.poll(next, at(21)), Begin);
        assert!(waiting.iter().all(|id| order.poll(*id, at(21)) == Wait));
        let own = begin(&mut order, "new", Peer, 21);
        order.remove(next, None, at(21));
        order.remove(own, None, at(21));
    }
}

#[test]
fn a_command_takes_the_outcome_of_a_running_call_to_a_machine_that_has_gone_silent() {
    let mut order = informed();
    let own = begin(&mut order, "up", Peer, 11);
    let command = order.add("up", VOTER, at(11));
    assert_eq!(order.poll(command, at(15)), Wait);
    order.remove(own, None, at(16));
    assert_eq!(order.poll(command, at(16)), Refuse);
    order.remove(command, None, at(16));
    let own = begin(&mut order, "up", Peer, 17);
    order.remove(own, Some("up"), at(17));
    begin(&mut order, "up", VOTER, 17);
}

#[test]
fn a_refusal_that_has_waited_for_the_lock_is_no_silence() {
    let mut order = informed();
    for id in ["off", "restarts"].map(|address| begin(&mut order, address, Peer, 11)) {
        order.remove(id, None, at(16));
    }
    begin(&mut order, "restarts", VOTER, 16);
}

#[test]
fn redials_and_commands_take_turns_and_never_wait_for_silence_together() {
    let mut order = informed();
    let redial = begin(&mut order, "off", Peer, 11);
    let [first, second] = ["a", "b"].map(|address| order.add(address, SPARE, at(11)));
    assert_eq!(order.poll(first, at(15)), Wait);
    order.remove(redial, None, at(16));
    let redial = order.add("off", Peer, at(16));
    assert_eq!([redial, first, redial].map(|id| order.poll(id, at(16))), [Wait, Begin, Wait]);
    order.remove(first, None, at(21));
    assert_eq!([second, redial, second].map(|id| order.poll(id, at(21))), [Wait, Begin, Wait]);
}

#[test]
fn one_silent_spare_pauses_the_dials_to_all_and_then_another_has_its_turn() {
    let mut order = informed();
    let id = begin(&mut order, "a", SPARE, 95);
    order.remove(id, None, at(100));
    let ids = ["a", "off"].map(|address| order.add(address, SPARE, at(100)));
    assert_eq!(ids.map(|id| order.poll(id, at(129))), [Refuse, Refuse]);
    assert_eq!(ids.map(|id| order.poll(id, at(130))), [Wait, Begin]);
}

#[test]
fn neither_a_call_that_hangs_nor_a_dial_that_has_left_holds_up_the_next() {
    let mut order = DialOrder::default();
    begin(&mut order, "hangs", VOTER, 1);
    let [left, next] = ["a", "b"].map(|address| order.add(address, VOTER, at(1)));
    order.remove(left, None, at(2));
    assert_eq!([6, 7].map(|second| order.poll(next, at(second))), [Wait, Begin]);
}

#[test]
fn the_outcomes_of_a_limited_number_of_addresses_are_kept() {
    let mut order = DialOrder::default();
    for second in 1..ADDRESSES_MAX as u64 + 10 {
        let id = begin(&mut order, &second.to_string(), Request, second);
        order.remove(id, None, at(second));
    }
    assert_eq!(order.outcomes.len(), ADDRESSES_MAX);
}
