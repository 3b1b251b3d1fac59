//! The fuzz target: any bytes as two states of a database. `fuzz/fuzz_targets/changes.rs` hands it to libFuzzer.

use dqlite_changes::{Change, Decoder, Error, FileImage, PageSource};

/// The first half of the bytes is the file before a commit, and the second half the file after it.
///
/// Decoding ends and does not panic. Where it succeeds, the changes add up to the number of rows.
pub fn two_states(data: &[u8]) -> Result<(), Error> {
    let (before, after) = data.split_at(data.len() / 2);
    let mut followed = 0;
    let mut expected = 0;
    let mut decoder =
        Decoder::with_content(&FileImage(before), &[], &mut |change| count(change, &mut followed))?;
    for (old, new) in [(before, after), (after, before)] {
        let written = differing_pages(old, new);
        decoder
            .decode(&FileImage(old), &FileImage(new), written, &mut |change| count(change, &mut followed))?;
        Decoder::with_content(&FileImage(new), &[], &mut |change| count(change, &mut expected))?;
        assert_eq!(followed, std::mem::take(&mut expected));
    }
    Ok(())
}

fn count(change: Change<'_>, rows: &mut i64) -> std::io::Result<()> {
    if let Change::Row(row) = change {
        *rows += i64::from(row.new.is_some()) - i64::from(row.old.is_some());
    }
    Ok(())
}

/// The pages of the new file that the old one has not, or has with other content.
pub fn differing_pages(old: &[u8], new: &[u8]) -> Vec<u32> {
    let size = FileImage(new).read(1).map_or(1, |first| first.len());
    let mut old = old.chunks(size);
    (1..)
        .zip(new.chunks(size))
        .filter(|(_, page)| old.next() != Some(page))
        .map(|(number, _)| number)
        .collect()
}
