//! Bounds every wait for a server. A short request has a deadline. A long one may wait for as long as the server still
//! responds on other connections.

use std::io::{self, BufReader, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_formats::protocol::{Request, VERSION};
use dqlite_os::dial::timed_out;

use crate::codec::WORD;
use crate::connection::Connection;
use crate::transport::{Connector, Stream};

/// How long a connection may be silent before a second connection checks that the server is alive.
pub const LIVENESS_INTERVAL: Duration =
    if cfg!(test) { Duration::from_millis(20) } else { Duration::from_secs(10) };

/// How long connecting and a short answer may take.
pub const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the local member is asked for its leader during [`LIVENESS_INTERVAL`].
const LEADER_CHECKS: u32 = 20;

/// Replaces [`SHORT_TIMEOUT`] for the local member, and for a server that it no longer follows.
const LOCAL_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before retrying a dial that the connector was too busy to start.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// How long to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitLimit {
    Until(Instant),
    /// As long as the server answers on other connections.
    WhileAlive,
}

/// A stream whose reads and writes wait according to its [`WaitLimit`].
pub struct WaitingStream {
    /// With a buffer, so that a short answer takes one read.
    stream: BufReader<Box<dyn Stream>>,
    connector: Arc<dyn Connector>,
    address: String,
    pub wait_limit: WaitLimit,
    /// The timeout that was last set on the stream.
    timeout: Option<Duration>,
}

impl WaitingStream {
    pub fn connect(connector: &Arc<dyn Connector>, address: &str, deadline: Instant) -> io::Result<Self> {
        let left = left(deadline)?.min(SHORT_TIMEOUT + connector.queue_time());
        Ok(Self::new(connector.connect(address, left)?, connector, address, deadline))
    }

    pub fn new(
        stream: Box<dyn Stream>,
        connector: &Arc<dyn Connector>,
        address: &str,
        deadline: Instant,
    ) -> Self {
        let stream = BufReader::new(stream);
        let connector = Arc::clone(connector);
        let address = address.to_owned();
        Self { stream, connector, address, wait_limit: WaitLimit::Until(deadline), timeout: None }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// See [`Connector::to_secure`].
    pub fn to_secure(&self) -> Option<&str> {
        self.connector.to_secure()
    }

    /// See [`Stream::set_deferred`].
    pub fn set_deferred(&mut self, deferred: bool) {
        self.stream.get_mut().set_deferred(deferred);
    }

    /// Retries `step`, a read or a write, until it completes or the wait limit is reached.
    fn retry_within_limit(
        &mut self,
        mut step: impl FnMut(&mut BufReader<Box<dyn Stream>>) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let pause = if self.connector.local_member().is_some() {
            LIVENESS_INTERVAL / LEADER_CHECKS
        } else {
            LIVENESS_INTERVAL
        };
        let mut interrupted_at = None;
        let mut silence = Duration::ZERO;
        loop {
            let timeout = match self.wait_limit {
                WaitLimit::Until(deadline) => left(deadline)?,
                WaitLimit::WhileAlive => pause,
            };
            if self.timeout != Some(timeout) {
                self.stream.get_mut().set_timeout(timeout)?;
                self.timeout = Some(timeout);
            }
            match step(&mut self.stream) {
                // Each signal restarts the socket's timeout, so measure the time here in case signals keep arriving.
                Err(error)
                    if error.kind() == ErrorKind::Interrupted
                        && interrupted_at.get_or_insert_with(Instant::now).elapsed() < pause => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Interrupted | ErrorKind::WouldBlock | ErrorKind::TimedOut
                    ) =>
                {
                    interrupted_at = None;
                    if self.wait_limit == WaitLimit::WhileAlive {
                        silence = self.check_silent_server(silence + pause)?;
                    }
                }
                done => return done,
            }
        }
    }

    /// Fails if the server is lost. Otherwise returns for how long it has been silent, checks included.
    fn check_silent_server(&self, silence: Duration) -> io::Result<Duration> {
        if silence >= LIVENESS_INTERVAL {
            return self.check_alive().map(|()| Duration::ZERO);
        }
        let begun = Instant::now();
        // The local member may be the one that is out of date, so the server is still asked.
        if let Some(leader) = self.local_leader().filter(|leader| *leader != self.address) {
            let replaced =
                |error: io::Error| io::Error::new(error.kind(), format!("{leader:?} leads, and {error}"));
            self.check_alive_within(LOCAL_CHECK_TIMEOUT).map_err(replaced)?;
        }
        Ok(silence + begun.elapsed())
    }

    /// The leader that the local member names.
    fn local_leader(&self) -> Option<String> {
        let member = self.connector.local_member()?;
        let mut member =
            Connection::connect(&self.connector, member, Instant::now() + LOCAL_CHECK_TIMEOUT).ok()?;
        member.leader().ok()?.map(|(_, address)| address)
    }

    /// Checks that the server is alive, by sending a short request on a new connection.
    pub fn check_alive(&self) -> io::Result<()> {
        self.check_alive_within(SHORT_TIMEOUT)
    }

    fn check_alive_within(&self, limit: Duration) -> io::Result<()> {
        let deadline = Instant::now() + limit + self.connector.queue_time();
        let ask = || -> io::Result<()> {
            let mut other = Self::connect(&self.connector, &self.address, deadline)?;
            let request = Request::Leader.encode().unwrap_or_default();
            io::Write::write_all(&mut other, &VERSION.to_le_bytes())?;
            io::Write::write_all(&mut other, &request)?;
            io::Read::read_exact(&mut other, &mut [0; WORD])
        };
        let mut asked = ask();
        // Connections that began waiting together also check together, which can make the connector busy.
        while asked.as_ref().is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
            && Instant::now() + BUSY_PAUSE < deadline
        {
            crate::pause(BUSY_PAUSE);
            asked = ask();
        }
        asked.map_err(|error| {
            io::Error::new(error.kind(), format!("the server does not answer any more ({error})"))
        })
    }
}

/// The time left until the deadline.
pub fn left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(timed_out()) } else { Ok(left) }
}

impl io::Read for WaitingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry_within_limit(|stream| stream.read(buffer))
    }
}

impl io::Write for WaitingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.retry_within_limit(|stream| stream.get_mut().write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.retry_within_limit(|stream| stream.get_mut().flush().map(|()| 0)).map(drop)
    }
}

#[cfg(test)]
pub mod tests;
