//! One turn of a worker: its calls, and the pages that it has received.
//!
//! Invariant: all those pages are of the turn's version. [`KeptPages`] decides which outlive it.

use std::sync::Arc;
use std::time::Duration;

use super::channel::BYTES_MAX;
use super::choice::{AFTER_DECLINE, AFTER_FAILURE, Choice, ProcessTurns};
use super::link::{Broken, Link};
use super::message::{Answer, Call, Database, LockCall};
use crate::base::error::VfsError;
use crate::group_commit::{Grant, KeptPages, PAGES_MAX};
use crate::local::node::LocalNode;
use crate::pages::Pages;
use crate::pages::read_ahead::{Limits, ReadAhead};
use crate::pages::version::Version;
use crate::session::{ChangedPages, LeaderSession};
use crate::stubs::target::Target;

/// How many of the pages that a turn has read are expected in the next turn, which prefetches those that have
/// changed.
const EXPECTED_MAX: usize = 256;

/// After this many misses in a turn, a request also renews outdated pages. A small statement would need few of them.
const MISSES_BEFORE_RENEWAL: usize = 4;

/// A statement with more page misses than this would be faster on the worker's own session, which reads
/// further ahead.
const MISSES_MAX: usize = 64;

/// Why a call has failed.
pub enum Failure {
    /// The node's process responded with this error.
    Refused(VfsError),
    Broken(Broken),
}

/// The versions after a turn: see [`Answer::Done`].
pub struct Ended {
    pub committed: Option<Version>,
    pub kept: Option<Version>,
}

pub struct Turn {
    process: Arc<ProcessTurns>,
    _counted: Arc<()>,
    link: Link,
    grant: Grant,
    version: Version,
    /// How long the program looks for a leader.
    connect_timeout: Duration,
    /// The received pages. They move to `kept` after the turn, when no other writer waits for that.
    pages: Pages,
    kept: KeptPages,
    read_ahead: ReadAhead,
    /// The first pages that were read.
    read: Vec<u32>,
    misses: usize,
    n_written: usize,
}

impl Turn {
    /// Asks for a turn if that is likely to pay off. Returns `None` if the write has to begin in this
    /// process.
    pub fn begin(
        process: &Arc<ProcessTurns>,
        session: &mut LeaderSession,
        wait: Duration,
    ) -> Result<Option<Self>, VfsError> {
        let Some(leadership) = session.leadership() else { return Ok(None) };
        let Some(pages) = process.next_turn(session.target()) else { return Ok(None) };
        let Some(counted) = process.count_turn() else {
            process.handle(session.target(), |choice, now| choice.pause(AFTER_FAILURE, now));
            return Ok(None);
        };
        session.expect_turn();
        let target = session.target();
        let database = Database::of(target);
        let mut kept = process.take_pages(target);
        let call = Call::Lock(LockCall {
            database,
            leadership,
            process: process.number(),
            wait,
            pages,
            kept: kept.number_in(leadership),
        });
        let asked = take_link(process, target).and_then(|mut link| Some((link.ask(&call)?, link)));
        let pause = match asked {
            Some((Answer::Granted(grant, changes, pages), link)) => {
                kept.begin_turn(leadership, changes);
                return Ok(Some(Self {
                    process: Arc::clone(process),
                    _counted: counted,
                    link,
                    grant,
                    version: grant.base.changed_in_group(grant.n_pages),
                    connect_timeout: target.connect,
                    pages,
                    kept,
                    read_ahead: ReadAhead::default(),
                    read: Vec::new(),
                    misses: 0,
                    n_written: 0,
                }));
            }
            Some((Answer::Failed(error), link)) => {
                process.put_back(link);
                process.keep_pages(target, kept);
                process.handle(target, Choice::handle_contention);
                return Err(session.failed(error));
            }
            Some((Answer::Declined, link)) => {
                process.put_back(link);
                AFTER_DECLINE
            }
            Some((Answer::Pages(_) | Answer::Done { .. } | Answer::Announced(_), _)) | None => AFTER_FAILURE,
        };
        process.keep_pages(target, kept);
        process.handle(target, |choice, now| choice.pause(pause, now));
        Ok(None)
    }

    pub fn link(&self) -> &Link {
        &self.link
    }

