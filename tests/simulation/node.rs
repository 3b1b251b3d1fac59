//! A whole node without threads: the real core, storage and SQLite, on a disk in memory. The test decides the
//! order of events.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dqlite::base::{Entry, EntryKind, Index, NodeId, Payload, Prng, Role, Term, Time};
use dqlite::codec::client::{FrameReader, PROTOCOL_VERSION};
use dqlite::codec::command::commits_parts;
use dqlite::codec::membership::{Configuration, Server};
use dqlite::codec::peer::{InstallSnapshot, Message};
use dqlite::consensus::{self, Reads};
use dqlite::disk::{Disk, SimulatedDisk};
use dqlite::engine::jobs::SqlRequest;
use dqlite::engine::proposer::PartSizes;
use dqlite::engine::proposer::StagedRead;
use dqlite::engine::{ConnectionId, Timeouts};
use dqlite::format::metadata::Metadata;
use dqlite::format::names;
use dqlite::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use dqlite::node::clients::pages::PagesAccess;
use dqlite::node::effect::{SnapshotForm, SnapshotJob};
use dqlite::node::snapshots::policy::SnapshotPolicy;
use dqlite::node::{Core, CoreConfig, CoreSettings, DamageEvent, Effect};
use dqlite::pages::{Database, MemoryBudget, Page};
use dqlite::runtime::load::{LoadedNode, StartOptions, load};
use dqlite::runtime::log_writer::{DiskDone, DiskWork, LogWriter, WorkOutcome};
use dqlite::runtime::page_file::offline;
use dqlite::runtime::settings::MemorySetting;
use dqlite::runtime::snapshot::receive::{Arrived, IntakeJob, SnapshotReceiver};
use dqlite::runtime::snapshot::send::TransferJob;
use dqlite::runtime::snapshot::write;
use dqlite::runtime::sql::SqlConn;
use dqlite::storage::entries::read_entries;
use dqlite::storage::loader::{self, LoadOptions};
use dqlite::storage::page_file::{PageFile, PageFileOptions};
use dqlite::storage::snapshots::Compression;
use dqlite::storage::writer::{DirectoryWriter, WriterConfig};
use dqlite::storage::{Preparation, SnapshotHeader};

/// The first node of a cluster may begin one.
const ID: NodeId = NodeId(1);

pub const SEGMENT_BYTES: u64 = 24 << 10;

/// Where a node listens.
pub fn address(id: NodeId) -> String {
    format!("127.0.0.1:{}", 9000 + id.0)
}

/// Makes a directory that of a member of a new cluster.
pub fn found(disk: &SimulatedDisk, members: impl Iterator<Item = NodeId>) {
    let servers = members.map(|id| Server { id, address: address(id), role: Role::Voter }).collect();
    let payload = Payload::from_bytes(&Configuration { servers }.encode());
    let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Change, payload };
    let mut segment = SEGMENT_HEADER.to_vec();
    encode_batch(&[entry], Before::Durable, &mut segment);
    disk.put(&names::closed_name(Index(1), Index(1)), &segment);
    let metadata = Metadata { version: 1, term: Term(1), voted_for: NodeId(0) };
    disk.put(names::metadata_name(1), &metadata.encode());
}

enum Job {
    Open(ConnectionId, Arc<Database>),
    Run(ConnectionId, SqlRequest),
    Resume(ConnectionId),
    Close(ConnectionId),
}

