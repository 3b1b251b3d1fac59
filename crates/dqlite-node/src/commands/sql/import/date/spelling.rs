//! Rewrites dates as people write them in the form of ISO 8601.

use anyhow::ensure;
use jiff::civil::{Date, Time};

const YEAR_FIRST: &[&str] = &["%Y/%m/%d", "%Y/%b/%d", "%Y/%B/%d"];
const YEAR_LAST: &[&str] = &["%d/%m/%Y", "%m/%d/%Y", "%d/%b/%Y", "%d/%B/%Y", "%b/%d/%Y", "%B/%d/%Y"];

/// Returns `None` if the field is no date, and fails if it can be two. All after the hour is left to the caller to check.
pub fn to_iso(field: &str) -> anyhow::Result<Option<String>> {
    let field = field.trim().replace(char::is_whitespace, " ");
    let before_hour =
        field.split_once(':').map(|(start, _)| start.trim_end_matches(|it: char| it.is_ascii_digit()));
    let (day, time) = field.split_at(before_hour.map_or(field.len(), str::len));
    // In `2026-03-04-05:00`, an offset from UTC follows the day.
    if day.ends_with('-') {
        return Ok(None);
    }
    let days = readings(day.strip_suffix('T').unwrap_or(day));
    let Some(day) = days.first() else { return Ok(None) };
    ensure!(
        days.iter().all(|other| other == day),
        "the day or the month may come first: write a date like 2024-12-31, or see --as-is"
    );
    Ok(if time.is_empty() {
        Some(day.to_string())
    } else {
        with_24_hours(time).map(|time| format!("{day} {time}"))
    })
}

/// The days that the text can mean. A year needs four digits, since its century would be a guess.
fn readings(text: &str) -> Vec<Date> {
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
    let formats =
        formats.iter().flat_map(|format| weekdays.iter().map(move |weekday| format!("{weekday}{format}")));
    formats.filter_map(|format| Date::strptime(format, &text).ok()).collect()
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
