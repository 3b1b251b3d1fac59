//! Readers of old versions, and the memory that they keep.

use super::*;
use crate::base::limits;
use crate::codec::client::failure;
use crate::node::clients::reader_limits::ReaderLimits;
use crate::pages::{Pinned, Version, evicting};

/// Another client's transaction.
fn write(database: &Database, pages: BTreeMap<PageNo, Page>) {
    let who = WriterId(99);
    let pinned = database.pin(View::Head);
    database.reserve(who, &pinned).unwrap();
    let seq = database.publish(who, pinned, Changes::new(pages, PAGES)).seq();
    database.release(who);
    database.commit_to(seq);
}

/// One that writes every page.
fn write_all(database: &Database, round: u8) {
    let mut first = database.pin(View::Head).held(PageNo(1)).unwrap().as_slice().to_vec();
    first[200] = first[200].wrapping_add(1);
    // Not zeros: all pages of zeros share memory.
    let page = |no| (PageNo(no), Page::from_slice(&[round + 1; PAGE as usize]));
    let pages = (2..=PAGES).map(page).chain([(PageNo(1), Page::from_slice(&first))]);
    write(database, pages.collect());
}

/// State that an SQL thread's connection would hold for a reader.
struct Reading {
    place: Pinned,
    database: Arc<Database>,
    version: Arc<Version>,
}

impl Reading {
    fn end(self) -> std::sync::Weak<Version> {
        self.database.unregister_pin(&self.place);
        Arc::downgrade(&self.version)
    }
}

/// A dump sends them in parts of 64.
const PAGES: u32 = 300;

impl World {
    fn with_limits(bytes: u64) -> Self {
        let mut world = Self::with_settings(|settings| {
            settings.readers = ReaderLimits { age: limits::READER_AGE_MAX, bytes }
        });
        world.open(A);
        world.replace_pages(0);
        world
    }

    /// Other clients write every page anew, `rounds` times and once more.
    fn replace_pages(&mut self, rounds: u8) {
        (0..=rounds).for_each(|round| write_all(&self.databases[&A], round));
    }

    fn pin(&self, conn: ConnectionId) -> Reading {
        let database = Arc::clone(&self.databases[&conn]);
        let place = database.register_pin(WriterId(conn.0));
        let version = database.pin(View::Committed);
        place.pin().set(&version);
        Reading { place, database, version }
    }

    fn wait_until_old(&mut self) {
        for _ in 0..14 {
            self.pass(Duration::from_secs(5));
        }
    }

    /// The internal rollback of a reader that is being interrupted.
    fn roll_back_reader(
        &mut self,
        conn: ConnectionId,
        reading: Reading,
        in_transaction: bool,
    ) -> Option<LostTransaction> {
        let freed = reading.end();
        assert!(freed.upgrade().is_none(), "the old version is still in memory");
        self.end_rollback(conn, in_transaction)
    }

    fn select(&mut self, conn: ConnectionId) {
        self.exec(conn, "SELECT 1");
    }
}

const STOPPED: &str = "failure 9 interrupted: this statement kept too many replaced pages for too long";
const ROLLED_BACK: &str = "failure 9 interrupted: this connection's transaction kept too many replaced pages for \
                           too long";

#[test]
fn a_statement_that_reads_an_old_version_for_long_is_interrupted_and_its_pages_are_freed() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.select(A);
    let reading = world.pin(A);
    world.replace_pages(3);
    world.pass(Duration::from_secs(55));
    assert_eq!(world.interrupted, [], "too early");
    world.wait_until_old();
    assert_eq!(world.interrupted, [A], "once");
    let interrupted = Outcome { reply: Some(Reply::Failure(failure::INTERRUPTED)), ..Outcome::default() };
    assert_eq!(world.end_job(interrupted), A);
    assert_eq!(world.answers(A), [STOPPED]);
    world.roll_back_reader(A, reading, false);
    // The read was no part of a transaction, so the next one runs.
    world.select(A);
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    assert_eq!(world.answers(A), ["result 0"]);
    assert_eq!(world.core.stats().readers_stopped, 1);
}

#[test]
fn a_statement_that_begins_to_read_late_is_found_too() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.select(A);
    // It waits for an SQL thread, and no other statement comes.
    world.pass(Duration::from_secs(5));
    let _reading = world.pin(A);
    world.replace_pages(3);
    world.wait_until_old();
    assert_eq!(world.interrupted, [A]);
}

