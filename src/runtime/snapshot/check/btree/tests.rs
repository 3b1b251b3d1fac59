use rusqlite::Connection;
use tempfile::TempDir;

use super::*;
use crate::base::Prng;

/// A database file, written by plain SQLite.
struct File {
    place: TempDir,
    plain: Connection,
    page_size: u32,
}

impl File {
    fn new(page_size: u32, vacuum: u32) -> Self {
        let place = TempDir::new().unwrap();
        let plain = Connection::open(place.path().join("db")).unwrap();
        let settings = format!(
            "PRAGMA page_size={page_size}; PRAGMA auto_vacuum={vacuum}; PRAGMA synchronous=0; PRAGMA secure_delete=0;"
        );
        plain.execute_batch(&settings).unwrap();
        Self { place, plain, page_size }
    }

    fn run(&self, sql: &str) {
        self.plain.execute_batch(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    fn pages(&self) -> Vec<Arc<[u8]>> {
        let bytes = std::fs::read(self.place.path().join("db")).unwrap();
        bytes.chunks(self.page_size as usize).map(Arc::from).collect()
    }

    fn check(&self) -> Checked<usize> {
        check(&self.pages(), self.page_size, &|page| Ok(Arc::clone(page)))
    }

    /// A file with tables and indexes of all kinds, after `count` random statements.
    fn filled(page_size: u32, vacuum: u32, count: u64) -> Self {
        let file = Self::new(page_size, vacuum);
        let mut prng = Prng::new(u64::from(page_size + vacuum));
        file.run(
            "BEGIN; CREATE TABLE t(a INTEGER PRIMARY KEY, b, c); CREATE INDEX i ON t(b, c);
             CREATE TABLE w(k TEXT PRIMARY KEY, v) WITHOUT ROWID; CREATE VIEW v AS SELECT a FROM t;
             CREATE TABLE gone(a); INSERT INTO gone VALUES(zeroblob(20000));",
        );
        for round in 0..count {
            let key = prng.next_u64() % 4000;
            let len = prng.next_u64() % 9;
            let len = if len == 0 { prng.next_u64() % 9000 } else { len * 20 };
            file.run(&match prng.next_u64() % 6 {
                0 | 1 => format!("REPLACE INTO t VALUES({key} - 2000, hex(zeroblob({len})), {round})"),
                2 => format!("REPLACE INTO w VALUES('{key:09}', hex(zeroblob({len})))"),
                3 => format!("INSERT INTO t(b, c) VALUES({key}, zeroblob({len}))"),
                4 => format!("DELETE FROM t WHERE a % 97 = {key} % 97"),
                _ => format!("UPDATE t SET b = substr(b, 1, {len}) WHERE a BETWEEN {key} AND {key} + 50"),
            });
        }
        file.run("DROP TABLE gone; COMMIT;");
        file
    }
}

#[test]
fn whatever_sqlite_has_written_is_sound() {
    for page_size in [512, 4096, 65536] {
        for vacuum in 0..3 {
            let file = File::filled(page_size, vacuum, 400);
            assert_eq!(file.check(), Ok(0), "{page_size} {vacuum}");
            file.run("DELETE FROM t; DELETE FROM w WHERE k < '000002000'; PRAGMA incremental_vacuum(3);");
            assert_eq!(file.check(), Ok(0), "{page_size} {vacuum}");
        }
    }
}

#[test]
fn what_sqlite_complains_of_without_any_damage_is_sound() {
    let file = File::new(4096, 0);
    file.run(
        "CREATE TABLE t(a); INSERT INTO t VALUES(1); ALTER TABLE t ADD COLUMN e VARCHAR(3) DEFAULT TRUE;
         CREATE TABLE u(a CHECK(a > 0)); PRAGMA ignore_check_constraints=1; INSERT INTO u VALUES(0);
         CREATE TABLE later(a); PRAGMA writable_schema=1;
         UPDATE sqlite_schema SET sql='CREATE TABLE later(a) OF_ANOTHER_RELEASE' WHERE name='later';",
    );
    assert_eq!(file.check(), Ok(0));
}

#[test]
fn pages_of_a_table_that_was_deleted_from_the_schema_are_no_damage() {
    let file = File::new(4096, 0);
    file.run(
        "CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(5000));
         PRAGMA writable_schema=1; DELETE FROM sqlite_schema;",
    );
    assert_eq!(file.check(), Ok(2));
}

#[test]
fn a_wrong_root_page_in_the_schema_is_told_apart_from_damaged_pages() {
    let read = |page: &Arc<[u8]>| Ok(Arc::clone(page));
    for root in [-1, 1, 3, 4, 99] {
        let file = File::new(4096, 0);
        file.run("CREATE TABLE t(a); CREATE TABLE u(a); CREATE TABLE gone(a); DROP TABLE gone");
        let mut pages = file.pages();
        pages[1] = vec![0; 4096].into();
        assert!(check(&pages, 4096, &read).is_err() && !has_wrong_root(&pages, 4096, &read));
        file.run(&format!(
            "PRAGMA writable_schema=1; UPDATE sqlite_schema SET rootpage={root} WHERE name='t'"
        ));
        assert!(file.check().is_err() && has_wrong_root(&file.pages(), 4096, &read), "{root}");
    }
}

/// The first error of the structure that SQLite's own check reports.
fn found_by_sqlite(file: &[u8], place: &std::path::Path) -> Option<String> {
    std::fs::write(place, file).unwrap();
    let plain = Connection::open(place).unwrap();
    let line = plain.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0));
    let line = line.unwrap_or_else(|error| error.to_string());
    // Newer releases also compare the keys of a table without rowids, once its structure has passed. That needs the
    // schema's collations, which our check does without.
    (line != "ok" && !line.starts_with("row not in PRIMARY KEY order")).then_some(line)
}

