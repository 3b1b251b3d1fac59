//! Handover of a node before it stops: the event loop transfers leadership, then the new leader gives the
//! vote to another server, unless the node is expected back. All calls may block.
//!
//! A node with a grace period first announces its stop, so that others that stop at the same time do not
//! count on it. Programs without one may keep running after a handover, as with the C library.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::cluster::client::{AskError, Budget, Client, Member};
use super::cluster::describe::{ANSWER_TIMEOUT, DescribeClient, Known};
use super::event_loop::{LoopHandle, Message};
use crate::base::{NodeId, Role};
use crate::codec::client::report::item;
use crate::codec::membership::{Configuration, Server};
use crate::node::effect::HandoverStep;
use crate::roles::{self, NodeMetadata};

/// Time limit for answers that the event loop can give at once.
const LOOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a retry: some requests fail for a moment after each leader change.
const RETRY: Duration = Duration::from_millis(20);

/// How long the choice of the next leader waits for a silent voter.
const STAYING_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a follower waits for a leader that is stopping too. That leader may be transferring leadership to
/// this follower.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the other voters have to answer a new leader, before this node gives its vote away.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

/// The node that hands over.
pub struct Handover {
    pub handle: LoopHandle,
    /// Connects to the other nodes.
    pub describe: DescribeClient,
    pub id: NodeId,
    /// A healthy cluster elects a new leader within this time.
    pub election_timeout: Duration,
    /// If above zero, the node is expected back, and keeps its vote if the other voters have a majority without it.
    pub role_grace: Option<Duration>,
}

impl Handover {
    /// Transfers leadership and the vote, where this node has them. If the new leader fails to move the vote,
    /// this node keeps it.
    ///
    /// # Errors
    /// No other node can take over leadership, or none can take over the vote.
    pub fn hand_over(&self) -> Result<(), String> {
        // Metadata of the other nodes, requested while leadership moves, and the time limits from then on.
        let mut asked = None;
        let (configuration, leader) = loop {
            let staying = self.announce_stop().ok_or("no other node is available to take over")?;
            let steps =
                self.request(|sender| Message::Handover(sender, staying.iter().map(|it| it.id).collect()));
            let configuration = match steps.recv_timeout(LOOP_TIMEOUT) {
                Ok(HandoverStep::Begun(configuration)) => configuration,
                Ok(_) => return Err("no other voter is available to take over".to_owned()),
                Err(_) => return Err("the node does not answer".to_owned()),
            };
            let limits = [self.election_timeout, LEADER_CHANGE_TIMEOUT];
            let (_, [budget, change]) = asked
                .get_or_insert_with(|| (self.ask(&configuration), limits.map(|it| self.describe.budget(it))));
            let stays = |leader: &str| staying.is_empty() || staying.iter().any(|it| it.address == leader);
            // On slow disks a transfer takes longer. A node that is stopping needs that time for its own last syncs.
            let margin = if self.role_grace.is_some() { LEADER_CHANGE_TIMEOUT } else { LOOP_TIMEOUT };
            match steps.recv_timeout(self.election_timeout.saturating_add(margin)) {
                Ok(HandoverStep::Ended { leader: Some(leader) })
                    if !stays(&leader) && change.left().is_some() =>
                {
                    std::thread::park_timeout(RETRY);
                }
                Ok(HandoverStep::Ended { leader: Some(leader) }) => break (configuration, leader),
                Ok(_) if budget.left().is_some_and(|left| left > RETRY) => std::thread::park_timeout(RETRY),
                Ok(_) | Err(_) => return Err("expected another leader, but none is known".to_owned()),
            }
        };
        let mut answers = asked.map(|(answers, _)| answers).unwrap_or_default();
        let led = self.leader_configuration(&leader).unwrap_or_else(|| configuration.clone());
        let mut unknown = led.clone();
        unknown.servers.retain(|server| configuration.get(server.id).is_none());
        answers.extend(self.ask(&unknown));
        let servers = view(&led, &answers);
        let successors = roles::successors(&servers, self.id);
        if self.role_grace.is_some_and(|it| !it.is_zero())
            && roles::has_majority_without(&servers, self.id)
            && (successors.is_empty() || !self.is_needed_by(&leader, &led))
        {
            return Ok(());
        }
        let successor = successors.first().ok_or("no stand-by or spare is available to become a voter")?;
        let others = led.servers.iter().filter(|server| server.id != self.id);
        let others: Vec<Vec<u8>> = others.map(|server| server.address.clone().into_bytes()).collect();
        match transfer_vote(&self.describe, leader, &others, (&successors, self.id)) {
            Ok(()) => log::info!("node {successor} votes in place of node {}", self.id),
            // As in C, this is not a failure: leadership has moved, and the cluster can vote.
            Err(text) => log::warn!("the vote was not handed to node {successor}: {text}"),
        }
        Ok(())
    }

