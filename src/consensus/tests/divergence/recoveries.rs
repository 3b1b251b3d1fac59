//! Votes after a recovery, and the copies that precede the loss of writes.

use super::equal_writes::recovered;
use super::*;
use crate::base::{Lineage, Role};
use crate::codec::membership::Configuration;

pub(super) const ALL: &[u64] = &[1, 2, 3];
pub(super) const STEPPED: u64 = 1_000_001;

/// Node 1 on a log that has writes of term 2 up to entry 4, and then a recovery to these members.
fn recovered_node(members: &Configuration) -> Node {
    let mut stored = log(ALL, &[(2, 7), (2, 8), (2, 9)]);
    stored.entries.push(change(5, 1, members));
    let restored = Restored { ends_with_recovery: true, ..stored.restored() };
    let mut node = Node::start_with(config(1), stored, restored);
    node.persist_all();
    node
}

fn with_role(id: usize, role: Role) -> Configuration {
    let mut members = voters(ALL);
    members.servers[id - 1].role = role;
    members
}

pub(super) fn history(id: u64, parent: u64, (term, index): (u64, u64)) -> History {
    History { id, parent, base: (Term(term), Index(index)), base_fingerprint: 0 }
}

pub(super) fn snapshot(term: u64, (last_term, index): (u64, u64)) -> InstallSnapshot {
    let meta = SnapshotMeta {
        index: Index(index),
        term: Term(last_term),
        configuration: voters(ALL),
        configuration_index: Index(1),
    };
    InstallSnapshot { term: Term(term), meta, configuration_bytes: Vec::new(), data_bytes: 8 }
}

impl Node {
    pub(super) fn copies_requested(&mut self) -> usize {
        self.take_news().iter().filter(|effect| matches!(effect, Effect::KeepCopy { .. })).count()
    }

    /// Node 2 sends a heartbeat that names this history, and then its snapshot.
    fn offer_in(&mut self, history: Option<History>, head: &InstallSnapshot) -> Offer {
        let mut heartbeat = from_log(&log(ALL, &[(head.term.0, 0); 60]), 61);
        heartbeat.summary = heartbeat.summary.zip(history).map(|(it, history)| LogSummary { history, ..it });
        self.hear(2, &heartbeat);
        let offer = self.consensus.handle_snapshot_offer(NodeId(2), "node-2", head.clone(), self.now);
        self.poll();
        offer
    }
}

#[test]
fn a_recovered_log_votes_only_for_a_candidate_that_loses_no_write_and_was_not_left_out() {
    for (candidate, last, is_granted) in [
        (2, (5, 1), true),
        (2, (4, 1), false),
        // A voter that has missed the recovery.
        (2, (4, 2), true),
        (2, (3, 2), false),
        // It goes on from the recovery under the C library.
        (2, (3, 3), true),
        (3, (9, 1), false),
        (3, (9, 2), false),
        (3, (9, 3), false),
        (3, (9, STEPPED), true),
    ] {
        let mut node = recovered_node(&with_role(3, Role::Spare));
        node.receive(candidate, Message::RequestVote(asks(candidate, STEPPED + 1, last, true)));
        node.persist_all();
        assert_eq!(
            node.sent_to(candidate),
            [vote(STEPPED + 1, is_granted, Some(true))],
            "{candidate}: {last:?}"
        );
    }
}

#[test]
fn a_spare_of_a_recovery_keeps_its_term() {
    for (role, term) in [(Role::Voter, 1_000_000), (Role::StandBy, 1_000_000), (Role::Spare, 2)] {
        assert_eq!(recovered_node(&with_role(1, role)).consensus.term(), Term(term));
    }
}

#[test]
fn writes_leave_the_log_only_after_their_copy_is_durable() {
    let own = log(ALL, &[(2, 7), (2, 8)]);
    let stepped = recovered(log(ALL, &[(2, 7)]), ALL, &[(STEPPED, 0), (STEPPED, 9)]);
    let on_c = recovered(log(ALL, &[(2, 7)]), ALL, &[(3, 0), (3, 9)]);
    // The recovery's entry is not among those that arrive first.
    let after_long_tail = log(ALL, &[(2, 7), (1, 5), (1, 6)]);
    for (cluster, has_summary) in [(stepped, true), (on_c, false), (after_long_tail, false)] {
        let mut append = from_log(&cluster, 2);
        append.summary.take_if(|_| !has_summary);
        append.term = append.term.max(Term(3));
        let mut node = started(own.clone());
        node.hear_for(3 * HEARTBEAT, &[(2, &append)]);
        assert_eq!((node.copies_requested(), node.has_answered(2)), (1, false));
        node.consensus.handle_copied(Err("no space".to_owned()), node.now);
        assert_eq!(node.consensus.copy_failure(node.now), Some("no space"));
        node.hear_for(ELECTION, &[(2, &append)]);
        assert_eq!((node.copies_requested(), &node.stored.entries), (1, &own.entries));
        node.consensus.handle_copied(Ok(()), node.now);
        node.hear(2, &append);
        assert_eq!((node.consensus.copy_failure(node.now), node.stored.entries), (None, cluster.entries));
    }
}

