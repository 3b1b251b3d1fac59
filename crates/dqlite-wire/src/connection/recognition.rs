//! Which node answers on a connection. Behind a forwarded port or a load balancer only its ID tells.

use dqlite_formats::protocol::report::item;

use super::Connection;
use crate::error::Error;

/// What has been found out about the node at the other end.
#[derive(Default)]
pub(super) struct KnownNode {
    id: Option<u64>,
    /// Its address in the cluster.
    address: Option<String>,
}

impl Connection {
    /// The server's ID. A node of the C library does not tell it.
    pub fn node_id(&mut self) -> Result<Option<u64>, Error> {
        if self.node.id.is_none() {
            self.node.id = self.node_report()?.get(item::ID);
        }
        Ok(self.node.id)
    }

    /// For a leader that a search has found: the address that the cluster knows it by.
    pub fn member_address(&self) -> &str {
        self.node.address.as_deref().unwrap_or(self.address())
    }

    /// Whether the server is this member. It is asked only if it was dialled at another address.
    pub(crate) fn recognise(&mut self, id: u64, address: &str) -> Result<bool, Error> {
        let is_member = address == self.address() || self.node_id()? == Some(id);
        if is_member {
            self.node.address = Some(address.to_owned());
        }
        Ok(is_member)
    }
}
