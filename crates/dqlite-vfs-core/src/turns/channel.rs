//! Frames on a blocking Unix socket. A frame has a 32-bit word count and a 32-bit byte count, followed by the
//! 64-bit words and then the bytes. All numbers are little-endian.
//!
//! Unlike the channel of local reads, this one can be used again after a timeout, and a drop does not shut it down.

use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use dqlite_os::platform;

use crate::pages::change_log;

const HEADER_BYTES: usize = 8;

/// Release 8 accepts 1,024 words. Only a list of changed pages needs more, and that release gets none.
const WORDS_MAX: usize = 1024 + change_log::NUMBERS_MAX;

/// Limit for the bytes of a frame, and so for the pages of one call or answer.
pub const BYTES_MAX: usize = 256 << 10;

/// Enough to receive most frames with one system call.
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Frame {
    pub words: Vec<u64>,
    pub bytes: Vec<u8>,
}

impl Frame {
    pub fn append_to(&self, out: &mut Vec<u8>) {
        let counts = (self.bytes.len() as u64) << 32 | self.words.len() as u64;
        out.reserve(HEADER_BYTES + 8 * self.words.len() + self.bytes.len());
        out.extend([counts].iter().chain(&self.words).flat_map(|word| word.to_le_bytes()));
        out.extend_from_slice(&self.bytes);
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append_to(&mut bytes);
        bytes
    }
}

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
            let (n_words, n_bytes) = counts(received)?;
            let length = HEADER_BYTES + 8 * n_words + n_bytes;
            if let Some(body) = received.get(HEADER_BYTES..length) {
                let (words, bytes) = body.split_at(8 * n_words);
                let words = words.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
                let frame = Frame { words, bytes: bytes.to_vec() };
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

/// The numbers of words and of bytes in the frame that has begun. Both are 0 while its header is incomplete.
fn counts(received: &[u8]) -> io::Result<(usize, usize)> {
    let ([words, bytes, ..], _) = received.as_chunks() else { return Ok((0, 0)) };
    match [words, bytes].map(|count| u32::from_le_bytes(*count) as usize) {
        [n_words @ ..=WORDS_MAX, n_bytes @ ..=BYTES_MAX] => Ok((n_words, n_bytes)),
        _ => Err(ErrorKind::InvalidData.into()),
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
