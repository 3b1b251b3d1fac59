//! Our own CSV, imported into the same columns, gives the same rows or a message that names the column.

use fastrand::Rng;

use super::{Scene, quiet, text};

const TYPES: &str = "|TEXT|VARCHAR(9)|DATE TEXT|BLOB|LONGBLOB|BLOB SUB_TYPE TEXT|ANY|INTEGER|INTEGER_OR_TEXT|REAL|\
                     DECIMAL(9,2)|DATETIME|BOOLEAN|GEOMETRY|POINT|BINARY(16)|UUID";

const VALUES: &str = "NULL|0|1|-7|45321|1735689599|2460676.5|1.234|2.0|9e999|-9e999|-9223372036854775808|x''|x'00ff'|\
                      ''|' '|'a'|' a,\"b\" '|'7'|' 7'|'007'|'1.50'|'1e3'|'1,5'|'1 234'|'inf'|'NaN'|'yes'|'x''00'''|\
                      ' x''00'''|'2024-12-31'|' 2024-12-31'|'2024-12-31 23:59 UTC'|'4 Mar 2026'|'0000-00-00'|char(13, 10)";

fn random() -> Rng {
    let seed = std::env::var("DQLITE_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    println!("DQLITE_TEST_SEED={seed}");
    Rng::with_seed(seed)
}

fn random_real(random: &mut Rng) -> String {
    format!("{} * 1e{}", random.i64(..), random.i32(-325..285))
}

/// Copies one row with a column for each value. Returns the values that have changed, each with whether a warning names
/// its column, and all warnings. The error is the position of the value that a refusal names.
fn copy(scene: &Scene, declared: &str, values: &[String]) -> Result<(Vec<(String, bool)>, String), usize> {
    let list = |item: &dyn Fn(usize) -> String| (0..values.len()).map(item).collect::<Vec<_>>().join(",");
    let columns = list(&|at| format!("c{at}_ {declared}"));
    let create = format!(
        "BEGIN; CREATE TABLE a(id INT, {columns}); CREATE TABLE b(id INT, {columns}); INSERT INTO a VALUES(1, {});",
        values.join(",")
    );
    let exported = scene.print("csv", &format!("{create} SELECT * FROM a; ROLLBACK"));
    assert!(exported.status.success(), "{exported:?}");
    scene.write("a.csv", &exported.stdout);
    let same = list(&|at| format!("a.c{at}_ IS b.c{at}_ AND typeof(a.c{at}_) = typeof(b.c{at}_)"));
    let imported =
        scene.print("csv", &format!("{create}\n.import a.csv b\nSELECT {same} FROM a, b; ROLLBACK"));
    let names = |message: &str, at: usize| message.contains(&format!("c{at}_"));
    let message = text(&imported.stderr);
    if !imported.status.success() {
        return Err((0..values.len()).find(|at| names(&message, *at)).expect(&message));
    }
    let warnings = message + &text(&exported.stderr);
    let rows = text(&imported.stdout);
    let changed = rows.lines().nth(1).unwrap().split(',').enumerate().filter(|(_, is_same)| *is_same != "1");
    Ok((changed.map(|(at, _)| (values[at].clone(), names(&warnings, at))).collect(), warnings))
}

#[test]
fn no_value_of_any_type_changes_silently() {
    let scene = Scene::new();
    let random = &mut random();
    for declared in TYPES.split('|') {
        let mut values: Vec<_> = VALUES.split('|').map(str::to_owned).collect();
        for _ in 0..3 {
            let word: String =
                (0..random.u8(1..7)).map(|_| char::from(*random.choice(b"019.,-e \";t").unwrap())).collect();
            let blob = format!("{:08x}", random.u32(..));
            values.extend([
                random.i64(..).to_string(),
                random_real(random),
                format!("'{word}'"),
                format!("x'{blob}'"),
                format!("'x''{blob}'''"),
            ]);
        }
        let changed = loop {
            match copy(&scene, declared, &values) {
                Ok((changed, _)) => break changed,
                Err(refused) => drop(values.remove(refused)),
            }
        };
        let is_boolean_word =
            |value: &str| declared == "BOOLEAN" && ["yes", "t"].contains(&value.trim_matches(['\'', ' ']));
        let is_told = |(value, is_named): &(String, bool)| *is_named || is_boolean_word(value);
        assert!(changed.iter().all(is_told), "{declared}: {changed:?}");
    }
}

#[test]
fn ordinary_values_return_exactly() {
    let scene = Scene::new();
    let random = &mut random();
    // These are printed with an exponent. Short fractions have their own test.
    let real = |_| {
        format!("{} * 1e{}", random.i64(..), [random.i32(-325..-25), random.i32(17..285)][random.usize(..2)])
    };
    let reals = (0..300).map(real).collect::<Vec<_>>().join("|") + "|51.686083|0.1 + 0.2|1 / 3.0";
    for (types, values, is_quiet) in [
        ("|BLOB|LONGBLOB|GEOMETRY|POINT|BINARY(16)|UUID|INTEGER", "x'00ff'|x''|NULL", true),
        ("|BLOB", "'7'|'-1.5'|'007'|'1.50'|'a'|''", false),
        ("INTEGER_OR_TEXT", "7|1.5|'a'|''|'1,234'", true),
        ("TEXT|VARCHAR(9)", "'7'|'1,5'|'4 Mar 2026'|' yes'|''|'inf'", true),
        ("TEXT", "'x''00'''", false),
        ("REAL|MONEY|AMOUNT", &reals, true),
    ] {
        let values: Vec<_> = values.split('|').map(str::to_owned).collect();
        for declared in types.split('|') {
            let (changed, warnings) = copy(&scene, declared, &values).expect(declared);
            assert_eq!((changed, warnings.is_empty()), (Vec::new(), is_quiet), "{declared}: {warnings}");
        }
    }
}

#[test]
fn a_short_fraction_equals_its_literal() {
    let scene = Scene::new();
    scene.write("a.csv", "a\n51.686083\n");
    let script = "CREATE TABLE t(a REAL);\n.import a.csv t\nSELECT a = 51.686083 AS same FROM t";
    assert_eq!(text(&scene.print("csv", script).stdout).lines().nth(1), Some("1"));
}

#[test]
fn blanks_are_not_lost_silently() {
    let scene = Scene::new();
    let file = scene.csv("CREATE TABLE t([a ] TEXT, b); INSERT INTO t VALUES(' a ', NULL); SELECT * FROM t");
    scene.write("a.csv", &file);
    assert_eq!(quiet(&scene.print("csv", ".import a.csv t\nSELECT DISTINCT * FROM t")), file);
    let alone = scene.csv("SELECT ' ' AS b");
    assert_eq!(alone, "b\n\" \"\n");
    scene.write("a.csv", &alone);
    assert_eq!(scene.csv(".import a.csv u\nSELECT * FROM u"), alone);
}
