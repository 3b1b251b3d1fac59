//! Starting and stopping a node: from a directory and a bound socket to threads that serve.

mod options;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};
use mio::{Interest, Poll, Waker};

use super::access::LocalAccess;
use super::cluster::describe::DescribeClient;
use super::event_loop::mailbox::mailbox;
use super::event_loop::parked::ParkedLoop;
use super::event_loop::{self, ACCESS, EventLoop, LISTEN, LoopHandle, LoopParts, Message, Poller, WAKE};
use super::handover::Handover;
use super::load::{self, LoadedNode, StartOptions};
use super::local_reads::{LocalReplica, ReplicaRequest};
use super::log_writer::handle::{DiskThreads, LogWriterHandle};
use super::metrics::health::LeaderList;
use super::metrics::server::Registration;
use super::metrics::space::SpaceGauge;
use super::metrics::{Meters, StatsReport, StatsSource};
use super::net::Acceptor;
use super::net::listener::Listener;
use super::os::clock::{self, Clock};
use super::os::deletions;
use super::os::memory::NodeMemory;
use super::os::threads::{self, DIAL_TIMEOUT};
use super::page_file::{PageFileHandle, PageThread};
use super::peers::dial::Dials;
use super::sql::pool::{PoolSize, SqlPool};
use crate::base::histogram::Latencies;
use crate::base::{NodeId, lock};
use crate::disk::DirectoryLock;
use crate::disk::real::RealDisk;
use crate::node::Core;
use crate::roles::Targets;
use crate::sqlite::memory;
use crate::sqlite::set_progress_hook;
use crate::storage::loader::{self, LoadOptions};
use crate::storage::page_file::PageFile;
use crate::storage::writer::{DirectoryWriter, WriterConfig};
use crate::vfs::TempFallback;
pub use options::NodeOptions;
use options::core_config;

/// Why a node did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError {
    /// One of the `DQLITE_*` codes of the C API.
    pub code: i32,
    /// Error message for the program.
    pub text: String,
}

