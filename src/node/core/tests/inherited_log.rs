//! A directory in which a node ran alone, started under a new ID.

use std::time::Duration;

use super::admission::{effects, identity, lead, start};
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Role, Term, Time};
use crate::codec::identity::{ClusterIdentity, Origin};
use crate::codec::membership::{Configuration, Server, SnapshotMeta};
use crate::codec::peer::{AppendEntries, AppendResult, Message, RequestVote, encode};
use crate::consensus::Restored;
use crate::engine::ConnectionId;
use crate::node::effect::IdentityEffect;
use crate::node::{Core, Effect};

const NOW: Time = Time(0);

/// The node that ran alone. The directory now runs as node 1.
const LONE: u64 = 9;

fn own() -> ClusterIdentity {
    identity(7, Origin::Bootstrapped)
}

fn other() -> ClusterIdentity {
    identity(8, Origin::Bootstrapped)
}

fn members(ids: &[u64]) -> Configuration {
    let role = |id| if id == LONE { Role::Voter } else { Role::Spare };
    let server = |&id: &u64| Server { id: NodeId(id), address: format!("host{id}"), role: role(id) };
    Configuration { servers: ids.iter().map(server).collect() }
}

/// A log with these configurations, a write of term 3, and a vote for [`LONE`] in that term.
fn log(configurations: &[&[u64]]) -> Restored {
    let changes = configurations.iter().map(|ids| (EntryKind::Change, members(ids).encode()));
    let entry = |(index, (kind, bytes)): (u64, (EntryKind, Vec<u8>))| Entry {
        index: Index(index),
        term: Term(if kind == EntryKind::Command { 3 } else { 1 }),
        kind,
        payload: Payload::from_bytes(&bytes),
    };
    Restored {
        term: Term(3),
        voted_for: NodeId(LONE),
        first_index: Index(1),
        entries: (1..).zip(changes.chain([(EntryKind::Command, vec![0; 8])])).map(entry).collect(),
        configuration: members(configurations.last().unwrap()),
        configuration_index: Index(configurations.len() as u64),
        configuration_committed: configurations.len() == 1,
        ..Restored::default()
    }
}

fn send(core: &mut Core, id: u64, message: &Message, now: Time) -> Vec<Effect> {
    let mut bytes = Vec::new();
    encode(message, &mut bytes).unwrap();
    core.handle_bytes(ConnectionId(id), &bytes, now);
    effects(core)
}

/// A further heartbeat of the leader that [`lead`] has connected.
fn heartbeat(core: &mut Core, id: u64, now: Time) -> Vec<Effect> {
    let append = AppendEntries {
        term: Term(id),
        prev_index: Index(1),
        prev_term: Term(1),
        commit: Index(1),
        entries: Vec::new(),
        tag: None,
        summary: None,
    };
    send(core, id, &Message::AppendEntries(append), now)
}

/// The effects that change the disk or answer a peer, by name.
fn steps(effects: &[Effect]) -> Vec<&'static str> {
    let name = |effect: &Effect| match effect {
        Effect::KeepCopy { .. } => Some("copy"),
        Effect::EraseLog => Some("erase"),
        Effect::Identity(IdentityEffect::Changed(_)) => Some("identity"),
        Effect::Persist { .. } => Some("persist"),
        Effect::SendPeer { .. } => Some("send"),
        Effect::Close { .. } => Some("close"),
        _ => None,
    };
    effects.iter().filter_map(name).collect()
}

/// A lone node's directory, which the leader of term 2 of another cluster has called.
fn called() -> Core {
    let mut core = start(log(&[&[LONE]]), Some(own()));
    lead(&mut core, 2, &other());
    assert_eq!(steps(&effects(&mut core)), ["copy"]);
    core
}

#[test]
fn an_inherited_log_is_copied_and_erased_before_the_node_answers_like_an_empty_one() {
    let mut core = called();
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), [""; 0], "the copy is not durable");
    core.handle_copied(Ok(()), NOW);
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), ["erase"]);
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), [""; 0], "the erasure is not durable");
    drop(core.handle_erased(None, NOW));
    assert_eq!(steps(&effects(&mut core)), ["identity"]);
    assert_eq!(core.peers.cluster_identity(), Some(&own().unbound()));

    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), ["persist"]);
    core.handle_persisted(1, NOW);
    let features = Some(AppendResult::EXACT);
    let refusal =
        Message::AppendResult(AppendResult { term: Term(2), rejected: 1, last_index: Index(0), features });
    assert!(
        effects(&mut core)
            .iter()
            .any(|it| matches!(it, Effect::SendPeer { message, .. } if *message == refusal))
    );
}

#[test]
fn an_interrupted_erasure_goes_on_although_the_entries_of_the_last_term_are_gone() {
    let mut core = start(Restored { term: Term(4), is_being_erased: true, ..log(&[&[LONE]]) }, Some(own()));
    lead(&mut core, 2, &other());
    core.handle_copied(Ok(()), NOW);
    assert_eq!(steps(&effects(&mut core)), ["copy"]);
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), ["erase"]);
}

