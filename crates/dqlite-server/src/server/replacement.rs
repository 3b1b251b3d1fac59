//! An empty node takes the place of the silent member whose address it now has: with `--peers` within seconds, and with
//! `--join` after `--forget-after`.
//!
//! The leader removes nobody while a voter is down, and a dead voter keeps its vote until another node can take it. The new
//! node cannot join before its address is free. So that node removes the member.

use std::time::{Duration, Instant};

use dqlite::admin::{NodeId, inspect};
use dqlite_formats::protocol::report::item;
use dqlite_formats::settings::FORGET_AFTER;
use dqlite_wire::{Connection, Error, Role, Server};

use super::cluster::LEADER_TIMEOUT;
use super::{Plan, Process};
use crate::messages::log;
use crate::refusal::{Refusal, Wait};
use crate::settings::addresses::canonical;

/// How long the same leader must report no contact with a member, since a new leader has not heard from all members
/// yet.
const LEADER_SILENCE: Duration = Duration::from_secs(2);

const POLL: Duration = Duration::from_secs(1);

/// A member that the leader is still in contact with after this time is alive, although this node cannot reach it.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a leader says about its cluster.
pub struct Leader {
    pub address: String,
    pub term: Option<u64>,
    pub members: Vec<Server>,
    /// The members that answer it, itself included. Leaders of the C library do not report this.
    pub in_contact: Option<Vec<u64>>,
}

impl Leader {
    pub fn ask(connection: &mut Connection) -> Result<Self, Error> {
        let members = connection.servers()?;
        let report = connection.node_report()?;
        Ok(Self {
            address: connection.member_address().to_owned(),
            term: report.get(item::TERM),
            in_contact: report.get(item::IN_CONTACT),
            members,
        })
    }
}

/// Decides when the member with this node's address is removed. No I/O: answers and time come in as arguments.
pub struct Replacement {
    address: String,
    /// How long the member must be silent, across changes of leader.
    limit: Duration,
    silence: Option<Silence>,
}

/// A member that does not answer.
struct Silence {
    member: u64,
    since: Duration,
    /// The last leader that reported no contact with it, with its term, and since when.
    leader: (String, Option<u64>),
    leader_since: Duration,
}

impl Replacement {
    pub fn new(address: &str, limit: Duration) -> Self {
        Self { address: canonical(address), limit, silence: None }
    }

    /// Restarts the silence timer, because the member may have been alive just now.
    pub fn reset_silence(&mut self) {
        self.silence = None;
    }

    /// Returns the member to remove before this node joins, if one has its address.
    pub fn handle_leader(&mut self, leader: &Leader, now: Duration) -> Result<Option<u64>, Wait> {
        let before = self.silence.take();
        let old = leader.members.iter().find(|member| canonical(&member.address) == self.address);
        let Some(old) = old.map(|member| member.id) else { return Ok(None) };
        if let Some(in_contact) = &leader.in_contact {
            if in_contact.contains(&old) {
                return Err(Wait::PredecessorAnswers(old));
            }
            let voters = || leader.members.iter().filter(|member| member.role == Role::Voter);
            if voters().filter(|voter| in_contact.contains(&voter.id)).count() <= voters().count() / 2 {
                return Err(Wait::PredecessorWithoutMajority(old));
            }
        }
        let witness = (leader.address.clone(), leader.term);
        let (since, leader_since) = match before.filter(|it| it.member == old) {
            Some(before) if before.leader == witness => (before.since, before.leader_since),
            Some(before) => (before.since, now),
            None => (now, now),
        };
        self.silence = Some(Silence { member: old, since, leader: witness, leader_since });
        if now.saturating_sub(since) < self.limit || now.saturating_sub(leader_since) < LEADER_SILENCE {
            return Err(Wait::PredecessorIsSilent(old));
        }
        Ok(Some(old))
    }
}

