//! Socket timeouts in a process that receives signals.

use std::os::unix::net::UnixStream;
use std::time::Instant;

use rustix::io::{Errno, Result};
use rustix::net::sockopt::{Timeout, socket_timeout};

/// Repeats a blocking call that signals interrupt. Each repetition restarts the socket's timeout, so under a profiler or
/// an interval timer it would never expire. This fails as that timeout does, once the interruptions have lasted as long.
///
/// The time counts from the first one. A process that was stopped is interrupted too, and its answer may be waiting.
pub(super) fn retry_within_timeout<T>(
    socket: &UnixStream,
    direction: Timeout,
    mut call: impl FnMut() -> Result<T>,
) -> Result<T> {
    let mut interrupted_at = None;
    loop {
        match call() {
            Err(Errno::INTR) => {}
            done => return done,
        }
        let waited = interrupted_at.get_or_insert_with(Instant::now).elapsed();
        if socket_timeout(socket, direction)?.is_some_and(|timeout| waited >= timeout) {
            return Err(Errno::AGAIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn endless_signals_end_only_a_call_that_has_a_timeout() {
        let (socket, _other) = UnixStream::pair().unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
        let results = [Timeout::Recv, Timeout::Send].map(|direction| {
            let mut signals = 0..100;
            retry_within_timeout(&socket, direction, || {
                std::thread::park_timeout(Duration::from_millis(1));
                signals.next().map_or(Ok(()), |_| Err(Errno::INTR))
            })
        });
        assert_eq!(results, [Err(Errno::AGAIN), Ok(())]);
    }
}
