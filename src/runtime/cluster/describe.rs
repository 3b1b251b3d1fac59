//! Requests to other nodes, such as for the metadata of many servers at once. Each request has its own thread, since
//! the program's connect function and the servers may block indefinitely.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::client::{AskError, Budget, Client};
use crate::base::health::ProblemKind;
use crate::base::limits::{REQUEST_THREADS_MAX, REQUESTS_PER_SERVER_MAX};
use crate::base::{NodeId, Role, lock};
use crate::codec::client::report::{Report, item};
use crate::codec::client::verify::{TaskState, VerifyRequest};
use crate::codec::membership::Server;
use crate::roles::{LeadPreference, LeadWish, NodeMetadata, VoterReport};
use crate::runtime::net::connector::Connector;
use crate::runtime::net::dial_order::DialPurpose;
use crate::runtime::os::threads::{self, Call, Calls};

mod kept;
mod leader;
mod probe;

pub use kept::KeptConnections;
pub use leader::Known;

/// Time limit for a server's response.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a waiting thread checks whether the node stops.
const CANCEL_DELAY: Duration = Duration::from_millis(20);

/// Interval at which [`DescribeClient::fetch`] polls the state of its task.
const FETCH_POLL: Duration = Duration::from_millis(5);

/// Sends requests to other servers for one node.
#[derive(Clone)]
pub struct DescribeClient {
    connector: Connector,
    purpose: DialPurpose,
    cancelled: Arc<AtomicBool>,
    calls: Calls,
    in_flight: Arc<Mutex<InFlight>>,
    is_wanted: Arc<LeaderFilter>,
    /// The servers that have not answered their last request for metadata, the longest ago first.
    unanswered: Arc<Mutex<Vec<NodeId>>>,
    /// Connections to reuse; `None` if each request opens a new one.
    kept: Option<KeptConnections>,
}

/// Decides whether a leader is that of the wanted cluster.
pub type LeaderFilter = dyn Fn(&mut Client, &Budget) -> Result<bool, AskError> + Send + Sync;

/// Running requests per address; some may hang for a long time. They are not counted by server ID: a server that hung
/// may have moved, or another one may have its id.
#[derive(Default)]
struct InFlight(BTreeMap<String, usize>);

impl InFlight {
    /// Counts one more request to the address. False when there are too many.
    fn begin(&mut self, address: &str) -> bool {
        let times = self.0.entry(address.to_owned()).or_default();
        let may = *times < REQUESTS_PER_SERVER_MAX;
        *times += usize::from(may);
        may
    }
}

/// A request to an address, counted until this is dropped.
struct RunningRequest {
    address: String,
    in_flight: Arc<Mutex<InFlight>>,
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        let in_flight = &mut lock(&self.in_flight).0;
        if let Some(times) = in_flight.get_mut(&self.address) {
            *times -= 1;
            if *times == 0 {
                in_flight.remove(&self.address);
            }
        }
    }
}

/// The result of a request; `None` after a panic, which proves nothing about the server.
type Outcome<R> = Option<Result<R, AskError>>;

type Queue = Arc<Mutex<VecDeque<(Server, RunningRequest)>>>;

impl DescribeClient {
    /// A client that connects with this connector.
    pub fn new(connector: Connector) -> Self {
        let cancelled = Arc::default();
        let in_flight = Arc::default();
        Self {
            connector,
            purpose: DialPurpose::Request,
            cancelled,
            calls: Calls::default(),
            in_flight,
            is_wanted: Arc::new(|_, _| Ok(true)),
            unanswered: Arc::default(),
            kept: None,
        }
    }

    /// The same client, whose search skips the leaders that `is_wanted` rejects.
    #[must_use]
    pub fn with_leader_filter(self, is_wanted: Arc<LeaderFilter>) -> Self {
        Self { is_wanted, ..self }
    }

    /// A client that is cancelled separately. [`Self::stop`] on the original also waits for the new client's
    /// dials.
    pub fn for_subtask(&self) -> Self {
        Self { cancelled: Arc::default(), in_flight: Arc::default(), ..self.clone() }
    }

    /// The same client, whose dials have the priority of a local command's.
    #[must_use]
    pub fn for_commands(self) -> Self {
        Self { purpose: DialPurpose::Command(Role::Voter), ..self }
    }

