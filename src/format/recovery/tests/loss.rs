//! Segments of ours, whose batches have marks.

use super::*;
use crate::base::Prng;
use crate::base::crc::checksum;
use crate::format::recovery::Loss;

fn marked(first: u64, last: u64) -> Vec<u8> {
    batches(first, last, 0, true)
}

fn marked_closed(first: u64, last: u64) -> ClosedSegment {
    closed_of(first, last, &marked(first, last))
}

fn marked_open(counter: u64, first: u64, last: u64) -> SegmentFile {
    let mut bytes = marked(first, last);
    bytes.resize(4096, 0);
    file(&open_name(counter), &bytes)
}

fn loss(plan: &LogPlan) -> (u64, u64, bool) {
    let Loss { first, last, misplaced, .. } = plan.loss.as_ref().unwrap();
    (first.0, last.0, *misplaced)
}

#[test]
fn entries_whose_segment_is_missing_are_named() {
    let log = Log { closed: vec![marked_closed(1, 4)], open: vec![marked_open(2, 9, 12)] };
    let found = plan(&log, None, RECOVER).unwrap();
    assert_eq!((range(&found), loss(&found)), ((1, 4), (5, 12, true)));
    assert_eq!(found.loss.unwrap().why, "open-2: expected entry 5 first, found entry 9");
    assert_eq!(
        found.steps,
        [RecoveryStep::Rename { from: "open-2".to_owned(), to: "corrupt-9-open-2".to_owned() }]
    );

    let log = Log { closed: vec![marked_closed(1, 4), marked_closed(9, 10)], open: Vec::new() };
    let found = plan(&log, None, RECOVER).unwrap();
    assert_eq!((range(&found), loss(&found)), ((1, 4), (5, 10, true)));
}

#[test]
fn a_segment_of_an_earlier_time_is_not_taken_for_the_end_of_the_log() {
    let log = Log { closed: vec![marked_closed(1, 9)], open: vec![marked_open(1, 3, 5)] };
    assert_eq!(loss(&plan(&log, None, RECOVER).unwrap()), (10, 10, true));
    // Nor is one with another's name.
    let log = Log { closed: vec![marked_closed(1, 4), closed_of(5, 8, &marked(1, 4))], open: Vec::new() };
    let found = plan(&log, None, RECOVER).unwrap();
    assert!(found.loss.unwrap().why.ends_with("expected entry 5, found entry 1"));
}

#[test]
fn an_outdated_segment_with_one_batch_is_not_appended_far_behind_the_end() {
    for end in [100, 20_000, 3_000_000, 9_000_000] {
        for successor in [None, Some(marked_closed(5, 8))] {
            let closed = [Some(marked_closed(1, 4)), successor, Some(marked_closed(end - 5, end))];
            let log =
                Log { closed: closed.into_iter().flatten().collect(), open: vec![marked_open(1, 5, 5)] };
            let found = plan(&log, Some(end - 2), RECOVER).unwrap();
            assert_eq!(found.last_index(), Index(end));
            let loss = found.loss.unwrap();
            // Beyond the range of a mark, the segment may seem to be ahead of the log.
            assert!(loss.misplaced && (loss.is_outdated_segment || end > 1 << 21));
        }
    }
}

#[test]
fn an_outdated_segment_is_recognised_in_a_log_whose_payloads_were_not_read() {
    let mut skimmed = marked_closed(5, 17_000);
    skimmed.file.entries.iter_mut().for_each(|entry| entry.payload = Payload::on_disk(8));
    for last in [5, 6] {
        let log =
            Log { closed: vec![marked_closed(1, 4), skimmed.clone()], open: vec![marked_open(1, 5, last)] };
        assert!(plan(&log, Some(17_000), RECOVER).unwrap().loss.unwrap().is_outdated_segment);
    }
}

#[test]
fn a_batch_of_c_is_appended_although_its_leftovers_are_an_old_mark() {
    for mark in [5, 7, 500] {
        let closed = vec![marked_closed(1, 4), marked_closed(5, 8), marked_closed(19_995, 20_000)];
        let log = Log { closed, open: vec![file("open-1", &batches(mark, mark, 1, true))] };
        let found = plan(&log, Some(19_998), RECOVER).unwrap();
        assert_eq!((found.last_index(), found.loss), (Index(20_001), None));
    }
}

#[test]
fn what_a_snapshot_covers_is_not_missed_and_open_segments_are_found_behind_it() {
    for (closed, first) in [(vec![marked_closed(1, 4)], 21), (Vec::new(), 21), (Vec::new(), 15)] {
        let log = Log { closed, open: vec![marked_open(2, first, 30)] };
        let found = plan(&log, Some(20), STRICT).unwrap();
        assert_eq!((range(&found), &found.loss), ((first, 30), &None));
    }
    let log = Log { closed: Vec::new(), open: vec![marked_open(2, 25, 30)] };
    assert_eq!(loss(&plan(&log, Some(20), RECOVER).unwrap()), (21, 30, true));
}