#[test]
fn a_failover_and_a_member_without_writes_of_its_own_need_no_copy() {
    let after_recovery = |entries| recovered(log(ALL, &[(2, 7)]), ALL, entries);
    for (own, cluster, prev) in [
        (log(ALL, &[(2, 7), (2, 8)]), log(ALL, &[(2, 7), (3, 0)]), 2),
        (after_recovery(&[(STEPPED, 0), (STEPPED, 8)]), after_recovery(&[(STEPPED, 0), (STEPPED + 1, 0)]), 2),
        (log(ALL, &[(2, 7), (3, 0)]), after_recovery(&[(STEPPED, 0)]), 2),
    ] {
        let mut node = started(own);
        node.hear(2, &from_log(&cluster, prev));
        assert_eq!((node.copies_requested(), node.stored.entries), (0, cluster.entries));
    }
}

#[test]
fn a_snapshot_needs_a_copy_unless_its_history_has_all_acknowledged_writes() {
    let named = |parent, term, index| Some(history(9, parent, (term, index)));
    for (history, term, needs_copy) in [
        (Some(History::default()), 4, false),
        (None, 4, false),
        (None, 3, false),
        (None, STEPPED, true),
        (named(0, 3, 3), STEPPED, false),
        (named(0, 4, 2), STEPPED, false),
        (named(0, 3, 2), STEPPED, true),
        (named(0, 2, 9), STEPPED, true),
        (named(5, 3, 3), STEPPED, true),
    ] {
        let mut node = started(log(ALL, &[(2, 7), (3, 8), (3, 0)]));
        let head = snapshot(term, (term, 50));
        let offer = node.offer_in(history, &head);
        assert_eq!(
            (offer == Offer::Skip, node.copies_requested()),
            (needs_copy, needs_copy.into()),
            "{history:?}"
        );
        if needs_copy {
            node.consensus.handle_copied(Ok(()), node.now);
            assert_eq!(node.offer_in(history, &head), Offer::Take);
        }
    }
}

#[test]
fn two_recoveries_with_equal_terms_differ_by_their_names() {
    let stored = recovered(log(ALL, &[(2, 7)]), ALL, &[(STEPPED, 8)]);
    let own = history(8, 0, (2, 2));
    for (history, offer) in
        [(Some(own), Offer::Take), (Some(History { id: 9, ..own }), Offer::Skip), (None, Offer::Skip)]
    {
        let restored =
            Restored { lineage: Lineage { history: own, term: Term(STEPPED) }, ..stored.restored() };
        let mut node = Node::start_with(config(1), stored.clone(), restored);
        let head = snapshot(STEPPED + 1, (STEPPED + 1, 50));
        let unnamed = node.consensus.handle_snapshot_offer(NodeId(2), "node-2", head.clone(), node.now);
        assert_eq!((unnamed, node.offer_in(history, &head)), (Offer::Skip, offer));
    }
}

#[test]
fn the_first_leader_after_a_recovery_names_a_new_history() {
    let mut node = recovered_node(&voters(&[1]));
    let stored: Vec<Effect> =
        node.take_news().into_iter().filter(|it| matches!(it, Effect::StoreLineage(_))).collect();
    let [Effect::StoreLineage(Lineage { history, term })] = stored[..] else { panic!("{stored:?}") };
    assert_eq!(
        (history.id > 0, history.parent, history.base, term),
        (true, 0, (Term(2), Index(4)), Term(STEPPED))
    );
    let restored = Restored { lineage: Lineage { history, term }, ..node.stored.restored() };
    let mut restarted = Node::start_with(config(1), node.stored, restored);
    assert!(!restarted.take_news().iter().any(|it| matches!(it, Effect::StoreLineage(_))));
}

#[test]
fn a_recovered_log_without_a_name_is_no_parent_of_a_leaders_history() {
    let mut node = started(recovered(log(ALL, &[(2, 7)]), ALL, &[(STEPPED, 8)]));
    let history = history(9, 0, (STEPPED, 9));
    let offer = node.offer_in(Some(history), &snapshot(2 * STEPPED, (2 * STEPPED, 50)));
    assert_eq!((offer, node.copies_requested()), (Offer::Skip, 1));
}

