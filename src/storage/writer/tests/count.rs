//! Number of files of the log: as many as its bytes fill, whatever happens to it.

use super::*;
use crate::disk::simulated::{Fault, Survival};
use crate::format::segment::{Before, encode_batch};
use crate::storage::loader::{LoadOptions, load};

const ROUNDS: u64 = 1000;

fn is_segment(name: &str) -> bool {
    name.starts_with("open-") || name.starts_with(|first: char| first.is_ascii_digit())
}

fn segments(disk: &SimulatedDisk) -> u64 {
    names(disk).iter().filter(|name| is_segment(name)).count() as u64
}

fn bytes_of(batch: &[Entry]) -> u64 {
    let mut bytes = Vec::new();
    encode_batch(batch, Before::Durable, &mut bytes);
    bytes.len() as u64
}

#[test]
fn barriers_snapshots_and_appends_that_fail_take_no_files_of_their_own() {
    for prewrite in [false, true] {
        let disk = SimulatedDisk::new(1);
        let state = WriterState { next_index: Index(1), ..WriterState::default() };
        let mut writer = DirectoryWriter::new(disk.clone(), state, small(prewrite));
        let mut index = 1;
        let mut bytes = 0;
        let mut refused = 0;
        let mut append = |writer: &mut DirectoryWriter<SimulatedDisk>, batch: Vec<Entry>| {
            let size = bytes_of(&batch);
            let done = writer.append(&[batch]);
            bytes += if done.is_ok() { size } else { 0 };
            (done, bytes)
        };
        append(&mut writer, entries(1, 1, 1, 64)).0.unwrap();
        for round in 1..=ROUNDS {
            if round % 3 == 0 {
                disk.fail_at(0, Fault::NoSpace);
            }
            match append(&mut writer, entries(index + 1, 1, 1, 16)).0 {
                Err(StorageError::NoSpace { .. }) => refused += 1,
                Ok(()) => index += 1,
                Err(error) => panic!("round {round}: {error}"),
            }
            let kind = EntryKind::Barrier;
            let payload = Payload::from_bytes(&[0; 8]);
            let barrier = Entry { index: Index(index + 1), term: Term(1), kind, payload };
            let (done, bytes) = append(&mut writer, vec![barrier]);
            done.unwrap();
            index += 1;
            writer.install_snapshot_files(snapshot(&disk, index, 1), u64::MAX).unwrap();
            prepare(&mut writer, &disk).unwrap();
            let found = segments(&disk);
            let most = bytes.div_ceil(4096) + 3;
            assert!(found <= most, "round {round}: {found} files for {bytes} bytes, {most} at most expected");
        }
        assert!(refused > 100, "{refused} appends had no room");
        // The log is complete.
        drop(writer);
        disk.crash(Survival::Nothing);
        let loaded =
            load(&mut disk.clone(), &LoadOptions { auto_recovery: false, id: NodeId(1), wall_ns: 1 })
                .unwrap();
        assert_eq!(loaded.last_index, Index(index));
    }
}
