//! Follow: streams committed pages to clients, in the order of the log.
//!
//! A stream is only a position in the log. It pins no version, and holds entries for at most one snapshot, so
//! a slow client costs one batch of memory, and is told when the entries it needs have been compacted.
//! Streams advance only in [`Streams::advance`], which runs after the replies to writers have been sent.

mod copy;
mod entry;
mod log_reader;
mod stream;
mod times;

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
use super::follower_reads::{check_follower_reads, not_leader};
use crate::base::{Entry, Index, LogReadError, PageNo, Time, VersionSeq};
use crate::codec::client::follow::{OTHER_HISTORY, Subscription, TOO_OLD};
use crate::codec::client::{Failure, Position, failure};
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::effect::LogRead;
use crate::node::stats::Followed;
use crate::pages::{Page, PageError};
use stream::Stream;
use times::CommitTimes;

/// Streams per node. Each may hold a batch and a chunk of the log, about 3 MiB.
const STREAMS_MAX: usize = 128;

/// This many streams of all databases are accepted beyond that limit, so that feeds cannot lock an archiver
/// out. A restricted client's stream always names its databases.
const RESERVED_STREAMS: usize = 8;

/// How often a node without commits checks that it is current. It does not wake up for that.
const CURRENT_CHECK: Duration = Duration::from_millis(500);

/// The streams of all clients, and the times of recent commits.
#[derive(Default)]
pub(super) struct Streams {
    by_client: BTreeMap<ConnectionId, Stream>,
    times: CommitTimes,
    /// When [`Streams::advance`] last ran, and the latest time at which this node was then known to have all
    /// committed entries.
    advanced_at: Time,
    current_at: Time,
}

impl Streams {
    /// When [`Self::advance`] has something to send.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.by_client.values().filter_map(|stream| stream.due_at(self.times.last_index())).min()
    }

    pub fn followed(&self) -> impl Iterator<Item = Followed> {
        self.by_client.values().map(|stream| stream.followed(self.advanced_at))
    }

    /// Whether this entry has been given a commit time, and the node has recently checked that it is current.
    pub fn has_times(&self, applied: Index, now: Time) -> bool {
        self.times.last_index() == applied && now < self.advanced_at.after(CURRENT_CHECK)
    }

    /// Accepts a request. On a leader, the caller has confirmed the leadership.
    pub fn start(
        &mut self,
        conn: ConnectionId,
        request: Subscription,
        node: &Context<'_>,
    ) -> Result<(), Failure> {
        node.check_intact(|name| {
            request.databases.is_empty() || request.databases.iter().any(|it| it == name)
        })?;
        let of_all = self.by_client.values().filter(|stream| stream.has_all_databases()).count();
        let is_reserved = request.databases.is_empty() && of_all < RESERVED_STREAMS;
        if self.by_client.len() >= STREAMS_MAX && !is_reserved {
            let text = format!("at most {STREAMS_MAX} clients may follow one node");
            return Err(Failure::new(failure::LOCKED.code, text));
        }
        match request.after {
            // A node without a leader may still have entries that the client lacks.
            Some(after) if Index(after.index) < node.replica.applied_index() => {}
            Some(_) | None => check_current(node)?,
        }
        let stream = match request.after {
            Some(after) => {
                check_position(after, node).map_err(|failure| unless_stale(failure, node))?;
                Stream::resuming(conn, after, request, node.now)
            }
            None if node.replica.has_unfinished_frames() => {
                return Err(not_leader("the log ends within a transaction"));
            }
            None => Stream::copying(conn, request, node),
        };
        self.by_client.insert(conn, stream);
        Ok(())
    }

    /// Streams of a quarantined database fail with their next batch, even if it is repaired by then.
    pub fn end_quarantined(&mut self, node: &Context<'_>) {
        self.by_client.values_mut().for_each(|stream| stream.end_if_quarantined(node));
    }

    pub fn remove(&mut self, conn: ConnectionId) {
        self.by_client.remove(&conn);
    }

    /// The client's socket has taken the last batch. Returns whether the client has a stream.
    pub fn handle_sent(&mut self, conn: ConnectionId) -> bool {
        self.by_client.get_mut(&conn).map(Stream::handle_sent).is_some()
    }

    pub fn contains(&self, conn: ConnectionId) -> bool {
        self.by_client.contains_key(&conn)
    }

    pub fn handle_log_read(
        &mut self,
        conn: ConnectionId,
        wanted: &LogRead,
        result: Result<Vec<Entry>, LogReadError>,
        node: &Context<'_>,
    ) {
        if let Some(stream) = self.by_client.get_mut(&conn) {
            stream.handle_log_read(wanted, result, node);
        }
    }

    pub fn handle_pages_read(
        &mut self,
        conn: ConnectionId,
        version: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
    ) {
        if let Some(stream) = self.by_client.get_mut(&conn) {
            stream.handle_pages_read(version, result);
        }
    }

    /// Notes the time of the entries that were applied, and returns the next batch of each stream that is due, or
    /// the failure that ends it. `wall_us` was read after the last entry was applied.
    pub fn advance(
        &mut self,
        wall_us: u64,
        node: &mut Context<'_>,
    ) -> Vec<(ConnectionId, Result<Vec<u8>, Failure>)> {
        let applied = node.replica.applied_index();
        self.note_times(wall_us, node);
        let mut batches = Vec::new();
        self.by_client.retain(|conn, stream| {
            if stream.due_at(applied).is_none_or(|due| due > node.now) {
                return true;
            }
            let batch = stream.next_batch(&self.times, wall_us, node).map_err(|it| unless_stale(it, node));
            let stays_open = batch.is_ok();
            if !batch.as_ref().is_ok_and(Vec::is_empty) {
                batches.push((*conn, batch));
            }
            stays_open
        });
        batches
    }

    fn note_times(&mut self, wall_us: u64, node: &Context<'_>) {
        let timeout = node.config.consensus.election_timeout;
        let leads = node.replica.is_ready();
        let is_recent = |at: Time| node.now.since(at) <= timeout + CURRENT_CHECK;
        // A follower that was cut off or frozen applies entries long after their commit.
        if !leads && !is_recent(self.current_at) {
            self.times.note_stale();
        }
        self.times.note(node.replica.applied_index(), wall_us, node.consensus.first_index());
        self.advanced_at = node.now;
        let current_at = if leads { Some(node.now) } else { node.consensus.up_to_date_at() };
        if let Some(at) = current_at.filter(|at| is_recent(*at) && check_current(node).is_ok()) {
            self.current_at = at;
            // A follower's staleness is known only to within an election timeout.
            let doubt = node.config.read_age_max() + timeout;
            self.times
                .note_current(wall_us.saturating_sub(u64::try_from(doubt.as_micros()).unwrap_or(u64::MAX)));
        }
    }
}

