//! Asks a member for pages, for a repair.

use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};

use super::{ANSWER_TIMEOUT, Budget, Client, DescribeClient};
use crate::codec::client::verify::{TaskState, VerifyRequest};

/// Time between two questions about the task.
const POLL: Duration = Duration::from_millis(5);

impl DescribeClient {
    /// Runs a short task at the node at `address`. The channel closes without a result if the node does not answer.
    pub fn fetch(&self, address: &str, task: VerifyRequest) -> Receiver<TaskState> {
        let (sender, result) = bounded(1);
        let Some(request) = self.begin(address) else { return result };
        let question = move |mut client: Client, budget: &Budget, _request| {
            let mut state = client.verify(&task, budget)?;
            while matches!(state, TaskState::Running { .. }) {
                std::thread::park_timeout(POLL);
                state = client.verify(&VerifyRequest::Poll, budget)?;
            }
            Ok(state)
        };
        // Without a thread the channel closes. Its receiver may have given up.
        let _ = self.ask_node(request, self.budget(ANSWER_TIMEOUT), question, move |outcome| {
            if let Some(Ok(state)) = outcome {
                let _ = sender.send(state);
            }
        });
        result
    }
}
