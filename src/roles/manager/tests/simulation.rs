//! Simulation of the managers of a whole cluster, second by second. Consensus is a model: changes and transfers happen at
//! once, and a majority elects any voter. Every removal and every transfer is checked against what the machines did.

use dqlite_seeds::Seeds;

use super::*;
use crate::base::{Prng, Term};
use crate::roles::LeadPreference::{Any, Avoid, Prefer};
use crate::roles::{OwnLead, TransferCause};

const FORGET_AFTER: u64 = 100;
const HOUR: u64 = 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Healthy,
    /// It reports a problem.
    Ill,
    Lagging,
    /// It replicates, but the leader's requests fail.
    Unasked,
    Loading,
    Off,
}
use Condition::{Healthy, Ill, Lagging, Loading, Off, Unasked};

struct Machine {
    role: Role,
    preference: LeadPreference,
    condition: Condition,
    /// When the condition began.
    since: u64,
    instance: u64,
    manager: Manager,
    lead: OwnLead,
}

impl Machine {
    fn start(id: u64, role: Role, preference: LeadPreference, now: u64) -> Self {
        let mut manager = Manager::new(true, NodeId(id), Targets { voters: 3, standbys: 1 });
        manager.set_grace(SECOND * 30);
        manager.set_policy(RolePolicy {
            forget_after: Some(Duration::from_secs(FORGET_AFTER)),
            lead: preference,
        });
        Self {
            role,
            preference,
            condition: Healthy,
            since: now,
            instance: now,
            manager,
            lead: OwnLead::new(preference),
        }
    }

    fn runs(&self) -> bool {
        !matches!(self.condition, Loading | Off)
    }

    fn answers(&self) -> bool {
        self.runs() && self.condition != Unasked
    }
}

struct World {
    members: BTreeMap<u64, Machine>,
    last_id: u64,
    leader: Option<u64>,
    term: u64,
    now: u64,
    /// Transfers for a preference.
    moves: usize,
    forgotten: usize,
    prng: Prng,
    seed: u64,
}

impl World {
    /// Node 1 leads, and the first three vote.
    fn new(preferences: &[LeadPreference]) -> Self {
        let role = |id| if id <= 3 { Role::Voter } else { Role::Spare };
        let members =
            (1..).zip(preferences).map(|(id, it)| (id, Machine::start(id, role(id), *it, 0))).collect();
        let last_id = preferences.len() as u64;
        let prng = Prng::new(0);
        let mut world =
            Self { members, last_id, leader: None, term: 0, now: 0, moves: 0, forgotten: 0, prng, seed: 0 };
        world.elect(Some(1));
        world.pass(5);
        world
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        self.members.get_mut(&id).unwrap()
    }

    fn manager(&mut self) -> &mut Manager {
        &mut self.machine(self.leader.unwrap()).manager
    }

    fn ids(&self, is_wanted: impl Fn(&Machine) -> bool) -> Vec<u64> {
        self.members.iter().filter(|(_, it)| is_wanted(it)).map(|(id, _)| *id).collect()
    }

    fn any<T: Copy>(&mut self, of: &[T]) -> T {
        of[usize::try_from(self.prng.below(of.len() as u64)).unwrap()]
    }

    fn add(&mut self, preference: LeadPreference) {
        self.last_id += 1;
        let id = self.last_id;
        self.members.insert(id, Machine::start(id, Role::Spare, preference, self.now));
        self.manager().handle_added(NodeId(id));
    }

    fn set(&mut self, id: u64, condition: Condition) {
        let now = self.now;
        let machine = self.machine(id);
        if machine.condition == condition {
            return;
        }
        if !machine.runs() {
            *machine = Machine::start(id, machine.role, machine.preference, now);
        }
        machine.condition = condition;
        machine.since = now;
        if !machine.runs() && self.leader == Some(id) {
            self.elect(None);
        }
    }

    fn restart(&mut self, id: u64) {
        self.set(id, Off);
        self.set(id, Healthy);
    }

    fn elect(&mut self, leader: Option<u64>) {
        self.leader = leader;
        self.term += 1;
        for (id, machine) in &mut self.members {
            machine.manager.handle_leading(leader == Some(*id), at(self.now));
        }
        leader.into_iter().for_each(|id| self.machine(id).lead.handle_elected());
    }

    fn transfer(&mut self, to: u64, cause: TransferCause) {
        let next = (NodeId(to), Term(self.term + 1));
        let now = at(self.now);
        self.machine(self.leader.unwrap()).lead.handle_transferred(cause, next, now);
        self.elect(Some(to));
    }

