use std::fs;
use std::path::Path;
use std::time::Duration;

use dqlite_wire::follow::{CommitTime, FollowEvent, PageImages, Position};

use super::{Limits, Reader, Writer, open, position_of};

const LIMITS: Limits = Limits { unread_bytes: u64::MAX, file_bytes: 2000, free_bytes: |_| u64::MAX };

fn at(index: u64) -> Position {
    Position::new(1, 1, index)
}

fn entry(index: u64) -> [FollowEvent; 3] {
    // Some are written in parts.
    let pages = if index.is_multiple_of(50) { 256 } else { 1 };
    let images = index.to_le_bytes().repeat(64 * pages);
    [
        FollowEvent::Database { name: b"app".to_vec(), page_size: 512, page_count: None },
        FollowEvent::Pages(PageImages { numbers: (1..).take(pages).collect(), images }),
        FollowEvent::EntryEnd { position: at(index), time: CommitTime { earliest_us: 1, latest_us: index } },
    ]
}

fn push(writer: &mut Writer, events: usize) {
    entry(writer.position().index + 1)[..events].iter().for_each(|event| writer.push(event).unwrap());
}

/// Takes the next entry, which must be this one.
fn pop(reader: &mut Reader, index: u64) {
    let mut events = Vec::new();
    while events.last().and_then(position_of).is_none() {
        match reader.pop(Duration::from_secs(60)).unwrap() {
            Some(FollowEvent::Heartbeat { position, .. }) => assert_eq!(position, at(index - 1)),
            Some(FollowEvent::Abandoned) => events.clear(),
            event => events.extend(event),
        }
    }
    assert!(events == entry(index), "entry {index}");
}

fn filled(directory: &Path) -> Reader {
    let (mut writer, reader) = open(directory, at(0), LIMITS).unwrap();
    (0..9).for_each(|_| push(&mut writer, 3));
    reader
}

#[test]
fn whole_entries_survive_restarts_and_their_files_go_once_they_are_read() {
    let seed = std::env::var("DQLITE_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    let place = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(seed);
    let mut read = 0;
    let mut written = 0;
    for _ in 0..300 {
        let (mut writer, mut reader) = open(place.path(), at(read), LIMITS).unwrap();
        assert_eq!(writer.position(), at(written));
        for _ in 0..random.u8(..12) {
            if random.u8(..8) == 0 {
                push(&mut writer, 2);
                writer.push(&FollowEvent::Abandoned).unwrap();
            } else if read == written || random.bool() {
                push(&mut writer, 3);
                written += 1;
            } else {
                read += 1;
                pop(&mut reader, read);
            }
        }
        push(&mut writer, random.usize(..3));
        reader.pop(Duration::ZERO).unwrap();
        assert!(fs::read_dir(place.path()).unwrap().count() as u64 <= written - read + 2);
    }
}

#[test]
fn a_start_keeps_only_what_continues_the_replica_without_a_defect() {
    let flip = |file: &Path| {
        let mut bytes = fs::read(file).unwrap();
        bytes[1000] ^= 1;
        fs::write(file, bytes).unwrap();
    };
    let cut = |file: &Path| fs::write(file, &fs::read(file).unwrap()[..72]).unwrap();
    let remove = |file: &Path| fs::remove_file(file).unwrap();
    for (damage, kept) in [(flip as fn(&Path), 4), (cut, 3), (remove, 3)] {
        let place = tempfile::tempdir().unwrap();
        let mut running = filled(place.path());
        damage(&place.path().join("1"));
        (1..=kept).for_each(|index| pop(&mut running, index));
        assert!((0..3).any(|_| running.pop(Duration::ZERO).is_err()));

        let place = tempfile::tempdir().unwrap();
        filled(place.path());
        damage(&place.path().join("1"));
        let (writer, mut reader) = open(place.path(), at(1), LIMITS).unwrap();
        assert_eq!(writer.position(), at(kept));
        (2..=kept).for_each(|index| pop(&mut reader, index));
    }
    let place = tempfile::tempdir().unwrap();
    let foreign = Position::new(2, 1, 3);
    filled(place.path());
    let (writer, mut reader) = open(place.path(), foreign, LIMITS).unwrap();
    assert_eq!((writer.position(), reader.pop(Duration::ZERO).unwrap()), (foreign, None));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_full_backlog_or_disk_holds_the_writer_and_an_error_comes_last() {
    for limits in [Limits { unread_bytes: 1000, ..LIMITS }, Limits { free_bytes: |_| 0, ..LIMITS }] {
        let place = tempfile::tempdir().unwrap();
        let (mut writer, mut reader) = open(place.path(), at(0), limits).unwrap();
        let thread = std::thread::spawn(move || {
            for _ in 0..40 {
                push(&mut writer, 3);
                assert!(writer.shared.lock().unread_bytes() < 2000);
            }
            writer.fail(anyhow::anyhow!("the end"));
        });
        (1..=40).for_each(|index| pop(&mut reader, index));
        thread.join().unwrap();
        assert_eq!(reader.pop(Duration::ZERO).unwrap_err().to_string(), "the end");
    }
}
