//! Damaged pages: SQLite reads pages in place, and sometimes behind the end of a damaged one. Here the
//! damaged page ends at unreadable memory, so that such a read ends the program.

#![expect(unsafe_code, reason = "closes the memory behind a page")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dqlite::base::Prng;
use dqlite::pages::{Database, Page, View, WriterId};
use dqlite::sqlite::{Conn, ConnOptions, SqlError, Step, ValueRef, threads};
use dqlite::vfs::Control;

const PAGE: usize = 4096;

/// How many damaged pages are read.
const SEEDS: u64 = 1000;

/// The seed in use, printed when the program ends.
static SEED: AtomicU64 = AtomicU64::new(0);

extern "C" fn read_too_far(_: libc::c_int) {
    let text = format!("SQLite read behind the end of a page, seed {}\n", SEED.load(Ordering::Relaxed));
    // SAFETY: the text is as long as said; the process ends here.
    unsafe {
        libc::write(2, text.as_ptr().cast(), text.len());
        libc::_exit(1);
    }
}

/// A buffer for a page whose end is the end of a page of the system, and those around it.
struct Edge {
    buffer: Arc<[u8]>,
    /// The next page of the system lies within the first of them, so that no other data needs it.
    _neighbours: Vec<Arc<[u8]>>,
    /// Buffers that move the others by half a step, without which none might end where it should.
    _between: Vec<Vec<u8>>,
}

impl Edge {
    fn find() -> Self {
        let bytes = |buffer: &Arc<[u8]>| -> Range<usize> {
            let range = buffer.as_ptr_range();
            range.start.addr()..range.end.addr()
        };
        let mut buffers = Vec::<Arc<[u8]>>::new();
        let mut between = Vec::new();
        for made in 0..4000 {
            if made % 150 == 0 {
                between.push(vec![0; PAGE + 32]);
            }
            buffers.push(Arc::from([0; PAGE].as_slice()));
            // The last one has another one behind it: no other memory begins in between.
            let found = buffers.windows(3).next_back().is_some_and(|last| {
                let edge = bytes(&last[0]);
                let next = bytes(&last[1]);
                let after = bytes(&last[2]);
                edge.end % PAGE == 0
                    && (edge.end..edge.end + 64).contains(&next.start)
                    && (next.end..next.end + 64).contains(&after.start)
            });
            if found {
                let buffer = buffers.remove(buffers.len() - 3);
                return Self { buffer, _neighbours: buffers, _between: between };
            }
        }
        panic!("no buffer ends with a page of the system");
    }

    /// Opens or closes the memory behind the buffer.
    fn set_behind(&self, access: libc::c_int) {
        let end = self.buffer.as_ptr_range().end.cast_mut();
        // SAFETY: this page of the system holds a neighbour and the allocator's note of its size, which is
        // not read while it and those beside it are in use.
        assert_eq!(unsafe { libc::mprotect(end.cast(), PAGE, access) }, 0);
    }
}

const SCHEMA: &str = "
    CREATE TABLE t(a INTEGER PRIMARY KEY, b, c);
    CREATE INDEX number ON t(b);
    CREATE INDEX text ON t(c);
    CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID;
    CREATE TABLE long(a, b);
    CREATE INDEX longs ON long(b);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
        INSERT INTO t SELECT i, i * 7919 % 1009, printf('%.*c', i % 40, 'x') || i FROM n;
    INSERT INTO w SELECT c, b FROM t;
    INSERT INTO long SELECT a, printf('%.*c', 10 * a, 'y') FROM t WHERE a % 10 = 0";

const QUERIES: &[&str] = &[
    "SELECT sum(a), sum(b), sum(length(c)) FROM t NOT INDEXED",
    "SELECT c FROM t WHERE a IN (1, 77, 300, 512, 599, 600)",
    "SELECT a FROM t WHERE b IN (1, 77, 300, 512, 1000)",
    "SELECT a FROM t WHERE c IN ('xxx3', 'xxxxxx406', 'y', '40')",
    "SELECT count(*) FROM t WHERE c > 'x'",
    "SELECT v FROM w WHERE k IN ('xxx3', 'xxxxxx406', 'y', 3)",
    "SELECT k, v FROM w",
    "SELECT a, b FROM long",
    "SELECT a FROM long WHERE b > 'yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy'",
    "PRAGMA integrity_check(100)",
];

