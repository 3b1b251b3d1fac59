//! Link: one connection of a worker to the node's process.
//!
//! Invariant: a forked child neither uses nor shuts down its parent's link, and does not take its mutex.

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use dqlite_os::access::{caller, message};
use dqlite_wire::CommitId;

use super::channel::{self, Receiver};
use super::message::{Answer, Call};
use crate::base::program::Probe;
use crate::base::{lock, process};

/// How long the node may take to accept a connection or begin a turn. Within a turn, this much silence
/// triggers a liveness check.
pub const TIMEOUT: Duration = Duration::from_secs(1);

/// How long liveness checks may fail, in addition to the program's timeout for finding a leader.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The interval between a running statement's keep-alives. The node's process forwards them at its own,
/// longer interval.
const KEEPALIVE: Duration = Duration::from_millis(100);

static RECORD: OnceLock<fn(BorrowedFd<'_>)> = OnceLock::new();

/// Registers a function that is called with each new socket for turns. A forked child must close its copies.
/// They would hide the parent's exit from the node, which would then keep the write lock.
pub fn record_sockets_with(record: fn(BorrowedFd<'_>)) {
    RECORD.get_or_init(|| record);
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The node's process has not received the whole call.
    NotSent,
    /// It may have acted on the call, and will do nothing more.
    Ended,
    /// It may still act on the call.
    Silent,
}

/// What the link shares with its timer thread, which runs only while a statement is watched.
struct Shared {
    socket: Arc<UnixStream>,
    /// This mutex also keeps the frames of the two threads from interleaving.
    timer: Mutex<Timer>,
    was_used: AtomicBool,
}

#[derive(Default)]
struct Timer {
    probe: Option<Probe>,
    is_running: bool,
}

pub struct Link {
    shared: Arc<Shared>,
    receiver: Receiver,
    pid: u32,
    directory: PathBuf,
    /// The random name of the node's run.
    run: String,
}

impl Link {
    pub fn connect(directory: &Path) -> io::Result<Self> {
        let (socket, run) = dial(directory)?;
        Self::new(socket, directory, run)
    }

    pub fn new(socket: UnixStream, directory: &Path, run: String) -> io::Result<Self> {
        if let Some(record) = RECORD.get() {
            record(socket.as_fd());
        }
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let socket = Arc::new(socket);
        Ok(Self {
            receiver: Receiver::new(Arc::clone(&socket)),
            shared: Arc::new(Shared { socket, timer: Mutex::default(), was_used: AtomicBool::new(false) }),
            pid: std::process::id(),
            directory: directory.to_owned(),
            run,
        })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn is_own(&self) -> bool {
        self.pid == std::process::id()
    }

    /// A call outside a turn. `None` if it has no answer in time: then the link is of no further use.
    pub fn ask(&mut self, call: &Call<'_>) -> Option<Answer> {
        let asked = Instant::now();
        let keep_waiting = || asked.elapsed() < TIMEOUT;
        self.shared.send(&call.encode().to_bytes(), keep_waiting).ok()?;
        receive(&mut self.receiver, keep_waiting).ok()
    }

    /// Sends calls that have no answer. `connect_timeout` is how long the program looks for a leader.
    pub fn send_only(&self, calls: &[u8], connect_timeout: Duration) -> Result<(), Broken> {
        self.shared.send(calls, while_alive(&self.directory, &self.run, connect_timeout))
    }

    /// Sends calls and waits for the answer to the last one, which may take as long as an election. Updates
    /// `id` with each commit ID that is announced meanwhile.
    pub fn call(
        &mut self,
        calls: &[u8],
        connect_timeout: Duration,
        id: &mut CommitId,
    ) -> Result<Answer, Broken> {
        self.send_only(calls, connect_timeout)?;
        let mut keep_waiting = while_alive(&self.directory, &self.run, connect_timeout);
        loop {
            match receive(&mut self.receiver, &mut keep_waiting)? {
                Answer::Announced(announced) => *id = announced,
                answer => return Ok(answer),
            }
        }
    }

    /// Sends keep-alives while the probe or [`Self::note_use`] shows activity; `None` stops them. Returns the
    /// previous probe, which will not be called again.
    pub fn watch(&self, probe: Option<Probe>) -> Option<Probe> {
        if !self.is_own() {
            return None;
        }
        let mut timer = lock(&self.shared.timer);
        if probe.is_some() && !timer.is_running {
            let shared = Arc::clone(&self.shared);
            // Without a timer a long statement counts as idle, and fails with that reason.
            timer.is_running = process::spawn(move || shared.run_timer()).is_some();
        }
        std::mem::replace(&mut timer.probe, probe)
    }

    pub fn note_use(&self) {
        self.shared.was_used.store(true, Ordering::Relaxed);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if self.is_own() {
            self.watch(None);
            // The timer or a forked child may have the socket too.
            let _it_may_have_ended = self.shared.socket.shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    fn send(&self, calls: &[u8], keep_waiting: impl FnMut() -> bool) -> Result<(), Broken> {
        let _no_keepalive_meanwhile = lock(&self.timer);
        channel::send(&self.socket, calls, keep_waiting).map_err(|_| Broken::NotSent)
    }

    fn run_timer(&self) {
        loop {
            std::thread::sleep(KEEPALIVE);
            let mut timer = lock(&self.timer);
            let Some(probe) = &timer.probe else {
                timer.is_running = false;
                return;
            };
            if self.was_used.swap(false, Ordering::Relaxed) || probe() {
                let _the_next_call_fails_too = channel::send_at_once(&self.socket, &Call::KeepAlive.encode());
            }
        }
    }
}

fn receive(receiver: &mut Receiver, mut keep_waiting: impl FnMut() -> bool) -> Result<Answer, Broken> {
    loop {
        match receiver.receive() {
            Ok(Some(frame)) => return Answer::decode(&frame).ok_or(Broken::Silent),
            Ok(None) if keep_waiting() => {}
            Err(error) if channel::is_disconnect(&error) => return Err(Broken::Ended),
            Ok(None) | Err(_) => return Err(Broken::Silent),
        }
    }
}

/// Returns a function that decides whether to keep waiting. We wait for as long as the node accepts
/// connections, since a live node has its own timeouts.
fn while_alive(directory: &Path, run: &str, connect_timeout: Duration) -> impl FnMut() -> bool {
    let mut heard = Instant::now();
    let mut checked = heard;
    move || {
        if checked.elapsed() >= TIMEOUT {
            let is_alive = dial(directory).is_ok_and(|(_, found)| found == run);
            checked = Instant::now();
            if is_alive {
                heard = checked;
            }
        }
        checked < heard + SILENCE_MAX + connect_timeout
    }
}

/// Also returns the name of the node's run.
fn dial(directory: &Path) -> io::Result<(UnixStream, String)> {
    let (socket, file) = caller::open(directory)?.ok_or(ErrorKind::NotFound)?;
    let socket = caller::request(socket, &file, message::TURNS, TIMEOUT)?;
    Ok((socket.into(), file.socket))
}
