use super::*;
use crate::cluster::{ClusterId, Role};

/// Node 3, which lists 2 and 3, meets node 2. The columns are the identities of both, the members that node 2 lists,
/// and then the answers: the relation; the admission of node 2; whether node 2 as a leader is that of node 3; whether a
/// client may use both.
///
/// `a/a` is an identity with the number 0xa that was assigned; `b`, `f` and `s` stand for bootstrapped, founded and
/// restored. `c/r23` is a recovery of `a/f` with the members 2 and 3, and `d/p23` the provisional identity after one.
const ANSWERS: &str = "
    a/f    a/f    23   Same         Always    leads    together
    a/f    a/f    5    Same         Always    leads    together
    a/a    a/f    5    Same         Always    leads    together
    a/f    b/f    23   Foreign      Never     ignored  apart
    a/f    b/s    23   Foreign      Never     ignored  apart
    a/s    b/s    2    Foreign      Never     ignored  apart
    a/b    b/b    -    Foreign      Never     ignored  apart
    a/f    c/r23  23   Successor    Always    leads    together
    a/f    c/r23  2    Successor    Always    leads    apart
    a/f    c/r2   2    Foreign      Never     ignored  apart
    a/f    c/r24  234  Foreign      Never     ignored  apart
    b/f    c/r23  23   Foreign      Never     ignored  apart
    c/r23  a/f    23   Predecessor  Always    leads    together
    c/r23  a/f    2    Predecessor  Always    ignored  apart
    c/r3   a/f    23   Foreign      Never     ignored  apart
    a/f    b/a    23   Unknown      IfMember  leads    together
    a/a    b/f    2    Unknown      IfMember  ignored  apart
    a/a    b/a    2    Unknown      IfMember  ignored  apart
    a/a    b/a    -    Unknown      IfMember  ignored  together
    a/f    -      2    Unknown      Always    leads    together
    a/f    -      5    Unknown      Always    ignored  together
    a/s    -      2    Unknown      IfMember  leads    apart
    -      b/f    2    Unknown      -         ignored  together
    -      b/a    2    Unknown      -         leads    together
    -      b/s    2    Unknown      -         ignored  apart
    -      b/s    23   Unknown      -         leads    together
    -      c/r2   2    Unknown      -         ignored  apart
    -      c/r23  23   Unknown      -         leads    together
    a/s    -      -    Unknown      IfMember  ignored  together
    d/p23  c/r23  23   Unknown      IfMember  leads    together
    d/p34  c/r34  234  Unknown      IfMember  leads    together
    d/p34  a/f    234  Unknown      IfMember  ignored  together
    d/p34  a/a    234  Unknown      IfMember  ignored  together
    d/p23  -      23   Unknown      IfMember  leads    together
    -      -      5    Unknown      -         ignored  together
";

fn ids(digits: &str) -> Vec<NodeId> {
    digits.chars().filter_map(|digit| digit.to_digit(10)).map(|id| NodeId(id.into())).collect()
}

fn identity(text: &str) -> Option<ClusterIdentity> {
    let (id, origin) = text.split_once('/')?;
    let id = ClusterId(u64::from_str_radix(id, 16).unwrap());
    if let Some(members) = origin.strip_prefix('p') {
        return Some(ClusterIdentity::provisional(identity("a/f").as_ref(), &ids(members), id));
    }
    let origin = match origin {
        "a" => Origin::Assigned,
        "b" => Origin::Bootstrapped,
        "f" => Origin::Founded,
        "s" => Origin::Restored,
        members => return Some(ClusterIdentity::recovered(identity("a/f").as_ref(), &ids(members), |_| id)),
    };
    Some(ClusterIdentity::new(id, origin))
}

fn view(id: u64, cluster: &str, members: &str) -> ClusterView {
    let member = |id| Member { id, address: b"host".to_vec(), role: Role::Voter };
    ClusterView {
        id: NodeId(id),
        identity: identity(cluster),
        members: ids(members).into_iter().map(member).collect(),
    }
}

fn admission(own: &ClusterView, peer: &ClusterView, is_only_voter: bool) -> Option<PeerAdmission> {
    Some(PeerAdmission::of(
        (own.identity.as_ref()?, own.id),
        (peer.identity.as_ref(), peer.id),
        is_only_voter,
    ))
}

#[test]
fn nodes_servers_and_clients_give_these_answers() {
    for line in ANSWERS.trim().lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let own = view(3, columns[0], "23");
        let other = view(2, columns[1], columns[2]);
        let found: [&str; 4] = [
            &format!("{:?}", own.relation(&other)),
            &admission(&own, &other, false).map_or("-".to_owned(), |it| format!("{it:?}")),
            if own.is_led_by(b"host", &other) { "leads" } else { "ignored" },
            if own.is_foreign_to(&other) { "apart" } else { "together" },
        ];
        assert_eq!(found, columns[3..], "{line}");
        assert_eq!(own.is_foreign_to(&other), other.is_foreign_to(&own), "{line}");
    }
}

#[test]
fn an_only_voter_admits_only_members_without_its_identity() {
    for (ours, theirs, expected) in [
        ("a/f", "a/f", PeerAdmission::Always),
        ("a/f", "-", PeerAdmission::IfMember),
        ("a/b", "-", PeerAdmission::Always),
        ("a/f", "c/r23", PeerAdmission::IfMember),
    ] {
        assert_eq!(
            admission(&view(3, ours, "3"), &view(2, theirs, "2"), true),
            Some(expected),
            "{ours} {theirs}"
        );
    }
}

#[test]
fn the_first_node_of_another_cluster_is_told_by_its_address() {
    let own = view(1, "-", "1");
    let leader = view(2, "b/f", "12");
    assert!(own.is_led_by(b"host", &leader));
    assert!(!own.is_led_by(b"elsewhere", &leader));
}
