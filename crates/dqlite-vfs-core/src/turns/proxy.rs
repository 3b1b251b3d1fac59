//! The proxy is a thread that joins groups on behalf of one connection of a worker.
//!
//! Invariants: it holds no mutex while it waits for the worker. A turn that the worker has not ended is
//! abandoned. The batch also holds the socket, so the worker sees it close only when no further commit can
//! contain the statement.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_os::access::folder;

use super::channel::{self, BYTES_MAX, Receiver};
use super::message::{Answer, Call, Database, LockCall};
use super::service::{OpenTurn, TurnService};
use crate::base::error::{VfsError, code};
use crate::group_commit::{Announce, GroupMember};
use crate::pages::Pages;
use crate::session::{ChangedPages, LeaderSession};
use crate::stubs::target::{CONNECT_RANGE, Target};

/// How long a connection may go without a turn. Closing it frees its thread and the sessions of its groups.
pub const IDLE_MAX: Duration = Duration::from_secs(2);

/// Limit for the pages that come with a grant.
const PREFETCHED_MAX: usize = 16;

/// Limit for one wait for the leader's write lock.
const WAIT_MAX: Duration = Duration::from_secs(1);

enum Stage {
    Idle,
    /// A turn is open. Holds the pages that the worker has changed, or the error if one was refused.
    Writing(Result<ChangedPages, VfsError>),
    /// The turn has ended, but the worker is still reading.
    Reading,
}

pub struct Proxy {
    service: Arc<TurnService>,
    socket: Arc<UnixStream>,
    /// The group member for the database of the last turn.
    member: Option<(Database, GroupMember)>,
    process: u64,
    stage: Stage,
    turn: Option<OpenTurn>,
}

impl Proxy {
    pub fn new(service: Arc<TurnService>, socket: Arc<UnixStream>) -> Self {
        Self { service, socket, member: None, process: 0, stage: Stage::Idle, turn: None }
    }

    pub fn run(mut self) -> io::Result<()> {
        self.socket.set_nonblocking(false)?;
        self.socket.set_read_timeout(Some(IDLE_MAX))?;
        let mut receiver = Receiver::new(Arc::clone(&self.socket));
        let mut used = Instant::now();
        while self.turn.is_some() || used.elapsed() < IDLE_MAX {
            let Some(frame) = receiver.receive()? else {
                if let Some((_, member)) = &mut self.member {
                    member.leave_queue();
                }
                continue;
            };
            let call = Call::decode(&frame).ok_or(ErrorKind::InvalidData)?;
            match self.handle(call)? {
                // This process can no longer reach the leader, but the worker still might.
                Some(Answer::Failed(_)) if self.service.is_closed() => break,
                Some(answer) => channel::send(&self.socket, &answer.encode().to_bytes(), || true)?,
                None => {}
            }
            if matches!(self.stage, Stage::Idle) {
                self.turn = None;
                used = Instant::now();
            }
        }
        Ok(())
    }

