//! Reads files that are always small, such as settings and certificates. A wrong path may name a database or a device.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size limit: about five times the bundle of all public CAs.
const BYTES_MAX: u64 = 1 << 20;

/// The bytes of a file of at most 1 MiB. A larger one is refused without being read to its end.
pub fn read_small_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "expected at most 1 MiB, found a larger file",
        ));
    }
    Ok(bytes)
}
