//! Stall detection: a leader whose disk hangs or slows down the cluster, or that can run no SQL.

use std::time::Duration;

use super::cluster::Cluster;
use super::harness::*;
use super::snapshots::head;
use crate::base::health::ProblemKind;
use crate::base::{EntryKind, NodeId, Prng};
use crate::codec::peer::{AppendResult, Message};
use crate::consensus::log_view::barrier;
use crate::consensus::{Effect, Offer};

/// Time passes; the disk of node `frozen` does nothing.
fn wait_frozen(cluster: &mut Cluster, frozen: u64, duration: Duration) {
    wait_all_frozen(cluster, &[frozen], duration);
}

fn wait_all_frozen(cluster: &mut Cluster, frozen: &[u64], duration: Duration) {
    for _ in 0..duration.as_millis() / 100 {
        for node in &mut cluster.nodes {
            node.wait(Duration::from_millis(100));
        }
        loop {
            for (id, node) in (1..).zip(&mut cluster.nodes) {
                if !frozen.contains(&id) {
                    node.persist_all();
                }
            }
            cluster.collect();
            let Some(packet) = cluster.wire.pop_front() else { break };
            cluster.deliver(packet);
        }
    }
}

/// Statements wait on node `id`, and none enters SQLite, for so many ticks of 100 ms.
fn wait_still(cluster: &mut Cluster, id: u64, ticks: u32) {
    for _ in 0..ticks {
        cluster.node(id).consensus.handle_sql_waits(Some(7));
        cluster.wait(HEARTBEAT / 5);
    }
}

