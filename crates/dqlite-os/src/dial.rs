//! A dial that can outlast one wait for it. On a slow machine, beginning it again would repeat its work for ever.

use std::io;
use std::time::Duration;

/// Waits again, for at most the given time. Dropping it ends the dial.
pub type PendingDial<T> = Box<dyn FnOnce(Duration) -> io::Result<Dialed<T>> + Send>;

/// A dial that has not failed.
pub enum Dialed<T> {
    Connected(T),
    Pending(PendingDial<T>),
}

impl<T: 'static> Dialed<T> {
    /// Converts the connection, once there is one.
    pub fn and_then<U: 'static>(self, convert: fn(T) -> io::Result<U>) -> io::Result<Dialed<U>> {
        Ok(match self {
            Self::Connected(connection) => Dialed::Connected(convert(connection)?),
            Self::Pending(wait) => Dialed::Pending(Box::new(move |timeout| wait(timeout)?.and_then(convert))),
        })
    }

    /// The connection, for a caller that waits no longer.
    pub fn or_timeout(self) -> io::Result<T> {
        match self {
            Self::Connected(connection) => Ok(connection),
            Self::Pending(_) => Err(timed_out()),
        }
    }
}

pub fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer in time")
}
