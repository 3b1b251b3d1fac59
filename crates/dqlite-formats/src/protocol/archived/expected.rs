//! The archives that a node expects, and what their archivers have reported. Times come from a monotonic clock.
//!
//! Once an archiver has reported a location, the node expects further reports until a request cancels that.
//! Invariant: a healthy report hides neither the silence of another location nor the problem of another archiver.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ArchiveHealth, ArchiveSummary, Archived, Branch};

/// How long after a start the first report may take.
const FIRST_REPORT: Duration = Duration::from_secs(10);

/// An archiver that has not reported for this long has ended or stands by. Each reports every two seconds.
const SILENCE: Duration = Duration::from_secs(5);

/// Limit for locations. Further ones share the entry without a name.
const LOCATIONS_MAX: usize = 8;

/// Limit for the archivers of one location. Beyond it, the oldest report is evicted.
const ARCHIVERS_MAX: usize = 8;

#[derive(Clone, Debug)]
struct Received {
    times: Archived,
    health: ArchiveHealth,
    at: Duration,
}

#[derive(Debug, Default)]
struct Expected {
    branch: Option<Branch>,
    /// The last report of each archiver, oldest first.
    reports: Vec<Received>,
}

impl Expected {
    fn is_silent(&self, now: Duration) -> bool {
        self.reports.last().is_none_or(|last| now.saturating_sub(last.at) >= SILENCE)
    }

    fn add(&mut self, new: Received) {
        self.reports
            .retain(|old| old.health.writer != new.health.writer && new.at.saturating_sub(old.at) < SILENCE);
        if self.reports.len() >= ARCHIVERS_MAX {
            self.reports.remove(0);
        }
        self.reports.push(new);
    }

    fn writer(&self) -> Option<&Received> {
        self.reports.iter().max_by_key(|report| (report.health.is_storing, report.times.commit > 0))
    }

    fn unhealthy_reports(&self) -> impl Iterator<Item = (Archived, &ArchiveHealth)> {
        let all = self.reports.iter().map(|report| (report.times, &report.health));
        all.filter(|(_, health)| health.seconds_left == 0)
    }

    /// The writer's times. If nothing was reported since the node started, the deadline is far in the past.
    fn times(&self) -> Archived {
        let times = self.writer().map_or(Archived { due: 1, ..Archived::default() }, |report| report.times);
        Archived {
            due: self.unhealthy_reports().map(|(times, _)| times.due).fold(times.due, u64::min),
            ..times
        }
    }

    fn reported(&self, now: Duration) -> Option<(ArchiveHealth, u64)> {
        let (mut health, at) = self.writer().map(|report| (report.health.clone(), report.at))?;
        let age = now.saturating_sub(at).as_secs();
        let mut problems: Vec<&str> =
            self.unhealthy_reports().map(|(_, health)| health.problem.as_str()).collect();
        health.seconds_left = if problems.is_empty() { health.seconds_left.saturating_sub(age) } else { 0 };
        problems.retain(|problem| !problem.is_empty());
        problems.sort_unstable();
        health.problem = problems.join("\n");
        Some((health, age))
    }
}

/// All archives that a node expects, by location.
#[derive(Debug, Default)]
pub struct ExpectedArchives {
    locations: BTreeMap<String, Expected>,
    started: Duration,
}

impl ExpectedArchives {
    /// Loads the text that [`Self::stored`] returned before a restart. Release 5 stored an empty text.
    pub fn load(stored: &str, now: Duration) -> Self {
        let lines = stored.lines().filter_map(|line| line.split_once(' ')).take(LOCATIONS_MAX + 1);
        let expected = |branch| Expected { branch: Branch::parse(branch), ..Expected::default() };
        let mut locations: BTreeMap<_, _> =
            lines.map(|(branch, name)| (ArchiveHealth::clean(name), expected(branch))).collect();
        if locations.is_empty() {
            locations.insert(String::new(), Expected::default());
        }
        Self { locations, started: now }
    }

    /// The state to persist across restarts; `None` if no archive is expected.
    pub fn stored(&self) -> Option<String> {
        let line = |(name, expected): (&String, &Expected)| {
            format!("{} {name}\n", expected.branch.map_or("-".to_owned(), |branch| branch.to_string()))
        };
        (!self.locations.is_empty()).then(|| self.locations.iter().map(line).collect())
    }

    /// Handles the request ARCHIVED. Without `health`, it can only cancel all locations.
    pub fn handle_archived(&mut self, times: Archived, health: Option<ArchiveHealth>, now: Duration) {
        let (mut name, mut branch) =
            health.as_ref().map(|it| (it.location.clone(), it.branch)).unwrap_or_default();
        if times.due == 0 {
            self.locations.retain(|known, _| !name.is_empty() && !known.is_empty() && *known != name);
            return;
        }
        let Some(health) = health else { return };
        self.locations.retain(|known, expected| !known.is_empty() || !expected.is_silent(now));
        if self.locations.len() >= LOCATIONS_MAX && !self.locations.contains_key(&name) {
            name = String::new();
            branch = None;
        }
        let expected = self.locations.entry(name).or_default();
        expected.branch = branch.map(|new| new.or_later(expected.branch)).or(expected.branch);
        expected.add(Received { times, health, at: now });
    }

