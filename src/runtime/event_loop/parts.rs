//! Builds the event loop from what the start of a node has opened.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use super::verify::VerifyTasks;
use super::{
    Acceptor, AccessListener, Clock, Core, DescribeClient, Dials, DirectoryLock, EventLoop, Inbox,
    LogWriterHandle, LoopHandle, Message, Meters, PageFileHandle, Peers, Phase, RealDisk, Registry, Sender,
    SingleWriterDetector, SnapshotTransfers, Sockets, SqlPool, StatementCosts,
};
use crate::node::DamageEvent;
use crate::runtime::os::{clock, threads};
use crate::runtime::settings::Settings;
use crate::runtime::sql::overruns::{self, Overruns};
use crate::storage::records;
use crate::storage::snapshots::Compression;

/// What the event loop takes over. Each becomes the field of [`EventLoop`] with its name.
pub struct LoopParts {
    pub registry: Registry,
    pub clock: Clock,
    pub acceptor: Acceptor,
    pub access: Option<AccessListener>,
    pub core: Core,
    pub pool: SqlPool,
    pub log_writer: LogWriterHandle,
    pub inbox: Inbox<Message>,
    pub handle: LoopHandle,
    pub directory: RealDisk,
    pub compress: bool,
    pub settings: Settings,
    pub page_file: Option<PageFileHandle>,
    pub snapshot_time: u64,
    pub loaded_checksum: Option<u32>,
    pub dials: Dials,
    pub describe: DescribeClient,
    pub lock: Arc<DirectoryLock>,
    pub meters: Arc<Meters>,
    pub starting: Sender<Infallible>,
}

impl EventLoop {
    /// A loop without connections.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn new(mut parts: LoopParts) -> io::Result<Box<Self>> {
        let now = parts.clock.now();
        if let Some(verdict) = records::read_verdict(&mut parts.directory) {
            *parts.core.verdict_mut() = verdict;
        }
        if let Some(outvoted) = records::read_outvoted(&mut parts.directory) {
            parts.core.handle_damage(DamageEvent::Compared(Some(outvoted)), now);
        }
        let loaded = parts.loaded_checksum.map(|checksum| (parts.core.stored_state().snapshot, checksum));
        let verify_tasks = VerifyTasks::new(loaded, &mut parts.directory);
        Ok(Box::new(Self {
            registry: parts.registry,
            clock: parts.clock,
            acceptor: Some(parts.acceptor),
            access: parts.access,
            publisher: None,
            core: parts.core,
            pool: parts.pool,
            log_writer: parts.log_writer,
            single_writer: SingleWriterDetector::default(),
            inbox: parts.inbox,
            handle: parts.handle,
            directory: parts.directory,
            compression: Compression::with_clock(parts.compress, clock::boot_ms),
            settings: parts.settings,
            page_file: parts.page_file,
            snapshot_time: parts.snapshot_time,
            sockets: Sockets::default(),
            peers: Peers::default(),
            dials: parts.dials,
            describe: parts.describe,
            kept_connections: None,
            handovers: Vec::new(),
            snapshots_running: 0,
            transfers: SnapshotTransfers::start(parts.loaded_checksum)?,
            verify_tasks,
            phase: Phase::Serving,
            sleeps_until: None,
            ready: VecDeque::new(),
            costs: StatementCosts::default(),
            overruns: Overruns::new(overruns::trials_max(threads::processors())),
            lock: parts.lock,
            turn_began: now,
            meters: parts.meters,
            snapshot_began: now,
            stats_logged: now,
            starting: Some(parts.starting),
        }))
    }

    /// The core and the time, for tests that stand in for a socket.
    #[cfg(test)]
    pub(in crate::runtime) fn core_and_time(&mut self) -> (&mut Core, crate::base::Time) {
        (&mut self.core, self.clock.now())
    }
}
