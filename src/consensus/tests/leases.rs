//! Leases: what a follower promises, and when a leader may rely on it.

mod withdrawals;

use std::time::Duration;

use super::cluster::Cluster;
use super::harness::*;
use crate::base::limits::PROMISE_MAX;
use crate::base::{EntryKind, NodeId, Role, Term};
use crate::codec::peer::{
    AppendEntries, AppendResult, LeaseRequest, LeaseTag, Message, ReadLeaseRequest, RequestVote, TimeoutNow,
};
use crate::consensus::read_leases::Grants;
use crate::consensus::{Change, Config, Consensus, Reads};

const LENGTH: Duration = Duration::from_millis(900);
const MS: Duration = Duration::from_millis(1);

pub(super) fn with_leases(id: u64) -> Config {
    Config { reads: Reads::Lease, ..config(id) }
}

/// Unlike [`Node::start`], with the wait after a start.
fn restart(config: Config, stored: Stored) -> Node {
    let mut node = Node::start(config.clone(), stored.clone());
    node.queue.clear();
    node.applied.clear();
    node.consensus = Consensus::new(config, stored.restored(), node.now).unwrap();
    node.poll();
    node
}

fn tag(request: LeaseRequest) -> LeaseTag {
    LeaseTag::new((NodeId(2), Term(2)), request, LENGTH, 77)
}

fn tagged(tag: Option<LeaseTag>, mut message: Message) -> Message {
    if let Message::AppendEntries(append) = &mut message {
        append.tag = tag;
    }
    message
}

/// A heartbeat of node 2 behind this entry of term 2.
pub(super) fn heartbeat(request: LeaseRequest, after: u64) -> Message {
    tagged(Some(tag(request)), append(2, (after, 2), 1, &[]))
}

/// This node follows node 2 in term 2, has entry 2, and has promised nothing.
pub(super) fn follower(config: Config) -> Node {
    let mut node = Node::start(config, Stored::fresh(&voters(&[1, 2, 3])));
    node.receive(2, append(2, (1, 1), 1, &[entry(2, 2, EntryKind::Command, bytes(1))]));
    node.persist_all();
    node.sent.clear();
    node
}

fn promised() -> Node {
    let mut node = follower(with_leases(1));
    node.receive(2, heartbeat(LeaseRequest::Promise, 2));
    assert_eq!(node.features(), [tag(LeaseRequest::Promise).echo(true)]);
    node
}

/// Node 1 leads term 2, and the others have stored its first entry. They have echoed nothing.
fn leader_of(config: Config, ids: &[u64]) -> Node {
    let mut node = Node::start(config, Stored::fresh(&voters(ids)));
    node.wait(2 * ELECTION);
    for pre_vote in [true, false] {
        ids[1..].iter().for_each(|id| node.receive(*id, vote(2, true, Some(pre_vote))));
        node.persist_all();
    }
    ids[1..].iter().for_each(|id| node.receive(*id, exact(2, 0, 2)));
    assert!(node.consensus.has_applied_own_term());
    node.take_news();
    node
}

fn leader_with_lease() -> Node {
    let mut node = leader_of(with_leases(1), &[1, 2, 3]);
    node.echo_all(&[2, 3]);
    assert!(node.has_lease());
    node
}

impl Node {
    fn has_lease(&self) -> bool {
        let has_lease = self.consensus.has_lease(self.now);
        let end = self.consensus.lease_end().filter(|end| self.now < *end);
        assert!(
            self.consensus.is_only_voter() || end.is_some() == has_lease,
            "local readers disagree: {end:?}"
        );
        has_lease
    }

    /// The features of the answers that were sent.
    fn features(&mut self) -> Vec<u64> {
        let features =
            |(_, message)| if let Message::AppendResult(it) = message { it.features } else { None };
        self.take_sent().into_iter().filter_map(features).collect()
    }

    /// The tag of the last append to this node.
    fn last_tag(&self, to: u64) -> LeaseTag {
        let tag = |(id, message): &(NodeId, Message)| match message {
            Message::AppendEntries(it) if id.0 == to => Some(it.tag.expect("a tag in every append")),
            _ => None,
        };
        self.sent.iter().rev().find_map(tag).expect("an append")
    }

