//! CSV files as people and spreadsheets save them.

use std::process::Output;

use super::{Scene, quiet, refused, utf16, warned};

const TABLE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT, price REAL, day DATE, sold BOOLEAN)";

fn import(scene: &Scene, options: &str, content: impl AsRef<[u8]>) -> Output {
    scene.write("a.csv", content);
    scene.script("app", format!("DELETE FROM t;\n.import {options} a.csv t\nSELECT * FROM t;"))
}

#[test]
fn a_file_gives_the_same_rows_however_it_was_saved() {
    let scene = Scene::new();
    scene.csv(TABLE);
    let clean = "id,name,price,day,sold\n1,\"é, \"\"b\"\"\",1.5,2024-12-31,1\n2,,,,\n";
    let semicolons = "id;name;price;day;sold\n1;é, \"b\";1,5;2024-12-31;TRUE\n2;;;;";
    let latin = clean.chars().map(|found| u8::try_from(found).unwrap()).collect();
    for (options, saved) in [
        ("--csv", clean.into()),
        ("", format!("\u{feff}{}\r\n\x1a", clean.replace('\n', "\r\n")).into()),
        ("", clean.replace('\n', "\r").into()),
        ("", clean.replace('\n', ",,\n\n").into()),
        ("", utf16(&semicolons.replace(';', "\t").replace("1,5", "1.5"))),
        ("--encoding windows-1252", latin),
        ("--decimal ,", format!("sep=;\n{semicolons}").into()),
        ("", semicolons.replace("2024-12-31", "31 Dec 2024").into()),
        ("--skip 2", format!("Sales \"2024\n\n{clean}").into()),
        ("--skip 1", clean.replace("id,name,price,day,sold", "a,b").into()),
        ("--no-header", clean.split_once('\n').unwrap().1.into()),
        (
            "--null NA",
            "Sold, ID, Name, Price, Day\nyes, 1.0, \"é, \"\"b\"\"\", 15e-1, 2024-12-31\nNA, 2, NA, , NA"
                .into(),
        ),
    ] {
        assert_eq!(quiet(&import(&scene, options, &saved)), clean, "{}", String::from_utf8_lossy(&saved));
    }
    assert_eq!(warned(&import(&scene, "", format!("{clean},,,,\n")), "line 4 and any later rows"), clean);
    assert_eq!(warned(&import(&scene, "", clean.split_once('\n').unwrap().1), "taken for values"), clean);
    warned(&import(&scene, "", "\"id\",\"name\"\n\"1\",\"\"\n"), "line 2: all fields are quoted");
}

#[test]
fn what_is_ambiguous_or_wrong_is_refused_with_its_line_and_nothing_is_kept() {
    let scene = Scene::new();
    scene.csv(TABLE);
    let many: String = (1..9000).map(|id| format!("{id},a\n")).collect();
    for (content, expected) in [
        (&b""[..], "expected a header"),
        (b"Sales\nid,name\n", "line 1: the table has no column \"Sales\""),
        (b"id,ID\n", "line 1: two columns are named"),
        (b"id,name;day\n", "line 1: both ',' and ';'"),
        (b"id,name\n1,\"a\nb\"\n2\n", "line 4: expected 2 field(s), as in line 1, found 1"),
        (b"name\na\nb;c\n", "line 3: expected 1 field(s)"),
        (b"id,name\n1,\"a\n2,b\n", "line 2: expected a closing quote"),
        (b"id,name\n1,\"a\\\"b\"\n", "line 2: expected a separator"),
        (b"id,name,\n1,a,b\n", "line 2: field 3 has a value, but no name"),
        (b"id,name\n1,a\nid,name\n", "line 3: expected values, found the header again"),
        (b"id,name\n1,caf\xe9\n", "line 2: expected UTF-8"),
        (b"PK\x03\x04\0", "line 1: expected text"),
        (b"id;price\n1;1,234\n", "line 2: column \"price\", value \"1,234\": the mark may separate"),
        (b"id;price\n1;5 kg\n", "a number without units"),
        (b"id;price\n1;1.234\n", "may separate thousands"),
        (b"id\n1.23457E+15\n", "with all its digits"),
        (b"day\n01/02/2024\n", "the day or the month may come first"),
        (b"day\n45321\n", "a date like"),
        (b"sold\nmaybe\n", "true, false"),
        (format!("id,name\n{many}7,b\n").as_bytes(), "line 9001: UNIQUE constraint failed"),
    ] {
        let error = refused(&import(&scene, "", content));
        assert!(error.starts_with("dqlite-node: line 2: a.csv: ") && error.contains(expected), "{error}");
        assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
    }
    assert!(quiet(&import(&scene, "--as-is", "day\n01/02/2024\n")).ends_with(",01/02/2024,\n"));
}