pub struct Node {
    pub core: Core,
    pub now: Time,
    pub disk: SimulatedDisk,
    worker: LogWriter<SimulatedDisk>,
    preparation: Option<Preparation<<SimulatedDisk as Disk>::File>>,
    work: VecDeque<DiskWork>,
    done: VecDeque<DiskDone>,
    jobs: Vec<Job>,
    sql: BTreeMap<ConnectionId, SqlConn>,
    interrupted: BTreeSet<ConnectionId>,
    snapshots: VecDeque<SnapshotJob>,
    snapshot_time: u64,
    /// The size of the page file when it was last reported as full, and the time for the next report.
    reported_full: Option<(u64, Time)>,
    pub compress: bool,
    compression: Compression,
    /// The log writer does no work.
    pub is_log_stalled: bool,
    /// The databases that clients have opened.
    opened: BTreeMap<Vec<u8>, Weak<Database>>,
    page_file: Option<Arc<PageFile>>,
    /// Messages to other nodes.
    pub mail: VecDeque<(NodeId, Message)>,
    /// Probes of leaders, with their numbers.
    pub probes: VecDeque<(u64, NodeId)>,
    /// Snapshots that other nodes need.
    pub transfers: VecDeque<TransferJob>,
    /// A leader's snapshot, as far as it has arrived.
    intake: Option<(InstallSnapshot, SnapshotForm, Vec<u8>)>,
    /// Databases of a snapshot that is being installed.
    placing: Vec<Arc<Database>>,
    pub closed: Vec<ConnectionId>,
    staged_reads: VecDeque<StagedRead>,
    /// How many transactions in parts this node has written to its log with their commit.
    pub commits_of_parts: usize,
}

impl Node {
    /// Starts the only node of a cluster on the content of the disk.
    pub fn start(disk: &SimulatedDisk, prng: &mut Prng) -> Result<Self, String> {
        let reads = if prng.below(4) == 0 { Reads::Quorum } else { Reads::Lease };
        Self::start_as(ID, Time(0), disk, prng, |config| config.consensus.reads = reads)
    }

    /// Like [`Self::start`], with most transactions in parts.
    pub fn start_with_parts(disk: &SimulatedDisk, prng: &mut Prng) -> Result<Self, String> {
        let parts = tiny_parts(prng);
        Self::start_as(ID, Time(0), disk, prng, |config| config.settings.parts = parts)
    }

    /// Starts on the content of the disk, with random settings but those that `change` sets.
    pub fn start_as(
        id: NodeId,
        now: Time,
        disk: &SimulatedDisk,
        prng: &mut Prng,
        change: impl FnOnce(&mut CoreConfig),
    ) -> Result<Self, String> {
        Self::launch((id, now), disk, prng, |prng| (prng.below(2) == 0, memory(prng)), change)
    }

    /// Starts the only node of a cluster with this memory setting. Its writers wait for each other.
    pub fn start_with(
        now: Time,
        disk: &SimulatedDisk,
        memory: MemorySetting,
        prng: &mut Prng,
    ) -> Result<Self, String> {
        Self::launch(
            (ID, now),
            disk,
            prng,
            |prng| (prng.below(2) == 0, memory),
            |config| config.timeouts.wait = Duration::from_secs(10),
        )
    }

    /// The same, with these settings for its snapshots.
    pub fn start_with_snapshots(
        now: Time,
        disk: &SimulatedDisk,
        memory: MemorySetting,
        (compress, policy): (bool, SnapshotPolicy),
        prng: &mut Prng,
    ) -> Result<Self, String> {
        let change = |config: &mut CoreConfig| {
            config.timeouts.wait = Duration::from_secs(10);
            config.snapshots = policy;
        };
        Self::launch((ID, now), disk, prng, |_| (compress, memory), change)
    }

