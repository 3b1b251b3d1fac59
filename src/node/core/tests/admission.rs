//! Admission of peers by cluster identity.

use std::time::Duration;

use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Role, Term, Time};
use crate::codec::client::PROTOCOL_VERSION;
use crate::codec::identity::{ClusterId, ClusterIdentity, Origin};
use crate::codec::membership::{Configuration, Server};
use crate::codec::moves::Moves;
use crate::codec::peer::{AppendEntries, Message, encode};
use crate::consensus;
use crate::engine::{ConnectionId, Timeouts};
use crate::node::cluster::admission::{ClusterFiles, IdentityEvent};
use crate::node::core::RestoredNode;
use crate::node::effect::IdentityEffect;
use crate::node::snapshots::policy::SnapshotPolicy;
use crate::node::{Core, CoreConfig, Effect};

const NOW: Time = Time(0);

pub(super) fn identity(id: u64, origin: Origin) -> ClusterIdentity {
    ClusterIdentity::new(ClusterId(id), origin)
}

impl Core {
    pub(super) fn admit(
        &mut self,
        (id, address): (NodeId, &str),
        theirs: Option<&ClusterIdentity>,
        now: Time,
    ) -> Result<String, String> {
        self.with_peers(now, |peers, node, outbox| peers.admit(id, address.into(), theirs, node, outbox))
    }
}

/// Node 1 with these voters in its only entry; without any it has no log.
fn node(voters: &[u64], identity: Option<ClusterIdentity>) -> Core {
    let server = |&id: &u64| Server { id: NodeId(id), address: format!("host{id}"), role: Role::Voter };
    let configuration = Configuration { servers: voters.iter().map(server).collect() };
    let payload = Payload::from_bytes(&configuration.encode());
    let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Change, payload };
    let log = consensus::Restored {
        term: Term(1),
        first_index: Index(1),
        entries: voters.iter().take(1).map(|_| entry.clone()).collect(),
        configuration,
        configuration_index: Index(u64::from(!voters.is_empty())),
        configuration_committed: true,
        ..consensus::Restored::default()
    };
    start(log, identity)
}

/// Node 1 on this log.
pub(super) fn start(log: consensus::Restored, identity: Option<ClusterIdentity>) -> Core {
    let config = CoreConfig {
        consensus: consensus::Config {
            id: NodeId(1),
            address: "host1".to_owned(),
            heartbeat: Duration::from_millis(500),
            election_timeout: Duration::from_millis(3000),
            reads: consensus::Reads::Lease,
            seed: 1,
        },
        settings: Default::default(),
        failure_domain: 0,
        snapshots: SnapshotPolicy::Default,
        timeouts: Timeouts { wait: Duration::from_secs(1), is_wait_set: false, idle: None },
        page_size: 4096,
        sqlite_extensions: None,
        sqlite_version: 3_040_001,
    };
    let snapshot = log.snapshot.as_ref().map_or((Index(0), Term(0)), |it| (it.index, it.term));
    let restored = RestoredNode { consensus: log, snapshot, databases: Vec::new() };
    let mut core = Core::new(config, restored, NOW).unwrap();
    core.set_cluster_files(
        ClusterFiles { identity, moves: Moves::default(), expected_archives: None },
        false,
        NOW,
    );
    core
}

/// Node `id` connects with this identity, and sends a heartbeat as the leader of term `id`.
pub(super) fn lead(core: &mut Core, id: u64, identity: &ClusterIdentity) {
    let mut bytes = PROTOCOL_VERSION.to_le_bytes().to_vec();
    bytes.extend(crate::codec::identity::encode_connect(identity, NodeId(id), &format!("host{id}")));
    let prev_index = Index(1);
    let prev_term = Term(1);
    let commit = Index(1);
    let append = AppendEntries {
        term: Term(id),
        prev_index,
        prev_term,
        commit,
        entries: Vec::new(),
        tag: None,
        summary: None,
    };
    encode(&Message::AppendEntries(append), &mut bytes).unwrap();
    core.handle_connected(ConnectionId(id));
    core.handle_bytes(ConnectionId(id), &bytes, NOW);
}

pub(super) fn effects(core: &mut Core) -> Vec<Effect> {
    std::iter::from_fn(|| core.poll_effect()).collect()
}

#[test]
fn a_member_is_refused_only_for_another_binding_identity() {
    use Origin::{Assigned, Bootstrapped, Founded, Recovered, Restored};
    let origins = [None, Some(Assigned), Some(Bootstrapped), Some(Founded), Some(Restored), Some(Recovered)];
    for (ours, theirs) in origins.into_iter().flat_map(|ours| origins.map(|theirs| (ours, theirs))) {
        let mut core = node(&[1, 2], ours.map(|origin| identity(7, origin)));
        let mut admits = |id, cluster| {
            let theirs = theirs.map(|origin| identity(cluster, origin));
            core.admit((NodeId(id), &format!("host{id}")), theirs.as_ref(), NOW).is_ok()
        };
        let both_bind = [ours, theirs].iter().all(|origin| !matches!(origin, None | Some(Assigned)));
        assert_eq!(admits(2, 8), !both_bind, "a member: {ours:?}, {theirs:?}");
        let is_open = ours.is_none() || (theirs.is_none() && !matches!(ours, Some(Restored | Recovered)));
        assert_eq!(admits(3, 8), is_open, "no member: {ours:?}, {theirs:?}");
        assert!(theirs.is_none() || admits(3, 7), "the same identity: {ours:?}, {theirs:?}");
    }
}

