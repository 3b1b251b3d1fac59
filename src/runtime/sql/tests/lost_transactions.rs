//! Transactions that end without their client, and what it sends after that.

use super::*;

/// Rolls back the client's transaction for others. Returns whether it had one.
fn roll_back(conn: &mut SqlConn, failed: bool) -> bool {
    roll_back_for(conn, failed, failed)
}

fn roll_back_for(conn: &mut SqlConn, reported: bool, failed: bool) -> bool {
    let lost = LostTransaction { failure: failure::LOCKED, reported };
    done(conn.start(SqlRequest::Rollback { lost, failed, cancels: false })).lost_transaction
}

#[test]
fn after_a_rollback_for_others_statements_are_refused_up_to_the_end_of_the_transaction_however_it_began() {
    let refusal = (5, "database is locked; the transaction was rolled back".to_owned());
    for (begins, ends, within) in [
        ("BEGIN", "ROLLBACK", "RELEASE s"),
        ("/* a client's */ BEGIN IMMEDIATE", "-- it\n COMMIT", "SAVEPOINT s"),
        ("SAVEPOINT s", "RELEASE \"S\"", "RELEASE other"),
        ("; SAVEPOINT [s]", "END", "SAVEPOINT other"),
    ] {
        let (database, mut conn) = with_table();
        for reported in [false, true] {
            exec(&mut conn, begins);
            exec(&mut conn, "INSERT INTO t VALUES(1, 1); SAVEPOINT other");
            assert!(roll_back(&mut conn, reported));
            assert!(prepare(&mut conn, 0, "SELECT 1").lost_transaction, "it is not refused");
            for sql in ["INSERT INTO t VALUES(2, 2)", "SELECT 1", within, "ROLLBACK TO s"] {
                assert_eq!(refused(&mut conn, sql), refusal, "{begins}: {sql}");
            }
            let outcome = run(&mut conn, ends);
            assert!(!outcome.lost_transaction);
            assert_eq!(failure_of(outcome).code, 1, "{begins}: {ends}");
        }
        // The end of the transaction reports the rollback, too, if no earlier request did.
        for (reported, ended) in [(false, true), (true, false)] {
            exec(&mut conn, begins);
            exec(&mut conn, "SELECT 1 WHERE 0");
            assert!(roll_back(&mut conn, reported));
            if ended {
                assert_eq!(refused(&mut conn, ends), refusal, "{begins}: {ends}");
            }
        }
        exec(&mut conn, begins);
        exec(&mut conn, "INSERT INTO t VALUES(3, 3)");
        exec(&mut conn, "COMMIT");
        assert!(!roll_back(&mut conn, true));
        database.commit_to(database.head_seq());
        assert_eq!(query(&mut conn, "SELECT a FROM t"), [integer(3)], "{begins}");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn after_an_interrupted_write_has_ended_the_transaction_statements_are_refused_until_the_client_ends_it() {
    let endless =
        "INSERT INTO t(b) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n";
    let refusal = (9, "interrupted; the transaction was rolled back".to_owned());
    for (begins, write) in [("BEGIN", endless.to_owned()), ("SAVEPOINT s", format!("{endless} RETURNING a"))]
    {
        let (database, mut conn) = with_table();
        exec(&mut conn, begins);
        let interrupter = conn.interrupter();
        let outcome = std::thread::scope(|scope| {
            scope.spawn(|| {
                while database.lock_holder().is_none() {
                    std::hint::spin_loop();
                }
                interrupter.interrupt();
            });
            run(&mut conn, &write)
        });
        assert!(outcome.lost_transaction && !outcome.holds_lock, "{outcome:?}");
        assert_eq!(told(failure_of(outcome)), refusal);
        let _next = conn.interrupter();
        assert_eq!(refused(&mut conn, "INSERT INTO t VALUES(1, 1)"), refusal);
        assert_eq!(refused(&mut conn, "COMMIT").0, 1);
        exec(&mut conn, "INSERT INTO t VALUES(2, 2)");
        database.commit_to(database.head_seq());
        assert_eq!(query(&mut conn, "SELECT a FROM t"), [integer(2)]);
    }
}

#[test]
fn a_full_disk_in_a_transaction_ends_it_and_in_its_commit_too() {
    let (database, mut conn) = with_table();
    let full = "database or disk is full";
    exec(&mut conn, "BEGIN");
    database.set_writable(Err(CommitDenied::Full));
    let refusal = (13, format!("{full}; the transaction was rolled back"));
    assert_eq!(refused(&mut conn, "INSERT INTO t VALUES(1, 1)"), refusal);
    database.set_writable(Ok(()));
    assert_eq!(refused(&mut conn, "INSERT INTO t VALUES(1, 1)"), refusal);
    exec(&mut conn, "BEGIN; INSERT INTO t VALUES(2, 2)");
    database.set_writable(Err(CommitDenied::Full));
    assert_eq!(refused(&mut conn, "COMMIT"), (13, full.to_owned()));
    database.set_writable(Ok(()));
    exec(&mut conn, "INSERT INTO t VALUES(3, 3)");
    // Outside of a transaction there is none to lose.
    database.set_writable(Err(CommitDenied::Full));
    for sql in ["INSERT INTO t VALUES(4, 4)", "INSERT INTO t VALUES(4, 4) RETURNING a"] {
        assert_eq!(refused(&mut conn, sql), (13, full.to_owned()));
    }
    database.commit_to(database.head_seq());
    assert_eq!(query(&mut conn, "SELECT a FROM t"), [integer(3)]);
}

#[test]
fn after_the_request_that_began_a_transaction_has_failed_and_ended_it_statements_run() {
    let (database, mut conn) = with_table();
    let full = (13, "database or disk is full".to_owned());
    for (number, text) in [
        "BEGIN; INSERT INTO t VALUES(9, 9); COMMIT",
        "BEGIN IMMEDIATE; INSERT INTO t VALUES(9, 9)",
        "SAVEPOINT s; INSERT INTO t VALUES(9, 9)",
        "BEGIN; COMMIT; BEGIN; INSERT INTO t VALUES(9, 9)",
    ]
    .into_iter()
    .enumerate()
    {
        database.set_writable(Err(CommitDenied::Full));
        assert_eq!(refused(&mut conn, text), full, "{text}");
        database.set_writable(Ok(()));
        exec(&mut conn, &format!("INSERT INTO t VALUES({number}, 0)"));
    }
    // The node fails a request later if the version that it saw is lost.
    exec(&mut conn, "BEGIN IMMEDIATE");
    assert!(!roll_back(&mut conn, true));
    exec(&mut conn, "INSERT INTO t VALUES(4, 0)");
    // But if the transaction idled, BEGIN had succeeded.
    exec(&mut conn, "BEGIN IMMEDIATE");
    assert!(roll_back(&mut conn, false));
    assert_eq!(refused(&mut conn, "INSERT INTO t VALUES(9, 9)").0, 5);
    run(&mut conn, "ROLLBACK");
    // And if the request that failed was the next one, which still waited to start.
    exec(&mut conn, "BEGIN; SELECT a FROM t WHERE 0");
    assert!(roll_back_for(&mut conn, true, false));
    assert_eq!(refused(&mut conn, "INSERT INTO t VALUES(9, 9)").0, 5);
    run(&mut conn, "ROLLBACK");
    database.commit_to(database.head_seq());
    assert_eq!(count(&mut conn), 5);
}
