//! Answers of servers, as they should be and as they should not, without a network.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::cell::Cell;
use std::collections::HashMap;
use std::io::{self, Cursor, Read, Write};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlite_os::dial::Dialed;
use dqlite_wire::follow::{FollowError, FollowOptions, Follower};
use dqlite_wire::{Cluster, Connection, Connector, Error, Stream, Value};

/// Servers by their addresses, each with all that it ever sends. One that sends nothing more is silent, or closes.
struct Script {
    answers: HashMap<&'static str, Vec<u8>>,
    closes: bool,
}

struct Scripted {
    answers: Cursor<Vec<u8>>,
    closes: bool,
}

thread_local! {
    /// Reads of this thread from servers.
    static READS: Cell<usize> = const { Cell::new(0) };
}

impl Read for Scripted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        READS.set(READS.get() + 1);
        match self.answers.read(buffer)? {
            0 if !self.closes && !buffer.is_empty() => {
                // As a socket whose timeout has passed.
                std::thread::park_timeout(Duration::from_millis(1));
                Err(io::ErrorKind::WouldBlock.into())
            }
            count => Ok(count),
        }
    }
}

impl Write for Scripted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Stream for Scripted {
    fn set_timeout(&mut self, _: Duration) -> io::Result<()> {
        Ok(())
    }
}

impl Connector for Script {
    fn connect(&self, address: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        let answers = self.answers.get(address).ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(Scripted { answers: Cursor::new(answers.clone()), closes: self.closes }))
    }
}

/// The bytes of a message whose body has these words.
fn message(kind: u8, body: &[&[u8]]) -> Vec<u8> {
    let body = body.concat();
    assert_eq!(body.len() % 8, 0);
    let mut bytes = u32::try_from(body.len() / 8).unwrap().to_le_bytes().to_vec();
    bytes.extend([kind, 0, 0, 0]);
    bytes.extend(body);
    bytes
}

fn number(value: u64) -> [u8; 8] {
    value.to_le_bytes()
}

fn text(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.resize((text.len() + 1).next_multiple_of(8), 0);
    bytes
}

fn server(id: u64, address: &str) -> Vec<u8> {
    message(1, &[&number(id), &text(address)])
}

fn connect(answers: Vec<u8>) -> Connection {
    let connector: Arc<dyn Connector> = Arc::new(Script { answers: [("a:1", answers)].into(), closes: true });
    Connection::connect(&connector, "a:1", Instant::now() + Duration::from_secs(60)).unwrap()
}

/// Two messages with a row each.
fn rows() -> Vec<u8> {
    let names = [number(2).to_vec(), text("n"), text("t")].concat();
    let row = |value: u64| [&number(0x31)[..], &number(value), &text("x")].concat();
    let first = message(7, &[&names, &row(1), &number(0xeeee_eeee_eeee_eeee)]);
    [first, message(7, &[&names, &row(2), &number(u64::MAX)])].concat()
}

fn read_rows(connection: &mut Connection) -> Result<Vec<Vec<Value>>, Error> {
    let mut rows = connection.query("SELECT")?;
    let mut found = Vec::new();
    while let Some(row) = rows.next_row()? {
        found.push(row);
    }
    Ok(found)
}

#[test]
fn rows_come_in_several_messages_and_may_be_left_unread() {
    let expected = |value| vec![Value::Integer(value), Value::Text(b"x".to_vec())];
    assert_eq!(read_rows(&mut connect(rows())).unwrap(), [expected(1), expected(2)]);

    let empty = message(8, &[&number(0)]);
    let mut connection = connect([rows(), empty, rows()].concat());
    assert_eq!(connection.query("SELECT").unwrap().next_row().unwrap(), Some(expected(1)));
    assert_eq!(read_rows(&mut connection).unwrap().len(), 2, "the answer to the second query");
}

#[test]
fn a_refusal_within_a_result_ends_it() {
    let refusal = message(0, &[&number(9), &text("interrupted")]);
    let first = rows().len() / 2;
    let mut connection = connect([&rows()[..first], &refusal, &server(1, "a:1")].concat());
    assert_eq!(read_rows(&mut connection).unwrap_err().to_string(), "interrupted");
    assert_eq!(connection.leader().unwrap(), Some((1, "a:1".to_owned())));
}

