//! Follower reads: how old the data are that a follower takes for up to date.

use super::checker::{Verdict, must};
use super::net::MS;
use super::{Server, Simulation};

/// The largest error of a follower's staleness. Followers do not see how long messages were on their way, nor
/// that their leader has been replaced. So this is the longest delay of this network, that of a broken
/// connection, and two election timeouts. Most of the time the error is far smaller.
const LATE_MAX: u64 = (4000 + 9000 + 2 * 3000) * MS;

impl Simulation {
    /// Everything up to `index` is acknowledged.
    pub(super) fn acknowledge(&mut self, index: u64) {
        if index > self.acknowledged {
            self.acknowledged = index;
            self.acknowledgements.push((self.now, index));
        }
    }

    /// Checks a follower's claim: everything acknowledged before the time for which it claims to be up to
    /// date is applied there.
    pub(super) fn check_follower(&mut self, id: u64) -> Verdict {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let Server::Ours(it) = &place.server else { return Ok(()) };
        if it.consensus.is_leader() {
            return Ok(());
        }
        let Some(fresh_at) = it.consensus.up_to_date_at() else {
            return Ok(());
        };
        let fresh_at = self.moment(id, fresh_at);
        let applied = it.machine.index.0;
        let missed = self.acknowledgements.partition_point(|it| it.1 <= applied);
        let Some(&(since, index)) = self.acknowledgements.get(missed) else { return Ok(()) };
        let late = fresh_at.saturating_sub(since);
        self.done.follower_late = self.done.follower_late.max(late);
        must!(
            late <= LATE_MAX,
            "server {id} has {applied} applied and lacks {index}, acknowledged {} ms before it counts as fresh",
            late / MS
        );
        Ok(())
    }
}