    /// Fails for a call that does not fit the stage.
    fn handle(&mut self, call: Call<'_>) -> io::Result<Option<Answer>> {
        let member = self.member.as_mut().map(|(_, member)| member);
        let answer = match (call, &mut self.stage, member) {
            (Call::Lock(call), Stage::Idle, _) => self.lock(call),
            (Call::Read(pages), Stage::Writing(_) | Stage::Reading, Some(member)) => read(member, &pages),
            (Call::Confirm, Stage::Writing(_), Some(member)) => {
                member.confirm().map(|()| Answer::Done { committed: None, kept: None })
            }
            (Call::Commit { n_pages, keeps_reading }, Stage::Writing(written), Some(member)) => {
                let written = std::mem::replace(written, Ok(ChangedPages::default()));
                self.stage = Stage::Idle;
                finish(member, self.process, keeps_reading, |member| commit(member, n_pages, written))
            }
            (Call::End { keeps_reading }, Stage::Writing(_), Some(member)) => {
                self.stage = Stage::Idle;
                finish(member, self.process, keeps_reading, GroupMember::end)
            }
            (Call::Delete, Stage::Writing(_), Some(member)) => {
                self.stage = Stage::Idle;
                let deleted = finish(member, self.process, false, GroupMember::delete);
                deleted.map(|_| Answer::Done { committed: None, kept: None })
            }
            (Call::Write(images), Stage::Writing(written), Some(member)) => {
                member.note_use();
                let page_size = member.version().map_or(0, |version| version.page_size as usize);
                if let Ok(pages) = written
                    && let Err(error) = add(pages, &images, page_size)
                {
                    *written = Err(error);
                }
                return Ok(None);
            }
            (Call::KeepAlive, _, Some(member)) => {
                member.note_use();
                return Ok(None);
            }
            (Call::Release, Stage::Reading, Some(member)) => {
                member.release();
                self.stage = Stage::Idle;
                return Ok(None);
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        if matches!(answer, Ok(Answer::Done { kept: Some(_), .. })) {
            self.stage = Stage::Reading;
        }
        Ok(Some(answer.unwrap_or_else(Answer::Failed)))
    }

    fn lock(&mut self, call: LockCall) -> Result<Answer, VfsError> {
        self.turn = self.service.open_turn();
        if self.turn.is_none() {
            return Ok(Answer::Declined);
        }
        if self.member.as_ref().is_none_or(|(database, _)| *database != call.database) {
            self.close_member();
            self.member = self.new_member(&call.database).map(|member| (call.database, member));
        }
        let Some((_, member)) = &mut self.member else { return Ok(Answer::Declined) };
        self.process = call.process;
        let announce = announcer(Arc::clone(&self.socket));
        let joined = member.join_for_worker(call.leadership, call.process, call.wait.min(WAIT_MAX), announce);
        let Some(grant) = joined? else { return Ok(Answer::Declined) };
        self.stage = Stage::Writing(Ok(ChangedPages::default()));
        // Only calls from the worker count as activity.
        member.watch(Some(Box::new(|| false)));
        let changes = member.changes_since(call.leadership, call.kept);
        let is_needed = |page: &u32| !changes.as_ref().is_some_and(|changes| changes.is_unchanged(*page));
        let needed: Vec<_> = call.pages.into_iter().filter(is_needed).take(PREFETCHED_MAX).collect();
        Ok(Answer::Granted(grant, changes, cached_pages(member, Pages::new(), &needed)))
    }

    /// Creates a member with the same target as this process's own connections with these options, so that
    /// they share groups.
    fn new_member(&self, database: &Database) -> Option<GroupMember> {
        let stubs = self.service.directory().join(folder::NAME);
        let target = Target {
            database: database.name.clone(),
            stale: database.stale,
            allows_any_age: database.allows_any_age,
            wait: database.wait,
            connect: database.connect.clamp(CONNECT_RANGE.0, CONNECT_RANGE.1),
            ..Target::parse("dqlite://@../name?provisional", &stubs).ok()?
        };
        LeaderSession::new(&target).ok().map(GroupMember::new)
    }

    fn close_member(&mut self) {
        let Some((_, mut member)) = self.member.take() else { return };
        member.watch(None);
        member.abandon();
        member.release();
        if member.session().is_connected() {
            member.close();
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.close_member();
    }
}

/// Announces commit IDs on the socket. A closed connection counts as success, since that worker draws no
/// conclusions from the IDs that it knows.
pub fn announcer(socket: Arc<UnixStream>) -> Announce {
    Box::new(move |id| match channel::send_at_once(&socket, &Answer::Announced(id).encode()) {
        Ok(()) => true,
        Err(error) => channel::is_disconnect(&error),
    })
}

fn read(member: &mut GroupMember, pages: &[u32]) -> Result<Answer, VfsError> {
    member.note_use();
    let Some((first, others)) = pages.split_first() else { return Ok(Answer::Pages(Pages::new())) };
    let found = Pages::from([(*first, Box::from(member.page(*first)?))]);
    Ok(Answer::Pages(cached_pages(member, found, others)))
}

/// Adds those of the `wanted` pages that need no request and fit into the answer.
fn cached_pages(member: &mut GroupMember, mut found: Pages, wanted: &[u32]) -> Pages {
    let Some(version) = member.version() else { return found };
    let room = (BYTES_MAX / version.page_size as usize).saturating_sub(found.len());
    let existing = wanted.iter().copied().filter(|page| *page <= version.n_pages).take(room);
    found.extend(existing.filter_map(|page| Some((page, member.cached_page(page)?))));
    found
}

pub fn add(written: &mut ChangedPages, images: &[(u32, &[u8])], page_size: usize) -> Result<(), VfsError> {
    for (page, image) in images {
        if image.len() != page_size {
            let text = format!("expected pages of {page_size} bytes, found {}", image.len());
            return Err(VfsError::new(code::IOERR, text));
        }
        written.insert(*page, image)?;
    }
    Ok(())
}

/// A statement that is refused here does not fail its group.
fn commit(
    member: &mut GroupMember,
    n_pages: u32,
    written: Result<ChangedPages, VfsError>,
) -> Result<(), VfsError> {
    let pages = written.and_then(|pages| check_end(n_pages, pages)).inspect_err(|_| member.abandon())?;
    member.commit(n_pages, pages)
}

pub fn check_end(n_pages: u32, pages: ChangedPages) -> Result<ChangedPages, VfsError> {
    match pages.last() {
        Some(last) if last <= n_pages => Ok(pages),
        _ => Err(VfsError::new(code::IOERR, format!("expected changed pages from 1 to {n_pages}"))),
    }
}

/// Ends the turn by calling `end`, which blocks until the statement has its result.
fn finish(
    member: &mut GroupMember,
    process: u64,
    keeps_reading: bool,
    end: impl FnOnce(&mut GroupMember) -> Result<(), VfsError>,
) -> Result<Answer, VfsError> {
    member.watch(None);
    member.note_statement_end(|| keeps_reading);
    let result = end(member);
    member.note_result_for_worker(process);
    let kept = if result.is_ok() { member.version() } else { None };
    if kept.is_none() {
        member.release();
    }
    result.map(|()| Answer::Done { committed: member.committed(), kept })
}
