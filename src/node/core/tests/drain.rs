//! A planned transfer of leadership waits for the transactions of programs.

use super::*;
use crate::codec::client::activity::{Activity, CancelOutcome, State};
use crate::codec::client::pages::{Access, COMMIT_LOST, PagesRequest};
use crate::consensus::LeaderLoss;
use crate::node::clients::pages::PagesAccess;
use crate::roles::{LeadPreference, LeadWish, NodeMetadata, Targets, VoterReport};

const STEP: Duration = Duration::from_millis(100);

impl World {
    /// A leader of two voters, on which program A has the write lock and C has asked for a transfer.
    fn draining() -> Self {
        Self::asked_during_transaction(&Request::Transfer { id: NodeId(2) })
    }

    fn asked_during_transaction(request: &Request<'_>) -> Self {
        let mut world =
            Self::with_settings(|settings| settings.pages = PagesAccess::Write).and_second_voter();
        world.open_transaction_of_program();
        world.connect(C);
        world.send(C, request);
        world
    }

    fn open_transaction_of_program(&mut self) {
        self.open(A);
        self.open(B);
        self.ask_to_begin(A, Access::Write { provisional: true });
        self.confirm_reads();
        let database = &self.databases[&A];
        database.reserve(WriterId(A.0), &database.pin(View::Head)).unwrap();
        self.answer_program(true);
    }

    /// Lets time pass until role management asks. Voter 2 answers that it prefers to lead.
    fn hear_preference(&mut self, before_answer: impl FnOnce(&mut Self)) {
        while self.to_describe.is_empty() {
            self.step();
        }
        before_answer(self);
        let (round, _) = self.to_describe.remove(0);
        let wish = LeadWish { preference: LeadPreference::Prefer, ..LeadWish::default() };
        self.core.handle_voter_reports(
            round,
            [(NodeId(2), VoterReport { wish, is_healthy: true, instance: 0 })].into(),
        );
        self.core.handle_described(round, &[(NodeId(2), NodeMetadata::default())].into(), self.now);
        self.collect();
    }

    pub(super) fn ask_to_begin(&mut self, conn: ConnectionId, access: Access) {
        let begin = PagesRequest::Begin {
            access,
            known: None,
            wait: STEP,
            images_max: 0,
            releases: true,
            deltas: false,
            witness: None,
        };
        self.send(conn, &Request::Pages { body: &begin.encode() });
    }

    fn answer_program(&mut self, holds_lock: bool) {
        let conn = self.end_job(Outcome { reply: Some(Reply::Empty), holds_lock, ..Outcome::default() });
        assert_eq!(self.answers(conn), ["empty"]);
    }

    fn program_reads(&mut self, holds_lock: bool) {
        self.send(A, &Request::Pages { body: &PagesRequest::Read { pages: Vec::new() }.encode() });
        if !holds_lock {
            self.databases[&A].release(WriterId(A.0));
        }
        self.answer_program(holds_lock);
    }

    fn step(&mut self) {
        self.pass(STEP);
        self.stores_all();
    }

    fn transfers(&self) -> bool {
        !self.core.consensus.takes_proposals()
    }
}

#[test]
fn a_transfer_begins_when_the_open_transaction_has_ended_and_new_writers_wait_until_it_has_failed() {
    let mut world = World::draining();
    world.ask_to_begin(B, Access::Write { provisional: false });
    world.step();
    assert!(!world.transfers() && world.jobs.is_empty());
    world.program_reads(false);
    assert!(world.transfers() && world.jobs.is_empty());
    while world.transfers() {
        assert!(world.jobs.is_empty());
        world.step();
    }
    assert!(world.answers(C)[0].starts_with("failure"));
    assert_eq!(world.jobs.pop_front().map(|(conn, _)| conn), Some(B));
}

#[test]
fn a_transfer_to_a_preferred_voter_waits_for_the_open_transaction() {
    let mut world = World::with_settings(|settings| settings.pages = PagesAccess::Write).and_second_voter();
    world.core.enable_role_management(Targets { voters: 3, standbys: 0 }, world.now);
    (0..60).for_each(|_| world.hear_preference(|world| assert!(!world.transfers())));
    world.hear_preference(World::open_transaction_of_program);
    assert!(!world.transfers());
    world.program_reads(false);
    assert!(world.transfers());
}

#[test]
fn a_former_leader_tells_why_it_has_transferred() {
    for (asked, declines, chosen_leader) in
        [(Some(2), false, Some(NodeId(2))), (Some(0), true, None), (None, true, None)]
    {
        let mut world = World::new().and_second_voter();
        world.connect(C);
        match asked {
            Some(id) => world.send(C, &Request::Transfer { id: NodeId(id) }),
            // As for a slow disk.
            None => assert_eq!(world.core.consensus.transfer(NodeId(0)), Ok(NodeId(2))),
        }
        let ended = crate::consensus::Effect::TransferEnded { target: NodeId(2), given_up: true };
        world.core.route_consensus_effect(ended, world.now);
        let wish = world.core.membership.lead_wish(&world.core.consensus, world.now);
        assert_eq!(wish, LeadWish { declines, chosen_leader, ..LeadWish::default() }, "{asked:?}");
    }
}

