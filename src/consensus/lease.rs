//! The leader's side of a lease: while a majority has promised to elect nobody else, reads need no round trip.
//!
//! Each append carries a tag with the leader's clock. A follower that echoes the tag as promised helps elect no
//! other leader for the tag's length, counted from when it read the append (`promise`). The leader counts from
//! when it sent the append, and a tenth less. So the lease ends first as long as clock rates differ by less than
//! 10 %. Any majority that elects another leader contains this node or one that promised.
//!
//! There is no lease during a change of members or a transfer. C nodes promise nothing, so reads use the read
//! index unless a majority runs this library.

use std::time::Duration;

use super::adapter::Consensus;
use super::membership::is_voter;
use super::seeded_bugs::SeededBug;
use super::{Effect, Reads};
use crate::base::{EntryKind, Index, NodeId, Time, limits};
use crate::codec::peer::{AppendEntries, AppendResult, LeaseRequest, LeaseTag, Message};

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
    /// Voters that have stored `floor` are asked for promises. Those for tags up to `released` are void.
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

    /// What to ask of a peer. `stored`: the end of its log if it is a voter.
    fn request(&self, stored: Option<Index>) -> LeaseRequest {
        match self.state {
            State::Asking { floor, .. } if stored >= Some(floor) => LeaseRequest::Promise,
            State::Asking { .. } => LeaseRequest::Keep,
            State::Released(_) => LeaseRequest::Release,
        }
    }

    /// When a promise ceases to count, by the time at which its tag was sent.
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

    fn release(&mut self, now: Time) {
        self.state = State::Released(now);
    }

    /// The promises for all tags so far are void, but new ones are asked for.
    fn void_promises(&mut self, now: Time) {
        if let State::Asking { released, .. } = &mut self.state {
            *released = Some(now);
        }
    }

    /// Asks for promises again. `floor` is an entry that no release has covered.
    fn resume(&mut self, floor: Index) {
        if let State::Released(at) = self.state {
            self.state = State::Asking { floor, released: Some(at) };
        }
    }

    /// Whether reads may cause a renewal now; if so, not again for a while.
    fn take_renewal(&mut self, now: Time) -> bool {
        let asks = matches!(self.state, State::Asking { .. });
        let due = asks && self.renewed.is_none_or(|at| now.since(at) >= self.length / 8);
        if due {
            self.renewed = Some(now);
        }
        due
    }
}

fn stamp(now: Time) -> u32 {
    u32::try_from((now.0 / NANOS_PER_STAMP) & u64::from(u32::MAX)).unwrap_or(0)
}

/// The last time up to `now` with this stamp, rounded down.
fn time_of(stamp_sent: u32, now: Time) -> Option<Time> {
    let age = u64::from(stamp(now).wrapping_sub(stamp_sent));
    (now.0 / NANOS_PER_STAMP).checked_sub(age).map(|stamps| Time(stamps * NANOS_PER_STAMP))
}

impl Consensus {
    /// Whether no other node can have been elected until `now`.
    #[must_use]
    pub fn has_lease(&self, now: Time) -> bool {
        let now = self.now.max(now);
        let now = if self.has_bug(SeededBug::LeaseByTicks) { now.min(self.next_tick) } else { now };
        let changes = self.membership.is_pending() && !self.has_bug(SeededBug::LeaseDuringChange);
        !changes && self.is_leader() && self.has_applied_own_term() && self.has_promises_at(now)
    }

    fn lease(&self) -> Option<&Lease> {
        self.leadership.as_ref().map(|it| &it.lease).filter(|_| self.config.reads == Reads::Lease)
    }

    /// Whether this node and the voters whose promises count at this time are a majority.
    fn has_promises_at(&self, time: Time) -> bool {
        self.is_majority(|id| self.counts_promise(id, time))
    }

    /// Whether this leader relies on the peer not to vote at this time.
    pub(super) fn counts_promise(&self, id: NodeId, time: Time) -> bool {
        let (Some(lease), Some(sent)) = (self.lease(), self.peers.promised_at(id)) else { return false };
        let released = lease.is_released(sent) && !self.has_bug(SeededBug::LeaseDuringTransfer);
        !released && time < lease.end(sent)
    }