#[test]
fn a_client_that_does_not_take_its_rows_is_stopped_too() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.select(A);
    let reading = world.pin(A);
    let (conn, _) = world.jobs.pop_front().unwrap();
    world.core.handle_sql_ran(conn, Progress::Batch { messages: vec![0; 8], read_seq: None }, world.now);
    world.collect();
    world.replace_pages(0);
    world.wait_until_old();
    assert_eq!(world.interrupted, [], "nothing runs");
    world.roll_back_reader(A, reading, false);
    let mut output = Vec::new();
    while let part = world.core.output(A).to_vec()
        && !part.is_empty()
    {
        world.core.handle_written(A, part.len(), world.now);
        world.collect();
        output.extend(part);
    }
    let text = STOPPED.strip_prefix("failure 9 ").unwrap().as_bytes();
    assert!(output.windows(text.len()).any(|part| part == text), "behind the rows that it may take yet");
}

impl World {
    /// A client requests a dump, and does not read it.
    fn dump_untaken(&mut self, conn: ConnectionId) {
        self.connect(conn);
        self.send(conn, &Request::Dump { filename: b"test" });
        assert!(!self.core.output(conn).is_empty());
    }
}

#[test]
fn a_client_that_does_not_take_its_dump_is_let_go_when_that_keeps_too_much_in_memory() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.dump_untaken(B);
    world.wait_until_old();
    assert_eq!(world.closed, [], "it keeps nothing that others do not have");
    world.replace_pages(3);
    world.pass(Duration::from_secs(5));
    assert_eq!(world.closed, [B]);
    assert_eq!(world.core.stats().readers_stopped, 1);
    let db = world.core.databases.find(b"test").unwrap();
    assert_eq!(world.core.databases.get(db).unwrap().database.pins(), []);
}

#[test]
fn a_dump_lets_go_of_replaced_pages_as_it_sends_them() {
    let mut world = World::with_limits(u64::MAX);
    let version = world.databases[&A].pin(View::Committed);
    let image = |no| Arc::downgrade(&version.held(PageNo(no)).unwrap().shared());
    let images: Vec<_> = (2..=PAGES).map(image).collect();
    drop(version);
    world.dump_untaken(B);
    world.replace_pages(0);
    let kept = || images.iter().filter(|image| image.strong_count() > 0).count();
    assert_eq!(kept(), PAGES as usize - 1);
    world.take(B, 130 * PAGE as usize);
    assert!(kept() <= PAGES as usize - 128, "{} pages", kept());
}

#[test]
fn a_client_that_takes_its_dump_slowly_gets_all_of_it_while_the_rest_costs_little() {
    let mut world = World::with_limits(150 * u64::from(PAGE));
    world.dump_untaken(B);
    world.replace_pages(3);
    world.pass(Duration::from_secs(50));
    // Two parts, so it has been given a third one.
    let first = world.take(B, 130 * PAGE as usize).len();
    world.wait_until_old();
    assert_eq!(world.closed, []);
    let rest = world.take(B, usize::MAX).len();
    assert_eq!((first + rest) / PAGE as usize, PAGES as usize);
    assert_eq!(world.core.stats().readers_stopped, 0);
}

#[test]
fn a_client_that_takes_its_dump_too_slowly_does_not_escape_the_limits_by_taking_some_of_it() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.dump_untaken(B);
    world.replace_pages(3);
    for _ in 0..13 {
        assert!(world.closed.is_empty() && !world.take(B, 10 * PAGE as usize).is_empty());
        world.pass(Duration::from_secs(5));
    }
    assert_eq!(world.closed, [B]);
}

#[test]
fn a_dump_in_parts_sends_replaced_pages_first_and_each_page_once() {
    let mut world = World::with_limits(u64::MAX);
    let version = world.databases[&A].pin(View::Committed);
    let before: Vec<u8> = version.pages().flat_map(|(_, page)| page.unwrap().as_slice().to_vec()).collect();
    let image = |no| Arc::downgrade(&version.held(PageNo(no)).unwrap().shared());
    let images: Vec<_> = (250..=260).map(image).collect();
    drop(version);
    world.dump_parts(B);
    for no in (250..=260).rev() {
        write(&world.databases[&A], [(PageNo(no), Page::from_slice(&[9; PAGE as usize]))].into());
    }
    // The first part, which was there before, and eleven pages of the next one.
    let mut answer = world.take(B, (64 + 12) * PAGE as usize);
    assert!(images.iter().all(|image| image.strong_count() == 0));
    answer.extend(world.take(B, usize::MAX));
    assert_eq!(databases(&answer), ([(b"test".to_vec(), before)].into(), 8));
}

