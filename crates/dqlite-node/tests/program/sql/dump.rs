//! Dumps, against SQLite's own shell. `DUMP_ROUNDS` sets the number of random databases, and `SQLITE3` the shell.

use std::fs::{self, File};
use std::process::Command;

use super::{Scene, quiet, text};
use crate::support::skip;

const SCHEMAS: [&str; 6] = [
    "",
    "CREATE TABLE t(a); CREATE TABLE l(a); INSERT INTO t VALUES('two\nlines;\n');
     CREATE TRIGGER g AFTER INSERT ON t BEGIN\n INSERT INTO l VALUES('x;y'); -- a\n SELECT CASE 1 WHEN 1 THEN 2 END;\nEND;
     CREATE VIEW v AS SELECT 1 -- a\n; CREATE INDEX i ON t(a) WHERE a > 1 /* b */",
    "CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b); CREATE INDEX i ON t(b); INSERT INTO t VALUES(7, 1e999); ANALYZE",
    "CREATE TABLE c(p REFERENCES p); CREATE TABLE p(a INTEGER PRIMARY KEY); INSERT INTO c VALUES(1), (2); INSERT INTO p VALUES(1)",
    "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('red fox'); CREATE VIRTUAL TABLE v USING fts5vocab(f, row)",
    "CREATE VIRTUAL TABLE \"r t\" USING rtree(id, a, b); INSERT INTO \"r t\" VALUES(1, 2, 3);
     CREATE VIRTUAL TABLE f USING fts4(a); INSERT INTO f VALUES('red fox')",
];

fn shell() -> Command {
    Command::new(std::env::var_os("SQLITE3").unwrap_or("sqlite3".into()))
}

/// What SQLite's shell dumps of the file, after it has run this script on it.
fn sqlite_dump(scene: &Scene, file: &str, script: &[u8]) -> Vec<u8> {
    let run = |input: &[u8]| {
        let input = File::open(scene.write("input", input)).unwrap();
        let output = shell()
            .args(["-bail", "-init", "/dev/null", file])
            .current_dir(&scene.place)
            .stdin(input)
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{}\n{}", text(&output.stderr), text(script));
        output.stdout
    };
    run(&[b".dbconfig defensive off\n", script].concat());
    let dump = run(b".dump");
    fs::remove_file(scene.place.path().join(file)).ok();
    dump
}

/// The line with each float in its shortest form. Beyond 17 digits, those of SQLite are not exact.
fn with_short_floats(line: &[u8]) -> Vec<u8> {
    let shorten = |part: &[u8]| {
        let (end, value) = part.split_last()?;
        let number: f64 = str::from_utf8(value).ok().filter(|it| it.contains('.'))?.parse().ok()?;
        Some([format!("{number:?}").as_bytes(), &[*end]].concat())
    };
    let parts = line.split_inclusive(|byte| b"(,)".contains(byte));
    parts.flat_map(|part| shorten(part).unwrap_or_else(|| part.to_vec())).collect()
}

/// Loads the dump of what `script` makes. Then the cluster must have what SQLite's shell would have loaded.
fn check_round_trip(scene: &Scene, name: &str, script: &str, is_same_release: bool) {
    let same = |found: &[u8], expected: &[u8], what| {
        // The node's SQLite may have been built without the samples of another one.
        let is_kept = |line: &&[u8]| {
            is_same_release || !line.starts_with(b"ANALYZE") && !line.starts_with(b"INSERT INTO sqlite_stat4")
        };
        let [found, expected] = [found, expected].map(|dump| {
            dump.split(|byte| *byte == b'\n').filter(is_kept).map(with_short_floats).collect::<Vec<_>>()
        });
        let differ = found.iter().zip(&expected).find(|(a, b)| a != b);
        assert!(found == expected, "{name}: {what}: {:?}", differ.map(|(a, b)| (text(a), text(b))));
    };
    // The shell of 3.53 cannot load its own dump of an infinity.
    let script = if is_same_release { script.to_owned() } else { script.replace("e999", "e9") };
    let dump = sqlite_dump(scene, "first", script.as_bytes());
    let loaded = scene.script(name, &dump);
    assert!(loaded.status.success(), "{name}: {}\n{}", text(&loaded.stderr), text(&dump));
    if script.is_empty() {
        // Only a write makes the database exist.
        quiet(&scene.script(name, "PRAGMA user_version = 1"));
    }
    let ours = scene.script(name, ".dump");
    quiet(&ours);
    let expected = sqlite_dump(scene, "second", &dump);
    if is_same_release {
        same(&ours.stdout, &expected, "the dump");
    }
    same(
        &sqlite_dump(scene, "third", &ours.stdout),
        &sqlite_dump(scene, "fourth", &expected),
        "our dump, loaded",
    );
    if !script.is_empty() {
        quiet(&scene.command("backup", &[name, "backup"]).output().unwrap());
        same(&sqlite_dump(scene, "backup", b""), &expected, "the dump of a backup");
    }
}

