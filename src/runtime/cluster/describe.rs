//! DESCRIBE client: requests the metadata of many servers at once. Each request has its own thread, since the
//! program's connect function and the servers may block for any time.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::client::{AskError, Budget, Client};
use crate::base::limits::{INQUIRIES_PER_SERVER_MAX, INQUIRY_THREADS_MAX};
use crate::base::{NodeId, lock};
use crate::codec::membership::Server;
use crate::roles::NodeMetadata;
use crate::runtime::net::connector::Connector;
use crate::runtime::os::threads::{self, Calls};

mod confirm;
mod leader;
mod probe;

pub use leader::Known;

/// Time limit for a server's response.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a waiting thread checks whether the node stops.
const CANCEL_DELAY: Duration = Duration::from_millis(20);

/// Sends requests to other servers for one node.
#[derive(Clone)]
pub struct DescribeClient {
    connector: Connector,
    cancelled: Arc<AtomicBool>,
    calls: Calls,
    under_way: Arc<Mutex<UnderWay>>,
    is_wanted: Arc<LeaderFilter>,
}

/// Tells whether a leader is that of the wanted cluster.
pub type LeaderFilter = dyn Fn(&mut Client, &Budget) -> Result<bool, AskError> + Send + Sync;

/// Running requests per address; some may hang for long. Not per server: a server that hung may have moved,
/// or another one may have its id.
#[derive(Default)]
struct UnderWay(BTreeMap<String, usize>);

impl UnderWay {
    /// Counts one more request to the address. False when there are too many.
    fn begin(&mut self, address: &str) -> bool {
        let times = self.0.entry(address.to_owned()).or_default();
        let may = *times < INQUIRIES_PER_SERVER_MAX;
        *times += usize::from(may);
        may
    }
}

/// A request to an address, counted until this is dropped.
struct RunningRequest {
    address: String,
    under_way: Arc<Mutex<UnderWay>>,
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        let under_way = &mut lock(&self.under_way).0;
        if let Some(times) = under_way.get_mut(&self.address) {
            *times -= 1;
            if *times == 0 {
                under_way.remove(&self.address);
            }
        }
    }
}

type Queue = Arc<Mutex<VecDeque<(Server, RunningRequest)>>>;

impl DescribeClient {
    /// A client that connects with this connector.
    #[must_use]
    pub fn new(connector: Connector) -> Self {
        let (cancelled, under_way) = (Arc::default(), Arc::default());
        Self {
            connector,
            cancelled,
            calls: Calls::default(),
            under_way,
            is_wanted: Arc::new(|_, _| Ok(true)),
        }
    }

    /// The same client, whose search passes over the leaders that `is_wanted` rejects.
    #[must_use]
    pub fn with_leader_filter(self, is_wanted: Arc<LeaderFilter>) -> Self {
        Self { is_wanted, ..self }
    }

    /// Whether the filter accepts this leader.
    ///
    /// # Errors
    /// The leader does not answer.
    pub fn is_wanted(&self, leader: &mut Client, budget: &Budget) -> Result<bool, AskError> {
        (self.is_wanted)(leader, budget)
    }

    /// The connector to other servers.
    #[must_use]
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// A deadline for a task, which ends early when the node stops.
    #[must_use]
    pub fn budget(&self, patience: Duration) -> Budget {
        Budget::cancellable(patience, &self.cancelled)
    }

    /// Metadata of the servers that respond in time. Servers with too many unanswered requests get no further
    /// one. Blocks meanwhile.
    #[must_use]
    pub fn ask(&self, servers: &[Server], patience: Duration) -> BTreeMap<NodeId, NodeMetadata> {
        let budget = self.budget(patience);
        let begun = servers.iter().filter_map(|server| Some((server.clone(), self.begin(&server.address)?)));
        let queue: VecDeque<_> = begun.collect();
        let mut expected = queue.len();
        let queue = Queue::new(Mutex::new(queue));
        let (report, reports) = unbounded();
        for _ in 0..expected.min(INQUIRY_THREADS_MAX) {
            if let Err(error) = self.start(&queue, &report, &budget) {
                log::warn!("no thread for requests to other nodes: {error}");
            }
        }
        drop(report);
        let answers = collect(&reports, &mut expected, &budget);
        lock(&queue).clear();
        answers
    }

    /// Begins a request to the address; `None` when too many are unanswered.
    fn begin(&self, address: &str) -> Option<RunningRequest> {
        let begun = lock(&self.under_way).begin(address);
        begun.then(|| RunningRequest { address: address.to_owned(), under_way: Arc::clone(&self.under_way) })
    }

    fn start(
        &self,
        queue: &Queue,
        report: &Sender<(NodeId, Option<NodeMetadata>)>,
        budget: &Budget,
    ) -> std::io::Result<()> {
        let call = self.calls.begin(usize::MAX)?;
        let (describe, queue) = (self.clone(), Arc::clone(queue));
        let (report, budget) = (report.clone(), budget.clone());
        threads::start("dqlite-ask", move || {
            let next = || lock(&queue).pop_front();
            // Counted until the request ends.
            let _call = call;
            while let Some((server, request)) = next() {
                let answer = catch_unwind(AssertUnwindSafe(|| describe.describe(&server, &budget)));
                drop(request);
                // The receiver may have timed out.
                let _ = report.send((server.id, answer.unwrap_or_default()));
            }
        })?;
        Ok(())
    }

    fn describe(&self, server: &Server, budget: &Budget) -> Option<NodeMetadata> {
        // The node may have stopped before this thread began; then the connect function must not be called.
        budget.left()?;
        let described = Client::connect(&self.connector, &server.address, budget)
            .and_then(|mut client| client.describe(budget).map_err(|error| error.to_string()));
        described.map_err(|text| log::debug!("node {} did not send its metadata: {text}", server.id)).ok()
    }

    /// Prevents further requests, and waits up to `patience` for running connect functions.
    pub fn stop(&self, patience: Duration) {
        self.cancel();
        self.calls.stop(patience);
    }

    /// Cancels running requests, without waiting for them.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Release);
    }
}

fn collect(
    reports: &Receiver<(NodeId, Option<NodeMetadata>)>,
    expected: &mut usize,
    budget: &Budget,
) -> BTreeMap<NodeId, NodeMetadata> {
    let mut answers = BTreeMap::new();
    while *expected > 0 {
        let Some(left) = budget.left() else { break };
        match reports.recv_timeout(left.min(CANCEL_DELAY)) {
            Ok((id, answer)) => {
                *expected -= 1;
                answers.extend(answer.map(|metadata| (id, metadata)));
            }
            Err(error) if error.is_timeout() => {}
            // No thread is left.
            Err(_) => break,
        }
    }
    answers
}

#[cfg(test)]
mod tests;
