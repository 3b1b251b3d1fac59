//! One node and a leader of another history.

mod common_write;
mod equal_writes;
mod recoveries;
mod same_history;

use std::time::Duration;

use super::harness::{
    ELECTION, HEARTBEAT, Node, Stored, append, asks, bytes, change, config, entry, exact, leader, vote,
    voters,
};
use crate::base::{EntryKind, History, Index, NodeId, Term};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::{AppendEntries, InstallSnapshot, LogSummary, Message, RequestVote};
use crate::consensus::log_view::LogView;
use crate::consensus::{Effect, Offer, Restored};

/// A log of these voters with commands of these terms and contents. Content 0 is a barrier.
fn log(ids: &[u64], entries: &[(u64, u64)]) -> Stored {
    let mut stored = Stored::fresh(&voters(ids));
    for (index, &(term, content)) in (2..).zip(entries) {
        let kind = if content == 0 { EntryKind::Barrier } else { EntryKind::Command };
        stored.entries.push(entry(index, term, kind, bytes(content)));
        stored.term = Term(term);
    }
    stored
}

/// The entries after `prev`, from a leader that has committed this log and has a majority.
fn from_log(stored: &Stored, prev: usize) -> AppendEntries {
    let mut restored = stored.restored();
    let view = LogView::restore(&mut restored, 0).unwrap();
    let before = &stored.entries[prev - 1];
    let last_index = Index(stored.last());
    let summary = LogSummary {
        offers_lease: false,
        grant: None,
        history: History::default(),
        has_majority: true,
        is_only_voter: restored.configuration.voters().count() == 1,
        last_index,
        configuration_index: restored.configuration_index,
        digests: LogSummary::SPANS.map(|span| view.fingerprints().digest(before.index, span)),
        write_digests: LogSummary::SPANS.map(|span| view.fingerprints().write_digest(before.index, span)),
    };
    AppendEntries {
        term: stored.term,
        prev_index: before.index,
        prev_term: before.term,
        commit: last_index,
        entries: stored.entries[prev..].to_vec(),
        tag: None,
        summary: Some(summary),
    }
}

fn started(stored: Stored) -> Node {
    let mut node = Node::start(config(1), stored);
    node.persist_all();
    node
}

impl Node {
    fn hear(&mut self, from: u64, append: &AppendEntries) {
        self.receive(from, Message::AppendEntries(append.clone()));
        self.persist_all();
    }

    /// These leaders repeat their appends at each heartbeat.
    fn hear_for(&mut self, time: Duration, leaders: &[(u64, &AppendEntries)]) {
        let end = self.now.after(time);
        while self.now < end {
            leaders.iter().for_each(|(from, append)| self.hear(*from, append));
            self.wait(HEARTBEAT);
        }
    }

    fn has_answered(&mut self, id: u64) -> bool {
        self.sent_to(id)
            .iter()
            .any(|message| matches!(message, Message::AppendResult(_) | Message::VoteResult(_)))
    }
}

#[test]
fn a_leader_sums_up_its_log_in_each_append() {
    let mut node = leader();
    node.receive(2, exact(2, 0, 2));
    node.take_sent();
    node.propose(7);
    node.persist_all();
    let expected = AppendEntries { commit: Index(2), ..from_log(&node.stored, 2) };
    assert_eq!(node.take_sent(), [(NodeId(2), Message::AppendEntries(expected))]);
}

#[test]
fn a_member_with_another_history_takes_nothing_and_gives_up() {
    let cluster = log(&[1, 2, 3], &[(2, 7), (2, 0), (2, 8)]);
    for (own, prev) in [
        (&[(2, 9)][..], 1),
        (&[(2, 9)], 2),
        (&[(2, 9), (2, 0)], 2),
        (&[(5, 9)], 4),
        (&[(2, 7), (2, 0), (2, 8), (2, 9)], 4),
    ] {
        let stored = log(&[1, 2, 3], own);
        let append = from_log(&cluster, prev);
        let mut node = started(stored.clone());
        node.hear_for(3 * ELECTION, &[(2, &append)]);
        assert!(node.consensus.unavailable().is_none() && node.consensus.other_leader(node.now).is_some());
        node.hear_for(2 * ELECTION, &[(2, &append)]);
        assert!(
            matches!(node.take_news()[..], [.., Effect::Diverged { .. }, Effect::Unavailable { .. }]),
            "{own:?}"
        );
        assert_eq!((node.has_answered(2), node.applied_numbers(), node.stored), (false, vec![], stored));
    }
}

