//! Appends that take several write calls.

use super::super::PIECE_BYTES_MAX;
use super::script::{load, survivals};
use super::*;
use crate::disk::simulated::Fault;

const ENTRIES: u64 = 9;

#[test]
fn a_full_disk_at_any_piece_of_an_append_leaves_the_log_as_it_was() {
    let large = [entries(2, ENTRIES, 1, PIECE_BYTES_MAX / 4)];
    for (seed, survival) in survivals(1) {
        for operation in 0.. {
            let mut disk = SimulatedDisk::new(seed);
            let state = WriterState { next_index: Index(1), ..WriterState::default() };
            let config = WriterConfig { segment_bytes: 4 * PIECE_BYTES_MAX as u64, ..small(false) };
            let mut writer = DirectoryWriter::new(disk.clone(), state, config);
            writer.append(&[entries(1, 1, 1, 64)]).unwrap();
            disk.fail_at(operation, Fault::NoSpace);
            if !matches!(writer.append(&large), Err(StorageError::NoSpace { .. })) {
                assert_eq!(operation, 3, "the number of pieces");
                break;
            }
            writer.append(&[entries(2, 1, 2, 64)]).unwrap();
            disk.crash(survival);
            assert_eq!(load(&mut disk, false).unwrap().last_index, Index(2), "operation {operation}");
        }
    }
}
