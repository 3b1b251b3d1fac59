//! Single cases in which the pages differ from the rows, with the changes that they must give.

use dqlite_changes::{Change, Decoder, FileImage};

use crate::followed::{Followed, line};

const NONE: [&str; 0] = [];

fn fill(table: &str, rows: u32, values: &str) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
         INSERT INTO {table} SELECT {values} FROM n;"
    )
}

#[test]
fn values_are_those_of_a_select() {
    let mut followed = Followed::new("", &[]);
    followed.run("CREATE TABLE t(r REAL, twice AS (r * 2), id INTEGER PRIMARY KEY, f FLOATING POINT, x, opaque AS (secret(x)))");
    assert_eq!(
        followed.run("INSERT INTO t VALUES(3, 7, 4.0, CAST(x'ff00' AS TEXT))"),
        ["t: - > (3.0, 6.0, 7, 4, '\\xff\\x00')"]
    );
    assert_eq!(followed.run("ALTER TABLE t ADD COLUMN d REAL DEFAULT '5'"), ["table: t > t"]);
    assert_eq!(
        followed.run("UPDATE t SET x = -9223372036854775808, r = 9e999"),
        ["t: (3.0, 6.0, 7, 4, '\\xff\\x00', 5.0) > (inf, inf, 7, 4, -9223372036854775808, 5.0)"]
    );
}

#[test]
fn an_integer_key_is_not_always_the_rowid() {
    let mut followed = Followed::new("", &[]);
    followed
        .run("CREATE TABLE a(id INTEGER PRIMARY KEY DESC); CREATE TABLE b(id INTEGER, PRIMARY KEY(id DESC))");
    assert_eq!(
        followed.run("INSERT INTO a VALUES(5); INSERT INTO b VALUES(5)"),
        ["a: - > (5)", "b: - > (5)"]
    );
    assert_eq!(
        followed.run("UPDATE a SET id = 4; UPDATE b SET id = 4"),
        ["a: (5) > -", "a: - > (4)", "b: (5) > -", "b: - > (4)"]
    );
}

#[test]
fn an_update_never_joins_two_primary_keys() {
    let mut followed = Followed::new("", &[]);
    followed.run(
        "CREATE TABLE t(id TEXT PRIMARY KEY, n); INSERT INTO t VALUES('a', 1), ('b', 2), ('c', 3), ('d', 4)",
    );
    assert_eq!(
        followed.run(
            "DELETE FROM t WHERE n IN (2, 4); INSERT INTO t VALUES('e', 4); UPDATE t SET n = 0 WHERE n = 1"
        ),
        ["t: ('b', 2) > -", "t: ('d', 4) > -", "t: ('a', 1) > ('a', 0)", "t: - > ('e', 4)"]
    );
    let mut migrate = |columns: &str| {
        followed.run(&format!(
            "CREATE TABLE u({columns}); INSERT INTO u(id, n) SELECT id, n FROM t; DROP TABLE t; ALTER TABLE u RENAME TO t"
        ))
    };
    assert_eq!(
        migrate("n, id TEXT PRIMARY KEY"),
        ["table: t > t", "t: (3, 'c') > -", "t: (4, 'e') > -", "t: - > (3, 'c')", "t: - > (4, 'e')"]
    );
    let with_another_key = migrate("n, id TEXT, PRIMARY KEY(id, n)");
    assert_eq!(
        with_another_key[2..6],
        ["t: (4, 'e') > -", "table: t > -", "table: - > t", "t: - > (0, 'a')"]
    );
}

#[test]
fn an_unpaired_surrogate_is_not_lost() {
    let mut followed = Followed::new("PRAGMA encoding = 'UTF-16be'", &[]);
    followed.run("CREATE TABLE t(a)");
    assert_eq!(
        followed.run("INSERT INTO t VALUES(CAST(x'00e9d800' AS TEXT))"),
        ["t: - > ('\\xc3\\xa9\\xed\\xa0\\x80')"]
    );
}

#[test]
fn a_definition_that_is_not_utf_8_keeps_its_columns_and_its_defaults() {
    let mut followed = Followed::new("", &[]);
    followed.run("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    // The table (a, "ä", "ö" DEFAULT 'é'), in Latin-1.
    let columns = "CAST(x'22e4222c22f622' AS TEXT) || 'DEFAULT' || CAST(x'27e927' AS TEXT)";
    let edit = format!(
        "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = 'CREATE TABLE t(a,' || {columns} || ')'"
    );
    followed.database.execute_batch(&edit).unwrap();
    let image = std::fs::read(followed.database.path().unwrap()).unwrap();
    let mut lines = Vec::new();
    let mut see = |change: Change<'_>| {
        lines.push(line(change));
        Ok(())
    };
    Decoder::with_content(&FileImage(&image), &[], &mut see).unwrap();
    assert_eq!(lines, ["table: - > t", "t: - > (1, NULL, '\\xe9')"]);
}

