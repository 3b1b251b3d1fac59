//! A replay: one base, then the entries after it up to a target, as follow events.
//!
//! If the base is damaged, the replay falls back to the previous one. Any other damage ends it with an error.

use std::sync::Arc;

use crate::replica::DatabaseFiles;
use anyhow::{bail, ensure};
use dqlite_wire::follow::{CopyReason, FollowEvent};

use super::dates::Dates;
use super::prefetch::Prefetch;
use super::record::RecordReader;
use super::{NotKept, Span, Target};
use crate::format::header::{Base, RecordHeader};
use crate::format::payload::EntryEnd;
use crate::format::{Decrypt, Flaw};
use crate::log::Log;
use crate::{Damage, Moment};

type Records = Prefetch<anyhow::Result<(RecordHeader, Vec<u8>)>>;

enum Stage {
    Start,
    Base(RecordReader),
    /// The remaining records, the one being read, and whether its current entry has produced an event.
    Entries(Records, Option<RecordReader>, bool),
    Done,
}

/// What a replay reads.
pub(super) struct Plan {
    pub log: Log,
    pub keys: Option<Arc<dyn Decrypt>>,
    pub span: Span,
    pub base: Base,
    /// The bases to try if `base` is damaged, the best last.
    pub fallbacks: Vec<Base>,
    pub last_record: u64,
    pub database: Option<Vec<u8>>,
    pub until: Target,
    /// Entries up to this index are replayed, whatever their times.
    pub least_index: u64,
    pub dates: Dates,
    /// The newest moment of earlier spans.
    pub before: Option<Moment>,
    /// The oldest moment of later spans.
    pub after: Option<Moment>,
}

pub struct Replay {
    plan: Plan,
    stage: Stage,
    /// The state that the events have reached.
    moment: Option<Moment>,
    /// No entry up to this index is missing.
    covered: u64,
    read_bytes: u64,
    bypassed: Vec<Damage>,
    /// The first entry that was left out for its time, if that time is only an upper bound.
    undated: Option<Moment>,
}

impl Replay {
    pub(super) fn new(plan: Plan) -> Self {
        Self {
            plan,
            stage: Stage::Start,
            moment: None,
            covered: 0,
            read_bytes: 0,
            bypassed: Vec::new(),
            undated: None,
        }
    }

