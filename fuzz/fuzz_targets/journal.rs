//! A replica's journal: for each record a byte for its kind, one for its length, and its body. Patches can be repeated.
#![no_main]

#[path = "../../crates/dqlite-archive/src/replica/digests.rs"]
#[allow(unused)]
mod digests;
#[path = "../../crates/dqlite-archive/src/replica/files.rs"]
#[allow(unused)]
mod files;
#[path = "../../crates/dqlite-archive/src/replica/journal.rs"]
#[allow(unused)]
mod journal;

use std::fs;

use dqlite_archive::replica::diff;
use journal::{Journal, Side};
use twox_hash::XxHash3_64;

fn with_checksums(mut data: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    while let [kind, length, rest @ ..] = data
        && let Some((body, rest)) = rest.split_at_checked(usize::from(*length))
    {
        file.extend(XxHash3_64::oneshot(body).wrapping_add(u64::from(*kind)).to_le_bytes());
        file.extend([&[*length, 0, 0, 0, *kind], body].concat());
        data = rest;
    }
    [&file, data].concat()
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let directory = std::env::temp_dir().join(format!("fuzz-journal-{}", std::process::id()));
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("journal-0"), with_checksums(data)).unwrap();
    let journal = Journal::open(&directory).unwrap();
    fs::remove_dir_all(&directory).unwrap();
    let _may_be_damaged = journal.scan(0, |entry| {
        assert!(entry.start < entry.next && entry.next <= journal.end());
        for patch in &entry.patches {
            let mut image = [0; 512];
            journal.apply(patch, Side::After, &mut image)?;
            let after = image;
            journal.apply(patch, Side::Before, &mut image).unwrap();
            journal.apply(patch, Side::After, &mut image).unwrap();
            assert_eq!(image, after);
        }
        journal.end_before(entry.next).map(|_| true)
    });
});