    /// This peer has the whole log, and has done what the tag asks.
    fn echo(&mut self, from: u64, tag: LeaseTag) {
        let term = self.consensus.term();
        let last_index = self.consensus.last_index();
        let features = Some(tag.echo(true));
        self.receive(from, Message::AppendResult(AppendResult { term, rejected: 0, last_index, features }));
    }

    fn echo_all(&mut self, ids: &[u64]) {
        ids.iter().for_each(|id| self.echo(*id, self.last_tag(*id)));
    }

    /// Whether node 3 gets a vote with the disrupt flag. A refusal must leave the term as it is.
    fn grants_vote(&mut self) -> bool {
        let before = self.consensus.term();
        self.sent.clear();
        self.receive(
            3,
            Message::RequestVote(RequestVote { disrupt_leader: true, ..asks(3, 9, (50, 8), false) }),
        );
        self.persist_all();
        let granted = self.sent_to(3).iter().any(|it| matches!(it, Message::VoteResult(it) if it.granted));
        assert!(granted || self.consensus.term() == before);
        granted
    }

    fn orders(&self) -> usize {
        self.sent.iter().filter(|(_, message)| matches!(message, Message::TimeoutNow(_))).count()
    }
}

#[test]
pub(super) fn a_promised_node_grants_no_vote_until_its_promise_ends() {
    let mut node = promised();
    assert_eq!(node.consensus.promised_until(), node.now.after(LENGTH));
    node.wait(LENGTH - MS);
    assert!(!node.grants_vote());
    node.wait(MS);
    assert!(node.grants_vote());
}

#[test]
pub(super) fn a_promised_node_takes_over_only_after_its_release() {
    let mut node = promised();
    let order = TimeoutNow { term: Term(2), last_index: node.consensus.last_index(), last_term: Term(2) };
    node.receive(2, Message::TimeoutNow(order));
    assert_eq!(node.consensus.term(), Term(2));
    node.receive(2, heartbeat(LeaseRequest::Release, 2));
    assert_eq!(node.features(), [tag(LeaseRequest::Release).echo(true)]);
    node.receive(2, Message::TimeoutNow(order));
    assert_eq!(node.consensus.term(), Term(3));
}

#[test]
pub(super) fn a_start_counts_as_the_longest_promise_whatever_the_settings_and_the_log() {
    let hasty = Config { heartbeat: 5 * MS, election_timeout: 50 * MS, ..with_leases(1) };
    for config in [with_leases(1), config(1), hasty] {
        for stored in [promised().stored, Stored::default()] {
            let has_log = stored.last() > 0;
            let mut node = restart(config.clone(), stored);
            node.wait(PROMISE_MAX - MS);
            assert_eq!(node.take_sent(), [], "no election of its own");
            assert!(!node.grants_vote());
            node.wait(MS);
            assert_eq!(node.grants_vote(), has_log);
        }
    }
}

#[test]
fn the_only_voter_does_not_wait_after_its_start() {
    let mut node = restart(with_leases(1), Stored::fresh(&voters(&[1])));
    node.persist_all();
    assert!(node.consensus.is_leader());
    assert_eq!(node.consensus.request_read(node.now), Ok(None));
}

#[test]
fn a_leader_that_releases_or_uses_no_lease_ends_the_wait_after_a_start() {
    let ends = |message| {
        let mut node = restart(with_leases(1), promised().stored);
        node.receive(2, message);
        node.grants_vote()
    };
    assert!(ends(heartbeat(LeaseRequest::Release, 2)));
    assert!(ends(append(2, (2, 2), 1, &[])));
    assert!(!ends(heartbeat(LeaseRequest::Keep, 2)));
    assert!(!ends(append(1, (1, 1), 1, &[])), "a leader of an earlier term");
    assert!(!ends(append(2, (7, 2), 1, &[])), "a leader whose log this node may have lost");
}

#[test]
pub(super) fn a_late_release_ends_no_newer_promise_also_after_a_restart() {
    let mut node = promised();
    let barrier = entry(3, 2, EntryKind::Barrier, bytes(0));
    node.receive(2, tagged(Some(tag(LeaseRequest::Keep)), append(2, (2, 2), 1, &[barrier])));
    node.persist_all();
    node.receive(2, heartbeat(LeaseRequest::Promise, 3));
    for mut node in [restart(with_leases(1), node.stored.clone()), node] {
        node.sent.clear();
        node.receive(2, heartbeat(LeaseRequest::Release, 2));
        assert_eq!(node.features(), [tag(LeaseRequest::Release).echo(false)]);
        assert!(!node.grants_vote());
    }
}

