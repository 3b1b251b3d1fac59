//! Event loop: one thread at a time steps the core and carries out its effects.
//!
//! `impl EventLoop` is spread over these files:
//! - here: `handle_messages`, `handle_message`, `handle_disk`, `execute` for effects, `run_until_idle`
//! - `parts`: `new`
//! - `run`: `handle_events` of the poll; one iteration (`turn`)
//! - `handle`: `step_parked`, for other threads
//! - `clients`: client sockets: `accept`, `read`, `flush`
//! - `access`: `serve_access`, for local commands; `publish_replica`, for local readers
//! - `peers`: `send_peer`, `handle_dialed`, `serve_peers`, `probe_leader`
//! - `snapshots`: `handle_arrived`, `handle_restored`, `handle_snapshot_written`, `handle_transferred`, old
//!   entries
//! - `evicted_pages`: `read_pages` for dumps
//! - `roles`: `describe`, `begin_handover`
//! - `standby`: `start_standby`, the thread for the next takeover
//! - `stats`: `report` for metrics and the log
//! - `verify`: the tasks of verifications
//! - `stop`: `begin_stop`, `step_phase`
//!
//! The loop's state is parked while its thread waits or blocks: see `parked`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::Sender;
use mio::Registry;

use super::access::AccessListener;
use super::cluster::describe::{DescribeClient, KeptConnections};
use super::local_reads::{ReplicaPublisher, ReplicaRequest};
use super::log_writer::handle::LogWriterHandle;
use super::log_writer::{DiskDone, DiskWork};
use super::metrics::{Meters, StatsReport};
use super::net::Acceptor;
use super::os::clock::Clock;
use super::os::threads;
use super::page_file::PageFileHandle;
use super::peers::Peers;
use super::peers::dial::Dials;
use super::snapshot::receive::Arrived;
use super::sql::cost::{Expected, StatementCosts};
use super::sql::overruns::Overruns;
use super::sql::pool::SqlPool;
use super::sql::work::{SqlDone, SqlWork};
use crate::base::{Entry, Event, Index, LogReadError, NodeId, PageNo, SnapshotFailure, Time, VersionSeq};
use crate::consensus::Probed;
use crate::disk::DirectoryLock;
use crate::disk::real::RealDisk;
use crate::engine::jobs::SqlRequest;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::Core;
use crate::node::clients::report::DirectorySpace;
use crate::node::effect::LogRead;
use crate::node::effect::{Effect, HandoverStep};
use crate::pages::{Page, PageError, PageEvent};
use crate::roles::Targets;
use crate::runtime::settings::Settings;
use crate::storage::snapshots::{Compression, FinishedSnapshot};
use mailbox::Inbox;
use single_writer::SingleWriterDetector;

mod access;
pub(in crate::runtime::event_loop) mod clients;
mod evicted_pages;
mod follow;
mod handle;
mod identity;
pub mod inline;
pub mod mailbox;
pub mod parked;
mod parts;
mod peers;
mod roles;
mod run;
pub mod single_writer;
mod snapshots;
mod standby;
pub(in crate::runtime::event_loop) mod stats;
mod stop;
mod verify;

pub use clients::Sockets;
use clients::SqlOwner;
use evicted_pages::PagesWanted;
pub use handle::LoopHandle;
pub use identity::IdentityHandle;
pub use parts::LoopParts;
pub use run::{ACCESS, LISTEN, Poller, WAKE, start};
pub use snapshots::SnapshotTransfers;
pub use stop::WriteGate;

