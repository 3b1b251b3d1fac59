//! Requests of a verification: starts their tasks, and answers with their state.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use super::{EventLoop, Message, Phase};
use crate::base::{Index, Time, lock};
use crate::codec::client::verify::{Check, Outvoted, TaskState, VerifyRequest};
use crate::disk::RealDisk;
use crate::engine::ConnectionId;
use crate::node::DamageEvent;
use crate::node::effect::{PinnedDatabases, RepairOrder};
use crate::pages::{PageDamage, View};
use crate::runtime::os::{clock, threads};
use crate::runtime::verify::{
    self, LoopLink, Pace, RepairJob, ScrubJob, ScrubQuery, ScrubStep, StartFiles, TaskProgress,
};
use crate::storage::records;

const THREAD: &str = "dqlite-verify";

const OUTVOTED_AND_ALONE: &str = "its data differed from the majority's, and no replica is left to compare it with: load a \
    backup with --replace, or accept the data by deleting the file 'outvoted' and restarting the node";

/// Limit for tasks that run at once. Further ones fail.
const TASKS_MAX: usize = 8;

/// The tasks of all connections.
pub(super) struct VerifyTasks {
    tasks: BTreeMap<ConnectionId, (TaskProgress, Receiver<TaskState>)>,
    /// Counts running tasks: each holds a clone until it ends, even if it is cancelled.
    running: Arc<()>,
    /// The index and checksum of the snapshot that the node started from, if its files have no checksum.
    loaded: Option<(Index, u32)>,
    repair: Option<TaskProgress>,
    start_files: StartFiles,
}

impl VerifyTasks {
    pub(super) fn new(loaded: Option<(Index, u32)>, directory: &mut RealDisk) -> Self {
        Self {
            tasks: BTreeMap::new(),
            running: Arc::default(),
            loaded,
            repair: None,
            start_files: StartFiles::read(directory),
        }
    }

    pub(super) fn cancel_repair(&mut self) {
        self.repair = None;
    }

    /// Registers a task. Returns the function that takes its result, unless too many run.
    fn begin(
        &mut self,
        conn: ConnectionId,
        progress: TaskProgress,
    ) -> Option<impl FnOnce(TaskState) + use<>> {
        let is_full = Arc::strong_count(&self.running) > TASKS_MAX;
        let (sender, result) = bounded(1);
        let running = Arc::clone(&self.running);
        self.tasks.insert(conn, (progress, result));
        let finish = move |state| {
            drop(running);
            // The client may have left.
            let _ = sender.send(state);
        };
        if is_full {
            finish(TaskState::Failed(format!("{TASKS_MAX} verifications are running already")));
            return None;
        }
        Some(finish)
    }

    fn poll(&mut self, conn: ConnectionId) -> Option<TaskState> {
        let (progress, result) = self.tasks.get(&conn)?;
        let (done, total) = progress.bytes();
        let ended = match result.try_recv() {
            Ok(state) => state,
            Err(TryRecvError::Empty) => return Some(TaskState::Running { done, total }),
            Err(TryRecvError::Disconnected) => TaskState::Failed("the node cannot start a thread".to_owned()),
        };
        self.tasks.remove(&conn);
        Some(ended)
    }
}

impl EventLoop {
    pub(super) fn verify(&mut self, conn: ConnectionId, request: VerifyRequest, now: Time) {
        if !self.sockets.connections.contains_key(&conn) {
            return;
        }
        if request != VerifyRequest::Poll {
            self.cancel_verify(conn);
        }
        match request {
            VerifyRequest::Poll => {}
            VerifyRequest::Scrub => self.start_scrub(conn),
            VerifyRequest::Digest { index } => self.core.pin_at(conn, Some(Index(index))),
            VerifyRequest::Record { check: Check::Replicas, .. } if self.core.is_outvoted_and_alone() => {
                self.start_task(conn, |_| TaskState::Failed(OUTVOTED_AND_ALONE.to_owned()));
            }
            VerifyRequest::Record { check, findings, outvoted } => {
                // Findings without a majority prove nothing either way.
                if check == Check::Replicas && (outvoted.is_some() || findings.is_empty()) {
                    self.core.handle_damage(DamageEvent::Compared(outvoted), now);
                }
                self.record(conn, check, findings);
            }
            VerifyRequest::CheckStructure { database } => {
                let database = self.core.stored_state().database(&database);
                self.start_task(conn, move |pace| verify::check_structure(database, pace));
            }
            VerifyRequest::Fetch { database, pages } => {
                let database = self.core.stored_state().database(&database);
                self.start_task(conn, move |_| {
                    TaskState::Fetched(
                        database.map(|it| verify::intact_pages(&it, pages)).unwrap_or_default(),
                    )
                });
            }
        }
        self.core.handle_verify_task(conn, self.verify_tasks.poll(conn), now);
    }

