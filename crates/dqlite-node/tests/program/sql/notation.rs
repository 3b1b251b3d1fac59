//! `.import` reads an ambiguous value as its column requires, and its advice gives the rows that were meant.

use std::io::Write;
use std::process::{Output, Stdio};

use super::{Scene, quiet, refused, text, utf16, warned};

const TABLE: &str =
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a DATE, b TIMESTAMP, x REAL, y REAL, n INTEGER, paid BOOLEAN)";

fn scene() -> Scene {
    let scene = Scene::new();
    scene.csv(TABLE);
    scene
}

/// Imports a file with this header, and with `|` between its rows. Prints the same columns.
fn import(scene: &Scene, options: &str, header: &str, rows: &str) -> Output {
    scene.write("a.csv", format!("{header}\n{}\n", rows.replace('|', "\n")));
    let columns = header.replace([';', '\t'], ",");
    scene.script("app", format!("DELETE FROM t;\n.import {options} a.csv t\nSELECT {columns} FROM t;"))
}

fn rows(output: &str) -> String {
    output.lines().skip(1).collect::<Vec<_>>().join("|")
}

#[test]
fn one_value_decides_for_its_column_wherever_it_stands_and_that_is_said_once() {
    let scene = scene();
    for (column, [ambiguous, clear], [read, clear_read], notation) in [
        ("a", ["3/4/2023", "1/13/2023"], ["2023-03-04", "2023-01-13"], "the month before the day"),
        ("a", ["03-04-2023", "13-01-2023"], ["2023-04-03", "2023-01-13"], "the day before the month"),
        ("b", ["3.4.2023 9:30", "13.1.2023"], ["2023-04-03 09:30", "2023-01-13"], "the day before the month"),
        (
            "b",
            ["3/4/2023", "1/13/2023 1:05 PM"],
            ["2023-03-04", "2023-01-13 13:05"],
            "the month before the day",
        ),
        ("x", ["\"1,234\"", "2.5"], ["1234.0", "2.5"], "a decimal point"),
        ("x", ["\"1,234\"", "\"2,5\""], ["1.234", "2.5"], "a decimal comma"),
        ("n", ["1.234", "1.234.567"], ["1234", "1234567"], "a decimal comma"),
    ] {
        let separators: &[&str] = match notation {
            "a decimal point" => &[",", "\t"],
            "a decimal comma" => &[";", "\t"],
            _ => &[",", ";", "\t"],
        };
        for (separator, at) in separators.iter().flat_map(|it| (0..3).map(move |at| (*it, at))) {
            let list = |separator: &str, one: &str, others: &str| {
                let row = |id| format!("{id}{separator}{}", if id == at { one } else { others });
                (0..3).map(row).collect::<Vec<_>>().join("|")
            };
            let output =
                import(&scene, "", &format!("id{separator}{column}"), &list(separator, clear, ambiguous));
            let note = format!("column \"{column}\": all values are read with {notation}, as ");
            assert_eq!(rows(&warned(&output, &note)), list(",", clear_read, read));
            let warnings = text(&output.stderr);
            assert!(
                warnings.lines().count() == 1 && warnings.contains(&format!("line {}", at + 2)),
                "{warnings}"
            );
        }
    }
}

#[test]
fn each_column_has_its_own_notation() {
    let clear = "1/13/2023,13/1/2023,2.5,\"2,5\"";
    let content = format!("3/4/2023,3/4/2023,1.234,\"1,234\"|{clear}|{clear}");
    let output = import(&scene(), "", "a,b,x,y", &content);
    let clear = "2023-01-13,2023-01-13,2.5,2.5";
    assert_eq!(rows(&text(&output.stdout)), format!("2023-03-04,2023-04-03,1.234,1.234|{clear}|{clear}"));
    let warnings = text(&output.stderr);
    let named = ["a", "b", "x", "y"].map(|name| warnings.contains(&format!("column \"{name}\"")));
    assert_eq!(named, [true, true, false, true], "{warnings}");
}

