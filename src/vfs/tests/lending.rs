//! Lent pages: which pages SQLite reads in place.

use super::harness::{Sql, sized};
use crate::base::PageNo;
use crate::pages::{Page, Version, View};
use crate::vfs::lending::Lending;

/// The pages beside the first that are not lent.
pub fn not_lent(version: &Version) -> Vec<PageNo> {
    let stored = (2..=version.n_pages()).map(PageNo).filter(|no| version.scan(*no).unwrap().is_some());
    stored.filter(|no| Lending::default().lend(version, *no).is_none()).collect()
}

#[test]
fn whole_pages_are_lent_whatever_their_size_and_content() {
    for size in [512, 1024, 4096, 32768] {
        let db = sized(size);
        let sql = Sql::open(&db, true);
        sql.run(
            "CREATE TABLE t(a INTEGER PRIMARY KEY, b, c, d); CREATE INDEX i ON t(b, c); \
             CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID; CREATE INDEX v ON w(v)",
        );
        // Lengths around each limit: of the content of a cell, and of overflow pages.
        let rows = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999)";
        let len = format!("CASE i % 5 WHEN 0 THEN i * {size} / 400 ELSE i % 150 END");
        sql.run(&format!(
            "{rows} INSERT OR IGNORE INTO t SELECT (i - 300) * (1 << i % 54), zeroblob({len}), i * 0.7, \
             CASE i % 3 WHEN 0 THEN NULL WHEN 1 THEN -(1 << i % 63) ELSE i % 2 END FROM n"
        ));
        sql.run(&format!("{rows} INSERT INTO w SELECT printf('%d%.*c', i, {len}, 'x'), i FROM n"));
        let version = db.pin(View::Head);
        assert_eq!(not_lent(&version), [], "of {} pages of {size} bytes", version.n_pages());
        sql.run(
            "ALTER TABLE t ADD COLUMN e; DELETE FROM t WHERE a % 3 = 0; UPDATE w SET v = k WHERE v % 7 = 0",
        );
        assert_eq!(not_lent(&db.pin(View::Head)), [], "after changes, {size} bytes");
    }
}

#[test]
fn nothing_is_lent_after_a_commit_that_reserves_bytes() {
    let db = sized(4096);
    Sql::open(&db, true).run("CREATE TABLE t(a)");
    let before = db.pin(View::Head);
    let mut lending = Lending::default();
    assert!(lending.lend(&before, PageNo(2)).is_some());
    let mut first = before.held(PageNo(1)).unwrap().as_slice().to_vec();
    first[20] = 32;
    let mut after = Version::clone(&before);
    after.keep(PageNo(1), Page::from_slice(&first));
    lending.handle_commit(&before);
    assert!(lending.lend(&after, PageNo(2)).is_none());
}
