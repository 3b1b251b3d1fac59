//! What the handles of a directory share with their thread: which of them runs the node, and what has failed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind};
use crate::messages::log;
use crate::node::folder::Anchor;
use crate::server::Options;

/// The least and the longest time before a handle that has failed tries again. It doubles.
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

    /// A forked child has no such thread, and its copy of the mutex may be locked for ever.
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

    /// Returns whether the path still leads to the directory. Otherwise commits would go to files that the next start does
    /// not find. What is there now may be half of a copy, so these handles start no node on it.
    pub fn check_directory(&self) -> bool {
        let is_lost = self.anchor.is_lost(&self.directory);
        if is_lost {
            let text =
                format!("{} was moved, deleted or replaced: start the node again", self.directory.display());
            self.close(&Error::new(ErrorKind::Directory, text));
        }
        !is_lost
    }

    /// Fails all handles for good.
    pub fn close(&self, error: &Error) {
        // First, so that no handle is added after the others have failed.
        self.lock().is_closing = true;
        self.fail(error, |_| true);
    }

    /// Gives these handles the error. It is logged once, unless a start returns it.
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

/// Where the node is. The numbers name the handle whose options it has.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Unknown,
    /// Another process has the directory.
    Elsewhere,
    /// The node starts or stops.
    Changing(u64),
    Serving(u64),
    Ended,
}

#[derive(Default)]
pub struct State {
    handles: BTreeMap<u64, Handle>,
    last_id: u64,
    phase: Phase,
    /// What the starts wait for.
    wait_reason: Option<String>,
    /// A handle has found the node in another network namespace.
    is_remote: bool,
    /// The thread ends, and takes no more handles.
    is_closing: bool,
}

#[derive(Default)]
struct Handle {
    /// `None` if it only attaches.
    options: Option<Arc<Options>>,
    /// A node has admitted it. Before that, any failure ends its start.
    has_started: bool,
    is_leaving: bool,
    /// Cleared when a node serves again.
    failure: Option<Error>,
    /// The time of the last failure, and the pause after it.
    retry: Option<(Instant, Duration)>,
}

impl Handle {
    /// Returns whether the error belongs in the log.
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
    /// `None` if the thread is ending.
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
                // One that leaves has yet to return the result of its stop.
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

    /// Keeps an error of the stop, which is logged already.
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