#[test]
fn a_queued_request_that_is_cancelled_fails_at_once_and_never_runs() {
    let mut world = World::draining();
    let admin = ConnectionId(9);
    world.ask_to_begin(B, Access::Write { provisional: false });
    world.connect(admin);
    world.send(admin, &Request::Client { id: extension::ASK });
    world.take(admin, usize::MAX);
    world.send(admin, &Request::Activity { flags: 0 });
    let listed = Activity::decode(&world.take(admin, usize::MAX)[8..]).unwrap().connections;
    let id = listed.iter().find(|it| it.state == State::Queued).unwrap().id;
    world.send(admin, &Request::Cancel { id });
    assert_eq!(world.answers(B), ["failure 9 interrupted: cancelled by an administrator"]);
    world.end_rollback(B, false);
    assert_eq!(
        world.take(admin, usize::MAX),
        CancelOutcome { stopped: true, ..CancelOutcome::default() }.encode()
    );
    world.program_reads(false);
    while world.transfers() {
        world.step();
    }
    assert!(world.jobs.is_empty() && world.answers(B).is_empty());
    world.ask_to_begin(B, Access::Read);
    assert_eq!(world.jobs.pop_front().map(|(conn, _)| conn), Some(B));
}

#[test]
fn new_readers_run_beside_an_earlier_transaction_and_are_waited_for_too() {
    let mut world = World::draining();
    let last = ConnectionId(9);
    world.open(last);
    world.ask_to_begin(B, Access::Read);
    assert_eq!(world.jobs.pop_front().map(|(conn, _)| conn), Some(B));
    world.program_reads(false);
    world.ask_to_begin(last, Access::Read);
    assert!(!world.transfers() && world.jobs.is_empty());
    // The reader never ends, so the drain lasts for its limit of five seconds.
    for _ in 0..50 {
        assert!(!world.transfers());
        world.step();
    }
    assert!(world.transfers());
}

#[test]
fn a_transfer_to_no_voter_is_refused_without_a_drain() {
    let mut world = World::asked_during_transaction(&Request::Transfer { id: NodeId(7) });
    assert!(world.answers(C)[0].starts_with("failure"));
    assert!(!world.core.clients.is_draining());
}

#[test]
fn a_transfer_waits_two_seconds_for_a_silent_transaction_and_five_for_one_that_works() {
    for (works, expected) in [(false, 20), (true, 50)] {
        let mut world = World::draining();
        let mut steps = 0;
        while !world.transfers() {
            assert!(steps < 100);
            if works {
                world.program_reads(true);
            }
            world.step();
            steps += 1;
        }
        assert_eq!(steps, expected);
    }
}

#[test]
fn the_removal_or_demotion_of_the_leader_waits_like_a_transfer_and_that_of_another_node_does_not() {
    for (id, waits) in [(NodeId(1), true), (NodeId(2), false)] {
        for request in [Request::Remove { id }, Request::Assign { id, role: Role::Spare }] {
            let mut world = World::asked_during_transaction(&request);
            let voters = |world: &World| world.core.consensus.configuration().voters().count();
            assert_eq!(voters(&world), if waits { 2 } else { 1 }, "{request:?}");
            world.program_reads(false);
            assert_eq!(voters(&world), 1, "{request:?}");
        }
    }
}

#[test]
fn clients_that_send_sql_are_not_held_up() {
    let mut world = World::draining();
    world.exec(B, "SELECT 1");
    assert_eq!(world.jobs.pop_front().map(|(conn, _)| conn), Some(B));
}

#[test]
fn all_who_wait_are_answered_when_the_leadership_is_lost_meanwhile() {
    let mut world = World::draining();
    world.ask_to_begin(B, Access::Write { provisional: false });
    let other = ConnectionId(9);
    world.connect(other);
    world.send(other, &Request::Add { id: NodeId(3), address: b"c" });
    let ticket = world.disk.pop_front().unwrap();
    world.core.handle_persist_failed(ticket, None, "input/output error", world.now);
    world.collect();
    assert_eq!([B, C].map(|conn| world.answers(conn).len()), [1, 1]);
}

#[test]
fn after_a_failover_only_new_writes_of_programs_wait() {
    const WRITE: Access = Access::Write { provisional: false };
    for (loss, quiet_steps, steps) in [
        (LeaderLoss::Handover, 0, 0),
        (LeaderLoss::Closed, 9, 5),
        (LeaderLoss::Silence, 9, 16),
        (LeaderLoss::Silence, 200, 0),
    ] {
        let mut world = World::with_settings(|settings| settings.pages = PagesAccess::Write);
        [A, B, C].into_iter().for_each(|conn| world.open(conn));
        world.core.clients.handle_elected(loss, world.now);
        world.pass(quiet_steps * STEP);
        world.ask_to_begin(B, WRITE);
        if steps > 0 {
            world.ask_to_begin(A, Access::Read);
            world.answer_program(false);
            let outcome = PagesRequest::Outcome { id: [1; 16], entry: 0, leader: None };
            world.send(A, &Request::Pages { body: &outcome.encode() });
            world.end_job(Outcome { reply: Some(Reply::Failure(COMMIT_LOST)), ..Outcome::default() });
            assert_eq!(world.answers(A), ["failure 4 this commit is lost"]);
            world.ask_to_begin(A, WRITE);
            world.answer_program(false);
            world.exec(C, "INSERT INTO t VALUES(1)");
            world.answer_program(false);
        }
        for _ in 0..steps {
            assert!(world.jobs.is_empty(), "{loss:?}");
            world.pass(STEP);
        }
        assert_eq!(world.end_job(Outcome { reply: Some(Reply::Empty), ..Outcome::default() }), B);
    }
}