/// Checks that this node is up to date: a serving leader, or a follower that may serve reads.
fn check_current(node: &Context<'_>) -> Result<(), Failure> {
    if node.replica.is_ready() { Ok(()) } else { check_follower_reads(true, node) }
}

/// Replaces `failure` by "not leader" if this node is stale. A node that is cut off may itself belong to an
/// earlier history, so it must not declare a position lost.
fn unless_stale(failure: Failure, node: &Context<'_>) -> Failure {
    check_current(node).err().unwrap_or(failure)
}

/// The history ID in this cluster's positions: the cluster ID, or 0 if there is none.
fn own_history(node: &Context<'_>) -> u64 {
    node.identity.map_or(0, |identity| identity.id.0)
}

/// Checks that a client's history is this cluster's. A cluster that gets its first identity keeps its history.
fn check_history(position: Position, node: &Context<'_>) -> Result<(), Failure> {
    match node.identity {
        _ if position.history == own_history(node) => Ok(()),
        Some(identity) if position.history == 0 && !identity.replaces_another() => Ok(()),
        None if !node.replica.is_ready() => {
            Err(not_leader("this node does not know its cluster's identity yet"))
        }
        Some(_) | None => {
            Err(other_history(position, &format!("this cluster is {:016x}", own_history(node))))
        }
    }
}

/// Checks that the log has the entry of this position, and that it is applied.
fn check_position(position: Position, node: &Context<'_>) -> Result<(), Failure> {
    check_history(position, node)?;
    let index = Index(position.index);
    let last = node.consensus.last_index();
    if index > last && node.replica.is_ready() {
        return Err(other_history(position, &format!("the log ends at entry {last}")));
    }
    if index > node.replica.applied_index() {
        return Err(not_leader(&format!("this node has not applied entry {index} yet")));
    }
    match node.consensus.term_at(index) {
        Some(term) if term.0 == position.term => Ok(()),
        Some(term) => Err(other_history(position, &format!("entry {index} has term {term}"))),
        None => Err(compacted(index.next(), node)),
    }
}

fn other_history(position: Position, reason: &str) -> Failure {
    let text = format!(
        "position {position} is from another cluster, or from before a restore or recovery: {reason}"
    );
    Failure::new(OTHER_HISTORY, text)
}

fn too_old(reason: &str) -> Failure {
    Failure::new(TOO_OLD, format!("the position is too old: {reason}"))
}

fn compacted(needed: Index, node: &Context<'_>) -> Failure {
    too_old(&format!("entry {needed} is next, but the log begins at entry {}", node.consensus.first_index()))
}
