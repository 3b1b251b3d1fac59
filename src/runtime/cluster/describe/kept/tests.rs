use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use super::*;
use crate::base::Role;
use crate::codec::client::Response;
use crate::runtime::net::connector::{Connector, NO_CONNECTION};
use crate::runtime::os::threads;

const TIMEOUT: Duration = Duration::from_secs(60);

/// What the far end of a connection does with the next request.
#[derive(Clone, Copy)]
enum Behaviour {
    Answers,
    Refuses,
    Closes,
    IsSilent,
}

/// The members' side.
#[derive(Default)]
struct Network {
    dialled: Vec<String>,
    /// One for each successful dial.
    connections: Vec<Behaviour>,
    refuses_dials: bool,
}

struct Leader {
    network: Arc<Mutex<Network>>,
    kept: KeptConnections,
    describe: DescribeClient,
    servers: Vec<Server>,
    unheard: Vec<NodeId>,
    descriptor_limit: u64,
}

fn serve(mut stream: UnixStream, network: &Mutex<Network>, number: usize) -> std::io::Result<()> {
    let mut word = [0; 8];
    stream.read_exact(&mut word)?;
    loop {
        stream.read_exact(&mut word)?;
        let words = u32::from_le_bytes(word[..4].try_into().unwrap());
        stream.read_exact(&mut vec![0; words as usize * 8])?;
        let behaviour = lock(network).connections[number];
        let response = match behaviour {
            Behaviour::Answers => Response::Metadata { failure_domain: 0, weight: 0 },
            Behaviour::Refuses => Response::Failure { code: 1, text: b"another node has this address" },
            Behaviour::Closes => return Ok(()),
            Behaviour::IsSilent => continue,
        };
        stream.write_all(&response.encode())?;
    }
}

impl Leader {
    fn of(members: u64) -> Self {
        let network = Arc::<Mutex<Network>>::default();
        let shared = Arc::clone(&network);
        let connector = Connector::concurrent(move |address| {
            let mut network = lock(&shared);
            network.dialled.push(address.to_owned());
            if network.refuses_dials {
                return Err(NO_CONNECTION);
            }
            let number = network.connections.len();
            network.connections.push(Behaviour::Answers);
            let (near, far) = UnixStream::pair().unwrap();
            let shared = Arc::clone(&shared);
            threads::start("test-peer", move || drop(serve(far, &shared, number))).unwrap();
            Ok(OwnedFd::from(near))
        });
        let kept = KeptConnections::default();
        let server = |id| Server { id: NodeId(id), address: format!("node{id}"), role: Role::Voter };
        Self {
            network,
            describe: DescribeClient::new(connector).keeping(kept.clone()),
            kept,
            servers: (1..=members).map(server).collect(),
            unheard: Vec::new(),
            descriptor_limit: u64::MAX,
        }
    }

    /// Returns the number of answers, and the addresses that were dialled.
    fn round(&self) -> (usize, Vec<String>) {
        self.kept.begin_round(&self.servers, &self.unheard, self.descriptor_limit);
        let answers = self.describe.ask(&self.servers, TIMEOUT);
        (answers.len(), std::mem::take(&mut lock(&self.network).dialled))
    }

    fn open(&self) -> usize {
        lock(&self.kept.0).idle.len()
    }
}

fn dials(addresses: &[&str]) -> Vec<String> {
    addresses.iter().map(|it| (*it).to_owned()).collect()
}

#[test]
fn members_that_answer_are_dialled_once_and_then_rarely_in_turn() {
    let leader = Leader::of(3);
    assert_eq!(leader.round().1.len(), 3);
    let mut renewed = Vec::new();
    for _ in 0..3 * RENEWAL_ROUNDS {
        let (answers, dialled) = leader.round();
        assert_eq!(answers, 3);
        renewed.extend(dialled);
    }
    assert_eq!(renewed, ["node1", "node2", "node3"]);
}

#[test]
fn a_new_connection_decides_in_the_same_round_if_the_kept_one_fails() {
    for behaviour in [Behaviour::Closes, Behaviour::Refuses, Behaviour::IsSilent] {
        for is_dead in [false, true] {
            let leader = Leader::of(1);
            leader.round();
            lock(&leader.network).connections[0] = behaviour;
            lock(&leader.network).refuses_dials = is_dead;
            assert_eq!(leader.round(), (usize::from(!is_dead), dials(&["node1"])));
            assert_eq!(leader.open(), usize::from(!is_dead));
        }
    }
}

#[test]
fn a_member_that_accepts_no_new_connection_is_found_out_at_its_renewal() {
    let leader = Leader::of(1);
    leader.round();
    lock(&leader.network).refuses_dials = true;
    assert_eq!(leader.round(), (1, dials(&[])));
    assert!((0..RENEWAL_ROUNDS).any(|_| leader.round().0 == 0));
}

#[test]
fn no_candidate_counts_by_an_old_connection_while_the_leader_does_not_hear_a_member() {
    let mut leader = Leader::of(2);
    leader.servers[0].role = Role::Spare;
    leader.round();
    lock(&leader.network).refuses_dials = true;
    leader.unheard = vec![NodeId(2)];
    let (answers, dialled) = leader.round();
    assert_eq!((answers, dialled.len()), (0, 2));
}

#[test]
fn a_connection_ends_when_its_member_moves_or_is_removed() {
    let mut leader = Leader::of(2);
    leader.round();
    leader.servers.pop();
    leader.servers[0].address = "node2".to_owned();
    assert_eq!(leader.round(), (1, dials(&["node2"])));
    assert_eq!(leader.open(), 1);
}

#[test]
fn connections_are_limited_and_give_way_when_descriptors_are_short() {
    let mut leader = Leader::of(KEPT_CONNECTIONS_MAX as u64 + 2);
    leader.round();
    assert_eq!(leader.round().1.len(), 2);
    assert_eq!(leader.open(), KEPT_CONNECTIONS_MAX);
    leader.descriptor_limit = 6;
    assert_eq!(leader.round().0, leader.servers.len());
    assert_eq!(leader.open(), 0);
}