fn led(count: u64) -> (Cluster, u64) {
    let ids: Vec<u64> = (1..=count).collect();
    let mut cluster = Cluster::new(&voters(&ids), count);
    cluster.wait(5 * ELECTION);
    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

/// Disks that take a while for each batch of requests.
struct Disks {
    prng: Prng,
    step: u64,
    /// For each disk: when it is done, and with how many requests.
    busy: Vec<Option<(u64, usize)>>,
}

impl Disks {
    fn new(count: u64) -> Self {
        Self { prng: Prng::new(count), step: 0, busy: (0..count).map(|_| None).collect() }
    }

    /// Clients write for so many election timeouts. `ticks` returns how long a disk takes, give or take a
    /// half, by its node and whether that leads. Returns the number of leader changes.
    fn write(&mut self, cluster: &mut Cluster, timeouts: u64, ticks: impl Fn(u64, bool) -> u64) -> usize {
        let mut changes = 0;
        let mut last = cluster.leader();
        for _ in 0..30 * timeouts {
            self.step += 1;
            for node in &mut cluster.nodes {
                node.wait(Duration::from_millis(100));
                if node.consensus.takes_proposals() {
                    node.propose(self.step);
                }
            }
            loop {
                for (id, node) in (1..).zip(&mut cluster.nodes) {
                    self.work(id, node, ticks(id, node.consensus.is_leader()));
                }
                cluster.collect();
                let Some(packet) = cluster.wire.pop_front() else { break };
                cluster.deliver(packet);
            }
            if let Some(leader) = cluster.leader() {
                changes += usize::from(last != Some(leader));
                last = Some(leader);
            }
        }
        changes
    }

    fn work(&mut self, id: u64, node: &mut Node, ticks: u64) {
        let busy = &mut self.busy[usize::try_from(id - 1).unwrap()];
        if let Some((_, count)) = busy.take_if(|(until, _)| *until <= self.step) {
            for _ in 0..count {
                node.persist_one();
            }
        }
        if busy.is_none() && !node.queue.is_empty() {
            let takes = if ticks == 0 { 0 } else { ticks / 2 + self.prng.below(ticks) };
            *busy = Some((self.step + takes, node.queue.len()));
        }
    }
}

#[test]
fn a_leader_whose_disk_is_much_slower_than_the_others_hands_over_once() {
    for count in [3, 5] {
        let (mut cluster, slow) = led(count);
        let mut disks = Disks::new(count);
        let ticks = |id, _| if id == slow { 20 } else { 0 };
        assert_eq!(disks.write(&mut cluster, 1, ticks), 0, "it may pass");
        assert_eq!(disks.write(&mut cluster, 4, ticks), 1);
        assert_eq!(disks.write(&mut cluster, 100, ticks), 0);
        // The present leader acknowledges at once.
        let leader = cluster.leader().unwrap();
        let node = cluster.node(leader);
        assert_eq!(node.consensus.applied_index(), node.consensus.last_index());
    }
}

#[test]
fn a_leader_whose_disk_is_as_slow_as_a_majoritys_leads_on() {
    for (count, quick) in [(3, 0), (5, 0), (5, 1), (2, 1)] {
        let (mut cluster, leader) = led(count);
        let ticks = |id, _| if (1..=quick).contains(&((id + count - leader) % count)) { 0 } else { 20 };
        let changes = Disks::new(count).write(&mut cluster, 100, ticks);
        assert_eq!(changes, 0, "{quick} of {count} are quick");
    }
}

#[test]
fn where_leading_itself_makes_a_disk_slow_leadership_does_not_go_round() {
    let (mut cluster, _) = led(3);
    let mut disks = Disks::new(3);
    let ticks = |_, leads| if leads { 20 } else { 0 };
    assert!(disks.write(&mut cluster, 100, ticks) >= 2);
    disks.write(&mut cluster, 200, ticks);
    let changes = disks.write(&mut cluster, 100, ticks);
    assert!(changes <= 2, "{changes} in 100 election timeouts");
}

#[test]
fn a_leader_whose_disk_hangs_gives_up_and_another_leads_until_it_answers() {
    let (mut cluster, old) = led(3);
    cluster.node(old).propose(7);
    wait_frozen(&mut cluster, old, ELECTION);
    assert_eq!(cluster.leader(), Some(old), "it may be a slow disk");
    wait_frozen(&mut cluster, old, 3 * ELECTION);
    let new = cluster.leader().unwrap();
    assert_ne!(new, old);
    assert!(!cluster.node(old).consensus.is_leader());
    cluster.node(new).propose(8);
    // A node that cannot write cannot lead either.
    wait_frozen(&mut cluster, old, 10 * ELECTION);
    assert_eq!(cluster.leader(), Some(new));
    cluster.wait(2 * ELECTION);
    for id in 1..=3 {
        assert_eq!(cluster.node(id).applied_numbers(), [7, 8], "server {id}");
    }
}

#[test]
fn a_leader_without_which_nothing_can_be_committed_waits_for_its_disk() {
    // A third voter may only be cut off, so that wait has a limit.
    for (count, stall) in [(2, 10 * ELECTION), (3, 4 * ELECTION + 2 * HEARTBEAT)] {
        let (mut cluster, leader) = led(count);
        if count == 3 {
            cluster.cut.push(leader % 3 + 1);
        }
        cluster.node(leader).take_news();
        cluster.node(leader).propose(7);
        wait_frozen(&mut cluster, leader, stall);
        cluster.settle();
        assert_eq!(cluster.node(leader).take_news(), []);
        assert_eq!(cluster.node(leader).applied_numbers(), [7]);
    }
}

/// One log write of this node takes four syncs of 12 s.
fn write_slowly(cluster: &mut Cluster, id: u64) {
    for sync in 0..4 {
        cluster.node(id).consensus.handle_disk_waits(Some(sync));
        wait_frozen(cluster, id, 4 * ELECTION);
        assert!(!cluster.node(id).consensus.hangs_alone());
    }
    cluster.node(id).consensus.handle_disk_waits(None);
    cluster.settle();
}

#[test]
fn a_write_of_several_slow_syncs_is_no_hang() {
    let (mut cluster, leader) = led(3);
    cluster.node(leader).propose(7);
    write_slowly(&mut cluster, leader % 3 + 1);

    cluster.cut.push(leader % 3 + 1);
    cluster.node(leader).take_news();
    cluster.node(leader).propose(8);
    write_slowly(&mut cluster, leader);
    assert_eq!(cluster.node(leader).take_news(), []);
    assert_eq!(cluster.node(leader).applied_numbers(), [7, 8]);
}

/// Five voters, of which these many are silent. Returns the leader, and the followers that answer.
fn led_with_silent(silent: usize) -> (Cluster, u64, Vec<u64>) {
    let (mut cluster, leader) = led(5);
    let mut followers = Vec::from_iter((1..=5).filter(|id| *id != leader));
    cluster.cut = followers.drain(..silent).collect();
    cluster.node(leader).take_news();
    (cluster, leader, followers)
}

#[test]
fn a_leader_waits_for_several_slow_syncs_of_a_follower_that_it_needs() {
    let (mut cluster, leader, followers) = led_with_silent(2);
    cluster.node(leader).propose(7);
    write_slowly(&mut cluster, followers[0]);
    assert_eq!(cluster.node(leader).take_news(), []);
    assert_eq!(cluster.node(leader).applied_numbers(), [7]);
}

#[test]
fn a_leader_steps_down_for_a_hang_after_slow_syncs_as_soon_as_for_any_other() {
    let (mut cluster, leader, followers) = led_with_silent(2);
    cluster.node(leader).propose(7);
    for sync in 0..3 {
        cluster.node(followers[0]).consensus.handle_disk_waits(Some(sync));
        wait_frozen(&mut cluster, followers[0], 4 * ELECTION);
        assert!(cluster.node(leader).consensus.is_leader());
    }
    wait_frozen(&mut cluster, followers[0], 2 * ELECTION);
    assert!(!cluster.node(leader).consensus.is_leader());
}

#[test]
fn a_slow_follower_hides_no_hung_one_and_can_replace_it() {
    for (silent, stays) in [(1, true), (2, false)] {
        let (mut cluster, leader, followers) = led_with_silent(silent);
        cluster.node(leader).propose(7);
        for sync in 0..4 {
            cluster.node(followers[0]).consensus.handle_disk_waits(Some(sync));
            wait_all_frozen(&mut cluster, &followers[..2], 4 * ELECTION);
        }
        assert!(cluster.node(leader).consensus.is_leader(), "any other leader would need the slow one too");
        cluster.node(followers[0]).consensus.handle_disk_waits(None);
        wait_frozen(&mut cluster, followers[1], 3 * ELECTION);
        assert_eq!(cluster.node(leader).consensus.is_leader(), stays, "{silent} are silent");
    }
}

/// A follower stores an entry in three slow syncs. Returns its answers meanwhile, as `rejected` and `features`.
fn answers_during_slow_syncs(is_c_leader: bool, was_full: bool) -> Vec<(u64, Option<u64>)> {
    let (mut cluster, leader) = led(3);
    let follower = leader % 3 + 1;
    cluster.node(leader).propose(7);
    let mut message = std::mem::take(&mut cluster.node(leader).sent).swap_remove(0).1;
    if is_c_leader && let Message::AppendEntries(append) = &mut message {
        append.summary = None;
    }
    let node = cluster.node(follower);
    node.receive(leader, message.clone());
    if was_full {
        node.run_full();
    }
    node.sent.clear();
    for heartbeat in 0..12 {
        node.consensus.handle_disk_waits(Some(heartbeat / 4));
        node.wait(HEARTBEAT);
        node.receive(leader, message.clone());
    }
    let answer = |message| match message {
        Message::AppendResult(result) => (result.rejected, result.features),
        other => panic!("{other:?}"),
    };
    node.sent_to(leader).into_iter().map(answer).collect()
}

#[test]
fn each_slow_sync_is_reported_once_but_not_to_a_c_leader_or_by_a_full_disk() {
    const PROGRESS: (u64, Option<u64>) = (AppendResult::RECEIPT, Some(AppendResult::EXACT));
    for (was_full, reports) in [(false, 2), (true, 0)] {
        let answers = answers_during_slow_syncs(false, was_full);
        assert_eq!(answers.iter().filter(|it| **it == PROGRESS).count(), reports, "{answers:?}");
        assert!(answers.contains(&(AppendResult::RECEIPT, Some(AppendResult::AWAITS_DISK))));
    }
    let answers = answers_during_slow_syncs(true, false);
    assert!(!answers.is_empty() && answers.iter().all(|(rejected, _)| *rejected == 0), "{answers:?}");
}

#[test]
pub(super) fn a_hung_leader_makes_way_for_a_majority_that_it_does_not_reach() {
    let (mut cluster, old) = led(3);
    cluster.cut_links.push([old, old % 3 + 1]);
    cluster.wait(2 * ELECTION);
    cluster.node(old).propose(7);
    wait_frozen(&mut cluster, old, 4 * ELECTION + 4 * HEARTBEAT);
    let new = cluster.leader().unwrap();
    assert_eq!(cluster.node(new).applied_numbers(), [7]);
}

#[test]
fn a_stall_that_the_last_follower_shares_deposes_nobody() {
    for (is_shared, has_follower_stored) in [(false, false), (true, false), (true, true)] {
        let (mut cluster, leader) = led(3);
        cluster.cut.push(leader % 3 + 1);
        cluster.node(leader).take_news();
        cluster.node(leader).propose(7);
        if has_follower_stored {
            wait_frozen(&mut cluster, leader, HEARTBEAT);
        }
        let frozen = Vec::from_iter((1..=3).filter(|id| is_shared || *id != leader));
        wait_all_frozen(&mut cluster, &frozen, 20 * ELECTION);
        wait_frozen(&mut cluster, leader, ELECTION / 2);
        cluster.settle();
        assert_eq!(cluster.node(leader).take_news(), []);
        assert_eq!(cluster.node(leader).applied_numbers(), [7]);
    }
}

#[test]
fn the_slow_write_of_a_barrier_causes_no_further_barrier() {
    let (mut cluster, leader) = led(3);
    cluster.cut.push(leader % 3 + 1);
    cluster.node(leader).propose(7);
    let written = cluster.node(leader).consensus.last_index();
    for _ in 0..4 {
        wait_frozen(&mut cluster, leader, 4 * ELECTION);
        cluster.node(leader).persist_one();
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert!(cluster.node(leader).consensus.last_index() <= written.next());
}

#[test]
pub(super) fn a_leader_leaves_a_majority_with_a_hung_voter_but_not_one_with_a_slow_link() {
    for (features, stays) in [(AppendResult::EXACT, true), (AppendResult::AWAITS_DISK, false)] {
        let (mut cluster, leader) = led(5);
        cluster.cut.extend((1..=5).filter(|id| *id != leader).take(3));
        let late = cluster.cut[0];
        let term = cluster.node(leader).consensus.term();
        let last_index = cluster.node(late).consensus.last_index();
        let receipt =
            AppendResult { term, rejected: AppendResult::RECEIPT, last_index, features: Some(features) };
        cluster.node(leader).propose(7);
        for _ in 0..10 * TICKS {
            cluster.node(leader).receive(late, Message::AppendResult(receipt));
            cluster.wait(HEARTBEAT / 5);
        }
        assert_eq!(cluster.node(leader).consensus.is_leader(), stays);
    }
}

#[test]
fn slow_commits_are_no_outage() {
    let (mut cluster, leader) = led(3);
    let mut disks = Disks::new(3);
    for _ in 0..14 {
        disks.write(&mut cluster, 1, |_, _| 80);
        let node = cluster.node(leader);
        assert!(node.consensus.is_leader() && !node.consensus.commits_nothing(node.now));
    }
}

#[test]
fn a_stall_of_a_majoritys_disks_deposes_nobody_even_if_it_ends_last_on_the_leader() {
    for frozen in [&[1, 2][..], &[1, 3], &[2, 3], &[1, 2, 3]] {
        let (mut cluster, leader) = led(3);
        let node = cluster.node(leader);
        node.take_news();
        node.propose(7);
        node.consensus.handle_disk_waits(frozen.contains(&leader).then_some(1));
        wait_all_frozen(&mut cluster, frozen, 10 * ELECTION);
        assert_eq!(cluster.node(leader).applied_numbers(), [0; 0], "{frozen:?}");
        assert_eq!(cluster.node(leader).consensus.in_contact().count(), 3, "{frozen:?}");
        wait_frozen(&mut cluster, leader, ELECTION / 2);
        assert_eq!(cluster.node(leader).take_news(), [], "{frozen:?}");
        assert_eq!(cluster.node(leader).applied_numbers(), [7], "{frozen:?}");
    }
}

#[test]
fn a_leader_whose_stall_outlasts_that_of_the_others_hands_over_without_a_gap() {
    let (mut cluster, old) = led(3);
    cluster.node(old).propose(7);
    wait_all_frozen(&mut cluster, &[1, 2, 3], 4 * ELECTION);
    wait_frozen(&mut cluster, old, ELECTION + HEARTBEAT);
    assert!(cluster.leader().is_some_and(|new| new != old));
    assert_eq!(cluster.node(old).applied_numbers(), [7]);
}

#[test]
fn a_follower_whose_disk_hangs_stays_in_contact_but_is_chosen_for_nothing() {
    let (mut cluster, leader) = led(3);
    let hung = leader % 3 + 1;
    let sound = NodeId(hung % 3 + 1);
    cluster.node(leader).propose(7);
    wait_frozen(&mut cluster, hung, ELECTION + HEARTBEAT);
    let consensus = &cluster.node(leader).consensus;
    assert_eq!(consensus.in_contact().count(), 3);
    assert_eq!(Vec::from_iter(consensus.replicating().filter(|id| id.0 != leader)), [sound]);
    assert_eq!(consensus.next_successor(&[sound]), Some(sound));
}

#[test]
fn an_idle_leader_with_a_hung_operation_stays_until_the_other_disks_work() {
    let (mut cluster, old) = led(3);
    let last = cluster.node(old).consensus.last_index();
    cluster.node(old).consensus.handle_disk_waits(Some(1));
    wait_all_frozen(&mut cluster, &[1, 2, 3], 10 * ELECTION);
    assert_eq!((cluster.leader(), cluster.node(old).consensus.last_index()), (Some(old), last.next()));
    cluster.wait(ELECTION + 2 * HEARTBEAT);
    assert!(cluster.leader().is_some_and(|new| new != old));
}

#[test]
fn a_write_waits_longer_for_the_last_majority_but_not_for_ever() {
    for (was_degraded, timeouts, stays) in [(true, 2, true), (true, 4, false), (false, 2, false)] {
        let (mut cluster, leader) = led(3);
        cluster.cut.push(leader % 3 + 1);
        if was_degraded {
            cluster.wait(4 * ELECTION);
        }
        cluster.cut.push(leader);
        cluster.node(leader).propose(7);
        cluster.wait(timeouts * ELECTION + HEARTBEAT / 5);
        assert_eq!(cluster.node(leader).consensus.is_leader(), stays, "{was_degraded}, {timeouts}");
        assert_eq!(cluster.node(leader).applied_numbers(), [0; 0]);
    }
}

/// One follower hears the leader and cannot answer. The other is reached for a moment in every second election timeout,
/// first after `phase` ticks. Returns whether the leader keeps its place under steady writes.
fn stays_beside_a_link_that_reconnects(phase: u32, passes_entries: bool) -> bool {
    let (mut cluster, leader) = led(3);
    let mute = leader % 3 + 1;
    let far = mute % 3 + 1;
    let term = cluster.node(leader).consensus.term();
    let mut answered_at = 0;
    for tick in 0..20 * TICKS {
        let is_bad = tick >= 4 * TICKS + phase;
        // Without entries, a connection hangs after its first answer.
        let is_usable = passes_entries || tick > answered_at + TICKS;
        let is_connected = !is_bad || is_usable && (tick - phase) % (2 * TICKS) < TICKS / 3;
        if !cluster.node(leader).consensus.is_leader() || cluster.node(leader).consensus.term() != term {
            return false;
        }
        cluster.node(leader).propose(tick.into());
        cluster.nodes.iter_mut().for_each(|node| node.wait(HEARTBEAT / 5));
        loop {
            cluster.nodes.iter_mut().for_each(Node::persist_all);
            cluster.collect();
            let Some(packet) = cluster.wire.pop_front() else { break };
            let is_large = matches!(&packet.message, Message::AppendEntries(it) if !it.entries.is_empty());
            let is_lost = if (packet.from, packet.to) == (leader, far) {
                !is_connected || is_bad && is_large && !passes_entries
            } else {
                (packet.from, packet.to) == (mute, leader)
            };
            if is_bad && packet.from == far && matches!(packet.message, Message::AppendResult(_)) {
                answered_at = tick;
            }
            if !is_lost {
                cluster.deliver(packet);
            }
        }
    }
    true
}

#[test]
fn a_last_follower_that_answers_now_and_then_keeps_its_leader_only_if_it_stores_entries() {
    for phase in (0..TICKS).step_by(3) {
        assert!(!stays_beside_a_link_that_reconnects(phase, false), "without entries, phase {phase}");
        assert!(stays_beside_a_link_that_reconnects(phase, true), "with entries, phase {phase}");
    }
}

#[test]
fn lost_votes_do_not_delay_an_election_once_the_link_works() {
    for timeouts in (40..52).step_by(3) {
        let (mut cluster, old) = led(3);
        cluster.cut.push(old);
        for _ in 0..timeouts * TICKS {
            cluster.nodes.iter_mut().for_each(|node| node.wait(HEARTBEAT / 5));
            cluster.nodes.iter_mut().for_each(Node::persist_all);
            cluster.collect();
            while let Some(packet) = cluster.wire.pop_front() {
                if !matches!(&packet.message, Message::VoteResult(it) if it.pre_vote == Some(false)) {
                    cluster.deliver(packet);
                }
            }
        }
        assert_eq!(cluster.leader(), None);
        cluster.wait(4 * ELECTION);
        assert!(cluster.leader().is_some(), "after {timeouts}");
    }
}

#[test]
fn a_slow_candidate_outwaits_the_rejection_of_a_rival() {
    let mut node = Node::start(config(1), Stored::fresh(&voters(&[1, 2, 3])));
    let wait = |node: &mut Node, timeouts| (0..timeouts * TICKS).for_each(|_| node.wait(HEARTBEAT / 5));
    wait(&mut node, 3);
    node.persist_all();
    node.receive(3, vote(2, true, Some(true)));
    wait(&mut node, 3);
    node.persist_all();
    node.receive(2, vote(2, false, Some(false)));
    wait(&mut node, 3);
    node.receive(3, vote(2, true, Some(false)));
    assert!(node.consensus.is_leader());
}

#[test]
fn a_transfer_gets_no_more_time_after_one_stall_or_for_a_dead_target() {
    for (stalls, is_dead) in [(1, false), (2, true)] {
        let (mut cluster, leader) = led(3);
        for number in 0..stalls {
            cluster.node(leader).propose(number);
            wait_all_frozen(&mut cluster, &[1, 2, 3], 2 * ELECTION);
            cluster.wait(HEARTBEAT);
        }
        let target = leader % 3 + 1;
        cluster.cut.extend(is_dead.then_some(target));
        cluster.node(leader).consensus.transfer(NodeId(target)).unwrap();
        wait_frozen(&mut cluster, target, ELECTION + HEARTBEAT);
        assert!(cluster.node(leader).consensus.takes_proposals(), "{stalls} stalls");
    }
}

#[test]
fn no_handover_leaves_a_write_in_doubt() {
    let (mut cluster, old) = led(3);
    let target = old % 3 + 1;
    cluster.node(old).propose(7);
    cluster.node(old).consensus.transfer(NodeId(target)).unwrap();
    wait_all_frozen(&mut cluster, &[old, target % 3 + 1], ELECTION / 2);
    assert!(cluster.node(old).consensus.is_leader());
    cluster.wait(HEARTBEAT);
    assert_eq!((cluster.leader(), cluster.node(old).applied_numbers()), (Some(target), vec![7]));
}

#[test]
fn the_only_voter_waits_for_its_disk() {
    let mut node = Node::bootstrap();
    node.persist_all();
    node.propose(1);
    node.wait(20 * ELECTION);
    assert!(node.consensus.is_leader());
    node.persist_all();
    assert_eq!(node.applied_numbers(), [1]);
}

/// The ticks of an election timeout.
const TICKS: u32 = 30;

#[test]
fn a_leader_that_runs_no_sql_hands_over_and_does_not_lead_again_before_it_does() {
    let (mut cluster, old) = led(3);
    wait_still(&mut cluster, old, TICKS - 2);
    assert_eq!(cluster.leader(), Some(old), "it may be a long function");
    wait_still(&mut cluster, old, TICKS / 2);
    let new = cluster.leader().unwrap();
    assert_ne!(new, old, "within two election timeouts");

    // It stores the entries of others, and would be the next leader.
    cluster.node(new).propose(8);
    wait_still(&mut cluster, old, TICKS / 2);
    assert_eq!(cluster.node(old).applied_numbers(), [8]);
    cluster.node(new).consensus.transfer(NodeId(old)).unwrap();
    wait_still(&mut cluster, old, 2 * TICKS);
    assert_ne!(cluster.leader(), Some(old));

    cluster.node(old).consensus.handle_sql_waits(None);
    let leader = cluster.leader().unwrap();
    cluster.node(leader).consensus.transfer(NodeId(old)).unwrap();
    cluster.wait(ELECTION);
    assert_eq!(cluster.leader(), Some(old));
}

#[test]
fn a_leader_whose_heir_does_not_answer_gives_up_all_the_same() {
    let (mut cluster, old) = led(3);
    let mut others = (1..=3).filter(|id| *id != old);
    let heir = others.next().unwrap();
    let third = others.next().unwrap();
    cluster.cut.push(heir);
    wait_still(&mut cluster, old, 5 * TICKS);
    assert_eq!(cluster.leader(), Some(third));
}

#[test]
fn statements_that_take_turns_and_the_only_voter_stay_where_they_are() {
    let (mut cluster, leader) = led(3);
    for turn in 0..10 * TICKS {
        cluster.node(leader).consensus.handle_sql_waits(Some(u64::from(turn / TICKS)));
        cluster.wait(HEARTBEAT / 5);
    }
    assert_eq!(cluster.leader(), Some(leader));

    let mut node = Node::bootstrap();
    node.persist_all();
    for _ in 0..10 * TICKS {
        node.consensus.handle_sql_waits(Some(7));
        node.wait(HEARTBEAT / 5);
    }
    assert!(node.consensus.is_leader());
}

#[test]
fn a_leader_with_a_disk_operation_that_hangs_hands_over_and_one_with_slow_operations_stays() {
    let (mut cluster, old) = led(3);
    let mut wait = |ticks, mark: &dyn Fn(u32) -> u32| {
        for tick in 0..ticks {
            cluster.node(old).consensus.handle_disk_waits(Some(mark(tick).into()));
            cluster.wait(HEARTBEAT / 5);
        }
        cluster.leader().unwrap()
    };
    assert_eq!(wait(12 * TICKS, &|tick| tick / (2 * TICKS)), old);
    let new = wait(4 * TICKS, &|_| 100);
    assert_ne!(new, old);
    cluster.node(new).consensus.transfer(NodeId(old)).unwrap();
    cluster.wait(2 * ELECTION);
    assert_ne!(cluster.leader(), Some(old), "it still hangs");
}

#[test]
fn a_follower_whose_disk_hangs_is_noticed_by_itself_and_by_the_leader_after_three_election_timeouts() {
    let (mut cluster, leader) = led(3);
    let hung = leader % 3 + 1;
    let found = |cluster: &mut Cluster| {
        let lags = |id: &u64| *id != leader && cluster.node(leader).consensus.lags(NodeId(*id));
        ((1..=3).filter(lags).collect::<Vec<_>>(), cluster.node(hung).consensus.stalls())
    };
    cluster.node(leader).consensus.propose(EntryKind::Barrier, barrier()).unwrap();
    wait_frozen(&mut cluster, hung, 3 * ELECTION - HEARTBEAT);
    assert_eq!(found(&mut cluster), (vec![], vec![]));
    wait_frozen(&mut cluster, hung, 2 * HEARTBEAT);
    assert_eq!(found(&mut cluster), (vec![hung], vec![ProblemKind::DiskStalled]));
    cluster.wait(2 * HEARTBEAT);
    assert_eq!(found(&mut cluster), (vec![], vec![]));
}

/// A leader, and a follower to which it has begun to send a snapshot. `also_cut` other followers are silent.
fn sending_snapshot(count: u64, also_cut: usize) -> (Cluster, u64, u64) {
    let (mut cluster, leader) = led(count);
    let behind = leader % count + 1;
    cluster.cut = vec![behind];
    for number in 10..20 {
        cluster.node(leader).propose(number);
    }
    cluster.wait(HEARTBEAT);
    let consensus = &mut cluster.node(leader).consensus;
    let head =
        head(consensus.term().0, consensus.last_index().0, consensus.term().0, consensus.configuration());
    consensus.compact(head.meta.clone(), head.meta.index.next());
    cluster.cut = (1..=count).filter(|id| ![leader, behind].contains(id)).take(also_cut).collect();
    cluster.wait(2 * HEARTBEAT);
    assert!(cluster.node(leader).consensus.awaits_snapshot(NodeId(behind), head.term));
    assert_eq!(cluster.node(behind).offer(leader, head), Offer::Take);
    cluster.node(leader).propose(20);
    (cluster, leader, behind)
}

/// Time passes while each disk operation of node `id` takes `each`.
fn wait_with_operations(cluster: &mut Cluster, id: u64, each: Duration, operations: u64) {
    for operation in 0..operations {
        cluster.node(id).consensus.handle_disk_waits(Some(operation));
        cluster.wait(each);
    }
}

#[test]
fn a_follower_that_hangs_in_a_snapshot_is_found_and_a_slow_one_is_not() {
    for (each, operations, hangs) in [(4 * ELECTION, 20, false), (9 * ELECTION, 1, true)] {
        let (mut cluster, leader, behind) = sending_snapshot(3, 0);
        wait_with_operations(&mut cluster, behind, each, operations);
        let replicates = cluster.node(leader).consensus.replicating().any(|id| id.0 == behind);
        assert_eq!((cluster.node(behind).consensus.hangs_alone(), replicates), (hangs, !hangs));
        wait_with_operations(&mut cluster, behind, ELECTION, 3);
        assert!(!cluster.node(behind).consensus.hangs_alone());
    }
}

#[test]
fn a_leader_that_needs_a_follower_in_a_snapshot_leaves_only_if_that_hangs() {
    for (each, operations, leaves) in [(4 * ELECTION, 20, false), (14 * ELECTION, 1, true)] {
        let (mut cluster, leader, behind) = sending_snapshot(5, 2);
        cluster.node(leader).take_news();
        wait_with_operations(&mut cluster, behind, each, operations);
        let news = cluster.node(leader).take_news();
        assert_eq!(news.iter().any(|it| matches!(it, Effect::BecameFollower { .. })), leaves, "{news:?}");
        assert!(!cluster.node(behind).consensus.hangs_alone(), "nothing commits, so no role may change");
    }
}

#[test]
fn a_follower_with_a_hung_operation_keeps_its_role_while_it_catches_up() {
    let mut node = Node::start(config(2), Stored::fresh(&voters(&[1, 2, 3])));
    node.consensus.handle_disk_waits(Some(0));
    for prev in 1..100 {
        let next = entry(prev + 1, 2, EntryKind::Command, bytes(prev));
        node.receive(1, append(2, (prev, prev.min(2)), 1000, &[next]));
        node.persist_all();
        node.wait(HEARTBEAT);
        assert!(node.consensus.awaits_entries() && !node.consensus.hangs_alone());
    }
}

fn led_with_slow_commits() -> (Cluster, u64) {
    let (mut cluster, leader) = led(3);
    for number in 0..2 {
        cluster.node(leader).propose(number);
        wait_all_frozen(&mut cluster, &[1, 2, 3], 2 * ELECTION);
        cluster.wait(HEARTBEAT);
    }
    (cluster, leader)
}

#[test]
fn with_slow_commits_a_target_is_ordered_to_take_over_only_after_it_has_answered() {
    let (mut cluster, leader) = led_with_slow_commits();
    let target = leader % 3 + 1;
    cluster.cut.push(target);
    cluster.wait(HEARTBEAT / 5);
    let node = cluster.node(leader);
    node.consensus.transfer(NodeId(target)).unwrap();
    node.poll();
    node.wait(HEARTBEAT);
    assert!(!node.sent.iter().any(|(_, message)| matches!(message, Message::TimeoutNow(_))));
    cluster.cut.clear();
    cluster.wait(ELECTION);
    assert_eq!(cluster.leader(), Some(target));
}

#[test]
fn a_voter_reports_blocked_sql_until_a_statement_runs() {
    let (mut cluster, leader) = led(3);
    let blocked = leader % 3 + 1;
    wait_still(&mut cluster, blocked, 2 * TICKS);
    assert_eq!(cluster.node(blocked).consensus.stalls(), [ProblemKind::SqlBlocked]);
    cluster.node(blocked).consensus.handle_sql_waits(None);
    cluster.wait(HEARTBEAT);
    assert_eq!(cluster.node(blocked).consensus.stalls(), []);
}

#[test]
fn a_node_reports_its_full_disk() {
    let mut node = Node::bootstrap();
    node.persist_all();
    node.propose(2);
    assert_eq!(node.consensus.stalls(), []);
    node.run_full();
    assert_eq!(node.consensus.stalls(), [ProblemKind::DiskFull]);
}

#[test]
fn with_slow_commits_an_order_to_take_over_is_repeated_after_an_election_timeout() {
    let (mut cluster, leader) = led_with_slow_commits();
    let target = leader % 3 + 1;
    let node = cluster.node(leader);
    node.consensus.transfer(NodeId(target)).unwrap();
    // The target answers heartbeats, but its orders are lost.
    for _ in 0..10 {
        node.wait(HEARTBEAT);
        node.receive(target, exact(node.consensus.term().0, 0, node.consensus.last_index().0));
    }
    assert_eq!(node.sent_to(target).iter().filter(|it| matches!(it, Message::TimeoutNow(_))).count(), 2);
}
