use std::io::Read;

use super::SnapshotSource;
use crate::base::crc::checksum;
use crate::base::{Index, Prng, Term};
use crate::codec::membership::Configuration;
use crate::disk::{Disk, SimulatedDisk};
use crate::format::names::{SnapshotName, snapshot_meta_name, snapshot_name};
use crate::format::{lz4, snapshot};

fn content(seed: u64, len: usize) -> Vec<u8> {
    let mut prng = Prng::new(seed);
    let mut bytes = snapshot::encode_payload_header(seed);
    while bytes.len() < len {
        let word = prng.next_u64();
        (0..1 + word % 70).for_each(|_| bytes.extend_from_slice(&word.to_le_bytes()));
    }
    bytes.truncate(len);
    bytes
}

fn put(disk: &SimulatedDisk, (term, index, time): (u64, u64, u64), content: &[u8], compress: bool) -> String {
    let name = SnapshotName { term: Term(term), index: Index(index), time };
    let mut data = content.to_vec();
    if compress {
        data.clear();
        lz4::compress(content, content.len() as u64, lz4::Blocks::All, &mut data).unwrap();
    }
    let mut meta = snapshot::encode_meta(Index(index - 1), &Configuration::default().encode());
    if !compress {
        snapshot::set_data_checksum(&mut meta, checksum(0, content));
    }
    disk.put(&snapshot_meta_name(name), &meta);
    disk.put(&snapshot_name(name), &data);
    snapshot_name(name)
}

fn open(disk: &SimulatedDisk, term: u64, index: u64) -> Result<SnapshotSource<SimulatedDisk>, String> {
    SnapshotSource::open(disk, None, (Term(term), Index(index)), None)
}

fn read(mut source: SnapshotSource<SimulatedDisk>) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes).map(|_| bytes)
}

#[test]
fn the_bytes_are_the_uncompressed_ones_whatever_the_file_is() {
    for len in [16, 17, 4096, 65_536, 65_537, 300_001] {
        for compress in [false, true] {
            let disk = SimulatedDisk::new(1);
            let content = content(5, len);
            put(&disk, (2, 9, 4), &content, compress);
            let source = open(&disk, 2, 9).unwrap();
            assert_eq!(source.data_bytes, len as u64);
            assert_eq!(source.meta.configuration_index, Index(8));
            assert!(read(source).unwrap() == content, "{len} {compress}");
        }
    }
}

#[test]
fn a_file_that_is_deleted_while_it_is_read_is_read_to_its_end() {
    let mut disk = SimulatedDisk::new(1);
    let content = content(5, 200_000);
    let name = put(&disk, (2, 9, 4), &content, true);
    let mut source = open(&disk, 2, 9).unwrap();
    let mut begin = vec![0; 1000];
    source.read_exact(&mut begin).unwrap();
    disk.unlink(&name).unwrap();
    disk.unlink(&format!("{name}.meta")).unwrap();
    assert!([begin, read(source).unwrap()].concat() == content);
    assert_eq!(open(&disk, 2, 9).err().unwrap(), "expected a snapshot at 9 or later, found none");
}

#[test]
fn the_one_that_is_wanted_comes_before_a_newer_one_and_an_older_one_never_does() {
    let disk = SimulatedDisk::new(1);
    put(&disk, (1, 5, 1), &content(1, 100), true);
    put(&disk, (2, 9, 1), &content(2, 100), true);
    let index = |term, wanted| open(&disk, term, wanted).map(|source| source.name.index.0);
    assert_eq!(index(1, 5), Ok(5));
    assert_eq!(index(2, 9), Ok(9));
    assert_eq!(index(1, 7), Ok(9));
    assert!(index(1, 10).is_err());
}

#[test]
fn damage_is_an_error_in_the_middle_that_names_the_file() {
    let disk = SimulatedDisk::new(1);
    let content = content(5, 200_000);
    let name = put(&disk, (2, 9, 4), &content, true);
    let good = disk.content(&name).unwrap();
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 4;
    for bad in [&flipped[..], &good[..good.len() - 3], &good[..good.len() / 2]] {
        disk.put(&name, bad);
        let text = read(open(&disk, 2, 9).unwrap()).unwrap_err().to_string();
        assert!(text.starts_with("snapshot-2-9-4: "), "{text}");
    }
    // An uncompressed snapshot that is cut while it is open, beyond what was read ahead.
    let name = put(&disk, (2, 9, 4), &content.repeat(2), false);
    let source = open(&disk, 2, 9).unwrap();
    let mut file = disk.clone().open(&name).unwrap();
    disk.clone().set_len(&mut file, 350_000).unwrap();
    let text = read(source).unwrap_err().to_string();
    assert_eq!(text, "snapshot-2-9-4: the file ends too early");
}

/// What a peer would install: it takes a snapshot as soon as it has the announced number of bytes.
fn installed(disk: &SimulatedDisk, loaded_checksum: Option<u32>) -> Option<(Index, Vec<u8>)> {
    let mut source = SnapshotSource::open(disk, None, (Term(2), Index(9)), loaded_checksum).ok()?;
    let mut bytes = Vec::new();
    let announced = source.data_bytes;
    if source.by_ref().take(announced).read_to_end(&mut bytes).is_err() {
        assert!((bytes.len() as u64) < announced && source.read(&mut [0]).is_err());
        return None;
    }
    Some((source.meta.configuration_index, bytes))
}

#[test]
fn no_flipped_bit_in_either_file_gives_a_peer_all_bytes_of_another_snapshot() {
    let content = content(5, 160);
    for (compress, is_of_c) in [(true, false), (false, false), (false, true)] {
        let disk = SimulatedDisk::new(1);
        let data = put(&disk, (2, 9, 4), &content, compress);
        let meta = format!("{data}.meta");
        if is_of_c {
            disk.put(&meta, &snapshot::encode_meta(Index(8), &Configuration::default().encode()));
        }
        let loaded = is_of_c.then(|| checksum(0, &content));
        let right = (Index(8), content.clone());
        for name in [data, meta] {
            assert_eq!(installed(&disk, loaded).as_ref(), Some(&right));
            let good = disk.content(&name).unwrap();
            for bit in 0..good.len() * 8 {
                let mut flipped = good.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                disk.put(&name, &flipped);
                let found = installed(&disk, loaded);
                assert!(found.is_none_or(|found| found == right), "{name}, bit {bit}, {compress}, {is_of_c}");
            }
            disk.put(&name, &good);
        }
    }
}
