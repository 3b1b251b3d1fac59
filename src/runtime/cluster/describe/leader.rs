//! Search for the leader. All servers get the request at once: a silent one must not use up the others' time.

use std::collections::{BTreeSet, VecDeque};

use crossbeam_channel::{Sender, unbounded};

use super::{CANCEL_DELAY, DescribeClient, Outcome, RunningRequest};
use crate::base::Role;
use crate::base::limits::SERVERS_ASKED_MAX;
use crate::runtime::cluster::client::{AskError, Budget, Client};

/// The addresses with which a search begins.
#[derive(Clone, Copy, Debug)]
pub enum Known<'a> {
    /// Members from this server's own list. The list of a spare may be years old, and contain addresses that
    /// belong to another cluster by now.
    All(&'a [Vec<u8>]),
    /// Servers that a user has named. Stand-bys and spares do not know the leader, so the voters that they
    /// list are asked too.
    Some(&'a [Vec<u8>]),
}

/// Response of a server.
enum Answer {
    Leads(Client),
    /// The server at this address leads another cluster.
    Foreign(String),
    /// The address of the leader, as far as this server knows; or of a voter, if it knows no leader.
    Names(String),
    /// The server knows of no leader.
    KnowsNone,
    /// The server gets no further requests, for this reason.
    Ended {
        address: String,
        text: String,
    },
}

impl DescribeClient {
    /// Connects to the leader, with the help of any of these servers. A server without a valid answer gets
    /// the request again until the budget ends: it may know no leader yet, or name one that is down. So does
    /// a server that was down before another one named it. An address where the connect function hangs gets
    /// no further call until one has returned. This call blocks.
    ///
    /// # Errors
    /// No server responds, or none knows the leader.
    pub fn find_leader(&self, known: Known<'_>, budget: &Budget) -> Result<Client, String> {
        let (Known::All(addresses) | Known::Some(addresses)) = known;
        let wants_voters = matches!(known, Known::Some(_));
        let mut queue: VecDeque<String> =
            addresses.iter().map(|address| String::from_utf8_lossy(address).into_owned()).collect();
        // Addresses with a running or a planned request.
        let mut asked: BTreeSet<String> = queue.iter().cloned().collect();
        let (report, reports) = unbounded();
        let mut running = 0;
        let mut answered = false;
        let mut hanging = VecDeque::new();
        let mut last = queue.front().map_or_else(
            || "expected a server to ask, but none is known".to_owned(),
            |address| format!("'{address}': timed out"),
        );
        let mut foreign = None;
        loop {
            while running < SERVERS_ASKED_MAX
                && let Some(address) = queue.pop_front()
            {
                if let Some(request) = self.begin(&address) {
                    self.ask_for_leader(request, wants_voters, report.clone(), budget.clone())?;
                    running += 1;
                } else {
                    last = format!("'{address}': the connect function has not returned");
                    hanging.push_back(address);
                }
            }
            queue.append(&mut hanging);
            if running == 0 && queue.is_empty() {
                break;
            }
            let Some(left) = budget.left() else { break };
            match reports.recv_timeout(left.min(CANCEL_DELAY)) {
                Ok(Answer::Leads(client)) => return Ok(client),
                Ok(Answer::Foreign(address)) => {
                    running -= 1;
                    foreign = Some(address);
                }
                Ok(Answer::Names(address)) => {
                    answered = true;
                    if asked.insert(address.clone()) {
                        queue.push_front(address);
                    }
                }
                Ok(Answer::KnowsNone) => answered = true,
                Ok(Answer::Ended { address, text }) => {
                    asked.remove(&address);
                    running -= 1;
                    last = text;
                }
                // This function holds a sender too, so the channel cannot be closed.
                Err(_) => {}
            }
        }
        let text = if answered { "expected a leader, but none is known".to_owned() } else { last };
        Err(foreign.map_or(text, |address| {
            format!("'{address}' leads another cluster, and no other leader is known")
        }))
    }

    fn ask_for_leader(
        &self,
        request: RunningRequest,
        wants_voters: bool,
        report: Sender<Answer>,
        budget: Budget,
    ) -> Result<(), String> {
        let address = request.address.clone();
        let hints = report.clone();
        let is_wanted = self.is_wanted.clone();
        let question = move |client, budget: &Budget, request| {
            // Only a connect function that hangs holds back further requests.
            drop(request);
            let mut leader = follow(client, wants_voters, &hints, budget).map_err(AskError::Broken)?;
            match is_wanted(&mut leader, budget) {
                Ok(true) => Ok(Answer::Leads(leader)),
                Ok(false) => Ok(Answer::Foreign(leader.address().to_owned())),
                Err(error) => Err(AskError::Broken(format!("'{}': {error}", leader.address()))),
            }
        };
        let end = move |outcome: Outcome<Answer>| {
            let panicked =
                || Err(AskError::Broken(format!("'{address}': the thread that asked it panicked")));
            let end = outcome.unwrap_or_else(panicked);
            // Another thread may have found the leader.
            let _ =
                report.send(end.unwrap_or_else(|error| Answer::Ended { address, text: error.to_string() }));
        };
        self.ask_node(request, budget, question, end)
            .map_err(|error| format!("no thread to ask other servers: {error}"))
    }
}

/// Sends requests to one server until it leads.
///
/// # Errors
/// The reason why it gets no further requests: no server listens there, or its answer is not usable.
fn follow(
    mut client: Client,
    mut wants_voters: bool,
    report: &Sender<Answer>,
    budget: &Budget,
) -> Result<Client, String> {
    loop {
        let answer = match client.leader(budget) {
            Ok(Some((_, leader))) if leader == client.address() => return Ok(client),
            Ok(Some((_, leader))) => Answer::Names(leader),
            Ok(None) => Answer::KnowsNone,
            Err(error) => return Err(format!("'{}': {error}", client.address())),
        };
        let knows_none = matches!(answer, Answer::KnowsNone);
        if report.send(answer).is_err() || budget.left().is_none() {
            return Err(format!("'{}': it does not lead", client.address()));
        }
        if knows_none && std::mem::take(&mut wants_voters) {
            let members =
                client.cluster(budget).map_err(|error| format!("'{}': {error}", client.address()))?;
            for voter in members.iter().filter(|member| member.role == Role::Voter) {
                // The search may be over; the next report finds that out.
                let _ = report.send(Answer::Names(String::from_utf8_lossy(&voter.address).into_owned()));
            }
        }
        std::thread::park_timeout(CANCEL_DELAY);
    }
}