    pub(super) fn cancel_verify(&mut self, conn: ConnectionId) {
        self.verify_tasks.tasks.remove(&conn);
        self.core.pin_at(conn, None);
    }

    pub(super) fn start_digest(&mut self, conn: ConnectionId, pinned: PinnedDatabases) {
        if self.core.take_pin(conn, pinned.index) {
            self.start_task(conn, move |pace| verify::digest(pinned, pace));
        }
    }

    pub(super) fn answer_scrub(&mut self, query: ScrubQuery, now: Time) {
        match query.step {
            ScrubStep::Nothing => {}
            ScrubStep::Snapshot => self.core.renew_snapshot(now),
            ScrubStep::Report(event) => self.core.handle_damage(event, now),
        }
        // The scrub may be cancelled.
        let _ = query.answer.try_send(self.core.stored_state());
    }

    pub(super) fn start_repair(&mut self, order: RepairOrder) {
        if !matches!(self.phase, Phase::Serving) {
            return;
        }
        // Clients wait for the first attempt, so only retries pause for writers.
        let (pace, progress) =
            Pace::new(if order.is_retry { Arc::clone(&self.meters.batches) } else { Arc::default() });
        self.verify_tasks.repair = Some(progress);
        let directory = self.directory.clone();
        let describe = self.describe.clone();
        let ask_peer = Box::new(move |address: &str, task| describe.fetch(address, task));
        let job =
            RepairJob { order, directory, page_file: self.page_file(), link: self.link(), ask_peer, pace };
        // Dropping the job notifies the core, even after a panic, so that the core can retry.
        self.start_thread(move || drop(catch_unwind(AssertUnwindSafe(|| job.run()))));
    }

    pub(super) fn store_outvoted(&self, outvoted: Option<Outvoted>) {
        self.change_record(move |disk| records::write_outvoted(disk, outvoted.as_ref()), warn_unstored);
    }

    /// Returns a function that reports pages that were corrupted in memory. A single such page makes every
    /// snapshot fail.
    pub(super) fn memory_check(&self) -> impl FnOnce() + Send + use<> {
        let databases = self.core.stored_state().databases;
        let link = self.link();
        move || {
            for database in databases.iter().filter_map(Weak::upgrade) {
                if database.pin(View::Committed).has_changed_in_memory() {
                    link.report(DamageEvent::Found(database.name().to_vec(), PageDamage::Memory));
                }
            }
        }
    }

    fn link(&self) -> LoopLink {
        let mailbox = self.handle.mailbox.clone();
        LoopLink(Box::new(move |query| mailbox.post(Message::Scrub(query))))
    }

    fn start_scrub(&mut self, conn: ConnectionId) {
        let job = ScrubJob {
            directory: self.directory.clone(),
            page_file: self.page_file(),
            loaded: self.verify_tasks.loaded,
            link: self.link(),
            start_files: self.verify_tasks.start_files.clone(),
        };
        self.start_task(conn, move |pace| job.run(pace));
    }

    fn start_task(&mut self, conn: ConnectionId, work: impl FnOnce(&Pace) -> TaskState + Send + 'static) {
        let (pace, progress) = Pace::new(Arc::clone(&self.meters.batches));
        let Some(finish) = self.verify_tasks.begin(conn, progress) else { return };
        let run = move || {
            let state = catch_unwind(AssertUnwindSafe(|| work(&pace)));
            finish(state.unwrap_or_else(|_| TaskState::Failed("its thread panicked".to_owned())));
        };
        // If no thread can be started, `finish` is dropped, and the client's next poll reports the failure.
        self.start_thread(run);
    }

    fn start_thread(&self, run: impl FnOnce() + Send + 'static) {
        let mut started = lock(&self.handle.threads);
        started.retain(|it| it.thread().name() != Some(THREAD) || !it.is_finished());
        // Register the thread, so that a stop waits for it.
        started.extend(threads::start(THREAD, run));
    }

    /// Stores the findings of a check. The node's reports include them immediately, even if storing fails.
    fn record(&mut self, conn: ConnectionId, check: Check, findings: Vec<String>) {
        let (_, progress) = Pace::new(Arc::clone(&self.meters.batches));
        let Some(finish) = self.verify_tasks.begin(conn, progress) else { return };
        for finding in &findings {
            log::error!("verification has found: {finding}");
        }
        let verdict = self.core.verdict_mut();
        verdict.replace(check, findings, clock::wall_ns() / 1_000_000_000);
        let verdict = verdict.clone();
        let store = move |disk: &mut RealDisk| {
            let stored = records::write_verdict(disk, &verdict);
            finish(
                stored
                    .as_ref()
                    .map_or_else(|error| TaskState::Failed(error.to_string()), |()| TaskState::Idle),
            );
            stored
        };
        self.change_record(store, warn_unstored);
    }
}

fn warn_unstored(error: &std::io::Error) {
    log::warn!("the result of a verification was not stored: {error}");
}
