//! A seeded simulation of the pages that workers keep between their turns.
//!
//! Each write gives a page an image that no other has had. A kept page must equal the one that the group
//! would have sent. Groups alternate between sessions, so each session skips versions that workers know.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use dqlite_seeds::Seeds;

use super::{BUG, Batch, ChooseId, Cluster, Pages, SeededBug, Transaction, Version, VfsError, code};
use crate::group_commit::{Changes, KeptPages, has_bug};
use crate::pages::cache::Cache;
use crate::pages::change_log::{Cause, ChangeLog};
use crate::session::Leadership;

const PAGES: u32 = 10;
const STALE: &str = "a worker has read a stale page";

/// A version on the leader. Pages without an image are zeros.
#[derive(Clone, Default)]
struct State {
    number: u64,
    n_pages: u32,
    images: Pages,
    /// What its commit has written or added.
    changed: Vec<u32>,
}

#[derive(Default)]
struct Leader {
    chance: Cluster,
    leadership: Leadership,
    states: Vec<State>,
    last_number: u64,
    /// No changes are listed since a version before this one.
    lists_from: u64,
}

impl Leader {
    fn head(&self) -> &State {
        self.states.last().unwrap()
    }

    fn version(&self) -> Version {
        let (instance, term, run) = self.leadership;
        let head = self.head();
        Version::from_words([instance, head.number, 0, 0, 1, 0, term, run, head.n_pages.into(), 512]).unwrap()
    }

    fn some_page(&mut self, n_pages: u32) -> u32 {
        1 + u32::try_from(self.chance.below(n_pages as usize)).unwrap()
    }

    fn some_changes(&mut self, n_pages: u32) -> (u32, Pages) {
        let n_pages =
            if self.chance.happens("the size changes", 10) { self.some_page(PAGES) } else { n_pages };
        (n_pages, [1, self.some_page(n_pages)].map(|page| (page, Box::from(self.chance.new_id()))).into())
    }

    fn commit(&mut self, n_pages: u32, pages: Pages) {
        let changed = pages.keys().copied().chain(self.head().n_pages + 1..=n_pages).collect();
        let mut images = self.head().images.clone();
        images.retain(|page, _| *page <= n_pages);
        images.extend(pages);
        self.last_number += 1;
        self.states.push(State { number: self.last_number, n_pages, images, changed });
    }

    fn discard(&mut self) {
        let count = 1 + self.chance.below(3);
        self.states.truncate(self.states.len().saturating_sub(count).max(1));
        self.lists_from = self.last_number + 1;
    }

    fn changed_since(&self, known: Option<Version>) -> Option<Vec<u32>> {
        let number = known.filter(|known| known.id.instance == self.leadership.0)?.id.number;
        let later = self.states.iter().filter(|state| state.number > number);
        (number >= self.lists_from || number == self.head().number)
            .then(|| later.flat_map(|state| state.changed.clone()).collect())
    }

    fn act_between_groups(&mut self) {
        if self.chance.happens("provisional versions are discarded", 6) {
            self.discard();
        }
        if self.chance.happens("a restore", 40) {
            let at = self.chance.below(self.states.len());
            self.last_number += 1;
            self.lists_from = self.last_number;
            self.states = vec![State { number: self.last_number, ..self.states.swap_remove(at) }];
        }
        if self.chance.happens("a new leader uses the same numbers", 25) {
            self.discard();
            self.leadership = (self.leadership.0 + 1, self.leadership.1 + 1, self.leadership.2 + 1);
            self.last_number = self.head().number;
            self.lists_from = self.last_number;
        }
        while self.chance.happens("another client writes", 3) {
            let (n_pages, pages) = self.some_changes(self.head().n_pages);
            self.commit(n_pages, pages);
        }
    }
}

struct Session {
    leader: Rc<RefCell<Leader>>,
    images: Pages,
    log: ChangeLog,
}

impl Session {
    fn begin(shared: &Rc<RefCell<Leader>>, mut log: ChangeLog) -> Self {
        let leader = shared.borrow();
        match leader.changed_since(log.version()) {
            Some(changed) => log.advance(leader.version(), Cause::Begin, changed.into_iter()),
            None => log = ChangeLog::new(Some(leader.version())),
        }
        Self { leader: Rc::clone(shared), images: leader.head().images.clone(), log }
    }
}

impl Transaction for Session {
    fn is_open(&self) -> bool {
        self.log.version().is_some()
    }

    fn read(&mut self, page: u32) -> Result<&[u8], VfsError> {
        Ok(self.images.get(&page).map_or(&[0; 16][..], |image| &**image))
    }

