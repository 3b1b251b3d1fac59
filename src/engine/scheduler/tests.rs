use std::time::Duration;

use super::{ConnectionId, QueueEffect, Timeouts, WriteQueue};
use crate::base::{Time, limits};

const A: ConnectionId = ConnectionId(1);
const B: ConnectionId = ConnectionId(2);
const C: ConnectionId = ConnectionId(3);

fn queue(wait_ns: u64) -> WriteQueue {
    WriteQueue::new(Timeouts {
        wait: Duration::from_nanos(wait_ns),
        is_wait_set: false,
        idle: Some(Duration::from_nanos(1000)),
    })
}

fn drain(queue: &mut WriteQueue) -> Vec<QueueEffect> {
    std::iter::from_fn(|| queue.poll_effect()).collect()
}

#[test]
fn autocommit_writers_are_granted_one_by_one_in_order_and_never_turned_away() {
    let mut queue = queue(100);
    for conn in [A, B, C] {
        queue.handle_request(conn, Time(0));
    }
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue.handle_timeout(Time(1_000_000));
    assert_eq!(drain(&mut queue), []);
    queue.handle_done(A, false, Time(1_000_000));
    queue.handle_done(B, false, Time(1_000_000));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B), QueueEffect::Grant(C)]);
}

#[test]
fn a_waiter_behind_a_transaction_is_turned_away_at_its_deadline_and_not_before() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(1));
    queue.handle_request(B, Time(5));
    drain(&mut queue);
    assert_eq!(queue.poll_timeout(), Some(Time(105)));
    queue.handle_timeout(Time(104));
    assert_eq!(drain(&mut queue), []);
    queue.handle_timeout(Time(105));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(B)]);
}

#[test]
fn who_wants_to_wait_for_a_short_time_is_refused_then_and_keeps_its_place_for_a_while() {
    let mut queue = queue(u64::MAX / 4);
    queue.handle_request(A, Time(0));
    let short = Some(Duration::from_nanos(50));
    queue.handle_request_within(B, short, Time(1));
    queue.handle_request(C, Time(2));
    drain(&mut queue);
    assert_eq!(queue.poll_timeout(), Some(Time(51)));
    queue.handle_timeout(Time(51));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(B)]);
    assert_eq!(queue.poll_timeout(), None);
    queue.handle_request_within(B, short, Time(60));
    queue.handle_done(A, false, Time(70));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)], "before C, which came later");
    assert_eq!(queue.poll_timeout(), None, "it does not wait any more");
    queue.handle_done(B, false, Time(80));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(C)]);
    // Too late for its old place.
    queue.handle_request_within(B, short, Time(90));
    queue.handle_timeout(Time(140));
    let later = Time(140).after(limits::WRITER_PLACE_KEPT).after(Duration::from_nanos(1));
    queue.handle_request(A, later);
    queue.handle_request_within(B, short, later);
    queue.handle_done(C, false, later);
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(B), QueueEffect::Grant(A)]);
}

#[test]
fn a_short_wait_that_ends_with_the_deadline_of_its_place_leaves_no_timer_behind() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(1));
    drain(&mut queue);
    for (now, end) in [(2, 42), (42, 82), (82, 102)] {
        queue.handle_request_within(B, Some(Duration::from_nanos(40)), Time(now));
        assert_eq!(queue.poll_timeout(), Some(Time(end)));
        queue.handle_timeout(Time(end));
        assert_eq!(drain(&mut queue), [QueueEffect::Busy(B)]);
        assert_eq!(queue.poll_timeout(), None);
    }
}

#[test]
fn the_owner_of_a_transaction_passes_all_who_wait() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(1));
    queue.handle_request(B, Time(2));
    queue.handle_request(A, Time(3));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A), QueueEffect::Grant(A)]);
    queue.handle_done(A, false, Time(4));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn no_patience_turns_away_at_once_behind_a_transaction_and_never_behind_an_autocommit_writer() {
    let mut queue = queue(0);
    queue.handle_request(A, Time(0));
    queue.handle_request(B, Time(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue.handle_done(A, true, Time(1));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(B)]);
    queue.handle_request(C, Time(2));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(C)]);
}

