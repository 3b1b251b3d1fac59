mod simulation;

use super::*;
use crate::base::Role;

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u64) -> Time {
    Time::default().after(SECOND * u32::try_from(seconds).unwrap())
}

fn manager() -> Manager {
    Manager::new(true, NodeId(1), Targets { voters: 3, standbys: 0 })
}

/// Server 1 is a voter, the others are spares.
fn cluster(count: u64) -> Vec<NodeView> {
    let role = |id| if id == 1 { Role::Voter } else { Role::Spare };
    (1..=count)
        .map(|id| NodeView { id: NodeId(id), role: role(id), online: Some(NodeMetadata::default()) })
        .collect()
}

fn drain(manager: &mut Manager) -> Vec<Effect> {
    std::iter::from_fn(|| manager.poll_effect()).collect()
}

fn assign(id: u64, role: Role) -> Effect {
    Effect::Assign(RoleChange { id: NodeId(id), role })
}

#[test]
fn the_leader_looks_after_a_second_and_makes_one_change_after_another() {
    let mut manager = manager();
    assert_eq!(manager.poll_timeout(), None, "only the leader does anything");
    manager.handle_leading(true, at(10));
    manager.handle_timeout(at(10));
    assert_eq!(drain(&mut manager), []);
    assert_eq!(manager.poll_timeout(), Some(at(11)));
    manager.handle_timeout(at(11));
    assert_eq!(drain(&mut manager), [Effect::Ask { round: 1 }]);

    manager.handle_answers(1, Some(&cluster(3)), at(12));
    assert_eq!(drain(&mut manager), [assign(2, Role::Voter)]);
    manager.handle_timeout(at(100));
    assert_eq!((drain(&mut manager), manager.poll_timeout()), (vec![], None), "one change at a time");
    manager.handle_ended(at(100));
    assert_eq!(drain(&mut manager), [assign(3, Role::Voter)]);
    manager.handle_ended(at(101));
    assert_eq!(drain(&mut manager), []);
    assert_eq!(manager.poll_timeout(), Some(at(102)));
}

#[test]
fn answers_that_are_late_or_about_another_configuration_change_nothing() {
    let mut manager = manager();
    manager.handle_answers(0, Some(&cluster(3)), at(0));
    manager.handle_leading(true, at(0));
    manager.handle_timeout(at(1));
    manager.handle_timeout(at(16));
    assert_eq!(manager.poll_timeout(), Some(at(17)), "whoever asks was lost: again");
    manager.handle_timeout(at(17));
    assert_eq!(drain(&mut manager), [Effect::Ask { round: 1 }, Effect::Ask { round: 2 }]);
    manager.handle_answers(1, Some(&cluster(3)), at(17));
    assert_eq!(drain(&mut manager), []);
    manager.handle_answers(2, None, at(18));
    assert_eq!(drain(&mut manager), []);
    assert_eq!(manager.poll_timeout(), Some(at(19)));
}

#[test]
fn who_does_not_lead_any_more_forgets_what_it_wanted() {
    let mut manager = manager();
    manager.handle_leading(true, at(0));
    manager.handle_timeout(at(1));
    manager.handle_answers(1, Some(&cluster(3)), at(1));
    manager.handle_leading(false, at(2));
    manager.handle_ended(at(2));
    assert_eq!((drain(&mut manager), manager.poll_timeout()), (vec![], None));
    manager.handle_leading(true, at(3));
    manager.handle_timeout(at(4));
    assert_eq!(drain(&mut manager), [Effect::Ask { round: 2 }]);
}

#[test]
fn new_targets_count_from_the_next_look_on() {
    let mut manager = manager();
    manager.set_targets(Targets { voters: 1, standbys: 1 });
    manager.handle_leading(true, at(0));
    manager.handle_timeout(at(1));
    assert_eq!(drain(&mut manager), [Effect::Ask { round: 1 }]);
    manager.handle_answers(1, Some(&cluster(2)), at(1));
    assert_eq!(drain(&mut manager), [assign(2, Role::StandBy)]);
}

