//! The thread of a handle. It runs the directory's node whenever no other process or handle does, and starts it again
//! after a failure, as a service manager would.
//!
//! The server's runtimes begin and end on this thread, so the program may call from inside a runtime of its own.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dqlite::admin::{LocalNode, ManagedServer, NodeId, with_signals_blocked};

use super::commit_mark::MarkKeeper;
use super::folder::{Anchor, TransitionLock};
use super::fork::Registration;
use crate::error::{Classify, Error, ErrorKind};
use crate::messages::log;
use crate::server::{self, Host, Options};

/// How often an attached handle looks whether the node still runs, and a start whether it is cancelled.
const POLL: Duration = Duration::from_millis(50);

/// The least and the longest time before a node that has failed starts again. It doubles.
const RESTART_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// How long a start that gives up waits for its thread. That ends by itself once its current step returns.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);

/// Far beyond the server's own limits: only a disk that hangs takes longer.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node may take to admit a handle.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a stop waits for the transition lock, which a frozen process may have.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Gets the reason why a start still waits, and fails to end it.
pub type Patience<'a> = &'a dyn Fn(&str) -> Result<(), Error>;

/// The handle's side of the thread. Dropping it stops the node.
pub struct Supervisor {
    /// `None` after the stop.
    shared: Option<Arc<Shared>>,
    process: u32,
}

impl Supervisor {
    /// Returns once the node serves, here or elsewhere.
    pub fn start(directory: &Path, options: Options, patience: Patience<'_>) -> Result<Self, Error> {
        let failed =
            |error| Error::new(ErrorKind::Failed, format_args!("cannot start the node's thread: {error}"));
        let (shared, registration) =
            (Arc::<Shared>::default(), Registration::new(directory).map_err(failed)?);
        let anchor = Anchor::open(directory).map_err(|error| Error::of(&error, ErrorKind::Directory))?;
        let (directory, transition) = (directory.to_owned(), Cell::new(None));
        let worker = Worker {
            directory,
            anchor,
            options,
            shared: Arc::clone(&shared),
            registration,
            transition,
            marks: RefCell::default(),
        };
        let thread = std::thread::Builder::new().name("dqlite-embed".to_owned());
        // All threads of the node inherit the mask, so the program gets its signals on its own.
        with_signals_blocked(|| thread.spawn(|| worker.run())).map_err(failed)?;
        loop {
            let state = shared.wait(POLL, |it| it.has_started || it.has_ended);
            if state.has_started {
                drop(state);
                return Ok(Self { shared: Some(shared), process: std::process::id() });
            }
            if let Some(error) = state.failure.as_ref().filter(|_| state.has_ended) {
                return Err(error.clone());
            }
            if let Err(error) = patience(state.awaited.as_deref().unwrap_or("it is still starting")) {
                drop(state);
                drop(shared.stop(ABANDON_TIMEOUT));
                return Err(error);
            }
        }
    }

    pub fn runs_node(&self) -> bool {
        self.shared().is_some_and(|it| it.lock().runs_node)
    }

    /// Why no node runs.
    pub fn failure(&self) -> Option<Error> {
        self.shared()?.lock().failure.clone()
    }

    /// Fails if this handle will never run the node again.
    pub fn check(&self) -> Result<(), Error> {
        self.shared().filter(|it| it.lock().has_ended).and_then(|_| self.failure()).map_or(Ok(()), Err)
    }

    pub fn stop(&mut self) -> Result<(), Error> {
        let Some(shared) = self.shared().cloned() else { return Ok(()) };
        self.shared = None;
        let state = shared.stop(STOP_TIMEOUT).clone();
        if !state.has_ended {
            log::error("the node has not stopped in time, and goes on stopping in the background");
            return Err(Error::new(
                ErrorKind::TimedOut,
                format_args!("the node has not stopped within {STOP_TIMEOUT:?}"),
            ));
        }
        state.failure.map_or(Ok(()), Err)
    }

    /// A forked child has no such thread, and its copy of the mutex may be locked for ever.
    fn shared(&self) -> Option<&Arc<Shared>> {
        self.shared.as_ref().filter(|_| self.process == std::process::id())
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Each error is logged where it arises.
        let _ = self.stop();
    }
}

#[derive(Clone, Default)]
struct State {
    /// What the start waits for.
    awaited: Option<String>,
    /// A node has admitted this handle. Before that, any failure ends the thread.
    has_started: bool,
    runs_node: bool,
    /// Cleared when a node serves again.
    failure: Option<Error>,
    is_stop_wanted: bool,
    has_ended: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    fn wait(&self, limit: Duration, until: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_timeout_while(self.lock(), limit, |state| !until(state));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn stop(&self, limit: Duration) -> MutexGuard<'_, State> {
        self.change(|it| it.is_stop_wanted = true);
        self.wait(limit, |it| it.has_ended)
    }
}

struct Worker {
    directory: PathBuf,
    anchor: Anchor,
    options: Options,
    shared: Arc<Shared>,
    registration: Registration,
    transition: Cell<Option<TransitionLock>>,
    marks: RefCell<Option<MarkKeeper>>,
}

impl Worker {
    fn run(self) {
        if catch_unwind(AssertUnwindSafe(|| self.supervise())).is_err() {
            self.handle_failure(anyhow::anyhow!("its thread has panicked"));
        }
        let shared = Arc::clone(&self.shared);
        drop(self);
        shared.change(|it| (it.runs_node, it.has_ended) = (false, true));
    }

