//! Decides whether an empty node founds a cluster, joins one, or waits. No I/O: the answers come in as arguments.
//!
//! Invariant: a cluster is founded only after a moment at which no peer had data or was about to get any.
//!
//! - Only the first peer in the sorted list founds a cluster, and only if all peers have that list. So there is one
//!   founder.
//! - A node answers as empty under a random token, and stops doing so before it writes anything. A later wait has
//!   another token.
//! - Each node publishes the tokens of its last round. The founder needs all of these views to equal its own. Then every
//!   node has seen every other one's wait while its own lasted, so the waits have a moment in common. That also shows
//!   that all can reach each other, so the founder will not stay alone.
//!
//! Nothing is stored before the start, so a crash at any point only repeats the wait.

use crate::refusal::Wait;
use crate::settings::addresses::canonical;

/// What an empty node reports about itself. Addresses are canonical.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub address: String,
    /// The peers' addresses, sorted and without duplicates.
    pub peers: Vec<String>,
    token: String,
    /// The tokens of all peers in its last round; empty unless all were empty.
    view: Vec<String>,
}

impl Candidate {
    /// The items of its answer to REPORT.
    pub fn report(&self) -> [(&'static str, String); 4] {
        [
            ("address", self.address.clone()),
            ("peers", self.peers.join(",")),
            ("token", self.token.clone()),
            ("view", self.view.join(",")),
        ]
    }

    pub fn from_report(items: &[(String, String)]) -> Option<Self> {
        let item = |name| items.iter().find(|(it, _)| it == name).map(|(_, value)| value.clone());
        let list = |name| Some(item(name)?.split_terminator(',').map(str::to_owned).collect());
        Some(Self {
            address: item("address")?,
            peers: list("peers")?,
            token: item("token")?,
            view: list("view")?,
        })
    }
}

/// What was found at a peer's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Empty(Candidate),
    /// A node with a directory, whether or not its cluster works.
    Node {
        leads: bool,
    },
    /// Nothing answers, for this reason.
    Silent(String),
    /// Something answers, but not as expected: with another certificate, for example.
    Unusable(String),
}

/// The action to take after a round.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Found,
    /// These nodes have a cluster: the node joins it once its address is free.
    AskLeader(Vec<String>),
    Wait(Wait),
}

/// The state of an empty node while it waits for its peers.
pub struct Survey {
    own: Candidate,
}

impl Survey {
    pub fn new(address: &str, peers: &[String], token: String) -> Self {
        let mut peers: Vec<_> = peers.iter().map(|peer| canonical(peer)).collect();
        peers.sort();
        peers.dedup();
        Self { own: Candidate { address: canonical(address), peers, token, view: Vec::new() } }
    }

    /// The state that this node publishes to its peers.
    pub fn own(&self) -> &Candidate {
        &self.own
    }

    /// Takes the answers of a round, one for each of [`Candidate::peers`].
    pub fn handle_answers(&mut self, answers: &[Answer]) -> Step {
        self.own.view.clear();
        let mut view = vec![];
        let mut views = vec![];
        let mut nodes = vec![];
        let mut leaders = vec![];
        let mut reasons = vec![];
        for (peer, answer) in self.own.peers.iter().zip(answers) {
            if *peer == self.own.address {
                // Behind a NAT a node may not reach itself.
                if !matches!(answer, Answer::Silent(_))
                    && !matches!(answer, Answer::Empty(it) if it.token == self.own.token)
                {
                    return Step::Wait(Wait::AddressInUse(peer.clone()));
                }
                view.push(self.own.token.clone());
                continue;
            }
            match answer {
                Answer::Node { leads } => {
                    nodes.push(peer.clone());
                    if *leads {
                        leaders.push(peer.as_str());
                    }
                }
                Answer::Silent(reason) | Answer::Unusable(reason) => reasons.push(reason.clone()),
                Answer::Empty(other) if other.address != *peer => {
                    reasons.push(format!("{peer} leads to the node with the address {}", other.address));
                }
                Answer::Empty(other) if other.peers != self.own.peers => {
                    reasons.push(format!("{peer} has other peers: {}", other.peers.join(",")));
                }
                Answer::Empty(other) => {
                    view.push(other.token.clone());
                    views.push((peer, &other.view));
                }
            }
        }
        if leaders.len() > 1 {
            return Step::Wait(Wait::SeveralLeaders(leaders.join(" and ")));
        }
        if !nodes.is_empty() {
            return Step::AskLeader(nodes);
        }
        if view.len() < self.own.peers.len() {
            return Step::Wait(Wait::MissingPeers(reasons.join("; ")));
        }
        let behind = views.iter().find(|(_, other)| **other != view).map(|(peer, _)| *peer);
        let step = match (self.own.peers.first(), behind) {
            (Some(founder), _) if *founder != self.own.address => Step::Wait(Wait::Founder(founder.clone())),
            (_, Some(peer)) => Step::Wait(Wait::PeerIsBehind(peer.clone())),
            (_, None) => Step::Found,
        };
        self.own.view = view;
        step
    }
}

#[cfg(test)]
mod tests;