/// Messages from other threads.
pub enum Message {
    /// From an SQL thread, or from a loop thread that lost the loop during a statement.
    Sql(SqlDone),
    /// From the log writer.
    Disk(DiskDone),
    /// From the thread that reads evicted pages for dumps.
    PagesRead {
        conn: ConnectionId,
        /// The database and the version.
        of: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
    },
    /// Staged pages of a large transaction were read.
    StagedRead(crate::engine::proposer::StagedResult),
    /// From the thread of the page file.
    PageFile(PageEvent),
    /// From a snapshot thread: the finished files.
    Snapshot(Result<FinishedSnapshot, SnapshotFailure>),
    /// From a thread that connects to a peer.
    Dialed {
        to: NodeId,
        attempt: u64,
        /// The connected socket, or the reason for the failure.
        result: Result<OwnedFd, String>,
    },
    /// From a thread that asked the leader whether it leads.
    Probed {
        probe: u64,
        found: Probed,
    },
    /// Metadata of servers, for role management.
    Described(Box<roles::Descriptions>),
    Identity(crate::node::cluster::admission::IdentityEvent),
    /// The node is about to hand over and stop.
    AnnounceStop(Sender<HandoverStep>),
    /// The program requests a handover, if possible to one of these voters.
    Handover(Sender<HandoverStep>, Vec<NodeId>),
    /// The handover has failed, and the program may let the node keep running.
    HandoverFailed,
    /// The program changed the targets of role management.
    RoleTargets(Targets),
    /// The program moved the node to another failure domain.
    FailureDomain(u64),
    /// From the thread that reads old entries of the log.
    EntriesRead {
        /// The first index that was requested.
        first: Index,
        /// The entries, or the reason why there are none.
        result: Result<Vec<Entry>, LogReadError>,
    },
    LogRead {
        conn: ConnectionId,
        read: LogRead,
        result: Result<Vec<Entry>, LogReadError>,
    },
    /// From the thread that receives a snapshot: its queue can take more bytes.
    IntakeReady,
    /// From the thread that received a snapshot.
    Arrived {
        attempt: u64,
        /// The snapshot, or the reason why there is none.
        result: Result<Arrived, SnapshotFailure>,
    },
    /// From a thread that sends a snapshot: the peer has all of its bytes.
    SnapshotWritten {
        to: NodeId,
        attempt: u64,
        bytes: u64,
    },
    /// From a thread that sent a snapshot.
    Transferred {
        to: NodeId,
        attempt: u64,
        /// On failure, the reason why the peer did not get the snapshot.
        result: Result<(), super::snapshot::send::TransferError>,
    },
    /// Used and free disk space of the data directory, for the clients that asked.
    Space(DirectorySpace),
    /// From a thread that reads the node's storage back.
    Scrub(super::verify::ScrubQuery),
    /// Request for the node's statistics.
    Stats(Sender<StatsReport>),
    /// The node is about to stop, and must take no more writes.
    EndWrites(Sender<crate::node::LastWrites>),
    /// The node is about to stop. The reply says whether programs still have transactions.
    Drain(Sender<bool>),
    /// A listening socket that is bound to the socket file of local access.
    AccessSocket(std::os::fd::OwnedFd),
    Replica(ReplicaRequest),
    Stop,
}

/// The state of the event loop.
pub struct EventLoop {
    /// Registers sockets with the poll.
    registry: Registry,
    clock: Clock,
    /// Accepts clients; `None` once the node stops.
    acceptor: Option<Acceptor>,
    access: Option<AccessListener>,
    /// Publishes state for local reads. Set from the program's first request for them until the stop.
    publisher: Option<ReplicaPublisher>,
    core: Core,
    pool: SqlPool,
    /// Passes work to the log writer.
    log_writer: LogWriterHandle,
    /// Detects that only one client is active.
    single_writer: SingleWriterDetector,
    /// Messages from other threads.
    inbox: Inbox<Message>,
    /// Cloned for threads that the event loop starts.
    handle: LoopHandle,
    /// The data directory, for snapshot threads.
    directory: RealDisk,
    compression: Compression,
    settings: Settings,
    /// Stores the pages that exceed the memory budget; `None` without a budget.
    page_file: Option<PageFileHandle>,
    /// The greatest time in the name of a snapshot so far.
    snapshot_time: u64,
    sockets: Sockets,
    /// The connections to peers.
    peers: Peers,
    dials: Dials,
    /// Requests metadata from other servers.
    describe: DescribeClient,
    /// The connections that role management reuses while this node leads.
    kept_connections: Option<KeptConnections>,
    /// Handovers in progress; each receives its next steps.
    handovers: Vec<Sender<HandoverStep>>,
    /// Snapshots that are being written or received: a stop waits until their temporary files are removed.
    snapshots_running: usize,
    /// Snapshots to and from other nodes.
    transfers: SnapshotTransfers,
    verify_tasks: verify::VerifyTasks,
    /// Whether the node is serving, or how far its stop has progressed.
    phase: Phase,
    /// When the event loop wakes up by itself.
    sleeps_until: Option<Time>,
    /// Short statements for the loop thread.
    ready: VecDeque<(SqlWork, Expected)>,
    /// Estimates which statements are short.
    costs: StatementCosts,
    overruns: Overruns,
    /// Locks the data directory until its last file is closed.
    lock: Arc<DirectoryLock>,
    /// When the poll last returned.
    turn_began: Time,
    /// Counters and histograms, such as the duration of iterations.
    meters: Arc<Meters>,
    /// When the running snapshot began.
    snapshot_began: Time,
    /// When the statistics were last logged.
    stats_logged: Time,
    /// Dropped once this node leads, if it has the only vote: `start` waits for that.
    starting: Option<Sender<Infallible>>,
}