/// Refuses a log with which a new node could not start. The library would do so only after the old member's removal.
pub fn refuse_unusable_log(plan: &Plan) -> anyhow::Result<()> {
    const NO_MEMBER: NodeId = NodeId(u64::MAX);
    let path = &plan.directory;
    let has_log = inspect::listed_log_end(path).is_ok_and(|(last, is_open)| last.0 > 0 || is_open)
        && inspect::members(path).is_ok_and(|members| !members.is_empty());
    if has_log && !inspect::inspect(path, NO_MEMBER, |_, _| {}) {
        anyhow::bail!(Refusal::StrayLog {
            directory: path.display().to_string(),
            file: "not loadable".to_owned()
        });
    }
    Ok(())
}

/// For a node with `--join`: waits until its address is free, and removes a member there that stays silent. Returns
/// false if that member must not be removed.
pub fn replace_silent_member(plan: &Plan, host: &dyn Process) -> anyhow::Result<bool> {
    let limit = Duration::from_secs(plan.settings.options.number(&FORGET_AFTER));
    let cluster = plan.cluster_to_join();
    let address = &plan.address;
    // Dial the member too, since the leader has no contact with a spare even if it is alive.
    let answers = || cluster.connect(address).and_then(|mut node| node.leader()).is_ok();
    if limit.is_zero() || answers() {
        return Ok(false);
    }
    refuse_unusable_log(plan)?;
    log::warn(format_args!(
        "the cluster has a node at {address} that does not answer: this one replaces it in {} s, or after \
         dqlite-node remove --servers ... {address}",
        limit.as_secs()
    ));
    let begun = Instant::now();
    let mut replacement = Replacement::new(address, limit);
    loop {
        match cluster.leader(LEADER_TIMEOUT).and_then(|mut it| Ok((Leader::ask(&mut it)?, it))) {
            Err(_) => replacement.reset_silence(),
            Ok((leader, mut connection)) => match replacement.handle_leader(&leader, begun.elapsed()) {
                Ok(None) => return Ok(true),
                _ if leader.in_contact.is_none() => return Ok(false),
                Ok(Some(_)) if answers() => return Ok(false),
                // A leader that is busy with another change is asked again.
                Ok(Some(id)) if connection.remove(id).is_ok() => {
                    log::warn(format_args!("removed the silent node {id} to take its address"));
                    return Ok(true);
                }
                Err(Wait::PredecessorAnswers(_)) if begun.elapsed() >= CONTACT_TIMEOUT => return Ok(false),
                Ok(Some(_)) | Err(_) => {}
            },
        }
        host.pause(POLL, "a silent member still has this node's address")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_replaced_once_one_leader_with_a_majority_has_missed_it_for_a_while() {
        let member =
            |(id, address): (u64, &str)| Server { id, address: address.to_owned(), role: Role::Voter };
        let members: Vec<_> = (1..).zip(["a:1", "b:1", "c:1"]).map(member).collect();
        let mut replacement = Replacement::new("A:1", Duration::from_secs(11));
        let mut ask = |seconds, term, in_contact: &[u64]| {
            let leader = Leader {
                address: "b:1".to_owned(),
                term: Some(term),
                members: members.clone(),
                in_contact: Some(in_contact.to_vec()),
            };
            replacement.handle_leader(&leader, Duration::from_secs(seconds)).ok()
        };
        assert_eq!([ask(0, 1, &[1, 2, 3]), ask(10, 1, &[1, 2, 3])], [None; 2], "it answers");
        assert_eq!([ask(20, 1, &[2]), ask(30, 1, &[2])], [None; 2], "no majority");
        assert_eq!(
            [ask(40, 1, &[2, 3]), ask(50, 2, &[2, 3]), ask(51, 2, &[2, 3])],
            [None; 3],
            "a new leader"
        );
        assert_eq!(ask(52, 2, &[2, 3]), Some(Some(1)));
    }
}