/// Sixteen bytes of a database, in an answer to dump_parts.
fn part(offset: u64, byte: u8) -> Vec<u8> {
    message(65, &[&text("db"), &number(offset), &[byte; 16]])
}

#[test]
fn parts_of_databases_come_in_any_order_and_end_with_all_or_with_a_refusal() {
    let refusal = message(0, &[&number(9), &text("too slow")]);
    for (end, expected) in [(message(8, &[&number(0)]), Ok(None)), (refusal, Err("too slow".to_owned()))] {
        let mut parts = connect([part(16, 7), part(0, 8), end].concat()).dump_parts("").unwrap();
        for (offset, byte) in [(16, 7), (0, 8)] {
            let mut bytes = Vec::new();
            assert_eq!(parts.next_part().unwrap(), Some(("db".to_owned(), offset)));
            parts.copy_to(&mut bytes).unwrap();
            assert_eq!(bytes, [byte; 16]);
        }
        assert_eq!(parts.next_part().map_err(|error| error.to_string()), expected);
    }
}

#[test]
fn cut_and_altered_answers_are_errors_and_never_more_than_that() {
    let files = message(9, &[&number(2), &text("db"), &number(16), &[7; 16], &text("db-wal"), &number(0)]);
    let servers = message(3, &[&number(1), &number(1), &text("a:1"), &number(0)]);
    let parts = [part(16, 7), part(0, 8), message(8, &[&number(0)])].concat();
    let read = |kind: usize, bytes: Vec<u8>| {
        let mut connection = connect(bytes);
        match kind {
            0 => read_rows(&mut connection).map(drop),
            1 => connection.servers().map(drop),
            2 => connection.leader().map(drop),
            3 => connection.dump("db").and_then(|mut files| {
                while files.next_file()?.is_some() {}
                Ok(())
            }),
            _ => connection.dump_parts("").and_then(|mut parts| {
                while parts.next_part()?.is_some() {}
                Ok(())
            }),
        }
    };
    for (kind, whole) in [rows(), servers, server(1, "a:1"), files, parts].into_iter().enumerate() {
        read(kind, whole.clone()).unwrap();
        for length in 0..whole.len() {
            let cut = whole[..length].to_vec();
            assert!(read(kind, cut).is_err(), "answer {kind} cut to {length} bytes");
            for value in [0, 1, 0x7f, 0xff] {
                let mut altered = whole.clone();
                altered[length] = value;
                // Some are answers, too.
                let _ = read(kind, altered);
            }
        }
    }
}

#[test]
fn memory_grows_with_what_arrives_not_with_what_is_announced() {
    let mut long = rows();
    // As much as an answer may have, and more.
    for words in [(1u32 << 27) - 1, u32::MAX] {
        long[..4].copy_from_slice(&words.to_le_bytes());
        read_rows(&mut connect(long.clone())).unwrap_err();
    }
}

#[test]
fn an_answer_takes_one_read_and_one_with_many_pages_two() {
    for (count, reads) in [(0, 1), (16, 2)] {
        let head = [1, 2, 3, 4, 16 | 4096 << 32, count << 32].map(number).concat();
        let numbers: Vec<u8> =
            (1..=count).flat_map(|page| u32::try_from(page).unwrap().to_le_bytes()).collect();
        let images = vec![7; usize::try_from(count).unwrap() * 4096];
        let mut connection = connect(message(66, &[&head, &numbers, &images, &[0; 24]]));
        READS.set(0);
        assert_eq!(connection.read_pages(&[]).unwrap().images().count() as u64, count);
        assert_eq!(READS.get(), reads, "for {count} pages");
    }
}