#[test]
fn a_founder_without_other_voters_admits_no_unknown_node_and_an_empty_node_any() {
    assert!(node(&[1], Some(identity(7, Origin::Founded))).admit((NodeId(2), "a"), None, NOW).is_err());
    assert!(node(&[], Some(identity(7, Origin::Restored))).admit((NodeId(2), "a"), None, NOW).is_ok());
}

#[test]
fn an_unknown_node_is_admitted_once_another_member_lists_it() {
    let mut core = node(&[1, 2], Some(identity(7, Origin::Recovered)));
    // An old node that keeps connecting must not use up the questions.
    for id in [9, 3, 9, 3, 3] {
        core.admit((NodeId(id), "a"), None, NOW).unwrap_err();
    }
    let asked = effects(&mut core).into_iter().filter_map(|effect| match effect {
        Effect::Identity(IdentityEffect::Confirm { peer, servers, .. }) => Some((peer, servers.len())),
        _ => None,
    });
    assert_eq!(asked.collect::<Vec<_>>(), [(NodeId(9), 1), (NodeId(3), 1)]);
    core.handle_identity_event(IdentityEvent::Confirmed(NodeId(3)), NOW);
    core.admit((NodeId(3), "a"), None, NOW).unwrap();
    core.admit((NodeId(4), "a"), None, NOW).unwrap_err();
}

#[test]
fn a_follower_takes_its_leaders_identity_until_it_has_a_binding_one() {
    let mut core = node(&[1, 2, 3, 4, 5], None);
    let first = identity(7, Origin::Assigned);
    let second = identity(8, Origin::Assigned);
    let binding = identity(9, Origin::Founded);
    for (id, theirs, expected) in
        [(2, &first, &first), (3, &second, &second), (4, &binding, &binding), (5, &first, &binding)]
    {
        lead(&mut core, id, theirs);
        assert_eq!((core.consensus.leader(), core.cluster_identity()), (Some(NodeId(id)), Some(expected)));
    }
}

#[test]
fn an_empty_node_takes_nothing_from_heartbeats_and_drops_their_sender_when_it_has_joined() {
    let mut core = node(&[], None);
    lead(&mut core, 2, &identity(7, Origin::Founded));
    assert_eq!(core.cluster_identity(), None);
    core.handle_identity_event(IdentityEvent::Reported(identity(8, Origin::Restored)), NOW);
    assert!(
        effects(&mut core).iter().any(|effect| matches!(effect, Effect::Close { conn: ConnectionId(2) }))
    );
}

#[test]
fn a_recovered_copy_at_another_address_waits_out_a_restart_or_an_election() {
    let own = identity(7, Origin::Founded);
    let copy = ClusterIdentity::recovered(Some(&own), &[NodeId(1), NodeId(2)], |_| ClusterId(8));
    let admits = |core: &mut Core, address, seconds| {
        core.admit((NodeId(2), address), Some(&copy), NOW.after(Duration::from_secs(seconds))).is_ok()
    };
    let started = || node(&[1, 2, 3], Some(own.clone()));
    assert!(admits(&mut started(), "host2", 0));
    let mut core = started();
    let admitted = [0, 11, 100, 111, 112].map(|seconds| admits(&mut core, "clone", seconds));
    assert_eq!(admitted, [false, false, false, false, true]);
    let mut core = started();
    assert!(!admits(&mut core, "clone", 0));
    lead(&mut core, 3, &own);
    assert!(!admits(&mut core, "clone", 12));
}

#[test]
fn a_recovered_copy_at_another_address_waits_whatever_library_the_cluster_began_on() {
    for before in [None, Some(identity(7, Origin::Assigned)), Some(identity(7, Origin::Founded))] {
        let members = [1, 2].map(NodeId);
        let recovered = ClusterIdentity::recovered(before.as_ref(), &members, |_| ClusterId(8));
        let mut core = node(&[1, 2, 3], before.clone());
        let admitted = [0, 11, 12].map(|seconds| {
            core.admit((NodeId(2), "clone"), Some(&recovered), NOW.after(Duration::from_secs(seconds)))
                .is_ok()
        });
        assert_eq!(admitted, [false, false, true], "{before:?}");
        assert!(node(&[1, 2, 3], before).admit((NodeId(2), "host2"), Some(&recovered), NOW).is_ok());
    }
}