#[test]
pub(super) fn ticks_after_a_pause_do_not_shorten_a_promise() {
    let mut node = follower(with_leases(1));
    node.now = node.now.after(10 * ELECTION);
    node.receive(2, heartbeat(LeaseRequest::Promise, 2));
    node.consensus.handle_time(node.now);
    node.wait(LENGTH - MS);
    assert!(!node.grants_vote());
}

/// A C leader repeats words that it received as a follower.
#[test]
pub(super) fn the_tag_of_another_leader_or_term_gets_no_promise_and_no_echo() {
    for maker in [(NodeId(3), Term(2)), (NodeId(2), Term(1))] {
        let mut node = follower(with_leases(1));
        let old = LeaseTag::new(maker, LeaseRequest::Promise, LENGTH, 77);
        node.receive(2, tagged(Some(old), append(2, (2, 2), 1, &[])));
        assert_eq!(node.features(), [AppendResult::EXACT]);
        assert!(node.grants_vote());
    }
}

#[test]
pub(super) fn a_follower_with_shorter_timeouts_promises_as_long_as_its_leader_asks() {
    let mut node = follower(Config { heartbeat: 5 * MS, election_timeout: 50 * MS, ..with_leases(1) });
    node.receive(2, heartbeat(LeaseRequest::Promise, 2));
    node.sent.clear();
    node.wait(LENGTH - MS);
    assert_eq!(node.take_sent(), []);
    assert!(!node.grants_vote());
}

#[test]
fn nothing_is_promised_for_longer_than_a_start_waits() {
    let long = LeaseTag::new((NodeId(2), Term(2)), LeaseRequest::Promise, PROMISE_MAX + MS, 77);
    let mut node = follower(with_leases(1));
    node.receive(2, tagged(Some(long), append(2, (2, 2), 1, &[])));
    assert_eq!(node.features(), [long.echo(false)]);
    assert!(node.grants_vote());
}

#[test]
fn a_follower_in_quorum_mode_promises_so_that_its_leader_keeps_the_lease() {
    let mut node = follower(config(1));
    node.receive(2, heartbeat(LeaseRequest::Promise, 2));
    assert_eq!(node.features(), [tag(LeaseRequest::Promise).echo(true)]);
    assert!(!node.grants_vote());
}

#[test]
pub(super) fn an_echo_is_in_the_answer_to_its_own_append_alone() {
    let mut node = follower(with_leases(1));
    let stale = LeaseTag::new((NodeId(2), Term(1)), LeaseRequest::Promise, LENGTH, 5);
    let messages = [
        tagged(Some(stale), append(1, (1, 1), 1, &[])),
        append(2, (2, 2), 1, &[]),
        heartbeat(LeaseRequest::Keep, 9),
        heartbeat(LeaseRequest::Promise, 2),
    ];
    messages.into_iter().for_each(|it| node.consensus.handle_peer(NodeId(2), "node-2", it, node.now));
    node.poll();
    let echoes = [LeaseRequest::Keep, LeaseRequest::Promise].map(|request| tag(request).echo(true));
    assert_eq!(node.features(), [[AppendResult::EXACT; 2], echoes].concat());
}

#[test]
fn the_lease_needs_a_majority_of_promises_and_then_no_message() {
    let mut node = leader_of(with_leases(1), &[1, 2, 3, 4, 5]);
    node.receive(4, result(2, 0, 2));
    node.echo_all(&[2]);
    assert!(!node.has_lease());
    node.echo_all(&[3]);
    node.sent.clear();
    assert_eq!(node.consensus.request_read(node.now), Ok(None));
    node.poll();
    assert_eq!(node.take_sent(), []);
}

#[test]
fn the_lease_ends_before_the_promise_on_a_clock_that_is_a_tenth_faster() {
    let mut node = leader_of(with_leases(1), &[1, 2, 3]);
    let sent = node.now;
    let tag = node.last_tag(2);
    node.wait(300 * MS);
    node.echo(2, tag);
    assert!(node.consensus.has_lease(sent.after(809 * MS)));
    assert!(!node.consensus.has_lease(sent.after(tag.length() * 100 / 111)));
}

