//! An archiver that stands by. It finds out whether another one is writing, and `decisions::failover` decides when
//! to take over.

use std::sync::Arc;
use std::time::Duration;

use dqlite_formats::protocol::archived::{ArchiveHealth, ArchiveSummary, Branch};
use dqlite_wire::follow::{CopyReason, FollowEvent};

use super::RunsIn;
use super::context::Context;
use crate::decisions::POLL;
use crate::decisions::failover::{Failover, FailoverStep, active_writer};
use crate::decisions::health::{Activity, Phase};
use crate::decisions::resume::ArchiverFault;
use crate::log::Log;

/// Whether a new archiver writes without standing by first. A command may replace one that was just killed, so it waits
/// only for a copy that is under way.
pub fn starts_at_once(context: &Context) -> bool {
    let is_copied = |archive: &ArchiveSummary| {
        has_own_name(context, archive)
            && active_writer(archive, context.writer).is_some_and(|(it, _)| it.upload == 0)
    };
    match context.host {
        RunsIn::Node(_) => context.leads(),
        RunsIn::Command => !context.world.report().unwrap_or_default().archives().iter().any(is_copied),
    }
}

pub struct StandBy {
    context: Arc<Context>,
    failover: Failover,
    /// The first record that is not known to exist. `None` unless this archiver is standing by.
    next: Option<u64>,
}

impl StandBy {
    pub fn new(context: Arc<Context>) -> Self {
        Self { failover: Failover::new(context.options.interval), context, next: None }
    }

    /// Returns the time until the next step, or `None` if this archiver is to write.
    pub fn step(&mut self, branch: &mut Branch) -> Result<Option<Duration>, ArchiverFault> {
        let mut next = self.next.take().map_or_else(|| self.begin(*branch), Ok)?;
        let step = self.failover.poll_step(self.context.leads(), self.context.world.now());
        match step {
            FailoverStep::Wait => {}
            FailoverStep::AskNodes => self.ask_nodes(branch, &mut next)?,
            FailoverStep::CheckGrowth if self.has_grown(&self.context.log(*branch), &mut next)? => {
                self.failover.handle_growth(self.context.world.now());
            }
            FailoverStep::CheckGrowth | FailoverStep::Write => return Ok(None),
        }
        self.next = Some(next);
        Ok(Some(if step == FailoverStep::Wait { POLL } else { Duration::ZERO }))
    }

    fn begin(&mut self, branch: Branch) -> anyhow::Result<u64> {
        let newest = self.context.log(branch).newest_below(u64::MAX)?;
        self.context.succeed(Activity::Store);
        self.context.enter(Phase::StandingBy(None));
        self.failover.handle_start(self.context.world.now());
        Ok(newest.map_or(0, |newest| newest + 1))
    }

    /// Looks for a writer whose last record is in this store. Comparing locations is not enough: one path may be a
    /// different directory on each machine, and one volume may have several paths.
    fn ask_nodes(&mut self, branch: &mut Branch, next: &mut u64) -> anyhow::Result<()> {
        let context = &self.context;
        let trusted = self.failover.trusted();
        let archives = context.world.report().unwrap_or_default().archives();
        let mut writers: Vec<_> =
            archives.iter().filter_map(|it| Some((it, active_writer(it, context.writer)?))).collect();
        writers.sort_by_key(|(archive, (health, _))| {
            (Some(health.writer) != trusted, !has_own_name(context, archive))
        });

        for (archive, (health, age)) in writers {
            let theirs = branch.or_later(archive.branch);
            let has_name = has_own_name(context, archive);
            let shares_store = match health.upload {
                // A writer that names no record, as during its first copy, can be recognised only by its
                // location.
                0 => has_name,
                _ if !self.failover.needs_proof(health, has_name, context.world.now()) => true,
                // The record's number alone proves nothing, since another store can have it too. Standing by
                // for that store's writer would leave this one without any.
                upload => {
                    let found = context
                        .log(theirs)
                        .intact_header(health.record)?
                        .is_some_and(|it| it.upload == upload);
                    if found {
                        self.failover.handle_proof(health, context.world.now());
                    }
                    found
                }
            };

            if shares_store {
                self.failover.handle_writer(health, context.world.now().saturating_sub(age));
                if health.upload != 0 {
                    context.health(|it| it.handle_other_writer());
                }
                *branch = theirs;
                *next = if health.upload == 0 { *next } else { health.record.saturating_add(1) };
                let repeated =
                    || Box::new((archive.times, ArchiveHealth { branch: archive.branch, ..health.clone() }));
                context.enter(Phase::StandingBy((!has_name).then(repeated)));
                return Ok(());
            }
        }
        context.enter(Phase::StandingBy(None));
        Ok(())
    }

    /// Moves `next` past the newest record, and returns whether that is a new one with commits of this cluster. It
    /// probes with reads, because on S3 a listing costs as much as twelve of them.
    fn has_grown(&self, log: &Log, next: &mut u64) -> Result<bool, ArchiverFault> {
        let mut newest = None;
        let mut step = 1;
        while step > 0 {
            match log.intact_header(*next + step - 1)? {
                Some(header) => {
                    newest = Some(header.to.position);
                    *next += step;
                    step *= 2;
                }
                None => step = u64::from(step > 1),
            }
        }
        if newest.is_none() {
            return Ok(false);
        }
        let first = self.context.first_event(self.context.world.follow(newest).as_mut(), u64::MAX)?;
        Ok(!matches!(first, Some(FollowEvent::CopyBegin { reason: CopyReason::OtherHistory, .. })))
    }
}

/// Whether the summary is about this archiver's location.
fn has_own_name(context: &Context, archive: &ArchiveSummary) -> bool {
    archive.location == ArchiveHealth::clean(&context.options.location)
}