#[test]
fn a_small_database_does_not_wait_for_the_dump_of_a_large_one() {
    let mut world = World::with_limits(u64::MAX);
    let other = ConnectionId(77);
    world.connect(other);
    world.send(other, &Request::Open { filename: b"tiny", flags: 0, vfs: b"" });
    world.answers(other);
    world.exec(other, "UPDATE");
    world.run_write(false);
    world.sync();
    world.dump_parts(B);
    let first = world.take(B, 64);
    assert!(first.windows(4).any(|name| name == b"tiny"), "{first:?}");
}

#[test]
fn a_dump_has_the_pages_that_were_evicted() {
    let mut world = World::with_limits(u64::MAX);
    let database = Arc::clone(&world.databases[&A]);
    let version = database.pin(View::Committed);
    let before: Vec<u8> = version.pages().flat_map(|(_, page)| page.unwrap().as_slice().to_vec()).collect();
    let store = evicting(&database);
    store.spill().unwrap();
    write(&database, [(PageNo(100), version.held(PageNo(100)).unwrap().clone())].into());
    drop(version);
    assert_eq!(database.pin(View::Committed).evicted(PageNo(2), 1000).len(), 98, "up to the page in memory");
    world.dump_parts(B);
    let answer = world.take(B, usize::MAX);
    assert_eq!(databases(&answer), ([(b"test".to_vec(), before)].into(), 8));
}

#[test]
fn with_a_memory_budget_a_dump_that_nobody_reads_is_broken_off() {
    let mut world = World::with_limits(u64::MAX);
    world.core.set_page_store(evicting(&world.databases[&A]));
    world.dump_parts(B);
    world.pass(Duration::from_secs(20));
    world.take(B, 70 * PAGE as usize);
    world.pass(Duration::from_secs(20));
    assert_eq!(world.core.stats().readers_stopped, 0);
    world.pass(Duration::from_secs(20));
    assert!(
        String::from_utf8_lossy(&world.take(B, usize::MAX)).contains("nothing of this dump was read for 30s")
    );
}

#[test]
fn a_client_is_told_why_its_dump_in_parts_breaks_off() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.dump_parts(B);
    world.replace_pages(3);
    world.wait_until_old();
    assert_eq!((world.closed.as_slice(), world.core.stats().readers_stopped), ([].as_slice(), 1));
    let answer = world.take(B, usize::MAX);
    let text = b"interrupted: this dump kept too many replaced pages for too long";
    assert!(answer.windows(text.len()).any(|part| part == text));
    let db = world.core.databases.find(b"test").unwrap();
    assert_eq!(world.core.databases.get(db).unwrap().database.pins(), []);
}

#[test]
fn a_dump_of_a_database_that_was_deleted_meanwhile_has_the_same_limits() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.dump_untaken(B);
    let database = Arc::clone(&world.databases[&A]);
    let who = WriterId(A.0);
    let pinned = database.pin(View::Head);
    database.reserve(who, &pinned).unwrap();
    let deleted = database.publish_delete(who, pinned).seq();
    database.release(who);
    database.commit_to(deleted);
    world.core.handle_gone(A, world.now);
    world.collect();
    world.wait_until_old();
    assert_eq!(world.closed, [A, B], "nobody else has its pages any more");
    assert_eq!(world.core.databases.find(b"test"), None);
}

#[test]
fn who_reads_one_version_again_and_again_has_not_read_it_for_long() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    let database = Arc::clone(&world.databases[&A]);
    let place = database.register_pin(WriterId(A.0));
    for round in 0..=14 {
        world.select(A);
        place.pin().set(&database.pin(View::Committed));
        if round < 14 {
            world.pass(Duration::from_secs(5));
            place.pin().set_seq(None);
            world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
            assert_eq!(world.answers(A), ["result 0"]);
        }
    }
    let _version = database.pin(View::Committed);
    world.replace_pages(3);
    world.pass(Duration::from_secs(5));
    assert_eq!(world.interrupted, [], "it has just begun");
    world.wait_until_old();
    assert_eq!(world.interrupted, [A]);
}

#[test]
fn an_idle_transaction_on_an_old_version_is_rolled_back_and_its_client_is_told() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.exec(A, "BEGIN");
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    let reading = world.pin(A);
    world.answers(A);
    world.replace_pages(0);
    world.wait_until_old();
    let lost = world.roll_back_reader(A, reading, true).unwrap();
    assert!(!lost.reported && world.answers(A).is_empty());
    world.exec(A, "SELECT 1");
    world.refuse(A, &lost);
    assert_eq!(world.answers(A), [ROLLED_BACK]);
}

