//! Clients that run SQLite themselves: what is kept for them between requests, and the outcome of their commits.

use super::*;
use crate::base::limits;
use crate::codec::client::pages::{Access, COMMIT_LOST, Leadership, PageSet, PagesRequest, RELEASE_BODY};
use crate::node::clients::pages::PagesAccess;
use crate::node::clients::reader_limits::ReaderLimits;
use crate::pages::{MemoryFile, PageStore, Pinned, Version, evicting, page1};

const PAGES: u32 = 100;

/// Another client's transaction, which writes every page.
fn write_all(database: &Database) {
    let who = WriterId(99);
    let pinned = database.pin(View::Head);
    let mut first = pinned.held(PageNo(1)).unwrap().as_slice().to_vec();
    first[200] += 1;
    let page = |no| (PageNo(no), Page::from_slice(&[first[200]; PAGE as usize]));
    let pages = (2..=PAGES).map(page).chain([(PageNo(1), Page::from_slice(&first))]).collect();
    database.reserve(who, &pinned).unwrap();
    let seq = database.publish(who, pinned, Changes::new(pages, PAGES)).seq();
    database.release(who);
    database.commit_to(seq);
}

/// The second spill frees what the first one has replaced.
fn spill(store: &Arc<PageStore>) {
    store.spill().and_then(|_| store.spill()).unwrap();
}

impl World {
    fn serving_pages(reader_bytes: u64) -> Self {
        Self::with_settings(|settings| {
            settings.pages = PagesAccess::Write;
            settings.readers = ReaderLimits { age: limits::READER_AGE_MAX, bytes: reader_bytes };
        })
    }

    /// A program opens a database of its own, which is filled, and begins to read it. Returns its pin, and the answer.
    fn begin_program(&mut self, conn: ConnectionId, releases: bool) -> (Pinned, PageSet) {
        self.connect(conn);
        self.send(conn, &Request::Open { filename: conn.0.to_string().as_bytes(), flags: 0, vfs: b"" });
        assert_eq!(self.answers(conn), ["db 0"]);
        let database = Arc::clone(&self.databases[&conn]);
        write_all(&database);
        let access = Access::Read;
        let wait = Duration::ZERO;
        let begin = PagesRequest::Begin {
            access,
            known: None,
            wait,
            images_max: 0,
            releases,
            deltas: false,
            witness: None,
        };
        self.send(conn, &Request::Pages { body: &begin.encode() });
        let place = database.register_pin(WriterId(conn.0));
        let version = database.pin(View::Committed);
        place.pin().set(&version);
        place.pin().keep(Some(version));
        let reply = Some(Reply::Pages {
            set: Box::new(PageSet { page_size: 512, ..PageSet::default() }),
            images: Vec::new(),
        });
        self.end_job(Outcome { reply, ..Outcome::default() });
        (place, PageSet::decode(&self.take(conn, usize::MAX)[8..]).unwrap().0)
    }

    fn idle_for(&mut self, seconds: u64) {
        (0..seconds / 5).for_each(|_| self.pass(Duration::from_secs(5)));
    }
}

fn kept(place: &Pinned) -> Option<Arc<Version>> {
    place.pin().kept()
}

#[test]
fn a_program_that_has_ended_its_transaction_holds_nothing_and_gets_no_answer() {
    let mut world = World::serving_pages(u64::MAX);
    let (place, _) = world.begin_program(A, true);
    let version = Arc::downgrade(&kept(&place).unwrap());
    write_all(&world.databases[&A]);
    world.send(A, &Request::Pages { body: &RELEASE_BODY });
    assert!(version.upgrade().is_none() && world.databases[&A].pins().is_empty());
    // Nor does a client that has no database.
    world.connect(B);
    world.send(B, &Request::Pages { body: &RELEASE_BODY });
    assert!(world.answers(A).is_empty() && world.answers(B).is_empty() && world.jobs.is_empty());
}

#[test]
fn the_version_of_the_holder_of_the_write_lock_is_not_released() {
    let mut world = World::serving_pages(0);
    let (place, _) = world.begin_program(A, false);
    world.databases[&A].reserve(WriterId(A.0), &kept(&place).unwrap()).unwrap();
    world.send(A, &Request::Pages { body: &RELEASE_BODY });
    assert!(kept(&place).is_some());
}

#[test]
fn a_program_keeps_neither_memory_nor_slots_while_nobody_changes_its_database() {
    for releases in [false, true] {
        let mut world = World::serving_pages(u64::MAX);
        let other = Database::new(b"other", PAGE, 3_040_001);
        let store = evicting(&other);
        world.core.set_page_store(Arc::clone(&store));
        write_all(&other);
        spill(&store);
        let (place, _) = world.begin_program(A, releases);
        for _ in 0..2 {
            write_all(&other);
            spill(&store);
        }
        let database = Arc::clone(&world.databases[&A]);
        let cost = || place.pin().cost(&database.pin(View::Committed), u64::MAX);
        assert!(cost().memory > 0 && cost().file > 0, "{:?}", cost());
        world.idle_for(5);
        assert_eq!(cost(), Default::default());
        world.idle_for(100);
        assert!(kept(&place).is_some(), "it may be within a transaction");
    }
}

