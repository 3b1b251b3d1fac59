//! Waits for a server without waiting for ever: a short request has a deadline; a long one may take as long as the
//! server still answers others.

use std::io::{self, BufReader, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_protocol::{Request, VERSION};

use crate::codec::WORD;
use crate::transport::{Connector, Stream};

/// How long a connection may be silent before the server is asked on another one.
pub const SILENCE: Duration = if cfg!(test) { Duration::from_millis(20) } else { Duration::from_secs(10) };

/// How long connecting and a short answer may take.
pub const SHORT: Duration = Duration::from_secs(5);

/// How long to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    Until(Instant),
    /// As long as the server answers on other connections.
    WhileAlive,
}

/// A stream whose reads and writes wait as its patience says.
pub struct WaitingStream {
    /// With a buffer, so that a short answer takes one read.
    stream: BufReader<Box<dyn Stream>>,
    connector: Arc<dyn Connector>,
    address: String,
    pub patience: Patience,
    /// What the stream was told last.
    timeout: Option<Duration>,
}

impl WaitingStream {
    pub fn connect(connector: &Arc<dyn Connector>, address: &str, deadline: Instant) -> io::Result<Self> {
        let left = left(deadline)?.min(SHORT + connector.queue_time());
        let stream = BufReader::new(connector.connect(address, left)?);
        let (connector, address) = (Arc::clone(connector), address.to_owned());
        Ok(Self { stream, connector, address, patience: Patience::Until(deadline), timeout: None })
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// What the user does to get TLS, if this is without.
    pub fn to_secure(&self) -> Option<&str> {
        self.connector.to_secure()
    }

    /// See [`Stream::set_deferred`].
    pub fn set_deferred(&mut self, deferred: bool) {
        self.stream.get_mut().set_deferred(deferred);
    }

    /// Runs `step`, a read or a write, until it is done or the patience is at its end.
    fn patiently(
        &mut self,
        mut step: impl FnMut(&mut BufReader<Box<dyn Stream>>) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut interrupted_at = None;
        loop {
            let timeout = match self.patience {
                Patience::Until(deadline) => left(deadline)?,
                Patience::WhileAlive => SILENCE,
            };
            if self.timeout != Some(timeout) {
                self.stream.get_mut().set_timeout(timeout)?;
                self.timeout = Some(timeout);
            }
            match step(&mut self.stream) {
                // The timeout begins anew after each signal, and a program may get them all the time.
                Err(error)
                    if error.kind() == ErrorKind::Interrupted
                        && interrupted_at.get_or_insert_with(Instant::now).elapsed() < SILENCE => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Interrupted | ErrorKind::WouldBlock | ErrorKind::TimedOut
                    ) =>
                {
                    interrupted_at = None;
                    if self.patience == Patience::WhileAlive {
                        self.check_alive()?;
                    }
                }
                done => return done,
            }
        }
    }

    /// Asks the server something short on a connection of its own.
    pub fn check_alive(&self) -> io::Result<()> {
        let deadline = Instant::now() + SHORT + self.connector.queue_time();
        let ask = || -> io::Result<()> {
            let mut other = Self::connect(&self.connector, &self.address, deadline)?;
            let request = Request::Leader.encode().unwrap_or_default();
            io::Write::write_all(&mut other, &VERSION.to_le_bytes())?;
            io::Write::write_all(&mut other, &request)?;
            io::Read::read_exact(&mut other, &mut [0; WORD])
        };
        ask().map_err(|error| {
            io::Error::new(error.kind(), format!("the server does not answer any more ({error})"))
        })
    }
}

/// The time left until the deadline.
pub fn left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::Error::new(ErrorKind::TimedOut, "no answer in time")) } else { Ok(left) }
}

impl io::Read for WaitingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.patiently(|stream| stream.read(buffer))
    }
}

impl io::Write for WaitingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.patiently(|stream| stream.get_mut().write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.patiently(|stream| stream.get_mut().flush().map(|()| 0)).map(drop)
    }
}

#[cfg(test)]
pub mod tests {
    use std::io::{Read, Write};
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// A server that stands still, seen by a program that gets a signal each millisecond. It takes one connection.
    #[derive(Default)]
    pub struct Frozen {
        is_taken: AtomicBool,
        reads: u32,
    }

    impl Read for Frozen {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            self.reads += 1;
            assert!(self.reads < 1000, "the wait does not end");
            std::thread::park_timeout(Duration::from_millis(1));
            Err(ErrorKind::Interrupted.into())
        }
    }

    impl Write for Frozen {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Stream for Frozen {
        fn set_timeout(&mut self, _: Duration) -> io::Result<()> {
            Ok(())
        }
    }

    impl Connector for Frozen {
        fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
            if self.is_taken.swap(true, Ordering::Relaxed) {
                return Err(ErrorKind::TimedOut.into());
            }
            Ok(Box::<Self>::default())
        }
    }

    #[test]
    fn signals_do_not_hide_a_server_that_stands_still() {
        let connector: Arc<dyn Connector> = Arc::<Frozen>::default();
        let mut stream = WaitingStream::connect(&connector, "a", Instant::now() + SHORT).unwrap();
        stream.patience = Patience::WhileAlive;
        let error = stream.read(&mut [0]).unwrap_err().to_string();
        assert!(error.starts_with("the server does not answer any more"), "{error}");
    }
}
