//! The upkeep that a stop waits for, once the last commits are stored. A program that only ever runs briefly has no
//! other opportunity for it.
//!
//! Each task gets one attempt, and is interrupted at the stop's deadline.

use std::time::Duration;

use super::{NewBase, Upkeep};
use crate::archiver::context::Context;
use crate::archiver::pipeline::Stage;
use crate::decisions::POLL;
use crate::decisions::journal::is_recent;
use crate::decisions::schedule::{IDLE_INTERVALS, UpkeepTask};
use crate::format::header::RecordHeader;
use crate::write::Depth;

/// How long a stop reads objects back.
const READ_TIME: Duration = Duration::from_secs(1);

/// The minimum time between two stops that wait for expiry or for a regular base. A base may be too large to finish
/// in any stop.
const PAUSE: Duration = Duration::from_secs(3600);

/// The next task of a stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Closing {
    Watch,
    Audit,
    /// Read objects back until this time.
    ReadBack(Duration),
    Expire,
    Base,
    /// Delete what the new base's record has declared expired.
    Sweep,
    Done,
}

/// Whether a run without new commits must check the archive before it ends.
pub fn is_check_due(context: &Context) -> bool {
    let period = PAUSE.min(context.options.interval.saturating_mul(IDLE_INTERVALS));
    !is_recent(context.journal().checked, context.world.wall(), period)
        && context.has_time_for_upkeep()
        && context.leads()
}

impl Upkeep {
    /// Does the next task. Returns the time until the one after it.
    pub(super) fn close(&mut self, last: &RecordHeader) -> Duration {
        // The last commits get the stop's time first, and the claims must be compared with the final record.
        if self.pipeline.stage() != Stage::Draining
            || !self.pipeline.is_stored()
            || self.pipeline.last() != Some(*last)
        {
            return POLL;
        }

        self.closing = match self.closing {
            Closing::Watch => {
                if self.watched != Some(last.number) {
                    self.attempt(UpkeepTask::Watch, last);
                }
                // After a handover, the next leader's archiver does the rest.
                let is_replaced = self.context.host != crate::RunsIn::Command && !self.context.leads();
                if is_replaced { Closing::Done } else { Closing::Audit }
            }
            Closing::Audit => {
                if !self.schedule.has_audited() {
                    self.attempt(UpkeepTask::Audit(Depth::Newest), last);
                }
                Closing::ReadBack(self.now() + READ_TIME)
            }
            Closing::ReadBack(until) => self.read_until(until, last),
            Closing::Expire => self.expire_before_base(last),
            Closing::Base => {
                self.attempt(UpkeepTask::Base, last);
                match &self.base {
                    Some(NewBase::Copying(copy)) if !copy.is_paused() => Closing::Base,
                    Some(NewBase::Copying(_)) => return POLL,
                    Some(NewBase::Uploaded(_)) => Closing::Sweep,
                    None => Closing::Done,
                }
            }
            Closing::Sweep if self.base.is_some() => return POLL,
            Closing::Sweep => {
                self.attempt(UpkeepTask::Expire, last);
                Closing::Done
            }
            Closing::Done => {
                self.pipeline.settle();
                Closing::Done
            }
        };
        Duration::ZERO
    }

    fn read_until(&mut self, until: Duration, last: &RecordHeader) -> Closing {
        let is_due =
            self.read_back.is_some() || self.schedule.read_back_in(self.now()) == Some(Duration::ZERO);
        if is_due && self.now() < until && !self.needs_repair() && self.read_back(last).is_ok() {
            return Closing::ReadBack(until);
        }
        if let Some(pass) = &self.read_back {
            self.update_journal(|journal, _| journal.cursor = pass.cursor());
        }
        Closing::Expire
    }

    /// Expiry comes first, so that the record of the base can declare what has expired.
    fn expire_before_base(&mut self, last: &RecordHeader) -> Closing {
        let context = &self.context;
        let journal = self.context.journal();
        let is_due = |time| !is_recent(time, context.world.wall(), PAUSE.min(context.options.keep_for));
        let is_needed = self.needs_repair() || context.health(|it| it.needs_new_keys());
        let makes_base = is_needed || (self.wants_base(last) && is_due(journal.base));
        // With only one base there is nothing to expire.
        if makes_base || (last.base.number > 0 && is_due(journal.expired)) {
            self.attempt(UpkeepTask::Expire, last);
            self.update_journal(|journal, wall| journal.expired = wall);
        }
        if !makes_base {
            return Closing::Done;
        }
        self.update_journal(|journal, wall| journal.base = wall);
        Closing::Base
    }
}
