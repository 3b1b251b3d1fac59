//! When an archiver that does not write takes over: at once if its node leads, else when no other does the work.
//!
//! It learns of the writer from the nodes, which costs the store nothing. Without good news from there, it checks whether
//! the archive grows: nodes and archivers of release 4 name no writer.

use std::time::{Duration, Instant};

use dqlite_protocol::archived::ArchiveHealth;
use dqlite_protocol::report::item;
use dqlite_wire::Connection;

use super::status::{Activity, Duty};
use super::{Context, Host, POLL, TAKEOVER};
use crate::log::Log;

/// The time between two questions about the writer.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

const CLAIM_DELAY_MAX: Duration = Duration::from_secs(3600);

/// How long the leader's archiver leaves the work to another. It doubles with each attempt: a busy writer wins every race
/// against one that needs longer than the interval to find the end of the archive.
#[derive(Default)]
pub struct ClaimDelay(Duration);

impl ClaimDelay {
    /// Whether to make an attempt, after standing by for so long.
    fn is_over(&mut self, leads: bool, waited: Duration) -> bool {
        let is_over = leads && waited >= self.0;
        if is_over {
            self.0 = (self.0 * 2).clamp(POLL, CLAIM_DELAY_MAX);
        } else if !leads {
            self.0 = Duration::ZERO;
        }
        is_over
    }
}

/// Whether a new archiver writes without standing by first. A command may replace one that was just killed, so it waits
/// only for a copy that is under way.
pub fn starts_at_once(context: &Context) -> bool {
    let mut observer = Observer { context, connection: None };
    match context.host {
        Host::Node(id) => observer.leader() == Some(id),
        Host::Command => observer.writer().is_none_or(|(health, _)| !health.is_storing || health.upload != 0),
    }
}

/// Returns when this archiver is to write, or is stopped.
pub fn wait(context: &Context, log: &Log, delay: &mut ClaimDelay) -> anyhow::Result<()> {
    let (status, mut observer) = (&context.status, Observer { context, connection: None });
    let (mut heard, mut asked, mut trusted) = (Instant::now(), Instant::now(), None);
    let mut next = log.newest_below(u64::MAX)?.map_or(0, |newest| newest + 1);
    status.succeed(Activity::Store);
    status.set_duty(Duty::StandingBy);
    let begun = Instant::now();
    while !status.is_stopped() {
        let leads = matches!(context.host, Host::Node(id) if observer.leader() == Some(id));
        if delay.is_over(leads, begun.elapsed()) {
            break;
        }
        if asked.elapsed() >= ASK_INTERVAL {
            asked = Instant::now();
            if let Some((health, told)) = observer.writer() {
                if !health.is_storing {
                    trusted = None;
                } else if health.upload == 0 {
                    heard = heard.max(told);
                } else if trusted == Some(health.writer) || shares_store(log, &health)? {
                    (heard, trusted, next) =
                        (heard.max(told), Some(health.writer), health.record.saturating_add(1));
                }
            }
        }
        if heard.elapsed() >= context.options.interval + TAKEOVER {
            // A writer that has reported until now is gone, whatever it stored after its last report.
            if trusted.is_some() || !skip_records(log, &mut next)? {
                break;
            }
            heard = Instant::now();
        }
        status.pause(POLL);
    }
    Ok(())
}

/// Whether the writer's last record is here. The same path may be another directory on each machine.
fn shares_store(log: &Log, health: &ArchiveHealth) -> anyhow::Result<bool> {
    Ok(log.intact_header(health.record)?.is_some_and(|header| header.upload == health.upload))
}

/// Moves `next` past the newest record, and returns whether it has moved. S3 bills a listing like twelve reads.
fn skip_records(log: &Log, next: &mut u64) -> anyhow::Result<bool> {
    let (first, mut step) = (*next, 1);
    while step > 0 {
        if log.intact_header(*next + step - 1)?.is_some() {
            (*next, step) = (*next + step, step * 2);
        } else {
            step = u64::from(step > 1);
        }
    }
    Ok(*next > first)
}

/// A connection to the first of the given servers that answers.
struct Observer<'a> {
    context: &'a Context,
    connection: Option<Connection>,
}

impl Observer<'_> {
    fn leader(&mut self) -> Option<u64> {
        self.ask(Connection::leader)?.map(|(id, _)| id)
    }

    /// What another archiver has reported just now, and when.
    fn writer(&mut self) -> Option<(ArchiveHealth, Instant)> {
        let report = self.ask(Connection::node_report)?;
        let (health, age) =
            (report.archive_health()?, Duration::from_secs(report.get(item::ARCHIVE_REPORT_AGE)?));
        let is_news = age < TAKEOVER && health.writer != self.context.status.writer();
        is_news.then_some((health, Instant::now().checked_sub(age)?))
    }

    fn ask<T>(&mut self, request: fn(&mut Connection) -> Result<T, dqlite_wire::Error>) -> Option<T> {
        let cluster = &self.context.cluster;
        let others = cluster.servers().iter().filter_map(|address| cluster.connect(address).ok());
        let (answer, connection) = self
            .connection
            .take()
            .into_iter()
            .chain(others)
            .find_map(|mut it| Some((request(&mut it).ok()?, it)))?;
        self.connection = Some(connection);
        Some(answer)
    }
}