    fn has(&mut self, _page: u32) -> bool {
        true
    }

    fn write(
        &mut self,
        n_pages: u32,
        pages: Pages,
        _: bool,
        _: ChooseId<'_>,
    ) -> Result<Option<Version>, VfsError> {
        let mut leader = self.leader.borrow_mut();
        let is_refused = leader.chance.happens("a commit is refused", 12);
        if !is_refused {
            leader.commit(n_pages, pages.clone());
        }
        if is_refused || leader.chance.happens("the answer to a commit is lost", 20) {
            self.log = ChangeLog::new(None);
            return Err(VfsError::new(code::IOERR, "the commit has failed"));
        }
        let cause =
            if has_bug(SeededBug::KeepsPagesOfDiscardedVersion) { Cause::Begin } else { Cause::Commit };
        self.log.advance(leader.version(), cause, pages.into_keys());
        self.images = leader.head().images.clone();
        Ok(self.log.version())
    }

    fn unlock(&mut self) -> Result<(), VfsError> {
        Ok(())
    }
}

fn take_turn(
    leader: &RefCell<Leader>,
    batch: &mut Batch<Session>,
    kept: &mut KeptPages,
) -> Result<(), &'static str> {
    let happens = |what, one_in| leader.borrow_mut().chance.happens(what, one_in);
    let leadership = leader.borrow().leadership;
    let changes =
        Changes::new(&batch.transaction().log, leadership, kept.number_in(leadership), batch.pending());
    kept.begin_turn(leadership, changes.filter(|_| !happens("the node reports no changes", 50)));
    let mut received = Pages::new();
    for _ in 0..5 {
        if happens("a flush", 20) {
            batch.flush();
        }
        let page = leader.borrow_mut().some_page(batch.n_pages());
        let Ok(image) = batch.page(page) else { break };
        match kept.get(page) {
            Some(own) if own != image => return Err(STALE),
            Some(_) => leader.borrow_mut().chance.seen.extend(["a kept page is read"]),
            None => received.extend([(page, image.into())]),
        }
    }
    let changes = leader.borrow_mut().some_changes(batch.n_pages());
    batch.add((!happens("a rollback", 5)).then_some(changes));
    kept.keep(received);
    kept.end_turn();
    Ok(())
}

/// Returns what has happened, or the first violation.
fn simulate(seed: u64) -> Result<BTreeSet<&'static str>, &'static str> {
    let leader = Rc::new(RefCell::new(Leader {
        chance: Cluster { random: seed, ..Cluster::default() },
        states: vec![State { n_pages: PAGES, ..State::default() }],
        ..Leader::default()
    }));
    let below = |bound| leader.borrow_mut().chance.below(bound);
    let mut workers = [64, 1000, 1000].map(|bytes| KeptPages::new(Cache::new(bytes)));
    let mut logs = [None; 2].map(ChangeLog::new);
    for _ in 0..60 {
        leader.borrow_mut().act_between_groups();
        if leader.borrow_mut().chance.happens("the node's process restarts", 40) {
            logs = [None; 2].map(ChangeLog::new);
        }
        let log = &mut logs[below(2)];
        let session = Session::begin(&leader, std::mem::replace(log, ChangeLog::new(None)));
        let mut batch = Batch::new(session, leader.borrow().head().n_pages);
        take_turn(&leader, &mut batch, &mut workers[below(3)])?;
        while batch.takes_more() && below(2) == 0 {
            take_turn(&leader, &mut batch, &mut workers[below(3)])?;
        }
        batch.finish(|session, _| *log = session.log);
    }
    Ok(leader.take().chance.seen)
}

const SEEDS: u64 = 500;

#[test]
fn workers_read_no_stale_page_through_every_failure() {
    let seeds = Seeds::new(SEEDS);
    let seen: BTreeSet<_> = seeds.try_run(simulate).into_iter().flatten().collect();
    assert!(!seeds.is_full() || seen.len() == 12, "{seen:?}");
}

#[test]
fn the_simulation_of_kept_pages_finds_each_seeded_bug() {
    for bug in [
        SeededBug::KeepsPendingPages,
        SeededBug::KeepsPagesWithoutProof,
        SeededBug::KeepsPagesOfOtherLeader,
        SeededBug::KeepsPagesOfDiscardedVersion,
    ] {
        BUG.set(Some(bug));
        assert!((0..SEEDS).any(|seed| simulate(seed) == Err(STALE)), "{bug:?}");
    }
}
