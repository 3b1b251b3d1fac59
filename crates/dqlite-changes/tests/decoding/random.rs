//! Random statements on random schemas, under random settings of the file.

use dqlite_changes::Change;
use dqlite_seeds::Seeds;
use fastrand::Rng;

use crate::followed::Followed;

const COMMITS: usize = 80;

const NAMES: [&str; 5] = ["a", "b", "c", "\"d \"\"d\"", "\"é\""];

const TYPES: [&str; 9] =
    ["", "TEXT", "INT", "REAL", "DOUBLE PRECISION", "NUMERIC", "BLOB", "FLOATING POINT", "VARCHAR(9)"];

const DEFAULTS: [&str; 9] = ["5", "-2.5", "'7'", "'é'", "x'00ff'", "(1e3)", "TRUE", "word", "NULL"];

/// Every table has the columns `k`, `j` and `v`, which statements name, and others that come and go.
const KEYS: [(&str, &str, &str); 11] = [
    ("k INTEGER PRIMARY KEY", "", ""),
    ("k INTEGER PRIMARY KEY AUTOINCREMENT", "", ""),
    ("k", "", ""),
    ("k TEXT PRIMARY KEY", "", ""),
    ("k INTEGER PRIMARY KEY", "", "WITHOUT ROWID"),
    ("k", ", PRIMARY KEY(k DESC)", "WITHOUT ROWID"),
    ("k REAL", ", PRIMARY KEY(j, k DESC)", "WITHOUT ROWID"),
    ("k TEXT COLLATE NOCASE", ", PRIMARY KEY(k)", "WITHOUT ROWID"),
    ("k TEXT", ", PRIMARY KEY(k COLLATE RTRIM DESC, j)", "WITHOUT ROWID"),
    ("k TEXT", ", PRIMARY KEY(k)", "WITHOUT ROWID"),
    ("k TEXT COLLATE backwards", ", PRIMARY KEY(k)", "WITHOUT ROWID"),
];

#[test]
fn the_changes_of_random_commits_rebuild_what_sqlite_returns() {
    let mut counts = [0; 4];
    let seeds = Seeds::named("CHANGES", 12);
    seeds.run(|seed| {
        let mut script = Script { random: Rng::with_seed(seed), columns: 0 };
        let tables: &[&str] = if seed % 5 == 4 { &["A", "c"] } else { &[] };
        let mut followed = Followed::new(&script.settings(seed), tables);
        for commit in 0..COMMITS {
            let statements: Vec<_> = match commit {
                0 => NAMES.iter().map(|name| script.create(name)).collect(),
                _ => (0..script.pick(&[1, 1, 1, 2, 6])).map(|_| script.statement()).collect(),
            };
            for statement in &statements {
                // Many fail, for a table that is missing or a key of the wrong type.
                drop(followed.database.execute_batch(statement));
            }
            let rewritten: Vec<_> =
                (0..script.pick(&[0, 0, 30])).map(|_| script.random.u32(1..300)).collect();
            let context = format!("seed {seed}, commit {commit}: {statements:?}");
            followed.observe(&context, &rewritten, &mut |change| match change {
                Change::Row(row) => {
                    counts[usize::from(row.old.is_some()) + 2 * usize::from(row.new.is_some())] += 1
                }
                Change::Schema(_) => counts[0] += 1,
            });
            if script.random.u8(..40) == 0 {
                followed.restart(script.random.bool());
            }
        }
    });
    println!("schema changes, deletions, insertions, updates: {counts:?}");
    assert!(!seeds.is_full() || counts.iter().all(|count| *count > 0));
}

struct Script {
    random: Rng,
    /// How many columns have been named.
    columns: u32,
}

