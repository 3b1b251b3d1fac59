//! Reaches a node in another container, which is possible only through a socket file in its directory.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use dqlite_os::access::file::AccessFile;
use dqlite_os::access::{caller, folder};

use crate::directory::transition::TransitionLock;

/// How long a node may take to notice the request. It checks every few seconds.
pub const SOCKET_FILE_TIMEOUT: Duration = Duration::from_secs(10);

/// A process that is being killed may keep its lock a moment longer than its socket.
const RECHECK_DELAY: Duration = Duration::from_millis(100);

/// Requests the socket file if the node runs but its socket is not visible here. Returns whether the caller should wait
/// for the file.
pub fn request_socket_file(data: &Path) -> bool {
    let Some(name) = unreachable_socket(data) else { return false };
    let request = data.join(folder::SOCKET_REQUEST);
    if request.exists() {
        return true;
    }
    dqlite_wire::pause(RECHECK_DELAY);
    unreachable_socket(data) == Some(name) && (File::create_new(&request).is_ok() || request.exists())
}

/// The name of the running node's socket, if that does not exist for this process.
fn unreachable_socket(data: &Path) -> Option<String> {
    let (file, _) = AccessFile::read(data).ok()?;
    let is_hidden = caller::open(data).ok()?.is_none() && take_lock(data)?.is_directory_in_use(data).ok()?;
    is_hidden.then_some(file.socket)
}

/// Takes the transition lock, retrying while other callers hold it briefly. Returns `None` if it stays held, as during
/// a start or stop.
fn take_lock(data: &Path) -> Option<TransitionLock> {
    let begun = Instant::now();
    loop {
        let lock = TransitionLock::try_take(data).ok()?;
        if lock.is_some() || begun.elapsed() >= RECHECK_DELAY {
            return lock;
        }
        dqlite_wire::pause(Duration::from_millis(1));
    }
}
