//! Sizes and durations with units, such as `1.5G` and `1m30s`.

use std::ops::RangeInclusive;
use std::time::Duration;

/// One second in nanoseconds.
const SECOND: u128 = 1_000_000_000;
const DAY: u128 = 86_400 * SECOND;

/// Only in lower case: `M` could be months or mebibytes.
const TIME_UNITS: [(&[&str], u128); 6] = [
    (&["ms", "msec", "millisecond", "milliseconds"], SECOND / 1000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3600 * SECOND),
    (&["d", "day", "days"], DAY),
    (&["w", "week", "weeks"], 7 * DAY),
];

/// In either case. All are powers of 1,024.
const SIZE_UNITS: [(&[&str], u128); 5] = [
    (&["b", "bytes"], 1),
    (&["k", "kb", "ki", "kib"], 1 << 10),
    (&["m", "mb", "mi", "mib"], 1 << 20),
    (&["g", "gb", "gi", "gib"], 1 << 30),
    (&["t", "tb", "ti", "tib"], 1 << 40),
];

/// The unit of a bare number, and of the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Milliseconds,
    Seconds,
    Days,
    Bytes,
    Kib,
    Mib,
}

impl Unit {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Milliseconds => "ms",
            Self::Seconds => "seconds",
            Self::Days => "days",
            Self::Bytes => "bytes",
            Self::Kib => "KiB",
            Self::Mib => "MiB",
        }
    }

    /// The text as a number of this unit. A size is rounded up, since 0 often means "no limit"; a duration must be
    /// whole. An error says what was expected, and the caller adds what was found.
    pub fn parse(self, text: &str) -> Result<u64, String> {
        self.parse_within(text, 0..=u64::MAX)
    }

    /// Like [`Self::parse`], with limits.
    pub fn parse_within<T>(self, text: &str, range: RangeInclusive<T>) -> Result<T, String>
    where
        T: TryFrom<u128> + PartialOrd + std::fmt::Display,
    {
        let amount = self.amount(text).ok_or_else(|| self.expected())?;
        let name = self.name();
        if !self.is_size() && !amount.is_multiple_of(self.factor()) {
            return Err(format!("expected a whole number of {name}"));
        }
        let number = T::try_from(amount.div_ceil(self.factor())).ok().filter(|it| range.contains(it));
        number.ok_or_else(|| format!("expected {} to {} {name}", range.start(), range.end()))
    }

    /// Like [`Self::parse`] for a unit of time, but fractions of the unit are kept.
    pub fn duration(self, text: &str) -> Result<Duration, String> {
        let convert =
            |ns: u128| Some(Duration::new((ns / SECOND).try_into().ok()?, (ns % SECOND).try_into().ok()?));
        self.amount(text).and_then(convert).ok_or_else(|| self.expected())
    }

    /// Bytes or nanoseconds. A duration may have several terms.
    fn amount(self, text: &str) -> Option<u128> {
        let is_numeric = |found: char| found.is_ascii_digit() || found == '.';
        let text = text.trim();
        let mut rest = text.strip_prefix('+').unwrap_or(text);
        let mut sum = 0_u128;
        if rest.chars().all(is_numeric) {
            return scale(rest, self.factor());
        }
        while !rest.is_empty() {
            let (number, after) = rest.split_at_checked(rest.find(|found| !is_numeric(found))?)?;
            let end =
                if self.is_size() { after.len() } else { after.find(is_numeric).unwrap_or(after.len()) };
            let (suffix, tail) = after.split_at_checked(end)?;
            rest = tail;
            sum = sum.checked_add(scale(number, self.factor_of(suffix.trim())?)?)?;
        }
        Some(sum)
    }

    fn factor_of(self, suffix: &str) -> Option<u128> {
        let unit = if self.is_size() {
            SIZE_UNITS.iter().find(|(names, _)| names.iter().any(|name| name.eq_ignore_ascii_case(suffix)))
        } else {
            TIME_UNITS.iter().find(|(names, _)| names.contains(&suffix))
        };
        unit.map(|(_, factor)| *factor)
    }

    fn factor(self) -> u128 {
        match self {
            Self::Milliseconds => SECOND / 1000,
            Self::Seconds => SECOND,
            Self::Days => DAY,
            Self::Bytes => 1,
            Self::Kib => 1 << 10,
            Self::Mib => 1 << 20,
        }
    }

    fn is_size(self) -> bool {
        matches!(self, Self::Bytes | Self::Kib | Self::Mib)
    }

    fn expected(self) -> String {
        let units = if self.is_size() { "size in K, M, G or T" } else { "duration in ms, s, m, h, d or w" };
        format!("expected a number of {} or a {units}", self.name())
    }
}

/// A decimal number times `factor`, rounded up.
fn scale(number: &str, factor: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    Some(digits.checked_mul(factor)?.div_ceil(10_u128.checked_pow(fraction.len().try_into().ok()?)?))
}

#[cfg(test)]
mod tests {
    use super::Duration;
    use super::Unit::{Bytes, Days, Kib, Mib, Milliseconds, Seconds};

    #[test]
    fn a_bare_number_has_the_unit_of_its_setting() {
        for unit in [Milliseconds, Seconds, Days, Bytes, Kib, Mib] {
            for text in ["0", "007", "+7", "18446744073709551615"] {
                assert_eq!(unit.parse(text).ok(), text.parse().ok(), "{text} {unit:?}");
            }
        }
        assert_eq!(Seconds.duration("18446744073709551615"), Ok(Duration::from_secs(u64::MAX)));
    }

    #[test]
    fn sizes_are_binary_and_rounded_up() {
        for text in ["1G", "1g", "1Gi", "1GB", " 1 GiB\n", "1024M", "1073741824B"] {
            assert_eq!(Mib.parse(text), Ok(1024), "{text}");
        }
        assert_eq!(["1.5G", ".1G", "1K", "0G"].map(|text| Mib.parse(text).unwrap()), [1536, 103, 1, 0]);
    }

    #[test]
    fn durations_are_exact() {
        for text in ["90s", "1.5m", "1m30s", "1 min 30 seconds", "90000ms"] {
            assert_eq!(Seconds.parse(text), Ok(90), "{text}");
        }
        assert_eq!(Days.parse("2w"), Ok(14));
        assert_eq!(Days.parse("6m").unwrap_err(), "expected a whole number of days");
        assert_eq!(Seconds.duration("0.25"), Ok(Duration::from_millis(250)));
    }

    #[test]
    fn other_texts_are_refused() {
        let huge = "9".repeat(38);
        let tiny = format!("0.{}1m", "0".repeat(99));
        for text in ["", ".", "m", "-1m", "1,5m", "1.2.3m", "1m30", "1 2", "1e3", "1é", &huge, &tiny] {
            assert!(Seconds.duration(text).is_err() && Mib.parse(text).is_err(), "{text}");
        }
        assert!(Seconds.parse("5M").is_err() && Mib.parse("5s").is_err() && Mib.parse("1G1M").is_err());
        assert_eq!(Mib.parse_within("5G", 1..=4096_u32).unwrap_err(), "expected 1 to 4096 MiB");
    }
}
