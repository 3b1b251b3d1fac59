//! Any database survives a load, a backup and a restore.

use std::path::Path;

use fastrand::Rng;
use rusqlite::types::Value;
use tempfile::TempDir;

use super::files::{content, create, open, rows, served, text};
use crate::manage::{first, on, stderr, stdout};
use crate::support::{Node, address, run};

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

/// A table with random columns, indexes and rows.
fn table(rng: &mut Rng, name: &str) -> String {
    let kinds = [
        "",
        "TEXT",
        "INTEGER",
        "REAL",
        "BLOB",
        "COLLATE backwards",
        "TEXT COLLATE NOCASE",
        "CHECK (kind(k) = '')",
    ];
    let columns: String = (0..3).map(|at| format!(", c{at} {}", pick(rng, &kinds))).collect();
    let generated = pick(rng, &["", ", g AS (kind(c0))", ", g AS (kind(c1) || c2) STORED"]);
    let (key, ending) = pick(
        rng,
        &[
            ("", ""),
            ("INTEGER PRIMARY KEY AUTOINCREMENT", ""),
            ("TEXT COLLATE backwards UNIQUE", ""),
            ("TEXT COLLATE backwards PRIMARY KEY", " WITHOUT ROWID"),
        ],
    );
    let mut sql = format!("CREATE TABLE {name}(k {key}{columns}{generated}){ending};");
    for at in 0..rng.usize(..3) {
        let key = pick(
            rng,
            &["(c0)", "(c1 COLLATE backwards DESC, c2)", "(kind(c2), c0)", "(c2) WHERE kind(c1) <> 'Text'"],
        );
        sql += &format!("CREATE INDEX {name}_{at} ON {name}{key};");
    }
    let values = [
        "NULL",
        "i * 1e-3",
        "-i << (i % 50)",
        "'ä' || (i * 7919 % 1009)",
        "zeroblob(i * i % 3000)",
        "printf('%.*c', i * i * i % 11000 * (i % 9 = 0), 'x') || i",
    ];
    let count = pick(rng, &[0, 1, 30, 400]);
    let values = [0; 3].map(|_| pick(rng, &values)).join(", ");
    sql += &format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})
         INSERT INTO {name}(k, c0, c1, c2) SELECT i * 7919 % 10007 - 5000, {values} FROM n;"
    );
    sql + &pick(rng, &[
        "",
        "DELETE FROM $ WHERE k % 3 = 0;",
        "DROP TABLE $;",
        "ALTER TABLE $ ADD COLUMN later DEFAULT 7; ANALYZE;",
        "CREATE VIEW $_view AS SELECT kind(k) FROM $; CREATE TRIGGER $_on AFTER DELETE ON $ BEGIN SELECT kind(1); END;",
        "CREATE VIRTUAL TABLE $_text USING fts5(body); INSERT INTO $_text SELECT 'word' || k FROM $;",
    ])
    .replace('$', name)
}

fn random_file(path: &Path, seed: u64) {
    let rng = &mut Rng::with_seed(seed);
    let size = 512 << (seed % 8);
    let vacuum = rng.u8(..3);
    let version = rng.i32(..);
    let encoding = pick(rng, &["UTF-8", "UTF-8", "UTF-16le", "UTF-16be"]);
    let mode = pick(rng, &["DELETE", "WAL"]);
    let tables: String = (0..rng.usize(1..6)).map(|at| table(rng, &format!("t{at}"))).collect();
    create(path, &format!(
        "PRAGMA page_size = {size}; PRAGMA auto_vacuum = {vacuum}; PRAGMA encoding = '{encoding}'; PRAGMA journal_mode = {mode};
         BEGIN; PRAGMA user_version = {version}; PRAGMA application_id = {seed}; CREATE TABLE one(a); {tables} COMMIT"
    ));
}

/// `SEEDS=1000` tries more.
#[test]
fn random_databases_survive_a_load_a_backup_and_a_restore() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let at = |name: &str| place.path().join(name);
    let seeds = 0..std::env::var("SEEDS").map_or(16, |count| count.parse().unwrap());
    let mut direct = Vec::new();
    for seed in seeds.clone() {
        let name = format!("loaded-{seed}");
        let file = at(&format!("{seed}.db"));
        random_file(&file, seed);
        stdout(&on(&node, "load", &[&name, text(&file)]));
        direct.push(format!("direct-{seed}={}", file.display()));
    }
    let all = at("all");
    let data = at("data");
    let again = at("again");
    let own = address();
    stdout(&on(&node, "backup", &["--all", text(&all)]));
    let mut arguments = vec!["restore", "--new", text(&data), "--address", &own, text(&all)];
    arguments.extend(direct.iter().map(String::as_str));
    let output = run(&arguments);
    assert_eq!((output.status.code(), stderr(&output)), (Some(0), String::new()));
    stdout(&on(&Node::start(&data, &[]), "backup", &["--all", text(&again)]));
    for seed in seeds {
        let expected = content(&at(&format!("{seed}.db")));
        for way in ["loaded", "direct"] {
            assert!(content(&again.join(format!("{way}-{seed}"))) == expected, "seed {seed}, {way}");
        }
    }
}

#[test]
fn the_header_of_a_record_may_reach_into_overflow_pages() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let scratch = place.path().join("scratch.db");
    let columns: String = (0..1500).map(|at| format!(", c{at} DEFAULT '{}'", "x".repeat(at % 90))).collect();
    // The lengths of the rows vary, and with them the part that stays in the cell.
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40)
                INSERT INTO t(a) SELECT zeroblob(i * 101) FROM n";
    for size in [512, 4096] {
        let name = format!("wide-{size}");
        let file = place.path().join(&name);
        create(&file, &format!("PRAGMA page_size = {size}; CREATE TABLE t(a{columns}); {rows}"));
        stdout(&on(&node, "load", &[&name, text(&file)]));
        assert!(served(&node, &name, &scratch) == content(&file), "{name}");
    }
}

#[test]
fn indexes_keep_the_order_of_an_unknown_collation_when_the_page_size_changes() {
    let place = TempDir::new().unwrap();
    let at = |name: &str| place.path().join(name);
    let file = at("small-pages.db");
    let data = at("data");
    let scratch = at("scratch.db");
    create(
        &file,
        "PRAGMA page_size = 1024; CREATE TABLE t(name TEXT COLLATE backwards UNIQUE);
         CREATE TABLE w(name TEXT COLLATE backwards PRIMARY KEY) WITHOUT ROWID;
         WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000)
         INSERT INTO t SELECT printf('%.*c', i % 70, '-') || (i * 7919) FROM n;
         DELETE FROM t WHERE rowid % 10 = 0; INSERT INTO w SELECT * FROM t",
    );
    let in_order = "SELECT name FROM t ORDER BY name";
    let expected = content(&file);
    let order = rows(&open(&file), in_order);
    assert!(order != rows(&open(&file), &format!("{in_order} COLLATE BINARY")));
    let source = format!("restored={}", file.display());
    stdout(&run(&["restore", "--new", text(&data), "--address", &address(), &source]));
    let node = Node::start(&data, &[]);
    stdout(&on(&node, "load", &["loaded", text(&file)]));
    for name in ["restored", "loaded"] {
        assert!(served(&node, name, &scratch) == expected, "{name}");
        let copy = open(&scratch);
        assert!(rows(&copy, in_order) == order, "{name}");
        assert_eq!(rows(&copy, "PRAGMA page_size"), [[Value::Integer(4096)]]);
    }
}
