//! `cancel`, for a connection in each state.

use std::time::{Duration, Instant};

use dqlite_wire::{Access, Connection, Error};

use super::top::{ENDLESS, in_background};
use super::{Scene, quiet, text};
use crate::support::{Node, PATIENCE, wait_for};

const BOTH: &str = "statement stopped; open transaction rolled back";

/// Cancels the connection in this state, and returns what the command says of it.
fn cancel(scene: &Scene, state: &str) -> String {
    let id = scene.connection(state)["id"].to_string();
    let said = quiet(&scene.command("cancel", &["--timeout", "60", &id]).output().unwrap());
    said.trim_end().strip_prefix(&format!("connection {id}: ")).unwrap().to_owned()
}

#[track_caller]
fn assert_cancelled<T>(result: Result<T, Error>) {
    let error = result.map(drop).unwrap_err();
    assert!(
        matches!(&error, Error::Refused { code: 9, text } if text.contains("cancelled by an administrator")),
        "{error}"
    );
}

/// The rest of the transaction fails, and the connection works afterwards.
#[track_caller]
fn assert_transaction_lost(mut client: Connection) {
    assert_cancelled(client.execute("INSERT INTO t VALUES('alone')"));
    assert_cancelled(client.execute("INSERT INTO t VALUES('alone')"));
    client.execute("COMMIT").unwrap_err();
    client.query("SELECT 1").unwrap();
}

fn count(scene: &Scene) -> usize {
    scene.csv("SELECT count(*) FROM t").lines().last().unwrap().parse().unwrap()
}

#[test]
fn a_waiting_writer_and_an_idle_holder_lose_their_transactions() {
    let scene = Scene::with_table(&[]);
    let holder = scene.client("BEGIN; INSERT INTO t VALUES(1)");
    let waiter = in_background(scene.client("BEGIN"), "INSERT INTO t VALUES(2)");
    assert_eq!(scene.connection("waiting")["sql"], "INSERT INTO t VALUES(?)");
    assert_eq!(cancel(&scene, "waiting"), BOTH);
    let (result, waiter) = waiter.join().unwrap();
    assert_cancelled(result);
    assert_transaction_lost(waiter);
    let next = in_background(scene.client(""), "INSERT INTO t VALUES(3)");
    scene.connection("waiting");
    assert_eq!(cancel(&scene, "idle"), "open transaction rolled back");
    next.join().unwrap().0.unwrap();
    assert_transaction_lost(holder);
    assert_eq!(count(&scene), 1);
}

#[test]
fn running_reads_and_writes_stop_even_if_they_occupy_all_of_sqlite() {
    for mode in ["auto", "lock"] {
        let scene = Scene::with_table(&[("LIBDQLITE_SQLITE_THREADS", mode), ("LIBDQLITE_SQL_WORKERS", "1")]);
        for sql in [ENDLESS, &format!("INSERT INTO t {ENDLESS}")] {
            let running = in_background(scene.client("BEGIN; INSERT INTO t VALUES(1)"), sql);
            assert_eq!(cancel(&scene, "running"), BOTH);
            let (result, client) = running.join().unwrap();
            assert_cancelled(result);
            assert_transaction_lost(client);
        }
        assert_eq!(count(&scene), 0);
    }
}

#[test]
fn a_script_that_was_to_leave_its_transaction_open_loses_it_and_a_complete_one_leaves_nothing_to_end() {
    let scene = Scene::with_table(&[]);
    let write = format!("INSERT INTO t {ENDLESS}");
    for (other, sql, state) in
        [("", ENDLESS, "running"), ("", &write, "running"), ("BEGIN IMMEDIATE", &write, "waiting")]
    {
        let _other = scene.client(other);
        // A script that is cancelled before its BEGIN has no transaction. Only a repetition can tell.
        let client = wait_for("a rollback", || {
            let script = in_background(scene.client(""), &format!("BEGIN; {sql}"));
            let said = cancel(&scene, state);
            let (result, client) = script.join().unwrap();
            assert_cancelled(result);
            if said == BOTH { Ok(client) } else { Err(said) }
        });
        assert_transaction_lost(client);

        let script = in_background(scene.client(""), &format!("BEGIN; {sql}; COMMIT"));
        assert_eq!(cancel(&scene, state), "statement stopped");
        let (result, mut client) = script.join().unwrap();
        assert_cancelled(result);
        client.query("SELECT 1").unwrap();
    }
    assert_eq!(count(&scene), 0);
}