#[test]
fn a_snapshot_of_an_older_term_than_the_last_write_needs_a_copy() {
    let mut node = started(log(ALL, &[(2, 7), (3, 8)]));
    assert_eq!((node.offer_in(None, &snapshot(4, (2, 50))), node.copies_requested()), (Offer::Skip, 1));
}

#[test]
fn a_log_that_ends_with_the_base_of_a_history_needs_no_copy_whatever_its_name() {
    let mut first = recovered_node(&voters(&[1]));
    let named = first.take_news().into_iter().find_map(|effect| match effect {
        Effect::StoreLineage(lineage) => Some(History { parent: 5, ..lineage.history }),
        _ => None,
    });
    for (last, offer) in [(9, Offer::Take), (6, Offer::Skip)] {
        let mut node = started(log(ALL, &[(2, 7), (2, 8), (2, last)]));
        assert_eq!(node.offer_in(named, &snapshot(STEPPED, (STEPPED, 50))), offer);
    }
}

#[test]
fn a_recovered_log_shows_its_last_write_to_a_voter_that_lacks_it() {
    let mut node = recovered_node(&voters(ALL));
    node.receive(3, Message::RequestVote(asks(3, 3, (3, 2), true)));
    for (voter, last) in [(2, (Index(5), Term(1))), (3, (Index(4), Term(2)))] {
        node.wait(3 * ELECTION);
        let shown = node.sent_to(voter).into_iter().find_map(|message| match message {
            Message::RequestVote(request) => Some((request.last_index, request.last_term)),
            _ => None,
        });
        assert_eq!(shown, Some(last));
    }
}

#[test]
fn a_follower_takes_the_voters_of_its_leaders_recovery() {
    let mut theirs = log(ALL, &[(2, 7), (2, 8), (2, 9), (1, 0), (STEPPED, 0), (STEPPED, 5)]);
    theirs.entries[4] = change(5, 1, &voters(ALL));
    for own in [ALL, &[1, 2, 4]] {
        let mut node = recovered_node(&voters(own));
        // The leader continues after this log's end, and then where the node asks it to.
        for (prev, last) in [(5, 5), (4, 7)] {
            let mut append = from_log(&theirs, prev);
            append.summary.as_mut().unwrap().history = history(7, 0, (2, 4));
            node.hear(2, &append);
            assert_eq!(node.consensus.last_index(), Index(last), "{own:?}");
        }
        assert_eq!(node.consensus.configuration(), &voters(ALL));
        assert_eq!(node.copies_requested(), 0);
    }
}

#[test]
fn a_snapshot_before_the_recovery_does_not_end_the_comparison_of_voters() {
    let mut theirs = log(ALL, &[(2, 7), (2, 8), (2, 9), (1, 0), (STEPPED, 0)]);
    theirs.entries[4] = change(5, 1, &voters(ALL));
    let mut append = from_log(&theirs, 4);
    let summary = append.summary.as_mut().unwrap();
    (summary.history, summary.write_digests) = (history(7, 0, (2, 4)), [None; 4]);
    let mut node = recovered_node(&voters(&[1, 2, 4]));
    node.hear(2, &append);
    node.consensus.handle_snapshot_offer(NodeId(2), "node-2", snapshot(STEPPED, (2, 4)), node.now);
    node.hear_for(2 * HEARTBEAT, &[(2, &append)]);
    assert_eq!((node.consensus.last_index(), node.consensus.configuration()), (Index(6), &voters(ALL)));
}

#[test]
fn no_copy_begins_before_the_last_write_is_on_its_way_to_the_disk() {
    let mut node = started(log(ALL, &[(2, 7)]));
    let write = AppendEntries { commit: Index(1), ..from_log(&log(ALL, &[(2, 7), (2, 8)]), 2) };
    let stepped = from_log(&recovered(log(ALL, &[(2, 7)]), ALL, &[(STEPPED, 0), (STEPPED, 9)]), 2);
    for append in [write, stepped.clone()] {
        node.consensus.handle_peer(NodeId(2), "node-2", Message::AppendEntries(append), node.now);
    }
    node.poll();
    node.persist_all();
    assert_eq!((node.copies_requested(), node.stored.terms()), (0, vec![1, 2, 2]));
    node.hear(2, &stepped);
    assert_eq!(node.copies_requested(), 1);
}
