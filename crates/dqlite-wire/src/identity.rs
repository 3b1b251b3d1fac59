//! Which cluster a server belongs to.

use std::fmt;

use dqlite_cluster::{ClusterIdentity, ClusterView, Member, NodeId, REPORT_ITEM};

use crate::codec::{Role, Server};
use crate::connection::Connection;
use crate::error::Error;

/// A node, and what it knows of its cluster.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The node's address or directory.
    pub place: String,
    pub view: ClusterView,
}

impl NodeView {
    /// Asks a server. `None` for a node of the C library, and for one that has no cluster yet.
    pub fn ask(connection: &mut Connection) -> Result<Option<Self>, Error> {
        let report = if connection.has_extensions()? { connection.report()? } else { Vec::new() };
        let item =
            |name: &str| report.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str());
        let Some(id) = item("id").and_then(|id| id.parse().ok()).map(NodeId) else { return Ok(None) };
        let identity = item(REPORT_ITEM).and_then(|line| ClusterIdentity::decode(line.as_bytes()));
        let members = connection.servers()?.into_iter().map(member).collect();
        Ok(Some(Self { place: connection.address().to_owned(), view: ClusterView { id, identity, members } }))
    }

    /// Whether the two nodes belong to different clusters.
    #[must_use]
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        self.view.is_foreign_to(&other.view)
    }
}

impl fmt::Display for NodeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.view.identity {
            Some(identity) => {
                write!(f, "{} (cluster {}, {})", self.place, identity.id, identity.origin.name())
            }
            None => write!(f, "{} (no identity)", self.place),
        }
    }
}

fn member(Server { id, address, role }: Server) -> Member {
    let role = match role {
        Role::Voter => dqlite_cluster::Role::Voter,
        Role::StandBy => dqlite_cluster::Role::StandBy,
        Role::Spare => dqlite_cluster::Role::Spare,
    };
    Member { id: NodeId(id), address: address.into_bytes(), role }
}
