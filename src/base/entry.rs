//! Entries of the Raft log, shared by proposer, consensus, storage and engine.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use super::{Index, Term, page_pool};

/// The kind of an entry. The numbers are those of the log format and the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A command for the state machine.
    Command = 1,
    /// No content: 8 zero bytes.
    Barrier = 2,
    /// A complete new configuration.
    Change = 3,
}

impl EntryKind {
    /// The kind with this number, if there is one.
    pub fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Command),
            2 => Some(Self::Barrier),
            3 => Some(Self::Change),
            _ => None,
        }
    }

    /// The number of this kind on disk and on the wire.
    pub fn code(self) -> u8 {
        self as u8
    }
}

/// The start of a payload that its fingerprint covers. Nodes compare fingerprints, so this must never change.
const FINGERPRINT_BYTES: usize = 64 << 10;

/// Immutable bytes in shared parts, so that page images are never copied to become part of an entry.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    parts: Arc<Parts>,
    len: usize,
    /// The fingerprint of bytes that were dropped.
    dropped: Option<u32>,
}

/// The parts. Page buffers among them go back to the pool with the last reference.
#[derive(Debug, Default)]
struct Parts(Vec<Arc<[u8]>>);

impl Drop for Parts {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(page_pool::give_back);
    }
}

impl Payload {
    /// A payload of these parts, in order.
    pub fn from_parts(parts: Vec<Arc<[u8]>>) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        Self { parts: Arc::new(Parts(parts)), len, dropped: None }
    }

    /// A payload that owns `bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::from_parts(vec![Arc::from(bytes)])
    }

    /// A placeholder for a payload that is only on disk. Only its length is known.
    pub fn on_disk(len: usize) -> Self {
        Self { parts: Arc::default(), len, dropped: None }
    }

    /// The same payload without its bytes. Length and fingerprint stay.
    pub fn without_bytes(&self) -> Self {
        Self { dropped: self.fingerprint(), ..Self::on_disk(self.len) }
    }

    /// A checksum of the length and the first bytes; `None` if they were never read.
    pub fn fingerprint(&self) -> Option<u32> {
        if !self.is_in_memory() {
            return self.dropped;
        }
        let mut hasher = crc32fast::Hasher::new();
        let mut left = FINGERPRINT_BYTES;
        hasher.update(&(self.len as u64).to_le_bytes());
        for part in self.parts() {
            if let Some(last) = part.get(..left) {
                hasher.update(last);
                break;
            }
            hasher.update(part);
            left -= part.len();
        }
        Some(hasher.finalize())
    }

    /// Whether the bytes are in memory, and not only in the log on disk.
    pub fn is_in_memory(&self) -> bool {
        self.len == 0 || !self.parts.0.is_empty()
    }

    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The parts, in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.0.iter().map(AsRef::as_ref)
    }

    /// The parts themselves, in order.
    pub fn shared_parts(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.parts.0.iter()
    }

    /// Returns the payload as one slice, which is borrowed if there is a single part and copied otherwise.
    pub fn contiguous(&self) -> Cow<'_, [u8]> {
        match &*self.parts.0 {
            [] => Cow::Borrowed(&[]),
            [one] => Cow::Borrowed(one),
            many => {
                let mut all = Vec::with_capacity(self.len);
                many.iter().for_each(|part| all.extend_from_slice(part));
                Cow::Owned(all)
            }
        }
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.contiguous() == other.contiguous()
    }
}

impl Eq for Payload {}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    pub kind: EntryKind,
    /// The encoded command, barrier or configuration: a multiple of 8 bytes.
    pub payload: Payload,
}

/// Why entries were not read from the log on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReadError {
    /// The error message, for the log.
    pub text: String,
    /// The failure is transient, so a retry may succeed: memory, descriptors or threads ran out, or the log kept
    /// changing.
    pub is_transient: bool,
}

impl From<String> for LogReadError {
    fn from(text: String) -> Self {
        Self { text, is_transient: false }
    }
}

impl fmt::Display for LogReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