    fn supervise(&self) {
        let mut pause = Duration::ZERO;
        while !self.wait_for_stop(pause) {
            self.run_or_attach().unwrap_or_else(|error| self.handle_failure(error));
            let state = self.shared.lock();
            pause = match &state.failure {
                None => POLL,
                Some(error) if !state.has_started || error.kind() == ErrorKind::Removed => return,
                Some(_) => (pause * 2).clamp(RESTART_PAUSES.0, RESTART_PAUSES.1),
            };
        }
    }

    /// Runs the node until it ends, unless it runs elsewhere.
    fn run_or_attach(&self) -> anyhow::Result<()> {
        let (data, place) = (&self.directory, || format!("cannot lock {}", self.directory.display()));
        let Some(lock) = TransitionLock::try_take(data).with_context(place).classify(ErrorKind::Directory)?
        else {
            self.note_awaited("another process or handle is starting or stopping it");
            return Ok(());
        };
        if lock.is_directory_in_use(data).with_context(place).classify(ErrorKind::Directory)? {
            drop(lock);
            return self.attach();
        }
        self.transition.set(Some(lock));
        self.shared.change(|it| it.awaited = None);
        let ended = server::run(&self.options, self);
        self.registration.set_places(&[]);
        self.registration.set_node(None);
        self.marks.take();
        self.shared.change(|it| it.runs_node = false);
        self.transition.take();
        ended
    }

    fn attach(&self) -> anyhow::Result<()> {
        let place = self.directory.display();
        if !self.shared.lock().has_started {
            // `dqlite-node` may be starting, or a command may have the directory for a while.
            if let Err(error) = LocalNode::find(&self.directory, ADMISSION_TIMEOUT) {
                if self.note_awaited(&error.to_string()) {
                    log::info(format_args!("waiting: {error}"));
                }
                return Ok(());
            }
            log::info(format_args!("attached to the node that runs in {place}"));
            let names = self.options.differences(&self.directory).classify(ErrorKind::Directory)?.join(", ");
            if !names.is_empty() {
                log::warn(format_args!(
                    "the node in {place} runs with other options, so these apply only after a takeover: {names}"
                ));
            }
        }
        self.shared.change(|it| (it.has_started, it.failure) = (true, None));
        Ok(())
    }

    /// Returns whether the reason is new.
    fn note_awaited(&self, reason: &str) -> bool {
        self.shared.lock().awaited.replace(reason.to_owned()).as_deref() != Some(reason)
    }
}

impl Host for Worker {
    fn prepare(&self, places: &[&str]) -> anyhow::Result<()> {
        self.registration.set_places(places);
        Ok(())
    }

    fn pause(&self, time: Duration, reason: &str) -> anyhow::Result<()> {
        self.note_awaited(reason);
        ensure!(!self.wait_for_stop(time), Error::new(ErrorKind::Cancelled, reason));
        Ok(())
    }

    fn handle_started(&self, server: &ManagedServer) {
        let Some(replica) = server.local_replica() else { return };
        self.marks.replace(Some(MarkKeeper::start(&self.directory, Arc::clone(&replica))));
        self.registration.set_node(super::replica::own_node(replica));
    }

    fn handle_serving(&self, id: NodeId, address: &str) {
        self.transition.take();
        // The library runs without local access if it must, as on a full disk. The program could open nothing then.
        let failure = LocalNode::find(&self.directory, ADMISSION_TIMEOUT).err();
        self.shared.change(|it| {
            (it.runs_node, it.failure) = (true, None);
            it.has_started |= failure.is_none();
        });
        match failure {
            Some(error) => self.handle_failure(error.into()),
            None => log::info(format_args!("node {id} serves at {address}")),
        }
    }

    fn wait_for_stop(&self, time: Duration) -> bool {
        let is_due = |it: &State| it.is_stop_wanted || (it.runs_node && it.failure.is_some());
        let stops = is_due(&self.shared.wait(time, is_due));
        if !self.anchor.is_lost(&self.directory) {
            self.marks.borrow_mut().iter_mut().for_each(MarkKeeper::store);
            return stops;
        }
        // Commits would go to files that the next start does not find. What is there now may be half of a copy, so this
        // handle starts no node on it.
        let text =
            format!("{} was moved, deleted or replaced: start the node again", self.directory.display());
        self.handle_failure(Error::new(ErrorKind::Directory, text).into());
        self.shared.change(|it| it.is_stop_wanted = true);
        true
    }

    fn handle_stopping(&self) {
        let begun = Instant::now();
        // Without the lock a successor may find the port in use, and tries again.
        while let Ok(lock) = TransitionLock::try_take(&self.directory) {
            if lock.is_some() || begun.elapsed() > LOCK_TIMEOUT {
                return self.transition.set(lock);
            }
            dqlite_wire::pause(Duration::from_millis(1));
        }
    }

    fn handle_failure(&self, error: anyhow::Error) {
        let (error, before) = (Error::of(&error, ErrorKind::Failed), self.shared.lock().clone());
        // A start returns its error.
        if before.has_started && before.failure.is_none_or(|last| last.to_string() != error.to_string()) {
            log::error(format_args!(
                "the embedded node in {} does not run: {error}",
                self.directory.display()
            ));
        }
        self.shared.change(|it| it.failure = Some(error));
    }

    fn wait_for_end(&self, ended: &Receiver<anyhow::Result<()>>, _report_timeout: &dyn Fn()) {
        if let Err(error) = ended.recv().context("the stop was not completed").flatten() {
            self.shared.change(|it| _ = it.failure.get_or_insert(Error::new(ErrorKind::Failed, error)));
        }
    }
}
