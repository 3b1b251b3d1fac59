//! What a front end and archivers have told this node, which repeats it in reports and metrics.
//!
//! Once an archiver has reported, an archive is *expected*, also after a restart, until a request says otherwise.

use std::time::Duration;

use crate::base::Time;
use crate::codec::client::archived::{AGE_ITEM, ArchiveHealth, Archived, SECONDS_LEFT_ITEM};
use crate::codec::client::front_end::Expiry;
use crate::node::stats::ReportedDates;

/// How long after a start the first report may take.
const FIRST_REPORT: Duration = Duration::from_secs(10);

/// For so long, good news of one archiver does not replace bad news of another. Each reports every two seconds.
const BAD_NEWS: Duration = Duration::from_secs(5);

#[derive(Default)]
enum Health {
    /// No archive is expected, or its archiver is of release 4.
    #[default]
    Unknown,
    /// No archiver has reported since the start at this time.
    Awaited(Time),
    Reported(ArchiveHealth, Time),
}

#[derive(Default)]
pub(in crate::node) struct Told {
    dates: ReportedDates,
    health: Health,
}

impl Told {
    pub fn dates(&self) -> ReportedDates {
        self.dates
    }

    pub fn handle_expiry(&mut self, expiry: Expiry) {
        self.dates.expiry = expiry;
    }

    /// An archive was expected before this start. Its report has long been due.
    pub fn expect_archive(&mut self, now: Time) {
        (self.dates.archive.due, self.health) = (1, Health::Awaited(now));
    }

    /// Returns whether an archive is expected, if that has changed.
    pub fn handle_archived(
        &mut self,
        times: Archived,
        health: Option<ArchiveHealth>,
        now: Time,
    ) -> Option<bool> {
        if let (Health::Reported(old, at), Some(new)) = (&self.health, &health)
            && old.writer != new.writer
            && old.seconds_left == 0
            && now.since(*at) < BAD_NEWS
        {
            return None;
        }
        let (was_expected, is_expected) = (self.dates.archive.due > 0, times.due > 0);
        self.dates.archive = times;
        self.health = health.filter(|_| is_expected).map_or(Health::Unknown, |it| Health::Reported(it, now));
        (was_expected != is_expected).then_some(is_expected)
    }

    /// The archive's health, for a report.
    pub fn archive_items(&self, now: Time) -> Vec<(&'static str, String)> {
        match &self.health {
            Health::Unknown => Vec::new(),
            Health::Awaited(start) => {
                vec![(
                    SECONDS_LEFT_ITEM,
                    FIRST_REPORT.saturating_sub(now.since(*start)).as_secs().to_string(),
                )]
            }
            Health::Reported(health, at) => {
                let age = now.since(*at).as_secs();
                let aged =
                    ArchiveHealth { seconds_left: health.seconds_left.saturating_sub(age), ..health.clone() };
                [aged.report_items(), vec![(AGE_ITEM, age.to_string())]].concat()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time(0).after(Duration::from_secs(seconds))
    }

    fn tell(told: &mut Told, writer: u64, seconds_left: u64, now: u64) -> Option<bool> {
        let health = ArchiveHealth { writer, seconds_left, ..ArchiveHealth::default() };
        told.handle_archived(Archived { due: u64::MAX, ..Archived::default() }, Some(health), at(now))
    }

    fn left(told: &Told, now: u64) -> Option<u64> {
        told.archive_items(at(now)).iter().find(|it| it.0 == SECONDS_LEFT_ITEM)?.1.parse().ok()
    }

    #[test]
    fn a_silent_archiver_is_stuck_whatever_its_clock_said_until_it_is_forgotten() {
        let mut told = Told::default();
        assert_eq!([tell(&mut told, 1, 30, 0), tell(&mut told, 1, 30, 2)], [Some(true), None]);
        assert_eq!([left(&told, 31), left(&told, 32)], [Some(1), Some(0)]);
        assert_eq!(told.handle_archived(Archived::default(), None, at(40)), Some(false));
        assert_eq!(left(&told, 40), None);
    }

    #[test]
    fn one_archiver_does_not_hide_the_trouble_of_another() {
        let mut told = Told::default();
        for (writer, seconds_left, now, expected) in
            [(1, 0, 0, 0), (2, 30, 1, 0), (1, 30, 2, 30), (1, 0, 3, 0), (2, 30, 8, 30)]
        {
            tell(&mut told, writer, seconds_left, now);
            assert_eq!(left(&told, now), Some(expected), "at {now}");
        }
    }
}