    /// Whether the filter accepts this leader.
    ///
    /// # Errors
    /// The leader does not answer.
    pub fn is_wanted(&self, leader: &mut Client, budget: &Budget) -> Result<bool, AskError> {
        (self.is_wanted)(leader, budget)
    }

    /// The connector to other servers.
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// A deadline for a task, which ends early when the node stops.
    pub fn budget(&self, timeout: Duration) -> Budget {
        Budget::cancellable(timeout, &self.cancelled)
    }

    /// Metadata of the servers that respond in time. Servers with too many unanswered requests get no further
    /// one. This call blocks.
    pub fn ask(&self, servers: &[Server], timeout: Duration) -> BTreeMap<NodeId, NodeMetadata> {
        let budget = self.budget(timeout);
        let begun = self
            .in_order(servers)
            .into_iter()
            .filter_map(|server| Some((server.clone(), self.begin(&server.address)?)));
        let queue: VecDeque<_> = begun.collect();
        let mut expected = queue.len();
        let queue = Queue::new(Mutex::new(queue));
        let (report, reports) = unbounded();
        for _ in 0..expected.min(REQUEST_THREADS_MAX) {
            if let Err(error) = self.describe_queued(&queue, &report, &budget) {
                log::warn!("no thread for requests to other nodes: {error}");
            }
        }
        drop(report);
        let answers = collect(&reports, &mut expected, &budget);
        lock(&queue).clear();
        answers
    }

