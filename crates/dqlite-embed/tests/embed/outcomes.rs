//! What a program learns of a commit that fails.

use dqlite_embed::{Node, Outcome};
use tempfile::tempdir;

use crate::support::{insert, logged, open, outcome, record_log, rows, start};

#[test]
fn a_transaction_on_two_databases_is_retried_only_if_neither_has_committed() {
    for (written, expected, kept) in
        [(&["main", "other"][..], Outcome::MayHaveCommitted, &[1, 2][..]), (&["other"], Outcome::Retry, &[1])]
    {
        let places = [(); 2].map(|()| tempdir().unwrap());
        let [first, second] = places.each_ref().map(|place| start(Node::builder(place.path())));
        let db = open(&first);
        insert(&open(&second), 1);
        db.execute("ATTACH ? AS other", [second.database("app").unwrap().to_str()]).unwrap();
        insert(&db, 1);
        db.execute_batch("BEGIN").unwrap();
        for name in written {
            db.execute_batch(&format!("INSERT INTO {name}.t VALUES (2)")).unwrap();
        }
        drop(second);
        let second = start(Node::builder(places[1].path()));
        insert(&open(&second), 3);

        assert_eq!(outcome(&db.execute_batch("COMMIT").unwrap_err()), expected);
        let code: String = db.query_row("PRAGMA dqlite_last_code", [], |row| row.get(0)).unwrap();
        assert_eq!(Outcome::of(code.parse().unwrap()), expected);
        assert_eq!([&db, &open(&second)].map(rows), [kept, &[1, 3]]);
    }
}

#[test]
fn a_failed_commit_that_the_binding_discards_is_logged_and_fails_the_next_statement() {
    record_log();
    let place = tempdir().unwrap();
    let node = start(Node::builder(place.path()));
    let db = rusqlite::Connection::open(node.database("returning").unwrap()).unwrap();
    insert(&db, 1);
    let mut statement = db.prepare("INSERT INTO t VALUES (2) RETURNING n").unwrap();
    let mut returned = statement.query([]).unwrap();
    assert!(returned.next().unwrap().is_some());
    drop(node);
    drop(returned);
    assert_ne!(logged(&["WARN", "\"returning\": a commit has failed"]), [""; 0]);

    let _node = start(Node::builder(place.path()));
    assert_eq!(outcome(&db.execute_batch("DELETE FROM t").unwrap_err()), Outcome::Failed);
    assert_eq!(rows(&db), [1]);
}
