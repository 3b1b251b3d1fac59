//! What a node publishes for readers, in its own process and in others. Only the node writes it, one word at a time,
//! so nobody ever waits for a process that is frozen. Times are nanoseconds of the node's clock.
//!
//! Invariant: changes are stored before the indexes that cover them, and those before the lease's end. Readers load
//! them in the opposite order.

use std::fs::File;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::memory::SharedWords;

const FIRST_BUCKET: usize = 16;
const WORDS: usize = 512;

/// The epoch of a node that has stopped.
const CLOSED: u64 = u64::MAX - 1;

#[derive(Clone, Copy, Debug)]
pub enum Field {
    /// Odd while the databases may be read. It changes before they are replaced or repaired.
    Epoch,
    /// 0 without a lease.
    LeaseEnd,
    /// A read under the lease must include the log up to this index.
    LeaseIndex,
    /// The last applied index. It is published after the databases have changed.
    Applied,
    /// The last time at which the node is known to have had all commits; 0 if it never had.
    UpToDateAt,
    /// From this time on a reader has to tell the node that it wants a lease.
    ReportReadsAt,
    /// 1 while other processes may begin transactions.
    AdmitsProcesses,
    /// The last log entry that may have changed any database.
    UnknownChange,
    /// It rises before a slot of the page file is used again, which invalidates all addresses. 0 if the node hands out none: it has
    /// no page file.
    AddressGeneration,
    /// The node's ID, once it has followed a leader. It is stored before [`Self::FollowedTerm`], and never changes.
    NodeId,
    /// The node's term while it follows a leader, or else 0. It changes before the node votes in a later term.
    FollowedTerm,
}

/// The databases whose names have one hash. A change of one counts as a change of all.
#[derive(Clone, Copy, Debug)]
pub struct Bucket(usize);

impl Bucket {
    pub fn of(database: &[u8]) -> Self {
        let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        Self(FIRST_BUCKET + database.iter().fold(0x811c_9dc5, step) as usize % (WORDS - FIRST_BUCKET))
    }
}

enum Words {
    Private(Box<[AtomicU64; WORDS]>),
    Shared(SharedWords<WORDS>),
}

pub struct ReadState(Words);

impl Default for ReadState {
    fn default() -> Self {
        Self(Words::Private(Box::new([const { AtomicU64::new(0) }; WORDS])))
    }
}

/// The node's side.
impl ReadState {
    /// A copy for other processes, and its file.
    pub fn share(&self) -> io::Result<(Self, File)> {
        let (words, file) = SharedWords::create()?;
        words.get().iter().zip(self.words()).for_each(|(to, from)| to.store(from.load(SeqCst), SeqCst));
        Ok((Self(Words::Shared(words)), file))
    }

    pub fn set(&self, field: Field, value: u64) {
        self.store(field as usize, value);
    }

    /// This log entry changes a database in the bucket, or without one any database.
    pub fn note_change(&self, bucket: Option<Bucket>, index: u64) {
        let at = bucket.map_or(Field::UnknownChange as usize, |bucket| bucket.0);
        self.store(at, self.load(at).max(index));
    }

    pub fn close(&self) {
        self.set(Field::LeaseEnd, 0);
        self.set(Field::FollowedTerm, 0);
        self.set(Field::Epoch, CLOSED);
    }

    /// An equal value is not stored, so that readers keep the cache line.
    fn store(&self, at: usize, value: u64) {
        if let Some(word) = self.words().get(at).filter(|word| word.load(SeqCst) != value) {
            word.store(value, SeqCst);
        }
    }
}

/// The readers' side.
impl ReadState {
    pub fn open(file: &File) -> io::Result<Self> {
        SharedWords::open(file).map(|words| Self(Words::Shared(words)))
    }

    pub fn get(&self, field: Field) -> u64 {
        self.load(field as usize)
    }

    pub fn is_closed(&self) -> bool {
        self.get(Field::Epoch) == CLOSED
    }

    pub fn readable_epoch(&self) -> Option<u64> {
        Some(self.get(Field::Epoch)).filter(|epoch| epoch & 1 == 1)
    }

    /// The age of the node's data: for how long it may have missed commits. `None` if the node has not caught up since it started.
    pub fn age(&self, now: u64) -> Option<Duration> {
        let known = self.get(Field::UpToDateAt);
        (known > 0).then(|| Duration::from_nanos(now.saturating_sub(known)))
    }

    /// The log entry that a linearizable read has to include. `None` without a lease.
    pub fn leased_entry(&self, bucket: Bucket, now: u64) -> Option<u64> {
        (now < self.get(Field::LeaseEnd)).then(|| self.last_change(bucket, Field::LeaseIndex))
    }

    /// The ID and the term of a node that follows a leader.
    pub fn witness(&self) -> Option<(u64, u64)> {
        let term = self.get(Field::FollowedTerm);
        (term > 0).then(|| (self.get(Field::NodeId), term))
    }

    /// A version that includes this log entry is the node's newest.
    pub fn newest_entry(&self, bucket: Bucket) -> u64 {
        self.last_change(bucket, Field::Applied)
    }

    fn last_change(&self, bucket: Bucket, up_to: Field) -> u64 {
        let limit = self.get(up_to);
        limit.min(self.load(bucket.0).max(self.get(Field::UnknownChange)))
    }

    fn load(&self, at: usize) -> u64 {
        self.words().get(at).map_or(0, |word| word.load(SeqCst))
    }

    fn words(&self) -> &[AtomicU64; WORDS] {
        match &self.0 {
            Words::Private(words) => words,
            Words::Shared(words) => words.get(),
        }
    }
}
