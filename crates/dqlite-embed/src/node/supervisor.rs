//! The handles of a process, which share one supervisor thread for each directory.
//!
//! The thread (`worker`) runs the node with the options of one handle, whenever no other process does. The other
//! handles attach, and one of them takes over when that handle stops. `state` has the data that the handles and the
//! thread share.

mod state;
mod worker;

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dqlite::admin::{LocalNode, ProcessMutex};
use dqlite_server::messages::log;
use dqlite_server::server::Options;

use crate::error::{Classify, Error, ErrorKind};
use state::Shared;
use worker::Worker;

/// How often the thread checks that the node still runs, and how often a start checks for cancellation.
pub const POLL: Duration = Duration::from_millis(50);

/// How long a start waits for a node to admit it, before it checks for cancellation.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an abandoned start waits for the thread. The thread exits by itself once its current step returns.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stop waits. This far exceeds the server's own timeouts, so only a hung disk reaches it.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

static SUPERVISORS: ProcessMutex<Vec<Weak<Shared>>> = ProcessMutex::new(Vec::new());

/// Called repeatedly while a start waits, with the reason if it is known. Returning an error aborts the start.
pub type WaitCallback<'a> = &'a dyn Fn(Option<&str>) -> Result<(), Error>;

/// A handle's link to the supervisor thread. Dropping it stops the node if the node runs for this handle.
pub struct Supervisor {
    /// `None` after the stop.
    shared: Option<Arc<Shared>>,
    id: u64,
}

impl Supervisor {
    /// Returns once the node serves, here or elsewhere. Without options, the handle never runs it.
    pub fn start(
        directory: &Path,
        options: Option<Arc<Options>>,
        on_wait: WaitCallback<'_>,
    ) -> Result<Self, Error> {
        let (shared, id) = loop {
            match join(directory, options.as_ref())? {
                Some(joined) => break joined,
                None => on_wait(Some("an earlier node at this path is stopping"))?,
            }
            dqlite_wire::pause(POLL);
        };
        wait_for_node(&shared, id, options.as_deref(), on_wait)
            .inspect_err(|_| drop(shared.leave(id, ABANDON_TIMEOUT)))?;
        Ok(Self { shared: Some(shared), id })
    }

    pub fn runs_node(&self) -> bool {
        self.shared().is_some_and(|it| it.lock().serves_for(self.id))
    }

    /// The error that keeps the node from running, if any.
    pub fn failure(&self) -> Option<Error> {
        self.shared()?.lock().failure(self.id)
    }

    /// Fails if this handle will never run the node again.
    pub fn check(&self) -> Result<(), Error> {
        let has_ended = self.shared().is_some_and(|it| it.lock().has_ended());
        if has_ended && let Some(error) = self.failure() {
            return Err(error);
        }
        Ok(())
    }

    pub fn stop(&mut self) -> Result<(), Error> {
        let Some(shared) = self.shared.take_if(|it| it.is_of_this_process()) else { return Ok(()) };
        shared.leave(self.id, STOP_TIMEOUT).unwrap_or_else(|| {
            log::error("the node has not stopped in time, and goes on stopping in the background");
            Err(Error::new(
                ErrorKind::TimedOut,
                format_args!("the node has not stopped within {STOP_TIMEOUT:?}"),
            ))
        })
    }

    fn shared(&self) -> Option<&Arc<Shared>> {
        self.shared.as_ref().filter(|it| it.is_of_this_process())
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Each error is logged where it arises.
        let _ = self.stop();
    }
}

/// Adds a handle to the directory's supervisor, or to a new one. `None` while an earlier one is ending.
fn join(directory: &Path, options: Option<&Arc<Options>>) -> Result<Option<(Arc<Shared>, u64)>, Error> {
    let new = Arc::new(Shared::new(directory).map_err(|error| Error::of(&error, ErrorKind::Directory))?);
    let shared = {
        let mut all = SUPERVISORS.lock();
        all.retain(|it| it.upgrade().is_some_and(|it| it.is_of_this_process() && !it.lock().has_ended()));
        let known = all.iter().filter_map(Weak::upgrade).find(|it| it.directory() == directory);
        if known.is_none() {
            all.push(Arc::downgrade(&new));
        }
        known.unwrap_or_else(|| Arc::clone(&new))
    };
    shared.check_directory();
    let id = shared.change(|it| it.add(options.cloned()));
    if Arc::ptr_eq(&shared, &new) {
        Worker::spawn(&shared);
    }
    Ok(id.map(|id| (shared, id)))
}

fn wait_for_node(
    shared: &Shared,
    id: u64,
    options: Option<&Options>,
    on_wait: WaitCallback<'_>,
) -> Result<(), Error> {
    loop {
        let state = shared.wait(POLL, |it| it.result_of_start(id).is_some() || it.may_attach(id));
        if let Some(result) = state.result_of_start(id) {
            return result;
        }
        let may_attach = state.may_attach(id);
        let mut wait_reason = state.wait_reason();
        drop(state);
        if may_attach {
            wait_reason =
                attach(shared.directory(), options).map_err(|error| Error::of(&error, ErrorKind::Failed))?;
            if wait_reason.is_none() {
                let is_remote = dqlite_os::access::caller::is_in_other_namespace(shared.directory());
                shared.change(|it| it.handle_attached(id, is_remote));
                return Ok(());
            }
            dqlite_wire::pause(POLL);
        }
        on_wait(wait_reason.as_deref())?;
    }
}

/// Tries to attach to the running node. Returns `None` on success, or else the reason to wait.
fn attach(directory: &Path, options: Option<&Options>) -> anyhow::Result<Option<String>> {
    // `dqlite-node` may be starting, or a command may hold the directory's lock for a while.
    if let Err(error) = LocalNode::find(directory, ATTACH_TIMEOUT) {
        dqlite_server::connect::containers::request_socket_file(directory);
        return Ok(Some(error.to_string()));
    }
    let place = directory.display();
    if let Some(options) = options {
        if let Some(reason) = options.check_attachment()? {
            return Ok(Some(reason.to_string()));
        }
        let names = options.differences(directory).classify(ErrorKind::Directory)?.join(", ");
        if !names.is_empty() {
            log::warn(format_args!(
                "the node in {place} runs with other options, so these apply only after a takeover: {names}"
            ));
        }
    }
    log::info(format_args!("attached to the node that runs in {place}"));
    Ok(None)
}