#[test]
fn a_transaction_whose_connection_is_being_closed_turns_nobody_away() {
    let mut queue = queue(0);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(1));
    queue.handle_closing(B);
    queue.handle_request(B, Time(2));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A), QueueEffect::Busy(B)]);
    queue.handle_closing(A);
    queue.handle_request(B, Time(3));
    assert_eq!(drain(&mut queue), []);
    queue.handle_gone(A);
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn a_transaction_that_idles_while_others_wait_is_rolled_back_once() {
    let mut queue = queue(5000);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(10));
    drain(&mut queue);
    queue.handle_timeout(Time(4000));
    assert_eq!(drain(&mut queue), []);
    queue.handle_request(B, Time(4000));
    assert_eq!(queue.poll_timeout(), Some(Time(1010)));
    queue.handle_timeout(Time(4000));
    queue.handle_timeout(Time(4001));
    assert_eq!(drain(&mut queue), [QueueEffect::RollBack(A)]);
    queue.handle_done(A, false, Time(4002));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn one_who_leaves_frees_its_place() {
    let mut queue = queue(100);
    for conn in [A, B, C] {
        queue.handle_request(conn, Time(0));
    }
    queue.handle_gone(B);
    queue.handle_gone(A);
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(C)]);
}

#[test]
fn who_is_refused_in_spite_of_its_grant_keeps_its_place_and_its_deadline() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_request(B, Time(10));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    // C took the write lock without a grant, in a transaction.
    queue.handle_refused(A, Some((C, true)), Time(50));
    queue.handle_timeout(Time(99));
    assert_eq!(drain(&mut queue), []);
    queue.handle_timeout(Time(100));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(A)], "not a moment later than its first deadline");
    queue.handle_done(C, false, Time(105));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
    queue.handle_request(A, Time(106));
    queue.handle_refused(B, Some((C, false)), Time(106));
    queue.handle_done(C, false, Time(107));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)], "before A, which came later");
}

#[test]
fn the_busy_timeout_holds_for_a_writer_that_is_refused_while_a_transaction_runs_a_statement() {
    let mut queue = queue(100);
    queue.handle_done(A, true, Time(0));
    queue.handle_activity(A);
    queue.handle_refused(B, Some((A, false)), Time(10));
    queue.handle_timeout(Time(110));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(B)]);
}

#[test]
fn a_transaction_that_took_the_lock_before_a_granted_writer_does_not_wait_for_itself() {
    let mut queue = queue(100);
    queue.handle_request(B, Time(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
    queue.handle_done(A, true, Time(1));
    queue.handle_request(A, Time(2));
    queue.handle_refused(B, Some((A, true)), Time(3));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue.handle_done(A, false, Time(4));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn a_grant_that_nobody_took_does_not_meet_the_next_request_of_its_connection() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_request(B, Time(0));
    queue.handle_withdrawn(A, Time(1));
    queue.handle_request(A, Time(2));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn who_was_turned_away_and_left_is_not_turned_away_again_when_it_comes_back() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(1));
    queue.handle_request(B, Time(5));
    drain(&mut queue);
    queue.handle_timeout(Time(105));
    // The effect was not delivered yet when its client withdrew, or a new request took its place.
    queue.handle_withdrawn(B, Time(106));
    queue.handle_request(B, Time(107));
    assert_eq!(drain(&mut queue), []);
    queue.handle_timeout(Time(207));
    queue.handle_gone(B);
    queue.handle_request(B, Time(208));
    assert_eq!(drain(&mut queue), []);
}

#[test]
fn a_transaction_whose_connection_is_gone_is_not_rolled_back_in_the_next_one() {
    let mut queue = queue(5000);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(10));
    queue.handle_request(B, Time(20));
    drain(&mut queue);
    queue.handle_timeout(Time(2000));
    queue.handle_gone(A);
    queue.handle_request(A, Time(2001));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn while_paused_nobody_is_granted() {
    let mut queue = queue(100);
    queue.set_paused(true);
    queue.handle_request(A, Time(0));
    assert_eq!(drain(&mut queue), []);
    queue.set_paused(false);
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
}

#[test]
fn who_is_refused_again_and_again_does_not_keep_an_idle_transaction_alive() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    queue.handle_done(A, true, Time(1));
    drain(&mut queue);
    // Statements that did not look like writes: the page store refuses them, they wait, and try again.
    for now in (50..1000).step_by(150) {
        queue.handle_refused(B, Some((A, true)), Time(now));
        queue.handle_timeout(Time(now + 100));
        assert_eq!(drain(&mut queue), [QueueEffect::Busy(B)]);
    }
    queue.handle_refused(B, Some((A, true)), Time(1000));
    queue.handle_timeout(Time(1001));
    assert_eq!(drain(&mut queue), [QueueEffect::RollBack(A)]);
}

const MS: Duration = Duration::from_millis(1);

fn at(ms: u32) -> Time {
    Time(0).after(MS * ms)
}

/// A has a reservation since time 0, and B waits to write for at most `wait_ms`.
fn reserved(wait_ms: u32) -> WriteQueue {
    let mut queue = WriteQueue::new(Timeouts { wait: MS * wait_ms, is_wait_set: false, idle: None });
    queue.handle_reservation_request(A, at(0));
    queue.handle_request(B, at(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Reserved(A)]);
    queue.run_reservation(A, at(0));
    queue
}

