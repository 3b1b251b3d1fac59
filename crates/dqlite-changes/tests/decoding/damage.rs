//! Damaged pages give an error or rows, never a panic or a loop.

use std::fs;
use std::path::Path;

use dqlite_changes::{Decoder, Error, FileImage};
use dqlite_seeds::Seeds;

use crate::followed::Followed;
use crate::fuzz::{differing_pages, two_states};

const PAGE: usize = 512;

/// Two states with interior pages, overflow chains and both kinds of tables, as the fuzz target takes them.
fn sample() -> Vec<u8> {
    let mut followed = Followed::new("PRAGMA page_size = 512", &[]);
    followed.run(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, a); CREATE TABLE w(k TEXT PRIMARY KEY, a) WITHOUT ROWID;
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40)
         INSERT INTO t SELECT i, printf('%.*c', CASE i % 16 WHEN 0 THEN 1200 ELSE 30 END, 'x') FROM n;
         INSERT INTO w SELECT * FROM t",
    );
    let mut before = followed.image.clone();
    followed.run("DELETE FROM t WHERE id BETWEEN 10 AND 20; UPDATE w SET a = a || a WHERE k > '38'");
    before.resize(followed.image.len(), 0);
    [before, followed.image].concat()
}

#[test]
fn the_fuzz_corpus_is_decoded() {
    let corpus = Path::new("../../fuzz/corpus/changes");
    if std::env::var_os("DQLITE_TEST_REWRITE").is_some() {
        fs::create_dir_all(corpus).unwrap();
        fs::write(corpus.join("two-tables"), sample()).unwrap();
    }
    let files = fs::read_dir(corpus).unwrap().map(|entry| fs::read(entry.unwrap().path()).unwrap());
    assert!(files.filter(|file| two_states(file).is_ok()).count() > 0);
}

#[test]
fn random_damage_is_survived() {
    let sound = sample();
    let pages = sound.len() / PAGE;
    let is_refused = |round| {
        let mut random = fastrand::Rng::with_seed(round);
        let mut data = sound.clone();
        for _ in 0..random.usize(1..4) {
            let page = random.usize(..pages) * PAGE;
            match random.u8(..4) {
                0 => data[page + random.usize(..PAGE)] = random.u8(..),
                1 => data[page + random.usize(..16)] = random.u8(..16),
                // The last byte of a link: to the next overflow page, the right child, or that of the last cell.
                2 => data[page + [3, 11, PAGE - 1, PAGE - 2][random.usize(..4)]] = random.u8(..32),
                _ => {
                    let other = random.usize(..pages) * PAGE;
                    data.copy_within(other..other + PAGE, page);
                }
            }
        }
        two_states(&data).is_err()
    };
    let seeds = Seeds::named("CHANGES", 4);
    let counts = seeds.run(|seed| (0..100).filter(|round| is_refused(seed * 100 + round)).count());
    let refused: usize = counts.iter().sum();
    assert!(refused > counts.len() * 100 / 4, "most damage is noticed: {refused}");
}

#[test]
fn every_wrong_link_of_a_root_is_an_error() {
    let sound = sample();
    let before = &sound[..sound.len() / 2];
    let right = PAGE + 11;
    assert_eq!(before[PAGE], 5, "the root of t is an interior page");
    for link in (0..=u8::try_from(before.len() / PAGE + 1).unwrap()).filter(|link| *link != before[right]) {
        let mut after = before.to_vec();
        after[right] = link;
        let mut decoder = Decoder::new(&FileImage(before), &[]).unwrap();
        let mut decode = || {
            decoder.decode(
                &FileImage(before),
                &FileImage(&after),
                differing_pages(before, &after),
                &mut |change| panic!("a link to page {link} gave {change:?}"),
            )
        };
        assert!(matches!(decode(), Err(Error::Damaged(_))), "a link to page {link}");
        assert!(matches!(decode(), Err(Error::Failed)));
        assert!(
            matches!(Decoder::new(&FileImage(&after), &[]), Err(Error::Damaged(_))),
            "a link to page {link}"
        );
    }
}

#[test]
fn a_definition_is_parsed_and_never_run() {
    for sql in ["CREATE TABLE t(", "CREATE TABLE t AS SELECT 1", "CREATE TABLE other(a)", "SELECT 1"] {
        let folder = tempfile::tempdir().unwrap();
        let database = rusqlite::Connection::open(folder.path().join("db")).unwrap();
        database
            .execute_batch(
                "PRAGMA synchronous = OFF; CREATE TABLE t(a); CREATE TABLE u(a); PRAGMA writable_schema = ON",
            )
            .unwrap();
        database.execute("UPDATE sqlite_master SET sql = ?1 WHERE name = 't'", [sql]).unwrap();
        let image = fs::read(folder.path().join("db")).unwrap();
        let error = Decoder::new(&FileImage(&image), &[]).err();
        assert!(matches!(&error, Some(Error::Definition { table, .. }) if table == "t"), "{sql}: {error:?}");
        assert_eq!(Decoder::new(&FileImage(&image), &["u".to_owned()]).unwrap().schema().len(), 1);
    }
}