#[test]
fn dates_that_sqlite_cannot_read_are_imported_unchanged_with_one_warning() {
    let scene = Scene::new();
    scene.csv(TABLE);
    let days = "day\n2024-12-31\n1735689599000\n2024-31-12\n0000-00-00 00:00:00\n";
    let output = import(&scene, "", days);
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warning.lines().count() == 1, "{warning}");
    assert!(warning.contains("line 3: \"1735689599000\"") && warning.contains("3 such"), "{warning}");
    assert_eq!(scene.csv("SELECT day FROM t"), days);
    quiet(&import(&scene, "--as-is", days));
}

#[test]
fn a_conflict_that_rolls_back_lets_no_row_commit_by_itself() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(a UNIQUE ON CONFLICT ROLLBACK)");
    assert!(refused(&import(&scene, "", "a\n1\n2\n1\n")).contains("lines 2 to 4"));
    assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
}

#[test]
fn a_conflict_names_its_line_in_any_batch_even_if_earlier_rows_of_the_batch_stay() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(a INTEGER UNIQUE ON CONFLICT FAIL)");
    let rows = (1..5000).map(|number| number.to_string()).collect::<Vec<_>>().join("\n");
    assert!(refused(&import(&scene, "", format!("a\n{rows}\n7\n"))).contains("line 5001: UNIQUE"));
    assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
}

#[test]
fn values_have_their_types_without_the_affinity_of_a_column() {
    let scene = Scene::new();
    scene.csv(
        "CREATE TABLE typed(a REAL, b DATE); CREATE TABLE log(a, b); CREATE VIEW t AS SELECT * FROM typed; \
         CREATE TRIGGER i INSTEAD OF INSERT ON t BEGIN INSERT INTO log VALUES(new.a, new.b); END",
    );
    scene.write(
        "a.csv",
        "a,b\n1.5,2460000.5\nx'00',2024-12-31\n,1700000000\n2.5,2460000.0\n0.30000000000000004,2025-01-01\n",
    );
    assert_eq!(
        scene.csv(
            ".import a.csv t\nSELECT typeof(a) || ' ' || typeof(b) AS types, a = 0.1 + 0.2 AS exact FROM log"
        ),
        "types,exact\nreal real,0\nblob text,0\nnull integer,\nreal real,0\nreal text,1\n"
    );
}

#[test]
fn a_row_may_refer_to_a_much_later_one() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(id INTEGER PRIMARY KEY, boss INTEGER REFERENCES t(id), share REAL)");
    let rows: Vec<_> = (1..=5000).map(|id| format!("{id},5000,-0.30000000000000004")).collect();
    let file = format!("id,boss,share\n{}\n", rows.join("\n"));
    assert_eq!(quiet(&import(&scene, "", &file)), file);
    let broken = file.replace("\n5000,", "\n5001,");
    assert!(refused(&import(&scene, "", broken)).contains("line 2: FOREIGN KEY"));
}

#[test]
fn a_row_that_refers_to_a_later_one_is_not_blamed_for_another_error() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(id INTEGER PRIMARY KEY, boss INTEGER REFERENCES t(id), CHECK(id < 9))");
    assert!(refused(&import(&scene, "", "id,boss\n1,2\n2,2\n9,2\n")).contains("line 4: CHECK"));
    assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
}

#[test]
fn each_row_may_refer_to_the_next_with_deferred_foreign_keys() {
    let scene = Scene::new();
    scene.csv(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, next INTEGER REFERENCES t(id)); CREATE INDEX i ON t(next)",
    );
    let rows: Vec<_> = (1..=20_000).map(|id| format!("{id},{}", id % 20_000 + 1)).collect();
    let file = format!("id,next\n{}\n", rows.join("\n"));
    assert!(refused(&import(&scene, "", &file)).contains("FOREIGN KEY"));
    scene.write("a.csv", &file);
    let script =
        "BEGIN; PRAGMA defer_foreign_keys = ON;\n.import a.csv t\nCOMMIT; SELECT count(*) AS n FROM t";
    assert_eq!(scene.csv(script), "n\n20000\n");
}

