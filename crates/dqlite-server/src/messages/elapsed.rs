//! Formats elapsed times for display.

use std::time::Duration;

/// Nanoseconds as one short word, such as `85us`, `3.2ms` or `4m05s`.
pub fn elapsed(ns: u64) -> String {
    let time = Duration::from_nanos(ns);
    match time.as_secs() {
        0 if ns == 0 => "0".to_owned(),
        0 if ns < 1_000_000 => format!("{}us", time.as_micros()),
        0 => format!("{:.1}ms", time.as_secs_f64() * 1000.0),
        1..60 => format!("{:.1}s", time.as_secs_f64()),
        seconds @ 60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_magnitude_has_its_unit() {
        let shown = [0, 85, 3_200, 1_500_000, 245_000_000, 7_380_000_000].map(|us| super::elapsed(us * 1000));
        assert_eq!(shown, ["0", "85us", "3.2ms", "1.5s", "4m05s", "2h03m"]);
    }
}