    /// Extends the replay to a later target. If a gap comes first, the replay ends with an error.
    #[must_use]
    pub fn until(mut self, target: Target) -> Self {
        self.plan.until = target;
        self
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Skips what the finished replay `done` has produced, if that ends in the same span and its next record is
    /// still kept.
    pub(super) fn after(mut self, done: &Self) -> anyhow::Result<Self> {
        let old = done.plan.span.last();
        let new = *self.plan.span.last();
        if (old.timeline, old.base.span) == (new.timeline, new.base.span)
            && (new.keep_from..new.number).contains(&old.number)
        {
            self.stage = Stage::Entries(self.records_from(old.number + 1)?, None, false);
            self.moment = done.moment;
            self.covered = done.covered;
        }
        Ok(self)
    }

    fn records_from(&self, first: u64) -> anyhow::Result<Records> {
        let log = self.plan.log.clone();
        let keys = self.plan.keys.clone();
        Ok(Prefetch::start(first..self.plan.last_record + 1, move |number| {
            log.record(number, keys.as_deref())
        })?)
    }

    /// The last state that the events have completed, in any database.
    pub fn moment(&self) -> Option<Moment> {
        self.moment
    }

    /// The timeline that it reads.
    pub fn timeline(&self) -> u64 {
        self.plan.log.timeline
    }

    /// Damaged bases in whose place an older one was used.
    pub fn bypassed(&self) -> &[Damage] {
        &self.bypassed
    }

    /// Once a replay to a time has ended: the reasons why the cluster may have had another state then.
    pub fn doubts(&self) -> Vec<String> {
        let (Target::Time(time_us), Some(reached)) = (self.plan.until, self.moment) else {
            return Vec::new();
        };
        let undated = self.undated.map(|next| {
            format!(
                "commits from position {} on are left out, but may be older than that time: a pause or a restart has lost their times",
                next.position
            )
        });
        self.plan.dates.doubts(time_us, reached).into_iter().chain(undated).collect()
    }

    /// The approximate number of stored bytes read so far, and an upper bound for the total.
    pub fn progress(&self) -> (u64, u64) {
        let base = self.plan.base;
        let last = self.plan.span.headers().find(|header| header.base.number == base.number);
        let total = base.bytes.saturating_add(last.map_or(0, |header| header.entry_bytes));
        let read = if let Stage::Base(reader) = &self.stage { reader.part_bytes() } else { self.read_bytes };
        (read.min(total), total)
    }

    /// The next event, or `None` at the target. `files` must have all earlier events applied: pages are stored as patches.
    pub fn next_event(&mut self, files: &DatabaseFiles) -> anyhow::Result<Option<FollowEvent>> {
        let damage = match self.advance(files) {
            Err(error) => error.downcast::<Damage>()?,
            event => return event,
        };
        let is_begun = matches!(std::mem::replace(&mut self.stage, Stage::Start), Stage::Entries(_, _, true));
        match (self.moment, self.plan.fallbacks.pop()) {
            (None, Some(older)) => {
                self.plan.base = older;
                self.bypassed.push(damage);
                Ok(Some(FollowEvent::Abandoned))
            }
            // The damage lies after the target, so the replay is complete.
            (Some(moment), _)
                if !is_begun
                    && moment.position.index >= self.plan.least_index
                    && self.plan.until.ends_at(moment) =>
            {
                self.stage = Stage::Done;
                Ok(None)
            }
            _ => {
                self.stage = Stage::Done;
                Err(self.explain(damage))
            }
        }
    }

    fn advance(&mut self, files: &DatabaseFiles) -> anyhow::Result<Option<FollowEvent>> {
        loop {
            let Plan { log, keys, base, database, until, .. } = &self.plan;
            let stage = &mut self.stage;
            let wanted = |name: &[u8]| database.as_ref().is_none_or(|wanted| wanted == name);
            match stage {
                Stage::Start => {
                    let record = log.record(base.number, keys.as_deref())?;
                    self.check_place(&record.0, u64::MAX)?;
                    self.stage = Stage::Base(RecordReader::new(log, keys.clone(), record)?);
                    let history = base.moment.position.history;
                    let bytes = base.bytes;
                    return Ok(Some(FollowEvent::CopyBegin {
                        reason: CopyReason::NoPosition,
                        history,
                        bytes,
                    }));
                }
                Stage::Base(reader) => {
                    let (position, time) = reader.entry().unwrap_or_default();
                    if let Some(event) = reader.next_event(files, wanted)? {
                        return Ok(Some(event));
                    }
                    until.check(position)?;
                    let records = self.records_from(base.replay_from)?;
                    self.stage = Stage::Entries(records, None, false);
                    self.read_bytes = base.bytes;
                    self.reach((position, time));
                    return Ok(Some(FollowEvent::CopyEnd { position, time }));
                }
                Stage::Entries(_, reader, is_begun) => {
                    let Some((reader, end)) = reader.as_mut().and_then(|it| it.entry().map(|end| (it, end)))
                    else {
                        self.next_record()?;
                        continue;
                    };
                    until.check(end.0)?;
                    let is_new = self.moment.is_none_or(|moment| end.0.index > moment.position.index);
                    if is_new && end.0.index > self.plan.least_index && !until.includes(moment_of(end)) {
                        self.stop_before(end)?;
                    } else if let Some(event) = reader.next_event(files, |name| is_new && wanted(name))? {
                        *is_begun = true;
                        return Ok(Some(event));
                    } else if is_new {
                        let has_events = std::mem::take(is_begun);
                        self.reach(end);
                        if has_events {
                            return Ok(Some(FollowEvent::EntryEnd { position: end.0, time: end.1 }));
                        }
                    }
                }
                Stage::Done => return Ok(None),
            }
        }
    }

    /// Ends the replay at the first entry after its target.
    fn stop_before(&mut self, end: EntryEnd) -> anyhow::Result<()> {
        self.stage = Stage::Done;
        if let Target::Time(_) = self.plan.until {
            let next = moment_of(end);
            ensure!(
                !self.plan.dates.is_jump_ahead(self.moment.unwrap_or_default(), next),
                "a wrong clock has dated the commit of {next}: give a position instead of a time"
            );
            self.undated = (end.1.earliest_us == 0).then_some(next);
        }
        Ok(())
    }

    fn reach(&mut self, end: EntryEnd) {
        self.moment = Some(moment_of(end));
        self.covered = self.covered.max(end.0.index);
    }

    fn next_record(&mut self) -> anyhow::Result<()> {
        let Stage::Entries(records, ..) = &mut self.stage else { return Ok(()) };
        let Some((number, record)) = records.next()? else {
            self.stage = Stage::Done;
            let end = self.plan.span.end();
            if let Some(next) = self.plan.after
                && !self.plan.until.ends_at(end)
                && self.plan.until.includes(end)
            {
                bail!(NotKept(format!("the archive has a gap from {end} to {next}")));
            }
            return Ok(());
        };
        // A base has no entries, so damage to it does not matter here.
        if let Some(base) = self.plan.span.bases().find(|base| base.number == number) {
            self.covered = self.covered.max(base.moment.position.index);
            return Ok(());
        }
        let record = record?;
        self.check_place(&record.0, self.covered)?;
        if record.0.base == self.plan.base {
            self.read_bytes = record.0.base.bytes.saturating_add(record.0.entry_bytes);
        }
        let next = RecordReader::new(&self.plan.log, self.plan.keys.clone(), record)?;
        if let Stage::Entries(_, reader, _) = &mut self.stage {
            *reader = Some(next);
        }
        Ok(())
    }

    /// Refuses a record of another archive of the same cluster.
    fn check_place(&self, header: &RecordHeader, covered: u64) -> anyhow::Result<()> {
        let log = &self.plan.log;
        let span = &self.plan.span;
        let known = span.bases().rfind(|base| base.number <= header.number);
        if known.is_some_and(|known| known != header.base) || header.from.index > covered {
            return Err(
                log.error(&log.record_name(header.number), Flaw::Damaged("it belongs to another archive"))
            );
        }
        Ok(())
    }

    /// Turns damage into an error that names the nearest moments which can still be restored.
    fn explain(&self, damage: Damage) -> anyhow::Error {
        let Plan { log, span, base, .. } = &self.plan;
        let newest = log.newest_below(u64::MAX).ok().flatten().and_then(|number| log.header(number).ok());
        if newest.is_some_and(|newest| newest.keep_from > base.replay_from)
            && log.header(base.replay_from).is_err()
        {
            return NotKept(format!("{}: it has expired meanwhile", damage.object)).into();
        }
        let before = self.moment.or(self.plan.before).map_or_else(
            || "nothing before it can be restored".to_owned(),
            |moment| format!("the newest moment before it that can be restored is {moment}"),
        );
        let reached = self.moment.unwrap_or(base.moment).position.index;
        let later = span.bases().map(|base| base.moment).find(|moment| moment.position.index > reached);
        let later = later.or(self.plan.after).map(|moment| format!(", and the next is {moment}"));
        let text = format!("{damage}; {before}{}", later.unwrap_or_default());
        anyhow::Error::new(DamagedReplay(text))
    }
}

/// The error of a replay that has met damage.
#[derive(Debug)]
pub struct DamagedReplay(pub String);

impl std::fmt::Display for DamagedReplay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DamagedReplay {}

fn moment_of((position, time): EntryEnd) -> Moment {
    Moment { position, time_us: time.latest_us }
}
