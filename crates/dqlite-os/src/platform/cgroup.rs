//! The memory limit of this process's cgroup, as containers and systemd's `MemoryMax=` set it. Other systems than
//! Linux lack the files.

use std::fs;
use std::path::{Component, Path};

/// The lowest limit of the cgroup and its ancestors, in bytes, if that is less than the machine has.
pub fn memory_limit() -> Option<u64> {
    limit_below(Path::new("/"))
}

fn limit_below(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let limit = groups.lines().filter_map(|line| limit_of(&root.join("sys/fs/cgroup"), line)).min()?;
    // Version 1 has a huge number for "no limit".
    (limit < machine_bytes(root)?).then_some(limit)
}

/// `line` is `0::PATH` in version 2, and `ID:CONTROLLERS:PATH` in version 1.
fn limit_of(mounts: &Path, line: &str) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
    let (mount, names) = if controllers.is_empty() {
        (mounts.to_owned(), ["memory.max", "memory.high"].as_slice())
    } else if controllers.split(',').any(|controller| controller == "memory") {
        (mounts.join("memory"), ["memory.limit_in_bytes"].as_slice())
    } else {
        return None;
    };
    // A group outside the cgroup namespace has no files here.
    if Path::new(path).components().any(|part| part == Component::ParentDir) {
        return None;
    }
    // A container may have its own group at the mount point, and none of the directories in the path.
    let groups = Path::new(path).ancestors().map(|group| mount.join(group));
    let files = groups.flat_map(|group| names.iter().map(move |name| group.join(name)));
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

/// Where the size is hidden, as by systemd's `ProcSubset=pid`, any limit below an exbibyte counts.
fn machine_bytes(root: &Path) -> Option<u64> {
    let Ok(text) = fs::read_to_string(root.join("proc/meminfo")) else { return Some(1 << 60) };
    let kib = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next())?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit on a machine of 4,096,000 bytes.
    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/self/cgroup", groups);
        write("proc/meminfo", "MemTotal:       4000 kB");
        files.iter().for_each(|(name, text)| write(&format!("sys/fs/cgroup/{name}"), text));
        limit_below(root.path())
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        assert_eq!(limit("0::/", &[("memory.max", "500")]), Some(500));
        let files = [("a/memory.max", "300"), ("a/b:c/memory.max", "max"), ("other/memory.max", "100")];
        assert_eq!(limit("0::/a/b:c", &files), Some(300));
        assert_eq!(limit("0::/a", &[("a/memory.max", "300"), ("a/memory.high", "200")]), Some(200));
    }

    #[test]
    fn version_1_is_read_with_and_without_the_directories_of_the_path() {
        let groups = "5:cpu:/other\n4:memory:/docker/x\n0::/";
        assert_eq!(limit(groups, &[("memory/docker/x/memory.limit_in_bytes", "700")]), Some(700));
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "600")]), Some(600));
        assert_eq!(limit(groups, &[("memory/other/memory.limit_in_bytes", "600")]), None);
    }

    #[test]
    fn a_limit_that_cannot_be_reached_or_read_is_none() {
        assert_eq!(limit("4:memory:/", &[("memory/memory.limit_in_bytes", "9223372036854771712")]), None);
        for text in ["max", "4096000", "", "-1"] {
            assert_eq!(limit("0::/", &[("memory.max", text)]), None, "{text}");
        }
        assert_eq!(limit("0::/../a", &[("memory.max", "500")]), None);
        assert_eq!(limit("nonsense", &[("memory.max", "500")]), None);
    }
}
