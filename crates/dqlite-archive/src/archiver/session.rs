//! A session: one unbroken stream of entries that this archiver stores.

use std::sync::Arc;
use std::time::Duration;

use dqlite_formats::protocol::archived::Branch;
use dqlite_wire::follow::FollowEvent;

use super::context::{CommitStream, Context, history_of};
use super::pipeline::{Pipeline, Stage};
use super::upkeep::Upkeep;
use crate::decisions::RETRY;
use crate::decisions::health::{Activity, Phase};
use crate::decisions::resume::ArchiverFault;
use crate::ownership::Ownership;
use crate::write::{Appender, Batcher, Chunk, PageCache};

/// The receiver, the uploader and upkeep advance independently. When the receiver or the uploader ends, the caller
/// closes the pipeline, and runs the other one to completion.
pub struct WriterSession {
    pub pipeline: Arc<Pipeline>,
    pub receiver: EventReceiver,
    pub uploader: Uploader,
    pub upkeep: Upkeep,
}

impl WriterSession {
    /// `first` is the event already read from `stream`. `found` is a fresh survey, if the caller has one.
    pub fn new(
        context: &Arc<Context>,
        branch: Branch,
        appender: Appender,
        (stream, first): (Box<dyn CommitStream>, &FollowEvent),
        found: Option<Ownership>,
    ) -> Self {
        let cache = context.temporary_file().map(|file| PageCache::new(file, context.options.cache_bytes));
        let continued = if matches!(first, FollowEvent::CopyBegin { .. }) { None } else { appender.last() };
        let batcher = Batcher::new(cache.unwrap_or_default(), continued.map_or(0, |last| last.to.time_us));
        let pipeline = Arc::new(Pipeline::new(batcher, continued));

        context.enter(if continued.is_some() { Phase::Writing } else { Phase::Copying });
        pipeline.push(first);

        let context = || Arc::clone(context);
        let pipeline = || Arc::clone(&pipeline);
        Self {
            receiver: EventReceiver {
                context: context(),
                pipeline: pipeline(),
                history: branch.history,
                stream,
            },
            uploader: Uploader {
                context: context(),
                pipeline: pipeline(),
                appender,
                failed: None,
                due: Duration::ZERO,
                check_due: Duration::ZERO,
                is_first: true,
            },
            upkeep: Upkeep::new(context(), pipeline(), branch, found),
            pipeline: pipeline(),
        }
    }
}

/// Why the receiver has ended.
#[derive(Clone, Copy, Debug)]
pub enum SessionEnd {
    /// It has received all entries that must be stored before the archiver stops.
    Finished,
    Interrupted,
    /// The node cannot read a page.
    NodeDamaged,
}

/// Feeds events into the pipeline until the stream breaks or the session ends.
pub struct EventReceiver {
    context: Arc<Context>,
    pipeline: Arc<Pipeline>,
    history: u64,
    stream: Box<dyn CommitStream>,
}

impl EventReceiver {
    pub fn step(&mut self) -> Result<Option<SessionEnd>, ArchiverFault> {
        let context = &self.context;
        let pipeline = &self.pipeline;
        if pipeline.is_closed() {
            return Ok(Some(SessionEnd::Interrupted));
        }

        if context.is_finished_at(pipeline.received()) {
            let stage = pipeline.drain();
            if pipeline.is_stored() {
                context.note_all_stored(true);
            }
            if stage == Stage::Settled || !context.has_time_for_upkeep() {
                return Ok(Some(SessionEnd::Finished));
            }
            if !pipeline.has_early_base() {
                return Ok(None);
            }
        }

        let event = match context.poll(self.stream.as_mut()) {
            Ok(Some(event)) => event,
            // Once the stop has all its entries, a node that goes away is no failure.
            Err(fault) if !context.is_finished_at(pipeline.received()) => return Err(fault),
            Ok(None) | Err(_) => return Ok(None),
        };

        // The stream no longer continues the last record. Only the driver may decide between a gap, a branch
        // and another timeline.
        let is_replaced = history_of(&event).is_some_and(|history| history != self.history);
        if is_replaced || matches!(event, FollowEvent::CopyBegin { .. } | FollowEvent::Abandoned) {
            let Some(server) = self.stream.damaged_server() else { return Ok(Some(SessionEnd::Interrupted)) };
            context.fail(Activity::Follow, format_args!("{server} cannot read a page from its disk"));
            return Ok(Some(SessionEnd::NodeDamaged));
        }

        // Entries that are only in the pipeline would be lost with this machine, so they count as lag.
        if matches!(event, FollowEvent::Heartbeat { is_newest: true, .. }) && pipeline.is_stored() {
            context.health(|it| it.handle_complete(context.world.now()));
        }
        pipeline.push(&event);
        Ok(None)
    }
}

pub enum StoreStep {
    Stored,
    /// No chunk is full, and a partial one is not due until this time has passed.
    Idle(Duration),
    /// The next step tries again.
    Failed,
    Done,
}

/// Stores all chunks, however long the store is down.
pub struct Uploader {
    context: Arc<Context>,
    pipeline: Arc<Pipeline>,
    appender: Appender,
    failed: Option<Chunk>,
    /// When the next partial chunk is stored. `check_due` is when the end of the archive is next checked.
    due: Duration,
    check_due: Duration,
    is_first: bool,
}

impl Uploader {
    pub fn step(&mut self) -> Result<StoreStep, ArchiverFault> {
        let now = self.context.world.now();
        // Read this before looking for a chunk. Otherwise the last entries could arrive in between, and the
        // uploader would end without them.
        let was_closed = self.pipeline.is_closed();
        let Some(chunk) = self.failed.take().or_else(|| self.take(was_closed, now)) else {
            if !was_closed {
                return Ok(StoreStep::Idle(self.due.saturating_sub(now)));
            }
            self.appender.discard_parts();
            return Ok(StoreStep::Done);
        };

        match self.write(&chunk, now) {
            Err(ArchiverFault::Request(error)) if !self.context.is_out_of_time() => {
                self.context.fail(Activity::Store, error);
                // The pipeline no longer has this chunk, and later ones build on it.
                self.failed = Some(chunk);
                return Ok(StoreStep::Failed);
            }
            written => written?,
        }

        self.context.succeed(Activity::Store);
        let record = if matches!(chunk, Chunk::Part(_)) { None } else { self.appender.last() };
        if let Some(record) = record {
            self.context.health(|it| it.handle_stored(record));
            if std::mem::take(&mut self.is_first) {
                let place = self.context.store.describe("");
                self.context.inform(format_args!("archiving to {place}, which has reached {}", record.to));
            }
        }
        self.pipeline.note_stored(record);
        Ok(StoreStep::Stored)
    }

    fn take(&mut self, is_closed: bool, now: Duration) -> Option<Chunk> {
        let (chunk, keep_from) = self.pipeline.take(is_closed || now >= self.due)?;
        // The rest of the interval allows for the latency from the node and to the store.
        self.due = now + self.context.options.interval * 4 / 5;
        self.appender.keep_from(keep_from);
        Some(chunk)
    }

    fn write(&mut self, chunk: &Chunk, now: Duration) -> Result<(), ArchiverFault> {
        // Check that the last record still exists before each write, unless writes come in quick succession.
        if now >= self.check_due {
            self.appender.check_end()?;
            self.check_due = self.context.world.now() + self.context.options.interval.min(RETRY) / 2;
        }
        self.appender.write(chunk)
    }
}