#[test]
fn a_leader_in_quorum_mode_sends_no_tags_and_has_no_lease() {
    let mut node = leader_of(config(1), &[1, 2, 3]);
    assert!(node.sent.iter().all(|(_, it)| !matches!(it, Message::AppendEntries(it) if it.tag.is_some())));
    node.echo(2, LeaseTag::new((NodeId(1), Term(2)), LeaseRequest::Promise, LENGTH, 7000));
    assert!(!node.has_lease());
}

#[test]
fn reads_keep_the_lease_where_heartbeats_are_rarer_than_promises_are_long() {
    let slow = Config { heartbeat: 4 * HEARTBEAT, ..with_leases(1) };
    let mut node = leader_of(slow, &[1, 2, 3]);
    node.echo_all(&[2, 3]);
    for _ in 0..100 {
        node.wait(100 * MS);
        assert_eq!(node.consensus.request_read(node.now), Ok(None));
        node.poll();
        node.echo_all(&[2, 3]);
    }
    assert!(node.sent_to(2).len() < 50, "not a message for each read");
}

#[test]
pub(super) fn there_is_no_lease_while_voters_change() {
    let mut node = leader_with_lease();
    node.consensus.request_change(&Change::Assign { id: NodeId(3), role: Role::StandBy }).unwrap();
    node.poll();
    node.persist_all();
    assert!(!node.has_lease());
    node.echo_all(&[2]);
    assert!(node.has_lease());
    assert_eq!(node.last_tag(3).request(), LeaseRequest::Keep, "a stand-by promises nothing");
}

#[test]
fn a_transfer_ends_the_lease_first_and_orders_the_takeover_after_the_release() {
    let mut node = leader_with_lease();
    let old = node.last_tag(3);
    node.consensus.transfer(NodeId(2)).unwrap();
    assert!(!node.has_lease());
    node.poll();
    node.echo(3, old);
    assert!(!node.has_lease());
    assert_eq!((node.last_tag(2).request(), node.orders()), (LeaseRequest::Release, 0));
    node.echo_all(&[2]);
    assert_eq!(node.orders(), 1);
}

#[test]
fn a_transfer_waits_no_longer_than_a_heartbeat_for_the_release() {
    let mut node = leader_with_lease();
    node.consensus.transfer(NodeId(2)).unwrap();
    node.wait(HEARTBEAT + HEARTBEAT / 5);
    assert_eq!(node.orders(), 1);
}

#[test]
pub(super) fn after_a_failed_transfer_only_voters_with_a_new_entry_are_asked_again() {
    let mut node = leader_with_lease();
    node.consensus.transfer(NodeId(2)).unwrap();
    while node.take_news().is_empty() {
        node.echo_all(&[3]);
        node.wait(HEARTBEAT / 5);
    }
    node.persist_all();
    assert!(node.consensus.is_leader() && !node.has_lease());
    assert_eq!(node.last_tag(3).request(), LeaseRequest::Keep);
    node.echo_all(&[3]);
    node.wait(HEARTBEAT);
    assert_eq!([2, 3].map(|id| node.last_tag(id).request()), [LeaseRequest::Keep, LeaseRequest::Promise]);
    node.echo_all(&[3]);
    assert!(node.has_lease());
}

#[test]
fn voters_that_are_down_do_not_count_as_released() {
    let mut node = Node::start(with_leases(1), Stored::fresh(&voters(&[1, 2, 3, 4, 5])));
    node.wait(2 * ELECTION);
    for pre_vote in [true, false] {
        [2, 3].into_iter().for_each(|id| node.receive(id, vote(2, true, Some(pre_vote))));
        node.persist_all();
    }
    node.receive(4, result(2, 0, 2));
    node.wait(2 * HEARTBEAT);
    node.echo_all(&[2, 3]);
    node.consensus.transfer(NodeId(2)).unwrap();
    node.poll();
    node.echo_all(&[2]);
    assert_eq!(node.orders(), 0);
    node.echo_all(&[3]);
    assert_eq!(node.orders(), 1);
}