/// Phases of the node, from the start to the end of the event loop.
enum Phase {
    Serving,
    /// The node began to stop at this time, and waits until its lease promise to the leader ends.
    Promised(Time),
    /// Statements may finish until this time.
    Draining(Time),
    /// The log writer closes its files.
    Closing,
    Done,
}

impl EventLoop {
    /// The next time at which the event loop has work.
    fn next_timeout(&self) -> Option<Time> {
        let draining = match self.phase {
            Phase::Promised(_) => Some(self.core.promised_until()),
            Phase::Draining(until) => Some(until),
            Phase::Serving | Phase::Closing | Phase::Done => None,
        };
        let accept = self.sockets.accept_again;
        let space = self.sockets.space_requests.poll_timeout();
        let core = self.core.poll_timeout();
        let pool = self.pool.poll_timeout();
        Time::earliest([
            core,
            pool,
            draining,
            accept,
            space,
            self.access_timeout(),
            self.peers.poll_timeout(),
        ])
    }

    /// Messages wake the event loop from here on. Returns how long it may sleep.
    fn begin_sleep(&mut self, now: Time) -> Option<Duration> {
        self.sleeps_until = self.next_timeout();
        if self.has_more_to_do() || !self.inbox.begin_sleep() {
            return Some(Duration::ZERO);
        }
        // The poll rounds up to whole milliseconds, so it never wakes too early.
        self.sleeps_until.map(|until| until.since(now))
    }

    /// Whether there is work that the poll does not report: unread bytes, writable sockets, statements to
    /// run.
    fn has_more_to_do(&self) -> bool {
        !self.ready.is_empty()
            || !self.sockets.to_flush_next_turn.is_empty()
            || self.unread_and_wanted().next().is_some()
    }

    fn execute_all(&mut self, now: Time) {
        loop {
            // Publish before each effect, since the previous one may have stepped the core.
            self.publish_replica(now);
            let Some(effect) = self.core.poll_effect() else { return };
            self.execute(effect, now);
        }
    }

    /// Carries out effects and writes to sockets until neither is left.
    fn run_until_idle(&mut self, now: Time) {
        let mut watchers_wait = true;
        loop {
            self.execute_all(now);
            // Peers first: they work on their messages while clients get replies.
            if self.serve_peers(now) {
                continue;
            }
            match self.sockets.to_flush.pop_first() {
                Some(conn) => self.flush(conn, now),
                None if std::mem::take(&mut watchers_wait) && self.serve_watchers(now) => {}
                None => break,
            }
        }
        while self.sockets.flushed.pop_first().is_some() {}
        self.end_transfers();
        if self.starting.is_some() && !self.core.is_about_to_lead() {
            self.starting = None;
        }
    }

    fn handle_messages(&mut self, now: Time) {
        for message in self.inbox.take() {
            self.handle_message(message, now);
        }
    }

