use super::tokens::{Token, Tokens};
use super::{SQL_NESTING_MAX, Views, check, depth};

fn depth_of(sql: &str) -> usize {
    depth(sql.as_bytes(), sql.len()).unwrap()
}

fn is_refused(sql: &str) -> bool {
    check(sql.as_bytes(), String::new).is_err()
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (1..=count).map(item).collect::<Vec<_>>().join(", ")
}

#[test]
fn the_first_word_stands_behind_blanks_and_comments() {
    let texts = [
        "pragma x",
        " ;\t\npragma",
        "-- a\npragma.x",
        "/* a */ /**/pragma(",
        "/* -- */pragma",
        "\u{feff}pragma",
    ];
    for text in texts {
        assert!(super::begins_with(text.as_bytes(), "PRAGMA"), "{text}");
    }
    for text in ["", " ", "-- pragma", "/* pragma", "(pragma)", "/", "--"] {
        assert!(!super::begins_with(text.as_bytes(), "PRAGMA"), "{text}");
    }
}

#[test]
fn words_end_where_sqlite_ends_them() {
    for (sql, words) in [
        (";; a -- b\nc /* d * / */ e /* f", "a c e"),
        ("'a''b'\"c\"`d`[e']f", "'a''b' \"c\" `d` [e'] f"),
        ("?1OR 0x1fOR 12", "OR OR"),
        ("$a(') b @c::d(--) e :f", "b e"),
        ("\u{feff}a é$1\0b", "a é$1"),
        ("'a\0'b", "'a"),
    ] {
        let found = super::words(Tokens::new(sql.as_bytes())).map(|word| str::from_utf8(word).unwrap());
        assert_eq!(found.collect::<Vec<_>>().join(" "), words, "{sql}");
    }
    assert!(Tokens::new(b"-(").eq([Token::Symbol(b'-'), Token::Symbol(b'(')]));
}

#[test]
fn operators_parentheses_and_queries_add_up_along_the_deepest_path() {
    for (sql, expected) in [
        ("SELECT 1", 9),
        ("SELECT 1 + 2 + 3, 4 AND 5", 11),
        ("SELECT f(1 + 2), (3)", 11),
        ("SELECT a FROM (SELECT 1 AS a)", 18),
        ("SELECT 1; SELECT 1 + 2", 9),
        ("CREATE TEMP TRIGGER g INSERT ON t BEGIN SELECT 1; SELECT 1 + 2; END; SELECT 1 + 2 + 3", 10),
    ] {
        assert_eq!(depth_of(sql), expected, "{sql}");
    }
}

#[test]
fn a_chain_is_found_however_it_is_spelled_and_ordered() {
    let links: [fn(usize) -> String; 6] = [
        |at| format!("c{at} AS (SELECT a FROM c{})", at - 1),
        |at| format!("c{at} AS (SELECT a FROM c{})", at + 1),
        |at| format!("\"C{at}\"(a) as not materialized(SELECT a FROM 'c{}')", at - 1),
        |at| format!("[c\"{at}] AS MATERIALIZED /* ) */ (VALUES(1 IN \"c\"\"{}\"))", at - 1),
        |at| format!("c{at} AS (WITH x AS (SELECT a FROM c{}) SELECT a FROM x)", at - 1),
        |at| format!("c{at} AS (SELECT a FROM c{})", at % 1200 + 1),
    ];
    for link in links {
        assert!(!is_refused(&format!("WITH {} SELECT 1", list(300, link))), "{}", link(1));
        assert!(is_refused(&format!("WITH {} SELECT 1", list(1200, link))), "{}", link(1));
    }
    assert!(!is_refused(&format!("WITH {} SELECT 1", list(1000, links[0]))));
    let columns = |of: fn(usize) -> usize| {
        let sum = "+1".repeat(100);
        format!(
            "CREATE TABLE t(c0, {})",
            list(200, |at| format!("c{at} INT GENERATED ALWAYS AS (c{}{sum})", of(at)))
        )
    };
    assert!(is_refused(&columns(|at| at - 1)) && !is_refused(&columns(|_| 0)));
}

#[test]
fn what_is_only_long_is_not_deep() {
    let many = 2 * SQL_NESTING_MAX;
    for sql in [
        format!("INSERT INTO t VALUES {}", list(many, |at| format!("(-{at}, (SELECT a FROM u))"))),
        format!("SELECT CASE {} END", "WHEN a = 1 AND b THEN 2 ".repeat(many)),
        format!(
            "WITH {} SELECT 1",
            list(2000, |at| format!("c{at} AS (SELECT 1 UNION SELECT a FROM c{at})"))
        ),
        format!("SELECT '{}'", "(".repeat(many)),
        format!("SELECT 1; SELECT {}", "(".repeat(many)),
    ] {
        assert!(!is_refused(&sql), "{}", &sql[..50]);
    }
    assert!(is_refused(&format!("SELECT {}", "* FROM (SELECT ".repeat(many))));
    assert!(is_refused(&format!(
        "INSERT INTO t VALUES(1) {}",
        "ON CONFLICT(a) DO UPDATE SET a=1, b=2 ".repeat(many)
    )));
}

#[test]
fn views_count_with_those_that_they_read_and_cycles_with_all_their_members() {
    let check = |count: usize, read: fn(usize) -> usize| {
        let mut views = Views::default();
        for at in 1..=count {
            views
                .add(format!("CREATE VIEW main.v{at}(a) AS SELECT a FROM v{}", read(at)).as_bytes())
                .unwrap();
        }
        views.check().map_err(|refused| String::from_utf8(refused.error.message).unwrap())
    };
    assert_eq!(check(1000, |at| at - 1), Ok(()));
    assert_eq!(check(5000, |at| at ^ 1), Ok(()));
    assert!(check(5000, |at| at - 1).unwrap_err().starts_with("view v1001 is nested too deeply"));
    assert!(check(5000, |at| at % 5000 + 1).is_err());
}

#[test]
fn the_arms_of_a_case_stand_side_by_side_and_one_within_another_does_not() {
    let arms = "WHEN v >= 1 AND v < 2 THEN -1 ".repeat(250);
    assert_eq!(depth_of(&format!("SELECT CASE {arms} END")), 15);
    assert!(
        depth_of(&format!("SELECT {} 1 {}", "CASE WHEN 1 THEN 1 + ".repeat(99), "END ".repeat(99))) > 198
    );
    assert!(depth_of(&format!("SELECT CASE WHEN {} 1 THEN 1 END", "end + ".repeat(99))) > 99);
}

#[test]
fn a_view_reads_another_only_where_a_table_can_stand() {
    for (query, reads) in [
        ("SELECT v, f(a, v), t.v FROM t WHERE v IN (v, 1) GROUP BY a, v", false),
        ("SELECT * FROM (SELECT a, v FROM t) JOIN u ON u.v = v ORDER BY a, v", false),
        ("SELECT * FROM 'v'", true),
        ("SELECT * FROM t AS window, main.v", true),
        ("SELECT * FROM (SELECT 1 WHERE 1), ((v))", true),
        ("SELECT * FROM t LEFT JOIN u ON (SELECT 1 LIMIT 1), [v]", true),
        ("SELECT 1 WHERE 1 NOT IN main . v", true),
        ("WITH x AS (VALUES((SELECT 1 FROM t CROSS JOIN v))) SELECT 1", true),
    ] {
        let mut named = super::tables::named(Tokens::new(query.as_bytes()));
        assert_eq!(named.any(|word| super::Name::of(word) == super::Name::of(b"v")), reads, "{query}");
    }
}
