//! Identity checks: whether servers use their own ids. This covers this node at its start, and others that
//! connect.
//!
//! No file records the ID of its node, and not every peer names its cluster (see `admission`). Members may also know a
//! server by an address other than the one it sends. So most contradictions are only logged, as in the C library. One
//! is an error: an id that two servers use at the same time. A node of another cluster, or one with a wrong id, would
//! acknowledge entries that the real member does not have.

use std::collections::BTreeMap;

use crate::base::{NodeId, Time};
use crate::codec::membership::Configuration;

/// Limit for remembered servers that use a member's id.
const IMPOSTORS_MAX: usize = 16;

/// A server that uses a member's id.
#[derive(Debug)]
struct Impostor {
    /// The real member has sent messages since this server connected, which proves that there are two.
    is_confirmed: bool,
    /// When this server was refused last.
    refused: Time,
}

/// A warning for the log when this node starts as `id` at `address`, and its directory lists another ID or
/// address for it.
pub(super) fn identity_warning(id: NodeId, address: &str, members: &Configuration) -> Option<String> {
    let own = members.get(id);
    // The only member corrects its address itself.
    if own.is_some_and(|own| own.address == address || members.servers.len() == 1) {
        return None;
    }
    let other = members.servers.iter().find(|other| other.address == address);
    let known = own.map_or_else(|| "no member".to_owned(), |own| format!("at {}", own.address));
    match (own, other) {
        (_, Some(other)) => Some(format!(
            "started as node {id} at {address}, where the members in this directory have node {}, and node {id} is {known}: if the \
             directory is that of node {0}, stop this server at once and start it as node {0}; if it takes its place, remove \
             node {0} and add node {id}",
            other.id
        )),
        (Some(_), None) => Some(format!(
            "started as node {id} at {address}, but the members in this directory have it {known}: unless that leads here too, remove \
             node {id} and add it with its new address"
        )),
        (None, None) => None,
    }
}

/// Servers that use the id of a member, by id and address.
#[derive(Debug, Default)]
pub(super) struct Impostors(BTreeMap<(NodeId, String), Impostor>);

impl Impostors {
    /// Checks that a server that connects as `id` from `address` is not a second server with this id. The
    /// real member, at the address in the configuration, keeps sending on its own connection:
    /// `is_active_at` tells whether a server with this id and the given address does.
    ///
    /// A server that has moved is accepted: its old connection is closed, or silent before long. If the old
    /// address sends messages after a new one connected, there are two servers. Then the new one is refused,
    /// even when the member falls silent, until the configuration has its address.
    ///
    /// # Errors
    /// There are two servers; the text is for the log.
    pub fn check_claim(
        &mut self,
        (id, address): (NodeId, &str),
        members: &Configuration,
        is_active_at: impl FnOnce(&str) -> bool,
        now: Time,
    ) -> Result<(), String> {
        let Some(member) = members.get(id) else { return Ok(()) };
        if member.address == address {
            let others = self.0.iter_mut().filter(|((claimed, _), _)| *claimed == id);
            others.for_each(|(_, other)| other.is_confirmed = true);
            return Ok(());
        }
        let claim = (id, address.to_owned());
        if self.0.get(&claim).is_none_or(|known| !known.is_confirmed) && !is_active_at(&member.address) {
            self.0.remove(&claim);
            return Ok(());
        }
        let listed = &member.address;
        self.remember(claim, now);
        Err(format!(
            "two servers claim node ID {id}: the one at {listed}, the member's listed address, is accepted; \
             the one at {address} is not. It may have the wrong ID for its directory, or belong to another \
             cluster that also has a node {id}"
        ))
    }

    /// Remembers a refused server, if necessary in place of the one that has been away for the longest time.
    fn remember(&mut self, claim: (NodeId, String), now: Time) {
        if self.0.len() >= IMPOSTORS_MAX && !self.0.contains_key(&claim) {
            let oldest = self.0.iter().min_by_key(|(_, known)| known.refused);
            if let Some(oldest) = oldest.map(|(claim, _)| claim.clone()) {
                self.0.remove(&oldest);
            }
        }
        self.0.entry(claim).or_insert(Impostor { is_confirmed: false, refused: now }).refused = now;
    }

    /// Forgets the servers that use the id of a removed member, or have the member's address now.
    pub fn forget_removed(&mut self, members: &Configuration) {
        self.0.retain(|(id, address), _| members.get(*id).is_some_and(|member| member.address != *address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Role;
    use crate::codec::membership::Server;

    #[test]
    fn a_server_is_told_when_the_members_in_its_directory_know_it_otherwise() {
        let server = |id| Server { id: NodeId(id), address: format!("host{id}"), role: Role::Voter };
        let members = Configuration { servers: (1..=3).map(server).collect() };
        let warning = |id, address| identity_warning(NodeId(id), address, &members);
        assert_eq!(warning(2, "host2"), None);
        assert_eq!(warning(4, "host4"), None, "it has been removed, or waits to be added");
        assert_eq!(identity_warning(NodeId(2), "host2", &Configuration::default()), None);
        let alone = Configuration { servers: vec![server(1)] };
        assert_eq!(identity_warning(NodeId(1), "host9", &alone), None);
        let text = warning(3, "host2").unwrap();
        assert!(text.contains("have node 2, and node 3 is at host3"), "{text}");
        assert!(warning(4, "host2").unwrap().contains("have node 2, and node 4 is no member"));
        assert!(warning(2, "host9").unwrap().contains("have it at host2"));
    }
}
