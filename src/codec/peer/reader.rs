//! Reader of peer messages: cuts the bytes of a connection into messages.

use super::delta::{self, DeltaDecoder};
use super::frame::{
    ANSWERS_PRE_VOTE, DISRUPT_LEADER, ENTRY_BYTES, FRAME_BYTES, Kind, PRE_VOTE, PeerError, check_frame,
};
use super::lease_tag::LeaseTag;
use super::message::{
    AppendEntries, AppendResult, InstallSnapshot, Message, RequestVote, TimeoutNow, VoteResult,
};
use super::summary::LogSummary;
use crate::base::{Backlog, DecodeError, Entry, EntryKind, Index, NodeId, Reader, Term, limits, memory};
use crate::codec::command;
use crate::codec::membership::{Configuration, SnapshotMeta};

/// A message, or a part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// A message; the head of a snapshot is one.
    Message(Message),
    /// The next bytes of the last announced snapshot. Never empty.
    SnapshotBytes(Vec<u8>),
    /// The snapshot is complete.
    SnapshotEnd,
}

/// Cuts a byte stream into messages.
///
/// Memory grows with the bytes that arrive, never with an announced length. For a snapshot, only the bytes since the
/// last [`PeerReader::next_incoming`] are buffered. How the stream is divided among calls of [`PeerReader::push`]
/// affects only the chunks in which a snapshot is returned.
#[derive(Debug, Default)]
pub struct PeerReader {
    backlog: Backlog,
    state: State,
    /// Present if the sender has offered this library's extensions.
    deltas: Option<DeltaDecoder>,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Frame,
    /// Waiting for a header of this kind and length.
    Header(Kind, usize),
    /// Waiting for the payloads of the remaining entries. Completed entries are already in the message.
    Entries(AppendEntries, std::vec::IntoIter<Announced>),
    /// Waiting for the body of an append with deltas, which has these entries and this length.
    Deltas(AppendEntries, Vec<Announced>, usize),
    /// Waiting for this many more bytes of a snapshot.
    Snapshot(u64),
    /// Decoding has failed, so further input is ignored.
    Failed(PeerError),
}

/// An entry whose payload follows.
#[derive(Clone, Copy, Debug)]
struct Announced {
    term: Term,
    kind: EntryKind,
    length: usize,
}

impl PeerReader {
    /// A reader at the beginning of a message.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a reader for a sender that has offered this library's extensions.
    pub fn with_deltas() -> Self {
        Self { deltas: Some(DeltaDecoder::default()), ..Self::default() }
    }

    /// The term of an append whose entries are still arriving, if its sender has offered this library's extensions.
    pub fn arriving_term(&self) -> Option<Term> {
        match &self.state {
            State::Entries(append, _) | State::Deltas(append, ..) => {
                self.deltas.as_ref().map(|_| append.term)
            }
            State::Frame | State::Header(..) | State::Snapshot(_) | State::Failed(_) => None,
        }
    }

    /// Buffers the next bytes of the stream. Drain all complete messages before pushing more.
    pub fn push(&mut self, bytes: &[u8]) {
        let due = match &self.state {
            State::Failed(_) => return,
            State::Entries(_, announced) => announced.as_slice().first().map_or(0, |entry| entry.length),
            State::Deltas(.., length) => *length,
            State::Frame | State::Header(..) | State::Snapshot(_) => usize::MAX,
        };
        if !self.backlog.push(bytes, due) {
            self.fail(PeerError::NoMemory);
        }
    }

    /// Whether the stream could end here: no message is incomplete.
    pub fn is_between_messages(&self) -> bool {
        matches!(self.state, State::Frame) && self.backlog.is_empty()
    }

    /// The next message or part of a snapshot. `None`: more bytes are needed.
    ///
    /// # Errors
    /// Fails as soon as the input is known to be invalid. Every later call returns the same error.
    pub fn next_incoming(&mut self) -> Result<Option<Incoming>, PeerError> {
        let result = self.advance();
        if let Err(error) = &result {
            self.fail(error.clone());
        }
        result
    }

    fn fail(&mut self, error: PeerError) {
        self.state = State::Failed(error);
        self.backlog = Backlog::default();
    }

    fn advance(&mut self) -> Result<Option<Incoming>, PeerError> {
        loop {
            match std::mem::take(&mut self.state) {
                State::Frame => {
                    let Some(frame) = self.backlog.take(FRAME_BYTES) else { return Ok(None) };
                    let mut frame = Reader::new(frame);
                    let word = frame.u64("message type")?;
                    let length = frame.u64("bytes of a header")?;
                    let (kind, length) = check_frame(word, length, self.deltas.is_some())?;
                    self.state = State::Header(kind, length);
                }
                State::Header(kind, length) => {
                    let Some(header) = self.backlog.take(length) else {
                        self.state = State::Header(kind, length);
                        return Ok(None);
                    };
                    let (message, next) = decode_header(kind, header)?;
                    self.state = next;
                    if message.is_some() {
                        return Ok(message.map(Incoming::Message));
                    }
                }
                State::Entries(message, announced) => return self.advance_entries(message, announced),
                State::Deltas(message, announced, length) => {
                    return self.advance_deltas(message, announced, length);
                }
                State::Snapshot(0) => return Ok(Some(Incoming::SnapshotEnd)),
                State::Snapshot(due) => {
                    let len = self.backlog.len().min(usize::try_from(due).unwrap_or(usize::MAX));
                    let chunk = self.backlog.take(len).unwrap_or_default().to_vec();
                    self.state = State::Snapshot(due.saturating_sub(chunk.len() as u64));
                    return Ok((!chunk.is_empty()).then_some(Incoming::SnapshotBytes(chunk)));
                }
                State::Failed(error) => return Err(error),
            }
        }
    }