#[test]
fn a_transaction_with_a_reservation_writes_before_those_that_came_later() {
    let mut queue = reserved(10_000);
    queue.handle_done(A, false, at(1));
    queue.handle_request(A, at(2));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    // That statement wrote to a temporary table.
    queue.handle_done(A, false, at(2));
    queue.handle_request(A, at(2));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue.handle_done(A, true, at(3));
    queue.handle_done(A, false, at(4));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn writers_wait_only_briefly_for_a_reservation_whether_it_idles_or_works() {
    let mut queue = reserved(10_000);
    assert_eq!(queue.poll_timeout(), Some(at(0).after(limits::RESERVATION_MAX)));
    queue.handle_done(A, false, at(5));
    let end = at(5).after(limits::RESERVATION_IDLE_MAX);
    assert_eq!(queue.poll_timeout(), Some(end));
    queue.handle_timeout(end);
    assert_eq!(drain(&mut queue), [QueueEffect::Lapsed(A), QueueEffect::Grant(B)]);
}

#[test]
fn a_reservation_lasts_while_nobody_waits_or_its_reply_waits_for_the_cluster() {
    let mut queue = reserved(10_000);
    queue.handle_done(A, false, at(5));
    queue.stop_reservation(A, at(5));
    assert_eq!(queue.poll_timeout(), Some(at(5000)), "half of the writer's busy timeout");
    queue.run_reservation(A, at(3000));
    assert_eq!(queue.poll_timeout(), Some(at(3000).after(limits::RESERVATION_IDLE_MAX)));
    queue.handle_withdrawn(B, at(3001));
    queue.handle_timeout(at(9000));
    assert!(queue.is_reserved_by(A));
}

#[test]
fn a_reservation_gives_way_before_a_writer_would_be_refused() {
    let mut queue = reserved(100);
    queue.stop_reservation(A, at(1));
    assert_eq!(queue.poll_timeout(), Some(at(50)));
    queue.handle_timeout(at(50));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);

    let mut queue = reserved(10_000);
    queue.handle_withdrawn(B, at(0));
    queue.handle_request_within(C, Some(MS), at(0));
    queue.handle_timeout(at(1));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(C)]);
}

#[test]
fn writers_that_wait_go_before_the_next_reservation_but_later_ones_do_not() {
    let [d, e] = [4, 5].map(ConnectionId);
    let mut queue = reserved(10_000);
    queue.handle_reservation_request(C, at(0));
    queue.handle_request(d, at(1));
    queue.end_reservation(A);
    queue.handle_request(e, at(2));
    [B, d].into_iter().for_each(|conn| queue.handle_done(conn, false, at(3)));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B), QueueEffect::Grant(d), QueueEffect::Reserved(C)]);
}

#[test]
fn a_reader_that_gets_no_reservation_in_time_reads_without_one_and_has_nobody_rolled_back() {
    let idles = limits::RESERVATION_IDLE_MAX;
    let works = limits::RESERVATION_WAIT_MAX;
    for (wait, holder_works, waits) in [(10_000, false, idles), (10_000, true, works), (100, true, 100 * MS)]
    {
        let mut queue = WriteQueue::new(Timeouts { wait: MS * wait, is_wait_set: false, idle: Some(MS) });
        queue.handle_done(A, true, at(0));
        if holder_works {
            queue.handle_activity(A);
        }
        queue.handle_reservation_request(B, at(500));
        queue.handle_timeout(at(501));
        assert_eq!(queue.poll_timeout(), Some(at(500).after(waits)));
        queue.handle_timeout(at(500).after(waits));
        assert_eq!(drain(&mut queue), [QueueEffect::NotReserved(B)]);
        queue.handle_done(A, false, at(5000));
        assert_eq!((drain(&mut queue), queue.holder()), (vec![], None));
    }
}

#[test]
fn without_a_busy_timeout_nothing_is_reserved() {
    assert!(!queue(0).may_reserve(A) && queue(1).may_reserve(A));
}

#[test]
fn a_paused_writer_is_refused_once_no_write_has_ended_for_a_long_time() {
    let mut queue = queue(100);
    let later = Time(0).after(Duration::from_secs(20));
    [A, B, C].into_iter().for_each(|conn| queue.handle_request(conn, Time(0)));
    queue.set_paused(true);
    assert_eq!((drain(&mut queue), queue.poll_timeout()), (vec![QueueEffect::Grant(A)], None));
    queue.handle_done(A, false, later);
    let end = later.after(limits::WRITER_PAUSE_MAX);
    assert_eq!(queue.poll_timeout(), Some(end));
    queue.handle_timeout(Time(end.0 - 1));
    assert_eq!(drain(&mut queue), []);
    queue.handle_timeout(end);
    assert_eq!(drain(&mut queue), [QueueEffect::Stalled(B), QueueEffect::Stalled(C)]);
    assert_eq!(queue.poll_timeout(), None);
}