#[test]
fn switched_off_it_stays_off() {
    let off = Manager::new(false, NodeId(1), Targets { voters: 3, standbys: 0 });
    let mut left = manager();
    left.handle_leading(true, at(0));
    left.handle_timeout(at(1));
    left.switch_off();
    for mut manager in [off, left] {
        manager.handle_leading(true, at(2));
        manager.handle_timeout(at(9));
        manager.handle_answers(1, Some(&cluster(3)), at(9));
        assert_eq!((drain(&mut manager), manager.poll_timeout()), (vec![], None));
    }
}

#[test]
fn an_absent_voter_is_replaced_after_the_grace_period_which_begins_anew_when_it_returns() {
    let mut manager = manager();
    manager.set_grace(SECOND * 60);
    manager.handle_leading(true, at(0));
    let mut servers = cluster(4);
    servers.iter_mut().take(3).for_each(|server| server.role = Role::Voter);
    let mut check = |answers: bool, seconds| {
        servers[2].online = answers.then(NodeMetadata::default);
        manager.handle_timeout(at(seconds));
        let [Effect::Ask { round }] = drain(&mut manager)[..] else { panic!("a request expected") };
        manager.handle_answers(round, Some(&servers), at(seconds));
        drain(&mut manager)
    };
    assert_eq!(check(false, 10), [Effect::Absent(NodeId(3))]);
    assert_eq!(check(false, 69), []);
    assert_eq!(check(true, 70), [Effect::Returned(NodeId(3))]);
    assert_eq!(check(false, 80), [Effect::Absent(NodeId(3))]);
    assert_eq!(check(false, 139), []);
    assert_eq!(check(false, 140), [assign(4, Role::Voter)]);
    manager.handle_ended(at(141));
    assert_eq!(drain(&mut manager), [assign(3, Role::Spare)]);
}

#[test]
fn a_leader_that_must_not_vote_pauses_between_attempts_to_hand_over() {
    let mut manager = manager();
    let mut servers = cluster(2);
    servers[0].online = Some(NodeMetadata { failure_domain: 0, weight: NodeMetadata::NEVER_VOTES });
    servers[1].role = Role::Voter;
    manager.handle_leading(true, at(0));
    let attempts = (1..=40).filter(|&second| {
        manager.handle_timeout(at(second));
        manager.handle_answers(second, Some(&servers), at(second));
        manager.handle_ended(at(second));
        drain(&mut manager).contains(&Effect::Resign(Resignation::Transfer))
    });
    assert_eq!(attempts.collect::<Vec<_>>(), [1, 31]);
}

/// The server that is to replace the absent voter 3 in this round, out of the stand-by 4 and the spare 5.
fn replacement(manager: &mut Manager, round: u64) -> NodeId {
    let mut servers = cluster(5);
    servers.iter_mut().take(3).for_each(|server| server.role = Role::Voter);
    servers[2].online = None;
    servers[3].role = Role::StandBy;
    manager.handle_timeout(at(round));
    manager.handle_answers(round, Some(&servers), at(round));
    let Some(Effect::Assign(RoleChange { id, role: Role::Voter })) = drain(manager).pop() else {
        panic!("a promotion expected")
    };
    while manager.poll_timeout().is_none() {
        manager.handle_ended(at(round));
    }
    id
}

#[test]
fn a_stand_by_that_the_leader_does_not_hear_gets_no_vote() {
    let mut manager = manager();
    manager.handle_leading(true, at(0));
    manager.set_unheard([3, 4, 5].map(NodeId).into());
    assert_eq!(replacement(&mut manager, 1), NodeId(5));
    manager.handle_promotion_failed(NodeId(5));
    assert_eq!(replacement(&mut manager, 2), NodeId(5));
    manager.set_unheard([3, 5].map(NodeId).into());
    assert_eq!(replacement(&mut manager, 3), NodeId(4));
}

#[test]
fn servers_whose_promotions_fail_take_turns_and_failures_are_forgotten() {
    let mut manager = manager();
    manager.handle_leading(true, at(0));
    for (round, expected) in (1..).zip([4, 5, 4].map(NodeId)) {
        assert_eq!(replacement(&mut manager, round), expected);
        manager.handle_promotion_failed(expected);
    }
    assert_eq!((4..700).find(|round| replacement(&mut manager, *round) == NodeId(4)), Some(603));
}
