//! The limits of the process, and how much of each the process uses. Only Linux tells the latter.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::cgroup;

/// A limit, in tasks or bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub most: u64,
    /// 0 if it is unknown.
    pub used: u64,
}

/// `None` stands for no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessLimits {
    /// `RLIMIT_NPROC`. The user's other processes count against it too, but are missing from `used`.
    pub user_tasks: Option<Limit>,
    /// The cgroup's `pids.max`.
    pub group_tasks: Option<Limit>,
    pub address_space: Option<Limit>,
    pub data: Option<Limit>,
    /// The most arenas that the allocator creates for threads.
    pub arenas: u64,
}

/// The limits at this moment.
pub fn process_limits() -> ProcessLimits {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let limit = |resource, field, unit: u64| {
        let used = number_after(&status, field).unwrap_or(0).saturating_mul(unit);
        getrlimit(resource).current.map(|most| Limit { most, used })
    };
    let address_space = limit(Resource::As, "VmSize:", 1024);
    ProcessLimits {
        // Other systems do not count threads as processes.
        user_tasks: limit(Resource::Nproc, "Threads:", 1).filter(|_| cfg!(target_os = "linux")),
        group_tasks: cgroup::task_limit(),
        address_space,
        data: limit(Resource::Data, "VmData:", 1024),
        arenas: address_space.map_or(0, |_| arenas_max()),
    }
}

/// The bytes of memory that the process has.
#[derive(Clone, Copy, Debug)]
pub struct Resident {
    /// With the swapped part.
    pub now: u64,
    pub peak: u64,
}

pub fn resident_memory() -> Option<Resident> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let now = number_after(&status, "VmRSS:")? + number_after(&status, "VmSwap:").unwrap_or(0);
    Some(Resident { now: now * 1024, peak: number_after(&status, "VmHWM:")? * 1024 })
}

fn number_after(status: &str, field: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
}

/// glibc creates eight arenas for each processor, unless a variable says otherwise. Other allocators reserve nothing for a thread.
#[expect(unsafe_code, reason = "asks the C library")]
fn arenas_max() -> u64 {
    if !cfg!(target_env = "gnu") {
        return 0;
    }
    // SAFETY: takes no pointer.
    let processors = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
    let chosen = std::env::var("MALLOC_ARENA_MAX").ok().and_then(|text| text.parse().ok());
    chosen.filter(|arenas| *arenas > 0).unwrap_or(8 * u64::try_from(processors).unwrap_or(1).max(2))
}

#[cfg(test)]
mod tests {
    use super::number_after;

    #[test]
    fn a_field_of_the_status_is_read_without_its_unit() {
        let status = "Name:\tThreads: 9\nVmSize:\t  123456 kB\nThreads:\t7\n";
        let numbers = ["VmSize:", "Threads:", "VmData:"].map(|field| number_after(status, field));
        assert_eq!(numbers, [Some(123_456), Some(7), None]);
    }
}
