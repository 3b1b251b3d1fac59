//! The leader's side of a lease: while a majority has promised to elect nobody else, reads need no round trip.
//!
//! Each append carries a tag with the leader's clock. By echoing it, a follower *promises* not to help elect another
//! leader for the tag's duration, counted from when it read the append (see `promise`). The leader counts from when it
//! sent the append, and subtracts a tenth. So the lease expires first, as long as clock rates differ by less than 10 %.
//! Any majority that could elect another leader includes this node or one that has promised.
//!
//! There is no lease during a change of members or a transfer. C nodes promise nothing, so reads use the read
//! index unless a majority runs this library.

use std::time::Duration;

use super::known_peers::KnownPeers;
use super::membership::is_voter;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Time, limits};
use crate::codec::peer::{AppendResult, LeaseRequest, LeaseTag};

const NANOS_PER_STAMP: u64 = 1_000_000;

/// The length of the promises that a leader with this heartbeat interval asks for. It is just under two intervals:
/// one heartbeat renews the lease in time, and followers are soon free to replace a dead leader.
pub(super) fn length(heartbeat: Duration) -> Duration {
    (heartbeat * 9 / 5).min(limits::PROMISE_MAX)
}

/// The lease of one leadership.
#[derive(Debug)]
pub(super) struct Lease {
    length: Duration,
    state: State,
    /// When reads last caused a renewal.
    renewed: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Voters that have stored `floor` are asked for promises. Promises for tags sent up to `released` do not count.
    Asking { floor: Index, released: Option<Time> },
    /// Since this time followers may be free to elect another leader.
    Released(Time),
}

impl Lease {
    pub(super) fn new(heartbeat: Duration) -> Self {
        Self {
            length: length(heartbeat),
            state: State::Asking { floor: Index(0), released: None },
            renewed: None,
        }
    }

    /// The tag for an append that is about to be sent to `to`. A release is deferred while `may_release` is false.
    pub(super) fn tag(&self, replica: &RaftReplica, to: NodeId, may_release: bool, now: Time) -> LeaseTag {
        let request = self.request(is_voter(replica.configuration(), to).then(|| replica.stored_by(to)));
        let request = if self.asks() || may_release { request } else { LeaseRequest::Keep };
        LeaseTag::new((replica.id(), replica.term()), request, self.length, stamp(now))
    }

    /// Whether this leader relies on the peer not to vote at this time.
    pub(super) fn counts_promise(
        &self,
        replica: &RaftReplica,
        peers: &KnownPeers,
        id: NodeId,
        time: Time,
    ) -> bool {
        self.promise_end(replica, peers, id).is_some_and(|end| time < end)
    }

    /// When this leader ceases to rely on the peer's promise.
    pub(super) fn promise_end(&self, replica: &RaftReplica, peers: &KnownPeers, id: NodeId) -> Option<Time> {
        let sent = peers.promised_at(id)?;
        let released = self.is_released(sent) && !replica.has_bug(SeededBug::LeaseDuringTransfer);
        (!released).then(|| self.end(sent))
    }

    /// Returns whether a read should trigger a renewal, because half of the lease has passed. The next heartbeat would
    /// be too late if a round trip takes most of the interval, or if the interval is longer than any promise.
    pub(super) fn handle_read(&mut self, replica: &RaftReplica, peers: &KnownPeers, now: Time) -> bool {
        let soon = now.after(self.length / 2);
        !replica.is_majority(|id| self.counts_promise(replica, peers, id, soon))
            && replica.is_majority(|id| peers.echoes(id))
            && self.take_renewal(now)
    }

    /// What to ask of a peer. `stored`: the end of its log if it is a voter.
    fn request(&self, stored: Option<Index>) -> LeaseRequest {
        match self.state {
            State::Asking { floor, .. } if stored >= Some(floor) => LeaseRequest::Promise,
            State::Asking { .. } => LeaseRequest::Keep,
            State::Released(_) => LeaseRequest::Release,
        }
    }

    /// When the leader stops relying on a promise whose tag was sent at `sent`.
    fn end(&self, sent: Time) -> Time {
        sent.after(self.length * 9 / 10)
    }

    /// Whether the promise for a tag that was sent at this time may have been released.
    fn is_released(&self, sent: Time) -> bool {
        match self.state {
            State::Asking { released, .. } => Some(sent) <= released,
            State::Released(_) => true,
        }
    }

    /// False from a release until the lease resumes.
    pub(super) fn asks(&self) -> bool {
        matches!(self.state, State::Asking { .. })
    }

    pub(super) fn release(&mut self, now: Time) {
        self.state = State::Released(now);
    }

    /// The promises for all tags so far are void, but new ones are asked for.
    pub(super) fn void_promises(&mut self, now: Time) {
        if let State::Asking { released, .. } = &mut self.state {
            *released = Some(now);
        }
    }

    /// Asks for promises again. `floor` is an entry that no release has covered.
    pub(super) fn resume(&mut self, floor: Index) {
        if let State::Released(at) = self.state {
            self.state = State::Asking { floor, released: Some(at) };
        }
    }

    /// Rate-limits renewals by reads. Returns whether one is allowed now, and if so records it.
    fn take_renewal(&mut self, now: Time) -> bool {
        let due = self.asks() && self.renewed.is_none_or(|at| now.since(at) >= self.length / 8);
        if due {
            self.renewed = Some(now);
        }
        due
    }
}

/// Reads the echo in a member's answer of this term: what the member has done, and when the tag was sent.
pub(super) fn read_echo(
    replica: &RaftReplica,
    result: &AppendResult,
    now: Time,
) -> Option<(LeaseRequest, Time)> {
    match result.echo().filter(|echo| echo.is_of(replica.id(), result.term)) {
        Some(_) if replica.has_bug(SeededBug::LeaseFromReceipt) => Some((LeaseRequest::Promise, now)),
        Some(echo) => Some((echo.request(), time_of(echo.stamp(), now)?)),
        None => replica.has_bug(SeededBug::AnswersAsPromises).then_some((LeaseRequest::Promise, now)),
    }
}

pub(super) fn stamp(now: Time) -> u32 {
    u32::try_from((now.0 / NANOS_PER_STAMP) & u64::from(u32::MAX)).unwrap_or(0)
}

/// The last time up to `now` with this stamp, rounded down.
pub(super) fn time_of(stamp_sent: u32, now: Time) -> Option<Time> {
    let age = u64::from(stamp(now).wrapping_sub(stamp_sent));
    (now.0 / NANOS_PER_STAMP).checked_sub(age).map(|stamps| Time(stamps * NANOS_PER_STAMP))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_never_names_a_later_time_than_its_own_also_when_stamps_wrap() {
        let wrap = (1 << 32) * NANOS_PER_STAMP;
        for sent in [0, 999_999, 1_000_001, wrap - 1, wrap, 3 * wrap - 500_000_000].map(Time) {
            let found = time_of(stamp(sent), sent.after(Duration::from_millis(800))).unwrap();
            assert!(found <= sent && sent.since(found) < Duration::from_millis(1), "{sent:?}: {found:?}");
        }
        assert_eq!(time_of(5000, Time(4_000_000_000)), None, "a stamp from the future");
    }
}
