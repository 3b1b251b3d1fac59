//! A time or a position to restore to. What is printed for it means the same.
#![no_main]

use std::sync::LazyLock;

use dqlite_archive::{Place, time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// On a day when the clocks go back.
static NOW: LazyLock<ZonedDateTime> = LazyLock::new(|| {
    let now: Timestamp = "2026-10-25T12:00:00Z".parse().unwrap();
    ZonedDateTime::new(now, TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap())
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let text = &String::from_utf8_lossy(data);
    if let Ok(microseconds) = time::parse(text, &NOW) {
        assert_eq!(time::parse(&time::show(microseconds), &NOW).ok(), Some(microseconds));
        assert!(!text.ends_with(" ago") || microseconds <= time::parse("now", &NOW).unwrap());
    }
    if let Ok(place) = text.parse::<Place>() {
        assert_eq!(place.to_string().parse::<Place>().ok().map(Place::index), Some(place.index()));
    }
});