#[test]
fn a_follower_that_stops_is_freed_by_a_leader_that_relies_on_no_promise_so_far() {
    let mut leader = leader_with_lease();
    let late = leader.last_tag(2);
    let mut follower = Node::start(with_leases(2), leader.stored.clone());
    let promise = tagged(Some(late), append(2, (2, 2), 2, &[]));
    follower.receive(1, promise.clone());
    follower.consensus.handle_stop(follower.now);
    follower.poll();
    let request = follower.sent_to(1).pop().unwrap();
    let of_another_stop = LeaseTag::new((NodeId(1), Term(2)), LeaseRequest::Withdraw, Duration::ZERO, 5);
    follower.receive(1, tagged(Some(of_another_stop), promise.clone()));
    assert!(follower.consensus.promised_until() > follower.now);

    leader.receive(2, request);
    leader.echo(2, late);
    assert!(!leader.has_lease());
    follower.receive(1, leader.sent_to(2).pop().unwrap());
    follower.receive(1, promise);
    assert!(follower.consensus.promised_until() <= follower.now);
    leader.wait(HEARTBEAT);
    leader.echo_all(&[3]);
    assert!(leader.has_lease());
}

#[test]
fn a_member_gets_four_read_leases_at_most_and_may_renew_those() {
    let mut node = leader_with_lease();
    let mut grants = Grants::default();
    let is_granted = [(2, 1), (2, 2), (2, 3), (2, 4), (2, 5), (2, 1), (3, 5)].map(|(holder, id)| {
        grants.grant(node.consensus.replica_mut(), NodeId(holder), (id, 0), node.now.after(LENGTH), node.now);
        grants.take_unsent(NodeId(holder)).is_some()
    });
    assert_eq!(is_granted, [true, true, true, true, false, true, true]);
}

#[test]
fn the_holder_of_a_read_lease_is_told_of_each_commit_once() {
    let mut node = leader_with_lease();
    let mut grants = Grants::default();
    grants.grant(node.consensus.replica_mut(), NodeId(2), (1, 0), node.now.after(LENGTH), node.now);
    node.propose(3);
    node.persist_all();
    node.echo_all(&[2, 3]);
    node.sent.clear();
    grants.advance(node.consensus.replica_mut(), node.now);
    node.poll();
    assert!(matches!(&node.sent_to(2)[..], [Message::AppendEntries(it)] if it.commit.0 == 3));
    grants.advance(node.consensus.replica_mut(), node.now);
    node.poll();
    assert_eq!(node.sent_to(2), []);
}

#[test]
fn reads_renew_the_lease_once_in_an_eighth_of_its_length() {
    let mut node = leader_with_lease();
    for pause in [LENGTH / 2, LENGTH / 8] {
        node.wait(pause);
        node.sent.clear();
        for _ in 0..5 {
            assert_eq!(node.consensus.request_read(node.now), Ok(None));
            node.poll();
        }
        assert_eq!(node.sent_to(2).len(), 1);
    }
}

#[test]
fn a_follower_that_stops_asks_to_be_freed_only_while_its_promise_lasts() {
    for (waited, requests) in [(LENGTH - MS, 1), (LENGTH, 0)] {
        let mut node = promised();
        node.wait(waited);
        node.consensus.handle_stop(node.now);
        node.poll();
        assert_eq!(node.sent_to(2).len(), requests);
    }
}

const ASK: ReadLeaseRequest = ReadLeaseRequest::Ask { id: 1, stamp: 0 };
const RETURN: ReadLeaseRequest = ReadLeaseRequest::Return { id: 1 };

impl Node {
    /// Forgets what was sent, and receives this request.
    fn receive_request(&mut self, from: u64, request: ReadLeaseRequest) {
        self.sent.clear();
        self.receive(from, Message::AppendResult(request.in_term(Term(2))));
    }

    /// Whether this peer was sent the commit index in an append that it can accept.
    fn has_told_commit(&mut self, to: u64, commit: u64) -> bool {
        let tells = |it: &AppendEntries| (it.prev_index.0, it.commit.0) == (commit, commit);
        self.sent_to(to).iter().any(|it| matches!(it, Message::AppendEntries(it) if tells(it)))
    }

    fn has_returned_lease(&self) -> bool {
        let returns = |it| matches!(ReadLeaseRequest::of(it), Some(ReadLeaseRequest::Return { .. }));
        self.sent.iter().any(|(_, it)| matches!(it, Message::AppendResult(it) if returns(it)))
    }
}

/// Node 3 holds a read lease of this leader.
fn leader_with_holder() -> Node {
    let mut node = leader_with_lease();
    node.receive_request(3, ASK);
    assert_eq!(node.consensus.lease_holders(), 1);
    node
}

