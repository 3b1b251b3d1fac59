use super::*;
use crate::codec::client::Param;

const QUERY: &str = "SELECT a FROM t WHERE id = ?";

#[derive(Clone, Copy)]
enum Does {
    Read,
    Write,
    IsRefused,
    GivesUpAndReads,
    LapsesAndIsRefused,
    Leaves,
}

fn statement(sql: &str, value: i64) -> Fingerprint {
    Fingerprint::of_text(sql.as_bytes()).with_params(&OwnedParams::new(&[Param::Integer(value)]))
}

/// Runs a transaction, and returns what was expected of it.
fn run(forecasts: &mut Forecasts, conn: u64, first: Fingerprint, does: Does) -> Forecast {
    run_at(forecasts, conn, first, does, 0)
}

fn at(ms: u64) -> Time {
    Time(0).after(Duration::from_millis(ms))
}

fn run_at(forecasts: &mut Forecasts, conn: u64, first: Fingerprint, does: Does, ms: u64) -> Forecast {
    let (conn, now) = (ConnectionId(conn), at(ms));
    let forecast = forecasts.handle_first_read(conn, first, now);
    assert_eq!(forecasts.expects_write(conn, now), forecast == Forecast::Writes);
    match does {
        Does::Read => {}
        Does::Write => forecasts.handle_write(conn),
        Does::IsRefused => forecasts.handle_refused(conn, now),
        Does::GivesUpAndReads => forecasts.handle_gave_up(conn),
        Does::LapsesAndIsRefused => {
            if forecast == Forecast::Writes {
                forecasts.handle_lapsed(conn, now);
            }
            forecasts.handle_refused(conn, now);
        }
        Does::Leaves => forecasts.handle_gone(conn, now),
    }
    forecasts.handle_end(conn, now);
    forecast
}

#[test]
fn literals_do_not_make_another_kind_but_names_do() {
    let kind = |sql: &str| Fingerprint::of_text(sql.as_bytes()).kind;
    let query = "SELECT a FROM t1 WHERE id = 17 AND b = 'x'";
    assert_eq!(kind(query), kind("SELECT a FROM t1 WHERE id = 4 AND b = 'it''s 5'"));
    assert_ne!(kind(query), kind("SELECT a FROM t2 WHERE id = 17 AND b = 'x'"));
}

#[test]
fn writers_that_were_never_refused_do_not_wait() {
    let mut forecasts = Forecasts::default();
    for value in 0..50 {
        assert_eq!(run(&mut forecasts, 1, statement(QUERY, value), Does::Write), Forecast::Unknown);
    }
}

#[test]
fn a_retry_is_recognised_once_on_the_same_connection_or_by_its_statement() {
    let mut forecasts = Forecasts::default();
    run(&mut forecasts, 1, statement(QUERY, 7), Does::IsRefused);
    assert_eq!(run(&mut forecasts, 2, statement(QUERY, 8), Does::Read), Forecast::Unknown);
    assert_eq!(run(&mut forecasts, 2, statement(QUERY, 7), Does::Write), Forecast::Writes);
    assert_eq!(run(&mut forecasts, 3, statement(QUERY, 7), Does::Read), Forecast::Unknown);
    assert_eq!(run(&mut forecasts, 1, statement("SELECT b FROM u", 0), Does::Read), Forecast::Writes);
    assert_eq!(run(&mut forecasts, 1, statement("SELECT b FROM u", 0), Does::Read), Forecast::Unknown);
}

#[test]
fn a_refused_kind_that_always_writes_is_expected_to_until_one_only_reads() {
    let mut forecasts = Forecasts::default();
    run(&mut forecasts, 1, statement(QUERY, 0), Does::IsRefused);
    let found: Vec<_> =
        (2..12).map(|conn| run(&mut forecasts, conn, statement(QUERY, 1), Does::Write)).collect();
    assert_eq!(found[..7], [Forecast::Unknown; 7]);
    assert_eq!(found[7..], [Forecast::Writes; 3]);
    assert_eq!(run(&mut forecasts, 20, statement(QUERY, 1), Does::Read), Forecast::Writes);
    assert_eq!(run(&mut forecasts, 20, statement(QUERY, 1), Does::Read), Forecast::Unknown);
}

