//! Rewrites dates as people write them in the form of ISO 8601.

use anyhow::{bail, ensure};
use jiff::civil::{Date, Time};

use crate::commands::sql::import::notation::{Clue, Evidence, Notation};

/// A format of a day, and the order of day and month that it assumes.
type Format = (&'static str, Option<Notation>);

const YEAR_FIRST: &[Format] = &[("%Y/%m/%d", None), ("%Y/%b/%d", None), ("%Y/%B/%d", None)];
const YEAR_LAST: &[Format] = &[
    ("%d/%m/%Y", Some(Notation::DayFirst)),
    ("%m/%d/%Y", Some(Notation::MonthFirst)),
    ("%d/%b/%Y", None),
    ("%d/%B/%Y", None),
    ("%b/%d/%Y", None),
    ("%B/%d/%Y", None),
];

/// Returns `None` if the field is no date. Fails if it contradicts the `named` order, or can be two dates and the column
/// does not show which. All after the hour is left to the caller to check.
pub fn to_iso(field: &str, named: Option<Notation>, column: &mut Evidence) -> anyhow::Result<Option<String>> {
    let (mut days, time) = split(field);
    let Some(&(first, _)) = days.first() else { return Ok(None) };
    let mut order = named;
    if named.is_none() && days.iter().any(|(other, _)| *other != first) {
        order = column.notation();
        if order.is_none() {
            let remedy = "name the order with --date-order mdy (month first) or --date-order dmy (day first)";
            bail!(column.refusal("the day or the month may come first", remedy));
        }
        column.handle_used();
    }
    if let Some(order) = order {
        days.retain(|(_, assumed)| assumed.is_none_or(|it| it == order));
        ensure!(!days.is_empty(), "expected {order}, as --date-order says, found the other order");
    }
    let Some((day, _)) = days.first() else { return Ok(None) };
    Ok(if time.is_empty() {
        Some(day.to_string())
    } else {
        with_24_hours(&time).map(|time| format!("{day} {time}"))
    })
}

/// What the field shows of the order of day and month.
pub fn clue(field: &str) -> Option<Clue> {
    match *split(field).0 {
        [(_, order)] => order.map(Clue::Requires),
        [(one, _), (other, _)] if one != other => Some(Clue::TwoReadings),
        _ => None,
    }
}

/// Whether the field is a date that begins with its day and month as numbers.
pub fn has_order(field: &str) -> bool {
    split(field).0.iter().any(|(_, order)| order.is_some())
}

/// Whether the field's day is valid only with a century before its last two digits.
pub fn has_short_year(field: &str) -> bool {
    let (day, _) = day_and_time(field);
    let day = day.trim_end_matches([' ', ',']);
    let (start, year) = day.split_at(day.trim_end_matches(|it: char| it.is_ascii_digit()).len());
    year.len() == 2 && readings(day).is_empty() && !readings(&format!("{start}20{year}")).is_empty()
}

/// The readings of the field's day, and the text of its time.
fn split(field: &str) -> (Vec<(Date, Option<Notation>)>, String) {
    let (day, time) = day_and_time(field);
    (readings(&day), time)
}

fn day_and_time(field: &str) -> (String, String) {
    let field = field.trim().replace(char::is_whitespace, " ");
    let before_hour =
        field.split_once(':').map(|(start, _)| start.trim_end_matches(|it: char| it.is_ascii_digit()));
    let (day, time) = field.split_at(before_hour.map_or(field.len(), str::len));
    // In `2026-03-04-05:00`, an offset from UTC follows the day.
    let day = if day.ends_with('-') { "" } else { day.strip_suffix('T').unwrap_or(day) };
    (day.to_owned(), time.to_owned())
}

/// The days that the text can mean, each with the order that it assumes. A year needs four digits, since its century
/// would be a guess.
fn readings(text: &str) -> Vec<(Date, Option<Notation>)> {
    let text = text.to_ascii_lowercase();
    let words = text.split([' ', ',', '.', '/', '-', '年', '月', '日']);
    let words: Vec<_> = words.filter(|word| !["", "of", "at"].contains(word)).map(plain_word).collect();
    let (weekdays, rest) = match words.as_slice() {
        [_, rest @ ..] if rest.len() == 3 => (&["%a/", "%A/"][..], rest),
        all => (&[""][..], all),
    };
    let is_year = |word: &str| word.len() == 4 && word.bytes().all(|byte| byte.is_ascii_digit());
    let formats = match rest {
        [year, _, _] if is_year(year) && !text.starts_with('-') => YEAR_FIRST,
        [_, _, year] if is_year(year) => YEAR_LAST,
        _ => &[],
    };
    let text = words.join("/");
    let read = |(format, order): &Format| {
        let day =
            weekdays.iter().find_map(|weekday| Date::strptime(format!("{weekday}{format}"), &text).ok());
        day.map(|day| (day, *order))
    };
    formats.iter().filter_map(read).collect()
}

/// A day without its ordinal ending, or a month as jiff abbreviates it.
fn plain_word(word: &str) -> &str {
    let number = ["st", "nd", "rd", "th"].iter().find_map(|ending| word.strip_suffix(ending));
    number.filter(|it| it.parse::<u8>().is_ok()).unwrap_or(if word == "sept" { "sep" } else { word })
}

fn with_24_hours(time: &str) -> Option<String> {
    let time = time.to_ascii_uppercase();
    let (hour, rest) = time.split_once(':')?;
    for half in ["AM", "PM"] {
        if let Some((minutes, zone)) = rest.split_once(half) {
            let hour = Time::strptime("%I:%M %p", format!("{hour}:00 {half}")).ok()?.hour();
            return Some(format!("{hour:02}:{}{zone}", minutes.trim_end()));
        }
    }
    Some(format!("{:02}:{rest}", hour.parse::<u8>().ok()?))
}
