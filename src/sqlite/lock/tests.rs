//! The order in which threads get the lock.
#![expect(clippy::disallowed_methods, reason = "the tests have threads of their own")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{AHEAD_MAX, FairLock, SHORT_YIELDS, TURN_YIELDS};

/// Waits, without a clock, until so many threads are queued.
fn until_waiting(lock: &FairLock, count: usize) {
    while lock.waiting() != count {
        thread::yield_now();
    }
}

#[test]
fn other_threads_have_the_lock_while_its_holder_waits_for_something_else() {
    let lock = FairLock::new();
    assert!(!lock.while_waiting(|| lock.is_held_here()), "without a hold nothing is released");
    let outer = lock.enter();
    let inner = lock.enter();
    lock.while_waiting(|| {
        assert!(!lock.is_held_here());
        thread::scope(|scope| scope.spawn(|| drop(lock.enter())).join().unwrap());
    });
    let panicked = catch_unwind(AssertUnwindSafe(|| lock.while_waiting(|| panic!("planned"))));
    assert!(panicked.is_err() && lock.is_held_here());
    drop(inner);
    assert!(lock.is_held_here());
    drop(outer);
    assert!(!lock.is_held_here());
}

#[test]
fn waiters_are_served_in_the_order_in_which_they_came() {
    let lock = FairLock::new();
    let order = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let held = lock.enter();
        for number in 0..6 {
            let lock = &lock;
            let order = &order;
            scope.spawn(move || {
                let _held = lock.enter();
                order.lock().unwrap().push(number);
            });
            until_waiting(lock, number + 1);
        }
        drop(held);
    });
    assert_eq!(order.into_inner().unwrap(), [0, 1, 2, 3, 4, 5]);
    assert!(!lock.is_held_here());
}

#[test]
fn the_thread_that_lets_go_stands_behind_those_who_wait() {
    let lock = FairLock::new();
    let order = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let held = lock.enter();
        scope.spawn(|| {
            let _held = lock.enter();
            order.lock().unwrap().push("waiter");
        });
        until_waiting(&lock, 1);
        drop(held);
        let _again = lock.enter();
        order.lock().unwrap().push("first again");
    });
    assert_eq!(order.into_inner().unwrap(), ["waiter", "first again"]);
}

#[test]
fn a_yield_lets_every_waiter_go_first_and_gives_back_all_holds() {
    let lock = FairLock::new();
    let order = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let outer = lock.enter();
        let inner = lock.enter();
        for number in 0..3 {
            let lock = &lock;
            let order = &order;
            scope.spawn(move || {
                let _held = lock.enter();
                order.lock().unwrap().push(number);
            });
            until_waiting(lock, number + 1);
        }
        lock.yield_now();
        order.lock().unwrap().push(9);
        assert!(lock.is_held_here());
        drop(inner);
        assert!(lock.is_held_here(), "one hold is left after a yield inside two");
        drop(outer);
        assert!(!lock.is_held_here());
    });
    assert_eq!(order.into_inner().unwrap(), [0, 1, 2, 9]);
}

/// The holder's statement has become a long one.
fn grow_long(lock: &FairLock) {
    lock.yields.store(SHORT_YIELDS, Ordering::Relaxed);
}

#[test]
fn a_long_statement_goes_on_after_those_that_came_while_it_waited() {
    let lock = FairLock::new();
    let order = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let held = lock.enter();
        grow_long(&lock);
        scope.spawn(|| {
            let _held = lock.enter();
            scope.spawn(|| {
                let _held = lock.enter();
                order.lock().unwrap().push("came later");
            });
            until_waiting(&lock, 2);
        });
        until_waiting(&lock, 1);
        lock.yield_now();
        order.lock().unwrap().push("long");
        drop(held);
    });
    assert_eq!(order.into_inner().unwrap(), ["came later", "long"]);
}

#[test]
fn a_long_statement_goes_on_after_so_many_short_ones_whoever_waits() {
    let lock = FairLock::new();
    let served = Mutex::new(0);
    thread::scope(|scope| {
        let held = lock.enter();
        grow_long(&lock);
        for number in 0..AHEAD_MAX + 3 {
            scope.spawn(|| {
                let _held = lock.enter();
                *served.lock().unwrap() += 1;
            });
            until_waiting(&lock, number + 1);
        }
        lock.yield_now();
        assert_eq!(*served.lock().unwrap(), AHEAD_MAX);
        drop(held);
    });
}

#[test]
fn long_statements_change_places_once_in_a_turn() {
    let lock = FairLock::new();
    let other_ran = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let _held = lock.enter();
            grow_long(&lock);
            until_waiting(&lock, 1);
            lock.yield_now();
            other_ran.store(true, Ordering::Relaxed);
        });
        while lock.state().owner.is_none() {
            thread::yield_now();
        }
        let _held = lock.enter();
        // The other thread releases the lock before it is queued.
        until_waiting(&lock, 1);
        grow_long(&lock);
        let yields = (1..).find(|_| {
            lock.yield_now();
            other_ran.load(Ordering::Relaxed)
        });
        assert_eq!(yields, Some(TURN_YIELDS - SHORT_YIELDS));
    });
}

#[test]
fn a_yield_of_a_thread_without_the_lock_changes_nothing() {
    let lock = FairLock::new();
    lock.yield_now();
    thread::scope(|scope| {
        let held = lock.enter();
        scope.spawn(|| drop(lock.enter()));
        until_waiting(&lock, 1);
        // A third thread, such as one of SQLite's own sorters, may call in.
        scope.spawn(|| lock.yield_now()).join().unwrap();
        assert_eq!(lock.waiting(), 1);
        assert!(lock.is_held_here());
        drop(held);
    });
}

#[test]
fn trying_succeeds_only_when_nobody_else_holds_or_waits() {
    let lock = FairLock::new();
    let held = lock.try_enter().expect("free");
    assert!(lock.try_enter().is_some(), "one's own lock can be taken again");
    thread::scope(|scope| {
        scope.spawn(|| assert!(lock.try_enter().is_none()));
    });
    drop(held);
    thread::scope(|scope| {
        scope.spawn(|| assert!(lock.try_enter().is_some()));
    });
}

#[test]
fn a_panic_lets_go() {
    let lock = FairLock::new();
    let panicked = thread::scope(|scope| {
        scope
            .spawn(|| {
                let _held = lock.enter();
                std::panic::resume_unwind(Box::new("planned"));
            })
            .join()
    });
    assert!(panicked.is_err());
    assert!(lock.try_enter().is_some());
}

#[test]
fn no_two_threads_are_inside_at_once_whatever_they_do() {
    let lock = FairLock::new();
    let inside = Mutex::new(());
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for turn in 0..500 {
                    let _held = lock.enter();
                    let alone = inside.try_lock().expect("nobody else is inside");
                    thread::yield_now();
                    drop(alone);
                    if turn % 3 == 0 {
                        lock.yield_now();
                        let _alone = inside.try_lock().expect("nobody else is inside after a yield");
                        thread::yield_now();
                    }
                }
            });
        }
    });
}