    /// Makes this node appear offline to the others, if it has a grace period. If it votes, returns the
    /// voters that are up after that. `None` if the whole cluster stops: a transfer would only wait for its
    /// timeout.
    fn announce_stop(&self) -> Option<Vec<Server>> {
        let step = self.role_grace.map(|_| self.request(Message::AnnounceStop).recv_timeout(LOOP_TIMEOUT));
        let Some(Ok(HandoverStep::Begun(members))) = step else { return Some(Vec::new()) };
        let votes = members.voters().any(|it| it.id == self.id);
        let mut voters: Vec<Server> =
            members.voters().filter(|it| votes && it.id != self.id).cloned().collect();
        let answers = self.describe.ask(&voters, STAYING_TIMEOUT);
        if answers.is_empty() && !voters.is_empty() && self.ask(&members).is_empty() {
            return None;
        }
        voters.retain(|it| answers.contains_key(&it.id));
        Some(voters)
    }

    fn request(&self, message: impl FnOnce(Sender<HandoverStep>) -> Message) -> Receiver<HandoverStep> {
        let (sender, steps) = bounded(2);
        self.handle.mailbox.post(message(sender));
        steps
    }

    /// Requests the metadata of the other nodes. The timeout is short: a node that is down must not hold up
    /// the rest.
    fn ask(&self, configuration: &Configuration) -> BTreeMap<NodeId, NodeMetadata> {
        let others = configuration.servers.iter().filter(|server| server.id != self.id);
        let others: Vec<Server> = others.cloned().collect();
        self.describe.ask(&others, self.patience())
    }

    fn patience(&self) -> Duration {
        self.election_timeout.clamp(Duration::from_secs(1), ANSWER_TIMEOUT)
    }

    /// Whether the leader reports no working majority without this voter. A voter that answers requests may be cut
    /// off from the leader, or unable to store anything.
    fn is_needed_by(&self, leader: &str, members: &Configuration) -> bool {
        if members.voters().all(|it| it.id != self.id) {
            return false;
        }
        let budget = self.describe.budget(CONTACT_TIMEOUT);
        let Ok(mut client) = Client::connect(self.describe.connector(), leader, &budget) else {
            return false;
        };
        let mut is_needed = false;
        while let Ok(report) = client.node_report(&budget) {
            // A stall that this node shares moves no vote.
            let storing = report.get(item::REPLICATING).filter(|ids| ids.contains(&self.id.0));
            let Some(heard) = storing.or_else(|| report.get(item::IN_CONTACT)) else { break };
            let others = members.voters().filter(|it| it.id != self.id && heard.contains(&it.id.0));
            is_needed = others.count() <= members.voters().count() / 2;
            if !is_needed {
                break;
            }
            std::thread::park_timeout(RETRY);
        }
        is_needed
    }

    /// The leader's list of servers: a follower may not have the last change yet.
    fn leader_configuration(&self, leader: &str) -> Option<Configuration> {
        let budget = self.describe.budget(self.patience());
        let members = Client::connect(self.describe.connector(), leader, &budget)
            .and_then(|mut client| client.cluster(&budget).map_err(|error| error.to_string()));
        let members =
            members.map_err(|text| log::debug!("the leader did not send the roles: {text}")).ok()?;
        Some(Configuration { servers: members.into_iter().filter_map(server).collect() })
    }
}

/// Asks the leader to make `successors` voters and `leaving` a spare. If the leader is lost, the new one is
/// found through `others`.
fn transfer_vote(
    describe: &DescribeClient,
    mut leader: String,
    others: &[Vec<u8>],
    (successors, leaving): (&[NodeId], NodeId),
) -> Result<(), String> {
    let budget = describe.budget(ANSWER_TIMEOUT);
    let mut client = None;
    for (id, role) in successors.iter().map(|id| (*id, Role::Voter)).chain([(leaving, Role::Spare)]) {
        while let Err(error) = assign(describe, &mut client, &leader, (id, role), &budget) {
            // The server already has that role: an earlier request took effect although it failed, or the leader
            // manages roles.
            if error.is_bad_role() {
                break;
            }
            if !error.is_transient() || budget.left().is_none_or(|left| left < RETRY) {
                return Err(error.to_string());
            }
            std::thread::park_timeout(RETRY);
            if let AskError::Broken(text) = error {
                let found = describe
                    .find_leader(Known::All(others), &budget)
                    .map_err(|other| format!("{text}; {other}"))?;
                found.address().clone_into(&mut leader);
                client = Some(found);
                continue;
            }
            // Leadership may have moved on.
            let told = client.as_mut().and_then(|client: &mut Client| client.leader(&budget).ok());
            if let Some((_, address)) = told.flatten()
                && address != leader
            {
                leader = address;
                client = None;
            }
        }
    }
    Ok(())
}