#[test]
fn a_damaged_batch_in_front_of_a_later_write_is_a_loss() {
    for closed in [false, true] {
        let mut bytes = marked(5, 9);
        bytes[8 + 40 + 33] ^= 1;
        let mut log = Log { closed: vec![marked_closed(1, 4)], open: vec![file("open-1", &bytes)] };
        if closed {
            log = Log { closed: vec![marked_closed(1, 4), closed_of(5, 9, &bytes)], open: Vec::new() };
        }
        let found = plan(&log, None, RECOVER).unwrap();
        assert_eq!((range(&found), loss(&found)), ((1, 5), (6, 9, false)));
        assert!(found.loss.unwrap().why.ends_with("data checksum mismatch") != closed);
        assert!(
            matches!(&found.steps[..], [RecoveryStep::Copy { .. }, RecoveryStep::Cut { .. }]),
            "{:?}",
            found.steps
        );
    }
}

#[test]
fn a_segment_that_follows_proves_what_was_in_the_one_before() {
    let mut bytes = marked(5, 6);
    bytes[8 + 40 + 33] ^= 1;
    bytes.resize(4096, 0);
    let log =
        Log { closed: vec![marked_closed(1, 4)], open: vec![file("open-1", &bytes), marked_open(2, 7, 8)] };
    let found = plan(&log, None, RECOVER).unwrap();
    assert_eq!((range(&found), loss(&found)), ((1, 5), (6, 8, false)));
}

#[test]
fn of_a_write_that_was_torn_the_bytes_are_kept_and_nothing_is_missed() {
    let entry = |index| Entry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Command,
        payload: Payload::from_bytes(&[7; 8]),
    };
    let mut bytes = marked(5, 5);
    for (index, before) in [(6, Before::Durable), (7, Before::SameWrite), (8, Before::SameWrite)] {
        encode_batch(&[entry(index)], before, &mut bytes);
    }
    bytes[8 + 40 + 33] ^= 1;
    let log = Log { closed: vec![marked_closed(1, 4)], open: vec![file("open-1", &bytes)] };
    for settings in [RECOVER, STRICT] {
        let found = plan(&log, None, settings).unwrap();
        assert_eq!((range(&found), &found.loss), ((1, 5), &None));
        assert!(
            matches!(&found.steps[..], [RecoveryStep::CopyTorn { .. }, RecoveryStep::Cut { .. }]),
            "{:?}",
            found.steps
        );
    }
}

/// Puts `leftovers` where C sets nothing, into each batch.
fn of_c(first: u64, last: u64, leftovers: impl Fn(u64) -> [u8; 3]) -> Vec<u8> {
    let mut bytes = batches(first, last, 0, false);
    let infos = decode(&bytes).batches;
    for (number, batch) in (0..).zip(infos) {
        let at = usize::try_from(batch.offset).unwrap();
        let head = at + 16..at + 16 + 16 * usize::try_from(batch.count).unwrap();
        bytes[at + 25..at + 28].copy_from_slice(&leftovers(number));
        let crc = checksum(0, &bytes[at + 8..head.end]);
        bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
    }
    bytes
}

#[test]
fn what_c_has_left_in_these_bytes_moves_no_segment() {
    let mut prng = Prng::for_test(5);
    for round in 0..500 {
        let same = prng.next_u64().to_le_bytes();
        let mut any = |_| [(); 3].map(|()| u8::try_from(prng.below(256)).unwrap());
        let random: Vec<[u8; 3]> = (0..8).map(&mut any).collect();
        let leftovers = |number: u64| match round % 2 {
            0 => [same[0], same[1], same[2] | 0x80],
            _ => random[usize::try_from(number % 8).unwrap()],
        };
        let closed = |first, last| closed_of(first, last, &of_c(first, last, leftovers));
        let mut open = of_c(9, 9 + round % 3, leftovers);
        open.resize(4096, 0);
        let log =
            Log { closed: vec![closed(1, 4), closed(5, 5), closed(6, 8)], open: vec![file("open-1", &open)] };
        let found = plan(&log, None, STRICT).unwrap();
        assert_eq!((range(&found), &found.loss), ((1, 9 + round % 3), &None), "round {round}");
    }
}

#[test]
fn a_configuration_in_front_of_the_damage_does_not_count_as_lost() {
    // Entry 1 is a configuration that cannot be decoded.
    let mut bytes = marked(1, 6);
    bytes[8 + 4 * 40 + 33] ^= 1;
    let log = Log { closed: vec![closed_of(1, 6, &bytes)], open: Vec::new() };
    let found = plan(&log, None, RECOVER).unwrap();
    assert_eq!((range(&found), loss(&found)), ((1, 4), (5, 6, false)));
    assert!(!found.loss.unwrap().may_hide_change());
}

#[test]
fn a_loss_begins_after_the_snapshot_if_the_damage_lies_before_it() {
    let mut bytes = marked(5, 12);
    bytes[8 + 2 * 40 + 33] ^= 1;
    let log = Log { closed: vec![marked_closed(1, 4)], open: vec![file("open-1", &bytes)] };
    let found = plan(&log, Some(8), RECOVER).unwrap();
    assert_eq!((range(&found), loss(&found)), ((9, 8), (9, 12, false)));
}