#[test]
fn a_change_that_waited_for_a_holder_is_committed_and_told_when_the_lease_is_returned() {
    let mut node = leader_with_holder();
    node.consensus.request_change(&Change::Add { id: NodeId(4), address: "node-4".to_owned() }).unwrap();
    node.poll();
    node.persist_all();
    node.echo_all(&[2]);
    assert_eq!(node.consensus.commit_index().0, 2);
    node.receive_request(3, RETURN);
    assert_eq!(node.consensus.commit_index().0, 3);
    assert!(node.has_told_commit(2, 3));
}

#[test]
fn a_new_holder_is_told_of_the_commit_that_the_others_know() {
    let mut node = leader_with_holder();
    node.propose(3);
    node.persist_all();
    node.echo_all(&[2, 3]);
    node.receive_request(2, ASK);
    assert!(node.has_told_commit(2, 3));
}

#[test]
fn a_holder_that_delays_a_commit_is_told_at_once_that_the_offer_has_ended() {
    let mut node = leader_with_holder();
    node.propose(3);
    node.persist_all();
    node.echo_all(&[2]);
    node.wait(199 * MS);
    node.sent.clear();
    node.wait(MS);
    let [(NodeId(3), Message::AppendEntries(notice))] = &node.sent[..] else { panic!("{:?}", node.sent) };
    assert!(!notice.summary.unwrap().offers_lease);
}

#[test]
fn a_transfer_releases_the_voters_and_orders_the_takeover_only_after_the_last_read_lease() {
    let mut node = leader_with_holder();
    node.consensus.transfer(NodeId(2)).unwrap();
    node.wait(HEARTBEAT + HEARTBEAT / 5);
    assert_eq!((node.last_tag(2).request(), node.orders()), (LeaseRequest::Keep, 0));
    node.receive_request(3, RETURN);
    assert_eq!((node.last_tag(2).request(), node.orders()), (LeaseRequest::Release, 0));
    node.echo_all(&[2]);
    assert_eq!(node.orders(), 1);
}

/// A follower with a read lease, its leader, and that leader's next append, which has one entry.
fn holder_before_append() -> (Node, u64, AppendEntries) {
    let members = voters(&[1, 2, 3]);
    let mut cluster = Cluster::new(&members, 0);
    cluster.nodes.extend((1..=3).map(|id| Node::start(with_leases(id), Stored::fresh(&members))));
    let leader = cluster.elect();
    let holder = leader % 3 + 1;
    let node = cluster.node(holder);
    node.consensus.set_readers_until(node.now.after(ELECTION), node.now);
    cluster.wait(2 * HEARTBEAT);
    cluster.node(leader).propose(7);
    let sent = cluster.node(leader).take_sent().into_iter().find(|(to, _)| to.0 == holder);
    let Some((_, Message::AppendEntries(append))) = sent else { panic!("{sent:?}") };
    let node = cluster.nodes.swap_remove(usize::try_from(holder - 1).unwrap());
    assert!(node.consensus.read_lease().is_some());
    (node, leader, append)
}

/// The leader may have committed that entry, and answered its writer.
#[test]
fn a_holders_reads_include_an_entry_once_it_is_acknowledged() {
    let (mut node, leader, append) = holder_before_append();
    let before = append.prev_index;
    node.receive(leader, Message::AppendEntries(append));
    assert_eq!(node.consensus.read_lease().unwrap().index, before);
    node.persist_all();
    assert_eq!(node.consensus.read_lease().unwrap().index, before.next());
}

#[test]
fn an_append_without_an_offer_ends_a_read_lease_though_an_offer_follows_at_once() {
    let (mut node, leader, offer) = holder_before_append();
    let mut revocation = offer.clone();
    revocation.summary.as_mut().unwrap().offers_lease = false;
    for append in [revocation, offer] {
        let address = format!("node-{leader}");
        node.consensus.handle_peer(NodeId(leader), &address, Message::AppendEntries(append), node.now);
    }
    node.poll();
    assert_eq!((node.consensus.read_lease(), node.has_returned_lease()), (None, true));
}

#[test]
fn a_read_lease_ends_with_its_term_and_is_not_returned() {
    let (mut node, leader, next) = holder_before_append();
    let term = Term(next.term.0 + 1);
    node.receive(leader, append(term.0, (next.prev_index.0, next.prev_term.0), 0, &[]));
    node.persist_all();
    assert_eq!(node.consensus.term(), term);
    assert_eq!((node.consensus.read_lease(), node.has_returned_lease()), (None, false));
}
