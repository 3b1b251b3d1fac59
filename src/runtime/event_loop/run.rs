//! Poll and iterations: waits for events and messages, and steps the event loop.

use std::io;
use std::time::Duration;

use mio::{Events, Poll, Token};

use super::standby::Standby;
use super::{EventLoop, LoopHandle, Message, Phase};
use super::{inline, single_writer};
use crate::base::{limits, lock};
use crate::runtime::os::threads;
use crate::sqlite::{self, memory};

/// Token of the waker.
pub const WAKE: Token = Token(0);
/// Token of the listening socket.
pub const LISTEN: Token = Token(1);
/// Token of the socket for local access, and of its callers.
pub const ACCESS: Token = Token(2);
/// Token of the first client.
pub(super) const FIRST_CONNECTION: usize = 3;

/// Bytes read from a socket at once.
const READ_BYTES: usize = 64 << 10;

/// Longer iterations are logged: they delay all clients.
const LONG_TURN: Duration = Duration::from_millis(10);

/// The poll, its events and a read buffer: what the running loop thread waits with.
pub struct Poller {
    poll: Poll,
    events: Events,
    buffer: Vec<u8>,
}

impl Poller {
    /// A poller with empty buffers.
    pub fn new(poll: Poll) -> Self {
        Self { poll, events: Events::with_capacity(256), buffer: vec![0; READ_BYTES] }
    }
}

/// Closes the parked loop if the running loop thread panics, so that no thread waits for it.
struct CloseOnPanic<'a>(&'a LoopHandle);

impl Drop for CloseOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            log::error!("the event loop panicked: the node is unavailable");
            self.0.recorder.log();
            self.0.parked.close(true);
        }
    }
}

/// Why a thread stopped running the event loop.
enum End {
    Stopped,
    /// Another thread took over.
    TakenOver,
}

/// Starts the first loop thread. It starts others when it needs them.
///
/// # Errors
/// The system cannot start the thread.
pub fn start(handle: &LoopHandle, event_loop: Box<EventLoop>, poller: Box<Poller>) -> io::Result<()> {
    start_thread(handle, Some((event_loop, poller)))
}

fn start_thread(handle: &LoopHandle, poller: Option<(Box<EventLoop>, Box<Poller>)>) -> io::Result<()> {
    let own = handle.clone();
    let thread = threads::start_for_sql("dqlite-loop", move || work(&own, poller))?;
    let mut threads = lock(&handle.threads);
    threads.retain(|thread| !thread.is_finished());
    threads.push(thread);
    Ok(())
}

/// One loop thread: runs the event loop and waits for a takeover, in turn.
fn work(handle: &LoopHandle, mut poller: Option<(Box<EventLoop>, Box<Poller>)>) {
    let _member = handle.parked.join();
    while let Some((event_loop, own_poller)) = poller.take().or_else(|| handle.parked.wait_for_takeover()) {
        match serve(handle, event_loop, own_poller) {
            End::Stopped => return,
            End::TakenOver => {}
        }
    }
}

/// Runs the event loop until it is stopped or taken over. The state is parked during each poll.
fn serve(handle: &LoopHandle, mut event_loop: Box<EventLoop>, mut poller: Box<Poller>) -> End {
    let parked = &*handle.parked;
    let _closed_on_panic = CloseOnPanic(handle);
    let clock = event_loop.clock;
    let mut standby = Standby::new(parked.has_idle_thread());
    event_loop.overruns.handle_takeover();
    loop {
        standby.provide(event_loop.turn_began, || event_loop.start_standby(|| start_thread(handle, None)));
        event_loop.turn(&mut poller.buffer);
        match run_inline_work(handle, event_loop, poller) {
            Some(back) => (event_loop, poller) = back,
            None => return End::TakenOver,
        }
        if matches!(event_loop.phase, Phase::Done) {
            drop(event_loop);
            parked.close(false);
            return End::Stopped;
        }
        let now = clock.now();
        let timeout = event_loop.begin_sleep(now);
        let took = now.since(event_loop.turn_began);
        event_loop.meters.turns.record(took);
        if took > LONG_TURN {
            log::debug!("an iteration of the event loop took {took:?}");
        }
        parked.park(event_loop);
        let polled = poller.poll.poll(&mut poller.events, timeout);
        let turn_began = clock.now();
        let Some(taken) = parked.take() else { return End::Stopped };
        event_loop = taken;
        event_loop.turn_began = turn_began;
        event_loop.inbox.end_sleep();
        if let Err(error) = polled
            && error.kind() != io::ErrorKind::Interrupted
        {
            log::error!("waiting for events failed, the node is unavailable: {error}");
            crate::runtime::logging::alert(&format!("this node is unavailable: {error}"));
            parked.close(true);
            return End::Stopped;
        }
        event_loop.handle_events(&poller.events, &mut poller.buffer);
    }
}

