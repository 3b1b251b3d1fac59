//! Segments of the C library, whose batches have no marks.

use super::*;
use crate::base::PageNo;
use crate::codec::command::encode_frames;

/// The length of a batch of [`commits`].
const BATCH: usize = 4176;

/// A segment with one commit of a page for each letter, which names the database. Like real pages, it has sectors of zeros.
fn commits(databases: &str) -> Vec<u8> {
    let mut page = [0; 4096];
    page[..100].fill(1);
    page[4000..].fill(2);
    let mut bytes = SEGMENT_HEADER.to_vec();
    for name in databases.bytes() {
        let payload = encode_frames(&[name], 4096, vec![(PageNo(1), page.as_slice().into())]);
        let entry = Entry { index: Index(0), term: Term(1), kind: EntryKind::Command, payload };
        encode_batch(&[entry], Before::Durable, &mut bytes);
    }
    assert_eq!(bytes.len(), 8 + databases.len() * BATCH);
    bytes
}

fn open_of(counter: u64, bytes: &[u8]) -> SegmentFile {
    file(&open_name(counter), &[bytes, &[0; 4096]].concat())
}

/// The end of the log that begins with entries 1 to 4, and the lost entries.
fn outcome(closed_bytes: Option<(u64, &[u8])>, open: Vec<SegmentFile>) -> (u64, Option<(u64, u64)>) {
    let last = closed_bytes.map(|(last, bytes)| closed_of(5, last, bytes));
    let log = Log { closed: [closed(1, 4)].into_iter().chain(last).collect(), open };
    let found = plan(&log, None, RECOVER).unwrap();
    (found.last_index().0, found.loss.map(|loss| (loss.first.0, loss.last.0)))
}

#[test]
fn a_flipped_bit_before_a_later_commit_is_a_loss_wherever_it_is() {
    let sound = commits("aaaa");
    let places = (0..88).chain([2000, BATCH - 1]);
    let flips = (0..4).flat_map(|batch| places.clone().map(move |at| (batch, 8 + batch * BATCH + at)));
    for (batch, at) in flips.chain((0..8).map(|at| (0, at))) {
        let mut bytes = sound.clone();
        bytes[at] ^= 1 << (at % 8);
        let last = 4 + batch as u64;
        let lost = (last, Some((last + 1, 8)));
        if batch < 3 {
            assert_eq!(outcome(Some((8, &bytes)), Vec::new()), lost, "closed, byte {at}");
        }
        // With another name, this commit and the last one could be one write.
        if batch < 2 || batch == 2 && !(32..88).contains(&(at - 8 - 2 * BATCH)) {
            assert_eq!(outcome(None, vec![open_of(1, &bytes)]), lost, "open, byte {at}");
        }
        if batch == 3 {
            assert_eq!(outcome(None, vec![open_of(1, &bytes)]), (7, None), "the last write, byte {at}");
        }
    }
}

#[test]
fn a_flipped_bit_in_the_last_commit_of_a_closed_segment_is_a_loss() {
    let mut bytes = commits("aa");
    bytes[8 + BATCH + 2000] ^= 1;
    assert_eq!(outcome(Some((6, &bytes)), Vec::new()), (5, Some((6, 6))));
}

#[test]
fn a_last_write_of_several_commits_is_no_loss_whichever_sectors_are_missing() {
    let whole = commits("aabc");
    let begin = 8 + BATCH;
    let sectors = begin / 512..whole.len().div_ceil(512);
    for (first, end) in
        sectors.clone().flat_map(|first| (first + 1..=sectors.end).map(move |end| (first, end)))
    {
        let mut bytes = whole.clone();
        bytes[(first * 512).max(begin)..(end * 512).min(whole.len())].fill(0);
        let (last, loss) = outcome(None, vec![open_of(1, &bytes)]);
        assert!(last >= 5 && loss.is_none(), "sectors {first} to {end}: {last}, {loss:?}");
    }
}

#[test]
fn a_sector_of_zeros_before_successive_commits_is_a_loss() {
    for sector in [8, 16] {
        let mut bytes = commits("aaaaa");
        bytes[sector * 512..][..512].fill(0);
        let (last, loss) = outcome(None, vec![open_of(1, &bytes)]);
        assert_eq!(loss.map(|(first, _)| first), Some(last + 1), "{sector}");
    }
}

#[test]
fn a_segment_that_ends_early_is_a_loss_only_if_entries_follow() {
    let bytes = commits("aa");
    for short in [&bytes[..8 + BATCH], &bytes[..8 + BATCH + 100]] {
        assert_eq!(outcome(Some((6, short)), Vec::new()), (5, None));
        assert_eq!(outcome(Some((6, short)), vec![open_of(1, &bytes)]), (5, Some((6, 8))));
    }
    let torn = open_of(1, &bytes[..8 + BATCH + 100]);
    assert_eq!(outcome(None, vec![torn.clone(), open_of(2, &[])]), (5, None));
    assert_eq!(outcome(None, vec![torn, open_of(2, &bytes)]), (5, Some((6, 8))));
}

#[test]
fn batches_that_a_client_has_stored_in_a_torn_write_prove_nothing() {
    let mut bytes = commits("aa");
    let stored = segment_bytes(5, 9, 0);
    bytes[8 + BATCH + 1000..][..stored.len()].copy_from_slice(&stored);
    bytes[8 + BATCH..9 * 512].fill(0);
    assert_eq!(outcome(None, vec![open_of(1, &bytes)]), (5, None));
}
