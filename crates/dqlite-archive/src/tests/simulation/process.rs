//! An archiver whose threads take turns, in a random order.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use super::site::NOTICE_TICKS;
use super::world::{Nodes, Shared, as_upkeep};
use crate::archiver::context::Context;
use crate::archiver::driver::{Driver, DriverStep};
use crate::archiver::reader::SourceCheck;
use crate::archiver::session::{SessionEnd, StoreStep, WriterSession};
use crate::decisions::health::is_own_node;
use crate::decisions::resume::ArchiverFault;

/// Limit for the steps of a thread in one tick.
const STEPS_MAX: usize = 40;

enum Stage {
    Waiting(Duration),
    /// With the result of its receiver, once that has ended.
    Writing(Box<WriterSession>, Option<Result<SessionEnd, ArchiverFault>>),
    Ended(bool),
}

pub struct Process {
    context: Arc<Context>,
    driver: Driver,
    stage: Stage,
    check: Option<Box<SourceCheck>>,
}

impl Process {
    pub fn new(context: Context) -> Self {
        let context = Arc::new(context);
        Self {
            driver: Driver::new(Arc::clone(&context)),
            context,
            stage: Stage::Waiting(Duration::ZERO),
            check: None,
        }
    }

    pub fn finish(&mut self, index: u64) {
        self.context.finish(index, Duration::from_secs(NOTICE_TICKS as u64 - 5));
        if let Stage::Waiting(until) = &mut self.stage {
            *until = Duration::ZERO;
        }
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended(_))
    }

    /// Whether it has ended without an error.
    pub fn has_succeeded(&self) -> bool {
        matches!(self.stage, Stage::Ended(true))
    }

    pub fn tick(&mut self, nodes: &Shared<Nodes>, random: &mut Rng) {
        let now = self.context.world.now();
        let index = nodes.get().position().index;
        for _ in 0..random.usize(1..5) {
            if self.check.as_mut().is_some_and(|check| as_upkeep(|| check.step()).is_none()) {
                self.check = None;
            }
            let step = match &mut self.stage {
                Stage::Waiting(until) if now >= *until => self.driver.step(),
                Stage::Waiting(_) | Stage::Ended(_) => break,
                Stage::Writing(session, received) => {
                    let Some(end) = advance(session, received, index, random) else { break };
                    session.pipeline.close();
                    session.upkeep.step();
                    self.driver.end_session(end)
                }
            };
            self.stage = match step {
                DriverStep::Wait(time) => Stage::Waiting(now + time),
                DriverStep::Check(check) => {
                    self.check = Some(check);
                    Stage::Waiting(now)
                }
                DriverStep::Run(session) => Stage::Writing(session, None),
                DriverStep::End(outcome) => Stage::Ended(outcome.is_ok()),
            };
        }
        if let Some((times, health)) = self.context.report()
            && !self.context.is_finishing()
        {
            self.context.health(|it| it.handle_committed(index, now));
            let nodes = &mut *nodes.get();
            if let Some(mut other) = nodes.stranger.as_ref().map(Shared::get)
                && is_own_node(self.context.health(|it| it.history()), Some(&other.identity()))
            {
                other.expected.handle_archived(times, Some(health.clone()), nodes.now);
            }
            nodes.expected.handle_archived(times, Some(health), nodes.now);
        }
    }
}

/// Gives each part of a session a turn. Returns its end.
fn advance(
    session: &mut WriterSession,
    received: &mut Option<Result<SessionEnd, ArchiverFault>>,
    index: u64,
    random: &mut Rng,
) -> Option<Result<SessionEnd, ArchiverFault>> {
    let mut parts = [0, 1, 2];
    random.shuffle(&mut parts);
    for part in parts {
        for _ in 0..random.usize(1..STEPS_MAX) {
            let has_more = match part {
                0 if received.is_some() => false,
                0 => {
                    *received = session.receiver.step().transpose().inspect(|_| session.pipeline.close());
                    session.pipeline.received() < index
                }
                1 => match session.uploader.step() {
                    Err(fault) => return Some(Err(fault)),
                    Ok(StoreStep::Done) if received.is_some() => return received.take(),
                    Ok(step) => matches!(step, StoreStep::Stored),
                },
                _ => as_upkeep(|| session.upkeep.step()) == Some(Duration::ZERO),
            };
            if !has_more {
                break;
            }
        }
    }
    None
}
