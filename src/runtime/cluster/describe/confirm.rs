//! Asks a member whether a node that this one does not know was added meanwhile.

use std::io;

use super::{ANSWER_TIMEOUT, DescribeClient};
use crate::base::NodeId;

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
        self.ask_node(
            request,
            self.budget(ANSWER_TIMEOUT),
            |mut client, budget, _| client.cluster(budget),
            move |outcome| {
                let members = outcome.and_then(Result::ok).unwrap_or_default();
                if ids.iter().all(|id| members.iter().any(|member| member.id == *id)) {
                    report();
                }
            },
        )
    }
}
