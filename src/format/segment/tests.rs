use super::super::{Class, FormatError};
use super::{
    BatchInfo, Before, Mark, SEGMENT_HEADER, Segment, batch_bytes, behind, decode, encode_batch,
    imitates_head,
};
use crate::base::{Entry, EntryKind, Index, Payload, Prng, Term};

fn entry(index: u64, len: usize) -> Entry {
    let payload = Payload::from_bytes(&vec![0xa5; len]);
    Entry { index: Index(index), term: Term(2), kind: EntryKind::Command, payload }
}

/// Two batches: entries 1 and 2, entry 3.
fn sample() -> Vec<u8> {
    let mut bytes = SEGMENT_HEADER.to_vec();
    encode_batch(&[entry(1, 16), entry(2, 8)], Before::Durable, &mut bytes);
    encode_batch(&[entry(3, 24)], Before::Durable, &mut bytes);
    bytes
}

fn end_of(segment: &Segment<'_>) -> String {
    segment.end.as_ref().unwrap_err().text.clone()
}

#[test]
fn batches_are_laid_out_as_c_does_and_read_back() {
    let bytes = sample();
    assert_eq!(bytes.len(), 8 + 72 + 56);
    assert_eq!(batch_bytes(&[entry(1, 16), entry(2, 8)]), 72);
    assert_eq!(bytes[16..24], 2u64.to_le_bytes());
    // The bytes that C does not read: this is entry 1, behind synced bytes.
    assert_eq!(bytes[24..40], [2, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0xc0, 16, 0, 0, 0]);
    assert_eq!(bytes[40..56], [2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0]);
    let segment = decode(&bytes);
    assert_eq!(segment.end, Ok(()));
    let first = BatchInfo { offset: 8, len: 72, count: 2, mark: Mark::decode(&[1, 0, 0xc0]) };
    let second = BatchInfo { offset: 80, len: 56, count: 1, mark: Mark::decode(&[3, 0, 0xc0]) };
    assert_eq!(segment.batches, [first, second]);
    assert_eq!(segment.entries.iter().map(|entry| entry.payload.len()).collect::<Vec<_>>(), [16, 8, 24]);
    assert_eq!(segment.used, 136);
}

#[test]
fn zeros_after_the_last_batch_end_the_log() {
    let mut bytes = sample();
    bytes.resize(4096, 0);
    let segment = decode(&bytes);
    assert_eq!((segment.used, segment.entries.len(), segment.tail_zero), (136, 3, true));
    assert_eq!(end_of(&segment), "entries batch 3 starting at byte 136: entries count in preamble is zero");
}

#[test]
fn defects_have_the_class_and_text_of_c() {
    let check = |bytes: &[u8], class: Class, text: &str| {
        assert_eq!(decode(bytes).end, Err(FormatError::new(class, text)));
    };
    let change = |at: usize, byte: u8| {
        let mut bytes = sample();
        bytes[at] = byte;
        bytes
    };
    check(&[], Class::Corrupt, "file is empty");
    check(&sample()[..5], Class::Io, "file has only 5 bytes");
    check(&change(0, 2), Class::Corrupt, "unexpected format version 2");
    let second = "entries batch 2 starting at byte 80: ";
    let text = |rest: &str| format!("{second}{rest}");
    check(&change(100, 1), Class::Corrupt, &text("header checksum mismatch"));
    check(&change(120, 1), Class::Corrupt, &text("data checksum mismatch"));
    check(&change(91, 1), Class::Corrupt, &text("entries count 16777217 in preamble is too high"));
    check(&sample()[..83], Class::Io, &text("read preamble: short read: 3 bytes instead of 8"));
    check(&sample()[..86], Class::Io, &text("read preamble: short read: 6 bytes instead of 8"));
    check(&sample()[..92], Class::Io, &text("read preamble: short read: 4 bytes instead of 8"));
    check(&sample()[..100], Class::Io, &text("read header: short read: 4 bytes instead of 16"));
    check(&sample()[..130], Class::Io, &text("read data: short read: 18 bytes instead of 24"));
}

#[test]
fn an_unknown_type_under_a_good_checksum_is_malformed() {
    let mut bytes = sample();
    bytes[104] = 9;
    let crc = crate::base::crc::checksum(0, &bytes[88..112]);
    bytes[80..84].copy_from_slice(&crc.to_le_bytes());
    let segment = decode(&bytes);
    assert_eq!(segment.end.as_ref().unwrap_err().class, Class::Malformed);
    assert!(end_of(&segment).ends_with("or 3 (change), found 9"));
    assert_eq!(segment.entries.len(), 2);
}