    /// `storage` says whether snapshots are compressed, and gives the memory setting.
    fn launch(
        (id, now): (NodeId, Time),
        disk: &SimulatedDisk,
        prng: &mut Prng,
        storage: impl FnOnce(&mut Prng) -> (bool, MemorySetting),
        change: impl FnOnce(&mut CoreConfig),
    ) -> Result<Self, String> {
        let mut directory = disk.clone();
        let address = address(id);
        loader::prepare(&mut directory).map_err(|error| error.to_string())?;
        let bootstrapped =
            loader::bootstrap(&mut directory, id, &address).map_err(|error| error.to_string())?;
        let options = LoadOptions { auto_recovery: true, id, wall_ns: 1_700_000_000_000_000_000 };
        let (compress, memory) = storage(prng);
        let options = StartOptions { load: options, bootstrapped, memory, compress };
        let new_id = prng.next_u64();
        let LoadedNode { restored, writer: state, snapshot_time, page_file, .. } =
            load(&mut directory, &options, |budget| PageFileOptions { new_id, ..offline(budget) })?;
        let mut config = config(id, address, prng);
        change(&mut config);
        let mut core = Core::new(config, restored, now)?;
        page_file.iter().for_each(|file| core.set_page_store(Arc::clone(file.store())));
        let writer =
            WriterConfig { segment_bytes: SEGMENT_BYTES, prewrite: prng.below(2) == 0, ..Default::default() };
        let mut node = Self {
            core,
            now,
            disk: disk.clone(),
            worker: LogWriter::new(DirectoryWriter::new(directory, state, writer)),
            preparation: None,
            work: VecDeque::new(),
            done: VecDeque::new(),
            jobs: Vec::new(),
            sql: BTreeMap::new(),
            interrupted: BTreeSet::new(),
            snapshots: VecDeque::new(),
            snapshot_time,
            reported_full: None,
            compress,
            compression: Compression::new(compress),
            is_log_stalled: false,
            opened: BTreeMap::new(),
            page_file,
            mail: VecDeque::new(),
            probes: VecDeque::new(),
            transfers: VecDeque::new(),
            intake: None,
            placing: Vec::new(),
            closed: Vec::new(),
            staged_reads: VecDeque::new(),
            commits_of_parts: 0,
        };
        node.collect();
        Ok(node)
    }

    /// Carries out the core's effects.
    pub fn collect(&mut self) {
        while let Some(effect) = self.core.poll_effect() {
            match effect {
                // Clients poll for themselves.
                Effect::Flush { .. } => {}
                Effect::Close { conn } => {
                    self.closed.push(conn);
                    self.core.handle_gone(conn, self.now);
                }
                Effect::OpenSql { conn, database, .. } => {
                    self.opened.insert(database.name().to_vec(), Arc::downgrade(&database));
                    self.jobs.push(Job::Open(conn, database));
                }
                Effect::FreeSpace(request) => self.work.push_back(DiskWork::FreeSpace(request)),
                Effect::KeepCopy { .. } | Effect::EraseLog | Effect::StoreLineage(_) => {
                    unreachable!("no node is recovered")
                }
                Effect::RunSql { conn, request } => self.jobs.push(Job::Run(conn, request)),
                Effect::ResumeSql { conn } => self.jobs.push(Job::Resume(conn)),
                Effect::CloseSql { conn } => self.jobs.push(Job::Close(conn)),
                Effect::InterruptSql { conn } => {
                    self.interrupted.insert(conn);
                }
                Effect::Persist { ticket, truncate_from, entries, metadata } => {
                    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
                    self.commits_of_parts += commands.filter(|entry| commits_parts(&entry.payload)).count();
                    self.work.push_back(DiskWork::Persist { ticket, truncate_from, entries, metadata });
                }
                Effect::Snapshot(job) => {
                    assert!(!self.is_unwritten(job.meta.index), "a snapshot ahead of the log");
                    self.snapshots.push_back(job);
                }
                Effect::SendPeer { to, message, .. } => self.mail.push_back((to, message)),
                Effect::ProbeLeader { probe, id, .. } => self.probes.push_back((probe, id)),
                Effect::SendSnapshot { to, term, wanted, .. } => {
                    self.transfers.push_back(TransferJob {
                        loaded_checksum: None,
                        to,
                        term,
                        wanted,
                        page_file: self.page_file.clone(),
                    });
                }
                Effect::ReadEntries { first, last } => {
                    let read = read_entries(&mut self.disk.clone(), first, last);
                    self.core.handle_entries_read(first, read, self.now);
                }
                Effect::TakeSnapshot(head, form) => self.intake = Some((head, form, Vec::new())),
                Effect::SnapshotBytes { bytes } => {
                    self.intake.iter_mut().for_each(|(.., taken)| taken.extend(&bytes));
                }
                Effect::DropSnapshot => self.intake = None,
                Effect::ReadPages { conn, db, version, pages } => {
                    let read = |no| version.scan(no).map(|page| (no, Page::clone(&page.unwrap())));
                    let read = pages.into_iter().map(read).collect();
                    self.core.handle_pages_read(conn, (db, version.seq()), read, self.now);
                }
                Effect::ReadStaged(read) => self.staged_reads.push_back(read),
                Effect::Repair(order) => self.repair(order.damaged.into_iter().map(DamageEvent::Repaired)),
                Effect::Verify { .. } | Effect::Digest { .. } | Effect::StoreOutvoted(_) => {
                    unreachable!("no client verifies")
                }
                Effect::ReadLog { .. } => unreachable!("no client follows"),
                // There is no role management.
                Effect::PeerConnected { .. }
                | Effect::AcceptOffer { .. }
                | Effect::ConnectPeer { .. }
                | Effect::Describe { .. }
                | Effect::Handover(_)
                | Effect::Identity(_)
                | Effect::EndMoves
                | Effect::ExpectArchive(_)
                | Effect::Alert(_)
                | Effect::MeasureSpace { .. }
                | Effect::Drop(_) => {}
            }
        }
    }