fn assign(
    describe: &DescribeClient,
    client: &mut Option<Client>,
    leader: &str,
    (id, role): (NodeId, Role),
    budget: &Budget,
) -> Result<(), AskError> {
    let client = match client {
        Some(client) => client,
        None => {
            client.insert(Client::connect(describe.connector(), leader, budget).map_err(AskError::Broken)?)
        }
    };
    client.assign(id, role, budget)
}

fn server(Member { id, address, role }: Member) -> Option<Server> {
    Some(Server { id, address: String::from_utf8(address).ok()?, role })
}

fn view(configuration: &Configuration, answers: &BTreeMap<NodeId, NodeMetadata>) -> Vec<roles::NodeView> {
    let servers = configuration.servers.iter();
    let online = |id| answers.get(&id).copied();
    servers
        .map(|server| roles::NodeView { id: server.id, role: server.role, online: online(server.id) })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::super::cluster::client::tests::recording;
    use super::super::net::connector::Connector;
    use super::*;
    use crate::codec::client::Response;

    const BUSY: Response<'static> =
        Response::Failure { code: 5, text: b"a configuration change is already in progress" };
    const NOT_LEADER: Response<'static> = Response::Failure { code: 10250, text: b"not leader" };

    fn server(address: &'static [u8]) -> Response<'static> {
        Response::Server { id: NodeId(9), address }
    }

    /// Hands the vote on through the leaders "a" and "b" with these scripted answers. Returns the result and
    /// what both were asked.
    fn pass(a: Vec<Response<'static>>, b: Vec<Response<'static>>) -> (Result<(), String>, [Vec<u8>; 2]) {
        let peers = [recording(a), recording(b)];
        let asked = peers.each_ref().map(|(_, asked)| Arc::clone(asked));
        let peers = Mutex::new(peers.map(|(connector, _)| connector));
        let connector = Connector::new(move |address| {
            let peers = peers.lock().unwrap();
            let at = usize::from(address == "b");
            peers[at].connect(address).map_err(|_| 16)
        });
        let describe = DescribeClient::new(connector);
        let result = transfer_vote(&describe, "a".to_owned(), &[b"b".to_vec()], (&[NodeId(2)], NodeId(1)));
        (result, asked.map(|asked| asked.lock().unwrap().clone()))
    }

    #[test]
    fn the_successor_votes_before_the_leaving_node_does_not() {
        let (result, [asked, _]) = pass(vec![Response::Empty, Response::Empty], vec![]);
        assert_eq!((result, asked), (Ok(()), vec![13, 13]));
    }

    #[test]
    fn another_change_is_waited_for() {
        let (result, [asked, _]) =
            pass(vec![BUSY, server(b"a"), Response::Empty, BUSY, server(b"a"), Response::Empty], vec![]);
        assert_eq!((result, asked), (Ok(()), vec![13, 0, 13, 13, 0, 13]));
    }

    #[test]
    fn a_leader_that_has_moved_on_is_followed() {
        let (result, asked) = pass(vec![NOT_LEADER, server(b"b")], vec![Response::Empty, Response::Empty]);
        assert_eq!((result, asked), (Ok(()), [vec![13, 0], vec![13, 13]]));
    }

    #[test]
    fn a_role_that_was_given_by_a_leader_whose_leadership_ended_then_is_no_failure() {
        const LOST: Response<'static> =
            Response::Failure { code: 10506, text: b"server has lost leadership" };
        const GIVEN: Response<'static> = Response::Failure { code: 1, text: b"server role is not valid" };
        let (result, asked) = pass(vec![LOST, server(b"b")], vec![GIVEN, Response::Empty]);
        assert_eq!((result, asked), (Ok(()), [vec![13, 0], vec![13, 13]]));
    }

    #[test]
    fn a_role_that_the_leader_gave_by_itself_is_no_failure() {
        const GIVEN: Response<'static> = Response::Failure { code: 1, text: b"server role is not valid" };
        let (result, [asked, _]) = pass(vec![GIVEN, Response::Empty], vec![]);
        assert_eq!((result, asked), (Ok(()), vec![13, 13]));
    }

    #[test]
    fn a_leader_whose_connection_breaks_is_looked_for_again() {
        const GIVEN: Response<'static> = Response::Failure { code: 1, text: b"server role is not valid" };
        let (result, asked) = pass(vec![], vec![server(b"b"), GIVEN, Response::Empty]);
        assert_eq!((result, asked), (Ok(()), [vec![], vec![0, 13, 13]]));
    }

    #[test]
    fn a_successor_that_does_not_become_a_voter_costs_the_leaving_node_nothing() {
        let refusal = Response::Failure { code: 1, text: b"no connection to remote server available" };
        let (result, [asked, _]) = pass(vec![refusal], vec![]);
        let text = "failure 1 'no connection to remote server available'".to_owned();
        assert_eq!((result, asked), (Err(text), vec![13]));
    }
}
