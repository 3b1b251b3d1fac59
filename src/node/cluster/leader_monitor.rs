//! Leader monitor: logs each change of the leader or the members. While there is no leader, it logs the state of
//! every voter each 30 seconds. Clients get the same short failure either way.
//!
//! It also reports a node that stays apart, because the only leader that it hears has another history.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use crate::base::{Index, NodeId, Role, Term, Time};
use crate::codec::membership::{Configuration, Server};
use crate::node::effect::{Effect, Outbox};
use crate::node::status::NodeStatus;

/// Time between two warnings about a missing leader.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Limit for remembered peers: any client may claim any id.
const PEERS_MAX: usize = 1024;

/// State of the connection to another server.
#[derive(Debug, Default)]
struct Contact {
    last_received: Option<Time>,
    error: Option<(Time, String)>,
}

/// The cluster at one moment, as this node sees it.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct View<'a> {
    pub id: NodeId,
    pub term: Term,
    pub leader: Option<NodeId>,
    pub configuration: &'a Configuration,
    /// The last entry that this node has lost and not fetched again.
    pub lacks: Option<Index>,
}

/// Whether this node ignores a leader with another history, and has none of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Apart {
    #[default]
    No,
    Since(Time),
    Reported,
}

/// What was logged last, and when to log next.
#[derive(Debug, Default)]
pub(in crate::node) struct LeaderMonitor {
    contacts: BTreeMap<NodeId, Contact>,
    /// The leader that was logged last.
    last_logged: Option<(Term, NodeId)>,
    /// When this node began to be without a leader.
    missing_since: Option<Time>,
    next: Option<Time>,
    members: MemberLog,
    /// Whether the operator was told that lost entries block an election.
    has_alerted: bool,
    apart: Apart,
    last_counted: Option<(Term, NodeId)>,
    leaders: u64,
    elections_won: u64,
}

impl LeaderMonitor {
    /// Logs changes of the members, and the current leader or why there is none.
    pub fn log_changes(&mut self, node: NodeStatus<'_>, outbox: &mut Outbox) {
        self.check_apart(node, outbox);
        if node.replica.unavailable().is_some() {
            // The failure has been logged, and the leader no longer concerns this node.
            self.missing_since = None;
            self.next = None;
            return;
        }
        let view = View {
            id: node.config.id(),
            term: node.consensus.term(),
            leader: node.consensus.leader(),
            configuration: node.consensus.configuration(),
            lacks: node.consensus.lacks().map(|(_, index)| index),
        };
        self.count_leader(view.term, view.leader);
        if log::log_enabled!(log::Level::Info) && !node.consensus.has_pending_change() {
            for line in self.members.poll_lines(view.configuration) {
                log::info!("{line}");
            }
        }
        // Longer than a usual election takes.
        match self.poll_line(view, 2 * node.config.consensus.election_timeout, node.now) {
            Some(Ok(line)) => log::info!("{line}"),
            Some(Err(line)) => {
                log::warn!("{line}");
                if view.lacks.is_some() && !std::mem::replace(&mut self.has_alerted, true) {
                    outbox.push(Effect::Alert(line));
                }
            }
            None => {}
        }
    }

    /// Whether this node has stayed apart for longer than an election takes. It may then have the only copy of
    /// acknowledged writes.
    pub fn stays_apart(&self) -> bool {
        self.apart == Apart::Reported
    }

    /// Tells the operator once, even if logging is off. The ignored leader's heartbeats cause these calls.
    fn check_apart(&mut self, node: NodeStatus<'_>, outbox: &mut Outbox) {
        let other = node.consensus.other_leader(node.now);
        let other = other
            .filter(|_| node.consensus.active_leader().is_none() && node.replica.unavailable().is_none());
        let timeout = 2 * node.config.consensus.election_timeout;
        self.apart = match (other, self.apart) {
            (None, _) => Apart::No,
            (Some(_), Apart::No) => Apart::Since(node.now),
            (Some(evidence), Apart::Since(since)) if node.now.since(since) >= timeout => {
                let text = format!(
                    "this node does not follow the leader, and may have the only copy of acknowledged writes: {evidence}. \
                     Before you replace it, stop it and save them with `dqlite-node export --from DIRECTORY --all FOLDER`"
                );
                log::error!("{text}");
                outbox.push(Effect::Alert(text));
                Apart::Reported
            }
            (Some(_), Apart::Since(_) | Apart::Reported) => self.apart,
        };
    }

