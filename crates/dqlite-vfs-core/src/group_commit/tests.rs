//! A seeded simulation of two processes with groups, on a model of the leader.
//!
//! Each statement reads the whole database, so its result names the state that it built on. The committed states must
//! form one chain, with every acknowledged statement and no failed one.

mod workers;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use dqlite_seeds::Seeds;

use super::batch::PAGES_MAX;
use super::queue::{GROUP_MAX, GROUPS_MAX, STALL_MAX};
use super::{Batch, Order, Queue, Receipt, SeededBug, Transaction};
use crate::base::error::{VfsError, code};
use crate::pages::Pages;
use crate::pages::version::Version;
use crate::session::ChooseId;

thread_local! {
    static BUG: Cell<Option<SeededBug>> = const { Cell::new(None) };
}

pub(super) fn has_bug(bug: SeededBug) -> bool {
    BUG.get() == Some(bug)
}

const THREADS: usize = 10;

/// A state of the database, named by the statement that made it. Page 1 holds that name.
type Name = u32;

fn name_of(pages: &Pages) -> Name {
    Name::from_le_bytes(pages[&1][..].try_into().unwrap())
}

fn image(name: Name) -> Box<[u8]> {
    name.to_le_bytes().into()
}

#[derive(Default)]
struct Cluster {
    random: u64,
    has_faults: bool,
    pages: Pages,
    /// The transaction with the write lock.
    holder: Option<u32>,
    last_id: u32,
    /// Each state that a statement has made, with the one before it.
    states: BTreeMap<Name, (Name, Pages)>,
    committed: BTreeSet<Name>,
    violation: Option<&'static str>,
    seen: BTreeSet<&'static str>,
}

impl Cluster {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % bound
    }

    fn fault(&mut self, what: &'static str, one_in: usize) -> bool {
        let happens = self.has_faults && self.below(one_in) == 0;
        self.seen.extend(happens.then_some(what));
        happens
    }

    fn require(&mut self, holds: bool, violation: &'static str) {
        self.violation = self.violation.or((!holds).then_some(violation));
    }

    fn apply(&mut self, n_pages: u32, pages: Pages) {
        let before = name_of(&self.pages);
        self.pages.retain(|page, _| *page <= n_pages);
        self.pages.extend(pages);
        let mut name = name_of(&self.pages);
        self.require(self.states[&name].1 == self.pages, "wrong pages");
        while self.committed.insert(name) {
            name = self.states[&name].0;
        }
        self.require(name == before, "lost update");
    }
}

struct Remote {
    cluster: Rc<RefCell<Cluster>>,
    id: u32,
    pages: Pages,
    is_open: bool,
    since: Instant,
}

impl Remote {
    /// A transaction continues on the next leader if nobody has written.
    fn resume(&mut self) -> Result<(), VfsError> {
        let mut cluster = self.cluster.borrow_mut();
        if cluster.holder.is_none() && cluster.pages == self.pages {
            cluster.holder = Some(self.id);
            cluster.seen.insert("resumed");
        }
        self.is_open = cluster.holder == Some(self.id);
        if self.is_open { Ok(()) } else { Err(VfsError::new(code::IOERR, "lost")) }
    }
}

impl Transaction for Remote {
    fn is_open(&self) -> bool {
        self.is_open
    }

    fn read(&mut self, page: u32) -> Result<&[u8], VfsError> {
        if self.cluster.borrow_mut().fault("uncached page", 8) {
            self.resume()?;
        }
        Ok(self.pages.get(&page).map_or(&[], |image| image))
    }

    fn has(&mut self, _page: u32) -> bool {
        false
    }