#[test]
fn the_leader_is_found_from_any_server_that_runs() {
    let servers =
        message(3, &[&number(2), &number(1), &text("a:1"), &number(0), &number(2), &text("b:1"), &number(1)]);
    // As from the C library, which offers no report.
    let welcome = message(2, &[&number(0)]);
    let script = Script {
        answers: [
            ("a:1", [server(1, "a:1"), welcome.clone()].concat()),
            ("voter:1", [server(1, "a:1"), welcome].concat()),
            // A stand-by knows the members, and names no leader.
            ("b:1", [server(0, ""), servers].concat()),
            ("silent:1", Vec::new()),
        ]
        .into(),
        closes: false,
    };
    let connector: Arc<dyn Connector> = Arc::new(script);
    let leader = |servers: &[&str], limit: Duration| {
        let servers: Vec<String> = servers.iter().map(|server| (*server).to_owned()).collect();
        Cluster::new(Arc::clone(&connector), &servers).leader(limit)
    };
    for servers in [&["a:1"][..], &["gone:1", "voter:1"], &["b:1"], &["silent:1", "a:1"]] {
        // As from a command line, whose number of seconds has no limit.
        assert_eq!(leader(servers, Duration::MAX).unwrap().address(), "a:1", "{servers:?}");
    }
    let Err(error) = leader(&["gone:1", "silent:1"], Duration::from_millis(100)) else {
        panic!("there is no leader")
    };
    let text = error.to_string();
    assert!(
        text.contains("gone:1: connection refused") && text.contains("silent:1: no answer in time"),
        "{text}"
    );
}

/// A server that can be reached once.
struct Once(Mutex<Option<Vec<u8>>>);

impl Connector for Once {
    fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        let answers = self.0.lock().unwrap().take().ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(Scripted { answers: Cursor::new(answers), closes: false }))
    }
}

#[test]
fn the_end_of_an_election_is_heard_on_the_connections_that_are_there() {
    let members = message(3, &[&number(1), &number(1), &text("a:1"), &number(0)]);
    let undecided = [server(0, ""), members].concat();
    let answers = [undecided.clone(), undecided, server(1, "a:1")].concat();
    let cluster = Cluster::new(Arc::new(Once(Mutex::new(Some(answers)))), &["a:1".to_owned()]);
    assert_eq!(cluster.leader(Duration::from_secs(60)).unwrap().address(), "a:1");
}

/// Servers that expect TLS, for a client without; one of them does not run.
struct Secured;

impl Connector for Secured {
    fn connect(&self, address: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        if address == "gone:1" {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        // An alert, as servers with TLS answer to anything else.
        Ok(Box::new(Scripted { answers: Cursor::new(vec![21, 3, 3, 0, 2, 2, 50]), closes: true }))
    }

    fn to_secure(&self) -> Option<&str> {
        Some("give a certificate")
    }
}

#[test]
fn a_cluster_that_expects_tls_is_told_at_once_from_one_without_a_leader() {
    let servers = ["gone:1".to_owned(), "a:1".to_owned()];
    let Err(error) = Cluster::new(Arc::new(Secured), &servers).leader(Duration::MAX) else {
        panic!("no leader is there")
    };
    assert_eq!(error.to_string(), "a:1 expects TLS: give a certificate");
}

/// The certificate of `bad:1` is refused, and the first dials to the leader `a:1` time out.
struct OneBadCertificate(Mutex<usize>);

impl OneBadCertificate {
    fn cluster(timeouts: usize) -> Cluster {
        Cluster::new(Arc::new(Self(Mutex::new(timeouts))), &["a:1".to_owned(), "bad:1".to_owned()])
    }
}

impl Connector for OneBadCertificate {
    fn connect(&self, address: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        if address == "bad:1" {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut timeouts = self.0.lock().unwrap();
        if *timeouts > 0 {
            *timeouts -= 1;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let answers = [server(1, "a:1"), message(2, &[&number(0)])].concat();
        Ok(Box::new(Scripted { answers: Cursor::new(answers), closes: true }))
    }
}

#[test]
fn one_bad_certificate_ends_no_search_while_another_server_may_answer() {
    let found = OneBadCertificate::cluster(3).leader(Duration::from_secs(60));
    assert_eq!(found.unwrap().address(), "a:1");
    let silent = OneBadCertificate::cluster(usize::MAX);
    assert!(silent.leader(Duration::from_secs(2)).is_err_and(|error| error.is_refusal_for_good()));
    let event = Follower::new(silent, FollowOptions::default()).next_event(Duration::from_millis(150));
    assert!(matches!(event, Err(FollowError::Unavailable(_))), "{event:?}");
}

/// A server that has closed its socket with a request unread, so that the system resets the connection.
#[derive(Clone)]
struct Resetting {
    sent: Cursor<Vec<u8>>,
    /// Writes that succeed before the reset arrives.
    writes: usize,
}

impl Read for Resetting {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Some(self.sent.read(buffer)?).filter(|count| *count > 0).ok_or(io::ErrorKind::ConnectionReset.into())
    }
}

impl Write for Resetting {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writes = self.writes.checked_sub(1).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Stream for Resetting {
    fn set_timeout(&mut self, _: Duration) -> io::Result<()> {
        Ok(())
    }
}

impl Connector for Resetting {
    fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(self.clone()))
    }

