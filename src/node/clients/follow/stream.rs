//! One client's stream: its position, and when its next batch of records is due.

use std::collections::BTreeSet;
use std::time::Duration;

use super::copy::InitialCopy;
use super::entry::{Loaded, Opened, OutgoingEntry, fingerprint};
use super::log_reader::LogReader;
use super::times::CommitTimes;
use super::{check_current, check_history, check_position, compacted, other_history, own_history};
use crate::base::{Entry, Index, LogReadError, PageNo, Term, Time, VersionSeq, limits};
use crate::codec::client::follow::{HEARTBEAT_MS, Record, Subscription};
use crate::codec::client::{Failure, Position, failure};
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::clients::context::Context;
use crate::node::effect::LogRead;
use crate::node::stats::Followed;
use crate::pages::{Page, PageError};

/// A batch ends with the record that takes it to this size.
pub(super) const BATCH_BYTES: usize = 192 << 10;

/// Entries that one batch looks at, so that those of other databases do not block the event loop either.
const BATCH_ENTRIES: usize = 256;

/// The heartbeat interval. A client that reads nothing for this long also loses its buffered chunk of the
/// log.
const HEARTBEAT: Duration = Duration::from_millis(HEARTBEAT_MS);

/// The databases that a client follows: all, if it has named none.
pub(super) struct Selection(BTreeSet<Vec<u8>>);

impl Selection {
    pub fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, name: &[u8]) -> bool {
        self.is_all() || self.0.contains(name)
    }
}

enum Phase {
    /// The fingerprint of the client's position is being checked. Nothing is sent yet.
    Resuming,
    /// Nothing is sent yet. The copy is made with the first batch.
    BeforeCopy,
    Copying(Box<InitialCopy>),
    /// A heartbeat tells the client when it first has all entries.
    CatchingUp,
    Live,
    /// The client gets this failure next.
    Ended(Failure),
}

/// The state of one FOLLOW client.
pub(super) struct Stream {
    conn: ConnectionId,
    selection: Selection,
    phase: Phase,
    /// The last entry that the client has, once it has read all batches.
    position: Position,
    /// The entry after the position, if a part of it is sent.
    entry: Option<OutgoingEntry>,
    /// The first part of a transaction that the stream has reached. The parts are sent with their commit.
    first_part: Option<(Index, Term)>,
    log: LogReader,
    pace: Duration,
    /// The earliest time for the next batch.
    paused_until: Time,
    sent_at: Time,
    /// The socket has not taken all of the last batch.
    is_sending: bool,
}

impl Stream {
    pub fn resuming(conn: ConnectionId, position: Position, request: Subscription, now: Time) -> Self {
        Self {
            conn,
            selection: Selection(request.databases.into_iter().collect()),
            phase: Phase::Resuming,
            position,
            entry: None,
            first_part: None,
            log: LogReader::new(conn),
            pace: Duration::from_millis(request.pace_ms),
            paused_until: now,
            sent_at: now,
            is_sending: false,
        }
    }

    pub fn copying(conn: ConnectionId, request: Subscription, node: &Context<'_>) -> Self {
        let (index, term) = node.replica.applied();
        let position = Position::new(own_history(node), term.0, index.0);
        Self { phase: Phase::BeforeCopy, ..Self::resuming(conn, position, request, node.now) }
    }

    /// When [`Self::next_batch`] has something to do.
    pub fn due_at(&self, applied: Index) -> Option<Time> {
        let heartbeat = self.sent_at.after(HEARTBEAT);
        match &self.phase {
            _ if self.is_sending => self.log.holds_memory().then_some(heartbeat),
            Phase::Resuming | Phase::BeforeCopy if self.log.is_reading() => None,
            _ if self.log.is_reading() => Some(heartbeat),
            Phase::Copying(copy) if copy.is_reading() => Some(heartbeat),
            Phase::Live if Index(self.position.index) >= applied => Some(heartbeat),
            _ => Some(self.paused_until),
        }
    }