#[test]
fn no_snapshot_of_an_inherited_log_is_written_during_its_erasure() {
    let snapshot = SnapshotMeta {
        index: Index(1),
        term: Term(1),
        configuration: members(&[LONE]),
        configuration_index: Index(1),
    };
    let mut compacted = Restored { snapshot: Some(snapshot), first_index: Index(2), ..log(&[&[LONE]]) };
    compacted.entries.remove(0);
    let mut core = start(compacted, Some(own()));
    let renews = |core: &mut Core| {
        core.renew_snapshot(NOW);
        effects(core).iter().any(|it| matches!(it, Effect::Snapshot(_)))
    };
    lead(&mut core, 2, &other());
    core.handle_copied(Ok(()), NOW);
    assert!(renews(&mut core));
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), [""; 0], "the snapshot is being written");
    core.handle_snapshot(Ok(()), NOW);
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), ["erase"]);
    assert!(!renews(&mut core));
}

#[test]
fn an_inherited_log_whose_copy_does_not_fit_stays_as_it_is() {
    let mut core = called();
    let mut now = NOW;
    for _ in 0..3 {
        core.handle_copied(Err("no space".to_owned()), now);
        assert_eq!(steps(&heartbeat(&mut core, 2, now)), [""; 0]);
        assert!(core.health(None, now).own.iter().any(|problem| problem.to_string().contains("no space")));
        now = now.after(Duration::from_secs(3));
        assert_eq!(steps(&heartbeat(&mut core, 2, now)), ["copy"]);
    }
    assert_eq!(core.peers.cluster_identity(), Some(&own()));
}

#[test]
fn an_inherited_log_that_cannot_be_erased_makes_the_node_unavailable() {
    let mut core = called();
    core.handle_copied(Ok(()), NOW);
    assert_eq!(steps(&heartbeat(&mut core, 2, NOW)), ["erase"]);
    drop(core.handle_erased(Some("input/output error"), NOW));
    assert_eq!(core.unavailable(), Some("the log of another node could not be erased: input/output error"));
}

#[test]
fn a_candidate_changes_neither_an_inherited_log_nor_its_vote() {
    let mut core = called();
    core.handle_copied(Ok(()), NOW);
    let request = RequestVote {
        term: Term(50),
        candidate: NodeId(2),
        last_index: Index(50),
        last_term: Term(49),
        disrupt_leader: true,
        pre_vote: false,
    };
    let later = NOW.after(Duration::from_secs(10));
    assert_eq!(steps(&send(&mut core, 2, &Message::RequestVote(request), later)), [""; 0]);
}

#[test]
fn another_cluster_is_refused_unless_the_log_is_proven_to_be_inherited() {
    let snapshot = SnapshotMeta {
        index: Index(1),
        term: Term(1),
        configuration: members(&[LONE, 1]),
        configuration_index: Index(1),
    };
    let mut compacted =
        Restored { snapshot: Some(snapshot), first_index: Index(2), ..log(&[&[LONE], &[LONE]]) };
    compacted.entries.remove(0);
    let after_removal = SnapshotMeta {
        index: Index(7),
        term: Term(3),
        configuration: members(&[LONE]),
        configuration_index: Index(6),
    };
    let added_again = Restored {
        snapshot: Some(after_removal),
        first_index: Index(8),
        entries: Vec::new(),
        configuration_index: Index(6),
        ..log(&[&[LONE]])
    };
    for (what, log) in [
        ("it has voted and was removed in the term of its snapshot", added_again),
        ("it lists this node", log(&[&[LONE], &[LONE, 1]])),
        ("it has listed this node", log(&[&[LONE], &[LONE, 1], &[LONE]])),
        ("its snapshot lists this node", compacted),
        ("it had a second member", log(&[&[LONE], &[LONE, 5], &[LONE]])),
        ("this node is catching up", Restored { voted_for: NodeId(0), ..log(&[&[LONE]]) }),
        ("it was emptied, and has then elected the founder", Restored { term: Term(4), ..log(&[&[LONE]]) }),
        ("it has lost entries", Restored { lacks: Some((Term(1), Index(9))), ..log(&[&[LONE]]) }),
    ] {
        let mut core = start(log, Some(own()));
        lead(&mut core, 5, &other());
        assert_eq!(steps(&effects(&mut core)), ["close"], "{what}");
    }
}

#[test]
fn a_copy_of_a_lone_nodes_directory_keeps_its_log_in_that_nodes_cluster() {
    let mut core = called();
    core.handle_copied(Ok(()), NOW);
    lead(&mut core, LONE, &own());
    assert_eq!(steps(&effects(&mut core)), ["close", "persist"]);
    assert_eq!(core.consensus.last_index(), Index(2));
    assert!(core.admit((NodeId(2), "host2"), Some(&other()), NOW).is_err());
}

#[test]
fn an_inherited_log_without_a_binding_identity_is_not_erased() {
    for unproven in [None, Some(own().unbound())] {
        let mut core = start(log(&[&[LONE]]), unproven);
        lead(&mut core, LONE, &other());
        assert!(!steps(&effects(&mut core)).contains(&"copy"));
        assert_eq!(core.consensus.leader(), Some(NodeId(LONE)));
    }
}
