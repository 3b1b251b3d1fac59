//! Handle of the event loop: other threads step it with their results, or post the results to its mailbox.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use super::mailbox::Mailbox;
use super::parked::{ParkedLoop, Tried};
use super::{EventLoop, Message, Phase, Poller};
use crate::base::FlightRecorder;
use crate::runtime::net::SharedSocket;
use crate::runtime::os::panics;

/// Through this, other threads reach the event loop. Cheap to clone.
#[derive(Clone)]
pub struct LoopHandle {
    /// The event loop's state while its thread waits or blocks.
    pub parked: Arc<ParkedLoop<EventLoop, Poller>>,
    pub mailbox: Mailbox<Message>,
    /// The loop threads: one of them runs the event loop.
    pub threads: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// The node's last events, logged after a panic.
    pub recorder: FlightRecorder,
}

impl LoopHandle {
    /// Makes the node fail if a panic ends a thread that is started before the returned scope is dropped.
    pub fn fail_on_panics(&self) -> panics::Scope {
        // Use weak references: threads that serve all nodes of the process outlive this node.
        let parked = Arc::downgrade(&self.parked);
        let wake = self.mailbox.weak_waker();
        panics::report_to(Arc::new(move || {
            if let Some(parked) = parked.upgrade().filter(|parked| !parked.is_closed()) {
                log::error!("a thread of the node panicked: the node is unavailable");
                parked.close(true);
                wake();
            }
        }))
    }

    /// Steps the event loop with `message` on this thread, if the loop is parked. Otherwise the message goes to the
    /// mailbox.
    pub fn deliver(&self, message: Message) {
        let mut replies = Vec::new();
        match self.parked.try_step(message, |event_loop, message| replies = event_loop.step_parked(message)) {
            // Send after releasing the loop, so that its thread can continue: sending the replies of one sync
            // takes as long as several statements.
            Tried::Stepped => {
                for socket in replies {
                    socket.send_deferred();
                }
            }
            Tried::Missed(message) => self.mailbox.post(message),
            Tried::Failed => {
                log::error!("a thread panicked in the event loop: the node is unavailable");
                self.recorder.log();
                self.mailbox.wake();
            }
        }
    }
}

impl EventLoop {
    /// Steps the event loop for another thread, and wakes the loop thread if it has to do something sooner. Returns
    /// the sockets with replies to send.
    fn step_parked(&mut self, message: Message) -> Vec<Arc<SharedSocket>> {
        self.sockets.deferred = Some(Vec::new());
        self.step(message);
        self.log_writer.hand_over();
        let earlier = match (self.next_timeout(), self.sleeps_until) {
            (Some(next), Some(until)) => next < until,
            (next, None) => next.is_some(),
            (None, Some(_)) => false,
        };
        let due = self.has_more_to_do() || matches!(self.phase, Phase::Done);
        if earlier || due {
            self.handle.mailbox.wake();
        }
        self.sockets.deferred.take().unwrap_or_default()
    }
}
