//! Reads and replaces the files of a managed server, which lie beside those of its node.

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub use dqlite_formats::cluster::names::{NODE_STORE, SERVER_INFO};
pub use dqlite_formats::cluster::server_files::{ServerInfo, decode_store, encode_store};

use crate::disk::{Disk, RealDisk};

/// Limit for each file: enough for 4,000 servers with the longest addresses.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads a file; creates it empty if there is none.
///
/// # Errors
/// The system's error; `InvalidData` if the content is not text, `FileTooLarge` beyond 16 MiB.
pub fn read_or_create(directory: &Path, name: &str) -> io::Result<String> {
    let path = directory.join(name);
    let file = OpenOptions::new().read(true).create(true).append(true).mode(0o664).open(&path)?;
    let mut bytes = Vec::new();
    if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "expected at most 16 MiB, found a larger file",
        ));
    }
    dqlite_formats::text::decode(&bytes)
}

/// Replaces the content of a file atomically, so that neither a crash nor a reader ever finds half of it. It
/// is durable when this returns: the cluster may know the server from then on.
///
/// # Errors
/// The system's error; then the file is unchanged.
pub fn replace(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = directory.join(name);
    let permissions = fs::metadata(&path).map(|found| found.permissions());
    store(&mut RealDisk::open(directory)?, name, text.as_bytes())?;
    // A new file gets the permissions of the old one. A file that was not replaced may belong to another
    // user, who alone may set them.
    match permissions {
        Ok(old) if old != fs::metadata(&path)?.permissions() => fs::set_permissions(&path, old),
        _ => Ok(()),
    }
}

fn store<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> io::Result<()> {
    if disk.read_all(name).is_ok_and(|found| found == bytes) {
        // Skip the write, so that a server can start on a full disk. Still sync: the process that wrote the
        // file may have been killed before it did.
        let mut file = disk.open(name)?;
        disk.sync(&mut file)?;
        return disk.sync_dir();
    }
    crate::disk::replace(disk, &format!("{name}-tmp"), name, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;
    use crate::disk::simulated::{Fault, Survival};

    const STORE: &str = "v1\na:1\n7\nvoter\n";

    #[test]
    fn a_file_is_made_empty_and_replaced_whole() {
        let place = tempfile::tempdir().unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), "");
        replace(place.path(), NODE_STORE, STORE).unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), STORE);
        replace(place.path(), NODE_STORE, "v1\n").unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap(), "v1\n");
        assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_huge_file_is_refused() {
        let place = tempfile::tempdir().unwrap();
        let file = OpenOptions::new().create_new(true).write(true).open(place.path().join(NODE_STORE));
        file.unwrap().set_len(2 << 30).unwrap();
        assert_eq!(read_or_create(place.path(), NODE_STORE).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn what_is_there_already_needs_no_room() {
        let disk = SimulatedDisk::new(1);
        store(&mut disk.clone(), SERVER_INFO, b"same").unwrap();
        disk.set_capacity(Some(disk.used_bytes()));
        store(&mut disk.clone(), SERVER_INFO, b"other").unwrap_err();
        store(&mut disk.clone(), SERVER_INFO, b"same").unwrap();
    }

    #[test]
    fn a_power_cut_leaves_the_old_text_or_the_new_one_and_after_success_the_new_one() {
        for number in 0.. {
            let mut done = false;
            for survival in [Survival::Nothing, Survival::Torn, Survival::Everything] {
                let disk = SimulatedDisk::new(number);
                disk.put(SERVER_INFO, b"old");
                disk.fail_at(number, Fault::PowerOff);
                done = store(&mut disk.clone(), SERVER_INFO, b"new").is_ok();
                disk.crash(survival);
                let found = disk.content(SERVER_INFO).unwrap();
                assert!(found == b"new" || (!done && found == b"old"), "{number} {survival:?}: {found:?}");
                store(&mut disk.clone(), SERVER_INFO, b"newer").unwrap();
            }
            if done {
                break;
            }
        }
    }
}
