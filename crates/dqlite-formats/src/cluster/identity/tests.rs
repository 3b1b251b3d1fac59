use super::*;

fn new(id: u64, origin: Origin) -> ClusterIdentity {
    ClusterIdentity::new(ClusterId(id), origin)
}

fn recovered(before: Option<&ClusterIdentity>, members: &[u64], id: u64) -> ClusterIdentity {
    let members: Vec<_> = members.iter().copied().map(NodeId).collect();
    ClusterIdentity::recovered(before, &members, |_| ClusterId(id))
}

/// The relation as the first node sees it, after a check that the second agrees.
fn relation((ours, me): (&ClusterIdentity, u64), (theirs, them): (&ClusterIdentity, u64)) -> Relation {
    let own = (Some(ours), NodeId(me));
    let other = (Some(theirs), NodeId(them));
    let found = ClusterIdentity::relation(own, other);
    let mirrored = match found {
        Relation::Successor => Relation::Predecessor,
        Relation::Predecessor => Relation::Successor,
        Relation::Same | Relation::Foreign | Relation::Unknown => found,
    };
    assert_eq!(ClusterIdentity::relation(other, own), mirrored);
    found
}

#[test]
fn a_line_is_read_again_and_never_with_a_flipped_bit() {
    let identity = recovered(Some(&new(0xab, Origin::Founded)), &[7, 2], 0x1c);
    let line = identity.encode();
    assert!(line.starts_with("000000000000001c recovered 00000000000000ab 1 2,7 "), "{line}");
    for other in [identity.clone(), new(1, Origin::Assigned), new(u64::MAX, Origin::Restored)] {
        assert_eq!(ClusterIdentity::decode(other.encode().as_bytes()), Some(other));
    }
    for bit in 0..line.len() * 8 {
        let mut damaged = line.clone().into_bytes();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(ClusterIdentity::decode(&damaged).is_none_or(|found| found == identity), "{bit}");
        assert_eq!(ClusterIdentity::decode(&line.as_bytes()[..bit / 8]), None);
    }
}

#[test]
fn only_binding_identities_make_nodes_foreign() {
    let founded = new(1, Origin::Founded);
    let assigned = new(2, Origin::Assigned);
    assert_eq!(relation((&founded, 1), (&new(1, Origin::Assigned), 2)), Relation::Same);
    assert_eq!(relation((&founded, 1), (&new(3, Origin::Restored), 2)), Relation::Foreign);
    assert_eq!(relation((&founded, 1), (&assigned, 2)), Relation::Unknown);
    assert_eq!(relation((&new(3, Origin::Assigned), 1), (&assigned, 2)), Relation::Unknown);
}

#[test]
fn a_recovery_includes_its_members_whatever_they_know_of_it_and_no_others() {
    let old = new(1, Origin::Founded);
    let first = recovered(Some(&old), &[1, 2], 10);
    let second = recovered(Some(&first), &[1, 2], 5);
    for (newer, older) in
        [(&first, &old), (&second, &first), (&second, &old), (&recovered(None, &[1, 2], 9), &old)]
    {
        assert_eq!(relation((older, 2), (newer, 1)), Relation::Successor);
        assert_eq!(relation((older, 3), (newer, 1)), Relation::Foreign);
    }
    let alone = recovered(Some(&first), &[1], 3);
    assert_eq!(relation((&alone, 1), (&first, 2)), Relation::Foreign, "an earlier recovery listed both");
    assert_eq!(relation((&new(7, Origin::Founded), 1), (&first, 2)), Relation::Foreign, "the ids are reused");
    assert_eq!(relation((&new(7, Origin::Restored), 1), (&recovered(None, &[1], 4), 2)), Relation::Foreign);
}

#[test]
fn the_checksum_is_that_of_the_data_directory() {
    assert_eq!(checksum("123456789"), 0x89a1_897f);
}