    fn write(
        &mut self,
        n_pages: u32,
        pages: Pages,
        keeps_lock: bool,
        _: ChooseId<'_>,
    ) -> Result<Option<Version>, VfsError> {
        self.resume()?;
        let mut cluster = self.cluster.borrow_mut();
        if keeps_lock && cluster.fault("failure under the lock", 8) {
            return Err(VfsError::new(code::IOERR, "not sent"));
        }
        let (arrives, result) = if pages.len() > PAGES_MAX {
            (false, Err(code::FULL))
        } else if cluster.fault("refusal", 60) {
            (false, Err(code::IOERR))
        } else if cluster.fault("commit in doubt", 60) {
            (cluster.below(2) == 0, Err(code::IN_DOUBT))
        } else {
            (true, Ok(()))
        };
        if arrives {
            cluster.apply(n_pages, pages);
            self.pages = cluster.pages.clone();
        }
        self.is_open = keeps_lock && result.is_ok() && !cluster.fault("lost answer", 10);
        cluster.holder = self.is_open.then_some(self.id);
        result.map(|()| None).map_err(|code| VfsError::new(code, "failed"))
    }

    fn unlock(&mut self) -> Result<(), VfsError> {
        self.cluster.borrow_mut().holder.take_if(|holder| *holder == self.id);
        Ok(())
    }
}

type Group = Rc<RefCell<Option<Batch<Remote>>>>;

/// A statement that has ended.
struct Ended {
    receipt: Receipt,
    /// The state that it has made, or else read.
    state: Option<Name>,
    written: usize,
}

enum Step {
    Idle,
    Queued,
    Ordered(Order<Group>),
    /// With the pages read so far. One that `blocks` calls a function that waits for the other threads.
    Running {
        group: Group,
        read: Pages,
        blocks: bool,
    },
    Finishing(Group, Ended),
    Waiting(Group, Ended),
}

struct World {
    cluster: Rc<RefCell<Cluster>>,
    now: Instant,
    /// Thread `n` belongs to process `n % 2`.
    queues: [Queue<usize, Group>; 2],
    threads: Vec<Step>,
    failed: BTreeSet<Name>,
}

impl World {
    fn below(&self, bound: usize) -> usize {
        self.cluster.borrow_mut().below(bound)
    }

    fn siblings(&self, thread: usize) -> impl Iterator<Item = &Step> {
        self.threads.iter().skip(thread % 2).step_by(2)
    }

    fn step(&mut self, thread: usize) {
        let queue = &mut self.queues[thread % 2];
        self.threads[thread] = match std::mem::replace(&mut self.threads[thread], Step::Idle) {
            Step::Idle if self.cluster.borrow().has_faults => {
                queue.handle_arrival(thread, self.now);
                Step::Queued
            }
            Step::Idle | Step::Ordered(Order::Busy) => Step::Idle,
            Step::Queued => {
                queue.handle_timeout(self.now);
                Step::Queued
            }
            Step::Ordered(Order::Alone) => self.write_alone(),
            Step::Ordered(Order::Open) => self.open(thread),
            Step::Ordered(Order::Run(group)) => {
                Step::Running { group, read: Pages::new(), blocks: self.below(30) == 0 }
            }
            Step::Running { group, read, blocks: true } => {
                self.now += Duration::from_millis(20);
                let blocks = self.siblings(thread).any(|it| matches!(it, Step::Waiting(..) | Step::Queued));
                Step::Running { group, read, blocks }
            }
            Step::Running { group, read, blocks: false } => self.run(thread, group, read),
            Step::Finishing(group, ended) => {
                group.take().unwrap().finish(|_, has_failed| queue.handle_finished(has_failed, self.now));
                Step::Waiting(group, ended)
            }
            Step::Waiting(group, ended) => self.wait(group, ended),
        };
        while let Some((waiter, order)) = self.queues[thread % 2].poll_order() {
            assert!(matches!(self.threads[waiter], Step::Queued));
            self.threads[waiter] = Step::Ordered(order);
        }
        let runs =
            |it: &&Step| matches!(it, Step::Running { .. } | Step::Ordered(Order::Open | Order::Run(_)));
        let running = self.siblings(thread).filter(runs).count();
        let finishing = self.siblings(thread).filter(|it| matches!(it, Step::Finishing(..))).count();
        assert!(running <= 1 && running + finishing <= GROUPS_MAX);
    }

