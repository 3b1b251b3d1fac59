//! The node's state, for administrative clients.

use crate::base::health::{Health, Problem};
use crate::base::{Role, Time};
use crate::codec::client::archived::{ArchiveHealth, ArchiveSummary, Archived, ExpectedArchives};
use crate::codec::client::front_end::Expiry;
use crate::codec::client::report::{Report, item};
use crate::codec::client::verify::Check;
use crate::codec::identity::ClusterIdentity;
use crate::consensus::Consensus;
use crate::engine::Databases;
use crate::node::config::{CoreConfig, PagesAccess};
use crate::node::effect::Effect;
use crate::node::stats::{NodeStats, ReportedDates};
use crate::roles::{LeadWish, Targets};
use crate::session::{Access, Reply, Session};

/// Disk usage as reported by the file system; `None` where it is unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectorySpace {
    /// Bytes that can still be written.
    pub free: Option<u64>,
    /// Bytes of the files in the data directory.
    pub used: Option<u64>,
    /// The directory has the folder of programs that embed the node.
    pub is_embedded: bool,
}

/// The inputs from which a report is built.
pub(in crate::node) struct NodeReport<'a> {
    pub stats: NodeStats,
    pub health: Health,
    pub config: &'a CoreConfig,
    pub consensus: &'a Consensus,
    pub databases: &'a Databases,
    /// The size of the next snapshot before compression.
    pub snapshot_bytes: u64,
    pub targets: Option<Targets>,
    pub replacements: Vec<u64>,
    pub may_lack_voter: bool,
    pub lead: LeadWish,
    pub identity: Option<&'a ClusterIdentity>,
    pub space: DirectorySpace,
    pub archive: Vec<(String, String)>,
}