#[test]
fn what_sqlite_dumps_loads_and_is_dumped_the_same() {
    let Ok(version) = shell().arg("--version").output() else {
        return skip("dumps of the sqlite3 shell", "sqlite3 not found");
    };
    let scene = Scene::new();
    let is_same_release = version.stdout.starts_with(b"3.40.");
    for (number, schema) in SCHEMAS.iter().enumerate() {
        check_round_trip(&scene, &format!("schema{number}"), schema, is_same_release);
    }
    assert_eq!(quiet(&scene.script("schema4", "SELECT a FROM f('fox')")), "a\nred fox\n");
    for seed in 0..std::env::var("DUMP_ROUNDS").map_or(8, |rounds| rounds.parse().unwrap()) {
        check_round_trip(&scene, &format!("seed{seed}"), &Random(seed).database(), is_same_release);
    }
}

#[test]
fn a_dump_keeps_what_the_one_of_sqlite_loses() {
    let scene = Scene::new();
    scene.csv(
        "CREATE TABLE gone(a INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE gone; CREATE TABLE other(a);
         CREATE TABLE t(a\r\n); CREATE INDEX i ON t(a); INSERT INTO t VALUES('a' || char(0) || 'b')",
    );
    let table =
        "CREATE TABLE t(a\r\n);\nINSERT INTO t VALUES(CAST(X'610062' AS TEXT));\nCREATE INDEX i ON t(a);\n";
    assert_eq!(
        scene.csv(".dump t"),
        format!("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{table}COMMIT;\n")
    );
    let dump = scene.csv(".dump");
    assert_eq!(quiet(&scene.script("copy", format!("{dump}.dump"))), dump);
}

#[test]
fn the_rows_around_a_text_with_a_nul_are_dumped_once_and_in_order() {
    let scene = Scene::new();
    let row = |key| {
        let text = if key % 700 == 0 { "CAST(X'610062' AS TEXT)" } else { "'h61'" };
        format!("INSERT INTO t VALUES({key},{text},NULL,7,'',X'7400');\n")
    };
    let table = "CREATE TABLE t(k, a, b BOOLEAN, c BOOLEAN, d DATE, e);\n";
    let rows: String = (1..2000).rev().map(row).collect();
    let dump = format!("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{table}{rows}COMMIT;\n");
    assert!(quiet(&scene.script("app", format!("{dump}.dump"))) == dump);
    let within = "BEGIN; CREATE INDEX i ON t(k); DROP INDEX i; DELETE FROM t WHERE k = 1;\n.dump\nCOMMIT;";
    assert!(quiet(&scene.script("app", within)) == dump.replace(&row(1), ""));
    assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n1998\n");
}

#[test]
fn extreme_floats_are_dumped_exactly() {
    let scene = Scene::new();
    let file = rusqlite::Connection::open(scene.place.path().join("own.db")).unwrap();
    file.execute_batch("CREATE TABLE t(a, b)").unwrap();
    file.execute("INSERT INTO t VALUES(?, ?)", [f64::MAX, f64::MIN_POSITIVE]).unwrap();
    quiet(&scene.command("load", &["app", "own.db"]).output().unwrap());
    assert!(scene.csv(".dump").contains("VALUES(1.7976931348623157081e+308,2.2250738585072013831e-308);"));
}