#[test]
fn no_bytes_make_decoding_panic_and_what_is_used_is_good() {
    let whole = sample();
    let mut prng = Prng::for_test(3);
    for round in 0..30_000 {
        let mut bytes = whole.clone();
        let at = usize::try_from(prng.below(bytes.len() as u64)).unwrap();
        bytes[at] ^= prng.next_u64().to_le_bytes()[0];
        bytes.truncate(usize::try_from(prng.below(140)).unwrap());
        let segment = decode(&bytes);
        let used = usize::try_from(segment.used).unwrap();
        assert!(used <= bytes.len(), "round {round}");
        assert_eq!(segment.entries.len() as u64, segment.batches.iter().map(|b| b.count).sum::<u64>());
        if used > 8 {
            assert_eq!(decode(&bytes[..used]).end, Ok(()), "round {round}");
        }
    }
}

/// Whether the batches behind the one at `at` are good.
fn goods(bytes: &[u8], at: u64) -> Vec<bool> {
    behind(bytes, at).iter().filter(|batch| batch.offset > at).map(|batch| batch.good).collect()
}

#[test]
fn batches_behind_a_damaged_one_are_found() {
    let mut bytes = sample();
    assert_eq!(goods(&bytes, 136), [], "nothing follows the last batch");
    bytes[60] ^= 1;
    assert_eq!(decode(&bytes).used, 8);
    assert_eq!(goods(&bytes, 8), [true]);
    bytes[120] ^= 1;
    assert_eq!(goods(&bytes, 8), [false], "the second one is damaged too");
}

#[test]
fn behind_a_damaged_head_batches_are_looked_for() {
    for at in 8..56 {
        let mut bytes = sample();
        bytes[at] ^= 1 << (at % 8);
        let found = behind(&bytes, 8);
        assert_eq!(found.last().map(|batch| batch.good), Some(true), "byte {at}");
        assert_eq!(found.last().unwrap().mark.unwrap().first(Index(1)), Index(3));
    }
}

#[test]
fn behind_a_head_that_may_be_unwritten_only_entries_that_can_be_applied_count() {
    for (kind, found_behind_unwritten) in [(EntryKind::Command, 0), (EntryKind::Barrier, 1)] {
        let mut whole = SEGMENT_HEADER.to_vec();
        encode_batch(&[entry(1, 456)], Before::Durable, &mut whole);
        encode_batch(&[entry(2, 512)], Before::Durable, &mut whole);
        encode_batch(&[Entry { kind, ..entry(3, 8) }], Before::Durable, &mut whole);
        // The second batch begins in one sector and goes on in the next.
        for (zeros, found) in [
            (496..512, found_behind_unwritten),
            (512..1024, found_behind_unwritten),
            (496..504, 1),
            (520..528, 1),
        ] {
            let mut bytes = whole.clone();
            bytes[zeros.clone()].fill(0);
            assert_eq!(goods(&bytes, 496).len(), found, "{zeros:?}");
        }
    }
}

/// Heads in a row, each of which claims `len` bytes of data.
fn heads(count: usize, len: usize) -> Vec<u8> {
    let mut batch = Vec::new();
    encode_batch(&[entry(2, len)], Before::Durable, &mut batch);
    batch[..32].repeat(count)
}

#[test]
fn heads_in_the_data_hide_no_batch_and_a_flood_of_them_is_checked_once() {
    for count in [1, 30_000] {
        let mut bytes = SEGMENT_HEADER.to_vec();
        let payload = Payload::from_bytes(&heads(count, 1 << 20));
        encode_batch(&[Entry { payload, ..entry(1, 0) }], Before::Durable, &mut bytes);
        let offset = bytes.len() as u64;
        encode_batch(&[Entry { kind: EntryKind::Barrier, ..entry(2, 8) }], Before::Durable, &mut bytes);
        bytes.resize(2 << 20, 0);
        bytes[8..40].fill(1);
        assert_eq!(behind(&bytes, 8).last().map(|batch| batch.offset), Some(offset));
    }
}

#[test]
fn a_part_of_zeros_can_be_the_term_of_an_imitated_head_only_if_it_is_one_word() {
    let head = heads(1, 8);
    let imitates = |zeros| imitates_head([&head[..16], &vec![0; zeros], &head[24..]].into_iter());
    assert_eq!([8, 16, 24, 4096].map(imitates), [true, false, false, false]);
}

#[test]
fn data_imitates_a_head_wherever_its_parts_end() {
    let data = [&[0xa5; 16], &heads(1, 8)[..], &[0xa5; 16]].concat();
    for at in (0..=data.len()).step_by(8) {
        assert!(imitates_head([&data[..at], &data[at..]].into_iter()), "{at}");
    }
    let mut prng = Prng::for_test(1);
    let noise: Vec<u8> = (0..50_000).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
    assert!(!imitates_head([&noise[..], &[0; 4096]].into_iter()));
}
