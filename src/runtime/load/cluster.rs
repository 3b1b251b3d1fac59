//! What the directory knows of its cluster beside the log: the identity, new addresses, and whether it is archived.

use std::io::{self, ErrorKind};

use crate::base::limits::CONFIGURATION_BYTES_MAX;
use crate::codec::moves::Moves;
use crate::consensus::Restored;
use crate::disk::Disk;
use crate::format::names::MOVED_MEMBERS;
use crate::node::cluster::admission::ClusterFiles;
use crate::storage::identity::{self, LoadedLog};
use crate::storage::records;

/// Reads these records. The log must have been loaded first.
pub fn load<D: Disk>(disk: &mut D, log: &Restored) -> Result<ClusterFiles, String> {
    let failed = |error: io::Error| format!("io: {error}");
    if log.bootstrapped_now {
        records::forget(disk).map_err(failed)?;
    }
    let found =
        LoadedLog { entries: &log.entries, configuration: (&log.configuration, log.configuration_index) };
    let identity = identity::settle(disk, found).map_err(failed)?;
    let moves = moves(disk).map_err(|text| format!("io: {MOVED_MEMBERS}: {text}"))?;
    Ok(ClusterFiles { identity, moves, expected_archives: records::expected_archives(disk) })
}

fn moves<D: Disk>(disk: &mut D) -> Result<Moves, String> {
    let bytes = match disk.read_all(MOVED_MEMBERS) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Moves::default()),
        bytes => bytes.map_err(|error| error.to_string())?,
    };
    if bytes.len() as u64 > CONFIGURATION_BYTES_MAX / 2 {
        return Err(format!("expected at most {} bytes, found {}", CONFIGURATION_BYTES_MAX / 2, bytes.len()));
    }
    Moves::decode(&String::from_utf8_lossy(&bytes))
}
