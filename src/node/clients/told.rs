//! What a front end and archivers have told this node, which repeats it in reports and metrics.

use crate::base::Time;
use crate::codec::client::archived::{ArchiveHealth, ArchiveSummary, Archived, ExpectedArchives};
use crate::codec::client::front_end::Expiry;
use crate::node::effect::Effect;
use crate::node::stats::ReportedDates;

#[derive(Default)]
pub(in crate::node) struct Told {
    dates: ReportedDates,
    archives: ExpectedArchives,
}

impl Told {
    pub fn dates(&self) -> ReportedDates {
        self.dates
    }

    pub fn handle_expiry(&mut self, expiry: Expiry) {
        self.dates.expiry = expiry;
    }

    /// Takes what [`Effect::ExpectArchive`] has stored before this start.
    pub fn expect_archives(&mut self, stored: &str, now: Time) {
        self.archives = ExpectedArchives::load(stored, now.since(Time(0)));
        self.dates.archive = self.archives.times();
    }

    /// Returns the effect that stores which archives are expected, if that has changed.
    pub fn handle_archived(
        &mut self,
        times: Archived,
        health: Option<ArchiveHealth>,
        now: Time,
    ) -> Option<Effect> {
        let before = self.archives.stored();
        self.archives.handle_archived(times, health, now.since(Time(0)));
        self.dates.archive = self.archives.times();
        let after = self.archives.stored();
        (after != before).then_some(Effect::ExpectArchive(after))
    }

    /// The state of each archive, for a report.
    pub fn archive_items(&self, now: Time) -> Vec<(String, String)> {
        ArchiveSummary::report_items(&self.archives.summaries(now.since(Time(0))))
    }
}