/// A random number of the machine's width.
fn any(prng: &mut Prng) -> usize {
    usize::try_from(prng.next_u64() & usize::MAX as u64).unwrap()
}

#[test]
fn damage_that_sqlite_finds_is_found() {
    let place = TempDir::new().unwrap();
    let copy = place.path().join("copy");
    for vacuum in [0, 1] {
        let file = File::filled(1024, vacuum, 150);
        let mut prng = Prng::for_test(7);
        let mut by_sqlite = 0;
        let sound = file.pages();
        for round in 0..1000 {
            if round >= 300 && by_sqlite > 30 {
                break;
            }
            let no = any(&mut prng) % (sound.len() - 1) + 1;
            // Half of the changes hit the bytes with the page's structure.
            let most = if prng.next_u64().is_multiple_of(2) { 24 } else { 1024 };
            let at = any(&mut prng) % most;
            let mut page = sound[no].to_vec();
            page[at] ^= 1 << (prng.next_u64() % 8);
            let mut damaged = sound.clone();
            damaged[no] = Arc::from(page);
            if let Some(line) = found_by_sqlite(&damaged.concat(), &copy) {
                by_sqlite += 1;
                check(&damaged, 1024, &|page| Ok(Arc::clone(page)))
                    .expect_err(&format!("page {}, byte {at}: {line}", no + 1));
            }
        }
        assert!(by_sqlite > 30, "{by_sqlite}");
    }
}

/// The file with another page size.
fn repacked(pages: &[Arc<[u8]>], from: u32, to: u32) -> Checked<Vec<u8>> {
    let read = |no: u32| Ok(Arc::clone(&pages[no as usize - 1]));
    let mut file = Vec::new();
    let pages = Pages { count: u32::try_from(pages.len()).unwrap(), size: from, read: &read };
    dqlite_formats::btree::repack(pages, to, &mut |no, image| {
        let end = no as usize * image.len();
        file.resize(file.len().max(end), 0);
        file[end - image.len()..end].copy_from_slice(image);
        Ok(())
    })?;
    Ok(file)
}

