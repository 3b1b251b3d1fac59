//! Splits a client's byte stream into messages, however the bytes are chunked.

use std::fmt;

use crate::base::Backlog;

pub use dqlite_formats::protocol::frame::{Frame, HEADER_BYTES, Header, Schema, begin, finish, finish_head};

/// The reason why a stream of messages ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// A message without a body. No client sends one, and the C library stops reading forever when it gets one.
    Empty,
    /// A message longer than the limit.
    TooLong { found: u64, max: u64 },
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "message body: expected at least 1 word, found 0"),
            Self::TooLong { found, max } => write!(f, "message body: at most {max} bytes, found {found}"),
        }
    }
}

impl std::error::Error for FrameError {}

/// Cuts a byte stream into messages.
///
/// Memory grows with the bytes that arrive, never with an announced length. The result does not depend on how the
/// stream is divided among calls of [`FrameReader::feed`].
#[derive(Debug)]
pub struct FrameReader {
    backlog: Backlog,
    /// A message that was dropped for lack of memory. It precedes those in `backlog`.
    lost: Option<Lost>,
    /// Bytes fed since the beginning.
    fed: u64,
    body_bytes_max: u64,
}

#[derive(Clone, Copy, Debug)]
struct Lost {
    header: Header,
    /// The number of its bytes that have yet to arrive, and will be discarded.
    due: usize,
}

impl FrameReader {
    /// A reader that refuses bodies of more than `body_bytes_max` bytes.
    pub fn new(body_bytes_max: u64) -> Self {
        Self { backlog: Backlog::default(), lost: None, fed: 0, body_bytes_max }
    }

    /// Takes the next bytes of the stream.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.fed = self.fed.saturating_add(bytes.len() as u64);
        let mut rest = bytes;
        if let Some(lost) = &mut self.lost {
            let (dropped, behind) = rest.split_at(lost.due.min(rest.len()));
            lost.due -= dropped.len();
            rest = behind;
        }
        let announced = self.announced();
        if self.backlog.push(rest, announced.map_or(usize::MAX, |(_, end)| end)) {
            return;
        }
        match announced {
            Some((header, end)) if self.lost.is_none() => {
                self.lost = Some(Lost { header, due: end.saturating_sub(self.backlog.len()) });
                self.backlog = Backlog::default();
                self.fed = self.fed.saturating_sub(rest.len() as u64);
                self.feed(rest);
            }
            // The bytes cannot be dropped as part of a single message, so make the stream fail.
            _ => self.body_bytes_max = 0,
        }
    }

    /// The number of unread bytes.
    pub fn waiting(&self) -> usize {
        self.backlog.len()
    }

    /// The number of bytes fed since the beginning.
    pub fn fed(&self) -> u64 {
        self.fed
    }

    /// The protocol word at the start of the stream, once it has arrived.
    pub fn next_word(&mut self) -> Option<u64> {
        let word = self.backlog.take(8)?.first_chunk().copied()?;
        Some(u64::from_le_bytes(word))
    }

    /// The next message, once all of it has arrived.
    ///
    /// # Errors
    /// Fails as soon as an invalid header has arrived. Every later call returns the same error.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        if let Some(lost) = self.lost {
            if lost.due > 0 {
                return Ok(None);
            }
            self.lost = None;
            return Ok(Some(Frame { header: lost.header, body: &[] }));
        }
        let Some((header, end)) = self.complete()? else { return Ok(None) };
        let body = self.backlog.take(end).and_then(|message| message.get(HEADER_BYTES..));
        Ok(Some(Frame { header, body: body.unwrap_or_default() }))
    }

    /// Frees the memory of the last message, if it was large and nothing follows it.
    pub fn release(&mut self) {
        self.backlog.release();
    }

    /// The memory that is reserved for fed bytes.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.backlog.capacity()
    }

    /// If the next message is complete, returns its header and the stream offset of its end. Consumes nothing.
    pub fn peek(&self) -> Option<(Header, u64)> {
        if self.lost.is_some() {
            return None;
        }
        let Ok(Some((header, end))) = self.complete() else { return None };
        let behind = self.waiting().saturating_sub(end) as u64;
        Some((header, self.fed.saturating_sub(behind)))
    }

    /// Ends the reader and returns the unread bytes.
    pub fn into_rest(self) -> Vec<u8> {
        self.backlog.into_rest()
    }

    /// Header and length of the next message, header included, if it has arrived in whole.
    fn complete(&self) -> Result<Option<(Header, usize)>, FrameError> {
        let Some((header, end)) = self.announced() else { return Ok(None) };
        let found = header.body_bytes();
        if found == 0 {
            return Err(FrameError::Empty);
        }
        if found > self.body_bytes_max {
            return Err(FrameError::TooLong { found, max: self.body_bytes_max });
        }
        Ok((self.waiting() >= end).then_some((header, end)))
    }

    /// The next header, and the length of its message, header included.
    fn announced(&self) -> Option<(Header, usize)> {
        let header = Header::decode(*self.backlog.rest().first_chunk()?);
        let end = usize::try_from(header.body_bytes()).unwrap_or(usize::MAX).saturating_add(HEADER_BYTES);
        Some((header, end))
    }
}