    fn count_leader(&mut self, term: Term, leader: Option<NodeId>) {
        if let Some(leader) = leader
            && self.last_counted.replace((term, leader)) != Some((term, leader))
        {
            self.leaders += 1;
        }
    }

    pub fn handle_elected(&mut self) {
        self.elections_won += 1;
    }

    pub fn elections_won(&self) -> u64 {
        self.elections_won
    }

    /// Leader changes, including those to this node.
    pub fn leaders(&self) -> u64 {
        self.leaders
    }

    /// A message of this server has arrived.
    pub fn handle_received(&mut self, id: NodeId, now: Time) {
        *self.contact(id) = Contact { last_received: Some(now), error: None };
    }

    /// This server could not be reached, or its connection broke.
    pub fn handle_unreachable(&mut self, id: NodeId, text: &str, now: Time) {
        self.contact(id).error = Some((now, text.to_owned()));
    }

    /// The configuration has changed. A server that is added under the id of a removed one is a different
    /// server.
    pub fn forget_removed(&mut self, members: &Configuration) {
        self.contacts.retain(|id, _| members.get(*id).is_some());
    }

    fn contact(&mut self, id: NodeId) -> &mut Contact {
        if self.contacts.len() >= PEERS_MAX && !self.contacts.contains_key(&id) {
            // Members send again soon. A client that claims many ids must not take their place permanently.
            self.contacts.clear();
        }
        self.contacts.entry(id).or_default()
    }

    /// When [`Self::poll_line`] has something to log without any event.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.next
    }

    /// The next line for the log, if any: `Ok` for information, `Err` for a warning. A leader may be missing
    /// for `timeout`, the time of a usual election, before this is logged.
    pub fn poll_line(
        &mut self,
        view: View<'_>,
        timeout: Duration,
        now: Time,
    ) -> Option<Result<String, String>> {
        if let Some(leader) = view.leader {
            self.missing_since = None;
            self.next = None;
            // A new node hears its leader before it gets the members.
            if self.last_logged == Some((view.term, leader)) || view.configuration.servers.is_empty() {
                return None;
            }
            self.last_logged = Some((view.term, leader));
            return Some(Ok(leader_line(view, leader)));
        }
        let takes_part = view.configuration.get(view.id).is_some_and(|own| own.role != Role::Spare);
        if !takes_part {
            // A spare gets no messages, and waits to be added or promoted.
            self.missing_since = None;
            self.next = None;
            return None;
        }
        let since = *self.missing_since.get_or_insert(now);
        let next = *self.next.get_or_insert(since.after(timeout));
        if now < next {
            return None;
        }
        self.next = Some(now.after(WARNING_INTERVAL));
        self.last_logged = None;
        Some(Err(self.missing_line(view, now.since(since), now)))
    }

    fn missing_line(&self, view: View<'_>, missing: Duration, now: Time) -> String {
        let voters = view.configuration.voters().count();
        let mut line = format!("no leader is known for {} s, term {}: ", missing.as_secs(), view.term);
        // Writing to a string does not fail.
        let _ = match view.lacks {
            Some(index) => write!(
                line,
                "this node has lost its log entries up to {index}, and votes only for a node that has them; if no such \
                 node can run, recover the cluster"
            ),
            None => write!(line, "{} of {voters} voters have to reach each other", voters / 2 + 1),
        };
        for voter in view.configuration.voters() {
            let _ = write!(line, "; node {} at {}: ", voter.id, voter.address);
            if voter.id == view.id {
                line.push_str("this one");
                continue;
            }
            let Some(contact) = self.contacts.get(&voter.id) else {
                line.push_str("never heard from");
                continue;
            };
            let _ = match contact.last_received {
                Some(at) => write!(line, "heard from {} s ago", now.since(at).as_secs()),
                None => write!(line, "never heard from"),
            };
            if let Some((at, text)) = &contact.error {
                let _ = write!(line, ", {} s ago: {text}", now.since(*at).as_secs());
            }
        }
        line
    }
}