#[test]
fn a_column_that_shows_no_notation_or_both_is_refused() {
    let scene = scene();
    for (options, header, content, expected) in [
        ("", "id;a", "1;3/4/2023|2;5/5/2023|3;13 Jan 2023|4;2023/1/13", "line 2: column \"a\""),
        ("", "a;b", "3/4/2023;1/13/2023", "--date-order mdy"),
        ("--null 12/31/9999", "id;a", "1;3/4/2023|2;12/31/9999", "--date-order mdy"),
        (
            "",
            "id;a",
            "1;1/13/2023|2;3/4/2023|3;13/1/2023",
            "both \"1/13/2023\" in line 2 and \"13/1/2023\" in line 4",
        ),
        ("", "id;x", "1;1,234|2;7|3;1 234", "--decimal ,"),
        ("", "x;y", "1,234;2,5", "--decimal ,"),
        ("", "x\ty", "1.234\t2,5", "--decimal ,"),
        ("", "id;x", "1;2.5|2;1,234|3;2,5", "both \"2.5\" in line 2 and \"2,5\" in line 4"),
        ("", "id\tx", "1\t2.5|2\t1.234|3\t2,5", "both \"2.5\" in line 2 and \"2,5\" in line 4"),
        ("--date-order dmy", "id;a", "1;3/4/2023|2;1/13/2023", "expected the day before the month"),
        ("--decimal ,", "id;x", "1;1,234|2;2.5", "expected a decimal comma"),
        ("--date-order ymd", "id;a", "1;3/4/2023", "expected dmy or mdy"),
        ("", "id;a", "1;3/4/2023|2;1/13/2023|2;1/14/2023", "line 4: UNIQUE constraint failed"),
    ] {
        let error = refused(&import(&scene, options, header, content));
        assert!(error.contains(expected), "{error}");
        assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
    }
}

#[test]
fn a_decimal_comma_does_not_overturn_a_point_that_is_otherwise_accepted() {
    let scene = scene();
    for separator in [",", "\t"] {
        for content in ["1;1.100|2;1.100|3;\"2,5\"", "1;\"2,5\"|2;1.100", "1;1.100|2;1.234.567"] {
            let [header, content] = ["id;x", content].map(|it| it.replace(';', separator));
            let error = refused(&import(&scene, "", &header, &content));
            assert!(error.contains("the point in 1.100 may separate thousands"), "{error}");
            assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
        }
    }
    // With semicolons, the point is never accepted without evidence.
    let output = import(&scene, "", "id;x", "1;1.100|2;2,5");
    assert_eq!(rows(&warned(&output, "\"1.100\" is stored as 1100")), "1,1100.0|2,2.5");
}

#[test]
fn the_note_shows_a_value_that_the_notation_has_decided() {
    let scene = scene();
    for (header, content, example) in [
        ("id;x", "1;7|2;1,200|3;3,400|4;1,50", "\"1,200\" is stored as 1.2\n"),
        ("id;n", "1;1.200|2;1.234.567", "\"1.200\" is stored as 1200\n"),
        ("id;a", "1;1/13/2023|2;3/4/2023", "\"3/4/2023\" is stored as '2023-03-04'\n"),
    ] {
        warned(&import(&scene, "", header, content), example);
    }
}

#[test]
fn no_decimal_mark_is_offered_that_another_column_contradicts() {
    let scene = scene();
    for (header, content, offered, other) in [
        ("x,y", "1.234,\"2,5\"", "--decimal ,", "--decimal ."),
        ("x;y", "1,234;7|8;2,5", "--decimal ,", "--decimal ."),
        ("x;y", "1,234;7|8;2.5", "--decimal .", "--decimal ,"),
    ] {
        let error = refused(&import(&scene, "", header, content));
        assert!(error.contains(offered) && !error.contains(other), "{error}");
        quiet(&import(&scene, offered, header, content));
    }
    let error = refused(&import(&scene, "", "x;y;n", "1,234;7;7|8;2,5;5.0"));
    assert!(error.contains("one decimal mark, unlike \"5.0\" in line 3 and \"2,5\" in line 3"), "{error}");
}

