//! Reads the follow records of one connection. A call may time out in the middle of a record, and the next call resumes
//! there.

use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use dqlite_formats::protocol::follow::{BODY_BYTES_MAX, HEARTBEAT_MS, Record, Subscription, TYPE};
use dqlite_formats::protocol::{HEADER_BYTES, Header, Part, response};

use crate::{Connection, Error};

/// A server is considered failed if it sends nothing for this long while the client is waiting.
const SILENCE_MAX: Duration = Duration::from_millis(4 * HEARTBEAT_MS);

/// The minimum read timeout, so that a call whose deadline has passed still gets the bytes that have arrived.
const WAIT_MIN: Duration = Duration::from_micros(200);

/// Holds the longest record, and takes many short ones in one read.
const BUFFER_BYTES: usize = 2 * (HEADER_BYTES + BODY_BYTES_MAX);

/// A connection whose request FOLLOW was accepted.
pub(super) struct RecordStream {
    connection: Connection,
    buffer: Vec<u8>,
    /// The bytes of the buffer that were received and not consumed.
    start: usize,
    end: usize,
    heard_at: Instant,
}

impl RecordStream {
    /// Sends the request, and waits for the first record or the refusal.
    pub(super) fn open(mut connection: Connection, subscription: &Subscription) -> Result<Self, Error> {
        let heard_at = Instant::now();
        connection.set_deadline(heard_at + SILENCE_MAX);
        connection.send_bytes(&subscription.encode())?;
        let mut stream = Self { connection, buffer: vec![0; BUFFER_BYTES], start: 0, end: 0, heard_at };
        while stream.wait_for_record(heard_at + SILENCE_MAX)?.is_none() {}
        Ok(stream)
    }

    pub(super) fn address(&self) -> &str {
        self.connection.address()
    }

    pub(super) fn malformed(&self, text: String) -> Error {
        self.connection.malformed(text)
    }

    /// `None` if no record is complete by the deadline.
    pub(super) fn next_record(&mut self, deadline: Instant) -> Result<Option<Record<'_>>, Error> {
        let Some(length) = self.wait_for_record(deadline)? else { return Ok(None) };
        let start = self.start + HEADER_BYTES;
        self.start = start + length;
        let body = self.buffer.part(start..self.start);
        Record::decode(body).map(Some).map_err(|error| self.malformed(error.0.to_owned()))
    }

    /// The length of the next record's body, once the buffer has all of it.
    fn wait_for_record(&mut self, deadline: Instant) -> Result<Option<usize>, Error> {
        loop {
            if let Some(length) = self.buffered_record()? {
                return Ok(Some(length));
            }
            if !self.receive(deadline)? {
                return Ok(None);
            }
        }
    }

    fn buffered_record(&self) -> Result<Option<usize>, Error> {
        let received = self.buffer.part(self.start..self.end);
        let Some((header, rest)) = received.split_first_chunk() else { return Ok(None) };
        let header = Header::decode(*header);
        let length = usize::try_from(header.body_bytes()).unwrap_or(usize::MAX);
        if length > BODY_BYTES_MAX {
            return Err(self.malformed(format!("at most {BODY_BYTES_MAX} bytes, found {length}")));
        }
        let Some(body) = rest.get(..length) else { return Ok(None) };
        match (header.kind, body.split_first_chunk()) {
            (TYPE, _) => Ok(Some(length)),
            (response::FAILURE, Some((code, text))) => {
                let text = String::from_utf8_lossy(text.split(|byte| *byte == 0).next().unwrap_or_default());
                Err(Error::Refused { code: u64::from_le_bytes(*code), text: text.into_owned() })
            }
            (kind, _) => Err(self.malformed(format!("type {TYPE}, found {kind}"))),
        }
    }

    /// Reads more bytes; `false` if none came by the deadline.
    fn receive(&mut self, deadline: Instant) -> Result<bool, Error> {
        if self.start == self.end || self.start >= BUFFER_BYTES / 2 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let begun = Instant::now();
        let given_up_at = self.heard_at + SILENCE_MAX;
        // If the caller has not read for a while, give the server time to refill the socket.
        let given_up_at = given_up_at.max(begun + Duration::from_millis(HEARTBEAT_MS));
        self.connection.set_deadline(deadline.min(given_up_at).max(begun + WAIT_MIN));
        match self.connection.stream().read(self.buffer.part_mut(self.end..)) {
            Ok(0) => Err(self.connection.closed()),
            Ok(count) => {
                self.end += count;
                self.heard_at = Instant::now();
                Ok(true)
            }
            Err(error) if error.kind() != ErrorKind::TimedOut => Err(self.connection.io(error)),
            Err(_) if self.heard_at.elapsed() < SILENCE_MAX => Ok(false),
            Err(_) => Err(self.connection.io(io::Error::new(ErrorKind::TimedOut, "no heartbeat in time"))),
        }
    }
}
