//! Leader preference: what a node says about its wish to lead. `placement` has the leader's side.
//!
//! Only a former leader knows why it gave up leadership, so it has to keep its successor from handing leadership back.

use std::time::Duration;

use crate::base::{NodeId, Term, Time};

/// The initial and maximum time for which a node declines leadership after a fault made it hand over. The time doubles
/// with each fault, since a slow disk may show only under a leader's load.
const FAULT_PAUSES: (Duration, Duration) = (Duration::from_secs(3600), Duration::from_secs(24 * 3600));

/// The operator's choice for one node. A greater value is a better leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeadPreference {
    Avoid,
    #[default]
    Any,
    Prefer,
}

impl LeadPreference {
    /// The word in options and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avoid => "avoid",
            Self::Any => "any",
            Self::Prefer => "prefer",
        }
    }

    pub fn parse(word: &str) -> Option<Self> {
        [Self::Avoid, Self::Any, Self::Prefer].into_iter().find(|it| it.name() == word)
    }
}

/// What a node reports to the leader about its willingness to lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeadWish {
    pub preference: LeadPreference,
    /// The node has given up leadership, and does not want it back.
    pub declines: bool,
    /// The current leader, if this node transferred to it because a client named it.
    pub chosen_leader: Option<NodeId>,
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferCause {
    /// A client has named the next leader.
    Named,
    /// A client wants any other leader.
    AnyOther,
    /// A stop, or role management.
    Routine,
    /// A fault, such as a slow disk or a damaged database.
    Fault,
}

/// A node's preference, and what it remembers of its own transfers until it stops.
#[derive(Debug, Default)]
pub struct OwnLead {
    preference: LeadPreference,
    /// The leader that a client named, and its term.
    chosen: Option<(NodeId, Term)>,
    /// A client has moved leadership away, and this node has not led since.
    is_dismissed: bool,
    fault_pause: Duration,
    declines_until: Time,
}

impl OwnLead {
    pub fn new(preference: LeadPreference) -> Self {
        Self { preference, ..Self::default() }
    }

    /// This node has transferred leadership to `target`, which leads `term`.
    pub fn handle_transferred(&mut self, cause: TransferCause, (target, term): (NodeId, Term), now: Time) {
        match cause {
            TransferCause::Named => self.chosen = Some((target, term)),
            TransferCause::AnyOther => self.is_dismissed = true,
            TransferCause::Routine => {}
            TransferCause::Fault => {
                self.fault_pause = (self.fault_pause * 2).clamp(FAULT_PAUSES.0, FAULT_PAUSES.1);
                self.declines_until = now.after(self.fault_pause);
            }
        }
    }

    pub fn handle_elected(&mut self) {
        self.is_dismissed = false;
    }

    /// What to tell the leader of this term.
    pub fn wish(&self, term: Term, now: Time) -> LeadWish {
        LeadWish {
            preference: self.preference,
            declines: self.is_dismissed || now < self.declines_until,
            chosen_leader: self.chosen.filter(|(_, led)| *led == term).map(|(id, _)| id),
        }
    }
}
