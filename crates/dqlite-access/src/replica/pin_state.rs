//! Whether a process is using the version that the node keeps for it. With this, a transaction on an unchanged
//! database begins and ends without a message, and the node can still drop the old version of an idle process.

use std::fs::File;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use super::memory::SharedWords;

/// One word: 0 without a version, odd within a transaction, and otherwise even. It differs for each transaction.
pub struct PinState(SharedWords<1>);

impl PinState {
    pub fn create() -> io::Result<(Self, File)> {
        SharedWords::create().map(|(words, file)| (Self(words), file))
    }

    pub fn open(file: &File) -> io::Result<Self> {
        SharedWords::open(file).map(Self)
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

    fn word(&self) -> &AtomicU64 {
        let [word] = self.0.get();
        word
    }
}
