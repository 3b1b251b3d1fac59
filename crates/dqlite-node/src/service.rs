//! The process around a node: its signals, its limits, the service manager and the exit status.

mod signals;

use std::cell::Cell;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dqlite::admin::NodeId;
use tokio::sync::Notify;

use crate::directory::Removed;
use crate::platform;
use crate::server::{self, Options, Process};
use crate::terminal::log;
use signals::exit_now;

/// The exit status of a node that was removed: the service manager must not start it again.
const EXIT_REMOVED: u8 = 3;

/// The signals, once they are forwarded.
static REQUESTS: OnceLock<Mutex<Receiver<()>>> = OnceLock::new();

/// Runs a node until a signal ends it.
pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    signals::survive_hangups()?;
    let service = Service::default();
    server::run(options, &service)?;
    Ok(service.status.get().into())
}

/// Says why the program fails, and returns its exit status.
pub fn report(error: &anyhow::Error) -> u8 {
    log::error(format_args!("{error:#}"));
    if error.is::<Removed>() { EXIT_REMOVED } else { 1 }
}

#[derive(Default)]
struct Service {
    status: Cell<u8>,
}

/// From the first call on, a signal no longer ends the process at once.
fn stop_requests() -> MutexGuard<'static, Receiver<()>> {
    REQUESTS.get_or_init(|| signals::forward().into()).lock().unwrap_or_else(PoisonError::into_inner)
}

impl Service {
    /// Makes the exit status 1, unless an earlier failure has set it.
    fn fail(&self) {
        self.status.set(self.status.get().max(1));
    }
}

impl Process for Service {
    fn prepare(&self, _places: &[&str]) -> anyhow::Result<()> {
        // A client needs three descriptors with TLS, and the usual limit is 1,024. If the system refuses, fewer clients
        // can connect at a time.
        let _ = platform::raise_descriptor_limit();
        signals::install()
    }

    fn expect_archive(&self) {
        signals::expect_archive();
    }

    fn stop_deferral(&self) -> fn() {
        || drop(stop_requests())
    }

    fn pause(&self, time: Duration, _reason: &str) -> anyhow::Result<()> {
        // The start has failed after the node had run, and is tried again.
        anyhow::ensure!(
            REQUESTS.get().is_none() || stop_requests().try_recv().is_err(),
            "the last commits may not be in the archive yet: the node was stopped during its start"
        );
        dqlite_wire::pause(time);
        Ok(())
    }

    fn reloads(&self) -> Arc<Notify> {
        signals::forward_hangups()
    }

    fn handle_serving(&self, id: NodeId, address: &str) {
        drop(stop_requests());
        // Announce this only once signals are forwarded, since a script that waits for it may send one immediately.
        log::notice(format_args!("node {id} serves at {address}"));
        notify(READY);
    }

    fn wait_for_stop(&self, time: Duration) -> bool {
        stop_requests().recv_timeout(time) != Err(RecvTimeoutError::Timeout)
    }

    fn handle_stopping(&self) {
        notify(STOPPING);
    }

    fn handle_failure(&self, error: anyhow::Error) {
        self.status.set(report(&error));
    }

    /// Waits for the node to stop. A second signal or the timeout ends the process immediately. Only a complete stop
    /// has the exit status 0.
    fn wait_for_end(&self, ended: &Receiver<anyhow::Result<()>>, report_timeout: &dyn Fn()) {
        let wait = Duration::from_millis(20);
        let left = server::STOP_TIMEOUT
            .saturating_sub(signals::first_at().map_or(Duration::ZERO, |at| at.elapsed()));
        for _ in 0..left.as_millis() / wait.as_millis() {
            match ended.recv_timeout(wait) {
                Ok(Ok(())) => return,
                Ok(Err(_)) | Err(RecvTimeoutError::Disconnected) => return self.fail(),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if stop_requests().try_recv().is_ok() {
                exit_now(signals::EXIT_TERMINATED);
            }
        }
        report_timeout();
        self.fail();
        log::finish(true);
        exit_now(self.status.get().into());
    }
}

const READY: &str = "READY=1\n";
const STOPPING: &str = "STOPPING=1\n";

/// Reports the state to the service manager, if there is one, as in sd_notify(3). The `sd-notify` crate lacks abstract
/// sockets.
fn notify(state: &str) {
    if let Err(error) = send_notification(state) {
        log::warn(format_args!("the service manager was not notified: {error}"));
    }
}

fn send_notification(state: &str) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Ok(()) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}