#[test]
fn silent_programs_that_release_nothing_share_one_limit_over_all_databases() {
    let mut world = World::serving_pages(u64::from(PAGES * PAGE) * 3 / 2);
    let places = [(A, false), (B, false), (C, true)].map(|(conn, releases)| {
        let (place, _) = world.begin_program(conn, releases);
        write_all(&world.databases[&conn]);
        world.idle_for(5);
        place
    });
    let are_kept = || places.each_ref().map(|place| kept(place).is_some());
    world.idle_for(40);
    assert_eq!(are_kept(), [true; 3], "too early");
    world.idle_for(30);
    assert_eq!(are_kept(), [false, true, true], "the oldest goes; the last one is within a transaction");
    assert!(world.jobs.is_empty() && world.answers(A).is_empty());
}

#[test]
fn a_silent_program_that_releases_nothing_keeps_few_slots_of_other_databases_and_none_of_a_full_disk() {
    for (pages, is_full, is_kept) in [(10, false, true), (10, true, false), (4 * PAGES, false, false)] {
        let mut world = World::serving_pages(u64::MAX);
        let store = Arc::new(MemoryFile::default().store(8 * PAGES as usize));
        world.core.set_page_store(Arc::clone(&store));
        let (place, _) = world.begin_program(A, false);
        let [_beyond_budget, deleted] = [8 * PAGES, pages].map(|n_pages| {
            let pages = (1..=n_pages).map(|no| (PageNo(no), page1::base(PAGE, 1)));
            let other = Database::from_snapshot(b"other", PAGE, pages, n_pages).unwrap();
            store.attach(&other);
            other
        });
        spill(&store);
        world.idle_for(5);
        write_all(&world.databases[&A]);
        drop(deleted);
        spill(&store);
        if is_full {
            world.databases[&A].set_writable(Err(CommitDenied::Full));
        }
        world.idle_for(70);
        assert_eq!(kept(&place).is_some(), is_kept, "{pages} pages, {is_full}");
    }
}

#[test]
fn a_commit_that_was_made_on_another_log_is_not_called_lost() {
    let mut world = World::serving_pages(u64::MAX);
    let (_place, PageSet { applied, leader, .. }) = world.begin_program(A, true);
    let Leadership { term, run } = leader;
    for (entry, leader, is_lost) in [
        (applied, None, true),
        (applied, Some(leader), true),
        (applied + 1, None, false),
        (applied, Some(Leadership { term, run: !run }), false),
        (applied, Some(Leadership { term: term + 1, run }), false),
        (applied, Some(Leadership { term: term - 1, run: !run }), false),
    ] {
        world.send(
            A,
            &Request::Pages { body: &PagesRequest::Outcome { id: [1; 16], entry, leader }.encode() },
        );
        world.end_job(Outcome { reply: Some(Reply::Failure(COMMIT_LOST)), ..Outcome::default() });
        let expected = match is_lost {
            true => "failure 4 this commit is lost",
            false => {
                "failure 1 the outcome of this commit is not known here: the cluster was recovered or restored since"
            }
        };
        assert_eq!(world.answers(A), [expected], "{entry} {leader:?}");
    }
}

#[test]
fn a_pause_of_the_writers_refuses_a_begin_but_no_upgrade() {
    let mut world = World::serving_pages(u64::MAX);
    world.open(A);
    world.fill_log();
    // A snapshot needs the disk space.
    world.measure(1 << 20);
    for (access, answers) in [(Access::Write { provisional: false }, 1), (Access::Upgrade, 0)] {
        let wait = Duration::from_millis(50);
        let begin = PagesRequest::Begin {
            access,
            known: None,
            wait,
            images_max: 0,
            releases: true,
            deltas: false,
            witness: None,
        };
        world.send(A, &Request::Pages { body: &begin.encode() });
        world.pass(2 * wait);
        assert_eq!((world.jobs.len(), world.answers(A).len()), (0, answers), "{access:?}");
    }
    world.core.handle_snapshot(Ok(()), world.now);
    world.collect();
    world.measure(1 << 30);
    assert_eq!(world.jobs.len(), 1);
}

#[test]
fn the_attempts_of_a_program_count_as_one_wait_for_the_lock() {
    // A long pause begins a new wait, and an attempt without a time to wait begins none.
    for (wait_ms, pause_ms, expected_ms) in [(50, 100, 450), (50, 1100, 0), (0, 100, 0)] {
        let mut world = World::serving_pages(u64::MAX);
        world.open(A);
        world.open(B);
        world.exec(A, "BEGIN IMMEDIATE");
        world.run_write(true);
        world.answers(A);

        let access = Access::Write { provisional: false };
        let wait = Duration::from_millis(wait_ms);
        let begin = PagesRequest::Begin {
            access,
            known: None,
            wait,
            images_max: 0,
            releases: true,
            deltas: false,
            witness: None,
        };
        for _ in 0..3 {
            world.send(B, &Request::Pages { body: &begin.encode() });
            world.pass(wait);
            assert_eq!(world.answers(B), ["failure 5 database is locked"]);
            world.pass(Duration::from_millis(pause_ms));
        }

        world.exec(A, "COMMIT");
        world.run_write(false);
        world.send(B, &Request::Pages { body: &begin.encode() });
        assert_eq!(world.jobs.len(), 1);
        assert_eq!(world.core.stats().writers_waited.longest(), Duration::from_millis(expected_ms));
    }
}
