use super::*;
use crate::codec::client::{OwnedParams, Param};
use crate::engine::class::StatementClass;

const QUERY: &str = "SELECT a FROM t WHERE id = ?";

fn statement(sql: &str, value: i64) -> Fingerprint {
    StatementClass::of_text(sql.as_bytes())
        .fingerprint
        .with_params(&OwnedParams::new(&[Param::Integer(value)]))
}

/// Transactions one after another.
#[derive(Default)]
struct Load {
    forecasts: Forecasts,
    ms: u64,
    /// The newest version.
    head: u64,
    /// Transactions arrive while their predecessor is being replicated.
    overlaps: bool,
}

impl Load {
    fn now(&self) -> Time {
        Time(0).after(Duration::from_millis(self.ms))
    }

    /// Returns whether the transaction gets a reservation.
    fn begin(&mut self, conn: u64, first: Fingerprint) -> bool {
        let conn = ConnectionId(conn);
        let committed = self.head.saturating_sub(self.overlaps.into());
        self.forecasts.handle_first_read(conn, first, VersionSeq(committed), self.now())
            && self.forecasts.handle_turn(conn, self.now())
    }

    fn run(&mut self, conn: u64, first: Fingerprint, ending: Ending) -> bool {
        let reserved = self.begin(conn, first);
        self.forecasts.handle_end(ConnectionId(conn), ending, self.now());
        reserved
    }

    /// A transaction that reads `rows`, and commits a change 10 ms later.
    fn write(&mut self, conn: u64, first: Fingerprint, rows: u64) -> bool {
        let reserved = self.begin(conn, first);
        self.forecasts.handle_read(ConnectionId(conn), Observation { statement: first.exact(), rows });
        self.head += 1;
        self.ms += 10;
        self.forecasts.handle_end(ConnectionId(conn), Ending::Changed(VersionSeq(self.head)), self.now());
        reserved
    }
}

#[test]
fn writers_that_were_never_refused_do_not_wait() {
    let mut load = Load { overlaps: true, ..Load::default() };
    assert!((0..50).all(|rows| !load.write(1, statement(QUERY, 0), rows)));
}

#[test]
fn a_retry_is_recognised_by_its_statement_and_on_its_connection_by_the_shape() {
    for (conn, first, expected) in [
        (2, statement(QUERY, 7), true),
        (1, statement(QUERY, 8), true),
        (2, statement(QUERY, 8), false),
        (1, statement("SELECT b FROM u", 7), false),
    ] {
        let mut load = Load::default();
        load.run(1, statement(QUERY, 7), Ending::Refused);
        assert_eq!(load.write(conn, first, 0), expected, "{conn}, {first:?}");
    }
}

#[test]
fn reservations_go_on_only_while_they_prevent_conflicts() {
    for (overlaps, changes, expected) in [(true, true, 1000), (true, false, 2), (false, true, 2)] {
        let mut load = Load { overlaps, ..Load::default() };
        let same = statement(QUERY, 0);
        load.run(1, same, Ending::Refused);
        let reserved = (0..1000).filter(|at| load.write(at % 16, same, if changes { *at } else { 0 }));
        assert_eq!(reserved.count(), expected, "overlaps: {overlaps}, changes: {changes}");
    }
}

#[test]
fn each_refusal_gives_its_retry_a_reservation() {
    let mut load = Load::default();
    let same = statement(QUERY, 0);
    for conn in 0..5 {
        load.begin(conn, same);
    }
    (0..5).for_each(|conn| load.forecasts.handle_end(ConnectionId(conn), Ending::Refused, Time(0)));
    assert_eq!((10..30).filter(|conn| load.write(*conn, same, 0)).count(), 5);
}

#[test]
fn evidence_expires() {
    let mut load = Load::default();
    load.run(1, statement(QUERY, 7), Ending::Refused);
    load.ms = 2000;
    assert!(!load.write(1, statement(QUERY, 7), 0));
}

#[test]
fn a_transaction_that_changes_nothing_ends_the_reservations_also_of_those_that_wait() {
    let mut load = Load::default();
    let same = statement(QUERY, 0);
    load.run(1, same, Ending::Refused);
    assert!(load.forecasts.handle_first_read(ConnectionId(3), same, VersionSeq(0), load.now()));
    assert!(load.run(2, same, Ending::Unchanged));
    assert!(!load.forecasts.handle_turn(ConnectionId(3), load.now()));
    load.ms = 1000;
    assert!(!load.run(2, same, Ending::Unchanged));
}

#[test]
fn wrong_reservations_become_rare_although_refusals_go_on() {
    for lapses in [false, true] {
        let mut load = Load::default();
        let same = statement(QUERY, 0);
        let mut reserved = Vec::new();
        for ms in (0..30_000).step_by(250) {
            load.ms = ms;
            load.forecasts.handle_first_read(ConnectionId(1), same, VersionSeq(0), load.now());
            load.forecasts.handle_end(ConnectionId(1), Ending::Refused, load.now());
            if load.begin(2, same) {
                reserved.push(ms);
                match lapses {
                    true => load.forecasts.handle_lapsed(ConnectionId(2), load.now()),
                    false => load.forecasts.handle_gone(ConnectionId(2), load.now()),
                }
            }
        }
        assert_eq!(reserved, [0, 250, 1250, 5250, 21_250]);
    }
}

#[test]
fn a_wrong_reservation_costs_at_most_a_twentieth_of_the_time() {
    for (ms, expected) in [(10_499, false), (10_500, true)] {
        let mut load = Load::default();
        let same = statement(QUERY, 0);
        load.run(1, same, Ending::Refused);
        assert!(load.begin(2, same));
        load.ms = 500;
        load.forecasts.handle_end(ConnectionId(2), Ending::Unchanged, load.now());
        load.ms = ms;
        load.run(1, same, Ending::Refused);
        assert_eq!(load.begin(1, same), expected);
    }
}

#[test]
fn clients_cannot_fill_the_memory() {
    let mut load = Load::default();
    for number in 0..2000 {
        load.run(number, statement(&format!("SELECT a FROM t{number}"), 0), Ending::Refused);
        load.forecasts.handle_gone(ConnectionId(number), Time(0));
    }
    let Forecasts { contended, open, refused } = load.forecasts;
    assert_eq!((contended.len(), open.len(), refused.len()), (CONTENDED_STATEMENTS_MAX, 0, 0));
}

#[test]
fn a_new_refusal_does_not_revive_the_retries_of_expired_ones() {
    let reserved_after = |expired: u64| {
        let mut load = Load::default();
        let same = statement(QUERY, 0);
        for conn in 0..expired {
            load.begin(conn, same);
        }
        (0..expired).for_each(|conn| load.forecasts.handle_end(ConnectionId(conn), Ending::Refused, Time(0)));
        load.ms = 2000;
        load.run(9, same, Ending::Refused);
        (10..30).filter(|conn| load.write(*conn, same, 0)).count()
    };
    assert_eq!([0, 8].map(reserved_after), [2, 2]);
}