#[test]
fn a_refused_integer_names_the_value_that_made_it_a_fraction() {
    let scene = scene();
    for (content, cause) in [
        ("1;1.234|2;2.000|3;5.0|4;6.0|5;7.0", "a decimal point, as \"5.0\" in line 4 requires"),
        ("1;2,000|2;1,234|3;5,0", "a decimal comma, as \"5,0\" in line 4 requires"),
        ("1;2.000|2;5.5|3;6.0", "expected an integer of at most 64 bits"),
    ] {
        let error = refused(&import(&scene, "", "id;n", content));
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_year_of_two_digits_is_named_as_the_fault() {
    let scene = scene();
    for options in ["", "--date-order mdy"] {
        for (date, is_short) in [
            ("3/4/23", true),
            ("3/13/23 9:30 PM", true),
            ("4 Mar 26", true),
            ("2026/13/04", false),
            ("33/44/23", false),
        ] {
            let error = refused(&import(&scene, options, "id;a", &format!("1;{date}")));
            assert_eq!(error.contains("expected a year of four digits"), is_short, "{error}");
        }
    }
}

#[test]
fn dates_with_one_reading_need_not_agree() {
    let output = import(&scene(), "", "id;a", "1;1/13/2023|2;13/1/2023");
    assert_eq!(rows(&quiet(&output)), "1,2023-01-13|2,2023-01-13");
}

#[test]
fn a_number_with_the_other_decimal_mark_is_refused_until_it_is_corrected() {
    let scene = scene();
    for (header, content, typo, corrected, error, stored) in [
        ("id,x", "1,\"2,400.50\"|2,\"?\"|3,99.5", "1,23", "1,230", "found both", "1,2400.5|2,1230.0|3,99.5"),
        (
            "id;x",
            "1;2,5|2;?|3;3,5|4;?",
            "1.5",
            "1,5",
            "\"1.5\" in line 3 and \"2,5\" in line 2",
            "1,2.5|2,1.5|3,3.5|4,1.5",
        ),
        ("x;y", "2.5;7|3.5;?", "1,23", "1230", "\"1,23\" in line 3, the only number", "2.5,7.0|3.5,1230.0"),
    ] {
        let found = refused(&import(&scene, "", header, &content.replace('?', typo)));
        assert!(found.contains(error), "{found}");
        assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
        assert_eq!(rows(&text(&import(&scene, "", header, &content.replace('?', corrected)).stdout)), stored);
    }
}

/// 200 rows for `import`. The first `count` end with `rare`, and the others with `usual`.
fn long_column(start: &str, usual: &str, rare: &str, count: usize) -> String {
    let row = |at| format!("{start}\"{}\"", if at < count { rare } else { usual });
    (0..200).map(row).collect::<Vec<_>>().join("|")
}

#[test]
fn a_few_values_do_not_decide_for_many() {
    let scene = scene();
    for (header, start, usual, typo, count, option, stored) in [
        ("y;x", "40,5;", "1,799", "1.83", 1, "--decimal ,", "40.5,1.799"),
        ("y;x", "40.5;", "1.799", "1,83", 1, "--decimal .", "40.5,1.799"),
        ("y,x", "40.5,", "1,250", "3,10", 1, "--decimal .", "40.5,1250.0"),
        ("y,n", "40.5,", "25,000", "3,00", 1, "--decimal .", "40.5,25000"),
        // Nothing else in these files shows the notation.
        ("y\tx", "7\t", "1,799", "1.83", 1, "--decimal ,", "7.0,1.799"),
        ("y;x", "7;", "1.799", "1,83", 18, "--decimal .", "7.0,1.799"),
        ("y;a", "7;", "1/4/2023", "1/14/2023", 1, "--date-order dmy", "7.0,2023-04-01"),
        // A habit of typing, against the separator or against another column.
        ("y;x", "7;", "1,799", "1.83", 100, "--decimal ,", "7.0,1.799"),
        ("y\tx", "40,5\t", "1,799", "1.83", 100, "--decimal ,", "40.5,1.799"),
    ] {
        let error = refused(&import(&scene, "", header, &long_column(start, usual, typo, count)));
        assert!(error.contains(&format!("\"{typo}\" in line 2")), "{error}");
        assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
        let output = import(&scene, option, header, &long_column(start, usual, typo, 0));
        assert_eq!(rows(&quiet(&output)), [stored; 200].join("|"));
    }
    for (column, usual, rare, most) in [("x", "1,799", "1,83", 2), ("a", "1/4/2023", "14/1/2023", 10)] {
        let attempt = |count| {
            import(
                &scene,
                "",
                &format!("y;{column}"),
                &format!("{}7;{rare}", format!("7;{usual}|").repeat(count)),
            )
        };
        warned(&attempt(most), "all values are read with");
        assert!(refused(&attempt(most + 1)).contains("too few to decide"));
    }
    for (count, rare, stored) in [(19, "1,83", "7.0,1.799"), (101, "1.83", "7.0,1799.0")] {
        let output = import(&scene, "", "y;x", &long_column("7;", "1,799", rare, count));
        assert!(rows(&warned(&output, "all values are read with")).ends_with(stored));
    }
}

#[test]
fn a_comma_in_an_integer_separates_thousands_unless_the_file_contradicts_that() {
    let scene = scene();
    assert_eq!(rows(&quiet(&import(&scene, "", "n\tx", "1,234\t2.5|25,000\t7"))), "1234,2.5|25000,7.0");
    assert_eq!(rows(&warned(&import(&scene, "", "n", "\"1,234\""), "is stored as 1234")), "1234");
    for (header, content) in [("n;x", "25,000;7"), ("n\tx", "25,000\t7|1\t2,5"), ("n\tx", "1\t2,5|25,000\t7")]
    {
        assert!(refused(&import(&scene, "", header, content)).contains("--decimal ,"));
        assert!(rows(&quiet(&import(&scene, "--decimal ,", header, content))).contains("25,7.0"));
    }
}

#[test]
fn a_named_notation_is_applied_or_the_import_fails() {
    let scene = Scene::new();
    let import = |columns: &str, options: &str, value: &str| {
        scene.write("a.csv", format!("id;v\n1;{value}\n"));
        let create = if columns.is_empty() { String::new() } else { format!("CREATE TABLE u({columns});") };
        scene.print("csv", &format!("BEGIN; {create}\n.import {options} a.csv u\nSELECT v FROM u; ROLLBACK"))
    };
    for (option, value, stored, types) in [
        ("--decimal ,", "1.234,5", "1234.5", "REAL|NUMERIC|DEC(9,2)|MONEY|smallmoney"),
        ("--decimal ,", "1.234", "1234", "NUMERIC|DEC"),
        (
            "--date-order dmy",
            "3/4/2023",
            "2023-04-03",
            "DATE|DATETIME|TIMESTAMPTZ|SMALLDATETIME|DATETIMEOFFSET",
        ),
    ] {
        for declared in types.split('|') {
            assert_eq!(rows(&quiet(&import(&format!("id INT, v {declared}"), option, value))), stored);
        }
        for columns in ["", "id INT, v TEXT", "id, v", "id REAL, v AMOUNT"] {
            let error = refused(&import(columns, option, value));
            assert!(error.contains("line 2: column \"v\"") && error.contains("a column of type"), "{error}");
        }
        assert!(refused(&import("", &format!("--as-is {option}"), value)).contains("cannot be used with"));
    }
    // Text stays text beside a column that the notation is for, and where there is nothing to convert.
    for (columns, option, value) in [
        ("id REAL, v TEXT", "--decimal ,", "1.234"),
        ("id DATE, v TEXT", "--date-order dmy", "3/4/2023"),
        ("", "--decimal .", "1.5"),
        ("", "--date-order dmy", "2023-04-03"),
        ("id INT, v UUID", "--decimal , --date-order dmy", "a.b"),
    ] {
        assert_eq!(rows(&quiet(&import(columns, option, value))), value);
    }
}

#[test]
fn the_second_reading_of_a_long_file_adds_each_row_once_and_keeps_the_transaction() {
    let scene = scene();
    let clear = "1.1.2023;TRUE\n".repeat(6000);
    scene.write("a.csv", utf16(&format!("Title\nsep=;\na;paid\n{clear}3.4.2023;no\n{clear}13.4.2023;no\n")));
    let script = "BEGIN; INSERT INTO t(a) VALUES('2000-01-01');\n.import --skip 1 a.csv t\n\
                  SELECT a, count(*) FROM t GROUP BY a; ROLLBACK";
    let found = rows(&warned(&scene.script("app", script), "in line 12005"));
    assert_eq!(found, "2000-01-01,1|2023-01-01,12000|2023-04-03,1|2023-04-13,1");
    assert_eq!(scene.csv("SELECT count(*) AS n FROM t"), "n\n0\n");
    scene.write("a.csv", "1,13.4.2023,,,,,\n2,3.4.2023,,,,,\n");
    warned(&scene.print("csv", ".import --no-header a.csv t"), "in line 1");
}

#[test]
fn a_pipe_needs_the_option() {
    let scene = scene();
    let piped = |options: &str| {
        let sql = format!(".import {options} /dev/stdin t\nSELECT a FROM t");
        let mut command = scene.command("sql", &["--format", "csv", "app", &sql]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(b"a\n3/4/2023\n1/13/2023\n").unwrap();
        child.wait_with_output().unwrap()
    };
    assert!(refused(&piped("")).contains("--date-order mdy"));
    assert_eq!(quiet(&piped("--date-order mdy")), "a\n2023-03-04\n2023-01-13\n");
}

#[test]
fn the_words_of_a_boolean_column_get_no_warning() {
    let output = import(&scene(), "", "id,paid", "1,TRUE|2,FALSE|3,Yes|4,no|5,t|6,F|7, y|8,N|9,1");
    assert_eq!(rows(&quiet(&output)), "1,1|2,0|3,1|4,0|5,1|6,0|7,1|8,0|9,1");
}

#[test]
fn an_advised_option_gives_the_rows_that_were_meant() {
    let scene = scene();
    for (header, content, advice, options, expected) in [
        ("a,paid", "3/4/2023,TRUE", "--date-order mdy", "", "2023-03-04,1"),
        ("a,paid", "3/4/2023,TRUE", "--date-order dmy", "", "2023-04-03,1"),
        ("x,paid", "\"1,234\",TRUE", "--decimal .", "", "1234.0,1"),
        ("x,y", "1.234,\"2,5\"", "--decimal ,", "", "1234.0,2.5"),
        ("a,paid", "NA,TRUE", "--null", "NA", ",1"),
        ("x,paid", "NA,TRUE", "--null", "NA", ",1"),
        ("id,paid", "1,NA|2,TRUE", "--null", "NA", "1,|2,1"),
    ] {
        let error = refused(&import(&scene, "", header, content));
        assert!(error.contains(advice) && !error.contains("--as-is"), "{error}");
        assert_eq!(rows(&quiet(&import(&scene, &format!("{advice} {options}"), header, content))), expected);
    }
    scene.write("a.csv", "\nOrders\nid,paid\n9,TRUE\n");
    assert!(refused(&scene.print("csv", ".import a.csv t")).contains("--skip to leave out all lines"));
    assert_eq!(scene.csv(".import --skip 2 a.csv t\nSELECT paid FROM t WHERE id = 9"), "paid\n1\n");
}

#[test]
fn no_option_is_advised_that_would_spoil_the_rows_or_fail() {
    let scene = scene();
    scene.csv("CREATE TABLE u(a TEXT, b TEXT NOT NULL)");
    for (table, content, message) in [
        ("t", &b"id,a\n1,4 Mar 2026\n"[..], "is stored as '2026-03-04'"),
        ("t", b"id,x\n2,\"1,234.5\"\n", "is stored as 1234.5"),
        ("t", b"id,x\n3,\"\"\n", "is stored as NULL"),
        ("t", b"id,n\n4,1.23457E+15\n", "with all its digits"),
        ("u", b"\"a\",\"b\"\n\"\",\"x\"\n\"x\",\"\"\n", "taken for an empty text"),
        ("u", b"\xef\xbb\xbfa,b\ncaf\xe9,x\n", "byte-order mark"),
    ] {
        scene.write("a.csv", content);
        let found = text(&scene.print("csv", &format!(".import a.csv {table}")).stderr);
        assert!(found.contains(message) && !found.contains("--"), "{found}");
    }
}