fn open(database: &Arc<Database>) -> Conn {
    let control = Control::new(Arc::clone(database), WriterId(1));
    control.set_view(View::Head);
    Conn::open(&control, &ConnOptions::default()).unwrap()
}

/// Runs statements, and reads all their rows.
fn run(conn: &mut Conn, text: &str) -> Result<usize, SqlError> {
    let mut rest = text.as_bytes();
    let mut bytes = 0;
    while let prepared = conn.prepare(rest, false)?
        && let Some(id) = prepared.id
    {
        let mut step = conn.step(id);
        while step == Ok(Step::Row) {
            for column in 0..conn.column_count(id) {
                bytes += match conn.column(id, column) {
                    Ok(ValueRef::Text(text)) => text.iter().map(|byte| usize::from(*byte > 0)).sum(),
                    _ => 1,
                };
            }
            step = conn.step(id);
        }
        conn.finalize(id);
        step?;
        rest = &rest[prepared.tail..];
    }
    Ok(bytes)
}

/// Damages a page of a b-tree: in its header, in the pointers to its cells, in a cell's length, or in its
/// last bytes.
fn damage(page: &mut [u8], prng: &mut Prng) {
    let mut below = |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap();
    let inner = if page[0] < 8 { 4 } else { 0 };
    let places = 8 + inner;
    let n_cells = usize::from(u16::from_be_bytes([page[3], page[4]])).max(1);
    for _ in 0..=below(3) {
        let place = places + 2 * below(n_cells);
        match below(5) {
            0 => page[below(places + 2 * n_cells)] ^= 1 << below(8),
            1 => page[PAGE - 1 - below(60)] ^= 1 << below(8),
            2 => page[PAGE - 1 - below(60)] = 0xff,
            // A cell that begins where none has room.
            3 => {
                let start = u16::try_from(PAGE - 1 - below(12)).unwrap();
                page[place..place + 2].copy_from_slice(&start.to_be_bytes());
            }
            // A cell whose length is too large.
            _ => {
                let start = usize::from(u16::from_be_bytes([page[place], page[place + 1]])) + inner;
                if let Some(len) = page.get_mut(start..start + 2) {
                    len.copy_from_slice(&[0x80 | u8::try_from(below(8)).unwrap(), 0x7f]);
                }
            }
        }
    }
}

#[test]
fn sqlite_reads_nothing_behind_the_end_of_a_damaged_page() {
    // SAFETY: the function has the right form, and does nothing but end the process.
    unsafe { libc::signal(libc::SIGSEGV, read_too_far as *const () as libc::sighandler_t) };
    threads::initialise(threads::Setting::Auto).unwrap();
    let database = Database::new(b"test", u32::try_from(PAGE).unwrap(), threads::library_version());
    let mut conn = open(&database);
    run(&mut conn, SCHEMA).unwrap();
    for query in QUERIES {
        assert!(run(&mut conn, query).unwrap() > 0, "{query}");
    }
    database.commit_to(database.pin(View::Head).seq());
    let whole = database.pin(View::Committed);
    let of_trees: Vec<_> = whole
        .pages()
        .skip(1)
        .filter_map(|(no, page)| Some((no, page?)))
        .filter(|(_, page)| [2, 5, 10, 13].contains(&page.as_slice()[0]))
        .collect();
    let mut edge = Edge::find();
    let mut errors = 0;
    for seed in 0..SEEDS {
        SEED.store(seed, Ordering::Relaxed);
        let mut prng = Prng::new(seed);
        let (no, page) = of_trees[usize::try_from(prng.below(of_trees.len() as u64)).unwrap()];
        let damaged = Arc::get_mut(&mut edge.buffer).unwrap();
        damaged.copy_from_slice(page.as_slice());
        damage(damaged, &mut prng);
        database.apply_pages(vec![(no, Page::from(Arc::clone(&edge.buffer)))]).unwrap();
        edge.set_behind(libc::PROT_NONE);
        errors += QUERIES.iter().filter(|query| run(&mut conn, query).is_err()).count();
        edge.set_behind(libc::PROT_READ | libc::PROT_WRITE);
        database.apply_pages(vec![(no, page.clone())]).unwrap();
    }
    assert!(errors > 100, "{errors} errors");
}
