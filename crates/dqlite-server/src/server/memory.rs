//! The node's memory budget. Under a cgroup's limit no allocation fails: the kernel kills the process. So that limit
//! gives the default.

use dqlite::admin::SettingValues;
use dqlite_formats::settings::{MEMORY_MIB, MEMORY_MIB_MIN};

use crate::messages::log;
use crate::platform;
use crate::settings::variables;

/// What a node needs beside its budget, without transactions.
const FIXED_MIB: u64 = 64;

/// The largest default; on 32 bits that of the library.
const MOST_MIB: u64 = if usize::BITS == 32 { 256 } else { 1 << 20 };

/// Sets `--memory` or the default.
pub fn apply(values: &mut SettingValues, given: Option<u64>) -> anyhow::Result<()> {
    if let Some(mib) = given {
        return variables::set_memory(values, mib);
    }
    if let Some(limit) = platform::memory_limit()
        && !variables::sets_for_library(&MEMORY_MIB)
    {
        let limit = limit >> 20;
        let budget = budget_within(limit);
        log::info(format_args!(
            "the cgroup limits memory to {limit} MiB, so the memory budget is {budget} MiB; --memory sets another"
        ));
        values.set_number(&MEMORY_MIB, budget);
    }
    Ok(())
}

/// Half is left to transactions, connections, and the system's cache of the page file.
fn budget_within(limit_mib: u64) -> u64 {
    (limit_mib.saturating_sub(FIXED_MIB) / 2).clamp(MEMORY_MIB_MIN, MOST_MIB)
}

#[cfg(test)]
mod tests {
    use super::{MOST_MIB, budget_within};

    #[test]
    fn the_default_is_within_the_limit_and_one_that_the_library_takes() {
        assert_eq!([0, 64, 128, 512, u64::MAX].map(budget_within), [16, 16, 32, 224, MOST_MIB]);
    }
}