    /// Returns the leader after this time.
    fn pass(&mut self, seconds: u64) -> Option<u64> {
        for _ in 0..seconds {
            self.now += 1;
            let up = self.ids(|it| it.role == Role::Voter && it.runs());
            if up.len() <= self.ids(|it| it.role == Role::Voter).len() / 2 {
                self.elect(None);
            } else if self.leader.is_none() {
                let winner = self.any(&up);
                self.elect(Some(winner));
            } else {
                self.lead();
            }
        }
        self.leader
    }

    fn lead(&mut self) {
        let now = at(self.now);
        for id in
            self.ids(|it| it.condition == Loading || (it.condition == Unasked && it.role == Role::Spare))
        {
            self.manager().handle_heard(NodeId(id));
        }
        self.manager().handle_timeout(now);
        let forgotten = self.forgotten;
        while let Some(effect) = self.manager().poll_effect() {
            match effect {
                Effect::Ask { round } => self.answer(round),
                Effect::Assign(RoleChange { id, role }) => {
                    self.machine(id.0).role = role;
                    self.manager().handle_ended(now);
                }
                Effect::Forget(id) => {
                    self.forget(id.0);
                    self.manager().handle_ended(now);
                }
                Effect::MoveLead(id) => self.move_lead(id.0),
                Effect::Resign(_) => panic!("all nodes may vote"),
                Effect::Absent(_) | Effect::Returned(_) => {}
            }
        }
        assert!(self.forgotten <= forgotten + 1, "seed {}: one at a time", self.seed);
    }

    fn answer(&mut self, round: u64) {
        let now = at(self.now);
        let mut servers = Vec::new();
        let mut reports = BTreeMap::new();
        for (&id, it) in &self.members {
            let leads = self.leader == Some(id);
            servers.push(NodeView {
                id: NodeId(id),
                role: it.role,
                online: (leads || it.answers()).then(NodeMetadata::default),
            });
            if !leads && it.answers() && it.role == Role::Voter {
                let wish = it.lead.wish(Term(self.term), now);
                reports.insert(
                    NodeId(id),
                    VoterReport { wish, is_healthy: it.condition != Ill, instance: it.instance },
                );
            }
        }
        let unheard = self.ids(|it| !it.runs() || it.role == Role::Spare);
        let lagging = self.ids(|it| it.condition == Lagging);
        let manager = self.manager();
        manager.set_unheard(unheard.into_iter().map(NodeId).collect());
        manager.set_lagging(lagging.into_iter().map(NodeId).collect());
        if manager.wants_reports(now) {
            manager.handle_reports(round, reports);
        }
        manager.handle_answers(round, Some(&servers), now);
    }

    fn forget(&mut self, id: u64) {
        assert_eq!(
            self.ids(|it| it.role == Role::Voter && !it.runs()),
            [0; 0],
            "seed {}: voters are down",
            self.seed
        );
        let gone = self.members.remove(&id).unwrap();
        assert_eq!(gone.condition, Off, "seed {}", self.seed);
        assert!(self.now - gone.since + 1 >= FORGET_AFTER, "seed {}: {id} is removed early", self.seed);
        self.forgotten += 1;
    }

    fn move_lead(&mut self, id: u64) {
        let from = &self.members[&self.leader.unwrap()];
        let to = &self.members[&id];
        assert_eq!((to.role, to.condition), (Role::Voter, Healthy), "seed {}", self.seed);
        assert!(
            to.preference > from.preference && self.now - to.since >= 60,
            "seed {}: {id} is no better",
            self.seed
        );
        self.moves += 1;
        self.transfer(id, TransferCause::Routine);
    }

    fn replacements(&mut self) -> Vec<u64> {
        self.manager().replacements().map(|id| id.0).collect()
    }
}

#[test]
fn after_random_faults_the_lost_members_are_gone_and_the_best_voter_leads_for_good() {
    let mut moves = 0;
    let mut forgotten = 0;
    let seeds = Seeds::named("ROLES", 16);
    seeds.run(|seed| {
        let mut world = World { prng: Prng::new(seed), seed, ..World::new(&[Avoid, Any, Prefer, Any]) };
        for _ in 0..60 {
            let id = world.any(&world.ids(|_| true));
            let condition =
                world.any(&[Healthy, Healthy, Healthy, Healthy, Ill, Lagging, Unasked, Loading, Off, Off]);
            world.set(id, condition);
            if world.leader.is_some() && world.members.len() < 6 {
                let preference = world.any(&[Avoid, Any, Prefer]);
                world.add(preference);
            }
            // A problem that ends between two reports is not seen.
            let seconds = REPORTS_PERIOD.as_secs() + world.prng.below(70);
            world.pass(seconds);
        }
        let survivors = world.ids(|it| it.role == Role::Voter || it.condition != Off);
        survivors.iter().for_each(|id| world.set(*id, Healthy));
        let leader = world.pass(HOUR / 3).unwrap();
        assert_eq!(world.ids(|_| true), survivors, "seed {seed}");
        let own = world.members[&leader].preference;
        assert_eq!(world.ids(|it| it.role == Role::Voter && it.preference > own), [0; 0], "seed {seed}");
        assert_eq!(world.replacements(), [0; 0], "seed {seed}");
        moves += world.moves;
        forgotten += world.forgotten;
    });
    assert!(!seeds.is_full() || (moves > 16 && forgotten > 16), "{moves} transfers, {forgotten} removals");
}