    fn write_alone(&mut self) -> Step {
        self.now += Duration::from_millis(5);
        if self.cluster.borrow().holder.is_none() {
            let read = self.cluster.borrow().pages.clone();
            let (n_pages, pages) = self.change(read, 3);
            self.cluster.borrow_mut().apply(n_pages, pages);
        }
        Step::Idle
    }

    fn open(&mut self, thread: usize) -> Step {
        let mut cluster = self.cluster.borrow_mut();
        let queue = &mut self.queues[thread % 2];
        if cluster.fault("no connection", 300) {
            queue.handle_not_opened(self.now);
            return Step::Ordered(Order::Alone);
        }
        if cluster.holder.is_some() {
            if !cluster.fault("busy", 30) {
                return Step::Ordered(Order::Open);
            }
            queue.handle_busy();
            return Step::Idle;
        }
        cluster.last_id += 1;
        cluster.holder = Some(cluster.last_id);
        queue.handle_opened(self.now);
        let id = cluster.last_id;
        let pages = cluster.pages.clone();
        let n_pages = u32::try_from(pages.len()).unwrap();
        let remote = Remote { cluster: Rc::clone(&self.cluster), id, pages, is_open: true, since: self.now };
        Step::Ordered(Order::Run(Rc::new(RefCell::new(Some(Batch::new(remote, n_pages))))))
    }

    /// Makes a new state of so many pages from the one that was read, and returns the changes.
    fn change(&self, mut state: Pages, n_pages: usize) -> (u32, Pages) {
        let mut cluster = self.cluster.borrow_mut();
        let n_pages = u32::try_from(n_pages).unwrap();
        cluster.last_id += 1;
        let before = name_of(&state);
        let name = cluster.last_id;
        let changes = |page: &u32| *page == 1 || !state.contains_key(page) || cluster.below(3) == 0;
        let pages: Pages = (1..=n_pages).filter(changes).map(|page| (page, image(name))).collect();
        state.retain(|page, _| *page <= n_pages);
        state.extend(pages.clone());
        cluster.states.insert(name, (before, state));
        (n_pages, pages)
    }

    /// Reads one more page, or ends the statement.
    fn run(&mut self, thread: usize, group: Group, mut read: Pages) -> Step {
        let mut guard = group.borrow_mut();
        let batch = guard.as_mut().unwrap();
        let next = u32::try_from(read.len()).unwrap() + 1;
        let is_complete = next > batch.n_pages();
        if !is_complete && let Ok(image) = batch.page(next) {
            read.insert(next, image.into());
            return Step::Running { group: Rc::clone(&group), read, blocks: false };
        }
        let found = is_complete.then(|| name_of(&read));
        let is_whole = found.is_none_or(|name| self.cluster.borrow().states[&name].1 == read);
        self.cluster.borrow_mut().require(is_whole, "torn read");
        let n_pages = if self.below(100) == 0 { PAGES_MAX + 9 } else { 1 + self.below(4) };
        // The others are rolled back, or change nothing.
        let changes = (is_complete && self.below(5) > 0).then(|| self.change(read, n_pages));
        let (state, written) = changes.as_ref().map_or((found, 0), |(_, it)| (Some(name_of(it)), it.len()));
        let ended = Ended { receipt: batch.add(changes), state, written };
        let next = (batch.takes_more() && self.below(20) > 0).then(|| Rc::clone(&group));
        if !self.queues[thread % 2].handle_statement_end(next, self.now) {
            return Step::Finishing(Rc::clone(&group), ended);
        }
        self.cluster.borrow_mut().require(self.now < batch.transaction().since + GROUP_MAX, "long group");
        Step::Waiting(Rc::clone(&group), ended)
    }

