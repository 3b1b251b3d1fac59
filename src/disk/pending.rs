//! Pending operations: the calls on a directory that have begun and not returned. A disk that hangs shows here,
//! whichever thread waits for it.

use std::sync::Mutex;

use crate::base::lock;

/// The operations of all threads on one directory.
#[derive(Debug, Default)]
pub(super) struct Pending(Mutex<Operations>);

#[derive(Debug, Default)]
struct Operations {
    begun: u64,
    /// The numbers of the running operations, ascending; at most one for each thread.
    running: Vec<u64>,
}

/// Marks an operation as finished when dropped, even after a panic.
struct Running<'a>(&'a Pending, u64);

impl Pending {
    /// Runs an operation that may wait for the disk.
    pub(super) fn run<T>(&self, operation: impl FnOnce() -> T) -> T {
        let mut operations = lock(&self.0);
        operations.begun += 1;
        let running = Running(self, operations.begun);
        operations.running.push(running.1);
        drop(operations);
        operation()
    }

    /// The number of the operation that has run longest.
    pub(super) fn oldest(&self) -> Option<u64> {
        lock(&self.0).running.first().copied()
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).running.retain(|number| *number != self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::Pending;

    #[test]
    fn an_operation_stays_the_oldest_while_others_come_and_go() {
        let pending = Pending::default();
        let first = pending.run(|| {
            let first = pending.oldest();
            assert_eq!(pending.run(|| pending.oldest()), first);
            assert_eq!(pending.oldest(), first);
            first
        });
        assert!(first.is_some() && pending.oldest().is_none());
        assert!(pending.run(|| pending.oldest()) > first);
    }
}
