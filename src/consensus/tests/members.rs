//! Membership changes on a leader whose peers never answer, and the texts of errors.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::Cluster;
use super::harness::*;
use super::snapshots::head;
use crate::base::{EntryKind, Index, NodeId, Role, Term};
use crate::codec::peer::{Message, RequestVote};
use crate::consensus::membership::ChangeError;
use crate::consensus::{Change, ConsensusError, Effect, Started};

fn leader() -> Node {
    let mut node = Node::bootstrap();
    node.persist_all();
    node.take_news();
    node
}

fn add(id: u64) -> Change {
    Change::Add { id: NodeId(id), address: format!("node-{id}") }
}

fn assign(id: u64, role: Role) -> Change {
    Change::Assign { id: NodeId(id), role }
}

fn remove(id: u64) -> Change {
    Change::Remove { id: NodeId(id) }
}

impl Node {
    /// Requests a change and lets it be committed.
    fn change(&mut self, change: &Change) -> Result<Started, ChangeError> {
        let started = self.consensus.request_change(change)?;
        self.poll();
        self.persist_all();
        Ok(started)
    }
}

#[test]
fn requests_that_make_no_sense_get_the_texts_of_the_c_library() {
    let mut node = leader();
    let occupied = Change::Add { id: NodeId(2), address: "node-1".to_owned() };
    for (change, code, text) in [
        (add(1), 1, "server ID already in use"),
        (occupied, 1, "server address already in use"),
        (add(0), 1, "server ID is not valid"),
        (assign(77, Role::Voter), 1, "Resource not found"),
        (remove(77), 1, "server ID is not valid"),
        (assign(1, Role::Voter), 1, "server role is not valid"),
        (assign(1, Role::StandBy), 1, "server role is not valid"),
        (remove(1), 1, "server ID is not valid"),
    ] {
        let refusal = node.consensus.request_change(&change).unwrap_err();
        assert_eq!((refusal.code(), refusal.text()), (code, text), "{change:?}");
    }
    node.change(&add(2)).unwrap();
    for (wanted, text) in [
        (1, "server ID is not valid"),
        (2, "server ID is not valid"),
        (9, "server ID is not valid"),
        (0, "Resource not found"),
    ] {
        assert_eq!(node.consensus.transfer(NodeId(wanted)).unwrap_err().text(), text, "transfer to {wanted}");
    }
}

#[test]
fn a_spare_is_added_and_removed_and_never_written_to() {
    let mut node = leader();
    assert_eq!(node.change(&add(2)), Ok(Started::Entry(Index(2), Term(1))));
    assert_eq!(node.consensus.configuration(), &servers(&[(1, Role::Voter), (2, Role::Spare)]));
    assert_eq!(node.consensus.committed_configuration().index, Index(2));
    node.propose(3);
    node.persist_all();
    node.wait(ELECTION);
    assert_eq!(node.sent, []);
    assert_eq!(node.change(&remove(2)), Ok(Started::Entry(Index(4), Term(1))));
    assert_eq!(node.consensus.configuration(), &voters(&[1]));
    assert_eq!(node.stored.entries[3].kind, EntryKind::Change);
    assert_eq!(node.stored.entries[3].payload.contiguous(), voters(&[1]).encode());
}

#[test]
fn a_change_is_in_force_at_once_and_refuses_the_next_until_it_is_committed() {
    let mut node = leader();
    node.consensus.request_change(&add(2)).unwrap();
    node.poll();
    assert_eq!(node.consensus.configuration().servers.len(), 2);
    assert_eq!(node.consensus.committed_configuration().configuration, voters(&[1]));
    let refusal = node.consensus.request_change(&add(3)).unwrap_err();
    assert_eq!((refusal.code(), refusal.text()), (5, "a configuration change is already in progress"));
    assert_eq!(node.consensus.request_change(&remove(2)), Err(ChangeError::InProgress));
    node.persist_all();
    assert!(node.change(&add(3)).is_ok());
}

#[test]
fn a_change_waits_for_an_entry_of_the_leaders_own_term() {
    let mut node = leader().crash(config(1));
    assert_eq!(node.consensus.request_change(&add(2)), Err(ChangeError::InProgress));
    node.persist_all();
    assert!(node.change(&add(2)).is_ok());
}