    fn to_secure(&self) -> Option<&str> {
        Some("give a certificate")
    }
}

#[test]
fn a_reset_does_not_hide_that_a_server_expects_tls() {
    for (sent, expected) in [
        (vec![21, 3, 3, 0, 2, 2, 50], "a:1 expects TLS: give a certificate"),
        (vec![], "a:1: the server closed the connection: if it expects TLS, give a certificate"),
    ] {
        for writes in 0..=2 {
            let server: Arc<dyn Connector> = Arc::new(Resetting { sent: Cursor::new(sent.clone()), writes });
            let connected = Connection::connect(&server, "a:1", Instant::now() + Duration::from_secs(60));
            let error = connected.and_then(|mut connection| connection.leader()).unwrap_err();
            assert_eq!(error.to_string(), expected, "after {writes} writes");
        }
    }
}

#[test]
fn an_attempt_that_the_limit_cuts_short_does_not_hide_the_cause() {
    /// Refuses after a while, if the caller waits that long.
    struct Distant;

    impl Connector for Distant {
        fn connect(&self, _: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
            if timeout > Duration::from_millis(300) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            std::thread::park_timeout(timeout);
            Err(io::ErrorKind::TimedOut.into())
        }
    }

    let cluster = Cluster::new(Arc::new(Distant), &["a:1".to_owned(), "b:1".to_owned()]);
    let Err(Error::NoLeader(reports)) = cluster.leader(Duration::from_secs(2)) else { panic!() };
    assert_eq!(reports, ["a:1: connection refused", "b:1: connection refused"]);
}

#[test]
fn silent_spares_do_not_delay_the_next_question_to_a_voter() {
    struct Counted(Script, Mutex<usize>);
    impl Connector for Counted {
        fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
            let is_spare = address.starts_with("spare");
            *self.1.lock().unwrap() += usize::from(is_spare);
            self.0.connect(if is_spare { "spare" } else { address }, timeout)
        }
    }
    let member = |id, address: &str, role| [&number(id), &text(address)[..], &number(role)].concat();
    let spares: Vec<u8> = (2..22).flat_map(|id| member(id, &format!("spare{id}"), 2)).collect();
    let members = message(3, &[&number(21), &spares, &member(1, "a", 0)]);
    let answers =
        HashMap::from([("a", [server(0, ""), members, server(1, "a")].concat()), ("spare", Vec::new())]);
    let connector = Arc::new(Counted(Script { answers, closes: false }, Mutex::new(0)));
    let cluster = Cluster::new(connector.clone(), &["a".to_owned()]);
    assert_eq!(cluster.leader(Duration::from_secs(60)).unwrap().address(), "a");
    assert_eq!(*connector.1.lock().unwrap(), 1);
}

/// The first dial to the server `slow` needs this many further waits. Counts the dials to it.
struct SlowDial(Script, u32, Mutex<u32>);

impl Connector for SlowDial {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.dial(address, timeout)?.or_timeout()
    }

    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        fn after(waits: u32, stream: Box<dyn Stream>) -> Dialed<Box<dyn Stream>> {
            match waits {
                0 => Dialed::Connected(stream),
                _ => Dialed::Pending(Box::new(move |_| Ok(after(waits - 1, stream)))),
            }
        }
        let is_slow = address == "slow";
        *self.2.lock().unwrap() += u32::from(is_slow);
        Ok(after(
            if is_slow && *self.2.lock().unwrap() == 1 { self.1 } else { 0 },
            self.0.connect(address, timeout)?,
        ))
    }
}

