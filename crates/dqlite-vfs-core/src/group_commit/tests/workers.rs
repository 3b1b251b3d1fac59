//! A seeded simulation of workers in the groups of their node's process, until that is killed.
//!
//! The database is a list to which each statement appends its number. A worker that has lost the node asks the leader for
//! the last commit ID that it knows, and must learn the truth.

mod kept_pages;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlite_seeds::Seeds;
use dqlite_wire::CommitId;

use super::{BUG, Batch, ChooseId, GROUP_MAX, Order, PAGES_MAX, Pages, Queue, Receipt, SeededBug};
use super::{Transaction, Version, VfsError, code};
use crate::group_commit::writers::RecentProcesses;

const WORKERS: usize = 5;

/// The number of a statement of a client that sends SQL.
const OTHER: u8 = 0;

/// A commit on its way to the leader.
struct Offer {
    transaction: u64,
    id: CommitId,
    rows: Vec<u8>,
}

#[derive(Default)]
struct Cluster {
    random: u64,
    rows: Vec<u8>,
    /// The transaction with the write lock.
    holder: Option<u64>,
    last_number: u64,
    outcomes: BTreeMap<CommitId, bool>,
    is_node_dead: bool,
    /// What the node has sent before its end.
    in_flight: Option<Offer>,
    seen: BTreeSet<&'static str>,
}

impl Cluster {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % bound
    }

    fn happens(&mut self, what: &'static str, one_in: usize) -> bool {
        let happens = self.below(one_in) == 0;
        self.seen.extend(happens.then_some(what));
        happens
    }

    fn kills_node(&mut self, when: &'static str, one_in: usize) -> bool {
        self.is_node_dead = self.is_node_dead || self.happens(when, one_in);
        self.is_node_dead
    }

    fn new_id(&mut self) -> CommitId {
        self.last_number += 1;
        u128::from(self.last_number).to_le_bytes()
    }

    /// Returns whether it is committed.
    fn receive(&mut self, offer: Offer) -> bool {
        if self.holder != Some(offer.transaction) || self.outcomes.get(&offer.id) == Some(&false) {
            self.seen.insert("a late commit is refused");
            return false;
        }
        assert!(offer.rows.starts_with(&self.rows), "lost update");
        self.rows = offer.rows;
        self.outcomes.insert(offer.id, true);
        true
    }

    /// What is called lost stays lost.
    fn outcome(&mut self, id: CommitId) -> bool {
        *self.outcomes.entry(id).or_insert(false)
    }

    fn write_as_other(&mut self) {
        if self.holder.is_none() && self.happens("another client writes", 2) {
            self.rows.push(OTHER);
        }
    }
}

struct Session {
    cluster: Rc<RefCell<Cluster>>,
    number: u64,
    rows: Vec<u8>,
    since: Instant,
}

impl Transaction for Session {
    fn is_open(&self) -> bool {
        true
    }

    fn read(&mut self, _page: u32) -> Result<&[u8], VfsError> {
        Ok(&self.rows)
    }

    fn has(&mut self, _page: u32) -> bool {
        true
    }

    fn write(
        &mut self,
        _: u32,
        pages: Pages,
        keeps_lock: bool,
        ids: ChooseId<'_>,
    ) -> Result<Option<Version>, VfsError> {
        let mut cluster = self.cluster.borrow_mut();
        let failure = || Err(VfsError::new(code::IOERR, "not committed"));
        loop {
            if cluster.kills_node("the node is killed before a commit", 60) {
                return failure();
            }
            let id = ids(cluster.new_id())?;
            let offer = Offer { transaction: self.number, id, rows: pages[&1].to_vec() };
            if cluster.kills_node("the node is killed within a commit", 8) {
                cluster.in_flight = Some(offer);
                return failure();
            }
            let changes_leader = cluster.happens("the leader changes", 6);
            let is_committed = (!changes_leader || cluster.below(2) == 0) && cluster.receive(offer);
            if changes_leader || !keeps_lock {
                cluster.holder.take_if(|holder| *holder == self.number);
            }
            if is_committed {
                self.rows = pages[&1].to_vec();
                return Ok(None);
            }
            cluster.write_as_other();
            if cluster.outcome(id) || !changes_leader || cluster.holder.is_some() || cluster.rows != self.rows
            {
                return failure();
            }
            cluster.seen.insert("a commit is offered again");
            cluster.holder = Some(self.number);
        }
    }

