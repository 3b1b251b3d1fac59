//! Makes a base beside the stream of entries.

use std::time::Duration;

use anyhow::{bail, ensure};
use dqlite_wire::follow::FollowEvent;

use super::pipeline::Pipeline;
use super::status::Activity;
use super::{Context, POLL, RETRY};
use crate::log::Log;
use crate::write::{Batcher, Chunk, Spool, Upload, UploadedBase};

/// The longest time between two attempts. A base is expensive.
pub const RETRY_MAX: Duration = Duration::from_secs(30);

/// A copy that has taken so many times its size, and these bytes, is losing against the commits.
const OVERRUN_FACTOR: u64 = 3;
const OVERRUN_BYTES: u64 = 64 << 20;

/// Returns once the base has its record, or the session has ended.
pub fn add(context: &Context, log: &Log, pipeline: &Pipeline) -> anyhow::Result<()> {
    let (begun, least_index) = pipeline.begin_base();
    let mut copy = BaseCopy {
        context,
        log,
        pipeline,
        upload: Upload::new(begun)?,
        batcher: Batcher::default(),
        bytes_left: 0,
        done: None,
    };
    pipeline.push_base(copy.run(least_index).inspect_err(|_| copy.upload.discard(log))?);
    // Until then a sweep would take the parts for abandoned.
    pipeline.wait_for_record(|newest| newest.base.number >= begun);
    Ok(())
}

struct BaseCopy<'a> {
    context: &'a Context,
    log: &'a Log,
    pipeline: &'a Pipeline,
    upload: Upload,
    batcher: Batcher,
    /// What it may still upload before that is reported.
    bytes_left: u64,
    done: Option<UploadedBase>,
}

impl BaseCopy<'_> {
    fn run(&mut self, least_index: u64) -> anyhow::Result<UploadedBase> {
        let spool =
            self.context.temporary_file().map(|file| Spool::new(file, self.context.options.cache_bytes));
        let (mut follower, mut spool) = (self.context.follower(None), spool.unwrap_or_default());
        loop {
            ensure!(!self.pipeline.is_closed(), "the session has ended");
            if let Some(event) = follower.next_event(POLL)? {
                spool.handle_event(&event, |event| self.handle_event(event))?;
            }
            if let Some(base) = self.done.take() {
                let position = base.moment.position;
                let is_current = position.history == self.log.timeline && position.index >= least_index;
                ensure!(is_current, "the node that sent a copy lags behind the archive");
                return Ok(base);
            }
        }
    }

    fn handle_event(&mut self, event: &FollowEvent) -> anyhow::Result<()> {
        ensure!(*event != FollowEvent::Abandoned, "the connection broke during a copy");
        if let FollowEvent::CopyBegin { bytes, .. } = event {
            let extra = OVERRUN_BYTES + self.context.options.cache_bytes;
            self.bytes_left = bytes.saturating_mul(OVERRUN_FACTOR).saturating_add(extra);
        }
        self.batcher.handle_event(event);
        while let Some(chunk) = self.batcher.poll_chunk() {
            match chunk {
                Chunk::Part(payload) => self.add_part(&payload)?,
                Chunk::Copy(payload, moment) => {
                    self.done = Some(UploadedBase { upload: self.upload, payload, moment })
                }
                Chunk::Entries(..) | Chunk::Base(_) => bail!("a copy expected, found entries"),
            }
        }
        Ok(())
    }

    /// One failed request among thousands must not cost the whole base.
    fn add_part(&mut self, payload: &[u8]) -> anyhow::Result<()> {
        let (status, mut pause) = (&self.context.status, RETRY);
        loop {
            let added = self.upload.add_part(self.log, self.context.options.keys.as_deref(), payload);
            ensure!(!self.pipeline.is_closed(), "the session has ended");
            let Err(error) = added else { break };
            status.fail(Activity::BasePart, format_args!("{error:#}"));
            self.pipeline.pause(pause);
            pause = RETRY_MAX.min(pause * 2);
        }
        status.succeed(Activity::BasePart);
        self.bytes_left = self.bytes_left.saturating_sub(payload.len() as u64);
        if self.bytes_left == 0 {
            status.fail(Activity::Base, "commits change pages faster than the store takes a copy");
        }
        Ok(())
    }
}