#[test]
fn a_leader_without_a_majority_of_several_voters_makes_no_node_give_up() {
    let append = from_log(&log(&[1, 2, 3], &[(2, 7)]), 2);
    let summary = append.summary.unwrap();
    for summary in
        [LogSummary { has_majority: false, ..summary }, LogSummary { is_only_voter: true, ..summary }]
    {
        let mut node = started(log(&[1, 2, 3], &[(2, 9)]));
        node.hear_for(10 * ELECTION, &[(2, &AppendEntries { summary: Some(summary), ..append.clone() })]);
        assert_eq!(node.consensus.unavailable(), None);
    }
}

#[test]
fn a_follower_stays_with_its_working_leader_whatever_term_a_stray_has() {
    let own = log(&[1, 2, 3], &[(2, 7), (2, 8)]);
    let rolled_back = log(&[1, 2, 3], &[(9, 0), (9, 5), (9, 6)]);
    let alone = log(&[3], &[(9, 5); 9]);
    for stray in [from_log(&rolled_back, 1), from_log(&log(&[1, 2, 3], &[(9, 0)]), 2), from_log(&alone, 10)] {
        let mut node = started(own.clone());
        node.hear_for(10 * ELECTION, &[(2, &from_log(&own, 3)), (3, &stray)]);
        assert_eq!(
            (node.has_answered(3), node.consensus.leader(), &node.stored),
            (false, Some(NodeId(2)), &own)
        );
    }
}

#[test]
fn after_a_proof_a_stray_leader_gets_no_vote_and_its_snapshot_is_skipped() {
    let mut node = started(log(&[1, 2, 3], &[(2, 7)]));
    node.hear(3, &from_log(&log(&[1, 2, 3], &[(2, 9), (3, 0)]), 2));
    let meta = SnapshotMeta {
        index: Index(50),
        term: Term(3),
        configuration: voters(&[1, 2, 3]),
        configuration_index: Index(1),
    };
    let head = InstallSnapshot { term: Term(3), meta, configuration_bytes: Vec::new(), data_bytes: 8 };
    assert_eq!(node.consensus.handle_snapshot_offer(NodeId(3), "node-3", head, node.now), Offer::Skip);
    node.receive(3, Message::RequestVote(asks(3, 4, (50, 3), false)));
    node.persist_all();
    assert_eq!((node.has_answered(3), node.consensus.term()), (false, Term(2)));
}

#[test]
fn an_empty_log_gives_no_vote_and_a_log_without_committed_entries_gets_none() {
    let mut committed = started(log(&[1, 2, 3], &[(2, 7), (2, 8)]));
    committed.receive(2, append(2, (3, 2), 3, &[]));
    for mut node in [started(Stored::default()), committed] {
        node.wait(2 * ELECTION);
        node.take_sent();
        node.receive(3, Message::RequestVote(asks(3, 6, (2, 5), true)));
        node.persist_all();
        assert_eq!(node.sent_to(3), [vote(6, false, Some(true))]);
    }
}

/// The first node's image, and the log of a leader of `term` after the cluster has grown.
fn image_and_cluster(term: u64) -> (Stored, Stored) {
    let mut cluster = log(&[1], &[(1, 7), (1, 0), (term, 0), (term, 8)]);
    cluster.entries[2] = change(3, 1, &voters(&[1, 2, 3]));
    (log(&[1], &[(1, 7)]), cluster)
}

#[test]
fn a_rolled_back_first_node_drops_its_barrier_and_catches_up() {
    for (image, cluster) in [2, 3].map(image_and_cluster) {
        let mut node = started(image);
        node.consensus.allow_rewinding(false);
        node.hear(2, &from_log(&cluster, 2));
        assert_eq!(node.stored.terms(), [1, 1, 2], "a snapshot may cover the barrier");
        node.consensus.allow_rewinding(true);
        node.hear(2, &from_log(&cluster, 5));
        assert!(!node.consensus.is_leader());
        node.hear(2, &from_log(&cluster, 2));
        assert_eq!((node.applied_numbers(), node.stored.entries), (vec![7, 8], cluster.entries));
    }
}

#[test]
fn a_rolled_back_first_node_catches_up_if_it_first_hears_of_a_handover() {
    let (image, cluster) = image_and_cluster(3);
    let mut node = started(image);
    node.consensus.allow_rewinding(true);
    node.receive(2, Message::RequestVote(RequestVote { disrupt_leader: true, ..asks(2, 3, (4, 2), false) }));
    node.persist_all();
    node.hear(2, &from_log(&cluster, 5));
    node.hear(2, &from_log(&cluster, 2));
    assert_eq!((node.applied_numbers(), node.stored.entries), (vec![7, 8], cluster.entries));
}

#[test]
fn a_rolled_back_first_node_that_took_a_write_keeps_it_and_gives_up() {
    for (image, cluster) in [2, 3].map(image_and_cluster) {
        let mut node = started(image);
        node.propose(9);
        node.persist_all();
        let before = node.stored.clone();
        node.hear_for(2 * HEARTBEAT, &[(2, &from_log(&cluster, 2))]);
        assert!(node.consensus.divergence().is_some());
        assert_eq!(node.stored, before);
    }
}