#[test]
fn a_row_may_have_as_many_values_as_a_table_has_columns() {
    let scene = Scene::new();
    let row = |prefix| (0..2000).map(|number| format!("{prefix}{number}")).collect::<Vec<_>>().join(",");
    let file = format!("{}\n{}\n{}\n", row("c"), row("a"), row("b"));
    scene.write("a.csv", &file);
    assert_eq!(scene.csv(".import a.csv t\nSELECT * FROM t"), file);
}

#[test]
fn a_new_table_keeps_every_text_and_belongs_to_the_open_transaction() {
    let scene = Scene::new();
    let content = "a'b,\"c\"\"\"\n007,\" \r\n'); DROP\"\n\"\",\n";
    scene.write("a.csv", content);
    assert_eq!(scene.csv("BEGIN;\n.import a.csv 'n \"'\nSELECT * FROM [n \"]; ROLLBACK"), content);
    scene.write("a.csv", "a,b\n1\n");
    refused(&scene.print("csv", ".import a.csv new"));
    assert_eq!(scene.csv(".tables"), "name,type\n");
}

#[test]
fn the_row_labels_of_pandas_and_r_get_a_column_or_a_warning() {
    let scene = Scene::new();
    scene.write("pandas.csv", ",name,day\n0,ann,2024-12-31 23:59:00+01\n");
    scene.write("r.csv", "\"\",\"name\"\n\"1\",\"bob\"\n");
    scene.write("taken.csv", ",Row_Label\n0,a\n");
    scene.write("unused.csv", ",name\n,ann\n");
    scene.csv(TABLE);
    let rows = |file: &str, table: &str| {
        scene.print("csv", &format!(".import {file}.csv {table}\nSELECT * FROM {table}"))
    };
    warned(&rows("pandas", "new"), "its column is called row_label");
    assert_eq!(quiet(&rows("r", "new")), "row_label,name,day\n0,ann,2024-12-31 23:59:00+01\n1,bob,\n");
    assert_eq!(warned(&rows("taken", "taken"), "row_label_"), "row_label_,Row_Label\n0,a\n");
    assert_eq!(quiet(&rows("unused", "unused")), "name\nann\n");
    warned(&rows("pandas", "t"), "line 2: the first field has no name, and is left out");
    assert_eq!(scene.csv("SELECT name, datetime(day) AS utc FROM t"), "name,utc\nann,2024-12-31 22:59:00\n");
}

#[test]
fn row_labels_are_left_out_only_if_they_count_the_rows() {
    let scene = Scene::new();
    scene.csv(TABLE);
    for labels in [",name\n0,a\n1,b\n", ",name\n1,a\n2,b\n"] {
        warned(&import(&scene, "", labels), "is left out as a row label");
    }
    for labels in [",name\nBerlin,a\n", ",name\n17,a\n", ",name\n1,a\n3,b\n"] {
        assert!(refused(&import(&scene, "", labels)).contains("give the field the name of a column"));
        assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
    }
    assert!(quiet(&import(&scene, "", "id,name\n1,a\n3,b\n")).ends_with("1,a,,,\n3,b,,,\n"));
}

#[test]
fn rows_of_units_or_totals_get_a_warning() {
    let scene = Scene::new();
    scene.csv("CREATE TABLE t(name TEXT, weight TEXT)");
    let rows = "a,1\nb,2\nc,3\n";
    warned(&import(&scene, "", format!("name,weight\n,kg\n{rows}")), "line 2 is imported, but has \"kg\"");
    warned(&import(&scene, "", format!("name,weight\n{rows}Total:,6\n")), "line 5 looks like totals");
    quiet(&import(&scene, "--null NA", format!("name,weight\ntotal,NA\n{rows}")));
}

#[test]
fn an_endless_row_is_refused() {
    let scene = Scene::new();
    for (byte, expected) in [(",", "at most 32767 fields"), ("x", "line 1: a row of")] {
        let error =
            scene.refusal_of_endless(&format!("tr '\\0' {byte} </dev/zero"), Some(".import /dev/stdin t"));
        assert!(error.contains(expected), "{error}");
    }
}
