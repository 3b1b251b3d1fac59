//! The limits of this process's cgroup on memory, tasks and processor time, as containers and systemd's `MemoryMax=`, `TasksMax=`
//! and `CPUQuota=` set them. Other systems than Linux lack the files.

use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::Limit;

/// The lowest limit of the cgroup and its ancestors, in bytes, if that is less than the machine has.
pub fn memory_limit() -> Option<u64> {
    limit_below(Path::new("/"))
}

/// The lowest limit on tasks of the cgroup and its ancestors.
pub(super) fn task_limit() -> Option<Limit> {
    // A snap logs each refusal.
    static IS_FORBIDDEN: AtomicBool = AtomicBool::new(false);
    task_limit_below(Path::new("/"), &IS_FORBIDDEN)
}

/// The processors that the process can use. A quota is rounded up. The standard library rounds it down, so 1.9 would give one.
pub fn processors() -> usize {
    let without_quota = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    quota_below(Path::new("/")).unwrap_or_else(without_quota)
}

/// `None` without a quota. The result is at most the number of processors that the process may run on.
fn quota_below(root: &Path) -> Option<usize> {
    let read = |file: PathBuf| fs::read_to_string(file).ok();
    let lines = read(root.join("proc/self/cgroup"))?;
    let quotas = groups(root, &lines, "cpu").filter_map(|group| {
        let version_1 =
            || Some(read(group.join("cpu.cfs_quota_us"))? + &read(group.join("cpu.cfs_period_us"))?);
        let text = read(group.join("cpu.max")).or_else(version_1)?;
        let mut numbers = text.split_whitespace().map(|word| word.parse::<std::num::NonZero<usize>>().ok());
        Some(numbers.next()??.get().div_ceil(numbers.next()??.get()))
    });
    let quota = quotas.min()?;
    let status = read(root.join("proc/self/status"))?;
    let mask = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed:"))?;
    let allowed: u32 = mask.chars().filter_map(|digit| digit.to_digit(16)).map(u32::count_ones).sum();
    Some(quota.min(usize::try_from(allowed).ok()?).max(1))
}

fn limit_below(root: &Path) -> Option<u64> {
    let lines = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let names = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let files = groups(root, &lines, "memory").flat_map(|group| names.map(|name| group.join(name)));
    let limit = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()?;
    // Version 1 has a huge number for "no limit".
    (limit < machine_bytes(root)?).then_some(limit)
}

fn task_limit_below(root: &Path, is_forbidden: &AtomicBool) -> Option<Limit> {
    let read = |file: PathBuf| {
        if is_forbidden.load(Relaxed) {
            return None;
        }
        let text = fs::read_to_string(file);
        is_forbidden
            .fetch_or(text.as_ref().is_err_and(|it| it.kind() == ErrorKind::PermissionDenied), Relaxed);
        text.ok()
    };
    let number = |file| read(file)?.trim().parse().ok();
    let lines = read(root.join("proc/self/cgroup"))?;
    let limits = groups(root, &lines, "pids").filter_map(|group| {
        let most = number(group.join("pids.max"))?;
        Some(Limit { most, used: number(group.join("pids.current")).unwrap_or(0) })
    });
    limits.reduce(|one, other| {
        // An ancestor with a higher limit may have less left, since it counts other groups too.
        let unused = |limit: Limit| limit.most.saturating_sub(limit.used);
        let most = one.most.min(other.most);
        Limit { most, used: most - unused(one).min(unused(other)) }
    })
}

/// The directories of the process's groups and their ancestors. A line is `0::PATH` in version 2, and `ID:CONTROLLERS:PATH` in
/// version 1.
fn groups(root: &Path, lines: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
    let mounts = root.join("sys/fs/cgroup");
    let of_line = move |line| {
        let (controllers, path) = str::split_once(line, ':')?.1.split_once(":/")?;
        let mount = if controllers.is_empty() {
            mounts.clone()
        } else if controllers.split(',').any(|name| name == controller) {
            mounts.join(controller)
        } else {
            return None;
        };
        // A group outside the cgroup namespace has no files here.
        if Path::new(path).components().any(|part| part == Component::ParentDir) {
            return None;
        }
        // A container may have its own group at the mount point, and none of the directories in the path.
        Some(Path::new(path).ancestors().map(move |group| mount.join(group)))
    };
    lines.lines().filter_map(of_line).flatten()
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

    /// A machine of 4,096,000 bytes, of whose processors the process may use four.
    fn machine(groups: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/self/cgroup", groups);
        write("proc/self/status", "Cpus_allowed:\t01,0000000e\nCpus_allowed_list:\t1-3,32");
        write("proc/meminfo", "MemTotal:       4000 kB");
        files.iter().for_each(|(name, text)| write(&format!("sys/fs/cgroup/{name}"), text));
        root
    }

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit_below(machine(groups, files).path())
    }

    #[test]
    fn tasks_have_the_lowest_limit_and_the_least_room_of_the_group_and_its_ancestors() {
        let tasks = |groups, files| task_limit_below(machine(groups, files).path(), &AtomicBool::new(false));
        assert_eq!(tasks("0::/a", &[("a/pids.max", "max"), ("a/pids.current", "9")]), None);
        let version_1 = [("pids/a/pids.max", "100"), ("pids/a/pids.current", "9")];
        assert_eq!(tasks("8:pids:/a\n0::/", &version_1), Some(Limit { most: 100, used: 9 }));
        let nested = [
            ("a/b/pids.max", "100"),
            ("a/b/pids.current", "9"),
            ("a/pids.max", "500"),
            ("a/pids.current", "480"),
        ];
        assert_eq!(tasks("0::/a/b", &nested), Some(Limit { most: 100, used: 80 }));
    }

    #[test]
    fn a_quota_of_processor_time_is_rounded_up_to_at_most_the_allowed_processors() {
        let quota = |groups, files: &[_]| quota_below(machine(groups, files).path());
        for (text, processors) in
            [("190000", Some(2)), ("200000", Some(2)), ("10000", Some(1)), ("900000", Some(4)), ("max", None)]
        {
            let text = format!("{text} 100000");
            let files = [("a/cpu.max", text.as_str()), ("a/b/cpu.max", "max 100000")];
            assert_eq!(quota_below(machine("0::/a/b", &files).path()), processors, "{text}");
        }
        let version_1 = |quota| [("cpu/cpu.cfs_quota_us", quota), ("cpu/cpu.cfs_period_us", "100000")];
        assert_eq!(quota("3:cpu,cpuacct:/", &version_1("250000")), Some(3));
        assert_eq!(quota("3:cpu,cpuacct:/", &version_1("-1")), None);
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
