//! The digest of an SQLite file, to compare it with the databases of running nodes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use dqlite_formats::btree::header;

use crate::base::{PageNo, crc};
use crate::pages::content_digest;

/// What a node reports for a database with this content; `None` if it reports nothing.
///
/// # Errors
/// The file cannot be read, or has no valid page size.
pub fn file_digest(file: &File) -> io::Result<Option<u64>> {
    let mut head = [0; header::BYTES];
    file.read_exact_at(&mut head, 0)?;
    let size = header::stated_page_size(&head);
    if size < 512 || !size.is_power_of_two() {
        return Err(io::Error::other(format!("expected a page size from 512 to 65536, found {size}")));
    }
    let stored = u32::try_from(file.metadata()?.len() / u64::from(size)).map_err(io::Error::other)?;
    let image = |no: PageNo| {
        let mut image = vec![0; size as usize];
        file.read_exact_at(&mut image, u64::from(no.0 - 1) * u64::from(size)).map(|()| image)
    };
    content_digest(stored, image, |no| Ok(crc::page_checksum(&image(no)?)))
}