#[test]
fn the_promotion_of_a_silent_server_blocks_others_and_is_given_up_after_50_s() {
    let mut node = leader();
    node.change(&add(2)).unwrap();
    assert_eq!(node.change(&assign(2, Role::Voter)), Ok(Started::Promotion));
    node.wait(Duration::from_secs(6));
    assert_eq!(node.news, []);
    assert!(!node.sent.is_empty(), "it is written to while it is promoted");
    assert_eq!(node.consensus.request_change(&add(3)), Err(ChangeError::InProgress));
    assert_eq!(node.consensus.request_change(&remove(2)), Err(ChangeError::InProgress));
    assert_eq!(node.consensus.configuration().get(NodeId(2)).unwrap().role, Role::Spare);
    node.propose(3);
    node.persist_all();
    assert_eq!(node.consensus.commit_index(), Index(3), "it does not count yet");

    node.wait(Duration::from_millis(43_900));
    assert_eq!(node.news, []);
    node.wait(Duration::from_secs(1));
    let ended = Effect::PromotionEnded { id: NodeId(2), outcome: Err(ChangeError::NoConnection) };
    assert_eq!(node.take_news(), [ended]);
    assert_eq!(ChangeError::NoConnection.text(), "no connection to remote server available");
    node.sent.clear();
    node.wait(ELECTION);
    assert_eq!(node.sent, [], "a spare again");
    assert!(node.change(&remove(2)).is_ok());
}

#[test]
fn a_stand_by_is_written_to_and_does_not_count() {
    let mut node = leader();
    node.change(&add(2)).unwrap();
    assert_eq!(node.change(&assign(2, Role::StandBy)), Ok(Started::Entry(Index(3), Term(1))));
    node.propose(4);
    node.persist_all();
    assert_eq!(node.consensus.commit_index(), Index(4));
    assert!(node.sent.iter().all(|(to, _)| *to == NodeId(2)) && !node.sent.is_empty());
    assert!(node.consensus.poll_timeout().is_some());
    assert_eq!(node.change(&assign(2, Role::Spare)), Ok(Started::Entry(Index(5), Term(1))));
    node.sent.clear();
    node.wait(ELECTION);
    assert_eq!(node.sent, []);
}

#[test]
fn a_lone_voter_writes_to_its_stand_by_only_after_its_vote_is_durable() {
    let mut stored = Stored::fresh(&servers(&[(1, Role::Voter), (2, Role::StandBy)]));
    stored.vote = NodeId(1);
    let mut node = Node::start(config(1), stored);
    assert!(node.consensus.is_leader());
    node.propose(3);
    assert_eq!(node.sent, [], "else a crash would let it use term 2 for other entries");
    node.persist_all();
    assert!(!node.sent.is_empty());
    assert_eq!(node.applied_numbers(), [3]);
}

#[test]
fn changes_are_refused_where_nobody_leads() {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    assert_eq!(node.consensus.request_change(&add(4)), Err(ChangeError::NotLeader));
    assert_eq!(node.consensus.transfer(NodeId(2)), Err(ChangeError::NotLeader));
    assert_eq!(
        (ChangeError::NotLeader.code(), ChangeError::NotLeader.text()),
        (10250, "server is not the leader")
    );
}

#[test]
fn after_a_restart_the_newest_configuration_is_in_force_and_the_one_before_it_committed() {
    let mut stored = Stored::fresh(&voters(&[1]));
    stored.entries.push(change(2, 1, &voters(&[1, 2])));
    stored.entries.push(change(3, 1, &voters(&[1, 2, 3])));
    let node = Node::start(config(1), stored);
    assert_eq!(node.consensus.configuration(), &voters(&[1, 2, 3]));
    assert_eq!(node.consensus.committed_configuration().configuration, voters(&[1, 2]));
    assert!(!node.consensus.is_leader());
}