    /// A read has failed. The simulated disk changes no page, so the repair finds them all intact.
    fn repair(&mut self, repaired: impl Iterator<Item = DamageEvent>) {
        for event in repaired.chain([DamageEvent::RepairEnded]) {
            self.core.handle_damage(event, self.now);
        }
    }

    /// A client connects.
    pub fn connect(&mut self, number: u64) -> ConnectionId {
        let conn = ConnectionId(number);
        self.core.handle_connected(conn);
        self.receive(conn, &PROTOCOL_VERSION.to_le_bytes());
        conn
    }

    /// The client's bytes arrive.
    pub fn receive(&mut self, conn: ConnectionId, bytes: &[u8]) {
        self.core.handle_bytes(conn, bytes, self.now);
        self.collect();
    }

    /// The client reads at most `count` bytes of the answers; `false`: there are none.
    pub fn answer(&mut self, conn: ConnectionId, frames: &mut FrameReader, count: usize) -> bool {
        let output = self.core.output(conn);
        let output = output[..output.len().min(count)].to_vec();
        if output.is_empty() {
            return false;
        }
        frames.feed(&output);
        self.core.handle_written(conn, output.len(), self.now);
        self.collect();
        true
    }

    /// Whether the message that transfers leadership is about to be sent.
    pub fn hands_over(&self) -> bool {
        self.mail.iter().any(|(_, message)| matches!(message, Message::TimeoutNow(_)))
    }

    /// Whether an applied entry is not on this disk.
    pub fn is_ahead(&self) -> bool {
        self.is_unwritten(self.core.stats().applied)
    }

    fn is_unwritten(&self, index: Index) -> bool {
        let is_queued = |work: &DiskWork| matches!(work, DiskWork::Persist { entries, .. } if entries.iter().any(|entry| entry.index == index));
        index > self.core.stats().last || self.work.iter().any(is_queued)
    }

    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    pub fn has_disk_work(&self) -> bool {
        self.intake.as_ref().is_some_and(is_complete)
            || !self.staged_reads.is_empty()
            || !self.work.is_empty()
            || !self.done.is_empty()
            || !self.snapshots.is_empty()
    }

    /// An SQL thread finishes one of the jobs.
    pub fn run_job(&mut self, at: usize) {
        if self.jobs.is_empty() {
            return;
        }
        match self.jobs.remove(at % self.jobs.len()) {
            Job::Open(conn, database) => {
                let opened = SqlConn::open(&database, conn.0);
                let result = match opened {
                    Ok(sql) => {
                        self.sql.insert(conn, sql);
                        Ok(())
                    }
                    Err(error) => Err((error.code, error.message)),
                };
                self.core.handle_sql_opened(conn, result, self.now);
            }
            Job::Run(conn, request) => self.run_on(conn, |sql| sql.start(request)),
            Job::Resume(conn) => self.run_on(conn, SqlConn::resume),
            Job::Close(conn) => {
                self.sql.remove(&conn);
                self.core.handle_sql_closed(conn, self.now);
            }
        }
        self.collect();
    }

    fn run_on(
        &mut self,
        conn: ConnectionId,
        run: impl FnOnce(&mut SqlConn) -> dqlite::engine::jobs::Progress,
    ) {
        let sql = self.sql.get_mut(&conn).expect("a connection to run on");
        let interrupter = sql.interrupter();
        if self.interrupted.remove(&conn) {
            interrupter.interrupt();
        }
        let progress = run(sql);
        self.core.handle_sql_ran(conn, progress, self.now);
    }