/// Else the rest of the transaction would not be refused, but committed alone.
#[test]
fn a_stopped_reader_that_waits_to_write_has_not_failed_to_begin_its_transaction() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.exec(A, "BEGIN; SELECT 1");
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    let _reading = world.pin(A);
    world.answers(A);
    world.replace_pages(0);
    for _ in 0..12 {
        world.pass(Duration::from_secs(5));
    }
    world.open(B);
    world.exec(B, "BEGIN IMMEDIATE");
    world.run_write(true);
    world.exec(A, "INSERT INTO t VALUES(1)");
    assert_eq!(world.jobs.len(), 0, "it waits");
    world.pass(Duration::from_secs(5));
    assert_eq!(world.answers(A), [STOPPED]);
    let request = world.jobs.pop_front();
    assert!(matches!(request, Some((A, Some(SqlRequest::Rollback { failed: false, .. })))), "{request:?}");
}

#[test]
fn a_reader_of_an_old_version_is_left_alone_while_that_costs_little() {
    let mut world = World::with_limits(u64::from(PAGES) * u64::from(PAGE));
    world.select(A);
    let reading = world.pin(A);
    // The number of rounds does not matter: the dump keeps one image of each page.
    world.replace_pages(100);
    world.wait_until_old();
    assert_eq!(world.interrupted, []);
    assert_eq!(world.core.stats().readers_stopped, 0);
    let _version = reading.end();
}

#[test]
fn old_readers_keep_a_quarter_of_a_memory_budget_at_most() {
    let mut world = World::with_limits(u64::MAX);
    world.core.set_page_store(evicting(&world.databases[&A]));
    world.select(A);
    let _reading = world.pin(A);
    world.replace_pages(0);
    world.wait_until_old();
    assert_eq!(world.interrupted, [A]);
}

#[test]
fn readers_are_stopped_when_they_keep_more_of_the_page_file_than_all_databases_have() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    let other = Database::new(b"other", PAGE, 3_040_001);
    let store = evicting(&other);
    world.core.set_page_store(Arc::clone(&store));
    world.open(B);
    // The test has written its pages past the node.
    world.core.databases.note_size(crate::engine::DatabaseId(0));
    let write_other = |rounds| {
        for round in 0..rounds {
            write_all(&other, round);
            // The second one sweeps.
            store.spill().and_then(|_| store.spill()).unwrap();
        }
    };
    world.select(A);
    let _first = world.pin(A);
    write_other(9);
    world.wait_until_old();
    assert_eq!(world.interrupted, [], "it keeps only the slots of its own time");
    world.select(B);
    let _second = world.pin(B);
    write_other(3);
    world.pass(Duration::from_secs(5));
    assert_eq!(world.interrupted, [A]);
}

#[test]
fn readers_that_began_first_are_stopped_and_those_after_them_are_not() {
    let mut world = World::with_limits(u64::from(PAGES) * 3 / 2 * u64::from(PAGE));
    world.open(B);
    world.open(C);
    let mut readings = Vec::new();
    for conn in [C, B] {
        world.select(conn);
        readings.push(world.pin(conn));
        world.replace_pages(0);
    }
    world.wait_until_old();
    assert_eq!(world.interrupted, [C], "without it the rest is within the limit");
}

#[test]
fn nobody_wakes_the_node_for_readers_when_there_are_none() {
    let mut world = World::with_limits(20 * u64::from(PAGE));
    world.select(A);
    world.end_job(Outcome { reply: Some(result(0)), ..Outcome::default() });
    world.answers(A);
    world.pass(Duration::from_secs(5));
    let next = world.core.poll_timeout();
    world.core.handle_time(world.now);
    assert_eq!(next, world.core.poll_timeout());
    assert!(next.is_none_or(|next| next.since(world.now) != Duration::from_secs(5)));
}

#[test]
fn readers_have_a_minute_and_64_mib_where_nobody_said_otherwise() {
    let usual = ReaderLimits { age: Duration::from_secs(60), bytes: 64 << 20 };
    assert_eq!(ReaderLimits::default(), usual);
}

#[test]
fn with_a_budget_a_long_statement_does_not_pay_for_the_pages_of_idle_readers() {
    let mut world = World::with_limits(limits::READER_BYTES_MAX);
    // A quarter of it is enough for one reader, not for two.
    let store = crate::pages::MemoryFile::default().store(6 * PAGES as usize);
    world.core.set_page_store(Arc::new(store));
    world.open(B);
    world.select(A);
    let _first = world.pin(A);
    world.replace_pages(0);
    let _second = world.pin(B);
    world.replace_pages(0);
    world.wait_until_old();
    assert_eq!(world.interrupted, []);
    world.select(B);
    world.wait_until_old();
    assert_eq!(world.interrupted, [A]);
}