    /// The grant, with the most recently announced commit ID.
    pub fn grant(&self) -> Grant {
        self.grant
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// Makes a page available to [`Self::loaded`] if that takes no call, and returns whether it has.
    pub fn load(&mut self, page: u32) -> bool {
        if self.read.len() < EXPECTED_MAX && !self.read.contains(&page) {
            self.read.push(page);
        }
        self.pages.contains_key(&page) || self.kept.get(page).is_some()
    }

    /// Makes a page available to [`Self::loaded`] with a call.
    pub fn fetch(&mut self, page: u32) -> Result<(), Failure> {
        self.misses += 1;
        let page_size = self.version.page_size as usize;
        let room = self.kept.free_bytes() / page_size;
        // A request takes up to a quarter of the capacity.
        let limits = Limits { page_size, capacity: 4 * BYTES_MAX / page_size, room };
        let ahead = self.read_ahead.handle_miss(page, limits);
        let answer_max = BYTES_MAX / page_size;
        let rest = answer_max.saturating_sub(ahead.len());
        let outdated = self.kept.take_outdated(if self.misses > MISSES_BEFORE_RENEWAL { rest } else { 0 });
        let is_missing =
            |other: &u32| *other != page && !self.pages.contains_key(other) && !self.kept.contains(*other);
        let ahead = ahead.chain(outdated).filter(is_missing);
        let call = Call::Read([page].into_iter().chain(ahead).take(answer_max).collect());
        match self.call(&call.encode().to_bytes())? {
            Answer::Pages(pages) if pages.contains_key(&page) => {
                if self.pages.len() >= limits.capacity {
                    self.kept.keep(std::mem::take(&mut self.pages));
                }
                self.pages.extend(pages);
                Ok(())
            }
            _ => Err(Failure::Broken(Broken::Silent)),
        }
    }

    pub fn loaded(&mut self, page: u32) -> &[u8] {
        match self.pages.get(&page) {
            Some(image) => image,
            None => self.kept.get(page).unwrap_or_default(),
        }
    }

    /// Hands the changed pages over, and waits for their commit.
    pub fn commit(
        &mut self,
        n_pages: u32,
        pages: &ChangedPages,
        keeps_reading: bool,
    ) -> Result<Ended, Failure> {
        self.n_written = pages.len();
        let mut images = pages.images().peekable();
        let mut calls = Vec::new();
        while images.peek().is_some() {
            let part = images.by_ref().take(BYTES_MAX / self.version.page_size as usize);
            // Closing the link ends the turn. The session then reads the pages again, and reports the reason.
            let part = part.collect::<Result<Vec<_>, _>>().map_err(|_| Failure::Broken(Broken::NotSent))?;
            if !calls.is_empty() {
                self.link
                    .send_only(&std::mem::take(&mut calls), self.connect_timeout)
                    .map_err(Failure::Broken)?;
            }
            Call::Write(part.iter().map(|(page, image)| (*page, &**image)).collect())
                .encode()
                .append_to(&mut calls);
        }
        Call::Commit { n_pages, keeps_reading }.encode().append_to(&mut calls);
        self.await_done(&calls)
    }

    /// Makes a call whose expected answer is [`Answer::Done`].
    pub fn ask(&mut self, call: &Call<'_>) -> Result<Ended, Failure> {
        self.await_done(&call.encode().to_bytes())
    }

    fn await_done(&mut self, calls: &[u8]) -> Result<Ended, Failure> {
        match self.call(calls)? {
            Answer::Done { committed, kept } => Ok(Ended { committed, kept }),
            _ => Err(Failure::Broken(Broken::Silent)),
        }
    }

    fn call(&mut self, calls: &[u8]) -> Result<Answer, Failure> {
        match self.link.call(calls, self.connect_timeout, &mut self.grant.id) {
            Ok(Answer::Failed(error)) => Err(Failure::Refused(error)),
            answer => answer.map_err(Failure::Broken),
        }
    }

    /// The turn has ended, and the node's process keeps this version for further reads.
    pub fn keep_reading(&mut self, version: Version) {
        self.version = version;
        self.keep_pages();
    }

    fn keep_pages(&mut self) {
        self.kept.keep(std::mem::take(&mut self.pages));
        self.kept.end_turn();
    }

    /// Gives up the version of [`Self::keep_reading`].
    pub fn release(self, target: &Target) {
        if self.process.is_own()
            && self.link.send_only(&Call::Release.encode().to_bytes(), self.connect_timeout).is_ok()
        {
            self.close(target);
        }
    }

    /// Finishes a turn that the node's process has ended without keeping a version. The link is reused for
    /// the next turn.
    pub fn close(mut self, target: &Target) {
        self.keep_pages();
        self.process.keep_pages(target, self.kept);
        let is_large = self.misses > MISSES_MAX || self.n_written > PAGES_MAX;
        self.process.handle(target, |choice, now| {
            choice.handle_turn_end(self.read, now);
            if is_large {
                choice.pause(AFTER_FAILURE, now);
            }
        });
        self.process.put_back(self.link);
    }
}

/// Returns a link to the node. There is none if this process runs the node, since its connections join groups
/// directly.
fn take_link(process: &ProcessTurns, target: &Target) -> Option<Link> {
    let directory = target.directory.as_deref()?;
    if LocalNode::is_hosted(directory) { None } else { process.take_link(directory) }
}