#[test]
fn one_of_three_voters_follows_until_its_time_is_up_and_then_only_asks() {
    let mut stored = Stored::fresh(&voters(&[1, 2, 3]));
    stored.term = Term(4);
    let mut node = Node::start(config(2), stored);
    assert_eq!(node.consensus.propose(EntryKind::Command, bytes(1)), Err(ConsensusError::NotLeader));
    node.wait(ELECTION - Duration::from_millis(100));
    assert_eq!(node.sent, []);
    node.wait(ELECTION + Duration::from_millis(100));
    let asks = RequestVote {
        term: Term(5),
        candidate: NodeId(2),
        last_index: Index(1),
        last_term: Term(1),
        disrupt_leader: false,
        pre_vote: true,
    };
    let asks = Message::RequestVote(asks);
    assert_eq!(node.sent[..2], [(NodeId(1), asks.clone()), (NodeId(3), asks)]);
    assert_eq!((node.consensus.term(), node.queue.len()), (Term(4), 0));
    assert_eq!(node.consensus.leader(), None);
}

#[test]
fn a_long_pause_of_the_loop_starts_no_election() {
    let mut node = Node::start(config(2), Stored::fresh(&voters(&[1, 2, 3])));
    node.consensus.handle_time(node.now.after(Duration::from_secs(60)));
    node.poll();
    assert_eq!(node.sent, []);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = |seed| {
        let config = crate::consensus::Config { seed, ..config(2) };
        let mut node = Node::start(config, Stored::fresh(&voters(&[1, 2, 3])));
        let mut times = Vec::new();
        for _ in 0..300 {
            node.wait(Duration::from_millis(100));
            times.push(node.sent.len());
        }
        times
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}

#[test]
fn a_member_whose_directory_was_emptied_is_sent_everything_again() {
    let mut cluster = Cluster::new(&voters(&[1, 2, 3]), 3);
    let leader = cluster.elect();
    for number in 10..20 {
        cluster.node(leader).propose(number);
    }
    cluster.wait(HEARTBEAT);
    let emptied = 1 + leader % 3;
    *cluster.node(emptied) = Node::start(config(emptied), Stored::default());
    cluster.wait(5 * HEARTBEAT);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.node(leader).propose(20);
    cluster.wait(5 * HEARTBEAT);
    assert_eq!(cluster.node(emptied).applied_numbers(), (10..=20).collect::<Vec<_>>());
    let confirmed = cluster.node(leader).progress(emptied).matched;
    assert_eq!(confirmed, cluster.node(leader).stored.entries.last().unwrap().index.0);
}

#[test]
fn a_member_that_is_rolled_back_to_a_longer_log_catches_up_under_the_same_leader() {
    let members = voters(&[1, 2]);
    let mut cluster = Cluster::new(&members, 2);
    let leader = cluster.elect();
    cluster.node(leader).propose(10);
    cluster.wait(HEARTBEAT);
    let term = cluster.node(leader).stored.term;
    let mut image = Stored::fresh(&members);
    image.entries.extend((2..9).map(|index| entry(index, 1, EntryKind::Command, bytes(index))));
    let member = 3 - leader;
    *cluster.node(member) = Node::start(config(member), image);
    cluster.node(leader).propose(11);
    cluster.wait(5 * HEARTBEAT);
    assert_eq!(cluster.node(member).applied_numbers(), [10, 11]);
    assert_eq!(cluster.node(leader).stored.term, term);
}

#[test]
fn a_candidate_withdraws_when_it_applies_the_loss_of_its_vote() {
    let others = [(2, Role::Voter), (3, Role::Voter)];
    let with = |role| servers(&[(1, role), others[0], others[1]]);
    for next in [servers(&others), with(Role::Spare), with(Role::StandBy)] {
        for has_pre_votes in [false, true] {
            let mut node = Node::start(config(1), Stored::fresh(&with(Role::Voter)));
            node.receive(2, append(2, (1, 1), 1, &[change(2, 2, &next)]));
            node.persist_all();
            // The change commits, but its application takes longer than an election timeout.
            node.consensus.handle_peer(NodeId(2), "node-2", append(2, (2, 2), 2, &[]), node.now);
            while node.consensus.poll_effect().is_some() {}
            node.wait(2 * config(1).election_timeout);
            let grant = |node: &mut Node, is_pre_vote| {
                for from in [2, 3] {
                    node.receive(from, vote(3, true, Some(is_pre_vote)));
                }
                node.persist_all();
            };
            if has_pre_votes {
                grant(&mut node, true);
            }
            assert!(node.consensus.replica().leads_or_campaigns());

            node.consensus.handle_applied(Index(2));
            grant(&mut node, true);
            grant(&mut node, false);
            assert_eq!(node.consensus.unavailable(), None);
            assert!(!node.consensus.replica().leads_or_campaigns());
        }
    }
}

#[test]
fn a_promotion_rests_during_a_transfer_and_succeeds_if_that_fails() {
    let members = servers(&[(1, Role::Voter), (2, Role::Voter), (3, Role::Voter), (4, Role::Spare)]);
    let mut node = elected(Stored::fresh(&members));
    node.receive(2, exact(2, 0, 2));
    assert_eq!(node.change(&assign(4, Role::Voter)), Ok(Started::Promotion));
    node.wait(HEARTBEAT);
    node.take_news();
    node.consensus.transfer(NodeId(2)).unwrap();
    node.receive(4, exact(2, 0, 2));
    assert_eq!(node.news, []);
    for _ in 0..7 {
        node.wait(HEARTBEAT);
        node.receive(2, exact(2, 0, 2));
    }
    let failed = Effect::TransferEnded { target: NodeId(2), given_up: false };
    let promoted = Effect::PromotionEnded { id: NodeId(4), outcome: Ok((Index(3), Term(2))) };
    assert_eq!(node.take_news(), [failed, promoted]);
}

#[test]
fn a_promotion_waits_while_its_node_slowly_stores_the_entries_after_a_snapshot() {
    let mut node = leader();
    node.change(&add(2)).unwrap();
    for number in 3..=10 {
        node.propose(number);
    }
    node.persist_all();
    node.consensus.compact(head(1, 5, 1, node.consensus.configuration()).meta, Index(6));
    assert_eq!(node.change(&assign(2, Role::Voter)), Ok(Started::Promotion));
    node.wait(HEARTBEAT);
    for message in node.sent_to(2) {
        let Message::AppendEntries(append) = message else { panic!("{message:?}") };
        node.consensus.handle_peer(NodeId(2), "node-2", exact(1, append.prev_index.0, 0), node.now);
    }
    node.poll();
    assert!(matches!(node.take_news()[..], [Effect::SendSnapshot { .. }]));
    for stored in 5..10 {
        node.receive(2, exact(1, 0, stored));
        node.wait(Duration::from_secs(20));
    }
    node.receive(2, exact(1, 0, 10));
    let promoted = Effect::PromotionEnded { id: NodeId(2), outcome: Ok((Index(11), Term(1))) };
    assert_eq!(node.take_news(), [promoted]);
}

/// The ticks until this node next asks for votes.
fn ticks_to_campaign(node: &mut Node) -> usize {
    node.sent.clear();
    let asks = |_: &usize| {
        node.wait(HEARTBEAT / 5);
        node.take_sent().iter().any(|(_, message)| matches!(message, Message::RequestVote(_)))
    };
    (1..100).find(asks).unwrap()
}

/// Two nodes that kept equal timeouts would split every vote.
#[test]
fn each_unanswered_campaign_is_followed_by_a_new_random_timeout() {
    let mut node = pre_candidate(1);
    ticks_to_campaign(&mut node);
    let timeouts: BTreeSet<_> = (0..6).map(|_| ticks_to_campaign(&mut node)).collect();
    assert!(timeouts.len() > 2, "{timeouts:?}");
}

#[test]
fn each_new_leader_is_followed_with_a_new_random_timeout() {
    let timeout_in = |last_term| {
        let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
        for term in 2..=last_term {
            node.receive(2, append(term, (1, 1), 1, &[]));
            node.persist_all();
        }
        ticks_to_campaign(&mut node)
    };
    let timeouts: BTreeSet<_> = (2..8).map(timeout_in).collect();
    assert!(timeouts.len() > 2, "{timeouts:?}");
}