    /// The log writer takes at most `count` queued items; its reports are delivered later.
    pub fn run_disk(&mut self, count: usize) {
        let count = if self.is_log_stalled { 0 } else { count.min(self.work.len()) };
        let reports = RefCell::new(Vec::new());
        let items: Vec<DiskWork> = self.work.drain(..count).collect();
        self.worker.work(items, &|done| reports.borrow_mut().push(done));
        self.done.extend(reports.into_inner());
    }

    /// The thread that prepares segments does at most `steps`, between those of the log writer.
    pub fn prepare(&mut self, steps: u64) {
        let taken = self.preparation.take().or_else(|| self.worker.take_preparation());
        let Some(mut preparation) = taken else { return };
        for _ in 0..steps {
            match preparation.step_on(self.disk.clone()) {
                Ok(true) => {}
                ended => return self.worker.give_back(preparation, ended.map(drop)),
            }
        }
        self.preparation = Some(preparation);
    }

    /// The event loop takes staged pages that were read, and a report of the log writer.
    pub fn deliver(&mut self) {
        if let Some(read) = self.staged_reads.pop_front() {
            self.core.handle_staged_read(read.run(), self.now);
        }
        match self.done.pop_front() {
            Some(DiskDone::Persisted { ticket }) => self.core.handle_persisted(ticket, self.now),
            Some(DiskDone::Failed { ticket, lacks, text }) => {
                self.core.handle_persist_failed(ticket, lacks, &text, self.now);
            }
            Some(DiskDone::Measured(usage)) => self.core.handle_file_usage(usage, self.now),
            Some(DiskDone::Installed) => self.core.handle_snapshot(Ok(()), self.now),
            Some(DiskDone::NotInstalled { text }) => self.core.handle_snapshot(Err(text.into()), self.now),
            Some(DiskDone::Restored) => {
                let databases = std::mem::take(&mut self.placing);
                drop(self.core.handle_restored(databases, self.now));
            }
            Some(DiskDone::NotRestored { next, no_space, text }) => {
                self.placing.clear();
                self.core.handle_not_restored(next, no_space, &text, self.now);
            }
            Some(DiskDone::Copied { .. } | DiskDone::Erased { .. } | DiskDone::LineageTaken) => {
                unreachable!("no node is recovered")
            }
            Some(DiskDone::Discarded | DiskDone::Closed { .. }) | None => {}
        }
        self.collect();
    }

    /// A leader's snapshot has arrived: its thread stores and checks it.
    fn store_snapshot(&mut self, head: InstallSnapshot, form: SnapshotForm, bytes: Vec<u8>) {
        self.snapshot_time += 1;
        let InstallSnapshot { meta, configuration_bytes, data_bytes, .. } = head;
        let header = SnapshotHeader { meta, configuration_bytes, time: self.snapshot_time };
        let job = IntakeJob {
            header,
            data_bytes,
            form,
            compression: self.compression.clone(),
            page_file: self.page_file.clone(),
            damage: Default::default(),
        };
        let (report, reported) = std::sync::mpsc::channel();
        let done = move |result| report.send(result).unwrap();
        SnapshotReceiver::start(&Default::default(), self.disk.clone(), job, || {}, done)
            .unwrap()
            .push(bytes);
        match reported.recv().unwrap() {
            Ok(Arrived { files, databases }) => {
                self.work.push_back(if self.core.handle_intake_stored(self.now) {
                    self.placing = databases.take().unwrap_or_default();
                    DiskWork::Restore { snapshot: files }
                } else {
                    DiskWork::Discard { snapshot: files }
                });
            }
            Err(failure) => self.core.handle_intake_failed(&failure, self.now),
        }
        self.collect();
    }

    pub fn page_file(&self) -> Option<&PageFile> {
        self.page_file.as_deref()
    }

    pub fn databases(&self) -> Vec<Arc<Database>> {
        self.opened.values().filter_map(Weak::upgrade).collect()
    }