#[test]
fn a_slow_dial_goes_on_while_other_servers_are_asked() {
    let welcome = || message(2, &[&number(0)]);
    let first = |id, address| [server(id, address), welcome()].concat();
    let later = |id, address| [server(id, address), message(3, &[&number(0)])].concat();
    // It ends, or another leader is elected meanwhile.
    for (waits, expected) in [(3, "slow"), (u32::MAX, "b")] {
        let member = [first(2, "slow"), later(2, "slow").repeat(3), later(3, "b")].concat();
        let answers = HashMap::from([("a", member), ("slow", first(2, "slow")), ("b", first(3, "b"))]);
        let connector = Arc::new(SlowDial(Script { answers, closes: true }, waits, Mutex::new(0)));
        let cluster = Cluster::new(connector.clone(), &["a".to_owned()]);
        assert_eq!(cluster.leader(Duration::from_secs(20)).unwrap().address(), expected);
        assert_eq!(*connector.2.lock().unwrap(), 1);
    }
}

#[test]
fn a_load_balancer_is_dialled_again_if_it_has_chosen_a_frozen_server() {
    let script = Script { answers: [("slow", server(1, "slow"))].into(), closes: true };
    let connector = Arc::new(SlowDial(script, 3, Mutex::new(0)));
    Cluster::new(connector.clone(), &["slow".to_owned()]).leader(Duration::from_secs(20)).unwrap();
    assert_eq!(*connector.2.lock().unwrap(), 2);
}

/// The server `a` is the local member, and `b` must not be dialled.
struct ThroughMember(SlowDial);

impl Connector for ThroughMember {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.dial(address, timeout)?.or_timeout()
    }

    fn dial(&self, address: &str, timeout: Duration) -> io::Result<Dialed<Box<dyn Stream>>> {
        assert_ne!(address, "b");
        self.0.dial(address, timeout)
    }

    fn local_member(&self) -> Option<&str> {
        Some("a")
    }
}

#[test]
fn no_other_member_is_dialled_beside_a_slow_dial_to_the_local_members_leader() {
    let welcome = || message(2, &[&number(0)]);
    let first = || [server(2, "slow"), welcome()].concat();
    let members = message(3, &[&number(1), &number(3), &number(b'b'.into()), &number(0)]);
    let later = [server(2, "slow"), members, welcome()].concat();
    let answers = HashMap::from([("a", [first(), later.repeat(9)].concat()), ("slow", first())]);
    let connector = Arc::new(ThroughMember(SlowDial(Script { answers, closes: true }, 6, Mutex::new(0))));
    let cluster = Cluster::new(connector, &["a".to_owned()]);
    assert_eq!(cluster.leader(Duration::from_secs(20)).unwrap().address(), "slow");
}

/// Each dial waits for the text with which it times out.
struct HeldDials(Mutex<Receiver<&'static str>>);

impl Connector for HeldDials {
    fn connect(&self, _: &str, _: Duration) -> io::Result<Box<dyn Stream>> {
        let text = self.0.lock().unwrap().recv_timeout(Duration::from_secs(30));
        Err(io::Error::new(io::ErrorKind::TimedOut, text.unwrap_or("never released")))
    }
}

#[test]
fn a_follower_returns_to_its_caller_while_it_waits_for_a_slow_server() {
    let (release, held) = channel();
    let cluster = Cluster::new(Arc::new(HeldDials(Mutex::new(held))), &["a".to_owned()]);
    let mut follower = Follower::new(cluster, FollowOptions::default());
    let mut reason = || match follower.next_event(Duration::from_millis(150)) {
        Err(FollowError::Unavailable(reasons)) => reasons.concat(),
        other => panic!("{other:?}"),
    };
    release.send("first dial").unwrap();
    for _ in 0..3 {
        assert!(reason().contains("first dial"));
    }
    release.send("second dial").unwrap();
    assert!((0..100).any(|_| reason().contains("second dial")));
}
