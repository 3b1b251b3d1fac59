//! Warnings that recur, with each attempt of another server for example, and are logged once per
//! interval.

use std::time::Duration;

use crate::base::Time;

/// Time between two equal lines.
const INTERVAL: Duration = Duration::from_secs(30);

/// Limit for different lines within one interval.
const LINES_MAX: usize = 16;

/// Lines that were logged a short while ago.
#[derive(Debug, Default)]
pub struct Logged(Vec<(String, Time)>);

impl Logged {
    /// Logs the warning, unless it was logged a short while ago.
    pub fn warn(&mut self, text: &str, now: Time) {
        if self.should_log(text, now) {
            log::warn!("{text}");
        }
    }

    /// Returns whether this text should be logged now, and if so remembers it.
    pub fn should_log(&mut self, text: &str, now: Time) -> bool {
        self.0.retain(|(_, logged)| now.since(*logged) < INTERVAL);
        let should_log = self.0.len() < LINES_MAX && !self.0.iter().any(|(known, _)| known == text);
        if should_log {
            self.0.push((text.to_owned(), now));
        }
        should_log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_refused_servers_that_connect_in_turn_are_logged_once_each() {
        let mut logged = Logged::default();
        let news = |second| {
            let now = Time(0).after(Duration::from_secs(second));
            ["a", "b"].map(|text| logged.should_log(text, now))
        };
        let news = [0, 1, 29, 30, 31].map(news);
        assert_eq!(news, [[true; 2], [false; 2], [false; 2], [true; 2], [false; 2]]);
    }
}
