//! Asks a member whether a node that this one does not know was added meanwhile.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{ANSWER_TIMEOUT, DescribeClient};
use crate::base::NodeId;
use crate::runtime::cluster::client::Client;
use crate::runtime::os::threads;

impl DescribeClient {
    /// Calls `report` on a new thread if the node at `address` lists both ids as members. With only the unknown one, a
    /// node of another cluster at that address would confirm its own peers.
    ///
    /// # Errors
    /// There is no thread, too many requests to the address are unanswered, or the node stops.
    pub fn confirm_members(
        &self,
        address: String,
        ids: [NodeId; 2],
        report: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let request = self.begin(&address).ok_or(io::ErrorKind::ResourceBusy)?;
        let call = self.calls.begin(usize::MAX)?;
        let (connector, budget) = (self.connector.clone(), self.budget(ANSWER_TIMEOUT));
        threads::start("dqlite-ask", move || {
            let ask = || {
                // The node may have stopped before this thread began; then the connect function must not be called.
                budget.left()?;
                Client::connect(&connector, &address, &budget).ok()?.cluster(&budget).ok()
            };
            let members = catch_unwind(AssertUnwindSafe(ask)).ok().flatten().unwrap_or_default();
            drop((request, call));
            if ids.iter().all(|id| members.iter().any(|member| member.id == *id)) {
                report();
            }
        })?;
        Ok(())
    }
}