    /// The order in which to ask the servers. An unresponsive server occupies a thread until the timeout. So
    /// spares come last, and servers that did not answer before are rotated.
    fn in_order<'a>(&self, servers: &'a [Server]) -> Vec<&'a Server> {
        let mut unanswered = lock(&self.unanswered);
        let mut servers = Vec::from_iter(servers);
        unanswered.retain(|id| servers.iter().any(|server| server.id == *id));
        servers
            .sort_by_cached_key(|it| (it.role == Role::Spare, unanswered.iter().position(|id| *id == it.id)));
        servers
    }

    fn set_unanswered(&self, id: NodeId, is_unanswered: bool) {
        let mut unanswered = lock(&self.unanswered);
        unanswered.retain(|other| *other != id);
        if is_unanswered {
            unanswered.push(id);
        }
    }

    /// Begins a request to the address; `None` when too many are unanswered.
    fn begin(&self, address: &str) -> Option<RunningRequest> {
        let begun = lock(&self.in_flight).begin(address);
        begun.then(|| RunningRequest { address: address.to_owned(), in_flight: Arc::clone(&self.in_flight) })
    }

    /// Asks one node on a new thread, which calls `report` once the request is no longer counted.
    fn ask_node<R>(
        &self,
        request: RunningRequest,
        budget: Budget,
        question: impl FnOnce(Client, &Budget, RunningRequest) -> Result<R, AskError> + Send + 'static,
        report: impl FnOnce(Outcome<R>) + Send + 'static,
    ) -> io::Result<()> {
        self.spawn(move |describe, call| {
            let outcome = describe.run(request, &budget, question);
            drop(call);
            report(outcome);
        })
    }

    /// Starts a thread. A stop of the node waits until the thread drops its `Call`.
    fn spawn(&self, body: impl FnOnce(Self, Call) + Send + 'static) -> io::Result<()> {
        let call = self.calls.begin(usize::MAX)?;
        let describe = self.clone();
        threads::start("dqlite-ask", move || body(describe, call)).map(drop)
    }

    /// Connects and runs `question`, which may drop the request early to allow further ones to the address.
    fn run<R>(
        &self,
        request: RunningRequest,
        budget: &Budget,
        question: impl FnOnce(Client, &Budget, RunningRequest) -> Result<R, AskError>,
    ) -> Outcome<R> {
        let ask = || {
            let address = &request.address;
            // The node may have stopped before this thread began; then the connect function must not be called.
            budget
                .left()
                .ok_or_else(|| AskError::Broken(format!("'{address}': not asked, it is too late")))?;
            question(
                Client::connect_for(self.purpose, &self.connector, address, budget)
                    .map_err(AskError::Broken)?,
                budget,
                request,
            )
        };
        catch_unwind(AssertUnwindSafe(ask)).ok()
    }

    /// Starts a thread that requests the metadata of the queued servers, one after the other.
    fn describe_queued(
        &self,
        queue: &Queue,
        report: &Sender<(NodeId, Option<NodeMetadata>)>,
        budget: &Budget,
    ) -> io::Result<()> {
        let queue = Arc::clone(queue);
        let report = report.clone();
        let budget = budget.clone();
        self.spawn(move |describe, _call| {
            let next = || budget.left().and_then(|_| lock(&queue).pop_front());
            while let Some((Server { id, .. }, request)) = next() {
                describe.set_unanswered(id, true);
                let outcome =
                    describe.ask_member(id, request, &budget, |client, budget| client.describe(id, budget));
                match &outcome {
                    Some(Ok(_)) => describe.set_unanswered(id, false),
                    Some(Err(error)) => log::debug!("node {id} did not send its metadata: {error}"),
                    None => {}
                }
                // The receiver may have timed out.
                let _ = report.send((id, outcome.and_then(Result::ok)));
            }
        })
    }

    /// Prevents further requests, and waits up to `timeout` for running connect functions.
    pub fn stop(&self, timeout: Duration) {
        self.cancel();
        self.calls.stop(timeout);
    }

    /// Cancels running requests, without waiting for them.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    /// Calls `report` on a new thread if the node at `address` lists both ids as members. This checks whether
    /// an unknown peer was added meanwhile. If only the peer's id were checked, a node of another cluster at
    /// that address would confirm its own peers.
    ///
    /// # Errors
    /// No thread can be started, too many requests to the address are unanswered, or the node stops.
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

    /// Runs a short task at the node at `address`. The channel closes without a result if the node does not answer.
    pub fn fetch(&self, address: &str, task: VerifyRequest) -> Receiver<TaskState> {
        let (sender, result) = bounded(1);
        let Some(request) = self.begin(address) else { return result };
        let question = move |mut client: Client, budget: &Budget, _request| {
            let mut state = client.verify(&task, budget)?;
            while matches!(state, TaskState::Running { .. }) {
                std::thread::park_timeout(FETCH_POLL);
                state = client.verify(&VerifyRequest::Poll, budget)?;
            }
            Ok(state)
        };
        // If no thread can be started, the channel closes. The send fails if the receiver has timed out.
        let _ = self.ask_node(request, self.budget(ANSWER_TIMEOUT), question, move |outcome| {
            if let Some(Ok(state)) = outcome {
                let _ = sender.send(state);
            }
        });
        result
    }

    /// Requests the voters' reports, from which a leader learns whether another voter should lead. Returns
    /// those that arrive in time. Voters that run the C library are left out. Blocks
    /// meanwhile.
    pub fn voter_reports(&self, voters: &[Server], timeout: Duration) -> BTreeMap<NodeId, VoterReport> {
        let budget = self.budget(timeout);
        let (sender, reports) = unbounded();
        let start = |voter: &Server| {
            let request = self.begin(&voter.address)?;
            let id = voter.id;
            let sender = sender.clone();
            let budget = budget.clone();
            let started = self.spawn(move |describe, _call| {
                let outcome = describe.ask_member(id, request, &budget, Client::node_report);
                // The receiver may have timed out.
                let _ = sender.send((id, outcome.and_then(|it| voter_report(id, &it.ok()?))));
            });
            started.ok()
        };
        let mut expected = voters.iter().filter_map(start).count();
        collect(&reports, &mut expected, &budget)
    }
}

fn collect<T>(
    reports: &Receiver<(NodeId, Option<T>)>,
    expected: &mut usize,
    budget: &Budget,
) -> BTreeMap<NodeId, T> {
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

fn voter_report(id: NodeId, report: &Report) -> Option<VoterReport> {
    // Another node may have taken over the voter's IP address.
    report.get(item::ID).filter(|found| *found == id.0)?;
    let wish = LeadWish {
        preference: LeadPreference::parse(&report.get(item::LEAD)?)?,
        declines: report.get(item::DECLINES_LEAD) == Some(true),
        chosen_leader: report.get(item::CHOSEN_LEADER).map(NodeId),
    };
    Some(VoterReport {
        wish,
        // Keeping a copy of dropped writes does not make a node a worse leader.
        is_healthy: report.health().own.iter().all(|it| it.kind() == ProblemKind::DroppedWrites),
        instance: report.get(item::INSTANCE)?,
    })
}

#[cfg(test)]
mod tests;