    /// Takes the payloads that have arrived. Each is copied out at once, so that a long message is not in
    /// memory twice.
    fn advance_entries(
        &mut self,
        mut message: AppendEntries,
        mut announced: std::vec::IntoIter<Announced>,
    ) -> Result<Option<Incoming>, PeerError> {
        while let Some(&Announced { term, kind, length }) = announced.as_slice().first() {
            let Some(bytes) = self.backlog.take(length) else {
                self.state = State::Entries(message, announced);
                return Ok(None);
            };
            if !memory::has_room(length) {
                return Err(PeerError::NoMemory);
            }
            let payload = command::split(kind, bytes);
            let index = message.entries.last().map_or(message.prev_index, |entry| entry.index).next();
            message.entries.push(Entry { index, term, kind, payload });
            announced.next();
        }
        Ok(Some(Incoming::Message(Message::AppendEntries(message))))
    }

    /// Decodes the entries once the whole body has arrived.
    fn advance_deltas(
        &mut self,
        mut message: AppendEntries,
        announced: Vec<Announced>,
        length: usize,
    ) -> Result<Option<Incoming>, PeerError> {
        let (Some(body), Some(deltas)) = (self.backlog.take(length), &mut self.deltas) else {
            self.state = State::Deltas(message, announced, length);
            return Ok(None);
        };
        let mut body = Reader::new(body);
        let mut index = message.prev_index;
        for Announced { term, kind, length } in announced {
            if !memory::has_room(length) {
                return Err(PeerError::NoMemory);
            }
            index = index.next();
            message.entries.push(Entry {
                index,
                term,
                kind,
                payload: deltas.decode_entry(kind, length, &mut body)?,
            });
        }
        if !body.is_empty() {
            let found = body.rest().len() as u64;
            return Err(DecodeError::Range { field: "bytes after the deltas", max: 0, found }.into());
        }
        Ok(Some(Incoming::Message(Message::AppendEntries(message))))
    }

    /// The memory that is reserved for pushed bytes.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.backlog.capacity()
    }
}

/// Decodes a header. Returns the message, unless its entries have yet to be read, and the reader's next state.
fn decode_header(kind: Kind, header: &[u8]) -> Result<(Option<Message>, State), PeerError> {
    let mut reader = Reader::new(header);
    let message = match kind {
        Kind::AppendEntries => {
            let (mut message, announced) = append_entries(&mut reader)?;
            message.summary = LogSummary::decode(reader.rest());
            return Ok((None, State::Entries(message, announced.into_iter())));
        }
        Kind::DeltaEntries => {
            let (mut message, announced) = append_entries(&mut reader)?;
            let length = delta_bytes(&announced, &mut reader)?;
            message.summary = LogSummary::decode(reader.rest());
            return Ok((None, State::Deltas(message, announced, length)));
        }
        Kind::InstallSnapshot => {
            let message = install_snapshot(&mut reader)?;
            let data_bytes = message.data_bytes;
            return Ok((Some(Message::InstallSnapshot(message)), State::Snapshot(data_bytes)));
        }
        Kind::AppendResult => Message::AppendResult(append_result(&mut reader)?),
        Kind::RequestVote => Message::RequestVote(request_vote(&mut reader)?),
        Kind::VoteResult => Message::VoteResult(vote_result(&mut reader)?),
        Kind::TimeoutNow => Message::TimeoutNow(TimeoutNow {
            term: Term(reader.u64("term")?),
            last_index: Index(reader.u64("last index")?),
            last_term: Term(reader.u64("last term")?),
        }),
    };
    Ok((Some(message), State::Frame))
}