#[test]
fn readers_and_writers_with_the_same_statement_are_told_apart_by_their_connections() {
    let (mut forecasts, same) = (Forecasts::default(), statement(QUERY, 0));
    for _ in 0..OWN_READERS {
        run(&mut forecasts, 2, same, Does::Read);
    }
    run(&mut forecasts, 1, same, Does::IsRefused);
    assert_eq!(run(&mut forecasts, 2, same, Does::Read), Forecast::OnlyReads, "not taken for the retry");
    run(&mut forecasts, 1, same, Does::Write);
    run(&mut forecasts, 1, same, Does::Write);
    for _ in 0..20 {
        assert_eq!(run(&mut forecasts, 1, same, Does::Write), Forecast::Writes);
    }
    assert_eq!(run(&mut forecasts, 2, same, Does::Read), Forecast::OnlyReads);
}

#[test]
fn a_kind_that_never_wrote_is_no_retry() {
    let (mut forecasts, list) = (Forecasts::default(), statement("SELECT * FROM u", 0));
    for conn in 1..=4 {
        assert_eq!(run(&mut forecasts, conn, list, Does::Read), Forecast::Unknown);
    }
    run(&mut forecasts, 1, statement(QUERY, 0), Does::IsRefused);
    assert_eq!(run(&mut forecasts, 1, list, Does::Read), Forecast::OnlyReads);
}

#[test]
fn clients_cannot_fill_the_memory() {
    let mut forecasts = Forecasts::default();
    for number in 0..5000 {
        let does = if number % 3 == 0 { Does::Read } else { Does::IsRefused };
        run(&mut forecasts, number, statement(&format!("SELECT a FROM t{number}"), 0), does);
        forecasts.handle_gone(ConnectionId(number), at(0));
    }
    assert!(forecasts.kinds.len() <= FORECAST_KINDS_MAX);
    assert_eq!((forecasts.refused.len(), forecasts.connections.len()), (FORECAST_RETRIES_MAX, 0));
}

#[test]
fn a_retry_that_does_not_come_soon_is_forgotten() {
    let mut forecasts = Forecasts::default();
    run(&mut forecasts, 1, statement(QUERY, 7), Does::IsRefused);
    assert_eq!(run_at(&mut forecasts, 1, statement(QUERY, 7), Does::Read, 2000), Forecast::Unknown);
}

/// Five readers a second beside 100 writers, all on the same connections.
#[test]
fn occasional_readers_are_held_up_ever_more_rarely() {
    for reader in [Does::Read, Does::Leaves] {
        let mut forecasts = Forecasts::default();
        run(&mut forecasts, 0, statement(QUERY, 0), Does::IsRefused);
        let mut held_up = 0;
        for step in 0..6000 {
            let does = if step % 20 == 19 { reader } else { Does::Write };
            let forecast = run_at(&mut forecasts, step % 3, statement(QUERY, 1), does, 10 * step);
            held_up += usize::from(step % 20 == 19 && forecast == Forecast::Writes);
        }
        assert!((1..=10).contains(&held_up), "{held_up} of 300");
    }
}

#[test]
fn guesses_that_hold_somebody_up_for_long_become_rare_also_for_retries() {
    for does in [Does::GivesUpAndReads, Does::LapsesAndIsRefused] {
        let (mut forecasts, same) = (Forecasts::default(), statement(QUERY, 0));
        let mut guesses = Vec::new();
        for ms in (0..30_000).step_by(250) {
            run_at(&mut forecasts, 1, same, Does::IsRefused, ms);
            let conn = ConnectionId(1);
            if forecasts.handle_first_read(conn, same, at(ms)) == Forecast::Writes {
                run_at(&mut forecasts, 1, same, does, ms);
                guesses.push(ms);
            }
        }
        assert_eq!(guesses, [0, 250, 1250, 5250, 21_250]);
    }
}

#[test]
fn a_reader_that_has_waited_for_long_spares_those_after_it_for_longer() {
    let (mut forecasts, first) = (Forecasts::default(), statement(QUERY, 1));
    run(&mut forecasts, 0, statement(QUERY, 0), Does::IsRefused);
    let after_writers = |forecasts: &mut Forecasts, ms| {
        for conn in 1..=8 {
            run_at(forecasts, conn, first, Does::Write, ms);
        }
        forecasts.handle_first_read(ConnectionId(100 + ms), first, at(ms))
    };
    assert_eq!(after_writers(&mut forecasts, 0), Forecast::Writes);
    forecasts.handle_gone(ConnectionId(100), at(500));
    assert_eq!(after_writers(&mut forecasts, 10_499), Forecast::Unknown);
    assert_eq!(after_writers(&mut forecasts, 10_500), Forecast::Writes);
}