    /// The thread of the page file does its work.
    pub fn run_pages(&mut self) {
        for event in self.page_file.iter().flat_map(|file| file.maintain(&mut self.disk)) {
            // As on a real node: each report causes a release, and that the next attempt.
            if let (dqlite::pages::PageEvent::Full(_), Some(file)) = (&event, &self.page_file) {
                let bytes = file.store().file_bytes();
                if self.reported_full.is_some_and(|(before, until)| bytes <= before && self.now < until) {
                    continue;
                }
                self.reported_full = Some((bytes, self.now.after(dqlite::base::limits::DISK_SPACE_RETRY)));
            }
            self.core.handle_page_event(event, self.now);
        }
        self.collect();
    }

    /// The page file's thread and a snapshot thread do their work.
    pub fn run_snapshot(&mut self) {
        self.run_pages();
        if let Some((head, form, bytes)) = self.intake.take_if(|intake| is_complete(intake)) {
            self.store_snapshot(head, form, bytes);
        }
        let Some(job) = self.snapshots.pop_front() else { return };
        self.snapshot_time += 1;
        let running = AtomicBool::new(false);
        match write::write(
            self.disk.clone(),
            self.page_file.as_deref(),
            job,
            &self.compression,
            self.snapshot_time,
            &running,
        ) {
            Ok(snapshot) => {
                let trailing = self.core.choose_trailing();
                self.work.push_back(DiskWork::Install { snapshot, trailing });
            }
            Err(failure) => self.core.handle_snapshot(Err(failure), self.now),
        }
        self.collect();
    }

    pub fn pass(&mut self, time: Duration) {
        self.now = self.now.after(time);
        self.core.handle_time(self.now);
        self.collect();
    }

    /// Shuts the node down cleanly.
    pub fn close(mut self) {
        assert_eq!(self.worker.work([DiskWork::Close], &|_| {}), WorkOutcome::Closed);
        if let Some(preparation) = self.preparation.take() {
            self.worker.give_back(preparation, Ok(()));
        }
        self.page_file.iter().for_each(|file| file.close(&mut self.disk));
    }
}

/// Each start has another setting. Databases grow beyond a budget of 16 pages, and beyond the size for page tables.
fn memory(prng: &mut Prng) -> MemorySetting {
    match prng.below(4) {
        0 => MemorySetting::Unset,
        1 => MemorySetting::Unlimited,
        _ => MemorySetting::Budget(MemoryBudget { bytes: 16 * 4096, table_above: prng.below(2) * 12 * 4096 }),
    }
}

/// Sizes at which most transactions are staged. Without a memory budget, some of those stay in one entry.
pub fn tiny_parts(prng: &mut Prng) -> PartSizes {
    let unbudgeted_above = [0, 0, 3 * 4096][usize::try_from(prng.below(3)).unwrap()];
    PartSizes { staged_above: prng.below(3) * 4096, unbudgeted_above, part: 4096 }
}

fn is_complete((head, _, taken): &(InstallSnapshot, SnapshotForm, Vec<u8>)) -> bool {
    taken.len() as u64 == head.data_bytes
}

fn config(id: NodeId, address: String, prng: &mut Prng) -> CoreConfig {
    let snapshots = match prng.below(3) {
        0 => SnapshotPolicy::Default,
        _ => SnapshotPolicy::Exact {
            threshold: 2 + u32::try_from(prng.below(12)).unwrap(),
            trailing: u32::try_from(prng.below(8)).unwrap(),
            dynamic: prng.below(2) == 0,
        },
    };
    CoreConfig {
        consensus: consensus::Config {
            id,
            address,
            heartbeat: Duration::from_millis(500),
            election_timeout: Duration::from_millis(3000),
            reads: Reads::Lease,
            seed: prng.next_u64(),
        },
        settings: CoreSettings { pages: PagesAccess::Write, ..CoreSettings::default() },
        failure_domain: 0,
        snapshots,
        timeouts: Timeouts {
            wait: Duration::from_millis([0, 300, 10_000][usize::try_from(prng.below(3)).unwrap()]),
            is_wait_set: true,
            idle: Some(Duration::from_secs(20)),
        },
        page_size: 4096,
        sqlite_extensions: None,
        sqlite_version: dqlite::sqlite::threads::library_version(),
    }
}