fn append_entries(reader: &mut Reader<'_>) -> Result<(AppendEntries, Vec<Announced>), PeerError> {
    let mut message = AppendEntries {
        term: Term(reader.u64("term")?),
        prev_index: Index(reader.u64("index before the entries")?),
        prev_term: Term(reader.u64("term before the entries")?),
        commit: Index(reader.u64("commit index")?),
        entries: Vec::new(),
        tag: None,
        summary: None,
    };
    let max = limits::PEER_ENTRIES_MAX as u64;
    let count = reader.count("number of entries", max, entry_bytes())?;
    let last_before = u64::MAX - count as u64;
    if message.prev_index.0 > last_before {
        let field = "index before the entries";
        let found = message.prev_index.0;
        return Err(DecodeError::Range { field, max: last_before, found }.into());
    }
    let mut announced = Vec::with_capacity(count);
    let mut payload = 0_u64;
    for _ in 0..count {
        let entry = entry(reader)?;
        payload = payload.saturating_add(entry.length as u64);
        announced.push(entry);
    }
    let max = limits::PEER_PAYLOAD_BYTES_MAX;
    if payload > max {
        return Err(DecodeError::Range { field: "bytes of a message's entries", max, found: payload }.into());
    }
    message.tag = reader.u64("lease tag").ok().and_then(LeaseTag::from_word);
    Ok((message, announced))
}

/// The length of the body of an append with deltas.
fn delta_bytes(announced: &[Announced], reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    let max = delta::ENTRIES_BYTES_MAX;
    let found = announced.iter().map(|entry| entry.length as u64).sum();
    if found > max {
        return Err(DecodeError::Range { field: "bytes of entries with deltas", max, found });
    }
    let field = "bytes of deltas";
    let max = delta::BODY_BYTES_MAX;
    let found = reader.u64(field)?;
    match usize::try_from(found) {
        Ok(length) if found <= max => Ok(length),
        _ => Err(DecodeError::Range { field, max, found }),
    }
}

fn entry_bytes() -> usize {
    usize::try_from(ENTRY_BYTES).unwrap_or(usize::MAX)
}

fn entry(reader: &mut Reader<'_>) -> Result<Announced, PeerError> {
    let term = Term(reader.u64("term of an entry")?);
    let code = reader.u8("type of an entry")?;
    let Some(kind) = EntryKind::from_code(code) else {
        let expected = "1 (command), 2 (barrier) or 3 (change)";
        return Err(DecodeError::Value { field: "type of an entry", expected, found: code.into() }.into());
    };
    // C leaves arbitrary bytes there.
    reader.take("unused bytes of an entry", 3)?;
    let found = u64::from(reader.u32("bytes of an entry")?);
    let length = usize::try_from(found).ok().filter(|length| length.is_multiple_of(8));
    let Some(length) = length else {
        let field = "bytes of an entry";
        let expected = "a multiple of 8";
        return Err(DecodeError::Value { field, expected, found }.into());
    };
    Ok(Announced { term, kind, length })
}

fn append_result(reader: &mut Reader<'_>) -> Result<AppendResult, PeerError> {
    Ok(AppendResult {
        term: Term(reader.u64("term")?),
        rejected: reader.u64("rejected index")?,
        last_index: Index(reader.u64("last index")?),
        features: if reader.is_empty() { None } else { Some(reader.u64("features")?) },
    })
}

fn request_vote(reader: &mut Reader<'_>) -> Result<RequestVote, PeerError> {
    let term = Term(reader.u64("term")?);
    let candidate = NodeId(reader.u64("candidate")?);
    let last_index = Index(reader.u64("last index")?);
    let last_term = Term(reader.u64("last term")?);
    let flags = if reader.is_empty() { 0 } else { reader.u64("flags")? };
    let disrupt_leader = flags & DISRUPT_LEADER != 0;
    let pre_vote = flags & PRE_VOTE != 0;
    Ok(RequestVote { term, candidate, last_index, last_term, disrupt_leader, pre_vote })
}

fn vote_result(reader: &mut Reader<'_>) -> Result<VoteResult, PeerError> {
    let term = Term(reader.u64("term")?);
    let granted = reader.u64("vote granted")? != 0;
    let flags = if reader.is_empty() { None } else { Some(reader.u64("flags")?) };
    Ok(VoteResult { term, granted, pre_vote: flags.map(|flags| flags & ANSWERS_PRE_VOTE != 0) })
}

fn install_snapshot(reader: &mut Reader<'_>) -> Result<InstallSnapshot, PeerError> {
    let leader_term = Term(reader.u64("term")?);
    let index = Index(reader.u64("last index")?);
    let term = Term(reader.u64("last term")?);
    let configuration_index = Index(reader.u64("configuration index")?);
    let field = "bytes of a snapshot's configuration";
    let length = reader.count(field, limits::CONFIGURATION_BYTES_MAX, 1)?;
    if !length.is_multiple_of(8) {
        return Err(DecodeError::Value { field, expected: "a multiple of 8", found: length as u64 }.into());
    }
    let configuration_bytes = reader.take(field, length)?.to_vec();
    let configuration = Configuration::decode(&configuration_bytes).map_err(PeerError::Configuration)?;
    let data_bytes = reader.u64("bytes of a snapshot")?;
    let max = limits::PEER_SNAPSHOT_BYTES_MAX;
    if data_bytes > max {
        return Err(DecodeError::Range { field: "bytes of a snapshot", max, found: data_bytes }.into());
    }
    let meta = SnapshotMeta { index, term, configuration, configuration_index };
    Ok(InstallSnapshot { term: leader_term, meta, configuration_bytes, data_bytes })
}
