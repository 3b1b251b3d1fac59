//! Normal forms, the limits of the table, and the rate limit of the slow log.

use std::time::Duration;

use super::normal_form::{TEXT_BYTES_MAX, normalize};
use super::slow_log::LINES_MAX;
use super::table::STATEMENTS_MAX;
use super::{SlowLog, StatementTable};
use crate::base::log_lines::lines_of;
use crate::base::{Prng, Time, limits};
use crate::codec::client::activity::Totals;
use crate::engine::DatabaseId;
use crate::engine::class::StatementClass;

fn form(sql: impl AsRef<[u8]>) -> String {
    let mut out = String::new();
    normalize(sql.as_ref(), false, &mut out);
    out
}

#[test]
fn values_and_comments_go_and_lists_collapse() {
    for value in
        "7 -7 +.5 7. 1.5e-7 7E7 0x7F 0x7_F 7_000 'it''s' '' x'7f' TRUE null ? ?7 :a $a(b) @a".split(' ')
    {
        assert_eq!(
            form(format!("/* 7 */ UPDATE t1\n\tSET a = {value} ; -- 7")),
            "UPDATE t1 SET a = ?",
            "{value}"
        );
    }
    for (sql, expected) in [
        ("a-1 IS NOT NULL", "a-? IS NOT NULL"),
        ("a IN ( 1,2 , 3 )", "a IN (?, ...)"),
        ("VALUES (1, 'a'),(2, NULL), (-3, ?)", "VALUES (?, ...), ..."),
        ("f(1, a, 2), g(3)", "f(?, a, ?), g(?)"),
        ("a = 'it's secret'", "a = ? ..."),
        ("BEGIN; DELETE FROM t;", "BEGIN; DELETE FROM t"),
        ("[\x1b\n\u{9b}\u{202e}] \x07", r"[\u{1b}\n\u{9b}\u{202e}] \u{7}"),
    ] {
        assert_eq!(form(sql), expected);
    }
}

#[test]
fn the_fast_path_over_lists_changes_no_normal_form() {
    let common = ["1", " -2.5", "?", "?7", "NULL", "'a'", "')'"];
    let rare = [
        "a", "1e-3", "0x1f", "nullx", "'it''s'", "'it's'", "'\0'", "x'00'", "\"q\"", "1 ", "?1.", "(", ")",
        ";", "...", "",
    ];
    let mut random = Prng::for_commit(2);
    let mut below = |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
    for round in 0..2000 {
        let mut items = Vec::new();
        for _ in 0..10 {
            let width = if below(8) == 0 { below(4) } else { round % 4 };
            let values: Vec<_> = (0..width.max(1))
                .map(|_| if below(12) == 0 { rare[below(rare.len())] } else { common[below(common.len())] })
                .collect();
            items.push(if width == 0 { values.concat() } else { format!("({})", values.join(",")) });
        }
        let sql = items.join(",");
        // The fast path stops at comments.
        assert_eq!(form(&sql), form(sql.replace(',', ",/**/")), "{sql:?}");
    }
}

#[test]
fn a_double_quoted_word_stays_only_where_it_cannot_be_a_string() {
    for sql in [
        r#"SELECT "t"."a" AS "b", "V" FROM "t" WHERE "V" IS DISTINCT FROM "V""#,
        r#"INSERT INTO "t" ("a", "b") VALUES ("V", "V")"#,
        r#"UPDATE "t" SET "a" = "V""#,
        r#"VACUUM main INTO "V""#,
        r#"VACUUM INTO lower("V")"#,
    ] {
        assert_eq!(form(sql), sql.replace("\"V\"", "\"?\""));
    }
}

#[test]
fn any_bytes_give_one_short_line() {
    assert_eq!(form(format!("SELECT '{}'", "secret ".repeat(9000))), "SELECT ? ...");
    let mut random = Prng::for_commit(1);
    let bytes = b"'\"[](),,?1.ex-;/* \n\x1b\xc3\xa9\xff";
    for length in (0..2000).map(|round| if round % 100 == 0 { 20_000 } else { round % 40 }) {
        let sql: Vec<u8> = (0..length)
            .map(|_| bytes[usize::from(random.next_u64().to_le_bytes()[0]) % bytes.len()])
            .collect();
        let form = form(&sql);
        assert!(form.len() <= TEXT_BYTES_MAX + 4 && !form.contains(char::is_control), "{sql:?}");
    }
}

fn call(table: &mut StatementTable, db: u8, sql: &str, total_ns: u64, now: u64) {
    let name = [db; limits::DATABASE_NAME_BYTES_MAX];
    let sql = sql.as_bytes();
    let text = table.text_of(
        (DatabaseId(db.into()), || &name[..]),
        (sql, StatementClass::of_text(sql).fingerprint),
        false,
    );
    table.record(&text.unwrap(), &Totals { calls: 1, total_ns, ..Totals::default() }, Time(now));
}

#[test]
fn each_database_has_its_own_statistics() {
    let mut table = StatementTable::new(true);
    [1, 2, 1, 2].into_iter().for_each(|db| call(&mut table, db, "SELECT 1", 1, 0));
    assert!(table.list().iter().map(|it| it.totals.calls).eq([2, 2]));
}

#[test]
fn a_flood_of_texts_stays_within_4_mib_and_spares_costly_and_frequent_statements() {
    let texts = std::env::var("DQLITE_TEST_TEXTS").map_or(10_000, |count| count.parse().unwrap());
    let mut table = StatementTable::new(true);
    let long = "a".repeat(TEXT_BYTES_MAX);
    call(&mut table, 1, "costly", u64::MAX, 0);
    for number in 0..texts {
        // The last ones fill the table with the longest texts.
        let tail = if number + 2000 < texts { "" } else { &long };
        call(&mut table, 1, &format!("SELECT c{number}{tail}"), number, number);
        if number % 100 == 0 {
            call(&mut table, 1, "frequent", 0, number);
        }
        assert!(tail.is_empty() || table.bytes() < 4 << 20, "{}", table.bytes());
    }
    let list = table.list();
    let calls = |sql| list.iter().find(|it| it.sql == sql).unwrap().totals.calls;
    assert_eq!((calls("costly"), calls("frequent")), (1, texts.div_ceil(100)));
    assert!(list.len() <= STATEMENTS_MAX);
    assert_eq!(table.dropped() + list.len() as u64, texts + 2);
}

#[test]
fn many_slow_statements_are_counted_and_do_not_hide_a_holder() {
    let lines = lines_of(|| {
        let mut log = SlowLog::default();
        (0..100).for_each(|_| log.log_statement(1, format_args!("a"), None, Time(0)));
        log.log_holder(2, format_args!("b"), None, Time(0));
        log.log_statement(3, format_args!("c"), None, Time(0).after(Duration::from_secs(60)));
    });
    assert_eq!(
        lines[LINES_MAX as usize..],
        ["long transaction: connection 2 b", "slow statement: connection 3 c (90 earlier lines omitted)"]
    );
}
