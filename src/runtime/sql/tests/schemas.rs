//! One schema cookie for two schemas: no connection goes on with the one that is gone.

use super::*;

fn commit(database: &Database, conn: &mut SqlConn, sql: &str) {
    exec(conn, sql);
    database.commit_to(database.head_seq());
}

#[test]
fn a_table_that_a_full_disk_has_lost_is_not_taken_for_its_successor() {
    let insert = "INSERT INTO lost VALUES(2)";
    for (begin, prepared) in [("", false), ("", true), ("BEGIN", false), ("BEGIN", true)] {
        let (database, mut conn) = with_table();
        exec(&mut conn, &format!("CREATE TABLE lost(x); {insert}; BEGIN IMMEDIATE"));
        done(start(&mut conn, Sql::Prepare { schema: Schema::V0, stmt: 7, sql: insert.into() }));
        exec(&mut conn, &format!("COMMIT; {begin}"));
        database.discard_speculative();
        commit(&database, &mut open(&database, 2), "CREATE TABLE other(y); INSERT INTO other VALUES(1)");
        let again = if prepared {
            Sql::Exec { stmt: 7, params: OwnedParams::new(&[]) }
        } else {
            exec_sql(insert, &[])
        };
        assert_eq!(told(failure_of(done(start(&mut conn, again)))).1, "no such table: lost");
        assert_eq!(query(&mut conn, "SELECT y FROM other"), [integer(1)]);
        commit(&database, &mut conn, "CREATE TABLE lost(x)");
        assert_eq!(query(&mut conn, "PRAGMA schema_version"), [integer(3)]);
    }
}

#[test]
fn a_reader_on_a_follower_sees_the_tables_of_a_database_that_was_deleted_and_made_again() {
    for reads_between in [false, true] {
        let follower = database();
        let replicate = |leader: &Arc<Database>, sql: &str| {
            exec(&mut open(leader, 1), sql);
            follower.apply_pages(leader.take_group(usize::MAX, usize::MAX).unwrap().pages).unwrap();
            leader.commit_to(leader.head_seq());
        };
        let old = database();
        let new = database();
        let mut reader = open(&follower, 2);
        replicate(&old, "CREATE TABLE t(a)");
        assert_eq!(count(&mut reader), 0);
        replicate(&old, "BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT");
        if reads_between {
            assert_eq!(query(&mut reader, "SELECT count(*) FROM sqlite_master"), [integer(0)]);
            replicate(&new, "CREATE TABLE first(x)");
        }
        replicate(&new, "CREATE TABLE other(y); INSERT INTO other VALUES(1)");
        assert_eq!(query(&mut reader, "SELECT y FROM other"), [integer(1)]);
    }
}

#[test]
fn a_table_that_was_rolled_back_after_a_failed_alteration_is_not_taken_for_its_successor() {
    let (database, mut conn) = with_table();
    exec(&mut conn, "BEGIN; CREATE TABLE lost(x)");
    refused(&mut conn, "ALTER TABLE t RENAME a TO b");
    exec(&mut conn, "DELETE FROM lost; ROLLBACK");
    commit(&database, &mut open(&database, 2), "CREATE TABLE other(y)");
    assert_eq!(refused(&mut conn, "BEGIN IMMEDIATE; INSERT INTO lost VALUES(1)").1, "no such table: lost");
}

#[test]
fn a_table_that_was_rolled_back_after_a_reload_of_the_schema_is_not_taken_for_its_successor() {
    let (database, mut conn) = with_table();
    exec(
        &mut conn,
        "BEGIN; CREATE TABLE lost(x); PRAGMA writable_schema = RESET; DELETE FROM lost; ROLLBACK",
    );
    commit(&database, &mut open(&database, 2), "CREATE TABLE other(y)");
    assert_eq!(refused(&mut conn, "INSERT INTO lost VALUES(1)").1, "no such table: lost");
}

#[test]
fn a_transaction_that_has_missed_a_table_does_not_move_past_its_creation() {
    let (database, mut conn) = with_table();
    let mut other = open(&database, 2);
    commit(&database, &mut other, "CREATE VIRTUAL TABLE r USING rtree(a, b, c)");
    // Connecting the virtual table pins a version.
    refused(&mut conn, "BEGIN; DELETE FROM r WHERE no_such_column");
    assert_eq!(refused(&mut conn, "DELETE FROM done").1, "no such table: done");
    commit(&database, &mut other, "CREATE TABLE done AS SELECT count(*) FROM t");
    assert_eq!(refused(&mut conn, "DELETE FROM t").0, 517);
}

#[test]
fn a_malformed_transaction_ends_its_text_and_leaves_nothing_on_its_connection() {
    for lost in ["INSERT INTO t VALUES(1, 1)", "BEGIN; CREATE TABLE lost(a); COMMIT"] {
        let (database, mut conn) = super::with_table();
        Database::spoil_next_transaction();
        assert_eq!(super::refused(&mut conn, &format!("{lost}; INSERT INTO t VALUES(2, 2)")).0, 2);
        assert_eq!(database.take_group(usize::MAX, usize::MAX), None);
        exec(&mut open(&database, 2), "CREATE TABLE other(a)");
        assert_eq!(super::refused(&mut conn, "INSERT INTO lost VALUES(1)").1, "no such table: lost");
        assert_eq!(exec(&mut conn, "INSERT INTO t VALUES(1, 1), (2, 2)").1, 2);
    }
}
