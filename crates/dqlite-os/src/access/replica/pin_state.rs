//! Whether a process is using the version that the node keeps for it. With this, a transaction on an unchanged
//! database begins and ends without a message, and the node can still drop the old version of an idle process.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::memory::SharedWords;

/// How many databases one connection can have open.
pub const LANES: usize = 16;

/// The reader needs the connection, can spare it, or has lost it to the node.
const NEEDED: u64 = 0;
const SPARE: u64 = 1;
const CLOSED: u64 = 2;

/// The last two words tell whether the connection is needed, and the time of its last use.
type Words = SharedWords<{ LANES + 2 }>;

/// A lane's word: 0 without a version, odd within a transaction, and otherwise even. It differs for each transaction.
pub struct PinState {
    words: Arc<Words>,
    lane: usize,
}

impl PinState {
    /// Returns the state of the first lane.
    pub fn create() -> io::Result<(Self, File)> {
        let (words, file) = SharedWords::create()?;
        Ok((Self { words: Arc::new(words), lane: 0 }, file))
    }

    /// Returns the state of the first lane.
    pub fn open(file: &File) -> io::Result<Self> {
        Ok(Self { words: Arc::new(Words::open(file)?), lane: 0 })
    }

    /// The state of another lane of the connection, if there is such a lane.
    pub fn of_lane(&self, lane: usize) -> Option<Self> {
        (lane < LANES).then(|| Self { words: Arc::clone(&self.words), lane })
    }

    pub fn lane(&self) -> usize {
        self.lane
    }

    /// For the reader: a transaction is about to begin, or reads a page, at this time of the node's clock.
    pub fn note_use(&self, now: u64) {
        self.last_use_word().store(now, Relaxed);
    }

    /// Whether a transaction is open on any lane.
    pub fn has_transaction(&self) -> bool {
        self.lanes().iter().any(|word| word.load(SeqCst) & 1 == 1)
    }

    /// Call this after [`Self::has_transaction`].
    pub fn last_use(&self) -> u64 {
        self.last_use_word().load(Relaxed)
    }

    /// For the reader: the node may close the connection, until [`Self::try_reclaim`].
    pub fn mark_spare(&self) {
        self.change_need(NEEDED, SPARE);
    }

    /// For the reader, before it uses the connection again. False if the node has closed it.
    pub fn try_reclaim(&self) -> bool {
        self.change_need(SPARE, NEEDED) != CLOSED
    }

    /// For the node. Returns whether it may close the connection.
    pub fn try_close(&self) -> bool {
        self.change_need(SPARE, CLOSED) == SPARE
    }

    /// Returns the value that was found.
    fn change_need(&self, from: u64, to: u64) -> u64 {
        let [.., need, _] = self.words.get();
        need.compare_exchange(from, to, SeqCst, SeqCst).unwrap_or_else(|found| found)
    }

    /// For the reader. Returns whether the node still keeps the last version.
    pub fn begin(&self) -> bool {
        self.word().fetch_or(1, SeqCst) != 0
    }

    /// For the reader, once after each [`Self::begin`].
    pub fn end(&self) {
        self.word().fetch_add(1, SeqCst);
    }

    /// A number for the open transaction, if there is one.
    pub fn transaction(&self) -> Option<u64> {
        Some(self.word().load(SeqCst)).filter(|word| word & 1 == 1)
    }

    /// For the node. Returns whether it may drop the version: no transaction will begin on it.
    pub fn try_take(&self) -> bool {
        let idle = self.word().load(SeqCst) & !1;
        self.word().compare_exchange(idle, 0, SeqCst, SeqCst).is_ok()
    }

    #[expect(clippy::indexing_slicing, reason = "`of_lane` has checked the lane")]
    fn word(&self) -> &AtomicU64 {
        &self.lanes()[self.lane]
    }

    fn lanes(&self) -> &[AtomicU64] {
        let [lanes @ .., _, _] = self.words.get();
        lanes
    }

    fn last_use_word(&self) -> &AtomicU64 {
        let [.., time] = self.words.get();
        time
    }
}

#[cfg(test)]
mod tests {
    use super::{LANES, PinState};

    #[test]
    fn each_lane_has_its_own_version_and_transaction() {
        let (node, file) = PinState::create().unwrap();
        let first = PinState::open(&file).unwrap();
        let last = first.of_lane(LANES - 1).unwrap();
        assert!(first.of_lane(LANES).is_none());
        last.note_use(7);
        last.begin();
        assert_eq!((node.transaction(), node.has_transaction(), node.last_use()), (None, true, 7));
        assert!(node.try_take() && !node.of_lane(LANES - 1).unwrap().try_take());
        last.end();
        assert!(!node.has_transaction());
        assert_eq!([first.begin(), last.begin()], [false, true]);
    }
}