#[test]
fn an_overflow_page_can_change_alone() {
    let mut followed = Followed::new("", &[]);
    followed.run("CREATE TABLE t(a); INSERT INTO t VALUES(printf('%.20000c', 'a'))");
    let before = followed.image.clone();
    assert_eq!(followed.run("UPDATE t SET a = substr(a, 2) || 'b'"), ["t: (20000 bytes) > (20000 bytes)"]);
    assert_eq!(crate::fuzz::differing_pages(&before, &followed.image), [1, 6]);
}

#[test]
fn altering_a_table_changes_no_row() {
    for ending in ["", "WITHOUT ROWID"] {
        let mut followed = Followed::new("PRAGMA page_size = 512", &[]);
        followed.run(&format!(
            "CREATE TABLE t(a, id INTEGER PRIMARY KEY, b) {ending}; {}",
            fill("t", 900, "i, i, -i")
        ));
        for (change, expected) in [
            ("t ADD COLUMN c DEFAULT 'x'", "table: t > t"),
            ("t RENAME COLUMN id TO number", "table: t > t"),
            ("t RENAME TO u", "table: t > u"),
        ] {
            assert_eq!(followed.run(&format!("ALTER TABLE {change}")), [expected]);
            assert!(followed.reads < 6, "{change} reads {} pages", followed.reads);
        }
        if rusqlite::version_number() >= 3_035_005 {
            assert_eq!(followed.run("ALTER TABLE u DROP COLUMN a"), ["table: u > u"]);
            assert_eq!(followed.run("DELETE FROM u WHERE number = 9"), ["u: (9, -9, 'x') > -"]);
        }
    }
}

#[test]
fn a_rebuilt_table_gives_the_rows_that_differ() {
    let mut followed = Followed::new("", &[]);
    followed.run("CREATE TABLE t(id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES(1, 'a'), (2, 'b')");
    let rebuild =
        "CREATE TABLE n(a, id INTEGER PRIMARY KEY); INSERT INTO n SELECT replace(a, 'b', 'c'), id FROM t;
                   DROP TABLE t; ALTER TABLE n RENAME TO t";
    assert_eq!(followed.run(rebuild), ["table: t > t", "t: ('b', 2) > ('c', 2)"]);
    assert_eq!(
        followed.run("DROP TABLE t; CREATE TABLE t(a PRIMARY KEY) WITHOUT ROWID; INSERT INTO t VALUES('a')"),
        ["t: ('a', 1) > -", "t: ('c', 2) > -", "table: t > -", "table: - > t", "t: - > ('a')"]
    );
}

#[test]
fn moved_pages_change_no_row() {
    let mut followed = Followed::new("PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL", &[]);
    followed.run("CREATE TABLE gone(a); CREATE TABLE t(id INTEGER PRIMARY KEY, a); CREATE TABLE plain(a)");
    followed.run(&(fill("t", 300, "i, zeroblob(i * 3)") + "INSERT INTO plain(rowid, a) VALUES(9, 'x')"));
    assert_eq!(followed.run("DROP TABLE gone"), ["table: gone > -"]);
    assert_eq!(followed.run("VACUUM"), ["plain: ('x') > -", "plain: - > ('x')"], "the rowid changes");
    assert_eq!(followed.run("PRAGMA page_size = 2048; VACUUM"), NONE);
}

#[test]
fn a_database_can_be_replaced_or_deleted() {
    let create = |encoding: &str, value: &str| {
        let mut followed = Followed::new(&format!("PRAGMA encoding = '{encoding}'"), &[]);
        followed.run(&format!("CREATE TABLE t(a); INSERT INTO t VALUES('same'), ('{value}')"));
        followed
    };
    let mut followed = create("UTF-8", "old");
    assert_eq!(followed.replace_with(create("UTF-16le", "new")), ["t: ('old') > ('new')"]);
    assert_eq!(
        followed.replace_with(Followed::new("", &[])),
        ["t: ('same') > -", "t: ('new') > -", "table: t > -"]
    );
}

#[test]
fn a_virtual_table_shows_in_its_shadow_tables() {
    let mut followed = Followed::new("", &["words", "WORDS_content"]);
    assert_eq!(
        followed.run("CREATE VIRTUAL TABLE words USING fts5(a)"),
        ["table: - > words", "table: - > words_content"]
    );
    assert_eq!(followed.run("INSERT INTO words VALUES('hello')"), ["words_content: - > (1, 'hello')"]);
}

#[test]
fn the_pages_read_for_a_row_grow_with_the_depth_alone() {
    for ending in ["", "WITHOUT ROWID"] {
        let mut followed = Followed::new("PRAGMA page_size = 512", &[]);
        let rows = fill("t", 5000, "i, zeroblob(CASE i WHEN 2501 THEN 100000 ELSE 60 END)");
        followed.run(&format!("CREATE TABLE t(id INTEGER PRIMARY KEY, a) {ending}; {rows}"));
        assert!(followed.image.len() / 512 > 900);
        for id in [1, 2500, 2502] {
            assert_eq!(followed.run(&format!("UPDATE t SET a = randomblob(60) WHERE id = {id}")).len(), 1);
            assert!(followed.reads <= 14, "{} pages for row {id} {ending}", followed.reads);
        }
    }
}