impl NodeReport<'_> {
    /// The items that this client may see.
    pub fn reply_for(&self, session: &Session) -> Reply {
        let mut report = self.items();
        let mut health = self.health.clone();
        report.add(item::DATABASES, self.database_names(session));
        self.add_verdict(&mut report, session.access());
        health.own.extend(self.space.free.and_then(|free| Problem::of_disk_space(free, self.snapshot_bytes)));
        if session.access() != Access::Full {
            // Sizes would reveal information about other clients' databases.
            report.retain(|name| !name.contains("bytes") && !ArchiveSummary::is_confidential(name));
            health.hide_details();
        }
        report.add_health(health);
        Reply::Message(report.encode())
    }

    fn add_verdict(&self, report: &mut Report, access: Access) {
        let Some(verdict) = &self.stats.verdict else { return };
        report.add(item::VERIFY_TIME, verdict.time());
        for check in Check::ALL.into_iter().filter(|check| verdict.findings(*check).next().is_some()) {
            let text = match access {
                Access::Full => verdict.findings(check).collect::<Vec<_>>().join("\n"),
                // Findings name the databases of others.
                Access::ReadWrite | Access::ReadOnly => "a certificate without limits shows why".to_owned(),
            };
            report.add(item::findings(check), text);
        }
    }

    /// The names of the databases that this client may use, separated by commas.
    fn database_names(&self, session: &Session) -> String {
        let existing = self.databases.iter().filter(|(_, state)| !state.is_new() && !state.is_deleted());
        let names = existing.map(|(_, state)| state.database.name()).filter(|name| session.may_use(name));
        let escaped = |name| String::from_utf8_lossy(name).replace('%', "%25").replace(',', "%2C");
        names.map(escaped).collect::<Vec<_>>().join(",")
    }

    fn items(&self) -> Report {
        let Self { stats, space, config, consensus, .. } = self;
        let sqlite = config.sqlite_version;
        let mut report: Report = self.archive.iter().cloned().collect();
        report.add(item::VERSION, crate::codec::C_API_VERSION.to_owned());
        report.add(item::RELEASE, u64::from(crate::codec::RELEASE));
        report
            .add(item::SQLITE, format!("{}.{}.{}", sqlite / 1_000_000, sqlite / 1000 % 1000, sqlite % 1000));
        report.add(item::ID, stats.id.0);
        report.add(item::INSTANCE, config.run() >> 32);
        report.add(item::ROLE, stats.role.map_or("none", Role::name).to_owned());
        report.add(item::AVAILABLE, stats.unavailable.is_none());
        report.add(item::LEADER, stats.leader.map_or(0, |leader| leader.0));
        report.add(item::TERM, stats.term.0);
        report.add(item::LAST_INDEX, stats.last.0);
        report.add(item::COMMIT_INDEX, stats.commit.0);
        report.add(item::APPLIED_INDEX, stats.applied.0);
        report.add(item::SNAPSHOT_INDEX, stats.snapshot.0);
        report.add(item::DATABASE_BYTES, self.databases.size().bytes);
        report.add(item::SNAPSHOT_BYTES_MAX, self.snapshot_bytes);
        report.add(item::CATCHING_UP, consensus.catching_up().map(|id| id.0).collect::<Vec<_>>());
        report.add(item::IN_CONTACT, consensus.in_contact().map(|id| id.0).collect::<Vec<_>>());
        report.add(item::REPLICATING, consensus.replicating().map(|id| id.0).collect::<Vec<_>>());
        report.add(
            item::ELECTION_TIMEOUT_MS,
            u64::try_from(config.consensus.election_timeout.as_millis()).ok(),
        );
        report.add(item::LOST_INDEX, consensus.lacks().map(|(_, index)| index.0));
        report.add(item::SQLITE_EXTENSIONS, config.sqlite_extensions.map(str::to_owned));
        let pages = match config.settings.pages {
            PagesAccess::Off => "off",
            PagesAccess::Read => "read",
            PagesAccess::Write => "write",
        };
        report.add(item::PAGES, pages.to_owned());
        // A new node takes its own targets from these.
        if let Some(Targets { voters, standbys }) = self.targets {
            report.add(item::TARGET_VOTERS, voters);
            report.add(item::TARGET_STANDBYS, standbys);
        }
        report.add(item::REPLACEMENTS, Some(self.replacements.clone()).filter(|ids| !ids.is_empty()));
        report.add(item::MAY_LACK_VOTER, self.may_lack_voter.then_some(true));
        report.add(item::LEAD, self.lead.preference.name().to_owned());
        report.add(item::DECLINES_LEAD, self.lead.declines.then_some(true));
        report.add(item::CHOSEN_LEADER, self.lead.chosen_leader.map(|id| id.0));
        if let Some(own) = self.identity {
            report.add(item::CLUSTER, own.id.to_string());
            report.add(item::CLUSTER_ORIGIN, own.origin.name().to_owned());
            report.add(item::CLUSTER_RECORD, own.clone());
        }
        report.add(item::EMBEDDED, space.is_embedded.then_some(true));
        report.add(item::DIRECTORY_BYTES, space.used);
        report.add(item::FREE_BYTES, space.free);
        let Expiry { certificate, ca, renew_by } = stats.dates.expiry;
        for (item, at) in
            [(item::CERTIFICATE_EXPIRES, certificate), (item::CA_EXPIRES, ca), (item::RENEW_BY, renew_by)]
        {
            report.add(item, (at > 0).then_some(at));
        }
        report
    }
}

/// What a front end and archivers have told this node, which repeats it in reports and metrics.
#[derive(Default)]
pub(in crate::node) struct ExternalStatus {
    dates: ReportedDates,
    archives: ExpectedArchives,
}

impl ExternalStatus {
    pub fn dates(&self) -> ReportedDates {
        self.dates
    }

    pub fn handle_expiry(&mut self, expiry: Expiry) {
        self.dates.expiry = expiry;
    }

    /// Loads what [`Effect::ExpectArchive`] has stored before this start.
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
