//! The node's state, for clients that look after the cluster.

use crate::base::Role;
use crate::codec::client::archived::PROBLEM_ITEM;
use crate::codec::client::extension;
use crate::codec::client::front_end::Expiry;
use crate::codec::client::verify::Check;
use crate::codec::identity::{ClusterIdentity, REPORT_ITEM};
use crate::consensus::Consensus;
use crate::engine::Databases;
use crate::node::stats::NodeStats;
use crate::roles::Targets;
use crate::session::{Access, Reply, Session};

/// What only the file system knows; `None` where it does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectorySpace {
    /// Bytes that can still be written.
    pub free: Option<u64>,
    /// Bytes of the files in the data directory.
    pub used: Option<u64>,
}

/// What a report is made of.
pub(in crate::node) struct NodeReport<'a> {
    pub stats: NodeStats,
    pub sqlite_version: u32,
    pub sqlite_extensions: Option<&'a str>,
    pub consensus: &'a Consensus,
    pub databases: &'a Databases,
    /// The size of the next snapshot before compression.
    pub snapshot_bytes: u64,
    pub targets: Option<Targets>,
    pub identity: Option<&'a ClusterIdentity>,
    pub space: DirectorySpace,
    pub archive: Vec<(&'static str, String)>,
}

impl NodeReport<'_> {
    /// The items that this client may see.
    pub fn reply_for(&self, session: &Session) -> Reply {
        let mut items = self.items();
        items.push(("databases", self.database_names(session)));
        items.extend(self.verdict_items(session.access()));
        if session.access() != Access::Full {
            // Sizes tell of the databases of others.
            items.retain(|(name, _)| !name.contains("bytes"));
            items.retain(|(name, _)| *name != PROBLEM_ITEM);
        }
        Reply::Message(extension::encode_report(&items))
    }

    fn verdict_items(&self, access: Access) -> Vec<(&'static str, String)> {
        let Some(verdict) = &self.stats.verdict else { return Vec::new() };
        let mut items = vec![("verify_time", verdict.time().to_string())];
        for check in Check::ALL.into_iter().filter(|check| verdict.findings(*check).next().is_some()) {
            let text = match access {
                Access::Full => verdict.findings(check).collect::<Vec<_>>().join("\n"),
                // Findings name the databases of others.
                Access::ReadWrite | Access::ReadOnly => "a certificate without limits shows why".to_owned(),
            };
            items.push((check.report_item(), text));
        }
        items
    }

    /// The names of the databases that this client may use, separated by commas.
    fn database_names(&self, session: &Session) -> String {
        let existing = self.databases.iter().filter(|(_, state)| !state.is_new() && !state.is_deleted());
        let names = existing.map(|(_, state)| state.database.name()).filter(|name| session.may_use(name));
        let escaped = |name| String::from_utf8_lossy(name).replace('%', "%25").replace(',', "%2C");
        names.map(escaped).collect::<Vec<_>>().join(",")
    }

    fn items(&self) -> Vec<(&'static str, String)> {
        let Self { stats, space, .. } = self;
        let sqlite = self.sqlite_version;
        let role = stats.role.map_or("none", Role::name);
        let bytes = self.databases.size().bytes;
        let catching_up: Vec<String> = self.consensus.catching_up().map(|id| id.to_string()).collect();
        let mut items = vec![
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("release", crate::codec::RELEASE.to_string()),
            ("sqlite", format!("{}.{}.{}", sqlite / 1_000_000, sqlite / 1000 % 1000, sqlite % 1000)),
            ("id", stats.id.to_string()),
            ("role", role.to_owned()),
            ("available", u8::from(stats.unavailable.is_none()).to_string()),
            ("leader", stats.leader.map_or(0, |leader| leader.0).to_string()),
            ("term", stats.term.to_string()),
            ("last_index", stats.last.to_string()),
            ("commit_index", stats.commit.to_string()),
            ("applied_index", stats.applied.to_string()),
            ("snapshot_index", stats.snapshot.to_string()),
            ("database_bytes", bytes.to_string()),
            ("snapshot_bytes_max", self.snapshot_bytes.to_string()),
            ("catching_up", catching_up.join(",")),
        ];
        let in_contact: Vec<String> = self.consensus.in_contact().map(|id| id.to_string()).collect();
        items.push(("in_contact", in_contact.join(",")));
        items.extend(self.consensus.lacks().map(|(_, index)| ("lost_index", index.to_string())));
        items.extend(self.sqlite_extensions.map(|list| ("sqlite_extensions", list.to_owned())));
        // A new node takes its own targets from these.
        if let Some(Targets { voters, standbys }) = self.targets {
            items.extend([("target_voters", voters.to_string()), ("target_standbys", standbys.to_string())]);
        }
        if let Some(own) = self.identity {
            let origin = own.origin.name().to_owned();
            items.extend([
                ("cluster", own.id.to_string()),
                ("cluster_origin", origin),
                (REPORT_ITEM, own.encode()),
            ]);
        }
        items.extend(space.used.map(|used| ("directory_bytes", used.to_string())));
        items.extend(space.free.map(|free| ("free_bytes", free.to_string())));
        let Expiry { certificate, ca, renew_by } = stats.dates.expiry;
        let archive = stats.dates.archive;
        let dates = [
            ("certificate_expires", certificate),
            ("ca_expires", ca),
            ("renew_by", renew_by),
            ("archive_commit", archive.commit),
            ("archive_complete", archive.complete),
            ("archive_due", archive.due),
        ];
        items.extend(dates.into_iter().filter(|(_, at)| *at > 0).map(|(name, at)| (name, at.to_string())));
        items.extend_from_slice(&self.archive);
        items
    }
}