    pub fn has_all_databases(&self) -> bool {
        self.selection.is_all()
    }

    pub fn followed(&self, now: Time) -> Followed {
        let first_part = self.first_part.map(|(index, _)| index);
        let in_parts = self.entry.as_ref().and_then(OutgoingEntry::next_part).or(first_part);
        Followed {
            next: in_parts.unwrap_or_else(|| self.next_entry()),
            is_within_parts: in_parts.is_some() && now.since(self.sent_at) < limits::DUMP_IDLE_MAX,
        }
    }

    fn next_entry(&self) -> Index {
        Index(self.position.index).next()
    }

    pub fn end_if_quarantined(&mut self, node: &Context<'_>) {
        if let Err(failure) = node.check_intact(|name| self.selection.contains(name)) {
            // With this code the client asks other nodes, and this one again at once.
            self.phase = Phase::Ended(Failure { code: failure::NOT_LEADER.code, ..failure });
        }
    }

    pub fn handle_sent(&mut self) {
        self.is_sending = false;
    }

    pub fn handle_log_read(
        &mut self,
        read: &LogRead,
        result: Result<Vec<Entry>, LogReadError>,
        node: &Context<'_>,
    ) {
        self.log.handle_read(read, result, node);
    }

    pub fn handle_pages_read(
        &mut self,
        version: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
    ) {
        if let Phase::Copying(copy) = &mut self.phase {
            copy.handle_read(version, result);
        }
    }

    /// The next records, if there are any.
    pub fn next_batch(
        &mut self,
        times: &CommitTimes,
        wall_us: u64,
        node: &mut Context<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let mut out = Vec::new();
        if self.is_sending {
            self.log.release();
            return Ok(out);
        }
        match self.write(&mut out, times, wall_us, node) {
            Err(failure) if out.is_empty() => return Err(failure),
            // Send the records from before the failure first. The next batch runs into the same failure.
            Err(_) | Ok(()) => {}
        }
        let has_begun = !matches!(self.phase, Phase::Resuming | Phase::BeforeCopy);
        if out.is_empty() && has_begun && node.now >= self.sent_at.after(HEARTBEAT) {
            if matches!(self.phase, Phase::Live) && self.is_newest(node) {
                check_current(node)?;
            }
            self.write_heartbeat(&mut out, wall_us, node);
        }
        if !out.is_empty() {
            self.sent_at = node.now;
            self.is_sending = true;
        }
        Ok(out)
    }

    fn is_newest(&self, node: &Context<'_>) -> bool {
        Index(self.position.index) >= node.replica.applied_index()
    }

    fn write(
        &mut self,
        out: &mut Vec<u8>,
        times: &CommitTimes,
        wall_us: u64,
        node: &mut Context<'_>,
    ) -> Result<(), Failure> {
        check_history(self.position, node)?;
        self.position.history = own_history(node);
        let may_continue = match &mut self.phase {
            Phase::Resuming => self.resume(out, wall_us, node)?,
            Phase::BeforeCopy => self.begin_copy(out, node)?,
            Phase::Copying(copy) => copy.write_taken(out)?,
            Phase::CatchingUp | Phase::Live => true,
            Phase::Ended(failure) => return Err(failure.clone()),
        };
        if !may_continue || !self.write_entries(out, times, node)? {
            return Ok(());
        }
        match &mut self.phase {
            Phase::Copying(copy) => {
                if copy.write(out, node)? {
                    let time = times.of(Index(self.position.index));
                    Record::CopyEnd { position: self.position, time }.encode(out);
                    self.phase = Phase::CatchingUp;
                }
            }
            Phase::CatchingUp => {
                self.write_heartbeat(out, wall_us, node);
                self.phase = Phase::Live;
            }
            Phase::Live if !out.is_empty() => self.paused_until = node.now.after(self.pace),
            Phase::Live | Phase::Resuming | Phase::BeforeCopy | Phase::Ended(_) => {}
        }
        Ok(())
    }