impl Script {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.usize(..choices.len())]
    }

    fn settings(&mut self, seed: u64) -> String {
        format!(
            "PRAGMA page_size = {}; PRAGMA encoding = '{}'; PRAGMA auto_vacuum = {}; PRAGMA secure_delete = {}",
            self.pick(&[512, 512, 512, 1024, 4096, 65536]),
            self.pick(&["UTF-8", "UTF-8", "UTF-16le", "UTF-16be"]),
            seed % 3,
            seed % 2,
        )
    }

    fn column(&mut self) -> String {
        self.columns += 1;
        let rest = match self.random.u8(..10) {
            0 => self.pick(&["AS (j * 2)", "AS (length(v) || k)", "AS (typeof(v))"]).to_owned(),
            1 => "AS (j + 1) STORED".to_owned(),
            2..7 => format!("DEFAULT {}", self.pick(&DEFAULTS)),
            _ => String::new(),
        };
        let declared_type = self.pick(&TYPES);
        format!("c{} {declared_type} {rest}", self.columns)
    }

    fn create(&mut self, table: &str) -> String {
        let (key, constraint, ending) = self.pick(&KEYS);
        let mut columns = vec![key.to_owned(), "j INT".to_owned(), format!("v {}", self.pick(&TYPES))];
        columns.extend((0..self.random.u8(..3)).map(|_| self.column()).collect::<Vec<_>>());
        self.random.shuffle(&mut columns);
        format!("CREATE TABLE {table}({}{constraint}) {ending};", columns.join(", "))
    }

    /// An expression of the row number `i`.
    fn value(&mut self) -> String {
        let length = self.pick(&[3, 40, 40, 120, 480, 2500]);
        match self.random.u8(..7) {
            0 => self.pick(&["NULL", "0", "1", "i * 1.0", "i / 7.0", "9e999", "''", "x''"]).to_owned(),
            1 => format!("{} >> (i % 64)", self.random.i64(..)),
            2 => format!("zeroblob(i * 31 % {length})"),
            3 => "'é😀' || i".to_owned(),
            _ => format!("printf('%.*c%d', i * 31 % {length}, '{}', i)", self.random.lowercase()),
        }
    }

    fn insert(&mut self, table: &str) -> String {
        let key = self.pick(&[
            "i",
            "i",
            "i",
            "-i",
            "i / 2.0",
            "char(65 + i % 3 * 32) || i",
            "'A' || i || substr('  ', 1, i % 3)",
            "char(200 + i % 200, 65000 + i % 2 * 9000) || i",
            "printf('%.*c%d', i % 700, 'k', i)",
        ]);
        let first = self.random.u32(..1000);
        let step = self.pick(&[1, 1, 7]);
        format!(
            "WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + {step} FROM n LIMIT {})
             REPLACE INTO {table}(k, j, v) SELECT {key}, i % 1000, {} FROM n;",
            self.pick(&[1, 1, 5, 40, 250]),
            self.value(),
        )
    }

    fn statement(&mut self) -> String {
        let table = self.pick(&NAMES);
        let other = self.pick(&NAMES);
        let first = self.random.u32(..1000);
        let some = match self.pick(&[0, 30, 300, 1000]) {
            1000 => "j % 3 = 0".to_owned(),
            width => format!("j BETWEEN {first} AND {}", first + width),
        };
        let column = format!("c{}", self.random.u32(self.columns.saturating_sub(8)..=self.columns));
        match self.random.u8(..100) {
            0..35 => self.insert(table),
            35..43 => format!(
                "UPDATE {table} SET v = {} WHERE {some}",
                self.value().replace("i ", "j ").replace(" i", " j")
            ),
            // The same length, so SQLite overwrites the last page alone.
            43..51 => format!(
                "UPDATE {table} SET v = substr(v, 1, length(v) - 1) || '{}' WHERE length(v) > 400 AND {some}",
                first % 10
            ),
            51..55 => format!(
                "UPDATE OR REPLACE {table} SET k = {} WHERE {some}",
                self.pick(&["k + 1", "lower(k)", "k || ' '"])
            ),
            55..67 => format!("DELETE FROM {table} WHERE {some}"),
            67 => format!("DELETE FROM {table}"),
            68..70 => format!("DROP TABLE {table}"),
            70..78 => self.create(table) + &self.insert(table),
            78..82 => format!("ALTER TABLE {table} ADD COLUMN {}", self.column()),
            82..85 => format!("ALTER TABLE {table} DROP COLUMN {column}"),
            85..88 => format!("ALTER TABLE {table} RENAME COLUMN {column} TO r{first}"),
            88..91 => format!("DROP TABLE IF EXISTS {other}; ALTER TABLE {table} RENAME TO {other}"),
            91..93 => format!(
                "DROP TABLE IF EXISTS n; {} REPLACE INTO n(k, j, v) SELECT k, j, v FROM {table};
                 DROP TABLE {table}; ALTER TABLE n RENAME TO {table}",
                self.create("n")
            ),
            93..95 => format!("CREATE INDEX i{first} ON {table}(j); ANALYZE"),
            95 => format!(
                "CREATE TRIGGER t{first} AFTER INSERT ON {table} BEGIN SELECT '{}'; END",
                "x".repeat(900)
            ),
            96..98 => "PRAGMA incremental_vacuum".to_owned(),
            _ => "VACUUM".to_owned(),
        }
    }
}