#[test]
fn nobody_is_forgotten_by_default_or_while_a_voter_is_down() {
    let mut world = World::new(&[Any; 5]);
    (3..=5).for_each(|id| world.set(id, Off));
    world.pass(3 * FORGET_AFTER);
    assert_eq!(world.forgotten, 0);
    world.set(3, Healthy);
    world.pass(1);
    assert_eq!(world.forgotten, 1);
    world.manager().set_policy(RolePolicy::default());
    world.pass(3 * FORGET_AFTER);
    assert_eq!(world.forgotten, 1);
}

#[test]
fn the_suspension_of_the_leader_does_not_count_as_silence() {
    let mut world = World::new(&[Any; 4]);
    world.set(4, Off);
    world.pass(2);
    world.now += HOUR;
    world.pass(FORGET_AFTER / 2);
    assert_eq!(world.forgotten, 0);
    world.pass(FORGET_AFTER / 2);
    assert_eq!(world.forgotten, 1);
}

#[test]
fn only_new_members_and_the_next_voter_wait_for_a_voter_that_is_down() {
    let mut world = World::new(&[Any; 5]);
    world.set(3, Off);
    world.add(Any);
    assert_eq!(world.replacements(), [6], "before the leader misses the voter");
    world.pass(20);
    assert_eq!(world.replacements(), [4, 6]);
    world.pass(20);
    assert_eq!((world.replacements(), world.ids(|it| it.role == Role::Voter)), (vec![], vec![1, 2, 4]));
}

#[test]
fn leadership_goes_to_the_best_voter_in_one_step_and_never_to_an_equal() {
    for (preferences, leader) in
        [([Avoid, Any, Prefer, Any], 3), ([Avoid, Avoid, Any, Any], 3), ([Any, Any, Avoid, Prefer], 1)]
    {
        let mut world = World::new(&preferences);
        assert_eq!((world.pass(50), world.pass(20), world.pass(300)), (Some(1), Some(leader), Some(leader)));
        assert_eq!(world.moves, usize::from(leader != 1));
    }
}

#[test]
fn a_voter_that_keeps_restarting_between_two_checks_does_not_get_the_leadership() {
    let mut world = World::new(&[Any, Prefer, Any]);
    for _ in 0..10 {
        world.restart(2);
        assert_eq!(world.pass(45), Some(1));
    }
}

#[test]
fn the_leader_that_an_operator_names_stays_until_the_former_one_restarts() {
    let mut world = World::new(&[Prefer, Avoid, Any]);
    world.transfer(2, TransferCause::Named);
    assert_eq!(world.pass(2 * HOUR), Some(2));
    world.set(1, Off);
    assert_eq!(world.pass(300), Some(2));
    world.set(1, Healthy);
    assert_eq!(world.pass(150), Some(1));

    world.transfer(2, TransferCause::Named);
    world.elect(Some(2));
    assert_eq!(world.pass(300), Some(1), "the choice was for one term");
}

#[test]
fn an_operator_who_names_no_leader_keeps_only_the_former_one_from_leading() {
    let mut world = World::new(&[Prefer, Avoid, Any]);
    world.transfer(2, TransferCause::AnyOther);
    assert_eq!(world.pass(2 * HOUR), Some(3));
    world.restart(1);
    assert_eq!(world.pass(80), Some(1));
}

#[test]
fn a_node_with_a_slow_disk_is_tried_again_ever_more_rarely() {
    let mut world = World::new(&[Prefer, Any, Any]);
    for hours in [1, 2, 4] {
        world.transfer(2, TransferCause::Fault);
        assert_eq!((world.pass(hours * HOUR), world.pass(80)), (Some(2), Some(1)));
    }
}

#[test]
fn transfers_to_a_voter_that_crashes_whenever_it_leads_slow_down_to_one_an_hour() {
    let mut world = World::new(&[Any, Prefer, Any]);
    let moves = [0; 4].map(|_| {
        for _ in 0..HOUR / 10 {
            if world.pass(10) == Some(2) {
                world.restart(2);
                world.elect(Some(1));
            }
        }
        std::mem::take(&mut world.moves)
    });
    assert_eq!(moves, [6, 1, 1, 1]);
}
