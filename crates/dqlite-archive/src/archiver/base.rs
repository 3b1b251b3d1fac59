//! Uploads a new base, concurrently with the stream of entries.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use dqlite_wire::follow::FollowEvent;

use super::context::{CommitStream, Context};
use super::pipeline::Pipeline;
use crate::decisions::health::Activity;
use crate::decisions::{RETRY, RETRY_MAX};
use crate::log::Log;
use crate::write::{Batcher, Chunk, Spool, Upload, UploadedBase};

/// A copy cannot keep up with the commits if it uploads more than this multiple of its size, plus `OVERRUN_BYTES`.
const OVERRUN_FACTOR: u64 = 3;
const OVERRUN_BYTES: u64 = 64 << 20;

pub struct BaseCopy {
    context: Arc<Context>,
    log: Log,
    stream: Box<dyn CommitStream>,
    spool: Spool,
    batcher: Batcher,
    upload: Upload,
    /// The history that the copy must have, and its minimum index.
    expected: (u64, u64),
    /// How much more may be uploaded before an overrun is reported.
    bytes_left: u64,
    /// A part whose upload failed, the time of the retry, and the current backoff.
    failed: Option<(Vec<u8>, Duration, Duration)>,
}

impl BaseCopy {
    pub fn begin(context: Arc<Context>, log: Log, history: u64, pipeline: &Pipeline) -> anyhow::Result<Self> {
        let (begun, least_index) = pipeline.begin_base();
        let spool = context.temporary_file().map(|file| Spool::new(file, context.options.cache_bytes));
        Ok(Self {
            stream: context.world.follow(None),
            spool: spool.unwrap_or_default(),
            batcher: Batcher::default(),
            upload: Upload::new(begun)?,
            expected: (history, least_index),
            bytes_left: 0,
            failed: None,
            context,
            log,
        })
    }

    /// Whether the copy is waiting to retry a failed upload.
    pub fn is_paused(&self) -> bool {
        self.failed.is_some()
    }

    /// Receives an event or stores a part. Returns the base when all parts are stored and only its record remains
    /// to be written.
    pub fn step(&mut self) -> anyhow::Result<Option<UploadedBase>> {
        if self.is_paused() {
            if let Some((payload, _, pause)) = self.failed.take_if(|it| self.context.world.now() >= it.1) {
                self.add_part(payload, RETRY_MAX.min(pause * 2));
            }
            return Ok(None);
        }
        match self.batcher.poll_chunk() {
            None => self.receive()?,
            Some(Chunk::Part(payload)) => self.add_part(payload, RETRY),
            Some(Chunk::Copy(payload, moment)) => {
                let is_current =
                    moment.position.history == self.expected.0 && moment.position.index >= self.expected.1;
                ensure!(is_current, "the node that sent a copy lags behind the archive");
                return Ok(Some(UploadedBase { upload: self.upload, payload, moment }));
            }
            Some(Chunk::Entries(..) | Chunk::Base(_)) => bail!("expected a copy, found entries"),
        }
        Ok(None)
    }

    /// Deletes the parts uploaded so far.
    pub fn discard(&self) {
        self.upload.discard(&self.log);
    }

    fn receive(&mut self) -> anyhow::Result<()> {
        if let Some(event) = self.spool.poll_event()? {
            self.batcher.handle_event(&event);
        } else if let Some(event) = self.stream.next_event()? {
            ensure!(event != FollowEvent::Abandoned, "the connection broke during a copy");
            if let FollowEvent::CopyBegin { bytes, .. } = event {
                let extra = OVERRUN_BYTES + self.context.options.cache_bytes;
                self.bytes_left = bytes.saturating_mul(OVERRUN_FACTOR).saturating_add(extra);
            }
            self.spool.handle_event(event).iter().for_each(|event| self.batcher.handle_event(event));
        }
        Ok(())
    }

    /// Uploads a part, or schedules a retry after `pause`: one failed request among thousands must not abort the
    /// whole base.
    fn add_part(&mut self, payload: Vec<u8>, pause: Duration) {
        let context = &self.context;
        if let Err(error) = self.upload.add_part(&self.log, context.options.keys.as_deref(), &payload) {
            context.fail(Activity::BasePart, error);
            self.failed = Some((payload, context.world.now() + pause, pause));
            return;
        }
        context.succeed(Activity::BasePart);
        self.bytes_left = self.bytes_left.saturating_sub(payload.len() as u64);
        if self.bytes_left == 0 {
            context.fail(Activity::Base, "commits change pages faster than the store takes a copy");
        }
    }
}
