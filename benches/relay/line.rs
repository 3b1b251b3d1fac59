//! One direction of a connection: the bytes that are on their way.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use rustix::net::sockopt::set_tcp_quickack;

/// With so many bytes on their way the source is not read, which holds the sender back. At a round trip of
/// 10 ms that allows 1.6 GB/s.
const ON_THE_WAY_BYTES_MAX: usize = 8 << 20;

/// The same for the number of reads, each of which costs memory beyond its bytes.
const ON_THE_WAY_PIECES_MAX: usize = 1 << 16;

/// What one read gave; no bytes stand for the end of the stream.
struct Piece {
    due: Instant,
    bytes: Vec<u8>,
    written: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Socket {
    Ready,
    /// It would block; the poll tells when that is over.
    Blocked,
    Ended,
}

/// A delay line from one socket to another.
pub struct Line {
    source: Socket,
    sink: Socket,
    pieces: VecDeque<Piece>,
    bytes: usize,
}

impl Line {
    pub fn new() -> Self {
        Self { source: Socket::Ready, sink: Socket::Ready, pieces: VecDeque::new(), bytes: 0 }
    }

    /// The poll has reported one of the two sockets.
    pub fn handle_ready(&mut self) {
        for socket in [&mut self.source, &mut self.sink] {
            if *socket == Socket::Blocked {
                *socket = Socket::Ready;
            }
        }
    }

    /// Whether the end of the stream went on, or the sink takes nothing any more.
    pub fn is_over(&self) -> bool {
        self.sink == Socket::Ended
    }

    /// When there is something to write, unless the line waits for its sink.
    pub fn due(&self) -> Option<Instant> {
        if self.sink == Socket::Ready { self.pieces.front().map(|piece| piece.due) } else { None }
    }

    /// Writes what is due, and reads what came. Writing is first: it may make the room for reading.
    pub fn pump(&mut self, source: &TcpStream, sink: &TcpStream, buffer: &mut [u8], delay: Duration) {
        self.write(sink);
        self.read(source, buffer, delay);
    }

    fn write(&mut self, mut sink: &TcpStream) {
        while self.sink == Socket::Ready
            && let Some(piece) = self.pieces.front_mut().filter(|piece| piece.due <= Instant::now())
        {
            if piece.bytes.is_empty() {
                // It fails where the other end has gone already.
                let _ = sink.shutdown(Shutdown::Write);
                self.sink = Socket::Ended;
                return;
            }
            match sink.write(piece.bytes.get(piece.written..).unwrap_or_default()) {
                Ok(count) => piece.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.sink = Socket::Blocked,
                Err(_) => self.sink = Socket::Ended,
            }
            if piece.written == piece.bytes.len() {
                self.bytes -= piece.written;
                self.pieces.pop_front();
            }
        }
    }

    fn read(&mut self, mut source: &TcpStream, buffer: &mut [u8], delay: Duration) {
        while self.source == Socket::Ready
            && self.bytes < ON_THE_WAY_BYTES_MAX
            && self.pieces.len() < ON_THE_WAY_PIECES_MAX
        {
            let due = Instant::now() + delay;
            let count = match source.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.source = Socket::Blocked;
                    return;
                }
                // A broken connection is passed on as one that ended.
                result => result.unwrap_or(0),
            };
            if count == 0 {
                self.source = Socket::Ended;
            } else {
                // At once, so that a sender with Nagle's algorithm (the C library) is not held back by the
                // relay. The kernel forgets the option. If it fails, the next read tells why.
                let _ = set_tcp_quickack(source, true);
            }
            self.bytes += count;
            self.pieces.push_back(Piece {
                due,
                bytes: buffer.get(..count).unwrap_or_default().to_vec(),
                written: 0,
            });
        }
    }
}
