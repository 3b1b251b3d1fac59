//! The supervisor's thread. It runs the directory's node whenever no other process does, and starts it again after a
//! failure, as a service manager would.
//!
//! The server's runtimes begin and end on this thread, so the program may call from inside a runtime of its own.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dqlite::admin::{LocalNode, ManagedServer, NodeId, with_signals_blocked};
use dqlite_os::threads::Builder;
use dqlite_server::messages::log;
use dqlite_server::server::{self, Options, Process};
use dqlite_vfs_core::TurnService;

use super::POLL;
use super::state::{Phase, Shared, State};
use crate::error::{Classify, Error, ErrorKind};
use crate::node::commit_mark::MarkKeeper;
use crate::node::folder::TransitionLock;
use crate::node::fork::Registration;
use crate::node::replica;

/// How long the local node may take to admit this process.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a stop waits for the transition lock, which a frozen process may hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a process in another container checks whether the node's address routes to it.
const LISTEN_POLL: Duration = Duration::from_secs(1);

pub struct Worker {
    shared: Arc<Shared>,
    registration: Registration,
    /// This process cannot listen on the node's address, and has logged that it will not take over.
    has_declined: bool,
}

impl Worker {
    /// Starts the thread. If that fails, all handles get the error.
    pub fn spawn(shared: &Arc<Shared>) {
        let spawned = Registration::new(shared.directory()).and_then(|registration| {
            let worker = Self { shared: Arc::clone(shared), registration, has_declined: false };
            // All threads of the node inherit the mask, so the program gets its signals on its own.
            with_signals_blocked(|| Builder::named("dqlite-embed").spawn(|| worker.run()))
        });
        if let Err(error) = spawned {
            let error = anyhow::Error::new(error).context("cannot start the node's thread");
            shared.close(&Error::of(&error, ErrorKind::Failed));
            shared.change(|it| it.enter(Phase::Ended));
        }
    }

    fn run(mut self) {
        if catch_unwind(AssertUnwindSafe(|| self.supervise())).is_err() {
            self.shared.close(&Error::new(ErrorKind::Failed, "its thread has panicked"));
        }
        drop(self.registration);
        self.shared.change(|it| it.enter(Phase::Ended));
    }

    fn supervise(&mut self) {
        while self.shared.check_directory() && !self.shared.lock().is_closing() {
            let candidate = self.shared.lock().candidate();
            if let Some((id, options)) = candidate {
                self.take_over(id, &options).unwrap_or_else(|error| report(&self.shared, id, &error));
            }
            drop(self.shared.wait(if self.has_declined { LISTEN_POLL } else { POLL }, State::is_closing));
        }
    }

    /// Runs the node until it ends, unless it runs elsewhere.
    fn take_over(&mut self, id: u64, options: &Options) -> anyhow::Result<()> {
        let is_remote = self.shared.lock().is_remote();
        // Release the lock before `can_listen`, so that a process that can listen may take over meanwhile.
        if is_remote && (self.lock_if_free()?.is_none() || !self.can_listen(options)) {
            return Ok(());
        }
        let Some(lock) = self.lock_if_free()? else { return Ok(()) };
        if !self.shared.change(|it| it.claim(id)) {
            return Ok(());
        }
        let shared = &*self.shared;
        let registration = &self.registration;
        let turns = TurnService::new(shared.directory());
        let run = Run {
            shared,
            registration,
            id,
            transition: Cell::new(Some(lock)),
            marks: RefCell::new(None),
            has_failed: Cell::new(false),
            turns,
        };
        server::run(options, &run).unwrap_or_else(|error| run.handle_failure(error));
        run.turns.close();
        registration.set_listen_addresses(&[]);
        registration.set_node(None);
        drop(run);
        shared.change(|it| it.enter(Phase::Unknown));
        Ok(())
    }

