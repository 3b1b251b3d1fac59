use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use super::super::client::tests::answering;
use super::*;
use crate::base::Role;
use crate::codec::client::Response;

const TIMEOUT: Duration = Duration::from_secs(30);

fn servers(ids: &[u64]) -> Vec<Server> {
    ids.iter().map(|&id| Server { id: NodeId(id), address: format!("node{id}"), role: Role::Voter }).collect()
}

fn described(id: u64) -> Response<'static> {
    Response::Metadata { failure_domain: id, weight: id * 10 }
}

/// Node 1 responds, node 2 cannot be reached, node 3 accepts and stays silent. All others send a failure.
fn mixed() -> Connector {
    let silent = Mutex::new(Vec::new());
    Connector::new(move |address| match address {
        "node1" => answering(vec![described(1)]).connect(address).map_err(|_| 16),
        "node2" => Err(16),
        "node3" => {
            let (near, far) = UnixStream::pair().map_err(|_| 16)?;
            silent.lock().unwrap().push(far);
            Ok(OwnedFd::from(near))
        }
        _ => {
            let failure = Response::Failure { code: 15, text: b"bad format version" };
            answering(vec![failure]).connect(address).map_err(|_| 16)
        }
    })
}

#[test]
fn who_answers_in_time_is_described_and_who_does_not_is_left_out() {
    let describe = DescribeClient::new(mixed());
    let answers = describe.ask(&servers(&[1, 2, 4]), TIMEOUT);
    let expected = NodeMetadata { failure_domain: 1, weight: 10 };
    assert_eq!(answers.into_iter().collect::<Vec<_>>(), [(NodeId(1), expected)]);

    let answers = describe.ask(&servers(&[1, 3]), Duration::from_millis(300));
    assert!(!answers.contains_key(&NodeId(3)));
    describe.stop(TIMEOUT);
}

#[test]
fn more_servers_than_threads_all_have_their_turn() {
    let connector = Connector::new(|address| {
        let id = address.trim_start_matches("node").parse().map_err(|_| 16)?;
        answering(vec![described(id)]).connect(address).map_err(|_| 16)
    });
    let ids: Vec<u64> = (1..=3 * REQUEST_THREADS_MAX as u64).collect();
    let describe = DescribeClient::new(connector);
    assert_eq!(describe.ask(&servers(&ids), TIMEOUT).len(), ids.len());
    describe.stop(TIMEOUT);
}

#[test]
fn a_connect_function_that_hangs_is_called_for_one_server_only_so_often() {
    let (release, released) = crossbeam_channel::bounded::<()>(0);
    let (enter, entered) = crossbeam_channel::unbounded();
    let connector = Connector::new(move |_| {
        enter.send(()).map_err(|_| 16)?;
        // Ends when the test drops its side.
        let _ = released.recv();
        Err(16)
    });
    let describe = DescribeClient::new(connector);
    for _ in 0..REQUESTS_PER_SERVER_MAX {
        let asking = describe.clone();
        let wait = crate::runtime::os::threads::start("test-ask", move || {
            assert!(asking.ask(&servers(&[1]), Duration::from_millis(50)).is_empty());
        });
        entered.recv_timeout(TIMEOUT).unwrap();
        wait.unwrap().join().unwrap();
    }
    assert!(describe.ask(&servers(&[1]), TIMEOUT).is_empty(), "at once, with nobody asked");
    assert!(entered.try_recv().is_err());
    // The same server at its new address, or another one with its id.
    let moved = Server { id: NodeId(1), address: "elsewhere".to_owned(), role: Role::Voter };
    assert!(describe.ask(&[moved], Duration::from_millis(50)).is_empty());
    entered.recv_timeout(TIMEOUT).unwrap();

    // `stop` waits, but not forever.
    describe.stop(Duration::from_millis(1));
    drop(release);
    describe.stop(TIMEOUT);
    assert_eq!(describe.calls.running(), 0);
    assert!(lock(&describe.in_flight).0.is_empty());
}

#[test]
fn a_connect_function_that_hangs_is_not_called_with_each_search_for_the_leader() {
    let (release, released) = crossbeam_channel::bounded::<()>(0);
    let (enter, entered) = crossbeam_channel::unbounded();
    let connector = Connector::new(move |address| match address {
        "leader" => {
            let leader = Response::Server { id: NodeId(1), address: b"leader" };
            answering(vec![leader]).connect(address).map_err(|_| 16)
        }
        _ => {
            enter.send(()).map_err(|_| 16)?;
            // Ends when the test drops its side.
            let _ = released.recv();
            Err(16)
        }
    });
    let describe = DescribeClient::new(connector);
    let addresses = [b"gone".to_vec(), b"leader".to_vec()];
    for _ in 0..10 * REQUESTS_PER_SERVER_MAX {
        assert!(describe.find_leader(Known::All(&addresses), &describe.budget(TIMEOUT)).is_ok());
    }
    let budget = describe.budget(Duration::from_millis(50));
    let text = describe.find_leader(Known::All(&addresses[..1]), &budget).map(drop).unwrap_err();
    assert_eq!(text, "'gone': the connect function has not returned");
    drop(release);
    describe.stop(TIMEOUT);
    assert_eq!(describe.calls.running(), 0);
    assert!(entered.try_iter().count() <= REQUESTS_PER_SERVER_MAX);
}

#[test]
fn a_stop_ends_the_wait_for_silent_servers() {
    let describe = DescribeClient::new(mixed());
    let asking = describe.clone();
    let wait = crate::runtime::os::threads::start("test-ask", move || {
        assert!(asking.ask(&servers(&[3]), Duration::from_secs(3600)).is_empty());
    });
    describe.stop(TIMEOUT);
    wait.unwrap().join().unwrap();
    assert!(describe.ask(&servers(&[1]), TIMEOUT).is_empty(), "nobody is asked any more");
}

#[test]
fn the_connect_function_is_not_called_for_whoever_has_given_up() {
    let (enter, entered) = crossbeam_channel::unbounded();
    let describe = DescribeClient::new(Connector::new(move |_| enter.send(()).map_err(|_| 16).and(Err(16))));
    describe.cancel();
    assert!(describe.find_leader(Known::All(&[b"a".to_vec()]), &describe.budget(TIMEOUT)).is_err());
    assert!(describe.ask(&servers(&[1]), TIMEOUT).is_empty());
    describe.stop(TIMEOUT);
    assert!(entered.try_recv().is_err());
}

#[test]
fn more_silent_spares_than_threads_do_not_hide_one_that_answers() {
    let inner = mixed();
    let describe = DescribeClient::new(Connector::concurrent(move |address| {
        inner.connect(if address == "node1" { address } else { "node3" }).map_err(|_| 16)
    }));
    let mut spares = servers(&Vec::from_iter((1..=REQUEST_THREADS_MAX as u64 + 1).rev()));
    spares.iter_mut().for_each(|server| server.role = Role::Spare);
    assert!(
        (0..6)
            .any(|round| describe.ask(&spares, Duration::from_millis(200 << round)).contains_key(&NodeId(1)))
    );
    describe.stop(TIMEOUT);
    let order: Vec<_> = describe.in_order(&spares).iter().map(|server| server.id).collect();
    assert_ne!(order.last(), Some(&NodeId(1)));
}
