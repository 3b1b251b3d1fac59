use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Mutex;

use super::*;
use crate::base::Role;
use crate::codec::client::ServerEntry;

/// A connector to a peer that answers each request with the next of `answers`, then closes.
pub fn answering(answers: Vec<Response<'static>>) -> Connector {
    recording(answers).0
}

/// Types of the requests that a peer received.
pub type Asked = Arc<Mutex<Vec<u8>>>;

/// Like [`answering`], and records the requests.
pub fn recording(answers: Vec<Response<'static>>) -> (Connector, Asked) {
    let answers = Mutex::new(answers);
    let asked = Asked::default();
    let record = Arc::clone(&asked);
    let connector = Connector::new(move |_| {
        let (near, mut far) = UnixStream::pair().map_err(|_| 1)?;
        let answers = std::mem::take(&mut *answers.lock().unwrap());
        let record = Arc::clone(&record);
        let serve = move || {
            let mut word = [0; 8];
            far.read_exact(&mut word).unwrap();
            assert_eq!(u64::from_le_bytes(word), PROTOCOL_VERSION);
            for answer in answers {
                let mut head = [0; 8];
                far.read_exact(&mut head).unwrap();
                let words = u32::from_le_bytes(head[..4].try_into().unwrap());
                far.read_exact(&mut vec![0; words as usize * 8]).unwrap();
                record.lock().unwrap().push(head[4]);
                far.write_all(&answer.encode()).unwrap();
            }
        };
        crate::runtime::os::threads::start("test-peer", serve).map_err(|_| 1)?;
        Ok(OwnedFd::from(near))
    });
    (connector, asked)
}

const BUDGET: Duration = Duration::from_secs(30);

#[test]
fn the_leader_and_the_cluster_are_asked_for() {
    let entry = |id, address, role| ServerEntry { id: NodeId(id), address, role };
    let servers = vec![entry(1, b"a".as_slice(), Role::Voter), entry(2, b"b", Role::Spare)];
    let connector = answering(vec![
        Response::Server { id: NodeId(0), address: b"" },
        Response::Server { id: NodeId(2), address: b"b" },
        Response::Servers { format: Format::Roles, servers },
    ]);
    let budget = Budget::new(BUDGET);
    let mut client = Client::connect(&connector, "x", &budget).unwrap();
    assert_eq!(client.leader(&budget).unwrap(), None);
    assert_eq!(client.leader(&budget).unwrap(), Some((NodeId(2), "b".to_owned())));
    let member = |id, address: &[u8], role| Member { id: NodeId(id), address: address.to_vec(), role };
    assert_eq!(
        client.cluster(&budget).unwrap(),
        [member(1, b"a", Role::Voter), member(2, b"b", Role::Spare)]
    );
}

#[test]
fn a_server_is_described_added_and_given_a_role() {
    let metadata = Response::Metadata { failure_domain: 3, weight: 4 };
    let (connector, asked) = recording(vec![metadata, Response::Empty, Response::Empty]);
    let budget = Budget::new(BUDGET);
    let mut client = Client::connect(&connector, "x", &budget).unwrap();
    assert_eq!(client.describe(NodeId(1), &budget), Ok(NodeMetadata { failure_domain: 3, weight: 4 }));
    assert_eq!(client.add(NodeId(2), b"b", &budget), Ok(()));
    assert_eq!(client.assign(NodeId(2), Role::Voter, &budget), Ok(()));
    assert_eq!(*asked.lock().unwrap(), [18, 12, 13]);
}

#[test]
fn a_failure_and_a_closed_connection_are_errors_in_words() {
    let connector = answering(vec![Response::Failure { code: 1, text: b"no" }]);
    let budget = Budget::new(BUDGET);
    let mut client = Client::connect(&connector, "x", &budget).unwrap();
    let refused = AskError::Refused { code: 1, text: "no".to_owned() };
    assert_eq!(client.leader(&budget).unwrap_err(), refused);
    assert_eq!(refused.to_string(), "failure 1 'no'");
    assert!(matches!(client.leader(&budget).unwrap_err(), AskError::Broken(_)));
}

#[test]
fn an_answer_that_is_too_long_is_refused_before_it_is_read() {
    let (near, mut far) = UnixStream::pair().unwrap();
    let near = Mutex::new(Some(OwnedFd::from(near)));
    let connector = Connector::new(move |_| near.lock().unwrap().take().ok_or(1));
    let budget = Budget::new(BUDGET);
    let mut client = Client::connect(&connector, "x", &budget).unwrap();
    far.write_all(&u64::from(u32::MAX).to_le_bytes()).unwrap();
    let failure = client.leader(&budget).unwrap_err().to_string();
    assert!(failure.contains("16777216"), "{failure}");
}

#[test]
fn a_connection_ends_though_a_forked_process_has_a_copy_of_it() {
    let (near, mut far) = UnixStream::pair().unwrap();
    let copy = OwnedFd::from(near);
    let given = copy.try_clone().unwrap();
    let connector = Connector::new(move |_| given.try_clone().map_err(|_| 1));
    drop(Client::connect(&connector, "x", &Budget::new(BUDGET)).unwrap());
    let mut bytes = Vec::new();
    far.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, PROTOCOL_VERSION.to_le_bytes());
    drop(copy);
}

#[test]
fn a_silent_peer_costs_the_budget_and_no_more() {
    let silent = Mutex::new(Vec::new());
    let connector = Connector::new(move |_| {
        let (near, far) = UnixStream::pair().map_err(|_| 1)?;
        silent.lock().unwrap().push(far);
        Ok(OwnedFd::from(near))
    });
    let budget = Budget::new(Duration::from_millis(20));
    let mut client = Client::connect(&connector, "x", &budget).unwrap();
    client.leader(&budget).unwrap_err();
    assert_eq!(budget.left(), None);
}

#[test]
fn whoever_waits_for_an_answer_can_be_called_off() {
    let (near, _far) = UnixStream::pair().unwrap();
    let near = OwnedFd::from(near);
    let connector = Connector::new(move |_| near.try_clone().map_err(|_| 1));
    let cancelled = Arc::default();
    let budget = Budget::cancellable(Duration::from_secs(3600), &cancelled);
    let mut client = Client::connect(&connector, "x", &budget).unwrap();
    let waiting = crate::runtime::os::threads::start("test-client", move || {
        client.leader(&budget).unwrap_err();
    });
    cancelled.store(true, Ordering::Release);
    waiting.unwrap().join().unwrap();
}