#[test]
fn the_committed_part_of_a_script_stays_and_is_reported() {
    let scene = Scene::with_table(&[]);
    let script = format!("COMMIT; {ENDLESS}; INSERT INTO t VALUES(2)");
    let running = in_background(scene.client("BEGIN; INSERT INTO t VALUES(1)"), &script);
    wait_for("the commit", || (count(&scene) == 1).then_some(()).ok_or_else(String::new));
    assert_eq!(scene.connection("running")["holds_lock"], true, "writers wait for the whole script");
    assert_eq!(cancel(&scene, "running"), "too late for a commit, which was not undone; statement stopped");
    let (result, mut client) = running.join().unwrap();
    assert_cancelled(result);
    client.query("SELECT 1").unwrap();
    assert_eq!(count(&scene), 1);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn unread_rows_and_a_wait_for_commits_end_with_the_error() {
    let scene = Scene::with_table(&[]);
    let mut client = scene.client("");
    let mut rows = client.query(&ENDLESS.replace("count(*)", "zeroblob(100000)")).unwrap();
    assert_eq!(cancel(&scene, "sending"), "statement stopped");
    assert_cancelled(
        std::iter::repeat_with(|| rows.next_row()).find(|row| !matches!(row, Ok(Some(_)))).unwrap(),
    );
    let position = scene.csv("PRAGMA dqlite_wait='0 0'");
    let sql = format!("PRAGMA dqlite_wait='{} 60000'", position.lines().last().unwrap());
    let mut watcher = scene.client("");
    let watching = std::thread::spawn(move || watcher.query(&sql).map(drop));
    assert!(cancel(&scene, "watching").starts_with("statement stopped"));
    assert_cancelled(watching.join().unwrap());
}

#[test]
fn a_program_that_writes_pages_loses_the_lock_and_cannot_commit() {
    let scene = Scene::with_table(&[("DQLITE_NODE_PAGES", "write")]);
    let mut program = scene.client("");
    let begin = |it: &mut Connection| {
        it.begin_pages(Access::Write { provisional: false }, None, Duration::ZERO, 0, true)
    };
    begin(&mut program).unwrap();
    let pages = program.read_pages(&[1]).unwrap();
    assert_eq!(scene.connection("idle")["lock_sql"], "(dqlite-run: begin write)");
    assert_eq!(cancel(&scene, "idle"), "open transaction rolled back");
    scene.client("INSERT INTO t VALUES(1)");
    assert_cancelled(program.commit_pages([1; 16], 2, pages.images().collect::<Vec<_>>().into_iter()));
    begin(&mut program).unwrap();
}

#[test]
fn in_a_race_with_commit_both_sides_learn_what_the_database_has() {
    let scene = Scene::with_table(&[]);
    let mut admin = scene.client("");
    let mut client = scene.client("");
    let mut committed = 0;
    assert!(admin.offers_activity().unwrap());
    for round in 0..100 {
        client.execute("BEGIN; INSERT INTO t VALUES(1)").unwrap();
        let id = admin.activity(0).unwrap().connections[0].id;
        let commit = in_background(client, "COMMIT");
        (0..round % 4).for_each(|_| drop(admin.leader()));
        let outcome = admin.cancel(id, Instant::now() + PATIENCE).unwrap().unwrap();
        let result;
        (result, client) = commit.join().unwrap();
        assert_eq!(result.is_err(), outcome.rolled_back, "{result:?}, {outcome:?}");
        committed += usize::from(result.is_ok());
        client.query("SELECT 1").unwrap();
    }
    assert_eq!(count(&scene), committed);
}

#[test]
fn an_id_from_before_a_restart_finds_no_connection() {
    let mut scene = Scene::with_table(&[]);
    let _holder = scene.client("BEGIN");
    let id = scene.connection("idle")["id"].to_string();
    scene.node.signal("KILL");
    scene.node.wait();
    scene.node = Node::start(&scene.node.directory, &[]);
    let _others: Vec<_> = (0..20).map(|_| scene.client("BEGIN")).collect();
    let refused = scene.command("cancel", &[&id]).output().unwrap();
    assert!(
        !refused.status.success() && text(&refused.stderr).contains("no connection has the ID"),
        "{refused:?}"
    );
    assert_eq!(scene.top()["connections"].as_array().unwrap().len(), 20);
}