    fn handle_message(&mut self, message: Message, now: Time) {
        match message {
            Message::Sql(SqlDone::Opened { conn, sql }) => {
                let result = sql.map(|mut sql| {
                    if self.settings.safeguards.refuses_cascading_drops {
                        sql.refuse_cascading_drops();
                    }
                    self.sockets.sql.insert(conn, SqlOwner::Here(sql));
                });
                if let Err(error) = result {
                    self.sockets.sql.remove(&conn);
                    self.core.handle_sql_opened(conn, Err((error.code, error.message)), now);
                } else {
                    self.core.handle_sql_opened(conn, Ok(()), now);
                }
            }
            Message::Sql(SqlDone::Ran { conn, sql, progress, spent }) => {
                self.costs.handle_ran(conn, spent, &progress);
                self.overruns.handle_end(conn);
                self.sockets.sql.insert(conn, SqlOwner::Here(sql));
                self.core.handle_sql_ran(conn, progress, now);
            }
            Message::Sql(SqlDone::Broken { conn }) => {
                self.handle.recorder.note(now, Event::Broken, [conn.0, 0]);
                self.drop_socket(conn, now);
                self.forget_sql(conn, now);
            }
            Message::Sql(SqlDone::Closed { conn }) => self.forget_sql(conn, now),
            Message::Sql(SqlDone::Waiting) => self.pool.handle_waiting(now),
            Message::Disk(done) => self.handle_disk(done, now),
            Message::StagedRead(read) => self.core.handle_staged_read(read, now),
            Message::PagesRead { conn, of, result } => self.core.handle_pages_read(conn, of, result, now),
            Message::PageFile(event) => self.core.handle_page_event(event, now),
            Message::LogRead { conn, read, result } => self.core.handle_log_read(conn, &read, result, now),
            Message::EntriesRead { first, result } => self.core.handle_entries_read(first, result, now),
            Message::IntakeReady => self.core.pause_intake(false, now),
            Message::Arrived { attempt, result } => self.handle_arrived(attempt, result, now),
            Message::SnapshotWritten { to, attempt, bytes } => {
                self.handle_snapshot_written(to, attempt, bytes);
            }
            Message::Transferred { to, attempt, result } => {
                self.handle_transferred(to, attempt, result, now);
            }
            Message::Snapshot(Ok(snapshot)) => {
                self.snapshots_running = self.snapshots_running.saturating_sub(1);
                self.meters.snapshot_bytes.store(snapshot.bytes, Ordering::Relaxed);
                let trailing = self.core.choose_trailing();
                self.submit(DiskWork::Install { snapshot, trailing });
            }
            Message::Snapshot(Err(failure)) => {
                self.snapshots_running = self.snapshots_running.saturating_sub(1);
                self.core.handle_snapshot(Err(failure), now);
            }
            Message::Dialed { to, attempt, result } => self.handle_dialed((to, attempt), result, now),
            Message::Probed { probe, found } => self.core.handle_probed(probe, found, now),
            Message::Described(found) => self.handle_described(*found, now),
            Message::Identity(event) => self.core.handle_identity_event(event, now),
            Message::AnnounceStop(sender) => self.announce_stop(&sender, now),
            Message::Handover(sender, staying) => self.begin_handover(sender, staying, now),
            Message::HandoverFailed => self.core.handle_handover_failed(now),
            Message::RoleTargets(targets) => self.core.set_role_targets(targets),
            Message::FailureDomain(code) => self.core.set_failure_domain(code),
            Message::Space(space) => self.handle_space(space, now),
            Message::Scrub(query) => self.answer_scrub(query, now),
            // The requester's timeout may have passed.
            Message::Stats(reply) => _ = reply.try_send(self.report()),
            Message::Drain(reply) => _ = reply.try_send(self.drain_programs(now)),
            Message::EndWrites(reply) => self.end_writes(&reply),
            Message::AccessSocket(socket) => self.add_access_socket(socket),
            Message::Replica(request) => self.serve_replica(request, now),
            Message::Stop => self.begin_stop(now),
        }
    }

    fn submit(&mut self, work: DiskWork) {
        let serving = matches!(self.phase, Phase::Serving);
        self.log_writer.submit(work, || serving && self.single_writer.should_write_inline());
    }

    fn begin_request(&mut self, conn: ConnectionId, request: SqlRequest, now: Time) {
        self.single_writer.handle_request(conn);
        self.costs.handle_request(conn, self.core.running_statement(conn));
        if let Some(sql) = self.sockets.lend(conn) {
            self.run_sql(SqlWork::Run { conn, sql, request }, now);
        }
    }

    fn resume_request(&mut self, conn: ConnectionId, now: Time) {
        if let Some(sql) = self.sockets.lend(conn) {
            self.run_sql(SqlWork::Resume { conn, sql }, now);
        }
    }

