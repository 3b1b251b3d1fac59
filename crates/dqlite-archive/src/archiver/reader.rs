//! The archiver of a restored cluster that has changed nothing yet. It makes no claim and stores no record, since
//! the timeline that was restored already has the cluster's state.
//!
//! A [`Reader`] waits for the first change. A [`SourceCheck`] checks that timeline concurrently, and never blocks
//! the reader.

mod check;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dqlite_formats::protocol::report::item;
use dqlite_wire::follow::FollowEvent;

pub use self::check::SourceCheck;
use super::context::{CommitStream, Context};
use crate::RestoreOrigin;
use crate::decisions::health::{Activity, Phase};
use crate::decisions::resume::ArchiverFault;
use crate::ownership::Ownership;

/// The first copy is deferred until a change only up to this total size of the databases. A stop just after that
/// change must have time to upload them.
const DEFERRED_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReaderStep {
    Read,
    /// The cluster needs a timeline of its own.
    Write,
    /// The archiver stops, and has nothing to store.
    Finished,
}

/// Flags shared by a reader and its check. Either side can end the reading phase, and does so when it is dropped.
#[derive(Clone, Default)]
struct Reading {
    has_ended: Arc<AtomicBool>,
    /// The check has begun a step or a request since the reader last looked. This stays false while the store
    /// hangs.
    has_advanced: Arc<AtomicBool>,
}

impl Reading {
    fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    fn note_progress(&self) {
        self.has_advanced.store(true, Ordering::SeqCst);
    }

    fn take_progress(&self) -> bool {
        self.has_advanced.swap(false, Ordering::SeqCst)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.end();
    }
}

pub struct Reader {
    context: Arc<Context>,
    lineage: RestoreOrigin,
    stream: Box<dyn CommitStream>,
    /// No entry up to this index has changed data.
    unchanged: u64,
    is_published: bool,
    reading: Reading,
}

impl Reader {
    /// `None` if the cluster needs a timeline already. `found` is a fresh survey.
    pub fn begin(
        context: &Arc<Context>,
        lineage: RestoreOrigin,
        found: &Ownership,
        copy_bytes: u64,
    ) -> Result<Option<(Self, SourceCheck)>, ArchiverFault> {
        // Follow from the restored snapshot, not from now: a change before this archiver started would
        // otherwise never be stored.
        let mut stream = context.world.follow(Some(lineage.start()));
        let unchanged = match context.first_event(stream.as_mut(), lineage.start().index)? {
            None => lineage.start().index,
            Some(FollowEvent::Heartbeat { position, .. }) => position.index,
            Some(_) => return Ok(None),
        };

        let reading = Reading::default();
        let Some(check) = SourceCheck::begin(context, lineage.clone(), found, &reading)? else {
            return Ok(None);
        };
        // An outdated cluster stays a reader at any size. Its claim would leave archived commits behind,
        // while restoring it again still loses nothing.
        if copy_bytes > DEFERRED_BYTES_MAX && check.is_current() {
            context.note_restored(lineage.start());
            return Ok(None);
        }

        context.succeed(Activity::Store);
        context.enter(Phase::Reading);
        context.health(|it| it.handle_complete(context.world.now()));
        context.inform(format_args!(
            "archiving to {} begins with this cluster's first change",
            context.store.describe("")
        ));

        // A lineage that is not from this node's directory was read from the store.
        let is_published = context.options.lineage.as_ref() != Some(&lineage);
        let reader = Self { context: Arc::clone(context), lineage, stream, unchanged, is_published, reading };
        Ok(Some((reader, check)))
    }

    /// Waits a short while for a change.
    pub fn step(&mut self) -> Result<ReaderStep, ArchiverFault> {
        let context = Arc::clone(&self.context);
        if context.is_finished_at(self.unchanged) {
            return Ok(ReaderStep::Finished);
        }
        if self.reading.has_ended() {
            return Ok(ReaderStep::Write);
        }
        self.publish();
        match context.poll(self.stream.as_mut())? {
            None => {}
            Some(FollowEvent::Heartbeat { position, is_newest, .. }) => {
                self.unchanged = position.index;
                if is_newest && self.reading.take_progress() {
                    context.health(|it| it.handle_complete(context.world.now()));
                }
            }
            Some(_) => return Ok(ReaderStep::Write),
        }
        Ok(ReaderStep::Read)
    }

    /// Stores the lineage once the cluster has other members, because their archivers need it to take over.
    fn publish(&mut self) {
        let context = &self.context;
        let has_peers = || {
            context.world.report().is_some_and(|it| {
                it.get(item::IN_CONTACT).is_some_and(|ids| ids.len() > 1)
                    || it.get(item::LEADER).is_some_and(|id| id != 0 && Some(id) != it.get(item::ID))
            })
        };
        if !self.is_published && has_peers() {
            match self.lineage.publish(context.store.as_ref()) {
                Ok(()) => {
                    self.is_published = true;
                    context.succeed(Activity::Store);
                }
                Err(error) => context.fail(Activity::Store, error),
            }
        }
    }
}
