//! A leader of another history, whose append fits this log but has no digest of a write.

use super::equal_writes::recovered;
use super::recoveries::{ALL, STEPPED, history, snapshot};
use super::*;
use crate::base::Lineage;
use crate::codec::peer::AppendResult;

const LEADER_TERM: u64 = 2 * STEPPED;
const OWN_WRITE: u64 = 8;

/// A recovered log with this write as entry 5, then a barrier, and then these entries.
fn with_write(content: u64, rest: &[(u64, u64)]) -> Stored {
    let entries = [&[(STEPPED, 0), (STEPPED, content), (STEPPED, 0)], rest].concat();
    recovered(log(ALL, &[(2, 7)]), ALL, &entries)
}

fn own_history() -> History {
    history(8, 0, (2, 2))
}

fn other_history() -> History {
    history(9, 7, (STEPPED, 7))
}

fn follower() -> Node {
    in_own_history(with_write(OWN_WRITE, &[]))
}

fn in_own_history(stored: Stored) -> Node {
    let lineage = Lineage { history: own_history(), term: Term(STEPPED) };
    let restored = Restored { lineage, ..stored.restored() };
    let mut node = Node::start_with(config(1), stored, restored);
    node.persist_all();
    node
}

/// The entries after `prev`, with digests of at most `known` entries.
fn append_of(history: Option<History>, content: u64, prev: usize, known: u64) -> AppendEntries {
    let mut append = from_log(&with_write(content, &[(STEPPED, 3), (LEADER_TERM, 0)]), prev);
    let summary = append.summary.as_mut().unwrap();
    summary.history = history.unwrap_or_default();
    for (at, _) in LogSummary::SPANS.iter().enumerate().filter(|(_, span)| **span > known) {
        summary.digests[at] = None;
        summary.write_digests[at] = None;
    }
    // A C leader names no history.
    append.summary.take_if(|_| history.is_none());
    append
}

impl Node {
    /// What node 2 is told: the rejected index or 0, and the end of the log.
    fn answers_to(&mut self, append: &AppendEntries) -> Vec<(u64, u64)> {
        self.hear(2, append);
        let results = self.sent_to(2).into_iter().filter_map(|message| match message {
            Message::AppendResult(result) if result.rejected != AppendResult::RECEIPT => Some(result),
            _ => None,
        });
        results.map(|result| (result.rejected, result.last_index.0)).collect()
    }

    /// Whether the node has taken entry 7, and whether it has given up.
    fn outcome(&self) -> (bool, bool) {
        (self.stored.last() == 7, self.consensus.divergence().is_some())
    }
}

#[test]
fn the_follower_asks_for_its_last_write_unless_a_digest_or_the_history_covers_it() {
    let other = Some(other_history());
    for (history, prev, known, asks) in [
        (other, 5, 0, true),
        (other, 6, 0, true),
        (other, 6, 1, true),
        (other, 5, 1, false),
        (other, 6, 4, false),
        (other, 4, 0, false),
        (Some(own_history()), 6, 0, false),
        (None, 6, 0, false),
    ] {
        let answers = follower().answers_to(&append_of(history, OWN_WRITE, prev, known));
        let expected = if asks { (prev as u64, 4) } else { (0, 8) };
        assert_eq!(answers, [expected], "{history:?} after {prev} with digests of {known}");
    }
}

#[test]
fn the_follower_takes_the_entries_only_if_that_write_is_the_same() {
    for (content, last) in [(OWN_WRITE, 8), (OWN_WRITE + 1, 6)] {
        let mut node = follower();
        for prev in [6, 6, 4, 6] {
            node.hear(2, &append_of(Some(other_history()), content, prev, 0));
        }
        assert_eq!((node.consensus.last_index(), node.copies_requested()), (Index(last), 0));
        assert_eq!(node.consensus.other_leader(node.now).is_some(), content != OWN_WRITE);
    }
}

#[test]
fn a_snapshot_in_place_of_that_write_needs_a_copy() {
    let mut node = follower();
    let append = append_of(Some(other_history()), OWN_WRITE + 1, 6, 0);
    assert_eq!(node.answers_to(&append), [(6, 4)]);
    let head = snapshot(LEADER_TERM, (LEADER_TERM, 8));
    let offer = node.consensus.handle_snapshot_offer(NodeId(2), "node-2", head, node.now);
    node.poll();
    node.persist_all();
    assert_eq!((offer, node.copies_requested()), (Offer::Skip, 1));
    node.take_sent();
    assert_eq!(node.answers_to(&append), [(6, 4)], "a delayed append proves no more than before");
}

#[test]
fn the_next_leader_is_asked_too_if_a_snapshot_has_changed_only_the_name_of_the_history() {
    let stored = with_write(OWN_WRITE, &[]);
    let append = append_of(Some(other_history()), OWN_WRITE + 1, 6, 0);
    // The leader from which the name came may have counted this node's entries already.
    for (joined_in, answer) in [(LEADER_TERM - 1, (6, 4)), (LEADER_TERM, (0, 8))] {
        let lineage = Lineage { history: other_history(), term: Term(joined_in) };
        let mut node = Node::start_with(config(1), stored.clone(), Restored { lineage, ..stored.restored() });
        node.persist_all();
        assert_eq!(node.answers_to(&append), [answer]);
    }
}

/// Leaders' histories and terms, and whether they prove that another history has made entry 5.
fn names() -> [(History, u64, bool); 8] {
    let base = (STEPPED, 7);
    [
        (history(9, 7, base), LEADER_TERM, true),
        (history(9, 0, (2, 2)), STEPPED + 1, true),
        (history(9, 8, base), LEADER_TERM, false),
        (history(9, 0, base), LEADER_TERM, false),
        // History 7 may be a child of this node's.
        (history(9, 7, base), LEADER_TERM + STEPPED, false),
        // Its term was raised after it had made that entry.
        (history(9, 7, (2, 2)), LEADER_TERM, false),
        (history(9, 8, (0, 0)), STEPPED + 1, false),
        (History::default(), STEPPED + 1, false),
    ]
}

/// Entry 7 from a leader that has no digests.
fn next_entry(history: History, term: u64) -> AppendEntries {
    let mut append = append_of(Some(history), OWN_WRITE, 6, 0);
    append.entries.truncate(1);
    AppendEntries { term: Term(term), commit: Index(7), ..append }
}

#[test]
fn the_names_decide_if_the_leaders_snapshot_ends_in_this_log() {
    for (history, term, differs) in names() {
        let mut node = follower();
        let append = next_entry(history, term);
        assert_eq!(node.answers_to(&append), [(6, 4)]);
        node.consensus.handle_snapshot_offer(NodeId(2), "node-2", snapshot(term, (STEPPED, 6)), node.now);
        node.hear_for(20 * ELECTION, &[(2, &append)]);
        assert_eq!(node.outcome(), (!differs, differs), "{history:?} in term {term}");
    }
}

#[test]
fn the_names_decide_if_this_node_has_only_a_snapshot() {
    for (history, term, differs) in names() {
        let mut stored = with_write(OWN_WRITE, &[]);
        stored.entries.clear();
        stored.snapshot = Some(snapshot(STEPPED, (STEPPED, 6)).meta);
        let mut node = in_own_history(stored);
        node.hear_for(20 * ELECTION, &[(2, &next_entry(history, term))]);
        assert_eq!(node.outcome(), (!differs, differs), "{history:?} in term {term}");
    }
}