#[cfg(test)]
mod tests {
    use super::{Frame, FrameError, FrameReader, Header, Lost};

    const LEADER: [u8; 16] = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

    #[test]
    fn a_message_comes_out_when_its_last_byte_is_there_and_not_before() {
        let mut reader = FrameReader::new(1024);
        for byte in LEADER {
            assert_eq!(reader.next_frame(), Ok(None));
            reader.feed(&[byte]);
        }
        let header = Header { words: 1, kind: 0, schema: 0, extra: 0 };
        assert_eq!(reader.peek(), Some((header, 16)));
        assert_eq!(reader.next_frame(), Ok(Some(Frame { header, body: &[0; 8] })));
        assert_eq!(reader.next_frame(), Ok(None));
    }

    #[test]
    fn an_empty_and_a_too_long_message_are_refused_by_the_header_alone() {
        let mut reader = FrameReader::new(1024);
        reader.feed(&[0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(reader.next_frame(), Err(FrameError::Empty));
        for (words, found) in [(129, 1032), (0x1fff_ffff, 0xffff_fff8), (u32::MAX, 0x7_ffff_fff8)] {
            let mut reader = FrameReader::new(1024);
            reader.feed(&Header { words, kind: 0, schema: 0, extra: 0 }.encode());
            assert_eq!(reader.next_frame(), Err(FrameError::TooLong { found, max: 1024 }));
        }
    }

    #[test]
    fn memory_follows_the_bytes_that_came_not_the_announced_length() {
        let mut reader = FrameReader::new(1 << 30);
        reader.feed(&Header { words: 1 << 27, kind: 0, schema: 0, extra: 0 }.encode());
        reader.feed(&[0; 100]);
        assert_eq!(reader.next_frame(), Ok(None));
        assert!(reader.backlog.capacity() < 1024, "{} bytes reserved", reader.backlog.capacity());
    }

    #[test]
    fn what_was_read_does_not_pile_up_and_a_large_buffer_is_given_back() {
        let mut reader = FrameReader::new(1 << 30);
        for _ in 0..10_000 {
            reader.feed(&LEADER);
            assert!(reader.next_frame().unwrap().is_some());
        }
        assert!(reader.backlog.capacity() < 1024);
        let mut large = Header { words: 1 << 16, kind: 0, schema: 0, extra: 0 }.encode().to_vec();
        large.resize(8 + (8 << 16), 0);
        reader.feed(&large);
        assert!(reader.next_frame().unwrap().is_some());
        reader.feed(&LEADER);
        assert!(reader.backlog.capacity() < 1024);
    }

    #[test]
    fn the_rest_behind_a_message_is_handed_out_untouched() {
        let mut reader = FrameReader::new(1024);
        reader.feed(&[LEADER.as_slice(), &[1, 2, 3]].concat());
        assert!(reader.next_frame().unwrap().is_some());
        assert_eq!(reader.into_rest(), [1, 2, 3]);
    }

    #[test]
    fn a_message_that_found_no_memory_is_dropped_and_has_its_turn_without_a_body() {
        let header = Header { words: 4, kind: 8, schema: 0, extra: 0 };
        for cut in 0..=40 {
            let mut reader = FrameReader::new(1024);
            reader.lost = Some(Lost { header, due: 24 });
            let first = &[[9; 24].as_slice(), &LEADER].concat();
            let second = LEADER.len();
            let (first, rest) = first.split_at(cut);
            reader.feed(first);
            assert_eq!(reader.peek(), None, "it is not its turn");
            reader.feed(rest);
            assert_eq!(reader.next_frame(), Ok(Some(Frame { header, body: &[] })));
            assert_eq!(reader.waiting(), second);
            assert_eq!(reader.next_frame().unwrap().unwrap().body, [0; 8]);
            assert_eq!(reader.fed(), 40);
        }
    }
}