    /// The times of the location that is due first.
    pub fn times(&self) -> Archived {
        self.locations.values().map(Expected::times).min_by_key(|times| times.due).unwrap_or_default()
    }

    pub fn summaries(&self, now: Duration) -> Vec<ArchiveSummary> {
        let awaited = FIRST_REPORT.saturating_sub(now.saturating_sub(self.started)).as_secs();
        let summary = |(name, expected): (&String, &Expected)| {
            let reported = expected.reported(now);
            ArchiveSummary {
                location: name.clone(),
                branch: expected.branch,
                times: expected.times(),
                seconds_left: reported.as_ref().map_or(awaited, |(health, _)| health.seconds_left),
                reported,
            }
        };
        self.locations.iter().map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::report::Report;

    fn tell(all: &mut ExpectedArchives, location: &str, writer: u64, seconds_left: u64, now: u64) {
        let location = location.to_owned();
        let branch = Some(Branch { history: 7, number: writer });
        let health = ArchiveHealth { writer, seconds_left, location, branch, ..ArchiveHealth::default() };
        let times = Archived { due: u64::MAX, ..Archived::default() };
        all.handle_archived(times, Some(health), Duration::from_secs(now));
    }

    fn reported(all: &ExpectedArchives, now: u64) -> Vec<ArchiveSummary> {
        Report::from_iter(ArchiveSummary::report_items(&all.summaries(Duration::from_secs(now)))).archives()
    }

    fn left(all: &ExpectedArchives, now: u64) -> Vec<u64> {
        reported(all, now).iter().map(|it| it.seconds_left).collect()
    }

    #[test]
    fn a_silent_location_is_stuck_whatever_its_clock_said_until_it_is_forgotten() {
        let mut all = ExpectedArchives::default();
        tell(&mut all, "a", 1, 30, 2);
        tell(&mut all, "b", 2, 30, 30);
        assert_eq!([left(&all, 31), left(&all, 32)], [[1, 29], [0, 28]]);
        let only = ArchiveHealth { location: "a".to_owned(), ..ArchiveHealth::default() };
        all.handle_archived(Archived::default(), Some(only), Duration::from_secs(32));
        assert_eq!(left(&all, 32), [28]);
        all.handle_archived(Archived::default(), None, Duration::from_secs(32));
        assert_eq!((left(&all, 32), all.stored()), (vec![], None));
    }

    #[test]
    fn one_archiver_does_not_hide_the_trouble_of_another() {
        let mut all = ExpectedArchives::default();
        for (writer, seconds_left, now, expected) in
            [(1, 0, 0, 0), (2, 30, 1, 0), (1, 30, 2, 30), (1, 0, 3, 0), (2, 30, 8, 30)]
        {
            tell(&mut all, "a", writer, seconds_left, now);
            assert_eq!(left(&all, now), [expected], "at {now}");
        }
    }

    #[test]
    fn locations_and_their_latest_branches_outlast_a_restart() {
        let mut all = ExpectedArchives::default();
        [2, 1].into_iter().for_each(|writer| tell(&mut all, "a b", writer, 30, 0));
        let all = ExpectedArchives::load(&all.stored().unwrap(), Duration::from_secs(5));
        let found = &reported(&all, 5)[0];
        assert_eq!((found.location.as_str(), found.branch), ("a b", Some(Branch { history: 7, number: 2 })));
        assert_eq!([left(&all, 5), left(&all, 15)], [[10], [0]]);
    }

    #[test]
    fn the_first_report_names_an_archive_that_was_stored_without_its_location() {
        let mut all = ExpectedArchives::load("", Duration::ZERO);
        assert_eq!(left(&all, 10), [0]);
        tell(&mut all, "a", 1, 30, 50);
        assert_eq!(left(&all, 50), [30]);
    }

    #[test]
    fn a_report_without_a_location_does_not_hide_a_silent_archive() {
        let mut all = ExpectedArchives::default();
        tell(&mut all, "a", 1, 30, 0);
        all.handle_archived(Archived { due: u64::MAX, ..Archived::default() }, None, Duration::from_secs(40));
        assert_eq!(left(&all, 40), [0]);
        tell(&mut all, "", 2, 30, 40);
        assert_eq!(left(&all, 40), [30, 0]);
    }

    #[test]
    fn a_location_beyond_the_limit_still_shows_its_trouble() {
        let mut all = ExpectedArchives::default();
        (0..20).for_each(|number| tell(&mut all, &number.to_string(), number, 19 - number, 0));
        assert_eq!(left(&all, 0), [0, 19, 18, 17, 16, 15, 14, 13, 12]);
    }
}