    fn unlock(&mut self) -> Result<(), VfsError> {
        self.cluster.borrow_mut().holder.take_if(|holder| *holder == self.number);
        Ok(())
    }
}

type Group = Rc<RefCell<Option<Batch<Session>>>>;

/// The state of a worker's thread in the node's process.
enum Step {
    Idle,
    Queued,
    Ordered(Order<Group>),
    Running {
        group: Group,
        rows: Vec<u8>,
        is_frozen: bool,
    },
    /// The worker has sent its pages, which the thread has not read yet.
    Receiving {
        group: Group,
        rows: Vec<u8>,
    },
    /// With whether the statement was added with its changes.
    Finishing(Group, Receipt, bool),
    Waiting(Group, Receipt, bool),
}

struct Worker {
    step: Step,
    known_id: Arc<Mutex<CommitId>>,
    /// The statement whose result it awaits.
    sent: Option<u8>,
}

struct World {
    cluster: Rc<RefCell<Cluster>>,
    now: Instant,
    queue: Queue<usize, Group>,
    workers: Vec<Worker>,
    last_statement: u8,
    /// Whether each statement was reported as committed.
    told: BTreeMap<u8, bool>,
}

impl World {
    fn happens(&self, what: &'static str, one_in: usize) -> bool {
        self.cluster.borrow_mut().happens(what, one_in)
    }

    fn step(&mut self, n: usize) {
        self.workers[n].step = match std::mem::replace(&mut self.workers[n].step, Step::Idle) {
            Step::Idle => {
                self.queue.handle_arrival(n, self.now);
                Step::Queued
            }
            Step::Queued => {
                self.queue.handle_timeout(self.now);
                Step::Queued
            }
            Step::Ordered(Order::Alone | Order::Busy) => Step::Idle,
            Step::Ordered(Order::Open) => self.open(),
            Step::Ordered(Order::Run(group)) => self.grant(n, group),
            Step::Running { group, rows, is_frozen: true } => {
                self.now += Duration::from_millis(20);
                // It stays so until nobody waits for it.
                let waits =
                    |it: &Worker| matches!(&it.step, Step::Waiting(own, ..) if Rc::ptr_eq(own, &group));
                let is_frozen = self.workers.iter().any(waits);
                if !is_frozen && self.happens("the idle timeout ends a turn", 3) {
                    self.cluster.borrow_mut().holder = None;
                }
                Step::Running { group, rows, is_frozen }
            }
            Step::Running { group, .. } if self.happens("a worker is killed in its turn", 10) => {
                self.end(group, None)
            }
            Step::Running { group, mut rows, .. } => {
                self.last_statement += 1;
                rows.push(self.last_statement);
                self.workers[n].sent = Some(self.last_statement);
                Step::Receiving { group, rows }
            }
            Step::Receiving { group, .. } if self.happens("a worker's pages are refused", 8) => {
                self.end(group, None)
            }
            Step::Receiving { group, rows } => self.end(group, Some(rows)),
            Step::Finishing(group, receipt, has_changes) => {
                group.take().unwrap().finish(|mut session, has_failed| {
                    if !session.cluster.borrow().is_node_dead {
                        session.unlock().unwrap();
                    }
                    self.queue.handle_finished(has_failed, self.now);
                    // Skips the pause after a failure.
                    self.now += Duration::from_secs(has_failed.into());
                });
                Step::Waiting(group, receipt, has_changes)
            }
            Step::Waiting(group, receipt, has_changes) => self.wait(n, group, receipt, has_changes),
        };
        while let Some((waiter, order)) = self.queue.poll_order() {
            self.workers[waiter].step = Step::Ordered(order);
        }
    }

