//! The files that other processes have open, as far as Linux's `/proc` shows them to this user.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A descriptor's link has this permission if the file is open for writing.
const WRITABLE: u32 = 0o200;

/// A process that has a file of this directory open for writing, if `is_wanted` accepts the file's name.
pub fn writer_in(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> Option<u32> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let writes = |link: &Path| {
        // The rest of the path differs in another mount namespace.
        let target = fs::read_link(link).ok()?;
        let name = target.file_name()?.to_str().filter(|name| is_wanted(name))?;
        let is_writable = fs::symlink_metadata(link).ok()?.mode() & WRITABLE != 0;
        Some(is_writable && identity(&directory.join(name))? == identity(link)?)
    };
    let processes = fs::read_dir("/proc").ok()?.flatten();
    processes.filter_map(|process| process.file_name().to_str()?.parse().ok()).find(|pid: &u32| {
        let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors.any(|descriptor| writes(&descriptor.path()) == Some(true))
    })
}