    /// Whether this node votes, and makes a majority with the other voters that are `such`.
    pub(super) fn is_majority(&self, such: impl Fn(NodeId) -> bool) -> bool {
        let (me, voters) = (self.config.id, || self.configuration().voters());
        let found = voters().filter(|voter| voter.id == me || such(voter.id)).count();
        is_voter(self.configuration(), me) && found > voters().count() / 2
    }

    /// Tags an append that leaves now. Every append of a leader that uses leases needs a tag: one without frees
    /// the follower.
    pub(super) fn add_tag(&self, to: NodeId, append: &mut AppendEntries) {
        let Some(lease) = self.lease().filter(|_| append.term == self.term() && append.tag.is_none()) else {
            return;
        };
        let request = lease.request(is_voter(self.configuration(), to).then(|| self.stored_by(to)));
        append.tag =
            Some(LeaseTag::new((self.config.id, append.term), request, lease.length, stamp(self.now)));
    }

    /// Frees a node that stops, if the answer asks for that. It may be no member any more, so all promises so far are
    /// void, not only its own: the next round trip renews the lease. Returns whether the answer was such a request.
    pub(super) fn handle_withdrawal(&mut self, from: NodeId, result: &AppendResult) -> bool {
        let Some(tag) = result.echo().filter(|tag| tag.request() == LeaseRequest::Withdraw) else {
            return false;
        };
        if let (Some(Message::AppendEntries(label)), Some(leadership), Some(address)) =
            (self.label(), &mut self.leadership, self.callers.get(&from).cloned())
        {
            leadership.lease.void_promises(self.now);
            let message = Message::AppendEntries(AppendEntries { tag: Some(tag), ..label });
            self.effects.push_back(Effect::Send { to: from, address, message });
        }
        true
    }

    /// Notes the echo in a member's answer of this term, if there is one.
    pub(super) fn handle_echo(&mut self, from: NodeId, result: &AppendResult) {
        match result.echo().filter(|echo| echo.is_of(self.config.id, result.term)) {
            Some(_) if self.has_bug(SeededBug::LeaseFromReceipt) => {
                self.peers.handle_echo(from, LeaseRequest::Promise, self.now);
            }
            Some(echo) => {
                if let Some(sent) = time_of(echo.stamp(), self.now) {
                    self.peers.handle_echo(from, echo.request(), sent);
                }
            }
            None if self.has_bug(SeededBug::AnswersAsPromises) => {
                self.peers.handle_echo(from, LeaseRequest::Promise, self.now);
            }
            None => {}
        }
    }

    /// A read has arrived. Renews a lease that is half over, without waiting for the next heartbeat: that is too
    /// late where a round trip takes most of an interval, or where intervals are longer than any promise.
    pub(super) fn renew_lease(&mut self) {
        let Some(lease) = self.lease() else { return };
        let now = self.now;
        if self.has_promises_at(now.after(lease.length / 2))
            || !self.is_majority(|id| self.peers.echoes(id))
            || !self.leadership.as_mut().is_some_and(|it| it.lease.take_renewal(now))
        {
            return;
        }
        // Labels, since their answers do not wait for the disk.
        let Some(label) = self.label() else { return };
        for voter in self.membership.in_force().configuration.voters().filter(|it| self.peers.echoes(it.id)) {
            let (to, address) = (voter.id, voter.address.clone());
            self.effects.push_back(Effect::Send { to, address, message: label.clone() });
        }
    }

    /// Gives up the lease, and frees the followers to elect another leader: before a transfer, or a stop.
    pub(super) fn release_lease(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        leadership.lease.release(self.now);
        self.peers.handle_release_sent();
        let voters = self.configuration().voters().map(|voter| voter.id);
        let promised: Vec<NodeId> = voters.filter(|id| self.peers.echoes(*id)).collect();
        self.call("release", |raw| promised.into_iter().for_each(|id| raw.raft.send_append(id.0)));
    }

    /// A transfer has failed. Its releases and its order to take over may still be on their way. A new entry makes
    /// them void for each node that stores it.
    pub(super) fn resume_lease(&mut self) {
        if self.lease().is_none() {
            return;
        }
        let barrier = !self.has_bug(SeededBug::NoBarrierAfterTransfer);
        let floor = if barrier { self.last_index().next() } else { Index(0) };
        if let Some(leadership) = &mut self.leadership {
            leadership.lease.resume(floor);
        }
        if barrier && let Err(refused) = self.propose(EntryKind::Barrier, super::log_view::barrier()) {
            log::debug!("the lease resumes with the next entry: {refused:?}");
        }
    }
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
