//! Messages from other threads to the event loop: one wake-up for many of them, and none while the loop runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crossbeam_channel::{Receiver, Sender, unbounded};
use mio::Waker;

/// The sending end. Cheap to clone.
pub struct Mailbox<T> {
    sender: Sender<T>,
    wake: Arc<Wake>,
}

struct Wake {
    waker: Waker,
    /// The event loop sleeps, or is about to, and no message has woken it yet.
    asleep: AtomicBool,
}

/// The event loop's end.
pub struct Inbox<T> {
    receiver: Receiver<T>,
    wake: Arc<Wake>,
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), wake: Arc::clone(&self.wake) }
    }
}

/// A mailbox whose messages wake the poll behind `waker`.
pub fn mailbox<T>(waker: Waker) -> (Mailbox<T>, Inbox<T>) {
    let (sender, receiver) = unbounded();
    let wake = Arc::new(Wake { waker, asleep: AtomicBool::new(false) });
    (Mailbox { sender, wake: Arc::clone(&wake) }, Inbox { receiver, wake })
}

impl<T> Mailbox<T> {
    /// Posts a message. The event loop wakes up once for all messages that were posted before it looked.
    pub fn post(&self, message: T) {
        // The receiver is dropped only while the node stops; then no thread needs the message.
        if self.sender.send(message).is_ok() {
            // The wake-up must be ordered after the send. Otherwise the event loop could find no message, and
            // then sleep.
            fence(Ordering::SeqCst);
            self.wake();
        }
    }

    /// Wakes the event loop, if it sleeps.
    pub fn wake(&self) {
        self.wake.wake();
    }

    /// A function like [`Self::wake`] that does not keep the waker's descriptor open.
    pub fn weak_waker(&self) -> impl Fn() + Send + Sync + use<T> {
        let wake = Arc::downgrade(&self.wake);
        move || {
            if let Some(wake) = wake.upgrade() {
                wake.wake();
            }
        }
    }
}

impl Wake {
    fn wake(&self) {
        if self.asleep.swap(false, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            // The event loop looks again at its next timeout.
            log::warn!("the event loop could not be woken: {error}");
        }
    }
}

impl<T> Inbox<T> {
    /// All messages posted so far.
    pub fn take(&self) -> Vec<T> {
        // The channel is usually empty, and checking that is cheaper than trying to receive.
        if self.receiver.is_empty() { Vec::new() } else { self.receiver.try_iter().collect() }
    }

    /// From now on a message wakes the event loop. False when one is there already: the loop must not sleep.
    pub fn begin_sleep(&self) -> bool {
        self.wake.asleep.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        self.receiver.is_empty()
    }

    /// The event loop runs: it looks at the messages before it sleeps again, so they need not wake it.
    pub fn end_sleep(&self) {
        self.wake.asleep.store(false, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll, Token, Waker};

    use super::mailbox;

    #[test]
    fn a_message_wakes_a_dozing_loop_once_and_an_awake_one_never() {
        let mut poll = Poll::new().unwrap();
        let mut events = Events::with_capacity(4);
        let (mailbox, inbox) = mailbox(Waker::new(poll.registry(), Token(0)).unwrap());
        let mut woken = || {
            poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
            !events.is_empty()
        };
        mailbox.post(1);
        assert!(!woken(), "an awake loop looks by itself");
        assert!(!inbox.begin_sleep(), "a message is there");
        inbox.end_sleep();
        assert_eq!(inbox.take(), [1]);

        assert!(inbox.begin_sleep());
        mailbox.post(2);
        mailbox.post(3);
        assert!(woken());
        assert!(!woken(), "one wake-up for both");
        assert_eq!(inbox.take(), [2, 3]);
    }
}
