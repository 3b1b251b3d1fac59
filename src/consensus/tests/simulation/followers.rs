//! Follower reads: how old the data are that a follower takes for up to date.
//!
//! A follower counts its age from the arrival of an append. The manual leaves out how long that append was on its way, and
//! what a later leader has acknowledged meanwhile. The check allows exactly that.

use std::collections::BTreeMap;

use super::checker::{Verdict, must};
use super::net::MS;
use super::{Server, Simulation};
use crate::base::Time;

/// The highest acknowledged index has grown.
#[derive(Clone, Copy)]
pub(super) struct Acknowledgement {
    pub(super) at: u64,
    index: u64,
    /// The term of the node that has acknowledged it.
    term: u64,
}

/// The appends that have reached one node, by its clock at their arrival: when they were sent, and their term. Of
/// several that arrive together, the earliest values count.
#[derive(Default)]
pub(super) struct Arrivals(BTreeMap<Time, (u64, u64)>);

impl Arrivals {
    pub(super) fn note(&mut self, arrived: Time, sent: u64, term: u64) {
        let known = self.0.entry(arrived).or_insert((sent, term));
        *known = (known.0.min(sent), known.1.min(term));
    }
}

impl Simulation {
    /// A node in `term` has acknowledged everything up to `index`.
    pub(super) fn acknowledge(&mut self, index: u64, term: u64) {
        if index > self.acknowledged {
            self.acknowledged = index;
            self.acknowledgements.push(Acknowledgement { at: self.now, index, term });
        }
    }

    /// Checks a follower's claim to be up to date as of an append: it has applied everything that was acknowledged before
    /// that append was sent, in the append's term or an earlier one.
    pub(super) fn check_follower(&mut self, id: u64) -> Verdict {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let Server::Ours(it) = &place.server else { return Ok(()) };
        if it.consensus.is_leader() {
            return Ok(());
        }
        let Some(fresh_at) = it.consensus.up_to_date_at() else {
            return Ok(());
        };
        let Some(&(sent, term)) = place.arrivals.0.get(&fresh_at) else {
            return Err(format!("server {id} counts as fresh from a moment without an append"));
        };
        let applied = it.machine.index.0;
        let missed = self.acknowledgements.partition_point(|it| it.index <= applied);
        let Some(&missed) = self.acknowledgements.get(missed) else { return Ok(()) };
        self.done.follower_late =
            self.done.follower_late.max(self.moment(id, fresh_at).saturating_sub(missed.at));
        must!(
            missed.at >= sent || missed.term > term,
            "server {id} has {applied} applied and lacks {}, acknowledged {} ms before the append by which it counts as fresh",
            missed.index,
            (sent - missed.at) / MS
        );
        Ok(())
    }
}