    fn open(&mut self) -> Step {
        let mut cluster = self.cluster.borrow_mut();
        cluster.write_as_other();
        if cluster.holder.is_some() {
            return Step::Ordered(Order::Open);
        }
        cluster.last_number += 1;
        let number = cluster.last_number;
        cluster.holder = Some(number);
        self.queue.handle_opened(self.now);
        let session = Session {
            cluster: Rc::clone(&self.cluster),
            number,
            rows: cluster.rows.clone(),
            since: self.now,
        };
        Step::Ordered(Order::Run(Rc::new(RefCell::new(Some(Batch::new(session, 1))))))
    }

    fn grant(&mut self, n: usize, group: Group) -> Step {
        let random = self.cluster.borrow_mut().new_id();
        let known_id = Arc::clone(&self.workers[n].known_id);
        let announce = Box::new(move |id| {
            *known_id.lock().unwrap() = id;
            true
        });
        let mut guard = group.borrow_mut();
        let batch = guard.as_mut().unwrap();
        *self.workers[n].known_id.lock().unwrap() = batch.promise(random, announce);
        let Some(rows) = batch.cached_page(1).map(<[u8]>::to_vec) else {
            drop(guard);
            return self.end(group, None);
        };
        assert!(!batch.is_unchanged() || rows == batch.transaction().rows);
        drop(guard);
        Step::Running { group, rows, is_frozen: self.happens("a worker is frozen", 8) }
    }

    /// Without rows, the turn is abandoned.
    fn end(&mut self, group: Group, rows: Option<Vec<u8>>) -> Step {
        let mut guard = group.borrow_mut();
        let batch = guard.as_mut().unwrap();
        let has_changes = rows.is_some();
        if !has_changes {
            batch.withdraw_promise();
        }
        let receipt = batch.add(rows.map(|rows| (1, Pages::from([(1, rows.into())]))));
        if !self.queue.handle_statement_end(batch.takes_more().then(|| Rc::clone(&group)), self.now) {
            return Step::Finishing(Rc::clone(&group), receipt, has_changes);
        }
        assert!(self.now < batch.transaction().since + GROUP_MAX, "others wait too long");
        Step::Waiting(Rc::clone(&group), receipt, has_changes)
    }

    fn wait(&mut self, n: usize, group: Group, receipt: Receipt, has_changes: bool) -> Step {
        let Ok(result) = receipt.try_recv() else {
            if self.happens("a flush", 8) {
                group.borrow_mut().as_mut().unwrap().flush();
            }
            return Step::Waiting(group, receipt, has_changes);
        };
        if let Some(statement) = self.workers[n].sent.take() {
            self.told.insert(statement, has_changes && result.is_ok());
        }
        Step::Idle
    }

    /// The node's last commit may arrive between the workers' questions.
    fn find_outcomes(&mut self) {
        let mut cluster = self.cluster.borrow_mut();
        for worker in &self.workers {
            if cluster.below(2) == 0
                && let Some(offer) = cluster.in_flight.take()
            {
                cluster.receive(offer);
            }
            if let Some(statement) = worker.sent {
                let is_committed = cluster.outcome(*worker.known_id.lock().unwrap());
                cluster.seen.insert(if is_committed { "found as committed" } else { "found as lost" });
                self.told.insert(statement, is_committed);
            }
        }
        if let Some(offer) = cluster.in_flight.take() {
            cluster.receive(offer);
        }
    }
}

