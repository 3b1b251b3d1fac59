//! The policy for threads that clients can multiply: how many fit within the process's limits. It makes no system call.
//!
//! All counted threads together get a third of each limit, and the host keeps the rest. No thread starts that would leave less
//! than a quarter of a limit unused, since the host may already have most of it.

use std::fmt;

use super::DEFAULT_STACK_BYTES;
use crate::platform::{Limit, ProcessLimits};

const SHARE_DIVISOR: u64 = 3;
const UNUSED_DIVISOR: u64 = 4;

/// The address space that glibc reserves for a thread's arena.
const ARENA_BYTES: u64 = if usize::BITS == 32 { 1 << 20 } else { 64 << 20 };

/// A group of threads that wants to grow.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The threads that it has now.
    pub running: usize,
    pub stack_bytes: usize,
    /// It cannot work with fewer threads, so it gets these whatever the limits are.
    pub essential: usize,
    /// It works badly with fewer threads, so these may exceed the share.
    pub basic: usize,
    /// It has no use for more threads.
    pub most: usize,
    /// The threads of the share that it leaves to other groups.
    pub leaves: usize,
}

impl Demand {
    /// For the connections of attached workers, which each keep a thread. Their statements need threads too, and a refused
    /// connection only takes a slower path.
    pub fn of_workers(running: usize, most: usize) -> Self {
        Self { running, stack_bytes: DEFAULT_STACK_BYTES, essential: 0, basic: 8, most, leaves: 8 }
    }
}

/// The threads that a group may have, including those that run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    pub threads: usize,
    /// The limit that keeps it below [`Demand::most`].
    pub limited_by: Option<Resource>,
}

/// Something that the system limits, and each thread takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    UserTasks,
    GroupTasks,
    AddressSpace,
    Data,
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UserTasks => "the limit on processes (ulimit -u)",
            Self::GroupTasks => "the cgroup's limit on tasks (pids.max)",
            Self::AddressSpace => "the limit on address space (ulimit -v)",
            Self::Data => "the limit on data (ulimit -d)",
        })
    }
}

/// What the counted threads take.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub threads: u64,
    pub stack_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub limits: ProcessLimits,
    pub own: Usage,
}

impl Budget {
    pub fn allowance(&self, demand: Demand) -> Allowance {
        let limits = [
            (Resource::UserTasks, self.limits.user_tasks),
            (Resource::GroupTasks, self.limits.group_tasks),
            (Resource::AddressSpace, self.limits.address_space),
            (Resource::Data, self.limits.data),
        ];
        let mut allowance = Allowance { threads: demand.most, limited_by: None };
        for (resource, limit) in limits {
            let Some(limit) = limit else { continue };
            let fits = |threads: &usize| self.fits(*threads, demand, resource, limit);
            let first = demand.running.max(demand.essential);
            let threads = (first + 1..=allowance.threads).take_while(fits).last().unwrap_or(first);
            if threads < allowance.threads {
                allowance = Allowance { threads, limited_by: Some(resource) };
            }
        }
        allowance
    }

    /// Whether the group may grow to this many threads.
    fn fits(&self, threads: usize, demand: Demand, resource: Resource, limit: Limit) -> bool {
        let with = |further: usize| self.taken(resource, further as u64, demand.stack_bytes as u64);
        let further = threads - demand.running;
        let used = limit.used.saturating_add(with(further) - with(0));
        let is_within_share = with(further + demand.leaves) <= limit.most / SHARE_DIVISOR;
        used <= limit.most - limit.most / UNUSED_DIVISOR && (is_within_share || threads <= demand.basic)
    }

    /// What the counted threads would take of the resource together with `further` ones.
    fn taken(&self, resource: Resource, further: u64, stack_bytes: u64) -> u64 {
        let threads = self.own.threads + further;
        let stacks = self.own.stack_bytes + further * stack_bytes;
        match resource {
            Resource::UserTasks | Resource::GroupTasks => threads,
            Resource::AddressSpace => stacks + threads.min(self.limits.arenas) * ARENA_BYTES,
            // An arena counts only as far as it is used.
            Resource::Data => stacks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node with nine threads, two of which run SQL.
    const OWN: Usage = Usage { threads: 9, stack_bytes: 42 * MIB };
    const SQL: Demand =
        Demand { running: 2, stack_bytes: 8 << 20, essential: 2, basic: 4, most: 512, leaves: 0 };

    fn threads(limits: ProcessLimits, demand: Demand) -> usize {
        Budget { limits, own: OWN }.allowance(demand).threads
    }

    fn tasks(most: u64, used: u64) -> ProcessLimits {
        ProcessLimits { user_tasks: Some(Limit { most, used }), ..ProcessLimits::default() }
    }

    #[test]
    fn without_limits_a_group_gets_all_that_it_can_use() {
        let budget = Budget { limits: ProcessLimits::default(), own: OWN };
        assert_eq!(budget.allowance(SQL), Allowance { threads: 512, limited_by: None });
        assert_eq!(threads(tasks(96_000, 200), Demand::of_workers(0, 1024)), 1024);
    }

    #[test]
    fn all_threads_together_get_a_third_of_the_tasks() {
        assert_eq!(threads(tasks(100, 10), SQL), 33 - 7);
        assert_eq!(threads(tasks(100, 10), Demand::of_workers(0, 128)), 33 - 9 - 8);
    }

    #[test]
    fn a_quarter_of_a_limit_stays_unused_whoever_has_the_rest() {
        assert_eq!([70, 74, 75, 100].map(|used| threads(tasks(100, used), SQL)), [7, 3, 2, 2]);
        assert_eq!(threads(tasks(100, 75), Demand::of_workers(0, 128)), 0);
    }

    #[test]
    fn basic_threads_exceed_the_share_and_essential_ones_any_limit() {
        assert_eq!(threads(tasks(20, 10), SQL), 4);
        assert_eq!(threads(tasks(1, 10), Demand { running: 0, ..SQL }), 2);
        assert_eq!(
            threads(tasks(1, 10), Demand { running: 40, ..SQL }),
            40,
            "running threads are not taken away"
        );
    }

    #[test]
    #[cfg(target_pointer_width = "64")]
    fn a_thread_costs_an_arena_until_the_allocator_shares_them() {
        let space = |mib, arenas| {
            let address_space = Some(Limit { most: mib * MIB, used: 100 * MIB + arenas * 64 * MIB });
            let address_space = address_space.map(|it| Limit { used: it.used.min(680 * MIB), ..it });
            threads(ProcessLimits { address_space, arenas, ..ProcessLimits::default() }, SQL)
        };
        assert_eq!([512, 1024, 2048, 4096].map(|mib| space(mib, 512)), [2, 3, 4, 12]);
        assert_eq!([512, 1024, 2048, 4096].map(|mib| space(mib, 16)), [2, 3, 4, 39]);
        assert_eq!([512, 1024].map(|mib| space(mib, 2)), [4, 23]);
    }

    #[test]
    fn the_tightest_limit_is_named() {
        let data = Some(Limit { most: 300 * MIB, used: 90 * MIB });
        let group_tasks = Some(Limit { most: 60, used: 10 });
        let allowance = |limits| Budget { limits, own: OWN }.allowance(SQL);
        let limits = ProcessLimits { group_tasks, ..tasks(100, 10) };
        assert_eq!(allowance(limits), Allowance { threads: 13, limited_by: Some(Resource::GroupTasks) });
        let limits = ProcessLimits { data, ..limits };
        assert_eq!(allowance(limits), Allowance { threads: 9, limited_by: Some(Resource::Data) });
    }
}
