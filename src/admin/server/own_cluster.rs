//! Tells the leader of a managed server's cluster from that of another cluster at a known address. Only the first may
//! add the server, give it a list of members, or tell it that it was removed.

use std::path::PathBuf;
use std::sync::Mutex;

use crate::admin::member::Member;
use crate::admin::server_files::{NODE_STORE, decode_store};
use crate::base::ids::BOOTSTRAP_IDS;
use crate::base::{NodeId, lock};
use crate::codec::identity::{ClusterIdentity, Relation};
use crate::runtime::cluster::client::{AskError, Budget, Client};
use crate::runtime::event_loop::IdentityHandle;

/// What a server knows of its cluster.
pub struct OwnCluster {
    directory: PathBuf,
    own: Member,
    /// The members at the start.
    members: Vec<Member>,
    /// Whether no node had run in the directory before this start.
    was_empty: bool,
    identity: IdentityHandle,
    /// The leaders of other clusters that were logged last.
    logged: Mutex<Vec<String>>,
}

/// What a leader says of its cluster.
struct LeaderView {
    id: NodeId,
    identity: Option<ClusterIdentity>,
    members: Vec<Member>,
}

/// Limit for foreign leaders that are remembered as logged.
const LOGGED_MAX: usize = 16;

impl OwnCluster {
    pub fn new(
        directory: PathBuf,
        own: Member,
        members: Vec<Member>,
        was_empty: bool,
        identity: IdentityHandle,
    ) -> Self {
        Self { directory, own, members, was_empty, identity, logged: Mutex::default() }
    }

    /// Whether this leader is that of the server's cluster. If so, the node learns its identity.
    pub fn is_led_by(&self, leader: &mut Client, budget: &Budget) -> Result<bool, AskError> {
        let (identity, members) = (leader.identity(budget)?, leader.cluster(budget)?);
        let listed = members.iter().find(|member| member.address == leader.address().as_bytes());
        let theirs = LeaderView { id: listed.map_or(NodeId(0), |member| member.id), identity, members };
        let stored = std::fs::read_to_string(self.directory.join(NODE_STORE));
        let is_new = self.was_empty && stored.as_ref().is_ok_and(String::is_empty);
        let stored = decode_store(&stored.unwrap_or_default()).ok().flatten().unwrap_or_default();
        let ours = self.identity.get();
        let known = if stored.is_empty() { &self.members } else { &stored };
        if is_new || is_own((&self.own, ours.as_ref(), known), &theirs) {
            theirs
                .identity
                .filter(|it| Some(it) != ours.as_ref())
                .into_iter()
                .for_each(|it| self.identity.report(it));
            return Ok(true);
        }
        let name = |it: Option<ClusterIdentity>| it.map_or_else(|| "none".to_owned(), |it| it.id.to_string());
        let text = format!("{} (identity {}, here {})", leader.address(), name(theirs.identity), name(ours));
        let mut logged = lock(&self.logged);
        if !logged.contains(&text) {
            log::warn!("the leader of another cluster is ignored: {text}");
            logged.insert(0, text);
            logged.truncate(LOGGED_MAX);
        }
        Ok(false)
    }
}

/// In doubt a list without this server is not its cluster's: a removed server that goes on running does no harm.
fn is_own((own, ours, known): (&Member, Option<&ClusterIdentity>, &[Member]), theirs: &LeaderView) -> bool {
    // The first nodes of all clusters have the same id.
    let is_same =
        |a: &Member, b: &Member| a.id == b.id && (a.address == b.address || !BOOTSTRAP_IDS.contains(&a.id));
    let lists = |member: &Member| theirs.members.iter().any(|listed| is_same(listed, member));
    match ClusterIdentity::relation((ours, own.id), (theirs.identity.as_ref(), theirs.id)) {
        Relation::Same | Relation::Successor => true,
        Relation::Foreign => false,
        Relation::Predecessor => lists(own),
        Relation::Unknown => {
            let differs = theirs.identity.as_ref().is_some_and(|it| it.is_binding() || ours.is_some());
            lists(own) || (!differs && (known.is_empty() || known.iter().any(lists)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Role;
    use crate::codec::identity::{ClusterId, Origin};

    #[test]
    fn only_the_own_cluster_can_leave_a_server_out_of_its_list() {
        use Origin::{Assigned, Founded, Recovered, Restored};
        let member = |&id: &u64| Member { id: NodeId(id), address: vec![b'a'; 1], role: Role::Voter };
        let identity = |(id, origin)| ClusterIdentity::new(ClusterId(id), origin);
        for (ours, theirs, listed, expected) in [
            (Some((1, Founded)), Some((1, Founded)), &[5][..], true),
            (Some((1, Assigned)), Some((1, Founded)), &[5], true),
            (Some((1, Founded)), Some((2, Restored)), &[2, 3], false),
            (Some((1, Assigned)), Some((2, Founded)), &[2], false),
            (Some((1, Assigned)), Some((2, Assigned)), &[2], false),
            (Some((1, Founded)), Some((2, Assigned)), &[2, 3], true),
            (None, Some((2, Recovered)), &[2], false),
            (None, Some((2, Recovered)), &[2, 3], true),
            (None, Some((2, Assigned)), &[2], true),
            (Some((1, Founded)), None, &[2], true),
            (Some((1, Founded)), None, &[5], false),
        ] {
            let members = listed.iter().map(member).collect();
            let leader = LeaderView { id: NodeId(2), identity: theirs.map(identity), members };
            let found =
                is_own((&member(&3), ours.map(identity).as_ref(), &[member(&2), member(&3)]), &leader);
            assert_eq!(found, expected, "{ours:?}, {theirs:?} with {listed:?}");
        }
    }
}
