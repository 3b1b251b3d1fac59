//! The calls and answers of local reads, as [frames](frame) on a blocking Unix socket.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::{Errno, retry_on_intr};
use rustix::net::sockopt::Timeout;
use rustix::net::{RecvFlags, recv};

use super::message::{ReplicaAnswer, ReplicaCall};
use crate::access::frame::{self, Counts, Frame, HEADER_BYTES};
use crate::access::interrupts::retry_within_timeout;
use crate::platform;

const FRAME_MAX: Counts = Counts { words: 8192, bytes: 2 << 20 };

/// One end of a connection. After an error it is of no further use.
pub struct ReplicaChannel {
    socket: BufReader<SharedStream>,
    queued: Vec<u8>,
    /// The lane that each flush selects before its calls.
    lane: Option<usize>,
}

impl ReplicaChannel {
    /// The node's end. It sends the files of the shared memory.
    pub fn accept(socket: Arc<UnixStream>, files: [&File; 2]) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        for file in files {
            retry_on_intr(|| platform::send_descriptor(socket.as_fd(), 0, file.as_fd()))?;
        }
        Ok(Self::on(socket, None))
    }

    /// The reader's end, and the files of the shared memory.
    pub fn connect(socket: UnixStream) -> io::Result<(Self, [File; 2])> {
        let receive = || -> io::Result<File> {
            let (_, file) = retry_within_timeout(&socket, Timeout::Recv, || {
                platform::receive_descriptor(socket.as_fd())
            })?;
            Ok(file.ok_or(ErrorKind::UnexpectedEof)?.into())
        };
        let files = [receive()?, receive()?];
        Ok((Self::on(Arc::new(socket), None), files))
    }

    fn on(socket: Arc<UnixStream>, lane: Option<usize>) -> Self {
        Self { socket: BufReader::new(SharedStream(socket)), queued: Vec::new(), lane }
    }

    /// Another channel on the reader's socket. Only one of them may be used at a time, and dropping one ends all.
    pub fn share(&self) -> Self {
        Self::on(Arc::clone(&self.socket.get_ref().0), None)
    }

    pub fn with_lane(self, lane: usize) -> Self {
        Self { lane: Some(lane), ..self }
    }

    pub fn socket(&self) -> &UnixStream {
        &self.socket.get_ref().0
    }

    /// Whether the other end is open, and has sent nothing.
    pub fn is_idle(&self) -> bool {
        recv(self.socket(), &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) == Err(Errno::AGAIN)
    }

    /// Returns whether a frame, or the end, arrives within `limit`. Later reads have no timeout.
    pub fn wait_for_input(&self, limit: Duration) -> io::Result<bool> {
        if !self.socket.buffer().is_empty() {
            return Ok(true);
        }
        self.socket().set_read_timeout(Some(limit))?;
        let peeked = retry_within_timeout(self.socket(), Timeout::Recv, || {
            recv(self.socket(), &mut [0; 1], RecvFlags::PEEK)
        });
        self.socket().set_read_timeout(None).map(|()| peeked != Err(Errno::AGAIN))
    }

    /// Queues the call for the next [`Self::flush`].
    pub fn queue(&mut self, call: &ReplicaCall) {
        if let Some(lane) = self.lane
            && self.queued.is_empty()
        {
            frame::append(&ReplicaCall::Lane(lane).encode().0, &[], &mut self.queued);
        }
        let (words, bytes) = call.encode();
        frame::append(&words, bytes, &mut self.queued);
    }

    pub fn flush(&mut self) -> io::Result<()> {
        let queued = std::mem::take(&mut self.queued);
        let mut rest = queued.as_slice();
        while !rest.is_empty() {
            let count = retry_within_timeout(self.socket(), Timeout::Send, || {
                platform::send(self.socket().as_fd(), rest)
            })?;
            rest = rest.get(count..).unwrap_or_default();
        }
        Ok(())
    }

    /// Returns the node's time when it answered, and the answer.
    pub fn call(&mut self, call: &ReplicaCall) -> io::Result<(u64, ReplicaAnswer)> {
        self.queue(call);
        self.flush()?;
        let Frame { mut words, bytes } = self.read_frame()?;
        words.pop().zip(ReplicaAnswer::decode(&words, bytes)).ok_or(ErrorKind::InvalidData.into())
    }

    pub fn next_call(&mut self) -> io::Result<ReplicaCall> {
        let Frame { words, bytes } = self.read_frame()?;
        ReplicaCall::decode(&words, bytes).ok_or(ErrorKind::InvalidData.into())
    }

    pub fn answer(&mut self, answer: &ReplicaAnswer, now: u64) -> io::Result<()> {
        let (mut words, bytes) = answer.encode();
        words.push(now);
        frame::append(&words, bytes, &mut self.queued);
        self.flush()
    }

    fn read_frame(&mut self) -> io::Result<Frame> {
        let mut header = [0; HEADER_BYTES];
        self.socket.read_exact(&mut header)?;
        Frame::read_body(Counts::decode(header, FRAME_MAX)?, &mut self.socket)
    }
}

/// Another thread may shut it down. So does a drop, since a forked child may have a copy.
struct SharedStream(Arc<UnixStream>);

impl Read for SharedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let receive = || recv(&*self.0, &mut *buffer, RecvFlags::empty());
        Ok(retry_within_timeout(&self.0, Timeout::Recv, receive)?.0)
    }
}

impl Drop for SharedStream {
    fn drop(&mut self) {
        let _it_may_have_ended = self.0.shutdown(std::net::Shutdown::Both);
    }
}