    fn wait(&mut self, group: Group, ended: Ended) -> Step {
        let Ok(result) = ended.receipt.try_recv() else {
            if self.below(20) == 0 {
                group.borrow_mut().as_mut().unwrap().flush();
            }
            return Step::Waiting(group, ended);
        };
        let mut cluster = self.cluster.borrow_mut();
        let is_committed = ended.state.is_none_or(|state| cluster.committed.contains(&state));
        match result.map_err(|error| error.code) {
            Ok(_) => cluster.require(is_committed, "acknowledged, and not committed"),
            Err(code::IN_DOUBT) => {}
            Err(code) => {
                cluster
                    .require(code != code::FULL || ended.written > PAGES_MAX, "refused for another's size");
                if ended.written > 0 {
                    self.failed.extend(ended.state);
                }
            }
        }
        Step::Idle
    }
}

/// Returns the faults that have happened, or the first violation.
fn simulate(seed: u64) -> Result<BTreeSet<&'static str>, &'static str> {
    let pages = Pages::from([(1, image(0))]);
    let now = Instant::now();
    let states = [(0, (0, pages.clone()))].into();
    let committed = [0].into();
    let cluster =
        Rc::new(RefCell::new(Cluster { random: seed, pages, states, committed, ..Cluster::default() }));
    let mut world = World {
        cluster: Rc::clone(&cluster),
        now,
        queues: [Queue::new(now), Queue::new(now)],
        threads: (0..THREADS).map(|_| Step::Idle).collect(),
        failed: BTreeSet::new(),
    };
    for step in 0..20_000 {
        cluster.borrow_mut().has_faults = step < 3000;
        world.now += Duration::from_micros(100);
        world.step(world.below(THREADS));
        let mut cluster = cluster.borrow_mut();
        if cluster.fault("lost connection or leader", 500) {
            cluster.holder = None;
        }
        cluster.violation.map_or(Ok(()), Err)?;
        if !cluster.has_faults && world.threads.iter().all(|it| matches!(it, Step::Idle)) {
            assert!(world.queues.iter().all(Queue::is_idle) && cluster.holder.is_none(), "seed {seed}");
            let is_right = cluster.committed.is_disjoint(&world.failed);
            return if is_right { Ok(cluster.seen.clone()) } else { Err("failed, and committed") };
        }
    }
    Err("deadlock")
}

#[test]
fn statements_in_groups_are_serialisable_and_told_the_truth() {
    let seeds = Seeds::named("GROUP", 200);
    let seen: BTreeSet<_> = seeds.try_run(simulate).into_iter().flatten().collect();
    assert!(!seeds.is_full() || seen.len() == 9, "{seen:?}");
}

#[test]
fn the_simulation_finds_each_seeded_bug() {
    for (bug, violation) in [
        (SeededBug::EarlyResult, "acknowledged, and not committed"),
        (SeededBug::ReadsBelowBatch, "torn read"),
        (SeededBug::KeepsCutPages, "wrong pages"),
        (SeededBug::IgnoresFailure, "failed, and committed"),
        (SeededBug::MergesLargeStatement, "refused for another's size"),
        (SeededBug::NoFlush, "deadlock"),
        (SeededBug::EndlessGroup, "long group"),
        (SeededBug::NoStall, "deadlock"),
    ] {
        BUG.set(Some(bug));
        assert!((0..200).any(|seed| simulate(seed) == Err(violation)), "{bug:?}");
    }
}

#[test]
fn the_wait_in_the_queue_is_limited_while_groups_advance() {
    let start = Instant::now();
    let mut queue = Queue::<u8, ()>::new(start);
    queue.handle_arrival(1, start);
    queue.handle_arrival(2, start);
    queue.handle_opened(start + STALL_MAX / 2);
    queue.handle_arrival(3, start + STALL_MAX);
    let orders: Vec<_> = std::iter::from_fn(|| queue.poll_order()).collect();
    assert!(matches!(orders[..], [(1, Order::Open), (2, Order::Alone)]), "{orders:?}");
}
