//! The identities of restored and of recovered clusters.

use std::io;

use sha1::{Digest, Sha1};

use crate::base::NodeId;
use crate::codec::identity::{ClusterId, ClusterIdentity, Origin};
use crate::codec::membership::Configuration;
use crate::disk::Disk;
use crate::runtime::os::clock;
use crate::storage::{identity, records};

/// Gives an empty directory a new identity, then lets `begin` restore a node there.
///
/// # Errors
/// The error of `begin` or of the disk. The directory is then left without an identity.
pub fn restoring<D: Disk>(
    disk: &mut D,
    begin: impl FnOnce(&mut D) -> Result<(), String>,
) -> Result<(), String> {
    let new = ClusterIdentity::new(random(), Origin::Restored);
    let stored = records::forget(disk).and_then(|()| identity::write(disk, &new));
    stored
        .map_err(|error| format!("write the cluster's identity: {error}"))
        .and_then(|()| begin(disk))
        .inspect_err(|_| {
            // The original error is more useful, and a leftover identity without a log has no effect on a
            // node.
            let _ = records::forget(disk);
        })
}

/// The identity of this directory's cluster after a recovery to `members`.
///
/// Several members may each be recovered with the same list, whatever their logs, so their identity depends
/// only on that list and on the number of earlier recoveries. A sole member need not agree with any other, so
/// its ID is random.
pub fn recovered<D: Disk>(disk: &mut D, members: &Configuration) -> io::Result<ClusterIdentity> {
    let ids: Vec<NodeId> = members.servers.iter().map(|server| server.id).collect();
    let id = |generation| if ids.len() == 1 { random() } else { derived(members, generation) };
    Ok(ClusterIdentity::recovered(identity::read(disk)?.as_ref(), &ids, id))
}

fn derived(members: &Configuration, generation: u64) -> ClusterId {
    let mut servers: Vec<_> = members.servers.iter().map(|server| (server.id, &server.address)).collect();
    servers.sort_unstable();
    let mut hash = Sha1::new().chain_update(generation.to_le_bytes());
    for (id, address) in servers {
        hash = hash.chain_update(id.0.to_le_bytes()).chain_update(address).chain_update([0]);
    }
    ClusterId(hash.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}

fn random() -> ClusterId {
    let mut bytes = [0; 8];
    ClusterId(getrandom::fill(&mut bytes).map_or_else(|_| clock::wall_ns(), |()| u64::from_le_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Role;
    use crate::codec::membership::Server;
    use crate::disk::SimulatedDisk;

    fn after(before: Option<&ClusterIdentity>, ids: &[u64]) -> ClusterIdentity {
        let mut disk = SimulatedDisk::new(1);
        before.into_iter().for_each(|before| identity::write(&mut disk, before).unwrap());
        let server = |&id: &u64| Server { id: NodeId(id), address: format!("host{id}"), role: Role::Voter };
        recovered(&mut disk, &Configuration { servers: ids.iter().map(server).collect() }).unwrap()
    }

    #[test]
    fn members_of_one_recovery_agree_and_a_later_one_differs() {
        let first = after(Some(&ClusterIdentity::new(ClusterId(1), Origin::Founded)), &[1, 2]);
        assert_eq!(first.id, after(None, &[2, 1]).id, "it never knew the old identity");
        assert_eq!(first.id, ClusterId(0xebd9_1287_b6aa_1edc), "other releases must derive the same");
        assert_ne!(first.id, after(None, &[1, 3]).id);
        assert_ne!(first.id, after(Some(&first), &[1, 2]).id);
        assert_ne!(after(None, &[1]).id, after(None, &[1]).id);
    }
}
