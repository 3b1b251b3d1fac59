//! Transactions that would make a malformed log entry.

use super::{A, B, C, Database, World};

#[test]
fn a_malformed_transaction_fails_alone_and_never_enters_the_log() {
    let mut world = World::new();
    for conn in [A, B, C] {
        world.open(conn);
    }
    world.exec(A, "UPDATE t SET a = 1");
    world.run_write(false);

    world.exec(B, "UPDATE t SET a = 2");
    Database::spoil_next_transaction();
    world.run_write(false);
    assert!(world.answers(B)[0].starts_with("failure 2 internal error: the transaction was malformed"));
    world.roll_back(B);

    world.exec(C, "UPDATE t SET a = 3");
    world.run_write(false);
    world.sync();
    assert_eq!([world.answers(A), world.answers(C)], [["result 1"]; 2]);
    assert_eq!(world.commands(), 2);
}
