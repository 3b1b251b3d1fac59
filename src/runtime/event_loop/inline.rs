//! Short statements run on the loop thread, which saves two wake-ups. The event loop is parked meanwhile; if
//! the statement turns out to be long, another thread takes it over.

use std::cell::RefCell;
use std::sync::Arc;

use super::parked::ParkedLoop;
use super::{EventLoop, LoopHandle, Message, Poller};
use crate::base::Time;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::threads::processors;
use crate::runtime::sql::cost::{Expected, SHORT};
use crate::runtime::sql::work::{SqlDone, SqlWork};
use crate::runtime::sql::{slice, yielding};
use crate::sqlite::threads;

/// The statement that this thread runs while the event loop is parked.
struct Running {
    parked: Arc<ParkedLoop<EventLoop, Poller>>,
    ticket: u64,
    clock: Clock,
    /// From this time on the statement counts as long.
    until: Time,
}

thread_local! {
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
}

/// SQLite's progress callback: yields to commits, or releases the event loop early when the statement is long.
/// Without a free processor that would only add threads, so the loop is then taken over when it is overdue.
pub fn handle_progress() {
    crate::vfs::allow_read_ahead();
    yielding::handle_progress();
    RUNNING.with(|running| {
        let Ok(mut running) = running.try_borrow_mut() else { return };
        let given = running.as_ref().is_some_and(|now| {
            now.clock.now() >= now.until
                && now.parked.has_fewer_blocked(processors())
                && now.parked.release_early(now.ticket)
        });
        if given {
            *running = None;
        }
    });
}

/// Runs a `read` that waits for the disk. The event loop is released at once, and an SQL thread counts as blocked.
pub fn handle_wait<R>(read: &mut dyn FnMut() -> R) -> R {
    RUNNING.with(|running| {
        let Ok(mut running) = running.try_borrow_mut() else { return };
        if running.as_ref().is_some_and(|now| now.parked.release_early(now.ticket)) {
            *running = None;
        }
    });
    slice::while_blocked(read)
}

/// Runs a statement between two steps of the event loop. `None`: it was long, and another thread has taken
/// the loop over.
pub fn run(
    handle: &LoopHandle,
    event_loop: Box<EventLoop>,
    poller: Box<Poller>,
    work: SqlWork,
    expected: Expected,
) -> Option<(Box<EventLoop>, Box<Poller>)> {
    let clock = event_loop.clock;
    let seat = event_loop.pool.guest(work.conn(), expected.estimate);
    let sqlite = threads::try_enter();
    handle.parked.block_in_place(
        event_loop,
        poller,
        work,
        |event_loop, work| {
            event_loop.overruns.handle_end(work.conn());
            event_loop.pool.submit(work, expected, clock.now());
        },
        |work, ticket| {
            // Waits for SQLite's lock on this thread: another one would have to be woken first.
            let _sqlite = sqlite.unwrap_or_else(threads::enter);
            let parked = Arc::clone(&handle.parked);
            RUNNING.set(Some(Running { parked, ticket, clock, until: clock.now().after(SHORT) }));
            let done = seat.execute(work);
            RUNNING.set(None);
            done
        },
        |event_loop, mut done| {
            if let Some(event_loop) = event_loop {
                return event_loop.step(Message::Sql(done));
            }
            if let SqlDone::Ran { spent, .. } = &mut done {
                spent.taken_over = true;
            }
            handle.deliver(Message::Sql(done));
        },
    )
}