#[test]
fn the_last_voter_of_a_cluster_ignores_former_voters_that_were_rolled_back() {
    let mut own = log(&[1, 2, 3], &[(2, 7), (2, 0)]);
    own.entries[2] = change(3, 2, &voters(&[1]));
    let mut node = started(own);
    node.hear_for(10 * ELECTION, &[(2, &from_log(&log(&[1, 2, 3], &[(9, 5); 9]), 10))]);
    assert_eq!((node.consensus.is_leader(), node.consensus.term()), (true, Term(3)));
}

/// A heartbeat of strays whose log is longer than any other here, with a higher term and a later configuration.
fn far_ahead(ids: &[u64]) -> AppendEntries {
    let mut stray = log(ids, &[(9, 5); 9]);
    stray.entries[8] = change(9, 9, &voters(ids));
    from_log(&stray, 10)
}

#[test]
fn strays_that_are_far_ahead_capture_no_follower_at_its_start_or_when_its_leader_fails() {
    let own = log(&[1, 2, 3], &[(2, 7)]);
    let real = from_log(&own, 2);
    let alone = far_ahead(&[4]);
    let pair = far_ahead(&[1, 4, 5]);
    for leaders in [[(4, &alone), (2, &real)], [(2, &real), (4, &pair)]] {
        let mut node = started(own.clone());
        node.hear_for(5 * ELECTION, &leaders);
        node.hear_for(3 * ELECTION, &[leaders.into_iter().find(|it| it.0 == 4).unwrap()]);
        assert!(node.sent.iter().any(|it| matches!(it.1, Message::RequestVote(_))));
        assert_eq!((node.has_answered(4), node.consensus.term()), (false, Term(2)));
    }
}

#[test]
fn a_member_that_missed_how_its_cluster_shrank_follows_after_an_election_timeout() {
    let mut node = started(log(&[1, 2, 3], &[(2, 7)]));
    node.hear_for(ELECTION + HEARTBEAT, &[(2, &far_ahead(&[2]))]);
    assert_eq!(node.consensus.leader(), Some(NodeId(2)));
}

#[test]
fn the_last_voter_keeps_its_writes_and_leads_on_even_if_former_voters_are_far_ahead() {
    let mut own = log(&[1, 2, 3], &[(2, 7), (2, 0)]);
    own.entries[2] = change(3, 2, &voters(&[1]));
    let mut node = started(own);
    node.propose(8);
    node.hear_for(10 * ELECTION, &[(2, &far_ahead(&[1, 2, 3]))]);
    assert!(node.consensus.is_leader() && node.consensus.other_leader(node.now).is_some());
}

#[test]
fn a_stray_does_not_campaign_when_the_leader_of_the_majority_fails() {
    let mut node = started(log(&[1, 2, 3], &[(2, 9), (5, 9)]));
    node.hear(2, &from_log(&log(&[1, 2, 3], &[(2, 7)]), 2));
    node.wait(3 * ELECTION);
    assert_eq!(node.take_sent(), []);
}

#[test]
fn a_node_that_has_given_up_writes_nothing_at_its_next_start() {
    let stored = log(&[1], &[(1, 7)]);
    let restored = Restored { divergence: Some("a reason".to_owned()), ..stored.restored() };
    let node = Node::start_with(config(1), stored, restored);
    assert!(node.queue.is_empty() && node.consensus.unavailable().unwrap().contains("a reason"));
}

#[test]
fn a_restarted_leader_that_looks_alone_does_not_make_a_lagging_follower_fresh() {
    let mut node = started(log(&[2], &[(2, 7)]));
    let cluster = log(&[2], &[(2, 7), (2, 8), (3, 0)]);
    let restarted = AppendEntries { commit: Index(1), ..from_log(&cluster, 4) };
    node.hear_for(ELECTION, &[(2, &restarted)]);
    assert_eq!(node.consensus.up_to_date_at(), None);
    node.hear_for(ELECTION, &[(2, &from_log(&cluster, 2))]);
    assert_eq!((node.applied_numbers(), node.consensus.up_to_date_at().is_some()), (vec![7, 8], true));
}

#[test]
fn an_append_of_an_earlier_leadership_gets_no_summary_of_the_present_log() {
    let mut node = leader();
    let current = from_log(&node.stored, 1);
    let earlier = AppendEntries { term: Term(1), ..current.clone() };
    let (leadership, replica) = node.consensus.leading();
    let has_summary = [earlier, current].map(|append| {
        crate::consensus::history::summarize(replica, leadership, &append, History::default(), node.now)
            .is_some()
    });
    assert_eq!(has_summary, [false, true]);
}