    fn execute(&mut self, effect: Effect, now: Time) {
        match effect {
            Effect::Flush { conn } => _ = self.sockets.to_flush.insert(conn),
            Effect::Close { conn } => self.drop_socket(conn, now),
            Effect::OpenSql { conn, database, mut detail, access } => {
                detail.nulls |= self.settings.exact_nulls;
                self.sockets.sql.insert(conn, SqlOwner::Opening);
                let defensive = self.settings.defensive;
                let work = SqlWork::Open { conn, database, detail, defensive, access };
                self.pool.submit(work, Expected::TRIVIAL, now);
            }
            Effect::RunSql { conn, request } => self.begin_request(conn, request, now),
            Effect::ResumeSql { conn } => self.resume_request(conn, now),
            Effect::CloseSql { conn } => self.close_sql(conn, now),
            Effect::InterruptSql { conn } => {
                if let Some(SqlOwner::Away(interrupter)) = self.sockets.sql.get(&conn) {
                    interrupter.interrupt();
                    self.pool.handle_interrupt(conn, now);
                }
            }
            Effect::Persist { ticket, truncate_from, entries, metadata } => {
                if !self.core.is_leading() {
                    self.single_writer.handle_append();
                }
                self.pool.handle_write(now);
                self.submit(DiskWork::Persist { ticket, truncate_from, entries, metadata });
            }
            Effect::KeepCopy { reason } => self.submit(DiskWork::KeepCopy { reason }),
            Effect::EraseLog => self.submit(DiskWork::Erase),
            Effect::StoreLineage(lineage) => self.submit(DiskWork::StoreLineage(lineage)),
            Effect::PeerConnected { id } => self.peers.handle_heard(id, now),
            Effect::AcceptOffer { conn, with_parts } => self.accept_offer(conn, with_parts),
            Effect::ReadStaged(read) => self.read_staged(read, now),
            Effect::SendPeer { to, address, message } => self.send_peer(to, &address, &message, now),
            Effect::Identity(effect) => self.execute_identity(effect),
            Effect::EndMoves => self.end_moves(),
            Effect::ExpectArchive(expected) => self.expect_archive(expected),
            Effect::Alert(text) => crate::runtime::logging::alert(&text),
            Effect::ConnectPeer { to, address } => self.peers.connect(to, &address),
            Effect::ProbeLeader { probe, id, address, timeout } => {
                self.probe_leader(probe, (id, address), timeout, now);
            }
            Effect::Snapshot(job) => self.start_snapshot(job, now),
            Effect::ReadPages { conn, db, version, pages } => {
                self.read_pages(PagesWanted { conn, db, version, pages }, now);
            }
            Effect::ReadLog { conn, read } => self.read_log(conn, read, now),
            Effect::ReadEntries { first, last } => self.read_entries(first, last, now),
            Effect::TakeSnapshot(head, form) => self.take_snapshot(head, form, now),
            Effect::FreeSpace(request) => self.submit(DiskWork::FreeSpace(request)),
            Effect::SnapshotBytes { bytes } => self.pass_snapshot_bytes(bytes, now),
            Effect::DropSnapshot => self.drop_snapshot(),
            Effect::SendSnapshot { to, address, term, wanted } => {
                self.send_snapshot((to, address), term, wanted, now);
            }
            Effect::Verify { conn, request } => self.verify(conn, request, now),
            Effect::Digest { conn, pinned } => self.start_digest(conn, pinned),
            Effect::Repair(order) => self.start_repair(*order),
            Effect::StoreOutvoted(outvoted) => self.store_outvoted(outvoted),
            Effect::Describe { round, servers, with_reports } => self.describe(round, servers, with_reports),
            Effect::Handover(step) => self.report_handover(&step),
            Effect::MeasureSpace { conn, checks } => self.measure_space(conn, checks, now),
            Effect::Drop(garbage) => threads::drop_aside(garbage),
        }
    }

    /// Handles a result of the log writer.
    fn handle_disk(&mut self, done: DiskDone, now: Time) {
        if let Err(broken) = self.log_writer.handle_done(&done) {
            return self.core.handle_broken_invariant(&broken, now);
        }
        if let Some(file) = &self.page_file
            && !matches!(done, DiskDone::Persisted { .. })
        {
            // A snapshot may have been deleted.
            file.0.wake();
        }
        match done {
            DiskDone::Discarded | DiskDone::LineageTaken => {}
            DiskDone::Copied { reason, result } => {
                let result = result.map(|name| self.meters.dropped.handle_kept(name, &reason));
                self.core.handle_copied(result, now);
            }
            DiskDone::Erased { error } => self.handle_erased(error.as_deref(), now),
            DiskDone::Measured(usage) => self.core.handle_file_usage(usage, now),
            DiskDone::Persisted { ticket } => {
                // Clients that waited for this write may write again.
                self.pool.handle_write(now);
                self.core.handle_persisted(ticket, now);
            }
            DiskDone::Failed { ticket, lacks, text } => {
                self.core.handle_persist_failed(ticket, lacks, &text, now);
            }
            DiskDone::Installed => {
                self.meters.snapshot_latency.record(now.since(self.snapshot_began));
                self.core.handle_snapshot(Ok(()), now);
            }
            DiskDone::NotInstalled { text } => self.core.handle_snapshot(Err(text.into()), now),
            DiskDone::Restored => self.handle_restored(now),
            DiskDone::NotRestored { next, no_space, text } => {
                self.handle_not_restored(next, no_space, &text, now);
            }
            DiskDone::Closed { error } => {
                if let Some(error) = error {
                    log::warn!("the log could not be closed cleanly; the next start does it: {error}");
                }
                self.finish_stop();
            }
        }
    }
}
