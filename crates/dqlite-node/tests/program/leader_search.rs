//! One table of cases for both searches for the leader: the library's, which has threads, and that of commands and programs.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlite::base::{NodeId, Role};
use dqlite::codec::client::{Format, Response, ServerEntry, request};
use dqlite::runtime::cluster::describe::{DescribeClient, Known};
use dqlite::runtime::net::connector::Connector;
use dqlite_wire::{Cluster, Tcp};

/// How a server behaves. Numbers are places in the list of servers.
#[derive(Clone, Copy, Debug)]
enum Peer {
    /// It takes this server for the leader, which may be itself.
    Names(usize),
    /// It knows no leader, and lists this server as a voter.
    Lists(usize),
    /// It knows no leader until it has been asked three times, and then leads.
    IsElected,
    Closes,
    IsSilent,
    Fails,
}

use Peer::{Closes, Fails, IsElected, IsSilent, Lists, Names};

/// The name, the servers, how many of them the search is given, and the leader that it finds.
type Case = (&'static str, &'static [Peer], usize, Option<usize>);

const CASES: &[Case] = &[
    ("the leader itself", &[Names(0)], 1, Some(0)),
    ("a follower", &[Names(1), Names(1)], 1, Some(1)),
    ("a follower of a former leader", &[Names(1), Names(2), Names(2)], 1, Some(2)),
    ("a spare", &[Lists(1), Names(2), Names(2)], 1, Some(2)),
    ("an election", &[IsElected], 1, Some(0)),
    ("broken servers first", &[Closes, Fails, Names(2)], 3, Some(2)),
    ("a silent server first", &[IsSilent, Names(1)], 2, Some(1)),
    ("a follower of a silent leader first", &[Names(2), Names(1), IsSilent], 2, Some(1)),
    ("only broken servers", &[Closes, Fails], 2, None),
    ("no leader", &[Lists(1), Lists(0)], 1, None),
    ("servers that name each other", &[Names(1), Names(0)], 2, None),
    ("a follower of a dead leader", &[Names(1), Closes], 1, None),
];

fn serve(
    mut client: &TcpStream,
    own: usize,
    peer: Peer,
    addresses: &[String],
    asked: &AtomicUsize,
) -> io::Result<()> {
    let id = |at: usize| NodeId(at as u64 + 1);
    let names = |at: usize| Response::Server { id: id(at), address: addresses[at].as_bytes() };
    let voter = |at: usize| ServerEntry { id: id(at), address: addresses[at].as_bytes(), role: Role::Voter };
    client.read_exact(&mut [0; 8])?;
    loop {
        let mut head = [0; 8];
        client.read_exact(&mut head)?;
        client.read_exact(&mut vec![0; usize::from(head[0]) * 8])?;
        let response = match (peer, head[4]) {
            (Closes, _) => return client.shutdown(Shutdown::Both),
            (IsSilent, _) => continue,
            (Names(at), request::LEADER) => names(at),
            (IsElected, request::LEADER) if asked.fetch_add(1, SeqCst) >= 3 => names(own),
            (Lists(_) | IsElected, request::LEADER) => Response::Server { id: NodeId(0), address: b"" },
            (Names(at) | Lists(at), request::CLUSTER) => {
                Response::Servers { format: Format::Roles, servers: vec![voter(at)] }
            }
            (IsElected, request::CLUSTER) => {
                Response::Servers { format: Format::Roles, servers: vec![voter(own)] }
            }
            (Names(_) | Lists(_) | IsElected, request::CLIENT) => {
                Response::Welcome { heartbeat_timeout_ms: 15_000 }
            }
            // What the C library answers to a request that it does not know.
            _ => Response::Failure { code: 1005, text: b"unrecognized request type" },
        };
        client.write_all(&response.encode())?;
    }
}

/// Runs a search on each case. It gets the addresses and a time limit, and returns the leader's address.
#[expect(clippy::disallowed_methods, reason = "threads of the test")]
fn check(search: impl Fn(&[String], Duration) -> Option<String>) {
    for &(name, peers, given, leader) in CASES {
        let listeners: Vec<_> = peers.iter().map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses: &Vec<_> = &listeners.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
        let asked = &AtomicUsize::new(0);
        let is_over = &AtomicBool::new(false);
        let clients = &Mutex::new(Vec::new());
        let found = std::thread::scope(|scope| {
            for (own, (listener, &peer)) in listeners.iter().zip(peers).enumerate() {
                scope.spawn(move || {
                    for client in listener.incoming().map(Result::unwrap) {
                        let mut clients = clients.lock().unwrap();
                        if is_over.load(SeqCst) {
                            break;
                        }
                        clients.push(client.try_clone().unwrap());
                        scope.spawn(move || serve(&client, own, peer, addresses, asked));
                    }
                });
            }
            let found = search(
                &addresses[..given],
                Duration::from_millis(if leader.is_some() { 60_000 } else { 300 }),
            );
            is_over.store(true, SeqCst);
            for client in &*clients.lock().unwrap() {
                let _it_may_have_ended = client.shutdown(Shutdown::Both);
            }
            for address in addresses {
                let _wakes_the_listener = TcpStream::connect(address).unwrap();
            }
            found
        });
        assert_eq!(found.as_ref(), leader.map(|at| &addresses[at]), "{name}");
    }
}

#[test]
fn the_library_finds_the_leader_if_there_is_one() {
    check(|given, limit| {
        let given: Vec<_> = given.iter().map(|address| address.as_bytes().to_vec()).collect();
        let describe = DescribeClient::new(Connector::default());
        let found = describe.find_leader(Known::Some(&given), &describe.budget(limit));
        describe.stop(limit);
        found.ok().map(|leader| leader.address().to_owned())
    });
}

#[test]
fn a_client_finds_the_leader_if_there_is_one() {
    check(|given, limit| {
        let found = Cluster::new(Arc::new(Tcp { to_secure: "" }), given).leader(limit);
        found.ok().map(|leader| leader.address().to_owned())
    });
}
