//! Waits for servers that are slow, frozen or replaced.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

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
    let mut stream = WaitingStream::connect(&connector, "a", Instant::now() + SHORT_TIMEOUT).unwrap();
    stream.wait_limit = WaitLimit::WhileAlive;
    let error = stream.read(&mut [0]).unwrap_err().to_string();
    assert!(error.starts_with("the server does not answer any more"), "{error}");
}

/// Times out so many times, and then has these bytes.
pub struct Slow(pub u32, pub io::Cursor<Vec<u8>>);

impl Read for Slow {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(left) = self.0.checked_sub(1) else { return self.1.read(buffer) };
        self.0 = left;
        Err(ErrorKind::WouldBlock.into())
    }
}

impl Write for Slow {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Stream for Slow {
    fn set_timeout(&mut self, _: Duration) -> io::Result<()> {
        Ok(())
    }
}

/// A local member that names `leader`, and the server `a`, whose first connection is slow.
struct Members {
    leader: u8,
    timeouts: u32,
    is_alive: bool,
    is_taken: AtomicBool,
}

impl Connector for Members {
    fn connect(&self, address: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        let timeouts = match address {
            "a" if !self.is_taken.swap(true, Ordering::Relaxed) => self.timeouts,
            "a" if !self.is_alive => return Err(ErrorKind::TimedOut.into()),
            _ => 0,
        };
        let server = [2 | 1 << 32, 1, self.leader.into()].map(u64::to_le_bytes).concat();
        Ok(Box::new(Slow(timeouts, io::Cursor::new(server))))
    }

    fn local_member(&self) -> Option<&str> {
        Some("local")
    }
}

fn read_beside(leader: u8, timeouts: u32, is_alive: bool) -> io::Result<usize> {
    let connector: Arc<dyn Connector> =
        Arc::new(Members { leader, timeouts, is_alive, is_taken: false.into() });
    let mut stream = WaitingStream::connect(&connector, "a", Instant::now() + SHORT_TIMEOUT).unwrap();
    stream.wait_limit = WaitLimit::WhileAlive;
    stream.read(&mut [0])
}

#[test]
fn a_silent_server_is_given_up_early_only_if_another_one_leads() {
    let error = read_beside(b'b', 1, false).unwrap_err().to_string();
    assert!(error.starts_with("\"b\" leads, and the server does not answer"), "{error}");
    for same_or_none in [b'a', 0] {
        assert_eq!(read_beside(same_or_none, 1, false).unwrap(), 1);
        read_beside(same_or_none, LEADER_CHECKS, false).unwrap_err();
    }
}

#[test]
fn a_slow_server_that_answers_others_is_awaited_whoever_leads() {
    for leader in [b'a', b'b', 0] {
        assert_eq!(read_beside(leader, 3 * LEADER_CHECKS, true).unwrap(), 1);
    }
}

/// Is too busy for its second and third dial.
#[derive(Default)]
struct Crowded(AtomicU32);

impl Connector for Crowded {
    fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        match self.0.fetch_add(1, Ordering::Relaxed) {
            1 | 2 => Err(ErrorKind::ResourceBusy.into()),
            _ => Ok(Box::new(Slow(0, io::Cursor::new(vec![0; WORD])))),
        }
    }
}

#[test]
fn a_busy_connector_does_not_mean_that_the_server_is_lost() {
    let connector: Arc<dyn Connector> = Arc::<Crowded>::default();
    WaitingStream::connect(&connector, "a", Instant::now() + SHORT_TIMEOUT).unwrap().check_alive().unwrap();
}
