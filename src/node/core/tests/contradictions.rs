//! Internal errors: the node becomes unavailable, gives the reason, and has its last events at hand.

use super::*;
use crate::base::{BrokenInvariant, VersionSeq};
use crate::consensus::SeededBug;

/// A node that has committed a row, and then met `contradiction`. Returns why it is unavailable, and its
/// earlier events.
fn after(contradiction: impl FnOnce(&mut World)) -> (String, String) {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    assert_eq!(world.answers(A), ["result 1"]);
    assert_eq!(world.core.unavailable(), None);
    contradiction(&mut world);
    world.pass(Duration::from_secs(1));
    world.exec(B, "SELECT 1");
    assert_eq!(world.answers(B), ["failure 10250 not leader"]);
    let text = world.core.unavailable().expect("a reason").to_owned();
    (text, world.core.recorder().to_string())
}

/// Checks that the text has these events in this order, perhaps with others between them.
fn assert_told(told: &str, events: &[&str]) {
    let mut lines = told.lines();
    for event in events {
        assert!(lines.any(|line| line.contains(event)), "{event} in its place expected, found {told}");
    }
}

#[test]
fn in_consensus() {
    let (text, told) = after(|world| world.core.consensus.fail("broken invariant (test): planned"));
    assert_eq!(text, "broken invariant (test): planned");
    let events =
        ["leads term", "proposed index", "persist ticket", "persisted ticket", "apply index", "unavailable"];
    assert_told(&told, &events);
}

#[test]
fn in_the_engine() {
    let (text, told) = after(|world| {
        let index = Index(world.core.replica.applied_index().0 + 1);
        let payload = Payload::from_bytes(&[9; 16]);
        let bad = Entry { index, term: Term(1), kind: EntryKind::Command, payload };
        world.core.apply(&[bad], world.now);
    });
    assert!(text.contains("log entry"), "{text}");
    assert_told(&told, &["proposed index", "apply index", "apply index", "unavailable term"]);
}

#[test]
fn in_the_page_store() {
    let (text, told) = after(|world| {
        let database = Arc::clone(&world.databases[&A]);
        let changed = std::panic::AssertUnwindSafe(|| database.commit_to(VersionSeq(999)));
        assert!(std::panic::catch_unwind(changed).is_err());
        world.core.handle_gone(A, world.now);
        world.collect();
        world.core.handle_sql_closed(A, world.now);
        world.collect();
    });
    assert!(text.contains("panicked"), "{text}");
    assert_told(&told, &["apply index", "gone client", "unavailable term"]);
}

#[test]
fn on_the_disk() {
    let (text, told) = after(|world| {
        world.exec(A, "UPDATE t SET a = 2");
        world.run_write(false);
        let ticket = world.disk.pop_front().expect("work for the disk");
        world.core.handle_persist_failed(
            ticket,
            None,
            "a thread panicked while it accessed the log",
            world.now,
        );
        world.collect();
    });
    assert_eq!(text, "the log could not be written: a thread panicked while it accessed the log");
    assert_told(
        &told,
        &["persisted ticket", "proposed index", "persist ticket", "not persisted ticket", "unavailable"],
    );
}

#[test]
fn a_proposal_out_of_version_order_is_not_stored_and_the_health_report_names_the_invariant() {
    BrokenInvariant::plan();
    SeededBug::seed(Some(SeededBug::RepeatedProposal));
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    world.sync();
    let text =
        "broken invariant (entries enter the log in version order): expected a version after 1, found 1";
    assert_eq!(world.core.unavailable(), Some(text));
    assert_eq!(world.commands(), 0);
    assert!(world.answers(A)[0].starts_with("failure"));
    let health = world.core.health(None, world.now);
    assert!(health.own.iter().any(|problem| problem.to_string().contains(text)), "{health:?}");
}

#[test]
fn a_reply_whose_version_is_not_committed_is_not_sent() {
    BrokenInvariant::plan();
    SeededBug::seed(Some(SeededBug::UnheldReply));
    let mut world = World::new();
    world.open(A);
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);
    let text = "broken invariant (a reply waits until its version is committed): \
                expected version 1 committed, found only version 0";
    assert_eq!(world.core.unavailable(), Some(text));
    world.sync();
    let [answer] = &world.answers(A)[..] else { panic!("one answer") };
    assert!(answer.starts_with("failure"), "{answer}");
}

#[test]
fn a_transaction_that_breaks_the_invariant_of_the_chain_is_not_applied_or_acknowledged() {
    BrokenInvariant::plan();
    for (in_size, flaw) in [(true, "a base of 1 pages, found 2"), (false, "a version after 1, found 1")] {
        let (text, _) = after(|world| {
            let database = Arc::clone(&world.databases[&A]);
            let before = (database.committed_seq(), world.core.replica.applied_index());
            world.exec(A, "UPDATE t SET a = 2");
            world.run_write(false);
            database.spoil_chain(in_size);
            world.sync();
            assert_eq!((database.committed_seq(), world.core.replica.applied_index()), before);
            assert!(world.answers(A)[0].starts_with("failure"));
        });
        let end = format!("broken invariant (each transaction builds on the one before it): expected {flaw}");
        assert!(text.ends_with(&end), "{text}");
    }
}

#[test]
fn an_invariant_that_is_broken_outside_the_core_acknowledges_no_waiting_write() {
    BrokenInvariant::plan();
    let (text, _) = after(|world| {
        world.exec(A, "UPDATE t SET a = 2");
        world.run_write(false);
        world.core.handle_broken_invariant(&BrokenInvariant::new("one is one", 1, 2), world.now);
        world.sync();
        assert!(world.answers(A)[0].starts_with("failure"));
    });
    assert_eq!(text, "broken invariant (one is one): expected 1, found 2");
}
