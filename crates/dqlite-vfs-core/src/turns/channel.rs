//! The frames of turns on a blocking Unix socket.
//!
//! Unlike the channel of local reads, this one can be used again after a timeout, and a drop does not shut it down.

use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use dqlite_os::access::frame::{Counts, Frame, HEADER_BYTES};
use dqlite_os::platform;

use crate::pages::change_log;

/// Only a list of changed pages needs more than 1,024 words.
const FRAME_MAX: Counts = Counts { words: 1024 + change_log::NUMBERS_MAX, bytes: BYTES_MAX };

/// Limit for the bytes of a frame, and so for the pages of one call or answer.
pub const BYTES_MAX: usize = 256 << 10;

/// Enough to receive most frames with one system call.
const BUFFER_BYTES: usize = 64 << 10;

/// The receiving side of a socket.
pub struct Receiver {
    socket: Arc<UnixStream>,
    buffer: Vec<u8>,
    filled: usize,
}

impl Receiver {
    pub fn new(socket: Arc<UnixStream>) -> Self {
        Self { socket, buffer: vec![0; BUFFER_BYTES], filled: 0 }
    }

    /// `None` after the socket's timeout, or a signal.
    pub fn receive(&mut self) -> io::Result<Option<Frame>> {
        loop {
            let received = self.buffer.get(..self.filled).unwrap_or_default();
            // Both counts are 0 while the header is incomplete.
            let counts = Counts::decode(received.first_chunk().copied().unwrap_or_default(), FRAME_MAX)?;
            let length = HEADER_BYTES + counts.body_bytes();
            if let Some(body) = received.get(HEADER_BYTES..length) {
                let frame = Frame::read_body(counts, body)?;
                self.buffer.copy_within(length..self.filled, 0);
                self.filled -= length;
                return Ok(Some(frame));
            }
            self.buffer.resize(self.buffer.len().max(length), 0);
            match (&*self.socket).read(self.buffer.get_mut(self.filled..).unwrap_or_default()) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.filled += count,
                Err(error) if is_retryable(&error) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Sends all bytes. After each socket timeout or signal, `keep_waiting` decides whether to retry.
pub fn send(socket: &UnixStream, mut bytes: &[u8], mut keep_waiting: impl FnMut() -> bool) -> io::Result<()> {
    while !bytes.is_empty() {
        match platform::send(socket.as_fd(), bytes).map_err(io::Error::from) {
            Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
            Err(error) if is_retryable(&error) && keep_waiting() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Sends a small frame, unless that would have to wait.
pub fn send_at_once(socket: &UnixStream, frame: &Frame) -> io::Result<()> {
    let bytes = frame.to_bytes();
    if platform::send_at_once(socket.as_fd(), &bytes)? == bytes.len() {
        return Ok(());
    }
    // After a partial frame, the stream is unusable.
    socket.shutdown(Shutdown::Write)?;
    Err(ErrorKind::WriteZero.into())
}

/// Whether the other process has closed the connection, or has ended.
pub fn is_disconnect(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

fn is_retryable(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}
