//! Order of the calls of a connect function that may serve one at a time. go-dqlite's holds one lock for the
//! 5 s that it waits for a silent machine, and a call cannot be cancelled once it has begun.
//!
//! Sans-io: each dial is added, polled until it may begin, and removed.
//!
//! - The node's own dials begin at once. Only a peer's redial to a silent address yields to commands, for a
//!   limited time: it would hold the lock nearly always.
//! - Commands dial one at a time: first addresses that have answered, then voters and stand-bys, then spares.
//! - A command's dial to a possibly silent address begins only while no call runs. One to a silent address is refused.
//!
//! So commands put at most one call ahead of the node's.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{Role, Time};

/// If a dial fails after this long, the address counts as silent rather than as refusing connections.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// A call that takes longer than go-dqlite allows may never return, and no longer delays other dials.
const HANGS_AFTER: Duration = Duration::from_secs(6);

/// How long commands' dials to a voter or stand-by are refused after it was silent.
const REPLICA_PAUSE: Duration = Duration::from_secs(10);

/// Like [`REPLICA_PAUSE`], but shared by all silent spares, since there may be many.
const SPARES_PAUSE: Duration = Duration::from_secs(30);

/// Commands' dials stop overtaking a peer's redial once they have delayed it this long in total.
const YIELD_MAX: Duration = Duration::from_secs(1);

/// Commands' dials also stop overtaking a redial once it has waited this long for any reason.
const REDIAL_WAIT_MAX: Duration = Duration::from_secs(12);

/// A command asks for all members at once. A dial to a possibly silent address waits this long, so that more
/// promising dials can arrive and go first.
const GATHER: Duration = Duration::from_millis(40);

/// Limit for addresses whose last outcome is kept. The oldest is forgotten.
const ADDRESSES_MAX: usize = 1024;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialPurpose {
    /// A single request of the node.
    Request,
    /// Replication, which dials until it succeeds.
    Peer,
    /// A command with local access, to a member with this role.
    Command(Role),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialDecision {
    Begin,
    Wait,
    /// The address is known to be silent.
    Refuse,
}

/// What the last call has shown of an address, the most promising first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outlook {
    /// The address accepted or promptly refused the connection.
    Answers,
    Unknown,
    Silent(Time),
}

struct Waiting {
    address: String,
    purpose: DialPurpose,
    since: Time,
    /// Total duration of the commands' calls that ended while this dial waited.
    yielded: Duration,
}

struct Running {
    id: u64,
    address: String,
    purpose: DialPurpose,
    /// When the call began, or the end of the last call that it may have waited for.
    since: Time,
}

#[derive(Default)]
pub(super) struct DialOrder {
    last_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The running calls, in the order in which they began.
    running: Vec<Running>,
    outcomes: BTreeMap<String, (Time, Outlook)>,
    spares_paused_until: Time,
}

impl DialOrder {
    /// Queues a dial, and returns its ID.
    pub fn add(&mut self, address: &str, purpose: DialPurpose, now: Time) -> u64 {
        self.last_id += 1;
        let dial = Waiting { address: address.to_owned(), purpose, since: now, yielded: Duration::ZERO };
        self.waiting.insert(self.last_id, dial);
        self.last_id
    }

    /// What a queued dial does now. After [`DialDecision::Begin`] it counts as running.
    pub fn poll(&mut self, id: u64, now: Time) -> DialDecision {
        while let Some(at) = self.running.iter().position(|call| now.since(call.since) >= HANGS_AFTER) {
            let call = self.running.remove(at);
            self.record(&call, false, call.since.after(HANGS_AFTER));
        }
        let decision = self.waiting.get(&id).map_or(DialDecision::Refuse, |dial| self.decide(id, dial, now));
        if decision == DialDecision::Begin
            && let Some(Waiting { address, purpose, .. }) = self.waiting.remove(&id)
        {
            self.running.push(Running { id, address, purpose, since: now });
        }
        decision
    }

