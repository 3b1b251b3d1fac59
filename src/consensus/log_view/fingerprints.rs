//! Fingerprints of the log's entries, by which two nodes compare their histories. They stay when payloads leave the
//! cache, and take eight bytes for each entry.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use crate::base::{Entry, EntryKind, Index, Term, crc};
use crate::codec::membership::Configuration;

/// Entry 1 is never compared: an emptied first node writes its own.
const FIRST_COMPARED: u64 = 2;

/// The fingerprints of an unbroken tail of the log.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Fingerprints {
    /// The index before the tail.
    before: u64,
    /// Running sums from `before` on, so that the digest of any range is one subtraction.
    sums: VecDeque<Sums>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    entries: u32,
    /// Any entry but a command counts as 1.
    writes: u32,
}

impl Fingerprints {
    /// Adds the log's new last entry. If its content is unknown, all fingerprints so far are discarded.
    pub(super) fn push(&mut self, entry: &Entry) {
        let Some(fingerprint) = fingerprint(entry) else { return self.sums.clear() };
        if self.sums.is_empty() {
            self.before = entry.index.prev().0;
            self.sums.push_back(Sums::default());
        }
        let Sums { entries, writes } = self.sums.back().copied().unwrap_or_default();
        let write = if entry.kind == EntryKind::Command { fingerprint } else { 1 };
        self.sums.push_back(Sums {
            entries: entries.wrapping_add(fingerprint),
            writes: writes.wrapping_add(write),
        });
    }

    /// Drops the entries from this index on.
    pub(super) fn truncate(&mut self, from: Index) {
        self.sums.truncate(usize::try_from(from.0.saturating_sub(self.before)).unwrap_or(usize::MAX));
    }

    /// Drops the entries up to this index.
    pub(super) fn drop_front(&mut self, last: Index) {
        while self.before < last.0 && self.sums.pop_front().is_some() {
            self.before += 1;
        }
    }

    /// The digest of the `span` entries that end with `last`, if all are known.
    pub(in crate::consensus) fn digest(&self, last: Index, span: u64) -> Option<NonZeroU32> {
        self.sum(last, span, |sums| sums.entries)
    }

    /// The digest of the writes among those entries.
    pub(in crate::consensus) fn write_digest(&self, last: Index, span: u64) -> Option<NonZeroU32> {
        self.sum(last, span, |sums| sums.writes)
    }

    fn sum(&self, last: Index, span: u64, of: fn(&Sums) -> u32) -> Option<NonZeroU32> {
        let sum_at = |index: u64| self.sums.get(usize::try_from(index.checked_sub(self.before)?).ok()?);
        let before = last.0.saturating_sub(span).max(FIRST_COMPARED - 1).min(last.0);
        NonZeroU32::new(of(sum_at(last.0)?).wrapping_sub(of(sum_at(before)?)))
    }

    /// Whether the log is known to have another entry at this one's index.
    pub(in crate::consensus) fn differs_from(&self, entry: &Entry) -> bool {
        self.digest(entry.index, 1).is_some_and(|own| fingerprint(entry).is_some_and(|it| it != own.get()))
    }
}

/// A checksum of an entry's index, term and meaning. This is part of the peer protocol.
fn fingerprint(entry: &Entry) -> Option<u32> {
    let content = match entry.kind {
        EntryKind::Command => entry.payload.fingerprint()?,
        // C pads a configuration with arbitrary bytes. One of term 1 may be a recovery's, which each node can write itself.
        EntryKind::Change if entry.term > Term(1) => {
            crc::page_checksum(&Configuration::decode(&entry.payload.contiguous()).ok()?.encode())
        }
        EntryKind::Change | EntryKind::Barrier => 0,
    };
    let words = [entry.index.0, entry.term.0, entry.kind.code().into(), content.into()];
    let mixed = words
        .iter()
        .fold(0_u64, |sum, word| (sum.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    u32::try_from(mixed >> 32).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Payload;

    fn command(index: u64, byte: u8) -> Entry {
        let payload = Payload::from_bytes(&[byte; 8]);
        Entry { index: Index(index), term: Term(2), kind: EntryKind::Command, payload }
    }

    fn log(first: u64, bytes: &[u8]) -> Fingerprints {
        let mut log = Fingerprints::default();
        (first..).zip(bytes).for_each(|(index, byte)| log.push(&command(index, *byte)));
        log
    }

    #[test]
    fn a_digest_depends_on_its_range_alone() {
        let mut changed = log(1, b"xyzdQQ");
        changed.truncate(Index(5));
        changed.push(&command(5, b'e'));
        changed.drop_front(Index(3));
        let expected = log(1, b"abcde").digest(Index(5), 2);
        assert!(expected.is_some());
        assert_eq!([changed.digest(Index(5), 2), log(4, b"def").digest(Index(5), 2)], [expected; 2]);
        assert_eq!([changed.digest(Index(5), 3), changed.digest(Index(6), 1)], [None; 2]);
        assert_ne!(log(4, b"ed").digest(Index(5), 2), expected);
        assert_eq!(log(1, b"abc").digest(Index(3), 32), log(1, b"Xbc").digest(Index(3), 32));
    }

    #[test]
    fn an_entry_that_was_never_read_is_in_no_digest() {
        let mut log = log(1, b"abc");
        log.push(&Entry { payload: Payload::on_disk(8), ..command(4, 0) });
        log.push(&Entry { payload: command(5, 1).payload.without_bytes(), ..command(5, 1) });
        assert_eq!(log.digest(Index(5), 2), None);
        assert_eq!(
            [command(4, 1), command(5, 1), command(5, 2)].map(|it| log.differs_from(&it)),
            [false, false, true]
        );
    }

    /// A release with other values would take all members for diverged.
    #[test]
    fn fingerprints_never_change_and_do_not_depend_on_the_parts_of_a_payload() {
        let bytes: Vec<u8> = (0..=250).cycle().take(80_000).collect();
        for part in [80_000, 4096, 24] {
            let payload = Payload::from_parts(bytes.chunks(part).map(Into::into).collect());
            assert_eq!(fingerprint(&Entry { payload, ..command(7, 0) }), Some(0x26ab_7b57));
        }
    }
}
