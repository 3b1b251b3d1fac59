//! Claims beside what releases 4 and 5 write, and in states that the simulation rarely reaches.

use std::sync::Arc;

use dqlite_formats::protocol::archived::Branch;

use super::model::{Memory, Model, restore};
use super::writers::archive;
use crate::format::claim::Claim;
use crate::ownership::{self, Ambiguity, Ancestry, Claimant, Dispute, Ownership, shell_word};
use crate::{Decrypt, Place, Store, Target};

struct Cluster {
    remembered: Option<u64>,
    began_empty: bool,
}

impl Claimant for Cluster {
    fn remembered(&self, _: Branch) -> anyhow::Result<Option<Branch>> {
        Ok(self.remembered.map(Branch::first))
    }

    fn ancestry(&self, _: Branch, _: &Ownership) -> anyhow::Result<Ancestry> {
        Ok(if self.began_empty { Ancestry::Empty } else { Ancestry::Unrelated })
    }

    fn secret_keys(&self) -> Option<&Arc<dyn Decrypt>> {
        None
    }
}

#[derive(Default)]
struct Location(Arc<Memory>);

impl Location {
    fn store(&self) -> Arc<dyn Store> {
        self.0.clone()
    }

    /// Writes a timeline, and no claim.
    fn write(&self, id: u64, time_us: u64, commits: usize) {
        archive(&self.0, &mut Model::new(1, id, time_us), commits).store(usize::MAX);
    }

    fn start(&self, id: u64, began_empty: bool) -> Option<Dispute> {
        self.start_after(None, id, began_empty)
    }

    fn start_after(&self, remembered: Option<u64>, id: u64, began_empty: bool) -> Option<Dispute> {
        ownership::settle(
            &self.store(),
            Branch::first(id),
            ownership::survey(&self.store()).unwrap(),
            &Cluster { remembered, began_empty },
        )
        .unwrap()
        .dispute(id, id)
    }

    fn restored(&self) -> Result<u64, String> {
        restore(&self.0, Target::Newest).map(|(moment, _)| moment.position.history)
    }

    fn waits(&self) -> bool {
        ownership::to_continue(&self.store(), None, None, &std::env::temp_dir()).is_err()
    }
}

#[test]
fn an_archive_of_release_5_is_claimed_for_its_newest_cluster_whichever_runs() {
    for (running, dispute) in
        [(2, None), (1, Some(Dispute::ClaimedBy(2))), (3, Some(Dispute::BeganEmpty(Some(2))))]
    {
        let location = Location::default();
        location.write(1, 1000, 5);
        location.write(2, 10_000, 5);
        assert_eq!((location.start(running, true), location.restored()), (dispute, Ok(2)));
    }
}

#[test]
fn an_empty_cluster_of_release_4_gets_no_claim() {
    let location = Location::default();
    location.write(1, 1000, 5);
    location.write(2, 10_000, 0);
    assert_eq!((location.start(2, true), location.waits()), (Some(Dispute::ClaimMissing), true));
}

#[test]
fn a_cluster_that_release_5_restores_or_confirms_is_never_passed_over() {
    let location = Location::default();
    location.start(1, true);
    location.write(1, 10_000, 5);
    location.write(2, 1000, 5);
    assert_eq!(
        location.start(1, true),
        Some(Dispute::Ambiguous(Ambiguity::BothAlive { owner: 1, other: 2 }))
    );
    assert_eq!((location.start(2, false), location.restored()), (None, Ok(2)));
    location.start(3, true);
    location.write(3, 1000, 5);
    location.0.create("0000000000000003/confirmed", &[]).unwrap();
    assert!(location.waits());
    assert_eq!((location.start(3, true), location.restored()), (None, Ok(3)));
}

#[test]
fn a_claim_counts_from_its_first_record_and_a_cluster_that_was_given_up_needs_its_name() {
    let location = Location::default();
    for (id, began_empty, before, after) in
        [(1, true, None, 1), (2, true, Some(1), 1), (3, false, Some(1), 3)]
    {
        location.start(id, began_empty);
        assert_eq!(location.restored().ok(), before);
        location.write(id, 1000, 5);
        assert_eq!(location.restored(), Ok(after));
    }
    assert_eq!(ownership::confirm(&location.store(), None, drop).unwrap(), None);
    ownership::confirm(&location.store(), Some(2), drop).unwrap();
    location.write(3, 1000, 8);
    assert_eq!(location.restored(), Ok(2), "a confirmation stands although the other cluster writes");
    location.0.objects.lock().unwrap().retain(|name, _| !name.starts_with("0000000000000002"));
    assert!(location.restored().unwrap_err().contains("has no records") && location.waits());
}

