#![expect(clippy::disallowed_methods, reason = "the tests have threads of their own")]

use std::sync::Mutex;
use std::thread;

use super::{ParkedLoop, Tried};

type Numbers = ParkedLoop<i32, &'static str>;

/// Waits, without a clock, until this many threads are idle.
fn until_standing_by(parked: &Numbers, count: usize) {
    while parked.lock().idle_threads != count {
        thread::yield_now();
    }
}

#[test]
fn what_lies_in_the_slot_can_be_stepped_and_what_is_taken_cannot() {
    let parked = Numbers::default();
    assert_eq!(parked.try_step(1, |sum, add| *sum += add), Tried::Missed(1), "nothing lies here yet");
    parked.park(Box::new(10));
    assert_eq!(parked.try_step(2, |sum, add| *sum += add), Tried::Stepped);
    assert_eq!(parked.take(), Some(Box::new(12)));
    assert_eq!(parked.try_step(3, |sum, add| *sum += add), Tried::Missed(3));
}

#[test]
fn a_step_misses_while_another_thread_makes_one() {
    let parked = Numbers::default();
    parked.park(Box::new(0));
    let missed = Mutex::new(None);
    let outer = parked.try_step(1, |sum, add| {
        thread::scope(|scope| {
            scope.spawn(|| *missed.lock().unwrap() = Some(parked.try_step(2, |sum, add| *sum += add)));
        });
        *sum += add;
    });
    assert_eq!((outer, missed.into_inner().unwrap()), (Tried::Stepped, Some(Tried::Missed(2))));
    assert_eq!(parked.take(), Some(Box::new(1)));
}

#[test]
fn a_panic_in_a_step_closes_the_slot_for_everybody() {
    let parked = Numbers::default();
    parked.park(Box::new(0));
    let tried = parked.try_step((), |_, ()| std::panic::resume_unwind(Box::new("planned")));
    assert_eq!(tried, Tried::Failed);
    assert_eq!(parked.take(), None);
    parked.close(false);
    assert_eq!(parked.wait_closed(), (true, 0), "the first end counts");
    parked.park(Box::new(1));
    assert_eq!(parked.take(), None, "nothing comes back into a closed slot");
}

/// Results of a blocking call: whether it ran, and whether the loop was still parked after it.
fn block(parked: &Numbers, work: impl FnOnce(u64)) -> (Option<i32>, bool, bool) {
    let mut ran = false;
    let mut kept = false;
    let back = parked.block_in_place(
        Box::new(1),
        Box::new("poller"),
        work,
        |sum, _| *sum += 10,
        |work, ticket| work(ticket),
        |sum, ()| (ran, kept) = (true, sum.map(|sum| *sum += 100).is_some()),
    );
    (back.map(|(sum, _)| *sum), ran, kept)
}

#[test]
fn blocking_work_is_refused_or_done_and_then_its_thread_has_the_loop_or_another_one() {
    let parked = Numbers::default();
    assert_eq!(block(&parked, |_| panic!("no thread could take over")), (Some(11), false, false));
    thread::scope(|scope| {
        let idle = scope.spawn(|| parked.wait_for_takeover());
        until_standing_by(&parked, 1);
        parked.lock().watched = true; // No thread looks for overdue calls.
        assert_eq!(block(&parked, |_| {}), (Some(101), true, true));
        let released = |ticket| {
            assert!(parked.release_early(ticket));
            until_standing_by(&parked, 0);
        };
        assert_eq!(block(&parked, released), (None, true, false));
        assert_eq!(idle.join().unwrap(), Some((Box::new(1), Box::new("poller"))));
    });
}

#[test]
fn a_duty_that_was_left_can_be_stepped_and_comes_back() {
    let parked = Numbers::default();
    thread::scope(|scope| {
        scope.spawn(|| parked.wait_for_takeover());
        until_standing_by(&parked, 1);
        parked.lock().watched = true; // No thread looks for overdue calls: other tests cover that.
        let ticket = parked.enter_blocking(Box::new(1), Box::new("duty")).unwrap();
        assert_eq!(parked.try_step(2, |sum, add| *sum += add), Tried::Stepped);
        assert_eq!(parked.exit_blocking(ticket), Some((Box::new(3), Box::new("duty"))));
        assert!(parked.release_early(ticket), "too late, but no harm");
        parked.close(false);
    });
}

#[test]
fn a_duty_given_up_is_taken_over_exactly_once() {
    let parked = Numbers::default();
    thread::scope(|scope| {
        let standbys =
            [scope.spawn(|| parked.wait_for_takeover()), scope.spawn(|| parked.wait_for_takeover())];
        until_standing_by(&parked, 2);
        parked.lock().watched = true;
        let ticket = parked.enter_blocking(Box::new(1), Box::new("duty")).unwrap();
        assert!(parked.release_early(ticket));
        until_standing_by(&parked, 1);
        assert_eq!(parked.lock().blocked, 1);
        assert!(!parked.has_fewer_blocked(1));
        assert_eq!(parked.exit_blocking(ticket), None);
        assert_eq!(parked.lock().blocked, 0);
        parked.close(false);
        let taken: Vec<_> = standbys.into_iter().filter_map(|thread| thread.join().unwrap()).collect();
        assert_eq!(taken, [(Box::new(1), Box::new("duty"))]);
    });
}

#[test]
fn a_duty_that_is_not_given_up_is_taken_over_all_the_same() {
    let parked = Numbers::default();
    thread::scope(|scope| {
        let standby = scope.spawn(|| parked.wait_for_takeover());
        until_standing_by(&parked, 1);
        let ticket = parked.enter_blocking(Box::new(1), Box::new("duty")).unwrap();
        assert_eq!(standby.join().unwrap(), Some((Box::new(1), Box::new("duty"))));
        assert_eq!(parked.exit_blocking(ticket), None);
        assert!(!parked.lock().watched, "the next duty that is left calls somebody");
    });
}

#[test]
fn no_more_threads_stand_by_than_needed() {
    let parked = Numbers::default();
    thread::scope(|scope| {
        scope.spawn(|| parked.wait_for_takeover());
        scope.spawn(|| parked.wait_for_takeover());
        until_standing_by(&parked, 2);
        assert_eq!(parked.wait_for_takeover(), None);
        parked.close(false);
    });
}

#[test]
fn the_end_waits_for_the_crew_but_not_for_who_is_away() {
    let parked = Numbers::default();
    let stuck = parked.join();
    let home = parked.join();
    thread::scope(|scope| {
        scope.spawn(|| parked.wait_for_takeover());
        until_standing_by(&parked, 1);
        let ticket = parked.enter_blocking(Box::new(1), Box::new("duty")).unwrap();
        parked.close(false);
        let waits = scope.spawn(|| parked.wait_closed());
        assert_eq!(parked.lock().threads, 2);
        drop(home);
        assert_eq!(waits.join().unwrap(), (false, 1));
        assert_eq!(parked.exit_blocking(ticket), None);
    });
    drop(stuck);
    assert_eq!(parked.wait_closed(), (false, 0));
}