/// Repacks the file, and has SQLite check the copy and compare the rows of a query. Returns the copy.
fn assert_repacks(file: &File, to: u32, query: &str) -> Connection {
    let copy = file.place.path().join("copy");
    let bytes = repacked(&file.pages(), file.page_size, to).unwrap();
    let pages: Vec<Arc<[u8]>> = bytes.chunks(to as usize).map(Arc::from).collect();
    assert_eq!(check(&pages, to, &|page| Ok(Arc::clone(page))), Ok(0));
    std::fs::write(&copy, bytes).unwrap();
    let copy = Connection::open(copy).unwrap();
    let text = |db: &Connection, sql| db.query_row(sql, [], |row| row.get::<_, Option<String>>(0)).unwrap();
    assert_eq!(text(&copy, "PRAGMA integrity_check").unwrap(), "ok", "{} to {to}", file.page_size);
    assert!(text(&copy, query) == text(&file.plain, query), "{} to {to}", file.page_size);
    copy
}

#[test]
fn a_copy_with_another_page_size_has_the_same_rows_and_takes_writes() {
    let rows = "SELECT group_concat(x) FROM (SELECT a || quote(b) || quote(c) x FROM t UNION ALL SELECT k || v FROM w
                UNION ALL SELECT auto_vacuum FROM pragma_auto_vacuum)";
    for (from, vacuum) in [(512, 0), (1024, 1), (4096, 2), (65536, 1)] {
        let file = File::filled(from, vacuum, 400);
        file.run(
            "INSERT INTO t(a) VALUES(-9223372036854775808), (9223372036854775807), (1 << 56), ((1 << 56) - 1);
             CREATE TABLE tiny(a PRIMARY KEY) WITHOUT ROWID; INSERT INTO tiny VALUES(0), (1), ('');",
        );
        for to in [512, 4096, 65536] {
            let copy = assert_repacks(&file, to, rows);
            let writes = "PRAGMA synchronous=0; CREATE TABLE n AS SELECT * FROM t; DELETE FROM t WHERE a % 2; DROP TABLE w;
                          DELETE FROM tiny WHERE a = 1; PRAGMA incremental_vacuum";
            copy.execute_batch(writes).unwrap();
            assert_eq!(copy.query_row("PRAGMA integrity_check", [], |row| row.get(0)), Ok("ok".to_owned()));
        }
    }
}

#[test]
fn a_schema_of_any_size_is_copied() {
    for vacuum in [0, 1] {
        let file = File::new(1024, vacuum);
        file.run("PRAGMA user_version=1");
        // With more roots than one page of the pointer map covers, and each fill of page 1 on the way.
        for number in 0..120 {
            assert_repacks(&file, 512, "SELECT group_concat(sql) FROM sqlite_schema");
            file.run(&format!("CREATE TABLE t{number}(a); CREATE VIEW v{number} AS SELECT 1"));
        }
    }
}

#[test]
fn a_damaged_database_is_copied_only_if_it_passes_the_check() {
    let sound = File::filled(1024, 0, 60).pages();
    let mut prng = Prng::for_test(3);
    let mut refused = 0;
    for _ in 0..300 {
        let mut damaged = sound.clone();
        let mut next = || any(&mut prng);
        let no = next() % sound.len();
        let at = next() % 1024 / (1 + next() % 2 * 40);
        let mut page = sound[no].to_vec();
        page[at] ^= 1 << (next() % 8);
        damaged[no] = Arc::from(page);
        if check(&damaged, 1024, &|page| Ok(Arc::clone(page))).is_err() {
            refused += 1;
            repacked(&damaged, 1024, 4096).unwrap_err();
        }
    }
    assert!(refused > 20, "{refused}");
}