#[test]
fn no_cluster_begins_empty_while_an_unconfirmed_one_has_the_only_tables() {
    let location = Location::default();
    location.start(1, true);
    location.write(1, 1000, 0);
    assert!(!location.waits());
    ownership::mark_unconfirmed(location.0.as_ref(), 2).unwrap();
    location.write(2, 2000, 5);
    assert!(location.waits());
}

#[test]
fn an_empty_cluster_is_marked_when_its_volume_is_mounted_late() {
    for has_claim in [false, true] {
        let location = Location::default();
        location.write(1, 1000, 5);
        if has_claim {
            location.start(1, true);
        }
        assert_eq!(location.start_after(Some(2), 2, true), Some(Dispute::BeganEmpty(has_claim.then_some(1))));
        location.write(2, 10_000, 5);
        assert_eq!(location.waits(), !has_claim);
    }
}

#[test]
fn recovery_does_not_confirm_a_cluster_that_began_empty() {
    let location = Location::default();
    for id in [1, 2] {
        location.start(id, true);
        location.write(id, 1000, 5);
    }
    assert_eq!(location.start_after(Some(2), 3, false), Some(Dispute::BeganEmpty(Some(1))));
    location.write(3, 1000, 5);
    assert_eq!(location.restored(), Ok(1));
    ownership::confirm(&location.store(), Some(3), drop).unwrap();
    assert_eq!(location.start_after(Some(3), 4, false), None);
}

#[test]
fn an_upgrade_gives_no_claim_to_a_cluster_that_began_while_another_wrote() {
    for (commits, running, owner) in [([5, 20], 2, None), ([20, 5], 1, Some(1))] {
        let location = Location::default();
        location.write(1, 1000, commits[0]);
        location.write(2, 1001, commits[1]);
        assert_eq!(location.start(running, false).is_none(), owner.is_some());
        assert_eq!((location.restored().ok(), location.waits()), (owner, owner.is_none()));
    }
}

#[test]
fn an_owner_without_tables_hides_older_ones_only_once_it_is_confirmed() {
    let location = Location::default();
    for (id, commits) in [(1, 5), (2, 0)] {
        location.start(id, false);
        location.write(id, 1000, commits);
    }
    assert!(location.waits());
    ownership::confirm(&location.store(), Some(2), drop).unwrap();
    assert!(!location.waits());
}

#[test]
fn an_unconfirmed_branch_is_restored_and_confirmed_only_by_its_name() {
    let location = Location::default();
    let branch = Branch { history: 1, number: 1 }.timeline();
    location.start(1, true);
    location.write(1, 1000, 5);
    ownership::mark_unconfirmed(location.0.as_ref(), branch).unwrap();
    location.write(branch, 1000, 20);
    let at =
        |index| restore(&location.0, Target::At(Place::Index(index))).ok().map(|it| it.0.position.history);
    let end = restore(&location.0, Target::Newest).unwrap().0.position.index;
    assert_eq!([at(end), at(end + 1)], [Some(1), None]);
    assert_eq!(ownership::confirm(&location.store(), None, drop).unwrap(), None);
    ownership::confirm(&location.store(), Some(branch), drop).unwrap();
    assert_eq!(at(end + 1), Some(branch));
}

#[test]
fn a_claim_is_read_as_it_was_written_or_not_at_all() {
    let claim =
        Claim { timeline: 2, is_confirmed: true, previous: Some(0), ends: [(0, Some(4)), (1, None)].into() };
    let bytes = claim.encode();
    assert_eq!(Claim::decode(&bytes), Ok(claim));
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert!(Claim::decode(&flipped).is_err() && Claim::decode(&bytes[..at]).is_err(), "byte {at}");
    }
}

#[test]
fn a_location_stays_one_word_in_a_pasted_command() {
    assert_eq!(
        ["s3://a/b-c", "/a b", "/it's $(x)"].map(shell_word),
        ["s3://a/b-c", "'/a b'", r"'/it'\''s $(x)'"]
    );
}