/// Returns what has happened, or the first violation.
fn simulate(seed: u64) -> Result<BTreeSet<&'static str>, &'static str> {
    let now = Instant::now();
    let cluster = Rc::new(RefCell::new(Cluster { random: seed, ..Cluster::default() }));
    let workers =
        (0..WORKERS).map(|_| Worker { step: Step::Idle, known_id: Arc::default(), sent: None }).collect();
    let mut world = World {
        cluster: Rc::clone(&cluster),
        now,
        queue: Queue::new(now),
        workers,
        last_statement: 0,
        told: BTreeMap::new(),
    };
    let mut steps_without_statement = 0;
    while world.last_statement < u8::MAX && !cluster.borrow_mut().kills_node("the node is killed", 2000) {
        let before = world.last_statement;
        let n = cluster.borrow_mut().below(WORKERS);
        world.now += Duration::from_micros(300);
        world.step(n);
        if world.happens("the turn of a frozen node is rolled back", 300) {
            cluster.borrow_mut().holder = None;
        }
        steps_without_statement =
            if world.last_statement == before { steps_without_statement + 1 } else { 0 };
        if steps_without_statement > 3000 {
            return Err("deadlock");
        }
    }
    world.find_outcomes();
    let cluster = cluster.borrow();
    for (statement, is_committed) in &world.told {
        match (is_committed, cluster.rows.iter().filter(|row| *row == statement).count()) {
            (true, 1) | (false, 0) => {}
            (true, _) => return Err("acknowledged, and not committed once"),
            (false, _) => return Err("failed, and committed"),
        }
    }
    Ok(cluster.seen.clone())
}

const SEEDS: u64 = 2000;

#[test]
fn workers_learn_the_truth_through_every_failure() {
    let seeds = Seeds::new(SEEDS);
    let seen: BTreeSet<_> = seeds.try_run(simulate).into_iter().flatten().collect();
    assert!(!seeds.is_full() || seen.len() == 15, "{seen:?}");
}

#[test]
fn the_simulation_of_workers_finds_each_seeded_bug() {
    for (bug, violation) in [
        (SeededBug::KeepsPromise, "acknowledged, and not committed once"),
        (SeededBug::FlushesAsPromised, "acknowledged, and not committed once"),
        (SeededBug::NoAnnouncement, "failed, and committed"),
        (SeededBug::NoFlush, "deadlock"),
    ] {
        BUG.set(Some(bug));
        assert!((0..SEEDS).any(|seed| simulate(seed) == Err(violation)), "{bug:?}");
    }
}

fn batch_with_lock() -> (Rc<RefCell<Cluster>>, Batch<Session>) {
    let cluster = Rc::new(RefCell::new(Cluster { holder: Some(0), random: 1, ..Cluster::default() }));
    let session =
        Session { cluster: Rc::clone(&cluster), number: 0, rows: Vec::new(), since: Instant::now() };
    (cluster, Batch::new(session, 1))
}

#[test]
fn no_commit_is_sent_under_an_id_that_one_of_its_workers_cannot_be_told() {
    let (cluster, mut batch) = batch_with_lock();
    batch.promise([9; 16], Box::new(|_| false));
    let receipt = batch.add(Some((1, Pages::from([(1, [7].into())]))));
    batch.flush();
    assert!(receipt.try_recv().unwrap().unwrap_err().text.contains("takes no messages"));
    assert!(cluster.borrow().rows.is_empty() && !batch.takes_more());
}

#[test]
fn a_full_group_takes_no_further_turn() {
    let (_, mut batch) = batch_with_lock();
    let limit = u32::try_from(PAGES_MAX).unwrap();
    for page in 1..=limit {
        batch.add(Some((page, Pages::from([(page, [7].into())]))));
        assert_eq!(batch.takes_more(), page < limit);
    }
}

#[test]
fn a_process_has_company_only_shortly_after_another_has_written() {
    let start = Instant::now();
    let mut recent = RecentProcesses::default();
    let writes = [(1, 0), (1, 10), (2, 20), (2, 200), (2, 220), (1, 230), (3, 1000)];
    let found = writes.map(|(process, ms)| recent.handle_write(process, start + Duration::from_millis(ms)));
    assert_eq!(found, [false, false, true, true, false, true, false]);
}
