//! Names slow disks. They explain other problems, but a cluster that works on them is healthy.

use dqlite_formats::protocol::report::item;
use dqlite_wire::Role;

use super::agreement;
use super::member::Member;

/// The four syncs of an election then take most of its default timeout.
const SLOW_FROM_MS: u64 = 500;

/// A line for each member whose disk test was slow.
pub fn lines(members: &[Member]) -> Vec<String> {
    members.iter().filter_map(line).collect()
}

fn line(member: &Member) -> Option<String> {
    let ms = member.get(item::DISK_TEST_MS).filter(|ms| *ms >= SLOW_FROM_MS && member.foreign.is_none())?;
    Some(format!("{} has a slow disk: a sync took {ms} ms", member.server.address))
}

/// Whether slow disks, rather than missing voters, may be why there is no leader.
pub(super) fn delay_election(members: &[Member]) -> bool {
    agreement::lost_majority(members, &[]).is_none()
        && members.iter().any(|it| it.server.role == Role::Voter && line(it).is_some())
}
