//! Read leases: a follower that holds one serves linearizable reads without a message, since commits wait for it.
//!
//! | Rule | Where |
//! |---|---|
//! | 1. A follower asks only while it has readers. It times the lease from its request, and subtracts a tenth. | `holder` |
//! | 2. A lease ends with the leader's own at the latest. Until then the leader helps elect nobody. | `grants`, `promise` |
//! | 3. Meanwhile the leader commits only what the holder has acknowledged. A grant names the leader's last entry. | `commit_gate` |
//! | 4. A read includes that entry, and all that the holder has acknowledged. | `holder` |
//! | 5. The leader also commits only what is on its own disk, so it applies each entry before a holder can. | `commit_gate` |
//! | 6. An append without an offer revokes the lease. No promise is released while a lease may hold. | `grants` |
//! | 7. A holder for which commits wait most of the time, or once for a long time, gets no offer until it keeps up. | `pace` |
//!
//! Leases are not offered during a membership change, so a holder gives up its lease before it acknowledges the change.
//! A lease therefore overlaps at most one change, whose majorities still intersect the majority that has promised.
//! Leases need three voters: with two, that change could leave a sole voter, which leads right after a restart.

mod grants;
mod holder;
mod pace;

pub(super) use grants::Grants;
pub(super) use holder::Holder;

use crate::base::{Index, Time};

/// A read that begins before `end` is linearizable if it includes the entries up to `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLease {
    pub end: Time,
    pub index: Index,
}