#[test]
fn a_dump_of_a_later_release_loads() {
    let dump = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a);\n\
                INSERT INTO t VALUES(unistr('\\\\\\u000a'));\nANALYZE sqlite_schema;\n\
                INSERT INTO sqlite_stat4 VALUES('t','i','1','0','0',X'00');\nCOMMIT;\nSELECT hex(a) AS a FROM t;";
    assert_eq!(quiet(&Scene::new().script("app", dump)), "a\n5C0A\n");
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[usize::try_from(self.next() % choices.len() as u64).unwrap()]
    }

    fn name(&mut self, number: u64) -> String {
        let forms = ["n#", "\"a \"\"#\"", "'é;''#'", "[#--]", "`/*#`", "\"\n.quit\n#\"", "ü#", "\"?#\""];
        let keywords = ["\"order\"", "[end]", "\"Trigger\"", "`key`", "temp", "'values'"];
        match self.next() % 6 {
            0 => keywords[usize::try_from(number).unwrap()].to_owned(),
            _ => self.pick(&forms).replace('#', &number.to_string()),
        }
    }

    fn value(&mut self) -> String {
        let parts = [
            "61", "27", "22", "3b", "0a", "0d", "5c", "5c6e", "5c72", "5c303132", "2d2d", "2f2a", "1b",
            "c3a9", "f09f9880", "e9", "2e", "20",
        ];
        let hex: String = (0..self.next() % 9).map(|_| self.pick(&parts)).collect();
        match self.next() % 9 {
            0 => self
                .pick(&[
                    "NULL",
                    "9e999",
                    "-9e999",
                    "-0.0",
                    "1e15",
                    "-9223372036854775808",
                    "9223372036854775808",
                ])
                .into(),
            1 => (self.next().cast_signed() >> (self.next() % 64)).to_string(),
            2 => format!("{}.{:02}", self.next() % 1000, self.next() % 100),
            3 => format!("-{}e{}", self.next(), (self.next() % 80).cast_signed() - 50),
            4 => format!("x'{hex}00'"),
            _ => format!("CAST(x'{hex}' AS TEXT)"),
        }
    }

    fn database(&mut self) -> String {
        let types = [
            "",
            "TEXT",
            "INT",
            "REAL",
            "BLOB",
            "DATETIME",
            "BOOLEAN",
            "TEXT COLLATE NOCASE",
            "DEFAULT ';' -- '\n",
        ];
        let mut script = "BEGIN;".to_owned();
        for number in 0..=self.next() % 5 {
            let table = self.name(number);
            let names: Vec<String> = (0..=self.next() % 5).map(|number| self.name(number)).collect();
            let columns: Vec<String> =
                names.iter().map(|name| format!("{name} {}", self.pick(&types))).collect();
            let columns = columns.join(",");
            let all = names.join(",");
            let first = &names[0];
            let end = match self.next() % 5 {
                0 => ", id INTEGER PRIMARY KEY AUTOINCREMENT)".to_owned(),
                1 => format!(", PRIMARY KEY({first})) WITHOUT ROWID"),
                2 => format!(", g AS (length({first})) {})", self.pick(&["STORED", "VIRTUAL"])),
                _ => ")".to_owned(),
            };
            script += &format!("CREATE TABLE {table}({columns}{end};\n");
            for _ in 0..self.next() % 20 {
                let values: Vec<String> = names.iter().map(|_| self.value()).collect();
                script += &format!("INSERT OR IGNORE INTO {table}({all}) VALUES({});\n", values.join(","));
            }
            script += &match self.next() % 6 {
                0 => format!("CREATE VIEW v{number} AS SELECT * FROM {table};\n"),
                1 => format!(
                    "CREATE TRIGGER g{number} AFTER INSERT ON {table} BEGIN DELETE FROM {table}; END;\n"
                ),
                2 => format!(
                    "CREATE TABLE x{number}(a, b); CREATE INDEX i{number} ON x{number}(a DESC); ANALYZE;\n"
                ),
                _ => String::new(),
            };
        }
        script + "COMMIT;"
    }
}

#[test]
fn a_loaded_table_is_dumped_without_its_collation_and_functions() {
    let scene = Scene::new();
    let file = rusqlite::Connection::open(scene.place.path().join("own.db")).unwrap();
    file.create_collation("own", |a, b| b.cmp(a)).unwrap();
    let flags = rusqlite::functions::FunctionFlags::SQLITE_DETERMINISTIC;
    file.create_scalar_function("regexp", 2, flags, |_| Ok(true)).unwrap();
    let table = "CREATE TABLE t(a COLLATE own UNIQUE CHECK(a REGEXP '.'), b)";
    let rows = "INSERT INTO t VALUES('x',2.0);\nINSERT INTO t VALUES(1.5,NULL);";
    file.execute_batch(&format!("{table}; {rows}")).unwrap();
    quiet(&scene.command("load", &["app", "own.db"]).output().unwrap());
    assert!(scene.csv(".dump").ends_with(&format!("{table};\n{rows}\nCOMMIT;\n")));
}
