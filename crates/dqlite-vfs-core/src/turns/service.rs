//! Accepts the workers' connections for one run of a node, and closes them when it stops.
//!
//! The node admits a connection after the checks for local access. A caller that passes them could open the
//! same databases directly.

use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::Duration;

use dqlite_os::threads::{Builder, Demand, allowance};

use super::proxy::Proxy;
use crate::base::lock;

/// A worker has one connection for each write that it runs at once. Further writes use their own sessions.
const CONNECTIONS_MAX: usize = 128;

/// How long a stopping node waits for open turns. Most take a few milliseconds, and the remaining workers
/// continue on their own sessions.
const DRAIN_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    Draining,
    Closed,
}

struct State {
    phase: Phase,
    open_turns: usize,
    sockets: Vec<Weak<UnixStream>>,
}

/// Lets other processes write in the group commits of this one, which runs their node.
pub struct TurnService {
    directory: PathBuf,
    state: Mutex<State>,
    turn_has_ended: Condvar,
}

/// Counts a turn until it is dropped.
pub(super) struct OpenTurn(Arc<TurnService>);

impl TurnService {
    /// Creates the service for the node in this data directory.
    pub fn new(directory: &Path) -> Arc<Self> {
        let state = Mutex::new(State { phase: Phase::Serving, open_turns: 0, sockets: Vec::new() });
        Arc::new(Self { directory: directory.to_owned(), state, turn_has_ended: Condvar::new() })
    }

    /// Serves a connection on a new thread, which inherits the caller's signal mask, or else closes it.
    pub fn accept(self: &Arc<Self>, socket: UnixStream) {
        let mut state = lock(&self.state);
        state.sockets.retain(|socket| socket.strong_count() > 0);
        let running = state.sockets.len();
        if state.phase != Phase::Serving
            || allowance(Demand::of_workers(running, CONNECTIONS_MAX)).threads <= running
        {
            return;
        }
        let socket = Arc::new(socket);
        state.sockets.push(Arc::downgrade(&socket));
        drop(state);
        let service = Arc::clone(self);
        let serve = move || {
            let _the_worker_sees_the_end = Proxy::new(service, socket).run();
        };
        let _closed_without_a_thread = Builder::named("dqlite-turns").spawn(serve);
    }

    /// The node is about to stop. No further turn begins, and this waits briefly for the open ones.
    pub fn drain(&self) {
        let mut state = lock(&self.state);
        state.phase = Phase::Draining;
        drop(self.turn_has_ended.wait_timeout_while(state, DRAIN_MAX, |state| state.open_turns > 0));
    }

    /// The node has stopped. Each connection ends, after the answer to a commit that is under way.
    pub fn close(&self) {
        let mut state = lock(&self.state);
        state.phase = Phase::Closed;
        for socket in state.sockets.iter().filter_map(Weak::upgrade) {
            // Keep the write side open: a worker takes end-of-file to mean that its statement will not be
            // sent again.
            let _it_may_have_ended = socket.shutdown(Shutdown::Read);
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.state).phase == Phase::Closed
    }

    /// `None` once the node stops.
    pub(super) fn open_turn(self: &Arc<Self>) -> Option<OpenTurn> {
        let mut state = lock(&self.state);
        if state.phase != Phase::Serving {
            return None;
        }
        state.open_turns += 1;
        Some(OpenTurn(Arc::clone(self)))
    }
}

impl Drop for OpenTurn {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.open_turns -= 1;
        if state.phase == Phase::Draining {
            self.0.turn_has_ended.notify_all();
        }
    }
}
