//! The state that the handles of a directory share with the supervisor thread: which handle runs the node, and their
//! errors.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dqlite_server::messages::log;
use dqlite_server::server::Options;

use crate::error::{Error, ErrorKind};
use crate::node::folder::Anchor;

/// The minimum and maximum backoff before a failed handle restarts the node. It doubles with each failure.
const RESTART_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

pub struct Shared {
    directory: PathBuf,
    anchor: Anchor,
    process: u32,
    state: Mutex<State>,
    changed: Condvar,
}

impl Shared {
    pub fn new(directory: &Path) -> anyhow::Result<Self> {
        let anchor = Anchor::open(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            anchor,
            process: std::process::id(),
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// False in a forked child, which has no supervisor thread, and whose copy of the mutex may be locked forever.
    pub fn is_of_this_process(&self) -> bool {
        self.process == std::process::id()
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.notify_all();
        result
    }

    pub fn wait(&self, limit: Duration, until: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_timeout_while(self.lock(), limit, |state| !until(state));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Removes a handle, and returns its failure. `None` if its node has not stopped within the limit.
    pub fn leave(&self, id: u64, limit: Duration) -> Option<Result<(), Error>> {
        self.change(|it| it.request_stop(id));
        let is_done = |it: &State| it.has_ended() || (!it.is_closing && it.runner() != Some(id));
        let mut state = self.wait(limit, is_done);
        let failure = state.handles.remove(&id).and_then(|it| it.failure);
        is_done(&state).then(|| failure.map_or(Ok(()), Err))
    }

    /// Returns whether the path still refers to the original directory, and fails all handles if not: commits would go
    /// to files that the next start does not find. The path may now hold a partial copy, so these handles never start a
    /// node there.
    pub fn check_directory(&self) -> bool {
        let is_lost = self.anchor.is_lost(&self.directory);
        if is_lost {
            let text =
                format!("{} was moved, deleted or replaced: start the node again", self.directory.display());
            self.close(&Error::new(ErrorKind::Directory, text));
        }
        !is_lost
    }

    /// Fails all handles permanently.
    pub fn close(&self, error: &Error) {
        // Set this first, so that no handle is added after the others have failed.
        self.lock().is_closing = true;
        self.fail(error, |_| true);
    }

    /// Records the error for the handles that `concerns` selects. It is logged once, unless a start returns it.
    pub fn fail(&self, error: &Error, concerns: impl Fn(u64) -> bool) {
        let is_new = self.change(|state| {
            let handles = state.handles.iter_mut().filter(|(id, _)| concerns(**id));
            handles.fold(false, |is_new, (_, handle)| is_new | handle.fail(error))
        });
        if is_new {
            log::error(format_args!(
                "the embedded node in {} does not run: {error}",
                self.directory.display()
            ));
        }
    }
}

/// Whether and where the node runs. Each number is the ID of the handle whose options the node uses.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Unknown,
    /// Another process holds the directory's lock.
    Elsewhere,
    /// The node is starting or stopping.
    Changing(u64),
    Serving(u64),
    Ended,
}

#[derive(Default)]
pub struct State {
    handles: BTreeMap<u64, Handle>,
    last_id: u64,
    phase: Phase,
    /// The reason why pending starts are waiting.
    wait_reason: Option<String>,
    /// A handle has found the node in another network namespace.
    is_remote: bool,
    /// The thread is exiting, and accepts no more handles.
    is_closing: bool,
}

#[derive(Default)]
struct Handle {
    /// `None` if the handle only attaches.
    options: Option<Arc<Options>>,
    /// Whether a node has admitted this handle. Until then, any failure aborts its start.
    has_started: bool,
    is_leaving: bool,
    /// Cleared when a node serves again.
    failure: Option<Error>,
    /// The time of the last failure, and the pause after it.
    retry: Option<(Instant, Duration)>,
}

impl Handle {
    /// Records the error and increases the backoff. Returns whether the error should be logged.
    fn fail(&mut self, error: &Error) -> bool {
        let pause = self.retry.map_or(RESTART_PAUSES.0, |(_, pause)| RESTART_PAUSES.1.min(pause * 2));
        self.retry = Some((Instant::now(), pause));
        self.failure.replace(error.clone()).is_none_or(|last| last.to_string() != error.to_string())
            && self.has_started
    }

    fn may_run(&self) -> bool {
        !self.is_leaving && self.retry.is_none_or(|(at, pause)| self.has_started && at.elapsed() >= pause)
    }
}

impl State {
    /// Adds a handle and returns its ID, or `None` if the thread is exiting.
    pub fn add(&mut self, options: Option<Arc<Options>>) -> Option<u64> {
        if self.is_closing {
            return None;
        }
        self.last_id += 1;
        self.handles.insert(self.last_id, Handle { options, ..Handle::default() });
        Some(self.last_id)
    }

    /// The oldest handle that can run the node now.
    pub fn candidate(&self) -> Option<(u64, Arc<Options>)> {
        self.handles
            .iter()
            .filter(|(_, it)| it.may_run())
            .find_map(|(id, it)| Some((*id, it.options.clone()?)))
    }

    /// Makes the handle the one that runs the node, unless it has left.
    pub fn claim(&mut self, id: u64) -> bool {
        let is_there = self.handles.get(&id).is_some_and(Handle::may_run);
        self.enter(if is_there { Phase::Changing(id) } else { Phase::Unknown });
        is_there
    }

    pub fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.wait_reason = None;
        if matches!(phase, Phase::Elsewhere | Phase::Serving(_)) && !self.is_closing {
            for (id, handle) in &mut self.handles {
                handle.has_started |= phase == Phase::Serving(*id);
                // A handle that is leaving keeps its error, which its stop has yet to return.
                if handle.has_started && !handle.is_leaving {
                    handle.failure = None;
                }
                if handle.has_started && phase == Phase::Elsewhere {
                    handle.retry = None;
                }
            }
        }
    }

    pub fn handle_attached(&mut self, id: u64, is_remote: bool) {
        self.is_remote |= is_remote;
        self.handles.entry(id).and_modify(|it| it.has_started = true);
    }

    /// Records an error from stopping the node. It has already been logged.
    pub fn handle_failed_stop(&mut self, id: u64, error: Error) {
        self.handles.entry(id).and_modify(|it| _ = it.failure.get_or_insert(error));
    }

    pub fn set_wait_reason(&mut self, reason: &str) {
        self.wait_reason = Some(reason.to_owned());
    }

    pub fn wait_reason(&self) -> Option<String> {
        self.wait_reason.clone()
    }

    pub fn result_of_start(&self, id: u64) -> Option<Result<(), Error>> {
        let handle = self.handles.get(&id)?;
        if handle.has_started {
            return Some(Ok(()));
        }
        if self.runner() == Some(id) {
            return None;
        }
        handle.failure.clone().map(Err)
    }

    /// Whether the options of the running node are stored, or do not matter to this handle.
    pub fn may_attach(&self, id: u64) -> bool {
        matches!(self.phase, Phase::Elsewhere | Phase::Serving(_))
            || self.handles.get(&id).is_some_and(|it| it.options.is_none())
    }

    pub fn serves_for(&self, id: u64) -> bool {
        self.phase == Phase::Serving(id)
    }

    pub fn failure(&self, id: u64) -> Option<Error> {
        self.handles.get(&id)?.failure.clone()
    }

    pub fn wants_stop(&self, id: u64) -> bool {
        self.is_closing || self.handles.get(&id).is_none_or(|it| it.is_leaving)
    }

    pub fn is_remote(&self) -> bool {
        self.is_remote
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    fn runner(&self) -> Option<u64> {
        match self.phase {
            Phase::Changing(id) | Phase::Serving(id) => Some(id),
            Phase::Unknown | Phase::Elsewhere | Phase::Ended => None,
        }
    }

    fn request_stop(&mut self, id: u64) {
        self.handles.entry(id).and_modify(|it| it.is_leaving = true);
        self.is_closing |= self.handles.values().all(|it| it.is_leaving);
    }
}