impl StartError {
    fn new(text: impl Into<String>) -> Self {
        Self { code: 1, text: text.into() }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for StartError {}

/// A running node.
pub struct RunningNode {
    handle: LoopHandle,
    dials: Dials,
    access: Box<LocalAccess>,
    source: StatsSource,
    /// Registration with the metrics endpoint; dropping it ends the node's part there.
    registration: Mutex<Option<Box<Registration>>>,
    describe: DescribeClient,
    election_timeout: Duration,
    role_grace: Option<Duration>,
    /// The log writer, the thread that prepares segments, and that of the page file. The latter two end when all
    /// their senders are dropped.
    disk: Mutex<Vec<JoinHandle<()>>>,
    _temp_fallback: TempFallback,
    /// Declared last, so that it is dropped after everything else that uses the node's memory.
    _memory: NodeMemory,
}

/// How long a start waits for leadership if this node has the only vote.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Pages of every database have this size, as in every C node.
pub const PAGE_BYTES: u32 = 4096;

impl RunningNode {
    /// Loads the directory, starts the threads and returns once clients can connect. If this node has the
    /// only vote, it leads by then: programs rely on that.
    ///
    /// # Errors
    /// The directory is in use or cannot be loaded, or the socket cannot listen. Then nothing is modified,
    /// except by repairs of the loader.
    pub fn start(options: NodeOptions, listener: Listener) -> Result<Self, StartError> {
        let lock =
            DirectoryLock::take(&options.directory).map_err(|error| StartError::new(error.to_string()))?;
        let mut directory =
            RealDisk::open(&options.directory).map_err(|error| StartError::new(error.to_string()))?;
        let bootstrapped = loader::bootstrap(&mut directory, options.id, &options.address)
            .map_err(|error| StartError::new(format!("raft_bootstrap(): {error}")))?;
        let load =
            LoadOptions { auto_recovery: options.auto_recovery, id: options.id, wall_ns: clock::wall_ns() };
        let meters = Arc::<Meters>::default();
        let directory = directory.deleting_by(deletions::DELETIONS);
        let page_thread = PageThread::new(event_loop::inline::handle_wait, &meters.page_reads);
        let start = StartOptions {
            load,
            bootstrapped,
            memory: options.settings.memory,
            compress: options.compression,
        };
        let LoadedNode { restored, writer: writer_state, snapshot_time, loaded_checksum, page_file } =
            load::load(&mut directory.metered(&meters.pages), &start, |budget| page_thread.options(budget))
                .map_err(|text| StartError::new(format!("raft_start(): {text}")))?;
        if page_file.is_some() {
            // Return the memory of the page lists from which the page trees were built.
            crate::sqlite::memory::reclaim();
        }
        let files = load::cluster::load(&mut directory.clone(), &restored.consensus)
            .map_err(|text| StartError::new(format!("raft_start(): {text}")))?;
        let shed = parts_to_shed(&mut directory.clone(), &restored, &options.settings);
        listener.listen().map_err(StartError::new)?;
        meters.dropped.load(&mut directory.clone(), &options.directory);
        let acceptor = if options.settings.safeguards.admits_only_own_user {
            Acceptor::for_own_user(listener)
                .map_err(|error| StartError::new(format!("cannot check who connects: {error}")))?
        } else {
            Acceptor::from(listener)
        };
        let clock = Clock::start();
        let mut core = Core::new(core_config(&options), restored, clock.now())
            .map_err(|text| StartError::new(format!("raft_start(): {text}")))?;
        (options.before_serving)(&options).map_err(StartError::new)?;
        (options.on_loaded)();
        // The loader read whole segments; their memory is free now.
        memory::reclaim();
        let memory = NodeMemory::begin();
        core.set_cluster_files(files, options.founds_cluster, clock.now());
        shed.into_iter().for_each(|last| core.shed_parts(last));
        if let Some(file) = &page_file {
            core.set_page_store(Arc::clone(file.store()));
            crate::vfs::limit_undo_memory();
        }
        if options.role_management {
            let targets = Targets { voters: options.target_voters, standbys: options.target_standbys };
            core.enable_role_management(targets, clock.now());
            core.set_role_grace(options.settings.role_grace.unwrap_or_default());
        }
        let writer_config = WriterConfig { block_size: options.block_size, ..WriterConfig::default() };
        let writer = DirectoryWriter::new(directory.metered(&meters.log), writer_state, writer_config);
        let parts = Parts {
            options,
            lock,
            directory,
            acceptor,
            clock,
            core,
            writer,
            snapshot_time,
            loaded_checksum,
            meters,
            memory,
            page_file: page_file.map(|file| (file, page_thread)),
        };
        Self::spawn(parts)
            .map_err(|error| StartError::new(format!("the node's threads could not be started: {error}")))
    }

    fn spawn(parts: Parts) -> std::io::Result<Self> {
        let Parts { memory, options, lock, directory, mut acceptor, .. } = parts;
        let Parts { clock, core, writer, snapshot_time, meters, page_file, .. } = parts;
        let describe = DescribeClient::new(options.connector.clone());
        let dials = Dials::new(options.connector, options.id, &options.address, core.takes_parts());
        let dials = dials.of(core.cluster_identity()).with_spare_threads()?;
        let poll = Poll::new()?;
        let (mailbox, inbox) = mailbox(Waker::new(poll.registry(), WAKE)?);
        poll.registry().register(acceptor.source(), LISTEN, Interest::READABLE)?;
        let lock = Arc::new(lock);
        let parked = Arc::new(ParkedLoop::default());
        let handle =
            LoopHandle { parked, mailbox, threads: Arc::default(), recorder: core.recorder().clone() };
        let _panics = handle.fail_on_panics();
        let size = PoolSize { kept: options.settings.sql_workers, long: options.long_statements };
        let pool = start_sql_pool(size, clock, &handle)?;
        // If a later step fails, these threads have ended when this returns: the directory is free again.
        let report = handle.clone();
        let on_done = move |done| report.deliver(Message::Disk(done));
        let (mut disk_threads, log_writer) =
            LogWriterHandle::start(writer, &directory, &lock, clock, &meters, on_done)?;
        let page_file = page_file
            .map(|file| serve_page_file(file, (&directory, &lock), &handle, &mut disk_threads))
            .transpose()?;
        let mut access = LocalAccess::new(&options.directory, &directory, &lock);
        let own = (&*options.directory, &*options.address);
        let place = (poll.registry(), ACCESS);
        let connector = options.settings.local_access.then(|| describe.connector());
        let source = stats_source(options.id, &handle, Arc::clone(&meters), &directory);
        let (starting, started) = bounded(0);
        let event_loop = EventLoop::new(LoopParts {
            registry: poll.registry().try_clone()?,
            clock,
            acceptor,
            access: connector.and_then(|connector| access.listen(own, connector, place)),
            core,
            pool,
            log_writer,
            inbox,
            handle: handle.clone(),
            directory,
            compress: options.compression,
            settings: options.settings.clone(),
            page_file,
            snapshot_time,
            loaded_checksum: parts.loaded_checksum,
            dials: dials.clone(),
            describe: describe.clone(),
            lock,
            meters,
            starting,
        })?;
        event_loop::start(&handle, event_loop, Box::new(Poller::new(poll)))?;
        wait_for_start(&started);
        let metrics = options.settings.metrics.as_deref().and_then(|text| register_metrics(text, &source));
        Ok(Self {
            handle,
            dials,
            access: Box::new(access.published()),
            describe,
            election_timeout: options.election_timeout,
            role_grace: options.settings.role_grace,
            source,
            registration: Mutex::new(metrics),
            disk: Mutex::new(disk_threads.into_handles()),
            _temp_fallback: TempFallback::new(&options.directory),
            _memory: memory,
        })
    }

    /// Moves the node to another failure domain; DESCRIBE reports it from now on.
    pub fn set_failure_domain(&self, code: u64) {
        self.handle.mailbox.post(Message::FailureDomain(code));
    }

    /// The identity of the node's cluster.
    pub fn identity(&self) -> event_loop::IdentityHandle {
        event_loop::IdentityHandle::new(self.dials.clone(), self.handle.clone())
    }

    /// Histogram: durations of the event loop's iterations since the start.
    pub fn loop_latency(&self) -> Latencies {
        self.source.meters.turns.read()
    }

    /// The number of statements that [`Self::stop`] gave up waiting for.
    pub fn abandoned_statements(&self) -> u64 {
        self.source.meters.abandoned.load(Ordering::Relaxed)
    }

    /// The node's statistics; `None` when it does not answer. Blocks briefly.
    pub fn report(&self) -> Option<StatsReport> {
        self.source.ask()
    }

    /// The reason why the node has failed, if it has: then clients get errors only. Blocks briefly.
    pub fn failure(&self) -> Option<String> {
        if self.handle.parked.is_closed() {
            return Some("internal error, see the log".to_owned());
        }
        self.source.ask()?.stats.unavailable
    }

    /// Address of the metrics endpoint, if it is an IP address.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        lock(&self.registration).as_ref()?.address()
    }

    /// The shared cell that receives the leader's list of members, for health checks.
    pub fn leader_list(&self) -> LeaderList {
        self.source.meters.leader_list.clone()
    }

    /// Makes the readiness check fail with this reason, until it is withdrawn with `None`.
    pub fn set_not_ready(&self, reason: Option<String>) {
        self.source.meters.not_ready.set(reason);
    }

    /// Sets the numbers of voters and stand-bys that role management aims at.
    pub fn set_role_targets(&self, voters: i32, standbys: i32) {
        self.handle.mailbox.post(Message::RoleTargets(Targets { voters, standbys }));
    }

    pub fn write_gate(&self) -> event_loop::WriteGate {
        event_loop::WriteGate::new(self.handle.clone())
    }

    /// Creates the socket file of local access, if a program has asked for it since the start. Blocks for the disk.
    pub fn offer_socket_file(&self) {
        if let Some(socket) = self.access.bind_requested_file() {
            self.handle.mailbox.post(Message::AccessSocket(socket));
        }
    }

    /// The databases, for readers in this process; `None` if the node has failed. Blocks briefly.
    pub fn local_replica(&self) -> Option<Arc<LocalReplica>> {
        let (reply, replica) = bounded(1);
        self.handle.mailbox.post(Message::Replica(ReplicaRequest::Attach(reply)));
        replica.recv().ok()
    }

    /// Transfers leadership and the vote to other nodes, if there are any. Blocks.
    ///
    /// # Errors
    /// No other node can take over leadership, or none can take over the vote.
    pub fn hand_over(&self) -> Result<(), String> {
        let handle = self.handle.clone();
        let describe = self.describe.clone();
        let id = self.source.id;
        let election_timeout = self.election_timeout;
        let role_grace = self.role_grace;
        let handovers = Handover { handle, describe, id, election_timeout, role_grace };
        let (report, result) = bounded(1);
        // The program's connect function is never called on a thread of the program.
        // The receiver below waits for the result, so sending it cannot fail.
        let started = threads::start("dqlite-leave", move || _ = report.send(handovers.hand_over()));
        started.map_err(|error| format!("no thread to hand over: {error}"))?;
        let result = result.recv().unwrap_or_else(|_| Err("internal error, see the log".to_owned()));
        result.inspect_err(|_| self.handle.mailbox.post(Message::HandoverFailed))
    }

    /// Stops the node, closes its files and waits for its threads. Returns 1 when a thread had failed, else 0.
    pub fn stop(&self) -> i32 {
        drop(lock(&self.registration).take());
        self.describe.cancel();
        self.access.stop();
        self.handle.mailbox.post(Message::Stop);
        let (mut failed, away) = self.handle.parked.wait_closed();
        let threads = std::mem::take(&mut *lock(&self.handle.threads));
        for thread in threads {
            // A thread that is still in a statement ends after it, without being waited for.
            if away == 0 || thread.is_finished() {
                failed |= thread.join().is_err();
            }
        }
        let disk = std::mem::take(&mut *lock(&self.disk));
        for thread in disk {
            failed |= thread.join().is_err();
        }
        self.dials.stop(DIAL_TIMEOUT);
        log::debug!("event loop latency: {}", self.loop_latency());
        self.describe.stop(DIAL_TIMEOUT);
        i32::from(failed)
    }
}

struct Parts {
    options: NodeOptions,
    lock: DirectoryLock,
    directory: RealDisk,
    acceptor: Acceptor,
    clock: Clock,
    core: Core,
    writer: DirectoryWriter<RealDisk>,
    snapshot_time: u64,
    loaded_checksum: Option<u32>,
    meters: Arc<Meters>,
    memory: NodeMemory,
    page_file: Option<(Arc<PageFile>, PageThread)>,
}

/// Nothing is ever sent. The wait ends when the event loop drops its sender, or with the timeout.
fn wait_for_start<T>(started: &crossbeam_channel::Receiver<T>) {
    if let Err(RecvTimeoutError::Timeout) = started.recv_timeout(LEADER_TIMEOUT) {
        log::warn!("this node does not lead yet, although it has the only vote");
    }
}

/// Starts the threads that run SQL. They step the event loop with their results; results of reads are only posted.
fn start_sql_pool(size: PoolSize, clock: Clock, handle: &LoopHandle) -> std::io::Result<SqlPool> {
    set_progress_hook(super::event_loop::inline::handle_progress);
    crate::sqlite::set_slice_hook(super::sql::slice::handle_progress);
    let report = handle.clone();
    let mailbox = handle.mailbox.clone();
    let step = move |done| report.deliver(Message::Sql(done));
    SqlPool::start(size, clock, step, move |done| mailbox.post(Message::Sql(done)))
}

/// Starts the thread of the page file, which posts its events to the event loop.
fn serve_page_file(
    (file, thread): (Arc<PageFile>, PageThread),
    (directory, lock): (&RealDisk, &Arc<DirectoryLock>),
    handle: &LoopHandle,
    threads: &mut DiskThreads,
) -> std::io::Result<PageFileHandle> {
    let mailbox = handle.mailbox.clone();
    let report = move |event| mailbox.post(Message::PageFile(event));
    let (file, thread) = thread.start(file, (directory.clone(), Arc::clone(lock)), report)?;
    threads.add(thread);
    Ok(file)
}

fn stats_source(id: NodeId, handle: &LoopHandle, meters: Arc<Meters>, directory: &RealDisk) -> StatsSource {
    let space = SpaceGauge::new(directory.capacity_probe());
    let mailbox = handle.mailbox.clone();
    let request = Arc::new(move |reply| mailbox.post(Message::Stats(reply)));
    let write = directory.write_probe();
    let open = directory.downgrade();
    let shared = Arc::clone(&meters);
    let write_probe = Arc::new(move || {
        // Also check here, at each scrape, whether the operator has deleted a copy of dropped writes.
        if let Some(mut disk) = open() {
            shared.dropped.refresh(&mut disk);
        }
        write()
    });
    StatsSource { id, request, meters, space, write_probe }
}

/// Registers the node with the metrics endpoint at this address. If that fails, the node runs without
/// metrics.
fn register_metrics(text: &str, source: &StatsSource) -> Option<Box<Registration>> {
    match Registration::new(text, source.clone()) {
        Ok(registration) => Some(Box::new(registration)),
        Err(error) => {
            log::warn!("LIBDQLITE_METRICS: no metrics at '{text}': {error}");
            None
        }
    }
}

/// A start without a budget, if that was asked for, is the way back to the C library. Returns the last entry in the way.
fn parts_to_shed(
    disk: &mut impl crate::disk::SharedDisk,
    restored: &crate::node::core::RestoredNode,
    settings: &super::settings::Settings,
) -> Option<crate::base::Index> {
    if settings.memory != super::settings::MemorySetting::Unlimited {
        return None;
    }
    // An old segment that cannot be read may have parts, and is of no use anyway.
    let last = || restored.consensus.entries.last().map(|entry| entry.index);
    load::last_of_parts(disk, &restored.consensus, settings.core.parts.part).unwrap_or_else(|_| last())
}

#[cfg(test)]
mod tests;
