//! Decides when an archiver that stands by takes over: at once if its node leads, otherwise when no other archiver
//! is writing.
//!
//! It learns of the writer from the nodes, which needs no request to the store. If they report no active writer, it
//! checks whether the archive grows, because the reports of a writer may not reach this node.

use std::time::Duration;

use dqlite_formats::protocol::archived::{ArchiveHealth, ArchiveSummary};

use super::{FAILOVER_GRACE, POLL};
use crate::seeded::{self, ArchiveBug};

/// How often to ask the nodes about the writer.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between two checks for the records of a writer whose store has the same name. It is well within
/// the allowed lag.
const RECHECK: Duration = Duration::from_secs(15);

const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// What a stand-by does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverStep {
    Wait,
    /// Call [`Failover::handle_writer`] with what the nodes know.
    AskNodes,
    /// Call [`Failover::handle_growth`] if the archive has grown, else write.
    CheckGrowth,
    Write,
}

/// The report of another archiver that is storing commits, and its age, if that report is recent.
pub fn active_writer(archive: &ArchiveSummary, own: u64) -> Option<(&ArchiveHealth, Duration)> {
    let (health, age) = archive.reported.as_ref().map(|(health, age)| (health, Duration::from_secs(*age)))?;
    (age < FAILOVER_GRACE && health.writer != own && health.is_storing).then_some((health, age))
}

#[derive(Default)]
pub struct Failover {
    interval: Duration,
    begun: Duration,
    asked: Duration,
    heard: Duration,
    /// The writer whose last record was found in this store.
    trusted: Option<u64>,
    /// The upload ID of that record, and when it was found.
    found: (u64, Duration),
    /// How long the leader's archiver leaves the work to another. It doubles with each attempt: a busy writer wins every
    /// race against one that needs longer than the interval to find the end of the archive.
    backoff: Duration,
}

impl Failover {
    pub fn new(interval: Duration) -> Self {
        Self { interval, ..Self::default() }
    }

    pub fn trusted(&self) -> Option<u64> {
        self.trusted
    }

    /// Whether to look for the writer's last record in this store. An earlier match does not last: this store may
    /// be a copy of the writer's.
    pub fn needs_proof(&self, health: &ArchiveHealth, has_same_name: bool, now: Duration) -> bool {
        let (upload, at) = self.found;
        let is_due = upload != health.upload && (!has_same_name || now >= at + RECHECK);
        self.trusted != Some(health.writer) || (is_due && !seeded::has(ArchiveBug::SharedStoreIsCheckedOnce))
    }

    /// Records that this store has the writer's last record.
    pub fn handle_proof(&mut self, health: &ArchiveHealth, now: Duration) {
        self.found = (health.upload, now);
    }

    /// The archiver begins to stand by.
    pub fn handle_start(&mut self, now: Duration) {
        self.begun = now;
        self.asked = now;
        self.heard = now;
        self.trusted = None;
    }

    /// Records that another archiver was writing to this store, or making its first copy, at the time `at`.
    pub fn handle_writer(&mut self, health: &ArchiveHealth, at: Duration) {
        self.heard = self.heard.max(at);
        self.trusted = (health.upload != 0).then_some(health.writer);
    }

    pub fn handle_growth(&mut self, now: Duration) {
        self.heard = now;
    }

    pub fn poll_step(&mut self, leads: bool, now: Duration) -> FailoverStep {
        if !leads {
            self.backoff = Duration::ZERO;
        } else if now.saturating_sub(self.begun) >= self.backoff {
            self.backoff = (self.backoff * 2).clamp(POLL, BACKOFF_MAX);
            return FailoverStep::Write;
        }
        let is_silent = self.asked.saturating_sub(self.heard) >= self.interval + FAILOVER_GRACE;
        match self.trusted {
            // A writer that has stopped reporting is gone, even if it stored more after its last report.
            Some(_) if is_silent => FailoverStep::Write,
            None if is_silent => FailoverStep::CheckGrowth,
            _ if now < (self.asked + ASK_INTERVAL).min(self.heard + self.interval + FAILOVER_GRACE) => {
                FailoverStep::Wait
            }
            _ => {
                self.asked = now;
                FailoverStep::AskNodes
            }
        }
    }
}
