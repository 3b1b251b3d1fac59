//! Asynchronous calls: each runs on its own thread, so that the program can serve its event loop and its signals.
//!
//! Invariant: a start that is cancelled before its result is taken leaves no node running.

use std::collections::BTreeMap;
use std::process;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dqlite::admin::{ProcessMutex, with_signals_blocked};
use dqlite_embed::{Cancellation, ErrorKind};
use dqlite_os::threads::Builder;

use crate::nodes;
use crate::value::{Answer, Failure, guarded};

/// The maximum number of calls whose result has not been collected, which also bounds the number of threads.
const CALLS_MAX: usize = 1024;

static CALLS: ProcessMutex<BTreeMap<i64, Arc<Call>>> = ProcessMutex::new(BTreeMap::new());

/// The blocking part of a SQL function, which runs after its arguments are validated.
pub type Work = Box<dyn FnOnce(&Cancellation) -> Result<Answer, Failure> + Send>;

#[derive(Default)]
struct Call {
    process: u32,
    cancellation: Cancellation,
    result: Mutex<Option<Result<Answer, Failure>>>,
    ended: Condvar,
}

pub fn begin(work: Work) -> Result<i64, Failure> {
    static NEXT: AtomicI64 = AtomicI64::new(1);
    let mut calls = own_calls();
    if calls.len() >= CALLS_MAX {
        return Err(Failure::Misuse(format!("at most {CALLS_MAX} calls can wait for dqlite_await")));
    }
    let call = Arc::new(Call { process: process::id(), ..Call::default() });
    Arc::clone(&call).spawn(work)?;
    let id = NEXT.fetch_add(1, Ordering::Relaxed);
    calls.insert(id, call);
    Ok(id)
}

/// Takes the result; NULL if there is none within `limit`.
pub fn wait(id: i64, limit: Duration) -> Result<Answer, Failure> {
    let unknown = || Failure::Misuse(format!("call: expected one whose result was not taken, found {id}"));
    let call = own_calls().get(&id).cloned().ok_or_else(unknown)?;
    let waited = call.ended.wait_timeout_while(call.result(), limit, |result| result.is_none());
    let (mut slot, _) = waited.unwrap_or_else(PoisonError::into_inner);
    let Some(result) = slot.take() else { return Ok(Answer::Null) };
    // Leave an error for other threads that wait for the same call.
    *slot = Some(Err(unknown()));
    own_calls().remove(&id);
    result
}

/// Cancels a call without waiting for it. Returns false if its result was already collected.
pub fn cancel(id: i64) -> Result<bool, Failure> {
    let Some(call) = own_calls().get(&id).cloned() else { return Ok(false) };
    let mut slot = call.result();
    call.cancellation.cancel();
    if let Some(Ok(Answer::Node(node))) = *slot {
        Arc::clone(&call).spawn(Box::new(move |_| undo_start(node)))?;
        *slot = None;
    }
    Ok(true)
}

/// Locks the table of calls and drops inherited ones, whose threads do not exist in a forked child.
fn own_calls() -> MutexGuard<'static, BTreeMap<i64, Arc<Call>>> {
    let mut calls = CALLS.lock();
    let process = process::id();
    calls.retain(|_, call| call.process == process);
    calls
}

fn undo_start(node: i64) -> Result<Answer, Failure> {
    nodes::stop(node)?;
    Err(Failure::Node(ErrorKind::Cancelled, "the start was cancelled".to_owned()))
}

impl Call {
    fn result(&self) -> MutexGuard<'_, Option<Result<Answer, Failure>>> {
        self.result.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(self: Arc<Self>, work: Work) -> Result<(), Failure> {
        let thread = Builder::named("dqlite-call");
        with_signals_blocked(|| thread.spawn(move || self.finish(guarded(|| work(&self.cancellation)))))
            .map(drop)
            .map_err(|error| Failure::Node(ErrorKind::Failed, format!("cannot start a thread: {error}")))
    }

    fn finish(&self, result: Result<Answer, Failure>) {
        let mut slot = self.result();
        if let Ok(Answer::Node(node)) = result
            && self.cancellation.is_cancelled()
        {
            drop(slot);
            return self.finish(undo_start(node));
        }
        *slot = Some(result);
        self.ended.notify_all();
    }
}