fn leader_line(view: View<'_>, leader: NodeId) -> String {
    let known = view.configuration.get(leader).map_or("an address not known here", |server| &server.address);
    let role = match view.configuration.get(view.id).map(|own| own.role) {
        Some(Role::Voter) => "a voter",
        Some(Role::StandBy) => "a stand-by",
        Some(Role::Spare) => "a spare",
        None => "not a member as far as it knows",
    };
    let voters = view.configuration.voters().count();
    format!("term {}: node {leader} at {known} leads {voters} voters, this one is {role}", view.term)
}

/// The members that were logged last.
#[derive(Debug, Default)]
struct MemberLog(Configuration);

impl MemberLog {
    /// A line for each member that differs from the last call. The first lines name all members.
    fn poll_lines(&mut self, members: &Configuration) -> Vec<String> {
        if self.0 == *members {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.0, members.clone());
        let line = |server: &Server, text: &str| format!("node {} at {} {text}", server.id, server.address);
        let removed = before.servers.iter().filter(|server| members.get(server.id).is_none());
        let changed = members.servers.iter().filter(|server| before.get(server.id) != Some(server));
        let role = |server: &Server| match before.get(server.id).map(|old| old.role) {
            Some(old) if old != server.role => {
                format!("is a {} now, was a {}", server.role.name(), old.name())
            }
            None if server.role == Role::Spare && !before.servers.is_empty() => "has joined".to_owned(),
            Some(_) | None => format!("is a {}", server.role.name()),
        };
        let removed = removed.map(|server| line(server, "is no longer a member"));
        removed.chain(changed.map(|server| line(server, &role(server)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(6);

    fn configuration(roles: &[Role]) -> Configuration {
        let server = |(at, role): (usize, &Role)| {
            let id = at as u64 + 1;
            Server { id: NodeId(id), address: format!("host{id}:9000"), role: *role }
        };
        Configuration { servers: roles.iter().enumerate().map(server).collect() }
    }

    fn at(seconds: u64) -> Time {
        Time::default().after(Duration::from_secs(seconds))
    }

    fn poll_line(
        leader_monitor: &mut LeaderMonitor,
        configuration: &Configuration,
        leader: u64,
        now: u64,
    ) -> Option<Result<String, String>> {
        let leader = (leader != 0).then_some(NodeId(leader));
        let view = View { id: NodeId(1), term: Term(4), leader, configuration, lacks: None };
        leader_monitor.poll_line(view, TIMEOUT, at(now))
    }

    #[test]
    fn a_leader_is_told_once_per_change() {
        let mut leader_monitor = LeaderMonitor::default();
        let servers = configuration(&[Role::Voter; 3]);
        let line = poll_line(&mut leader_monitor, &servers, 2, 1).unwrap().unwrap();
        assert_eq!(line, "term 4: node 2 at host2:9000 leads 3 voters, this one is a voter");
        assert_eq!(poll_line(&mut leader_monitor, &servers, 2, 100), None);
        assert_eq!(poll_line(&mut leader_monitor, &configuration(&[]), 3, 100), None, "not without members");
        assert!(poll_line(&mut leader_monitor, &servers, 3, 101).unwrap().is_ok());
        assert_eq!(leader_monitor.poll_timeout(), None);
    }

    #[test]
    fn a_missing_leader_is_told_after_a_while_and_every_half_minute_with_what_is_known_of_each_voter() {
        let mut leader_monitor = LeaderMonitor::default();
        let servers = configuration(&[Role::Voter; 3]);
        leader_monitor.handle_received(NodeId(2), at(5));
        leader_monitor.handle_unreachable(NodeId(2), "connection refused", at(8));
        assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 10), None);
        assert_eq!(leader_monitor.poll_timeout(), Some(at(16)));
        assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 15), None);
        assert_eq!(
            poll_line(&mut leader_monitor, &servers, 0, 16).unwrap().unwrap_err(),
            "no leader is known for 6 s, term 4: 2 of 3 voters have to reach each other; node 1 at host1:9000: this \
             one; node 2 at host2:9000: heard from 11 s ago, 8 s ago: connection refused; node 3 at host3:9000: never \
             heard from"
        );
        assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 45), None);
        assert_eq!(leader_monitor.poll_timeout(), Some(at(46)));
        leader_monitor.handle_received(NodeId(2), at(46));
        let again = poll_line(&mut leader_monitor, &servers, 0, 46).unwrap().unwrap_err();
        assert!(again.contains("node 2 at host2:9000: heard from 0 s ago; node 3"), "{again}");
        // After that, the same leader is logged again.
        assert!(poll_line(&mut leader_monitor, &servers, 2, 47).is_some());
        assert_eq!(leader_monitor.poll_timeout(), None);
    }

    #[test]
    fn lost_entries_are_named_in_place_of_the_network() {
        let configuration = &configuration(&[Role::Voter; 3]);
        let view = View { id: NodeId(1), term: Term(4), leader: None, configuration, lacks: Some(Index(60)) };
        let line = LeaderMonitor::default().missing_line(view, TIMEOUT, at(6));
        assert!(
            line.contains("has lost its log entries up to 60") && !line.contains("reach each other"),
            "{line}"
        );
    }

    #[test]
    fn a_short_election_is_not_told() {
        let mut leader_monitor = LeaderMonitor::default();
        let servers = configuration(&[Role::Voter; 3]);
        assert!(poll_line(&mut leader_monitor, &servers, 2, 1).is_some());
        assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 2), None);
        assert!(poll_line(&mut leader_monitor, &servers, 3, 5).is_some());
        assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 6), None);
        assert_eq!(leader_monitor.poll_timeout(), Some(at(12)));
    }

    #[test]
    fn who_is_told_nothing_by_others_does_not_miss_a_leader() {
        for servers in [configuration(&[]), configuration(&[Role::Spare, Role::Voter])] {
            let mut leader_monitor = LeaderMonitor::default();
            assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 1), None);
            assert_eq!(leader_monitor.poll_timeout(), None);
            assert_eq!(poll_line(&mut leader_monitor, &servers, 0, 1000), None);
        }
    }

    #[test]
    fn what_is_remembered_of_peers_is_bounded() {
        let mut leader_monitor = LeaderMonitor::default();
        for id in 0..10 * PEERS_MAX as u64 {
            leader_monitor.handle_received(NodeId(id), at(1));
            leader_monitor.handle_unreachable(NodeId(id), "no", at(1));
        }
        assert!(leader_monitor.contacts.len() <= PEERS_MAX);
        leader_monitor.handle_received(NodeId(3), at(2));
        assert!(leader_monitor.contacts.contains_key(&NodeId(3)), "a member is remembered all the same");
    }

    #[test]
    fn a_leader_counts_once_per_term() {
        let mut leader_monitor = LeaderMonitor::default();
        for (term, leader) in [(1, None), (1, Some(2)), (1, None), (1, Some(2)), (2, Some(2)), (3, Some(1))] {
            leader_monitor.count_leader(Term(term), leader.map(NodeId));
        }
        assert_eq!(leader_monitor.leaders, 3);
    }

    #[test]
    fn each_change_of_a_member_is_logged_once() {
        let mut log = MemberLog::default();
        let mut lines = |members: &[(u64, Role)]| {
            let server =
                |&(id, role): &(u64, Role)| Server { id: NodeId(id), address: format!("h{id}"), role };
            log.poll_lines(&Configuration { servers: members.iter().map(server).collect() })
        };
        let voter = Role::Voter;
        let spare = Role::Spare;
        assert_eq!(lines(&[(1, voter)]), ["node 1 at h1 is a voter"]);
        assert_eq!(lines(&[(1, voter)]), [""; 0]);
        assert_eq!(lines(&[(1, voter), (2, spare)]), ["node 2 at h2 has joined"]);
        assert_eq!(lines(&[(1, voter), (2, voter)]), ["node 2 at h2 is a voter now, was a spare"]);
        assert_eq!(lines(&[(2, voter)]), ["node 1 at h1 is no longer a member"]);
    }
}