    /// Takes the transition lock, unless it is held or the directory is in use.
    fn lock_if_free(&self) -> anyhow::Result<Option<TransitionLock>> {
        let data = self.shared.directory();
        let place = || format!("cannot lock {}", data.display());
        let Some(lock) = TransitionLock::try_take(data).with_context(place).classify(ErrorKind::Directory)?
        else {
            let mut state = self.shared.lock();
            state.enter(Phase::Unknown);
            state.set_wait_reason("another process or handle is starting or stopping it");
            return Ok(None);
        };
        let is_in_use = lock.is_directory_in_use(data).with_context(place).classify(ErrorKind::Directory)?;
        let lock = (!is_in_use).then_some(lock);
        self.shared.change(|it| it.enter(if is_in_use { Phase::Elsewhere } else { Phase::Unknown }));
        Ok(lock)
    }

    fn can_listen(&mut self, options: &Options) -> bool {
        let checked = options.check_listening();
        if let Err(error) = &checked {
            self.shared.lock().set_wait_reason(&format!("{error:#}"));
            if !self.has_declined {
                log::warn(format_args!("this process cannot take the node over: {error:#}"));
            }
        }
        self.has_declined = checked.is_err();
        checked.is_ok()
    }
}

fn report(shared: &Shared, id: u64, error: &anyhow::Error) {
    match Error::of(error, ErrorKind::Failed) {
        error if error.kind() == ErrorKind::Removed => shared.close(&error),
        error => shared.fail(&error, |other| other == id),
    }
}

/// One run of the node, for the handle `id`.
struct Run<'a> {
    shared: &'a Shared,
    registration: &'a Registration,
    id: u64,
    marks: RefCell<Option<MarkKeeper>>,
    transition: Cell<Option<TransitionLock>>,
    has_failed: Cell<bool>,
    turns: Arc<TurnService>,
}

impl Process for Run<'_> {
    fn prepare(&self, places: &[&str]) -> anyhow::Result<()> {
        self.registration.set_listen_addresses(places);
        Ok(())
    }

    fn pause(&self, time: Duration, reason: &str) -> anyhow::Result<()> {
        self.shared.lock().set_wait_reason(reason);
        ensure!(!self.wait_for_stop(time), Error::new(ErrorKind::Cancelled, reason));
        Ok(())
    }

    fn handle_started(&self, server: &ManagedServer) {
        let Some(replica) = server.local_replica() else { return };
        self.marks.replace(Some(MarkKeeper::start(self.shared.directory(), Arc::clone(&replica))));
        let turns = Arc::clone(&self.turns);
        replica.accept_writers(move |socket| turns.accept(socket));
        self.registration.set_node(replica::own_node(replica));
    }

    fn handle_serving(&self, id: NodeId, address: &str) {
        self.transition.take();
        // The library starts even if it cannot set up local access, as on a full disk. Treat that as a failure, since
        // the program could not open any database.
        if let Err(error) = LocalNode::find(self.shared.directory(), ADMISSION_TIMEOUT) {
            return self.handle_failure(error.into());
        }
        self.shared.change(|it| it.enter(Phase::Serving(self.id)));
        log::info(format_args!("node {id} serves at {address}"));
    }

    fn wait_for_stop(&self, time: Duration) -> bool {
        let is_due = |it: &State| self.has_failed.get() || it.wants_stop(self.id);
        let stops = is_due(&self.shared.wait(time, is_due));
        if !self.shared.check_directory() {
            return true;
        }
        if let Some(marks) = self.marks.borrow_mut().as_mut() {
            marks.store();
        }
        stops
    }

    fn handle_stopping(&self) {
        self.shared.change(|it| it.enter(Phase::Changing(self.id)));
        self.turns.drain();
        let begun = Instant::now();
        // Without the lock a successor may find the port in use, and tries again.
        while let Ok(lock) = TransitionLock::try_take(self.shared.directory()) {
            if lock.is_some() || begun.elapsed() > LOCK_TIMEOUT {
                return self.transition.set(lock);
            }
            dqlite_wire::pause(Duration::from_millis(1));
        }
    }

    fn handle_failure(&self, error: anyhow::Error) {
        self.has_failed.set(true);
        report(self.shared, self.id, &error);
    }

    fn wait_for_end(&self, ended: &Receiver<anyhow::Result<()>>, _report_timeout: &dyn Fn()) {
        if let Err(error) = ended.recv().context("the stop was not completed").flatten() {
            self.shared.change(|it| it.handle_failed_stop(self.id, Error::of(&error, ErrorKind::Failed)));
        }
    }
}