/// Runs short statements, and writes a single writer's commit. `None` when another thread took over.
fn run_inline_work(
    handle: &LoopHandle,
    mut event_loop: Box<EventLoop>,
    mut poller: Box<Poller>,
) -> Option<(Box<EventLoop>, Box<Poller>)> {
    for _ in 0..limits::INLINE_PER_TURN_MAX {
        event_loop.core.begin_burst();
        (event_loop, poller) = if let Some((work, expected)) = event_loop.next_ready() {
            event_loop.log_writer.hand_over();
            inline::run(handle, event_loop, poller, work, expected)?
        } else if event_loop.end_burst() {
            (event_loop, poller)
        } else if let Some(work) = event_loop.log_writer.take_own_work() {
            single_writer::run(handle, event_loop, poller, work)?
        } else {
            break;
        };
    }
    event_loop.end_burst();
    event_loop.log_writer.hand_over();
    Some((event_loop, poller))
}

impl EventLoop {
    fn handle_events(&mut self, events: &Events, buffer: &mut [u8]) {
        let now = self.clock.now();
        self.core.gather_reads(true);
        for event in events {
            match event.token() {
                WAKE => {}
                LISTEN => self.accept(),
                ACCESS => self.serve_access(now),
                Token(at) => {
                    let conn = self.sockets.conn_at(at, &self.peers);
                    if self.peers.owns(conn) {
                        let readable = event.is_readable() || event.is_read_closed() || event.is_error();
                        self.peers.handle_ready(conn, readable, buffer, now);
                        continue;
                    }
                    if event.is_writable() {
                        self.handle_writable(conn);
                    }
                    let ends = event.is_read_closed() || event.is_error();
                    if ends || event.is_readable() {
                        self.read(conn, buffer, ends, now);
                    }
                }
            }
        }
        // The iteration that follows requests one read index for all gathered reads.
        self.core.gather_reads(false);
    }

    /// Steps the event loop: older messages first, then this one, then the effects.
    pub(in crate::runtime) fn step(&mut self, message: Message) {
        let now = self.clock.now();
        self.handle_messages(now);
        self.handle_message(message, now);
        self.step_phase(now);
        self.run_until_idle(now);
    }

    /// Ends a series of short statements, and resumes the reads that waited for that. Returns whether there
    /// were any.
    fn end_burst(&mut self) -> bool {
        let waited = self.core.end_burst(|| self.clock.now());
        if waited {
            self.run_until_idle(self.clock.now());
        }
        waited
    }

    /// One iteration without the wait: messages, timeouts, effects.
    fn turn(&mut self, buffer: &mut [u8]) {
        memory::keep_reserve();
        let now = self.clock.now();
        if self.sockets.accept_again.take_if(|at| *at <= now).is_some() {
            self.accept();
        }
        if self.access_timeout().is_some_and(|at| at <= now) {
            self.serve_access(now);
        }
        self.handle_messages(now);
        self.core.handle_sql_waits(sqlite::threads::lock_progress());
        self.core.handle_disk_waits(self.directory.oldest_operation());
        self.core.handle_time(now);
        self.answer_without_space(now);
        self.pool.handle_timeout(now);
        self.peers.handle_time(now);
        self.resume_reads(buffer, now);
        self.sockets.to_flush.append(&mut self.sockets.to_flush_next_turn);
        self.step_phase(now);
        self.run_until_idle(now);
        if !self.core.is_leading() {
            self.kept_connections = None;
        }
        self.log_stats(now);
    }
}
