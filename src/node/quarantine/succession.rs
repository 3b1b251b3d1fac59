//! Leadership of a node with a damaged database: it leads only while no other voter does.
//!
//! It cannot know whether the others are damaged too. A damaged voter ignores a transfer, so the leader tries each in turn,
//! the one with the longest log first, and stays if none takes over.

use std::time::Duration;

use crate::base::{NodeId, Time};
use crate::consensus::Consensus;

/// Election timeouts without a leader after which a damaged node campaigns. The others begin within two.
const LAST_RESORT_TIMEOUTS: u32 = 5;

/// Limit for the growing pause between transfers. One that fails holds up all writes for an election timeout.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Moves leadership away from a node with a damaged database.
#[derive(Debug)]
pub(super) struct Succession {
    /// When the cluster was last known to have a leader.
    led_at: Time,
    /// The number of transfers tried since this node became the leader.
    attempts: u32,
    transfer_at: Time,
    /// The voters that have had their turn in this round.
    tried: Vec<NodeId>,
}

impl Succession {
    pub fn new(now: Time) -> Self {
        Self { led_at: now, attempts: 0, transfer_at: now, tried: Vec::new() }
    }

    /// Hands leadership over, or decides whether this node may campaign. This needs no timer, since a node
    /// with other voters has ticks.
    pub fn advance(&mut self, consensus: &mut Consensus, election_timeout: Duration, now: Time) {
        if consensus.is_leader() {
            self.led_at = now;
            self.hand_over(consensus, election_timeout, now);
        } else {
            *self = Self::new(self.led_at.max(consensus.up_to_date_at().unwrap_or_default()));
        }
        let waits = now.since(self.led_at) < election_timeout.saturating_mul(LAST_RESORT_TIMEOUTS);
        consensus.set_declines_leadership(waits && !consensus.is_only_voter());
    }

    fn hand_over(&mut self, consensus: &mut Consensus, election_timeout: Duration, now: Time) {
        if now < self.transfer_at {
            return;
        }
        if consensus.next_successor(&self.tried).is_some_and(|id| self.tried.contains(&id)) {
            self.tried.clear();
        }
        // A transfer to a silent voter would only hold up writes.
        let next =
            consensus.next_successor(&self.tried).filter(|id| consensus.replicating().any(|it| it == *id));
        if let Some(target) = next.and_then(|id| consensus.transfer(id).ok()) {
            self.tried.push(target);
            let why = "a database is damaged";
            log::warn!("{why}: this node hands leadership over to {target}");
            self.attempts = self.attempts.saturating_add(1);
            let pause = election_timeout.saturating_mul(2_u32.saturating_pow(self.attempts));
            self.transfer_at = now.after(pause.min(PAUSE_MAX));
        }
    }
}
