//! Whether a cluster works although this command cannot reach its leader or a majority.
//!
//! Only the nodes can tell, and what they know may date from before a failure. So a node's report is trusted only after
//! it has stayed true for longer than the node takes to detect a failure.

use std::time::{Duration, Instant};

use dqlite_formats::protocol::health::ProblemKind;
use dqlite_formats::protocol::report::item;
use dqlite_wire::Role;

use super::agreement;
use super::member::Member;

const POLL: Duration = Duration::from_millis(200);

/// The election timeout of releases that report none, and the limit for a reported one, in milliseconds.
const TIMEOUT_DEFAULT_MS: u64 = 3000;
const TIMEOUT_MAX_MS: u64 = 60_000;

/// A leader without a majority steps down within two election timeouts, and a follower notices that within two more.
const FOLLOWER_TIMEOUTS: u32 = 4;

/// Describes the outage, unless a majority has answered this command or the leader since `begun`. The leader comes
/// first.
pub fn lost_majority(members: &mut [Member], begun: Instant) -> Option<String> {
    let lost = agreement::lost_majority(members, &[])?;
    let hears_majority = |members: &[Member], leader: &Member| {
        leader.get(item::IN_CONTACT).is_some_and(|heard| agreement::lost_majority(members, &heard).is_none())
    };
    (!holds(members, 0, (begun, 1), hears_majority)).then_some(lost)
}

/// The address of a leader that does not answer this command, and that a voter has followed since `begun`.
pub fn hidden_leader(members: &mut [Member], begun: Instant) -> Option<String> {
    let followed = |member: &Member| {
        let follows =
            member.server.role == Role::Voter && member.serves() && !member.has(ProblemKind::Behind);
        member.get(item::LEADER).filter(|id| follows && *id != 0)
    };
    let (at, id) = members.iter().enumerate().find_map(|(at, member)| Some((at, followed(member)?)))?;
    let address = members.iter().find(|it| it.server.id == id && it.answer.is_err())?.server.address.clone();
    holds(members, at, (begun, FOLLOWER_TIMEOUTS), |_, witness| followed(witness) == Some(id))
        .then_some(address)
}

/// Whether the reports of the member at index `at` keep passing `test` until `timeouts` election timeouts after
/// `begun`.
fn holds(
    members: &mut [Member],
    at: usize,
    (begun, timeouts): (Instant, u32),
    test: impl Fn(&[Member], &Member) -> bool,
) -> bool {
    let ms = members.get(at).and_then(|it| it.get(item::ELECTION_TIMEOUT_MS)).unwrap_or(TIMEOUT_DEFAULT_MS);
    let end = begun + timeouts * Duration::from_millis(ms.min(TIMEOUT_MAX_MS)) + POLL;
    loop {
        let is_last = Instant::now() >= end;
        if let Some(witness) = members.get_mut(at) {
            witness.ask_again(0);
        }
        let passes = members.get(at).is_some_and(|witness| test(members, witness));
        if is_last || !passes {
            return passes;
        }
        dqlite_wire::pause(POLL);
    }
}
