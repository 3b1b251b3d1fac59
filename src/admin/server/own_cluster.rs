//! Distinguishes the leader of a managed server's cluster from that of another cluster at a known address.
//! Only the first may add the server, give it a list of members, or tell it that it was removed.

use std::path::PathBuf;
use std::sync::Mutex;

use dqlite_formats::cluster::{ClusterIdentity, ClusterView};

use crate::admin::member::Member;
use crate::admin::server_files::{NODE_STORE, decode_store};
use crate::base::{NodeId, lock};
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
        let identity = leader.identity(budget)?;
        let members = leader.cluster(budget)?;
        let listed = members.iter().find(|member| member.address == leader.address().as_bytes());
        let theirs = ClusterView { id: listed.map_or(NodeId(0), |member| member.id), identity, members };
        let stored = std::fs::read_to_string(self.directory.join(NODE_STORE));
        let is_new = self.was_empty && stored.as_ref().is_ok_and(String::is_empty);
        let stored = decode_store(&stored.unwrap_or_default()).ok().flatten().unwrap_or_default();
        let members = if stored.is_empty() { self.members.clone() } else { stored };
        let own = ClusterView { id: self.own.id, identity: self.identity.get(), members };
        let is_own = is_new || own.is_led_by(&self.own.address, &theirs);
        let ours = own.identity;
        if is_own {
            if let Some(identity) = theirs.identity
                && Some(&identity) != ours.as_ref()
            {
                self.identity.report(identity);
            }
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
