//! Early refusals: a server may respond before it has read a request's body, and close the connection (RFC 9112,
//! section 9.5). ureq would report only the failed write, although the response has arrived.
//!
//! `Expect: 100-continue` is not used, since it costs each upload a round trip, and some proxies mishandle it.

use std::time::Duration;

use ureq::Error;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};

/// The wait for a response after a failed write. An early one has already arrived, so this only bounds the read.
const RESPONSE_WAIT: Duration = Duration::from_millis(100);

/// A status line up to the first digit of the status.
const STATUS_BYTES: usize = "HTTP/1.1 4".len();

/// Makes connections that look for a refusal when a write fails.
#[derive(Debug)]
pub struct EarlyRefusals;

impl<In: Transport> Connector<In> for EarlyRefusals {
    type Out = Refusable<In>;

    fn connect(&self, _: &ConnectionDetails<'_>, chained: Option<In>) -> Result<Option<Self::Out>, Error> {
        Ok(chained.map(|inner| Refusable { inner, state: State::Usable }))
    }
}

#[derive(Debug)]
pub struct Refusable<T> {
    inner: T,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Usable,
    /// The input buffer has the beginning of a refusal. The rest of the request is discarded.
    Refused,
    /// ureq has been told of that input.
    Reported,
}

impl<T: Transport> Refusable<T> {
    /// Whether a response with a status of 300 or more has arrived. A success cannot hold for half a request.
    fn has_refusal(&mut self, timeout: NextTimeout) -> bool {
        let timeout = NextTimeout { per_read: Some(RESPONSE_WAIT.into()), ..timeout };
        while self.inner.buffers().input().len() < STATUS_BYTES {
            if !self.inner.await_input(timeout).unwrap_or(false) {
                return false;
            }
        }
        matches!(self.inner.buffers().input().strip_prefix(b"HTTP/1."), Some([_, b' ', b'3'..=b'5', ..]))
    }
}

impl<T: Transport> Transport for Refusable<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        if self.state == State::Usable
            && let Err(error) = self.inner.transmit_output(amount, timeout)
        {
            if !self.has_refusal(timeout) {
                return Err(error);
            }
            self.state = State::Refused;
        }
        Ok(())
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        if self.state == State::Refused {
            self.state = State::Reported;
            return Ok(true);
        }
        self.inner.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        self.state == State::Usable && self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    use ureq::unversioned::resolver::DefaultResolver;
    use ureq::unversioned::transport::{Connector, TcpConnector};
    use ureq::{Agent, Error};

    use super::EarlyRefusals;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn a_refusal_is_read_if_the_server_neither_reads_nor_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let config = Agent::config_builder().proxy(None).timeout_per_write(Some(Duration::from_secs(1)));
        let connector = ().chain(TcpConnector::default()).chain(EarlyRefusals);
        let agent = Agent::with_parts(config.build(), connector, DefaultResolver::default());
        let client = std::thread::spawn(move || agent.put(url).send(&vec![0; 32 << 20]).map(drop));
        let (mut socket, _) = listener.accept().unwrap();
        socket.read_exact(&mut [0]).unwrap();
        socket.write_all(b"HTTP/1.1 412 X\r\nContent-Length: 0\r\n\r\n").unwrap();
        let outcome = client.join().unwrap();
        assert!(matches!(outcome, Err(Error::StatusCode(412))), "{outcome:?}");
    }
}