/// A has started an autocommit statement at time 0.
fn running(wait_ms: u32, is_wait_set: bool) -> WriteQueue {
    let mut queue = WriteQueue::new(Timeouts { wait: MS * wait_ms, is_wait_set, idle: Some(MS) });
    queue.handle_request(A, at(0));
    queue.handle_started(A, at(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue
}

#[test]
fn a_busy_timeout_that_was_set_applies_behind_a_long_statement() {
    for (wait, arrival, end) in
        [(1000, 10, 1010), (100, 10, 500), (100, 700, 800), (0, 10, 500), (0, 700, 700)]
    {
        let mut queue = running(wait, true);
        [B, C].into_iter().for_each(|conn| queue.handle_request(conn, at(arrival)));
        assert_eq!(queue.poll_timeout(), Some(at(end)));
        queue.handle_timeout(at(end - 1));
        assert_eq!(drain(&mut queue), []);
        queue.handle_timeout(at(end));
        assert_eq!(drain(&mut queue), [QueueEffect::Busy(B), QueueEffect::Busy(C)]);
        assert_eq!((queue.poll_timeout(), queue.holder()), (None, Some(A)));
    }
}

#[test]
fn the_default_busy_timeout_does_not_apply_behind_a_long_statement() {
    let mut queue = running(1000, false);
    queue.handle_request(B, at(0));
    queue.handle_timeout(at(60_000));
    assert_eq!((drain(&mut queue), queue.poll_timeout()), (vec![], None));
}

#[test]
fn a_queue_of_short_statements_gets_no_refusals_however_long_it_takes() {
    for wait in [0, 1, 1000] {
        let mut queue = running(wait, true);
        let mut now = at(0);
        (2..50).for_each(|id| queue.handle_request(ConnectionId(id), now));
        for id in 2..50 {
            now = now.after(limits::LONG_STATEMENT - MS);
            queue.handle_timeout(now);
            queue.handle_done(ConnectionId(id - 1), false, now);
            assert_eq!(drain(&mut queue), [QueueEffect::Grant(ConnectionId(id))]);
            queue.handle_started(ConnectionId(id), now);
        }
    }
}

#[test]
fn a_statement_without_a_grant_is_timed_from_when_it_is_first_found_with_the_write_lock() {
    let mut queue = running(100, true);
    queue.handle_refused(A, Some((C, false)), at(10));
    queue.handle_refused(B, Some((C, false)), at(400));
    queue.handle_timeout(at(10).after(limits::LONG_STATEMENT));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(A), QueueEffect::Busy(B)]);
}

#[test]
fn a_program_keeps_its_place_over_the_sleeps_of_its_busy_handler_and_a_slow_round_trip() {
    let mut queue = queue(u64::MAX / 4);
    let ms = Duration::from_millis;
    queue.handle_request(A, Time(0));
    queue.handle_request_within(B, Some(ms(50)), Time(0));
    queue.handle_request(C, Time(1));
    let refused = Time(0).after(ms(50));
    queue.handle_timeout(refused);
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A), QueueEffect::Busy(B)]);
    let back = refused.after(2 * ms(100) + ms(300));
    queue.handle_request_within(B, Some(ms(50)), back);
    queue.handle_done(A, false, back);
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn without_a_busy_timeout_a_granted_writer_that_meets_a_transaction_is_turned_away_at_once() {
    let mut queue = queue(0);
    queue.handle_request(A, Time(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue.handle_refused(A, Some((C, true)), Time(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Busy(A)]);
}

#[test]
fn who_gave_up_keeps_its_place_though_it_reads_before_it_tries_again() {
    let mut queue = queue(u64::MAX / 4);
    let short = Some(Duration::from_nanos(50));
    queue.handle_request(A, Time(0));
    queue.handle_request_within(B, short, Time(1));
    queue.handle_request(C, Time(2));
    queue.handle_timeout(Time(51));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A), QueueEffect::Busy(B)]);
    queue.handle_done(B, false, Time(55));
    queue.handle_request_within(B, short, Time(60));
    queue.handle_done(A, false, Time(70));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(B)]);
}

#[test]
fn a_queue_that_all_have_left_frees_its_memory() {
    let mut queue = queue(100);
    queue.handle_request(A, Time(0));
    assert_eq!(drain(&mut queue), [QueueEffect::Grant(A)]);
    queue.handle_gone(A);
    queue.shrink();
    assert_eq!(queue.effects.capacity(), 0);
}