    /// The call has returned, or the dial has left the queue. `connected` is its address if it has succeeded.
    pub fn remove(&mut self, id: u64, connected: Option<&str>, now: Time) {
        self.waiting.remove(&id);
        if let Some(at) = self.running.iter().position(|call| call.id == id) {
            let call = self.running.remove(at);
            self.running.iter_mut().skip(at).for_each(|later| later.since = now);
            self.record(&call, connected.is_some(), now);
        } else if let Some(address) = connected {
            // The call was recorded as hung, but was only slow.
            self.outcomes.remove(address);
        }
    }

    fn decide(&self, id: u64, dial: &Waiting, now: Time) -> DialDecision {
        let command_runs = self.running.iter().any(|call| matches!(call.purpose, DialPurpose::Command(_)));
        let may_begin = match (dial.purpose, self.outlook(dial)) {
            (DialPurpose::Request, _) | (DialPurpose::Peer, Outlook::Answers | Outlook::Unknown) => true,
            (DialPurpose::Peer, Outlook::Silent(_)) => !command_runs && self.next_command(now).is_none(),
            (DialPurpose::Command(_), _) if self.is_refused(dial, now) => return DialDecision::Refuse,
            (DialPurpose::Command(_), Outlook::Answers) => {
                !command_runs && self.next_command(now) == Some(id)
            }
            (DialPurpose::Command(_), Outlook::Unknown | Outlook::Silent(_)) => {
                self.running.is_empty()
                    && now.since(dial.since) >= GATHER
                    && self.next_command(now) == Some(id)
            }
        };
        if may_begin { DialDecision::Begin } else { DialDecision::Wait }
    }

    /// The command's dial that comes next; none while a redial is overdue.
    fn next_command(&self, now: Time) -> Option<u64> {
        let is_overdue =
            |dial: &Waiting| dial.yielded >= YIELD_MAX || now.since(dial.since) >= REDIAL_WAIT_MAX;
        if self.waiting.values().any(|dial| dial.purpose == DialPurpose::Peer && is_overdue(dial)) {
            return None;
        }
        let ranked = self.waiting.iter().filter_map(|(id, dial)| {
            let DialPurpose::Command(role) = dial.purpose else { return None };
            // A running call will show whether its address is silent.
            let is_called = self.running.iter().any(|call| call.address == dial.address);
            let outlook = self.outlook(dial);
            let rank = (outlook != Outlook::Answers, role == Role::Spare, outlook, role, *id);
            (!is_called && !self.is_refused(dial, now)).then_some(rank)
        });
        ranked.min().map(|(.., id)| id)
    }

    fn outlook(&self, dial: &Waiting) -> Outlook {
        self.outcomes.get(&dial.address).map_or(Outlook::Unknown, |(_, outlook)| *outlook)
    }

    fn is_refused(&self, dial: &Waiting, now: Time) -> bool {
        let Outlook::Silent(at) = self.outlook(dial) else { return false };
        let is_paused = dial.purpose == DialPurpose::Command(Role::Spare) && now < self.spares_paused_until;
        is_paused || now.since(at) < REPLICA_PAUSE
    }

    fn record(&mut self, call: &Running, is_connected: bool, now: Time) {
        let took = now.since(call.since);
        let is_silent = !is_connected && took >= SILENT_AFTER;
        if let DialPurpose::Command(role) = call.purpose {
            self.waiting.values_mut().for_each(|dial| dial.yielded = dial.yielded.saturating_add(took));
            if is_silent && role == Role::Spare {
                self.spares_paused_until = now.after(SPARES_PAUSE);
            }
        }
        let outlook = if is_silent { Outlook::Silent(now) } else { Outlook::Answers };
        self.outcomes.insert(call.address.clone(), (now, outlook));
        if self.outcomes.len() > ADDRESSES_MAX {
            let oldest = self.outcomes.values().map(|(at, _)| *at).min();
            self.outcomes.retain(|_, (at, _)| Some(*at) != oldest);
        }
    }
}

#[cfg(test)]
mod tests;