    /// Accepts the client's position, unless its entry has another fingerprint here. `false` while it is being read.
    fn resume(&mut self, out: &mut Vec<u8>, wall_us: u64, node: &mut Context<'_>) -> Result<bool, Failure> {
        let index = Index(self.position.index);
        if self.position.check != 0 && index >= node.consensus.first_index() {
            match fingerprint(index, &self.selection, &mut self.log, node)? {
                Loaded::Reading => return Ok(false),
                Loaded::Ready(found) if found == 0 || found == self.position.check => self.log.pass(index),
                Loaded::Ready(_) => {
                    return Err(other_history(self.position, &format!("entry {index} differs")));
                }
            }
        }
        self.write_heartbeat(out, wall_us, node);
        self.phase = if self.is_newest(node) { Phase::Live } else { Phase::CatchingUp };
        Ok(true)
    }

    fn begin_copy(&mut self, out: &mut Vec<u8>, node: &mut Context<'_>) -> Result<bool, Failure> {
        let index = Index(self.position.index);
        if index >= node.consensus.first_index() {
            match fingerprint(index, &self.selection, &mut self.log, node) {
                Ok(Loaded::Reading) => return Ok(false),
                Ok(Loaded::Ready(found)) => self.position.check = found,
                // A copy is how a client gets past a damaged entry, and a position needs no fingerprint.
                Err(_) => self.log = LogReader::new(self.conn),
            }
            self.log.pass(index);
        }
        let (copy, bytes) = InitialCopy::new(self.conn, &self.selection, node.databases);
        Record::CopyBegin { history: self.position.history, bytes }.encode(out);
        self.phase = Phase::Copying(Box::new(copy));
        Ok(true)
    }

    /// Appends entries. Returns whether the client then has all that are applied.
    fn write_entries(
        &mut self,
        out: &mut Vec<u8>,
        times: &CommitTimes,
        node: &mut Context<'_>,
    ) -> Result<bool, Failure> {
        for _ in 0..BATCH_ENTRIES {
            if self.is_newest(node) || out.len() >= BATCH_BYTES {
                break;
            }
            // A node that was rolled back drops its last barriers, and the client may have passed them.
            if node.consensus.term_at(Index(self.position.index)).is_some() {
                check_position(self.position, node)?;
            }
            let index = self.next_entry();
            let term = node.consensus.term_at(index).ok_or_else(|| compacted(index, node))?;
            if self.entry.is_none() {
                match OutgoingEntry::open(index, &self.selection, &mut self.log, node)? {
                    Loaded::Reading => break,
                    Loaded::Ready(Opened::Nothing) => {}
                    Loaded::Ready(Opened::Part { first }) => self.first_part = Some((first, term)),
                    Loaded::Ready(Opened::Transaction(entry)) => {
                        self.first_part.take_if(|_| entry.next_part().is_some());
                        self.entry = Some(entry);
                    }
                }
                self.first_part.take_if(|(_, began)| *began != term);
            }
            let mut note = |database: &[u8], no| {
                if let Phase::Copying(copy) = &mut self.phase {
                    copy.handle_written(database, no);
                }
            };
            if let Some(entry) = &mut self.entry
                && !entry.write(out, &mut note, &mut self.log, node)?
            {
                break;
            }
            let sent = self.entry.take();
            let check = sent.as_ref().map_or(0, OutgoingEntry::fingerprint);
            self.position = Position { term: term.0, index: index.0, check, ..self.position };
            self.log.pass(index);
            if sent.is_some() && !matches!(self.phase, Phase::Copying(_)) {
                Record::EntryEnd { position: self.position, time: times.of(index) }.encode(out);
            }
        }
        Ok(self.is_newest(node))
    }

    fn write_heartbeat(&self, out: &mut Vec<u8>, now_us: u64, node: &Context<'_>) {
        Record::Heartbeat { position: self.position, now_us, is_newest: self.is_newest(node) }.encode(out);
    }
}
